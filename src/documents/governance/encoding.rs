//! The Borsh encoding of [`Governance`]. The fields that rules 4 added follow a marker, in the place where rules 3 have
//! the number of proposers.
//!
//! Invariant: each value has exactly one encoding, and a value without those fields keeps its rules 3 encoding.

use borsh::{BorshDeserialize, BorshSerialize, io};

use super::Governance;

/// No document is large enough for this many proposers, so earlier releases cannot decode the extended form.
const EXTENSION_MARKER: u32 = u32::MAX;

impl Governance {
    fn has_fields_of_rules_4(&self) -> bool {
        !(self.ha_labels.is_empty()
            && self.patterns.is_empty()
            && self.pages.is_empty()
            && self.pause_caps.is_empty())
    }
}

impl BorshSerialize for Governance {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let Self { proposals, proposers, calendars, schedules, ha_labels, patterns, pages, pause_caps } =
            self;
        proposals.serialize(writer)?;
        if self.has_fields_of_rules_4() {
            (EXTENSION_MARKER, ha_labels, patterns, pages, pause_caps).serialize(writer)?;
        }
        (proposers, calendars, schedules).serialize(writer)
    }
}

impl BorshDeserialize for Governance {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let (proposals, mut proposer_count) = <(_, u32)>::deserialize_reader(reader)?;
        let mut settings = Self { proposals, ..Self::default() };
        // Under rules 4, a marker can take the place of the count. The added fields and the real count follow
        // it.
        if proposer_count == EXTENSION_MARKER {
            (settings.ha_labels, settings.patterns, settings.pages, settings.pause_caps, proposer_count) =
                BorshDeserialize::deserialize_reader(reader)?;
            if !settings.has_fields_of_rules_4() {
                let why = "the settings use the extended encoding, although all extended fields are empty";
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
        }
        // The count is the length prefix of `proposers`, so put it back in front of the reader.
        let mut rest = io::Read::chain(std::io::Cursor::new(proposer_count.to_le_bytes()), reader);
        let (proposers, calendars, schedules) = BorshDeserialize::deserialize_reader(&mut rest)?;
        Ok(Self { proposers, calendars, schedules, ..settings })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::{EXTENSION_MARKER, Governance};
    use crate::governance::{Calendar, ProposalSettings, Proposer, Schedule};

    type Rules3Form = (
        ProposalSettings,
        BTreeMap<String, Proposer>,
        BTreeMap<String, Calendar>,
        BTreeMap<String, Schedule>,
    );

    #[test]
    fn only_settings_without_ha_labels_can_be_decoded_in_the_form_of_rules_3() {
        let schedule = Schedule { calendar: "night".to_owned(), is_during: true };
        let plain = Governance { schedules: [("a".to_owned(), schedule)].into(), ..Governance::default() };
        let extended = Governance { ha_labels: ["replica".to_owned()].into(), ..plain.clone() };
        for (settings, is_old) in [(plain, true), (extended, false)] {
            let bytes = borsh::to_vec(&settings).expect("in memory");
            assert_eq!(borsh::from_slice::<Rules3Form>(&bytes).is_ok(), is_old);
            assert_eq!(borsh::from_slice(&bytes).ok(), Some(settings));
        }
    }

    #[test]
    fn an_empty_extension_is_refused() {
        let form = (ProposalSettings::default(), EXTENSION_MARKER, BTreeSet::<String>::new(), [0_u32; 6]);
        assert!(borsh::from_slice::<Governance>(&borsh::to_vec(&form).expect("in memory")).is_err());
    }
}
