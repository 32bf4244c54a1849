//! The Borsh encoding of policies and targets. The fields added by rules 2 are written first, after a marker
//! that starts with an empty name. No valid policy or target has an empty name.
//!
//! Invariant: each value has exactly one encoding, and a value that uses no rules 2 field keeps its rules 1
//! encoding.

use borsh::{BorshDeserialize, BorshSerialize, io};

use super::{Policy, PolicyMode, Target, TargetLabels};
use quorate_types::TargetId;

/// The bytes that start an encoded policy or target that uses fields added in rules 2: an empty name, then a
/// byte that cannot follow the name in the rules 1 encoding.
const EXTENDED_ENCODING_MARKER: (&str, u8) = ("", u8::MAX);

fn invalid_data_error(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Decodes the start of a policy or target: the fields that rules 2 added, and the name. If those fields are
/// absent, returns `default_extension` in their place. Also returns a reader for the remaining bytes.
fn read_extension_and_name<T: BorshDeserialize + PartialEq, R: io::Read>(
    reader: &mut R,
    default_extension: T,
) -> io::Result<(T, String, impl io::Read)> {
    // Only the byte after the name shows whether this is the marker. If it is not, it is handed back to the
    // caller.
    let (mut name, next) = <(String, u8)>::deserialize_reader(reader)?;
    let mut extension = default_extension;
    let mut read_ahead = std::io::Cursor::new([next]);
    if (name.as_str(), next) == EXTENDED_ENCODING_MARKER {
        let written = T::deserialize_reader(reader)?;
        if written == extension {
            return Err(invalid_data_error(
                "the policy's encoding is not canonical: it uses the extended form, although all \
                     extended fields have their default values",
            ));
        }
        extension = written;
        name = String::deserialize_reader(reader)?;
        read_ahead.set_position(1); // `next` was part of the marker, so the caller must not read it again.
    }
    Ok((extension, name, io::Read::chain(read_ahead, reader)))
}

impl BorshSerialize for Policy {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let Self { name, indicator, condition, action, for_each, over } = self;
        if for_each.is_some() || over.is_some() {
            (EXTENDED_ENCODING_MARKER, for_each, over).serialize(writer)?;
        }
        (name, indicator, condition, action).serialize(writer)
    }
}

impl BorshDeserialize for Policy {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let ((for_each, over), name, mut reader) = read_extension_and_name(reader, (None, None))?;
        let (indicator, condition, action) = BorshDeserialize::deserialize_reader(&mut reader)?;
        Ok(Self { name, indicator, condition, action, for_each, over })
    }
}

impl BorshSerialize for Target {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let Self { id, kind, cooldown, plans_per_hour, owner, agent, seen, labels, mode } = self;
        if !labels.is_empty() || *mode != PolicyMode::Act {
            (EXTENDED_ENCODING_MARKER, labels, mode).serialize(writer)?;
        }
        (id, kind, cooldown, plans_per_hour, owner, agent, seen).serialize(writer)
    }
}

impl BorshDeserialize for Target {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let ((labels, mode), name, mut reader) =
            read_extension_and_name(reader, (TargetLabels::new(), PolicyMode::Act))?;
        let id = TargetId::new(name).map_err(invalid_data_error)?;
        let (kind, cooldown, plans_per_hour, owner, agent, seen) =
            BorshDeserialize::deserialize_reader(&mut reader)?;
        Ok(Self { id, kind, cooldown, plans_per_hour, owner, agent, seen, labels, mode })
    }
}
