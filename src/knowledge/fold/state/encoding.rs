//! Encodes and decodes the state in its canonical form, which the state root covers and snapshots carry.
//!
//! The input is untrusted. Invariant: bytes are accepted only if the restored state encodes to exactly the
//! same bytes. Equal states therefore have equal bytes, and the bytes carry no other data.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::collections::BTreeSet;

use super::{
    AgreedTime, ConductState, EvidenceLog, IndicatorHistory, Inventory, OpenWindows, OperatorState,
    ProposalBook, ReplicatedState, SeriesSelectionHistory, SlidingCounts, Streaks, TargetTable,
    WaitingRequests, indexes_by_digest,
};
use crate::fold::{restore_error::RestoreError, targets::VerifiedPlans};
use quorate_documents::{genesis::Genesis, rules::Rules};
use quorate_types::KeyId;
use quorate_types::{Committee, CycleNumber, Digest, Epoch, PublicKey};

pub(super) fn encoded_rules_version(bytes: &[u8]) -> Option<Rules> {
    let number = u32::from_le_bytes(*bytes.first_chunk()?);
    (1..).map_while(Rules::from_number).find(|rules| rules.state_version() == number)
}

/// The header of an encoded state. It identifies the format version, cluster, epoch, committee and genesis,
/// all of which must match on restore.
#[derive(PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct EncodedStateHeader {
    version: u32,
    cluster: Digest,
    epoch: Epoch,
    committee: Digest,
    genesis: Digest,
}

impl EncodedStateHeader {
    fn new(genesis: Digest, rules: Rules, committee: &Committee) -> Self {
        let keys: Vec<PublicKey> = committee.iter().map(|(_, key)| *key).collect();
        Self {
            version: rules.state_version(),
            cluster: committee.cluster(),
            epoch: committee.epoch(),
            committee: Digest::of_value(&keys),
            genesis,
        }
    }
}

/// Serializes the state. Data that is derived from the genesis and the root is omitted. The header holds
/// digests of the initial genesis and of the committee's keys instead.
impl BorshSerialize for ReplicatedState {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        EncodedStateHeader::new(self.initial_genesis_digest, self.genesis.rules, &self.committee)
            .serialize(writer)?;
        // Each part is written only under the rules that have it, so that earlier rules keep their bytes.
        if self.genesis.rules.reconfigures_within_an_epoch() {
            let Genesis { parameters, targets, sources, .. } = &self.genesis;
            (parameters, targets, sources, &self.sliding_counts).serialize(writer)?;
        }
        self.genesis.declared_policies().serialize(writer)?;
        if self.genesis.rules.authenticates_by_key() {
            (&self.genesis.relays, &self.genesis.governance, &self.operations.suspended).serialize(writer)?;
        }
        if self.genesis.rules.reports_carry_a_selection() {
            self.selections.serialize(writer)?;
        }
        (&self.agreed, &self.windows, &self.histories, self.cycle).serialize(writer)?;
        (&self.operations, &self.targets, &self.evidence).serialize(writer)?;
        if self.genesis.rules.observes_targets() {
            self.targets.write_tracking(writer)?;
        }
        if self.genesis.rules.accepts_proposals() {
            self.operations.write_stop_details(writer)?;
            self.proposals.serialize(writer)?;
        }
        if self.genesis.rules.derives_modes() {
            self.targets.write_provenance(writer)?;
            (&self.operations.removed, &self.operations.stops_of_all, &self.waiting).serialize(writer)?;
        }
        if self.genesis.rules.has_patterns() {
            (&self.operations.patterns, &self.operations.recently_unbound, &self.inventory)
                .serialize(writer)?;
        }
        if self.genesis.rules.counts_failures_in_a_row() {
            self.streaks.serialize(writer)?;
        }
        self.conduct().map_or(Ok(()), |conduct| conduct.serialize(writer))
    }
}

impl ReplicatedState {
    /// Decodes another state of the same cluster from its canonical bytes, and advances `bytes` past it.
    ///
    /// # Errors
    /// Returns a [`RestoreError`] if the bytes are malformed, inconsistent or from a different cluster.
    pub fn decode_state(&self, bytes: &mut &[u8]) -> Result<Self, RestoreError> {
        self.decode_state_reusing(bytes, &|_| None)
    }

    /// Decodes a state of the same cluster and epoch as `self` from the start of `bytes`, and checks that it
    /// is consistent and canonically encoded. The signatures of the plans in `verified` are not checked
    /// again.
    pub fn decode_state_reusing(
        &self,
        bytes: &mut &[u8],
        verified: VerifiedPlans<'_>,
    ) -> Result<Self, RestoreError> {
        let Self { initial_genesis_digest, genesis, former_committees, committee, operators, .. } = self;
        let all_bytes = *bytes;
        let header: EncodedStateHeader = decode_value(bytes)?;
        if header != EncodedStateHeader::new(*initial_genesis_digest, genesis.rules, committee) {
            return Err(RestoreError::Foreign);
        }

        // Read the parts in the order in which they were written. Each exists only under the rules that have
        // it.
        let (genesis, sliding_counts, suspended) = decode_configuration(genesis, bytes)?;
        let mut selections = SeriesSelectionHistory::new(&genesis);
        if genesis.rules.reports_carry_a_selection() {
            selections.restore(bytes).map_err(|error| RestoreError::Malformed(error.to_string()))?;
        }
        let (agreed, windows): (AgreedTime, OpenWindows) = decode_value(bytes)?;
        let (histories, cycle): (Vec<IndicatorHistory>, CycleNumber) = decode_value(bytes)?;
        let mut operations: OperatorState = decode_value(bytes)?;
        operations.suspended = suspended;
        let committees = || former_committees.iter().chain([committee]).rev();
        let mut targets = TargetTable::restore(bytes, &genesis, committees, verified)?;
        let evidence: EvidenceLog = decode_value(bytes)?;
        if genesis.rules.observes_targets() {
            targets.read_tracking(bytes).map_err(|error| RestoreError::Malformed(error.to_string()))?;
            operations.resumable = targets.resumable(&genesis);
        }
        let proposals = decode_proposals(&genesis, &mut operations, bytes)?;
        let waiting = decode_authority(&genesis, &mut targets, &mut operations, bytes)?;
        let inventory = decode_inventory(&genesis, &mut operations, bytes)?;
        let streaks = decode_streaks(&genesis, bytes)?;
        let size = committee.size();
        let conduct =
            if genesis.rules.tracks_conduct() { decode_value(bytes)? } else { ConductState::new(size) };
        let indicators = genesis.indicators().count();

        // The bytes are untrusted, so check that the parts agree with each other.
        let checks = [
            (agreed.matches_committee_size(size), "its clock readings do not match the committee"),
            (windows.is_valid_for(size), "the reports in its open windows do not match the committee size"),
            (histories.len() == indicators, "its metric histories do not match its policies"),
            (histories.iter().all(IndicatorHistory::is_within_limits), "a metric's history is too long"),
            (sliding_counts.is_consistent_with(&genesis), "its event counts do not match its policies"),
            (operations.is_consistent_with(&genesis, operators), "its operator state is inconsistent"),
            (conduct.matches_committee_size(size), "its conduct state does not match the committee"),
            (evidence.is_valid(committee), "its evidence does not prove the recorded offences"),
        ];
        if let Some((_, why)) = checks.into_iter().find(|(holds, _)| !holds) {
            return Err(RestoreError::Unsound(why));
        }
        let state = Self {
            initial_genesis_digest: *initial_genesis_digest,
            policies: indexes_by_digest(&genesis.policies),
            genesis,
            former_committees: former_committees.clone(),
            committee: committee.clone(),
            operators: operators.clone(),
            next_root: None,
            agreed,
            selections,
            windows,
            histories,
            sliding_counts,
            streaks,
            cycle,
            targets,
            operations,
            waiting,
            evidence,
            proposals,
            inventory,
            conduct,
            pending_heads: BTreeSet::new(),
            is_for_decisions_only: self.is_for_decisions_only,
        };
        check_canonical(&state, &all_bytes[..all_bytes.len() - bytes.len()])?;
        Ok(state)
    }
}

/// Decodes the configuration in force, and the event counts and suspended keys that are encoded between its
/// parts. `genesis` provides the parts that cannot change under its rules.
fn decode_configuration(
    genesis: &Genesis,
    bytes: &mut &[u8],
) -> Result<(Genesis, SlidingCounts, BTreeSet<KeyId>), RestoreError> {
    let Genesis { parameters, targets, sources, .. } = genesis;
    // Under rules 1, these parts cannot change and are not encoded.
    let from_initial_genesis = || (*parameters, targets.clone(), sources.clone(), SlidingCounts::default());
    let (parameters, targets, sources, sliding_counts) = if genesis.rules.reconfigures_within_an_epoch() {
        decode_value(bytes)?
    } else {
        from_initial_genesis()
    };
    let policies: Vec<_> = decode_value(bytes)?;
    // These parts exist since rules 3.
    let (relays, governance, suspended) =
        if genesis.rules.authenticates_by_key() { decode_value(bytes)? } else { Default::default() };
    let genesis = Genesis { relays, governance, ..Genesis::new(genesis.rules, parameters, targets, sources) }
        .with_policies(&policies)?;
    genesis.check()?;
    Ok((genesis, sliding_counts, suspended))
}

/// Decodes the details of stops and the proposals, which exist since rules 3.
fn decode_proposals(
    genesis: &Genesis,
    operations: &mut OperatorState,
    bytes: &mut &[u8],
) -> Result<ProposalBook, RestoreError> {
    if !genesis.rules.accepts_proposals() {
        return Ok(ProposalBook::default());
    }
    operations.read_stop_details(bytes).map_err(|error| RestoreError::Malformed(error.to_string()))?;
    decode_value(bytes)
}

/// Decodes the origins of the targets' states, the stops of removed targets and the waiting requests, which exist
/// since rules 4.
fn decode_authority(
    genesis: &Genesis,
    targets: &mut TargetTable,
    operations: &mut OperatorState,
    bytes: &mut &[u8],
) -> Result<WaitingRequests, RestoreError> {
    if !genesis.rules.derives_modes() {
        return Ok(WaitingRequests::default());
    }
    targets.read_provenance(bytes).map_err(|error| RestoreError::Malformed(error.to_string()))?;
    operations.removed = decode_value(bytes)?;
    operations.stops_of_all = decode_value(bytes)?;
    decode_value(bytes)
}

/// Decodes the patterns' keys and what agents have listed for them, which exist since rules 4.
fn decode_inventory(
    genesis: &Genesis,
    operations: &mut OperatorState,
    bytes: &mut &[u8],
) -> Result<Inventory, RestoreError> {
    if !genesis.rules.has_patterns() {
        return Ok(Inventory::default());
    }
    (operations.patterns, operations.recently_unbound) = decode_value(bytes)?;
    let inventory: Inventory = decode_value(bytes)?;
    if !inventory.is_consistent_with(genesis) {
        return Err(RestoreError::Unsound("its object lists do not match its patterns"));
    }
    Ok(inventory)
}

/// Decodes the counts of failures in a row, which exist since rules 4.
fn decode_streaks(genesis: &Genesis, bytes: &mut &[u8]) -> Result<Streaks, RestoreError> {
    if !genesis.rules.counts_failures_in_a_row() {
        return Ok(Streaks::default());
    }
    let streaks: Streaks = decode_value(bytes)?;
    if !streaks.is_consistent_with(genesis) {
        return Err(RestoreError::Unsound("its counts of failures do not match its policies"));
    }
    Ok(streaks)
}

fn decode_value<T: BorshDeserialize>(bytes: &mut &[u8]) -> Result<T, RestoreError> {
    T::deserialize(bytes).map_err(|error| RestoreError::Malformed(error.to_string()))
}

/// Checks that the state's canonical encoding equals `bytes`, without allocating a copy.
fn check_canonical(state: &ReplicatedState, bytes: &[u8]) -> Result<(), RestoreError> {
    let mut expected = ComparingWriter { rest: bytes };
    if state.serialize(&mut expected).is_err() || !expected.rest.is_empty() {
        return Err(RestoreError::Unsound("its encoding is not canonical"));
    }
    Ok(())
}

/// A writer that compares its output with the expected bytes in `rest`, instead of storing it.
struct ComparingWriter<'a> {
    rest: &'a [u8],
}

impl io::Write for ComparingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let rest = self.rest.strip_prefix(bytes).ok_or(io::ErrorKind::InvalidData)?;
        self.rest = rest;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
