//! Builds the conduct reports for operators: the overview of all replicas, and the case document for one
//! replica.
//!
//! Invariant: equal states produce equal bytes, so all replicas sign the same document.

use std::collections::{BTreeMap, BTreeSet};
use strum::VariantArray as _;

use super::ConductState;
use crate::{
    conduct::{ConductCase, ConductOverview, Reachability, ReplicaSummary},
    evidence::VerifiedEvidence,
    fold::offences::{EvidenceLog, ProvenOffence},
};
use quorate_documents::root::Operators;
use quorate_types::{Committee, ConductCounter, ReplicaIndex};

impl ConductState {
    /// Returns a summary of the conduct of all replicas.
    #[must_use]
    pub fn overview(&self, committee: &Committee, operators: &Operators) -> ConductOverview {
        ConductOverview {
            epoch: committee.epoch(),
            protocol: committee.protocol(),
            judged_ms: self.evaluated_at.unwrap_or_default(),
            replicas: self.size.indices().filter_map(|replica| self.summary(replica, operators)).collect(),
            reach: self.reachability(),
            threat: self.threat.threat.clone(),
            standby: self.standby_roots().collect(),
            settings: self.settings,
            motions: self.motions.pending_motions(operators),
            drill: self.drill.clone(),
        }
    }

    /// Returns the signable document about one replica's conduct, or `None` if the replica is not in the
    /// committee.
    #[must_use]
    pub fn build_conduct_case(
        &self,
        replica: ReplicaIndex,
        committee: &Committee,
        operators: &Operators,
        log: &EvidenceLog,
    ) -> Option<ConductCase> {
        let observed = self.counts_by_observer(replica);
        let merge_counts = |counter: &ConductCounter| {
            let mut counts: Vec<u64> =
                observed.values().filter_map(|counts| counts.get(counter).copied()).collect();
            counts.sort_unstable_by(|one, other| other.cmp(one));
            // COND-P2: at least one honest observer has reached the (f + 1)-th largest count.
            Some((*counter, *counts.get(self.size.max_faults())?))
        };

        Some(ConductCase {
            v: 1,
            cluster: committee.cluster(),
            epoch: committee.epoch(),
            judged_ms: self.evaluated_at.unwrap_or_default(),
            keyid: committee.key(replica)?.id(),
            summary: self.summary(replica, operators)?,
            respond: self.settings.respond,
            merged: ConductCounter::VARIANTS.iter().filter_map(merge_counts).collect(),
            observed,
            reach: self.reachability(),
            proofs: proof_of_each_kind(replica, log, committee),
        })
    }

    /// Returns, for each observer, the counts that it has reported about this replica.
    fn counts_by_observer(
        &self,
        replica: ReplicaIndex,
    ) -> BTreeMap<ReplicaIndex, BTreeMap<ConductCounter, u64>> {
        let mut observed: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for (observer, observer_record) in self.size.indices().zip(&self.observers) {
            for (_, counter, count) in observer_record.totals.iter().filter(|(peer, ..)| *peer == replica) {
                observed.entry(observer).or_default().insert(counter, count);
            }
        }
        observed
    }

    /// Returns whether this evidence is still retained in the offender's conduct record (COND-G6).
    pub(in crate::fold) fn retains(&self, proven: &ProvenOffence<'_>) -> bool {
        self.records
            .get(proven.offender.as_usize())
            .is_some_and(|record| record.lists_evidence(proven.proof.digest))
    }

    fn summary(&self, replica: ReplicaIndex, operators: &Operators) -> Option<ReplicaSummary> {
        let owner = operators.owner_of(replica).unwrap_or_default();
        Some(self.records.get(replica.as_usize())?.summary(replica, owner))
    }

    fn reachability(&self) -> Reachability {
        Reachability(
            self.observers
                .iter()
                .map(|observer| observer.has_recent_statement().then(|| observer.silent_peers().collect()))
                .collect(),
        )
    }
}

/// Returns the JSON of the first logged proof of each kind against the replica. More would only enlarge its case.
fn proof_of_each_kind(replica: ReplicaIndex, log: &EvidenceLog, committee: &Committee) -> Vec<String> {
    let mut included_kinds = BTreeSet::new();
    let against_replica = log.iter().filter(|proven| proven.offender == replica);
    let first_of_each_kind = against_replica.filter(|proven| included_kinds.insert(proven.kind));
    let to_json = |proven: ProvenOffence<'_>| {
        let verified = VerifiedEvidence::verify(proven.proof.evidence.clone(), committee).ok()?;
        String::from_utf8(verified.to_json()).ok()
    };
    first_of_each_kind.filter_map(to_json).collect()
}
