//! Connects conduct tracking to the rest of the state: statements, closed windows and standby roots. The
//! rules are defined in [`fold::conduct`](crate::fold::conduct).

use std::collections::BTreeSet;

use super::{Parties, State};
use crate::{
    conduct::{ConductStatement, Response},
    fold::{
        conduct::{Attendance, Conduct, StatementRefusal},
        next_root::judge_root,
        windows::{Reports, counted},
    },
    log::{change::Change, refusal::ReportRefusal},
    windows::merge::CountedReports,
};
use quorate_types::{ReplicaIndex, UnixMillis, WindowIndex};

impl State {
    /// Returns the conduct state of the committee, or `None` under rules 1.
    #[must_use]
    pub fn conduct(&self) -> Option<&Conduct> {
        self.has_conduct().then_some(&self.conduct)
    }

    pub(super) fn has_conduct(&self) -> bool {
        self.genesis.rules.tracks_conduct()
    }

    pub(super) fn take_statement(&mut self, statement: &ConductStatement, changes: &mut Vec<Change>) {
        let replica = statement.signed.header.observer;
        let now = self.agreed.now().map(|now| WindowIndex::containing(now, self.genesis.parameters.window));
        match self.conduct.hear(statement, &self.committee, now) {
            Ok(facts) => changes.extend(facts.into_iter().map(Change::from)),
            Err(StatementRefusal::Refused(why)) => changes.push(Change::ReportRefused { replica, why }),
            Err(StatementRefusal::Contradicts(evidence)) => {
                changes.push(Change::ReportRefused { replica, why: ReportRefusal::Duplicate });
                self.take_evidence(*evidence, 0, changes);
            }
        }
    }

    fn counted<'a>(&'a self, reports: &'a Reports) -> CountedReports<'a> {
        let distinct = counted(reports, &self.genesis, &self.selections);
        CountedReports::new(self.genesis.rules, self.committee.size(), distinct, self.genesis.named_sources())
    }

    /// Returns the reports whose values are merged. Those of quarantined replicas are excluded, unless too
    /// few reports would remain (COND-R4).
    pub(super) fn trusted(&self, reports: &Reports) -> Reports {
        let quarantined = self.conduct.in_force(Response::Quarantine);
        let mut trusted = reports.clone();
        trusted.retain(|replica, _| !quarantined.contains(replica));
        let is_enough =
            || self.counted(&trusted).says_as_much_as(&self.counted(reports), self.genesis.indicators());
        if trusted.len() == reports.len() || is_enough() { trusted } else { reports.clone() }
    }

    /// Evaluates conduct after a window with these reports has closed, and ends the epoch if a standby root
    /// is due.
    pub(super) fn judge_conduct(&mut self, reports: &Reports, now: UnixMillis, changes: &mut Vec<Change>) {
        if !self.has_conduct() {
            return;
        }
        let (window, reported) = (self.genesis.parameters.window, reports.keys().copied().collect());
        let attendance = Attendance { now, window, reported, outlying: self.outlying(reports) };
        changes.extend(self.conduct.judge(&attendance).into_iter().map(Change::from));
        self.evidence.retain(|proven| self.conduct.retains(proven)); // COND-G6
        let Some(envelope) = self.conduct.due_standby(now).filter(|_| self.next.is_none()) else { return };
        let parties =
            Parties { genesis: &self.genesis, operators: &self.operators, committee: &self.committee };
        match judge_root(envelope, parties, self.founding, &self.operations, Some(now)) {
            Ok(next) => {
                changes.push(self.conduct.switch(next.committee(), now).into()); // COND-T4
                self.next = Some(Box::new(next.clone()));
                changes.push(Change::EpochEnded(Box::new(next)));
            }
            Err(why) => {
                self.conduct.void_standby();
                changes.push(Change::RootRefused(why));
            }
        }
    }

    /// Returns the replicas whose reports are outliers (COND-P4).
    fn outlying(&self, reports: &Reports) -> BTreeSet<ReplicaIndex> {
        let first = reports.values().next().map(|held| held.header.body);
        if reports.values().all(|held| Some(held.header.body) == first) {
            return BTreeSet::new();
        }
        let counted = self.counted(reports);
        let outliers = counted.outliers(self.genesis.indicators());
        let outlying = reports.iter().filter(|(_, held)| {
            outliers
                .iter()
                .any(|outlier| *outlier.missed == held.header.missed && *outlier.summary == *held.summary)
        });
        outlying.map(|(replica, _)| *replica).collect()
    }

    /// Queues a standby root, or refuses it (COND-T3).
    pub(super) fn take_standby(&mut self, envelope: &[u8]) -> Change {
        let parties =
            Parties { genesis: &self.genesis, operators: &self.operators, committee: &self.committee };
        match self.conduct.check_standby(
            envelope,
            (parties, &self.operations),
            self.founding,
            self.agreed.now(),
        ) {
            Ok(root) => self.conduct.keep_standby(root, envelope).into(),
            Err(why) => Change::RootRefused(why),
        }
    }
}
