//! What operators' requests are judged against, beside what operators have ordered. It judges nothing.

use quorate_documents::{genesis::Genesis, root::Operators};
use quorate_types::Committee;

/// Whose request it is, and everything it is judged against.
#[derive(Clone, Copy, Debug)]
pub struct Parties<'a> {
    /// Targets and their owners.
    pub genesis: &'a Genesis,
    /// The operators of the root.
    pub operators: &'a Operators,
    /// The replicas.
    pub committee: &'a Committee,
}
