//! Tests for standing and responses: the penalties for offences and patterns, the effect of a quarantine, and
//! what carries over to the next epoch.

use super::{ConductHarness, NO_VOTES, replica_index};
use crate::{
    conduct::{CaseError, ConductFact, ConductResponse, VerifiedCase},
    log::{change::FoldChange, command::ControlCommand, refusal::EvidenceRefusal},
};
use ConductResponse::{LessInfluence, Noted, Quarantine, QuarantineProposed, RemovalProposed};
use quorate_documents::{fixtures::operators, reading::IndicatorReading};
use quorate_types::{
    ConductCounter, Evidence, Millis, Quantity, SignedStatement, StatementKind, View, statement_bytes,
};

impl ConductHarness {
    /// Returns the merged interval of the queue length in the newest window.
    fn merged_queue_length(&self) -> Option<[i64; 2]> {
        let IndicatorReading::Fresh(interval) = self.closed.as_ref()?.readings[0] else { return None };
        Some([interval.low, interval.high].map(|value| Quantity::to_i64(value).expect("a whole number")))
    }

    fn conflicting_timeouts_evidence(&self, offender: usize) -> Evidence {
        let domain = self.replicas.state.committee().consensus_domain();
        let [one, other] = [1, 2].map(|high| {
            let body = borsh::to_vec(&(View::new(9), View::new(high))).expect("in memory");
            let bytes = statement_bytes(StatementKind::Timeout, &domain, &body);
            SignedStatement { signature: self.replicas.keys[offender].sign(&bytes), bytes }
        });
        Evidence::from_contradiction(replica_index(offender), one, other)
    }
}

/// Checks rules COND-G2, COND-R3, COND-R6.
#[test]
fn an_offence_lowers_standing_by_60_once_and_penalties_are_not_enforced_until_enabled() {
    let mut watched = ConductHarness::new(4);
    watched.run_healthy_windows(1);
    for _ in 0..4 {
        watched.submit_offence(2);
    }
    assert!(matches!(
        watched.submit_offence(2).changes[..],
        [FoldChange::EvidenceRefused { why: EvidenceRefusal::Enough, .. }]
    ));
    assert_eq!(
        (watched.replica_summary(2).standing, watched.penalties(2)),
        (40, vec![LessInfluence, Quarantine])
    );
    let quarantines = |watched: &ConductHarness| {
        let facts = watched
            .facts
            .iter()
            .filter(|it| matches!(it, ConductFact::ResponseBegan { response: Quarantine, .. }));
        facts.map(ConductFact::to_string).collect::<Vec<_>>()
    };
    let in_force = |watched: &ConductHarness| {
        watched.replicas.state.conduct().map(|conduct| conduct.replicas_under_response(Quarantine).len())
    };
    assert_eq!(
        quarantines(&watched),
        ["response to misbehaviour of r2 started: quarantine (not enforced: the `respond` setting \
                 is off), because of double_report (proven)"]
    );
    assert_eq!(in_force(&watched), Some(0));
    watched.change_settings(|settings| settings.respond = true);
    assert_eq!(
        quarantines(&watched)[1],
        "response to misbehaviour of r2 started: quarantine, because of double_report (proven)"
    );
    assert_eq!(in_force(&watched), Some(1));
}

/// Checks rule COND-R4.
#[test]
fn a_quarantined_replicas_values_count_only_when_too_few_reports_remain() {
    let mut watched = ConductHarness::new(4);
    watched.values = [10, 20, 900, 30].map(Some).into();
    watched.submit_offence(2);
    watched.run_healthy_windows(1);
    assert_eq!(watched.merged_queue_length(), Some([20, 30]), "the quarantine is not enforced yet");
    watched.change_settings(|settings| settings.respond = true);
    watched.run_healthy_windows(1);
    assert_eq!(watched.merged_queue_length(), Some([10, 30]));
    assert_eq!(
        watched.closed.as_ref().map(|closed| closed.reporters.len()),
        Some(4),
        "the quarantined replica's report still counts towards closing the window"
    );
    watched.values[3] = None;
    watched.run_healthy_windows(1);
    assert_eq!(watched.merged_queue_length(), Some([10, 900]), "two reports would be too few to merge");
}

/// Checks rules COND-R3, COND-R5.
#[test]
fn repeated_quarantines_get_longer_end_sooner_if_the_replica_votes_and_lead_to_proposed_removal() {
    let mut watched = ConductHarness::new(4);
    watched.change_settings(|settings| settings.quarantine_ms = Millis::from_secs(80));
    watched.run_healthy_windows(1);
    let mut serve = |seen| {
        watched.submit_offence(2);
        let windows = (1..).find(|_| {
            watched.run_windows_with_replica_2_counts(1, seen);
            !watched.penalties(2).contains(&Quarantine)
        });
        (windows, watched.penalties(2).contains(&RemovalProposed))
    };
    assert_eq!(
        [super::HEALTHY_COUNTS, super::HEALTHY_COUNTS, NO_VOTES].map(&mut serve),
        [(Some(4), false), (Some(8), false), (Some(30), true)]
    );
    let again = ControlCommand::Evidence(watched.double_report(2, 3));
    assert!(matches!(
        watched.apply(again).changes[..],
        [FoldChange::EvidenceRefused { why: EvidenceRefusal::Duplicate, .. }]
    ));
}

/// Checks rules COND-R2, COND-R3, COND-R5.
#[test]
fn at_most_f_replicas_are_quarantined_and_two_kinds_of_offence_propose_a_removal() {
    let mut watched = ConductHarness::new(4);
    watched.change_settings(|settings| settings.quarantine_ms = Millis::from_secs(80));
    watched.run_healthy_windows(1);
    watched.submit_offence(3);
    watched.run_healthy_windows(1);
    watched.submit_offence(1);
    assert_eq!([3, 1].map(|it| watched.penalties(it).contains(&Quarantine)), [true, false]);
    assert_eq!([3, 1].map(|it| watched.penalties(it).contains(&LessInfluence)), [false, true]);
    watched.run_healthy_windows(3);
    assert_eq!(
        [3, 1].map(|it| watched.penalties(it).contains(&Quarantine)),
        [false, true],
        "r1 is quarantined once r3's quarantine expires"
    );
    watched.apply(ControlCommand::Evidence(watched.conflicting_timeouts_evidence(1)));
    assert_eq!([3, 1].map(|it| watched.penalties(it).contains(&RemovalProposed)), [false, true]);
}

/// Checks rules COND-G1, COND-G3, COND-R1.
#[test]
fn unproven_misbehaviour_lowers_standing_each_window_but_never_quarantines_automatically() {
    let mut watched = ConductHarness::new(4);
    watched.change_settings(|settings| settings.respond = true);
    watched.run_windows_with_replica_2_counts(19, NO_VOTES);
    assert_eq!((watched.replica_summary(2).standing, watched.penalties(2)), (81, vec![Noted]));
    watched.run_windows_with_replica_2_counts(41, NO_VOTES);
    assert_eq!(
        (watched.replica_summary(2).standing, watched.penalties(2)),
        (60, vec![Noted, QuarantineProposed])
    );
}

/// Checks rule COND-G5.
#[test]
fn a_replacement_replica_key_inherits_the_standing_and_the_retired_key_has_no_effect() {
    let mut first = ConductHarness::new(4);
    first.run_healthy_windows(1);
    first.submit_offence(1);
    first.submit_offence(2);
    let late = first.double_report(2, 99);
    // r1 moves to another index, the owner of r2 switches to a new key, and a new owner joins.
    let owners = [1, 0, 4, 3, 2].map(|owner| format!("owner-{owner}"));
    let mut second = ConductHarness::from_replicas(
        first.replicas.next_epoch(&[1, 0, 8, 3, 9], operators().with_replica_owners(owners)),
    );
    let held: Vec<_> = second
        .overview()
        .replicas
        .iter()
        .map(|it| (it.standing, it.offences.len(), it.quarantines))
        .collect();
    assert_eq!(held, [(40, 1, 1), (100, 0, 0), (100, 0, 0), (100, 0, 0), (40, 0, 0)]);
    let before = second.replicas.state.state_digest();
    second.apply(ControlCommand::Evidence(late));
    second.apply(ControlCommand::Conduct(first.signed_conduct_statement(2, 200, &first.totals[2])));
    assert_eq!(second.replicas.state.state_digest(), before);
}

/// Checks rule COND-G6.
#[test]
fn evidence_expires_after_its_retention_and_cannot_be_resubmitted() {
    let mut watched = ConductHarness::new(4);
    watched.change_settings(|settings| settings.retention_ms = Millis::from_secs(3_600));
    watched.run_healthy_windows(1);
    let evidence = watched.double_report(2, 7);
    watched.apply(ControlCommand::Evidence(evidence.clone()));
    let kept = |watched: &ConductHarness| {
        (watched.replicas.state.evidence().iter().count(), watched.replica_summary(2).offences.len())
    };
    watched.window += 358;
    watched.run_healthy_windows(2);
    assert_eq!(kept(&watched), (1, 1));
    watched.run_healthy_windows(1);
    watched.apply(ControlCommand::Evidence(evidence));
    assert_eq!(kept(&watched), (0, 0));
}

#[test]
fn a_document_about_a_replicas_conduct_needs_f_plus_one_signatures_over_the_same_bytes() {
    let mut watched = ConductHarness::new(4);
    watched.run_windows(
        2,
        |observer, peer| if (observer, peer) == (0, 2) { NO_VOTES } else { super::HEALTHY_COUNTS },
    );
    watched.submit_offence(2);
    let (keys, state) = (&watched.replicas.keys, &watched.replicas.state);
    let (committee, conduct) =
        (state.committee(), state.conduct().expect("conduct is tracked from rules 2 on"));
    let case = conduct
        .build_conduct_case(replica_index(2), committee, state.operators(), state.evidence())
        .expect("r2 is a member");
    assert_eq!(case.observed[&replica_index(0)][&ConductCounter::VotesWithheld], 16);
    assert_eq!(
        case.merged.get(&ConductCounter::VotesWithheld),
        None,
        "a single observer cannot change a merged count"
    );
    assert_eq!((case.merged[&ConductCounter::Messages], case.proofs.len()), (20, 1));
    let mut lie = case.clone();
    lie.summary.standing = 100;
    let [own, same, other] =
        [(&case, 0), (&case, 1), (&lie, 2)].map(|(case, signer)| case.sign(&keys[signer]).to_json());
    assert!(matches!(VerifiedCase::verify(&own, committee), Err(CaseError::Envelope(_))));
    assert_eq!(VerifiedCase::combine_envelopes([&own[..], &own, &other, b"{}"], committee), None);
    let gathered = VerifiedCase::combine_envelopes([&other[..], &own, &same], committee)
        .expect("two replicas signed the same case");
    assert_eq!((gathered.case(), gathered.signers()), (&case, &[replica_index(0), replica_index(1)][..]));
    assert_eq!(VerifiedCase::verify(&gathered.envelope().to_json(), committee), Ok(gathered.clone()));
    let next = watched.replicas.next_epoch(&[0, 1, 2, 3], operators());
    let elsewhere = VerifiedCase::verify(&gathered.envelope().to_json(), next.state.committee());
    assert!(matches!(elsewhere, Err(CaseError::Elsewhere { .. })));
}
