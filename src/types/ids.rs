//! Newtypes for identifiers and counters. None converts implicitly from an integer. A counter's `next`
//! saturates at `u64::MAX`, which no run reaches.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::{fmt, sync::Arc};

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash,
            BorshSerialize, BorshDeserialize, Serialize, Deserialize,
        )]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            /// The counter's initial value.
            pub const ZERO: Self = Self(0);

            /// Wraps a raw counter value.
            #[must_use]
            pub const fn new(number: u64) -> Self {
                Self(number)
            }

            /// Returns the raw counter value.
            #[must_use]
            pub const fn number(self) -> u64 {
                self.0
            }

            /// Returns the next value. Saturates at `u64::MAX`, where the repeated value safely stops all
            /// progress.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }

            /// Returns the previous value, or `None` at zero.
            #[must_use]
            pub const fn previous(self) -> Option<Self> {
                match self.0.checked_sub(1) {
                    Some(number) => Some(Self(number)),
                    None => None,
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter!(
    /// A period with one committee, one protocol and one set of parameters. The first is 1.
    Epoch
);
counter!(
    /// A consensus view: one leader's turn. Genesis is view 0; the first proposal is made in view 1.
    View
);
counter!(
    /// A block's distance from genesis, which is height 0.
    Height
);
counter!(
    /// The number of a control cycle. This replicated counter increases by 1 for each finalised window and is
    /// never reset. It also serves as a plan's sequence number, so gaps between plans are normal.
    CycleNumber
);
counter!(
    /// The sequence number of a head within its shard. It increases by 1 for each new head.
    HeadNumber
);

/// A replica's zero-based index in its epoch's committee, in the order of the root document.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(rename = "Replica", description = "A replica's name, such as `r2`")
)]
#[serde(into = "String", try_from = "String")]
pub struct ReplicaIndex(u16);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid replica name; expected a name such as r2")]
pub struct InvalidReplicaName(String);

impl ReplicaIndex {
    /// Wraps a committee index. Does not check that the committee has a replica at that index.
    #[must_use]
    pub const fn new(index: u16) -> Self {
        Self(index)
    }

    /// Returns the index as a `u16`.
    #[must_use]
    pub const fn as_u16(self) -> u16 {
        self.0
    }

    /// Returns the index as a `usize`, for indexing the committee's member list.
    #[must_use]
    pub const fn as_usize(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for ReplicaIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r{}", self.0)
    }
}

impl std::str::FromStr for ReplicaIndex {
    type Err = InvalidReplicaName;

    fn from_str(name: &str) -> Result<Self, InvalidReplicaName> {
        let index = name.strip_prefix('r').and_then(|digits| digits.parse().ok()).map(Self);
        match index {
            // Reject other spellings of the number, such as `r02` and `r+2`.
            Some(index) if index.to_string() == name => Ok(index),
            Some(_) | None => Err(InvalidReplicaName(name.to_owned())),
        }
    }
}

impl TryFrom<String> for ReplicaIndex {
    type Error = InvalidReplicaName;

    fn try_from(name: String) -> Result<Self, InvalidReplicaName> {
        name.parse()
    }
}

impl From<ReplicaIndex> for String {
    fn from(replica: ReplicaIndex) -> Self {
        replica.to_string()
    }
}

/// A group of at most 256 targets that share one head.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Shard(u16);

impl Shard {
    #[must_use]
    pub const fn new(number: u16) -> Self {
        Self(number)
    }

    #[must_use]
    pub const fn number(self) -> u16 {
        self.0
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An error for a target or source name that is empty, too long, or has an invalid character.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} {name:?} is not valid: 1 to 128 characters of a-z A-Z 0-9 . _ - / : are allowed")]
pub struct InvalidName {
    what: &'static str,
    name: String,
}

const MAX_NAME_BYTES: usize = 128;

/// The pattern that [`validate_name`] accepts, for the OpenAPI schema.
#[cfg(feature = "schema")]
const NAME_PATTERN: &str = "^[a-zA-Z0-9._/:-]{1,128}$";

fn validate_name(what: &'static str, name: String) -> Result<String, InvalidName> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:".contains(&byte);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(allowed) {
        Ok(name)
    } else {
        Err(InvalidName { what, name })
    }
}

// Each cycle copies the name of every target and of every series' source, so the copies share their text.
macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, BorshSerialize, Serialize, Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(extend("pattern" = NAME_PATTERN)))]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(Arc<str>);

        impl $name {
            /// Validates a name. It must have 1 to 128 characters from `a-z A-Z 0-9 . _ - / :`.
            ///
            /// # Errors
            /// Returns [`InvalidName`] if the name is empty, too long, or contains any other character.
            pub fn new(name: impl Into<String>) -> Result<Self, InvalidName> {
                validate_name($what, name.into()).map(|name| Self(name.into()))
            }

            /// Returns the name as a string slice.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidName;
            fn try_from(name: String) -> Result<Self, InvalidName> {
                Self::new(name)
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.as_str().to_owned()
            }
        }

        impl BorshDeserialize for $name {
            fn deserialize_reader<R: borsh::io::Read>(reader: &mut R) -> borsh::io::Result<Self> {
                Self::new(String::deserialize_reader(reader)?)
                    .map_err(|invalid| borsh::io::Error::new(borsh::io::ErrorKind::InvalidData, invalid))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

name!(
    /// The name of a target: something that a plan may change, such as a pool, a DAG or a worker group.
    TargetId,
    "target"
);
name!(
    /// The name of a source: a workflow engine that sends telemetry.
    SourceId,
    "source"
);

impl TargetId {
    /// Returns a file name that is unique to this target. Replaces `/` with `+` and a leading dot with `=`.
    #[must_use]
    pub fn file_name(&self) -> String {
        let name = self.0.replace('/', "+");
        name.strip_prefix('.').map_or_else(|| name.clone(), |rest| format!("={rest}"))
    }
}
