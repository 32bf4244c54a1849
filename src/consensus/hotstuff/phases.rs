//! The number of phases needed to decide a block, which distinguishes the two HotStuff variants (rule HS-C1).

use quorate_types::Protocol;

/// Returns how many certified blocks in consecutive views are needed to commit the first of them.
pub(super) fn phase_count(protocol: Protocol) -> u64 {
    if protocol == Protocol::ChainedHotStuff { 3 } else { 2 }
}
