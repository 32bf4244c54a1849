//! Encodes the targets for a snapshot, and validates them when they are restored.
//!
//! The input is untrusted. Invariant: every restored plan has a verified certificate, and matches its record.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    io,
    sync::{Arc, OnceLock},
};

use super::{TargetTable, VerifiedPlans};
use crate::fold::{record::TargetRecord, restore_error::RestoreError, setbacks::TemplateFailures};
use quorate_documents::{certified::Certified, genesis::Genesis};
use quorate_types::{Committee, HeadNumber, MerkleTree};

/// The encoding of the targets in a snapshot. The envelopes of the newest plans are stored separately from
/// the records.
type EncodedTargetTable = (Vec<TargetRecord>, Vec<Option<Vec<u8>>>, MerkleTree, Vec<HeadNumber>, Option<u64>);

impl BorshSerialize for TargetTable {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.records.serialize(writer)?;
        // Same encoding as a `Vec`, but without holding every envelope's JSON in memory at once.
        u32::try_from(self.records.len()).map_err(io::Error::other)?.serialize(writer)?;
        for record in &self.records {
            record.newest.as_ref().map(|newest| newest.envelope().to_json()).serialize(writer)?;
        }
        (&self.log, &self.numbers, self.slot).serialize(writer)
    }
}

impl TargetTable {
    /// Decodes the targets and validates them against the genesis and the committees of all epochs, newest
    /// first. `verified` returns a target's plan that is already verified, if there is one.
    pub(in crate::fold) fn restore<'a, R: io::Read, C: Iterator<Item = &'a Committee>>(
        reader: &mut R,
        genesis: &Genesis,
        committees: impl Fn() -> C,
        verified: VerifiedPlans<'_>,
    ) -> Result<Self, RestoreError> {
        let malformed = |error: io::Error| RestoreError::Malformed(error.to_string());
        let (mut records, envelopes, log, numbers, slot): EncodedTargetTable =
            BorshDeserialize::deserialize_reader(reader).map_err(malformed)?;
        let shard_count = genesis.shard_count();
        if records.len() != genesis.targets.len() || envelopes.len() != records.len() {
            return Err(RestoreError::Unsound("it does not have exactly one record per target"));
        }
        if numbers.len() != shard_count || !log.is_well_formed() {
            return Err(RestoreError::Unsound(
                "it does not have one head number per shard, or its plan log is invalid",
            ));
        }
        for ((record, envelope), target) in records.iter_mut().zip(envelopes).zip(&genesis.targets) {
            record.newest = match (envelope, verified(&target.id)) {
                // Skip the costly signature checks for a plan that is already verified.
                (Some(envelope), Some(plan)) if plan.envelope().to_json() == envelope => Some(plan),
                (Some(envelope), _) => {
                    // FOLD-N3: a plan keeps the certificate of its own epoch.
                    let certified = Certified::verify_with_any_committee(&envelope, committees());
                    let certified = certified.map_err(|error| RestoreError::Malformed(error.to_string()))?;
                    Some(Arc::new(certified))
                }
                (None, _) => None,
            };
            if !record.is_consistent_with(target, genesis) {
                return Err(RestoreError::Unsound(
                    "the stored plan history of a target is too long, or does not match its newest plan",
                ));
            }
        }
        let rosters = vec![OnceLock::new(); shard_count];
        Ok(Self {
            records,
            log,
            numbers,
            slot,
            changing: None,
            rosters,
            setbacks: TemplateFailures::default(),
        })
    }
}
