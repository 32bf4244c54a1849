//! In how many phases a block is decided: what tells the two protocols apart (rule HS-C1).

use quorate_types::Protocol;

/// So many certified blocks in consecutive views commit the first of them.
pub(super) fn phases(protocol: Protocol) -> u64 {
    if protocol == Protocol::ChainedHotStuff { 3 } else { 2 }
}
