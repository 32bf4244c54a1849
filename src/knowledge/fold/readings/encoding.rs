//! The encoding of an indicator's history.
//!
//! Invariant: with the default origin, which is the only one before rules 4, the bytes are those of the released formats. The
//! origin therefore shares a byte with the tag of the last field's `Option`.

use borsh::{BorshDeserialize, BorshSerialize};
use std::io;

use super::{IndicatorHistory, ValueOrigin};

impl BorshSerialize for IndicatorHistory {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        let tag = (self.origin as u8) << 1 | u8::from(self.last_uncertain.is_some());
        (&self.values, &self.distances, tag).serialize(writer)?;
        self.last_uncertain.map_or(Ok(()), |window| window.serialize(writer))
    }
}

impl BorshDeserialize for IndicatorHistory {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let (values, distances, tag): (_, _, u8) = BorshDeserialize::deserialize_reader(reader)?;
        // The tag's lowest bit is set if `last_uncertain` follows. The other bits hold the origin.
        let origins = [ValueOrigin::Events, ValueOrigin::BusyHistogram, ValueOrigin::Level];
        let origin_number = tag >> 1;
        let origin = origins.into_iter().find(|origin| *origin as u8 == origin_number);
        let origin = origin
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "a history has an unknown origin"))?;
        let has_uncertain = tag & 1 == 1;
        let last_uncertain =
            if has_uncertain { Some(BorshDeserialize::deserialize_reader(reader)?) } else { None };
        Ok(Self { values, distances, last_uncertain, origin })
    }
}

#[cfg(test)]
mod tests {
    use super::{IndicatorHistory, ValueOrigin};
    use quorate_types::WindowIndex;

    #[test]
    fn the_origin_and_the_uncertain_window_are_restored_independently() {
        for origin in [ValueOrigin::Events, ValueOrigin::BusyHistogram, ValueOrigin::Level] {
            for last_uncertain in [None, Some(WindowIndex::new(7))] {
                let history = IndicatorHistory { last_uncertain, origin, ..IndicatorHistory::default() };
                let bytes = borsh::to_vec(&history).expect("it encodes");
                let restored: IndicatorHistory = borsh::from_slice(&bytes).expect("it decodes");
                assert_eq!((restored.origin, restored.last_uncertain), (origin, last_uncertain));
            }
        }
    }
}
