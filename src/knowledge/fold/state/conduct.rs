//! Connects conduct tracking to the rest of the state: statements, closed windows and standby roots. The
//! rules are defined in [`fold::conduct`](crate::fold::conduct).

use std::collections::BTreeSet;

use super::{EpochContext, ReplicatedState};
use crate::{
    conduct::{ConductResponse, ConductStatement},
    fold::{
        conduct::{ConductState, StatementRefusal, WindowParticipation},
        next_root::verify_next_root,
        windows::{ReportsByReplica, weighted_summaries},
    },
    log::{change::FoldChange, refusal::ReportRefusal},
    windows::merge::CountedReports,
};
use quorate_types::{ReplicaIndex, UnixMillis, WindowIndex};

impl ReplicatedState {
    /// Returns the conduct state of the committee, or `None` under rules 1.
    #[must_use]
    pub fn conduct(&self) -> Option<&ConductState> {
        self.is_conduct_tracked().then_some(&self.conduct)
    }

    pub(super) fn is_conduct_tracked(&self) -> bool {
        self.genesis.rules.tracks_conduct()
    }

    /// Records or refuses a replica's signed counters about its peers. A statement that contradicts an
    /// earlier one is logged as evidence.
    pub(super) fn apply_conduct_statement(
        &mut self,
        statement: &ConductStatement,
        changes: &mut Vec<FoldChange>,
    ) {
        let replica = statement.signed.header.observer;
        let now = self.agreed.now().map(|now| WindowIndex::from_time(now, self.genesis.parameters.window));
        match self.conduct.apply_statement(statement, &self.committee, now) {
            Ok(facts) => changes.extend(facts.into_iter().map(FoldChange::from)),
            Err(StatementRefusal::Refused(why)) => changes.push(FoldChange::ReportRefused { replica, why }),
            Err(StatementRefusal::Contradicts(evidence)) => {
                changes.push(FoldChange::ReportRefused { replica, why: ReportRefusal::Duplicate });
                // The signature index matters only for evidence about a certificate.
                let signature_index = 0;
                self.apply_evidence(*evidence, signature_index, changes);
            }
        }
    }

    fn counted_reports<'a>(&'a self, reports: &'a ReportsByReplica) -> CountedReports<'a> {
        let distinct = weighted_summaries(reports, &self.genesis, &self.selections);
        CountedReports::new(self.genesis.rules, self.committee.size(), distinct, self.genesis.named_sources())
    }

    /// Returns the reports whose values are merged. Reports from quarantined replicas are excluded, unless
    /// too few reports would then remain to compute a merged value (COND-R4).
    pub(super) fn trusted_reports(&self, reports: &ReportsByReplica) -> ReportsByReplica {
        let quarantined = self.conduct.replicas_under_response(ConductResponse::Quarantine);
        let mut trusted = reports.clone();
        trusted.retain(|replica, _| !quarantined.contains(replica));
        let is_enough = || {
            self.counted_reports(&trusted)
                .can_merge_as_much_as(&self.counted_reports(reports), self.genesis.indicators())
        };
        if trusted.len() == reports.len() || is_enough() { trusted } else { reports.clone() }
    }

    /// Evaluates conduct after a window with these reports has closed. Also ends the epoch if a pre-signed
    /// root should now switch the consensus protocol.
    pub(super) fn evaluate_conduct(
        &mut self,
        reports: &ReportsByReplica,
        now: UnixMillis,
        changes: &mut Vec<FoldChange>,
    ) {
        if !self.is_conduct_tracked() {
            return;
        }
        let participation = WindowParticipation {
            now,
            window: self.genesis.parameters.window,
            reported: reports.keys().copied().collect(),
            outlying: self.outlier_replicas(reports),
        };
        changes.extend(self.conduct.evaluate(&participation).into_iter().map(FoldChange::from));
        // COND-G6: evidence expires after the retention period.
        self.evidence.retain(|proven| self.conduct.retains(proven));
        if self.next_root.is_some() {
            return; // Another root has already ended the epoch.
        }
        let Some(envelope) = self.conduct.standby_root_to_activate(now) else { return };
        let parties =
            EpochContext { genesis: &self.genesis, operators: &self.operators, committee: &self.committee };
        match verify_next_root(envelope, parties, self.initial_genesis_digest, &self.operations, Some(now)) {
            Ok(next) => {
                changes.push(self.conduct.record_protocol_switch(next.committee(), now).into()); // COND-T4
                self.next_root = Some(Box::new(next.clone()));
                changes.push(FoldChange::EpochEnded(Box::new(next)));
            }
            Err(why) => {
                self.conduct.clear_standby_roots();
                changes.push(FoldChange::RootRefused(why));
            }
        }
    }

    /// Returns the replicas whose reports are outliers (COND-P4).
    fn outlier_replicas(&self, reports: &ReportsByReplica) -> BTreeSet<ReplicaIndex> {
        let first_body = reports.values().next().map(|report| report.header.body);
        // Identical reports have no outliers, so the usual case needs no merge.
        if reports.values().all(|report| Some(report.header.body) == first_body) {
            return BTreeSet::new();
        }
        let counted = self.counted_reports(reports);
        let outliers = counted.find_outliers(self.genesis.indicators());
        // Outliers are groups of identical reports, so find the replicas in each group.
        let outlying = reports.iter().filter(|(_, report)| {
            outliers
                .iter()
                .any(|outlier| *outlier.missed == report.header.missed && *outlier.summary == *report.summary)
        });
        outlying.map(|(replica, _)| *replica).collect()
    }

    /// Queues or refuses a standby root, which is signed in advance to switch the consensus protocol
    /// (COND-T3).
    pub(super) fn apply_standby_root(&mut self, envelope: &[u8]) -> FoldChange {
        let parties =
            EpochContext { genesis: &self.genesis, operators: &self.operators, committee: &self.committee };
        match self.conduct.check_standby_root(
            envelope,
            (parties, &self.operations),
            self.initial_genesis_digest,
            self.agreed.now(),
        ) {
            Ok(root) => self.conduct.queue_standby_root(root, envelope).into(),
            Err(why) => FoldChange::RootRefused(why),
        }
    }
}
