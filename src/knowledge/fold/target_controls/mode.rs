//! The mode of a target, as the state stores it.

use borsh::{BorshDeserialize, BorshSerialize, io};

use crate::fold::authority::Withdrawal;
use quorate_documents::head::Mode;

/// The first byte of a derived mode. The smaller values encode a stored mode.
const DERIVED_TAG: u8 = 4;

/// The mode that tells agents whether they may apply a target's newest plan, in the form that the rules use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TargetMode {
    /// Under rules 1 to 3, each event changes the mode.
    Stored(Mode),
    /// From rules 4 on, the mode is recomputed from the state after each command.
    Derived {
        /// The mode that the newest head shows. No decision depends on it.
        published: Mode,
        /// Why the newest plan was withdrawn. It is stored, because a withdrawal lasts even if its cause
        /// ends.
        withdrawal: Option<Withdrawal>,
    },
}

impl BorshSerialize for TargetMode {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        match self {
            Self::Stored(mode) => mode.serialize(writer),
            Self::Derived { published, withdrawal } => (DERIVED_TAG, published, withdrawal).serialize(writer),
        }
    }
}

impl BorshDeserialize for TargetMode {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let tag = u8::deserialize_reader(reader)?;
        if tag != DERIVED_TAG {
            return Mode::try_from_slice(&[tag]).map(Self::Stored);
        }
        let (published, withdrawal) = BorshDeserialize::deserialize_reader(reader)?;
        Ok(Self::Derived { published, withdrawal })
    }
}
