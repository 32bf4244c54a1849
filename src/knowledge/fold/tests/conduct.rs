//! Tests for conduct statements and patterns. The harness runs a committee through windows in which each
//! observer reports the counts that the test specifies.

mod motions;
mod responses;
mod threat;

use proptest::prelude::*;
use std::collections::BTreeSet;

use super::{AppliedChanges, FoldHarness, operators::operator_refusal, replica_index, window_summary};
use crate::{
    conduct::{
        ConductFact, ConductOverview, ConductPattern, ConductResponse, ConductSettings, ConductStatement,
        Motion, ReplicaSummary,
    },
    evidence::EvidenceKind,
    log::{
        change::{FoldChange, MergedWindow},
        command::ControlCommand,
        refusal::{OperatorRefusal, ReportRefusal},
    },
    operator_request::OperatorAction,
};
use ConductCounter::{
    Messages, OtherEndorsements, ProposalsAwaited, ProposalsLate, ProposalsWithheld, RefusedMalformed,
    VotesAwaited, VotesLate, VotesWithheld,
};
use quorate_documents::{
    genesis::Genesis,
    observation::{MissedSamples, ReportHeader},
    rules::Rules,
};
use quorate_types::{
    ConductCounter, ConductCounts, Digest, Evidence, Sensitivity, SignedStatement, UnixMillis, WindowIndex,
};

/// The counts that an observer records for one peer in one window.
type PeerWindowCounts = &'static [(ConductCounter, u64)];

const HEALTHY_COUNTS: PeerWindowCounts = &[(Messages, 10), (VotesAwaited, 8), (ProposalsAwaited, 2)];
const NO_MESSAGES: PeerWindowCounts =
    &[(VotesAwaited, 2), (VotesWithheld, 2), (ProposalsAwaited, 2), (ProposalsWithheld, 2)];
const NO_VOTES: PeerWindowCounts = &[(Messages, 4), (VotesAwaited, 8), (VotesWithheld, 8)];
const LATE_PROPOSALS: PeerWindowCounts =
    &[(Messages, 10), (VotesAwaited, 8), (ProposalsAwaited, 2), (ProposalsLate, 2)];

#[derive(Clone)]
struct ConductHarness {
    replicas: FoldHarness,
    totals: Vec<ConductCounts>,
    window: u64,
    /// The queue length that each replica reports, or `None` if the replica is down.
    values: Vec<Option<i64>>,
    counter: u64,
    facts: Vec<ConductFact>,
    closed: Option<MergedWindow>,
}

impl ConductHarness {
    fn new(n: u8) -> Self {
        Self::from_replicas(FoldHarness::with_agreed_time(n))
    }

    fn from_replicas(replicas: FoldHarness) -> Self {
        let (n, window) =
            (replicas.keys.len(), replicas.state.newest_closed_window().map_or(100, |it| it.index() + 1));
        let (totals, values) = (vec![ConductCounts::default(); n], vec![Some(50); n]);
        Self { replicas, totals, window, values, counter: 0, facts: Vec::new(), closed: None }
    }

    fn record_changes(&mut self, applied: AppliedChanges) -> AppliedChanges {
        for change in &applied.changes {
            if let FoldChange::Conduct(fact) = change {
                self.facts.push(ConductFact::clone(fact));
            }
        }
        self.closed = applied.newest_closed_window().cloned().or(self.closed.take());
        applied
    }

    fn apply(&mut self, command: ControlCommand) -> AppliedChanges {
        let applied = self.replicas.apply(command);
        self.record_changes(applied)
    }

    fn signed_conduct_statement(
        &self,
        observer: usize,
        window: u64,
        totals: &impl borsh::BorshSerialize,
    ) -> ConductStatement {
        let FoldHarness { keys, state } = &self.replicas;
        ConductStatement::sign(
            replica_index(observer),
            WindowIndex::new(window),
            totals,
            state.committee(),
            &keys[observer],
        )
    }

    /// Closes `windows` windows. In each, `seen(observer, peer)` gives the counts that the observer records
    /// for the peer.
    fn run_windows(&mut self, windows: usize, seen: impl Fn(usize, usize) -> PeerWindowCounts) {
        let up: Vec<(usize, i64)> =
            self.values.iter().enumerate().filter_map(|(at, value)| Some((at, (*value)?))).collect();
        for _ in 0..windows {
            let close = (self.window + 1) * 10;
            for (observer, _) in up.iter().copied() {
                for peer in (0..self.values.len()).filter(|peer| *peer != observer) {
                    let seen = if self.values[peer].is_some() { seen(observer, peer) } else { NO_MESSAGES };
                    self.totals[observer]
                        .extend(seen.iter().map(|(counter, count)| (replica_index(peer), *counter, *count)));
                }
                self.apply(ControlCommand::Conduct(self.signed_conduct_statement(
                    observer,
                    self.window,
                    &self.totals[observer],
                )));
            }
            for (replica, value) in up.iter().copied() {
                self.apply(self.replicas.report_command(
                    replica,
                    self.window,
                    close + 2,
                    &window_summary(&[("queue", value)]),
                ));
            }
            for (replica, _) in
                up.iter().filter(|_| up.len() < self.values.len()).copied().collect::<Vec<_>>()
            {
                self.apply(self.replicas.clock_command(replica, super::unix_secs(close + 5)));
            }
            self.window += 1;
        }
    }

    fn run_healthy_windows(&mut self, windows: usize) {
        self.run_windows(windows, |_, _| HEALTHY_COUNTS);
    }

    /// Closes `windows` windows in which every observer records `seen` for r2.
    fn run_windows_with_replica_2_counts(&mut self, windows: usize, seen: PeerWindowCounts) {
        self.run_windows(windows, |_, peer| if peer == 2 { seen } else { HEALTHY_COUNTS });
    }

    /// Returns evidence that `offender` signed two different reports for `window`.
    fn double_report(&self, offender: usize, window: u64) -> Evidence {
        let (replica, window) = (replica_index(offender), WindowIndex::new(window));
        let [one, other] = [MissedSamples::Nothing, MissedSamples::Anything].map(|missed| {
            let header = ReportHeader {
                replica,
                window,
                selection: None,
                missed,
                signed_at: UnixMillis::ZERO,
                body: Digest::ZERO,
            };
            let bytes = header.signing_bytes(&self.replicas.state.committee().domain(0));
            SignedStatement { signature: self.replicas.keys[offender].sign(&bytes), bytes }
        });
        Evidence::from_contradiction(replica, one, other)
    }

    fn submit_offence(&mut self, offender: usize) -> AppliedChanges {
        self.counter += 1;
        self.apply(ControlCommand::Evidence(self.double_report(offender, self.counter)))
    }

    /// Signs a vote for an action on replicas and returns the refusal message, if any. Operator 0 (Ana) acts
    /// for the owner of r0, and operators 1 and 2 (Bea and Bob) for the owner of r1.
    fn submit_operator_vote(&mut self, operator: usize, motion: &Motion) -> Option<String> {
        self.counter += 1;
        let applied = self.replicas.submit_request(
            operator,
            self.counter,
            OperatorAction::Conduct { motion: motion.clone() },
        );
        operator_refusal(&self.record_changes(applied)).as_ref().map(OperatorRefusal::to_string)
    }

    fn vote_with_both_owners(&mut self, motion: &Motion) {
        assert_eq!([0, 1].map(|operator| self.submit_operator_vote(operator, motion)), [None, None]);
    }

    fn change_settings(&mut self, change: impl FnOnce(&mut ConductSettings)) {
        let mut settings = self.overview().settings;
        change(&mut settings);
        self.vote_with_both_owners(&Motion::Settings { settings });
    }

    fn overview(&self) -> ConductOverview {
        let state = &self.replicas.state;
        state
            .conduct()
            .expect("conduct is tracked from rules 2 on")
            .overview(state.committee(), state.operators())
    }

    fn replica_summary(&self, replica: usize) -> ReplicaSummary {
        self.overview().replicas.swap_remove(replica)
    }

    fn misbehaviour_patterns(&self, replica: usize) -> Vec<ConductPattern> {
        self.replica_summary(replica).patterns.iter().map(|noted| noted.pattern).collect()
    }

    fn penalties(&self, replica: usize) -> Vec<ConductResponse> {
        self.replica_summary(replica).responses.into_iter().collect()
    }
}

fn report_refusal(applied: &AppliedChanges) -> Option<ReportRefusal> {
    applied.changes.iter().find_map(|change| {
        let FoldChange::ReportRefused { why, .. } = change else { return None };
        Some(*why)
    })
}

/// Checks rule COND-P1.
#[test]
fn each_kind_of_misbehaviour_is_recorded_while_it_lasts_and_none_in_a_healthy_committee() {
    let cases: [(PeerWindowCounts, ConductPattern); 7] = [
        (NO_VOTES, ConductPattern::WithholdsVotes),
        (&[(Messages, 10), (VotesAwaited, 8), (VotesLate, 8)], ConductPattern::LateVotes),
        (&[(Messages, 8), (ProposalsAwaited, 2), (ProposalsWithheld, 2)], ConductPattern::WithholdsProposals),
        (LATE_PROPOSALS, ConductPattern::LateProposals),
        (&[(Messages, 100), (VotesAwaited, 8)], ConductPattern::Flooding),
        (&[(Messages, 10), (RefusedMalformed, 1)], ConductPattern::UnsoundMessages),
        (&[(Messages, 10), (OtherEndorsements, 1)], ConductPattern::OtherEndorsements),
    ];
    let mut calm = ConductHarness::new(4);
    calm.run_healthy_windows(5);
    assert_eq!(calm.facts, []);
    for (seen, pattern) in cases {
        let mut watched = calm.clone();
        watched.run_windows_with_replica_2_counts(4, seen);
        assert_eq!(
            (watched.misbehaviour_patterns(2), watched.penalties(2)),
            (vec![pattern], vec![ConductResponse::Noted])
        );
        assert_eq!(watched.replica_summary(2).patterns[0].witnesses, [0, 1, 3].map(replica_index).into());
        watched.run_healthy_windows(7);
        assert_eq!((watched.misbehaviour_patterns(2), watched.penalties(2)), (vec![], vec![]), "{pattern}");
        assert!(
            watched.facts.iter().all(|fact| fact.replica().is_none_or(|replica| replica == replica_index(2)))
        );
    }
}

/// Checks rule COND-P2.
#[test]
fn misbehaviour_is_recorded_only_with_enough_observers_and_a_high_enough_rate() {
    const ONE_THIRD_OF_VOTES_WITHHELD: PeerWindowCounts =
        &[(Messages, 10), (VotesAwaited, 9), (VotesWithheld, 3)];
    let cases = [
        (2, 0, Sensitivity::Normal, NO_VOTES, None),
        (3, 0, Sensitivity::Normal, NO_VOTES, Some(100)),
        (3, 4, Sensitivity::Normal, NO_VOTES, None),
        (4, 4, Sensitivity::Low, NO_VOTES, Some(100)),
        (6, 0, Sensitivity::Normal, ONE_THIRD_OF_VOTES_WITHHELD, None),
        (6, 0, Sensitivity::High, ONE_THIRD_OF_VOTES_WITHHELD, Some(34)),
    ];
    for (witnesses, needed, sensitivity, seen, expected) in cases {
        let mut watched = ConductHarness::new(7);
        watched
            .change_settings(|it| (it.respond, it.witnesses, it.sensitivity) = (true, needed, sensitivity));
        watched.run_windows(
            3,
            |observer, peer| if peer == 6 && observer < witnesses { seen } else { HEALTHY_COUNTS },
        );
        let percent = watched.replica_summary(6).patterns.first().map(|noted| noted.percent);
        assert_eq!(percent, expected, "{witnesses} of {needed}, {sensitivity:?}");
    }
}

/// Checks rules COND-S5, COND-P3.
#[test]
fn one_broken_link_is_not_misbehaviour_but_reaching_only_a_few_peers_is() {
    let unheard_by = |observers: &[usize]| {
        let mut watched = ConductHarness::new(4);
        watched.run_windows(4, |observer, peer| {
            if peer == 2 && observers.contains(&observer) { NO_MESSAGES } else { HEALTHY_COUNTS }
        });
        (watched.misbehaviour_patterns(2), watched.overview().reach.problems())
    };
    assert_eq!(unheard_by(&[0]), (vec![], vec!["bad link between r0 and r2".to_owned()]));
    assert_eq!(unheard_by(&[0, 1]).0, [ConductPattern::Selective]);
    let mut watched = ConductHarness::new(4);
    watched.values[2] = None;
    watched.run_healthy_windows(6);
    assert_eq!(watched.misbehaviour_patterns(2), [ConductPattern::Absent]);
    assert_eq!(watched.overview().reach.problems(), ["partition: r0, r1, r3 | r2"]);
    watched.values[2] = Some(50);
    watched.run_healthy_windows(1);
    assert_eq!(watched.misbehaviour_patterns(2), [], "the pattern clears as soon as r2 is back");
}

/// Checks rule COND-P6.
#[test]
fn missing_votes_are_not_misbehaviour_if_a_link_is_down_in_both_directions() {
    for (deaf, expected) in
        [(&[(0, 2), (2, 0)][..], vec![]), (&[(2, 0)], vec![ConductPattern::WithholdsVotes])]
    {
        let mut watched = ConductHarness::new(4);
        watched.run_windows(4, |observer, peer| {
            if deaf.contains(&(observer, peer)) {
                NO_MESSAGES
            } else if peer == 2 {
                NO_VOTES
            } else {
                HEALTHY_COUNTS
            }
        });
        assert_eq!(watched.misbehaviour_patterns(2), expected);
    }
}

/// Checks rules COND-P4, MERGE-13.
#[test]
fn reports_far_outside_the_merged_interval_count_as_misbehaviour() {
    for (value, expected) in [
        (55, vec![]),
        (56, vec![ConductPattern::OutlyingReports]),
        (44, vec![ConductPattern::OutlyingReports]),
    ] {
        let mut watched = ConductHarness::new(4);
        watched.values[2] = Some(value);
        watched.run_healthy_windows(4);
        assert_eq!(watched.misbehaviour_patterns(2), expected, "{value}");
    }
}

/// Checks rule COND-S2.
#[test]
fn replayed_or_forged_conduct_statements_penalize_no_replica() {
    let mut watched = ConductHarness::new(4);
    watched.run_healthy_windows(2);
    let replayed = watched.signed_conduct_statement(2, 101, &watched.totals[2]);
    let older = watched.signed_conduct_statement(2, 100, &ConductCounts::default());
    let mut forged = watched.signed_conduct_statement(3, 102, &"anything");
    forged.signed.header.observer = replica_index(2);
    let mut stranger = forged.clone();
    stranger.signed.header.observer = replica_index(9);
    let swollen = ConductStatement {
        totals: vec![0; 100_000],
        ..watched.signed_conduct_statement(2, 102, &watched.totals[2])
    };
    let early = watched.signed_conduct_statement(2, 106, &watched.totals[2]);
    let before = watched.replicas.state.state_digest();
    for (statement, why) in [
        (replayed, ReportRefusal::Duplicate),
        (older, ReportRefusal::Duplicate),
        (early, ReportRefusal::OutsideOpenWindows),
        (forged, ReportRefusal::BadSignature),
        (stranger, ReportRefusal::BadSignature),
        (swollen, ReportRefusal::BadBody),
    ] {
        assert_eq!(report_refusal(&watched.apply(ControlCommand::Conduct(statement))), Some(why));
        assert_eq!(watched.replicas.state.state_digest(), before);
    }
}

/// Checks rule COND-S3.
#[test]
fn an_invalid_statement_counts_against_its_signer_and_two_statements_for_one_window_are_evidence() {
    let mut calm = ConductHarness::new(4);
    calm.run_healthy_windows(2);
    let with = |peer| {
        calm.totals[2].iter().chain([(replica_index(peer), VotesWithheld, 1)]).collect::<ConductCounts>()
    };
    for statement in [
        calm.signed_conduct_statement(2, 102, &ConductCounts::default()),
        calm.signed_conduct_statement(2, 102, &vec![0_u8; 100_000]),
        calm.signed_conduct_statement(2, 102, &7_u8),
        calm.signed_conduct_statement(2, 102, &with(2)),
        calm.signed_conduct_statement(2, 102, &with(4)),
    ] {
        let mut watched = calm.clone();
        assert_eq!(
            report_refusal(&watched.apply(ControlCommand::Conduct(statement))),
            Some(ReportRefusal::BadBody)
        );
        watched.window += 1;
        watched.run_healthy_windows(1);
        assert_eq!(watched.misbehaviour_patterns(2), [ConductPattern::FalseStatements]);
    }
    let second = calm.signed_conduct_statement(2, 101, &with(0));
    calm.apply(ControlCommand::Conduct(second));
    let summary = calm.replica_summary(2);
    assert_eq!((summary.standing, summary.offences[0].kind), (40, EvidenceKind::DoubleReport));
    let state = &calm.replicas.state;
    let restored = state.decode_state(&mut borsh::to_vec(state).expect("in memory").as_slice());
    assert_eq!(
        restored.map(|restored| restored.state_digest()),
        Ok(state.state_digest()),
        "the evidence verifies, and the encoding covers the whole state"
    );
}

#[test]
fn rules_version_1_does_not_support_conduct_tracking() {
    let mut watched = ConductHarness::from_replicas(FoldHarness::with_genesis(
        4,
        Genesis { rules: Rules::One, ..super::genesis() },
    ));
    let [one, other] = [1_u8, 2].map(|totals| watched.signed_conduct_statement(2, 100, &totals));
    let committee = watched.replicas.state.committee();
    let evidence = Evidence::from_contradiction(
        replica_index(2),
        one.signed.as_evidence(committee),
        other.signed.as_evidence(committee),
    );
    assert_eq!(watched.apply(ControlCommand::Conduct(one)).changes, [FoldChange::Malformed]);
    assert!(matches!(
        watched.apply(ControlCommand::Evidence(evidence)).changes[..],
        [FoldChange::EvidenceRefused { .. }]
    ));
    assert!(
        watched
            .submit_operator_vote(0, &Motion::EndDrill {})
            .is_some_and(|why| why.contains("unknown variant `conduct`"))
    );
    assert!(matches!(watched.submit_offence(2).changes[..], [FoldChange::EvidenceLogged(_)]));
}

/// Makes the first `accusers` replicas falsely accuse all other replicas, using each set of counts in `lies`
/// in turn. Operators approve every proposed quarantine. Returns the conduct summaries of the honest
/// replicas.
fn run_false_accusations(n: u8, accusers: usize, lies: &[PeerWindowCounts]) -> Vec<ReplicaSummary> {
    let mut watched = ConductHarness::new(n);
    watched.change_settings(|settings| (settings.respond, settings.sensitivity) = (true, Sensitivity::High));
    watched.values[..accusers].fill(Some(5_000));
    for lie in lies.iter().cycle().take(24) {
        watched.run_windows(1, |observer, _| if observer < accusers { lie } else { HEALTHY_COUNTS });
    }
    for replica in accusers..usize::from(n) {
        for operator in [0, 1] {
            watched.submit_operator_vote(operator, &Motion::Quarantine { replica: replica_index(replica) });
        }
    }
    watched.overview().replicas.split_off(accusers)
}

const FALSE_ACCUSATION_COUNTS: [PeerWindowCounts; 6] = [
    NO_MESSAGES,
    NO_VOTES,
    LATE_PROPOSALS,
    &[
        (Messages, u64::MAX),
        (VotesAwaited, u64::MAX),
        (VotesWithheld, u64::MAX),
        (RefusedMalformed, u64::MAX),
    ],
    &[(Messages, 1), (VotesLate, u64::MAX / 300), (OtherEndorsements, 9)],
    HEALTHY_COUNTS,
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn f_false_accusers_cannot_penalize_an_honest_replica(
        n in prop::sample::select(&[4_u8, 5, 7][..]),
        lies in prop::collection::vec(prop::sample::select(&FALSE_ACCUSATION_COUNTS[..]), 1..5),
    ) {
        for summary in run_false_accusations(n, usize::from(n == 7) + 1, &lies) {
            prop_assert_eq!((summary.standing, summary.responses), (100, BTreeSet::new()));
        }
    }
}

#[test]
fn f_plus_one_accusers_backed_by_operators_can_quarantine_an_honest_replica() {
    let honest = run_false_accusations(4, 2, &[NO_VOTES]);
    assert!(honest[0].responses.contains(&ConductResponse::Quarantine), "{honest:?}");
}
