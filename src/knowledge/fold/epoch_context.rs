//! The configuration against which operators' requests and new roots are validated.

use quorate_documents::{genesis::Genesis, root::Operators};
use quorate_types::Committee;

/// The genesis, operators and committee of an epoch, against which requests and roots are validated.
#[derive(Clone, Copy, Debug)]
pub struct EpochContext<'a> {
    /// The current genesis, which defines the targets and their owners.
    pub genesis: &'a Genesis,
    /// The operators listed in the root.
    pub operators: &'a Operators,
    pub committee: &'a Committee,
}
