//! Tests that encode a state and restore it.

#[path = "../../../../tests/support/outline.rs"]
mod outline;
#[path = "../../../../tests/support/transcript.rs"]
mod transcript;

use super::{
    operators::{bind_agent_key, numbered_agent_key, resume, stop, stop_and_revoke_plan, unbind_agent_key},
    policies::policy_change_request,
    *,
};
use crate::{fold::RestoreError, operator_request::OperatorAction};
use quorate_documents::certified::Certified;
use quorate_types::{Evidence, SignedStatement};
use std::sync::Arc;

/// One step of a randomly generated sequence of commands for the replicated state.
#[derive(Clone, Debug)]
enum HistoryStep {
    /// A replica reports a window, skipping `ahead` windows after the newest closed one.
    Report {
        replica: usize,
        ahead: u64,
        queue: Option<i64>,
        partial: bool,
    },
    Tick {
        replica: usize,
        seconds: u64,
    },
    Plan {
        ago: u64,
    },
    Receipt {
        counter: u64,
    },
    Operator {
        what: u8,
        operator: usize,
        counter: u64,
    },
    Evidence {
        offender: usize,
        view: u64,
        of_plan: bool,
    },
}

fn arbitrary_history_steps(most: usize) -> impl Strategy<Value = Vec<HistoryStep>> {
    let report = (0..4_usize, 0..4_u64, proptest::option::weighted(0.8, 0..200_i64), any::<bool>())
        .prop_map(|(replica, ahead, queue, partial)| HistoryStep::Report { replica, ahead, queue, partial });
    let step = prop_oneof![
        6 => report,
        2 => (0..4_usize, 0..90_u64).prop_map(|(replica, seconds)| HistoryStep::Tick { replica, seconds }),
        2 => (0..3_u64).prop_map(|ago| HistoryStep::Plan { ago }),
        1 => (1..20_u64).prop_map(|counter| HistoryStep::Receipt { counter }),
        2 => (0..8_u8, 0..3_usize, 1..60_u64)
            .prop_map(|(what, operator, counter)| HistoryStep::Operator { what, operator, counter }),
        1 => (0..4_usize, 1..8_u64, any::<bool>())
            .prop_map(|(offender, view, of_plan)| HistoryStep::Evidence { offender, view, of_plan }),
    ];
    proptest::collection::vec(step, 0..most)
}

impl FoldHarness {
    /// Applies one step. The resulting command depends only on the step and the current state.
    fn apply_step(&mut self, step: &HistoryStep) -> AppliedChanges {
        let now = self.state.now().map_or(START_SECS, |now| now.as_millis() / 1000);
        match step {
            HistoryStep::Report { replica, ahead, queue, partial } => {
                let seen =
                    queue.map_or_else(WindowSummary::default, |value| window_summary(&[("queue", value)]));
                let newest = self.state.newest_closed_window().map_or(99, WindowIndex::index);
                let window = newest + 1 + ahead;
                let header = ReportHeader {
                    missed: if *partial && *replica == 3 {
                        MissedSamples::Anything
                    } else {
                        MissedSamples::Nothing
                    },
                    ..report_header(*replica, window, (window + 1) * 10 + 2, &seen)
                };
                self.apply(self.signed_report(header, &seen))
            }
            HistoryStep::Tick { replica, seconds } => self.submit_clock(*replica, now + seconds),
            HistoryStep::Plan { ago } => {
                let newest = self.newest_plan_of_first_target();
                let seq = self.state.cycle().number().saturating_sub(*ago);
                let next =
                    plan(&self.state, seq, newest.map_or(Digest::ZERO, |newest| plan_digest(&newest)), now);
                self.log_plan(&next)
            }
            HistoryStep::Receipt { counter } => match self.newest_plan_of_first_target() {
                Some(newest) => self.submit_receipt(&receipt(&newest, *counter)),
                None => AppliedChanges::default(),
            },
            HistoryStep::Operator { what, operator, counter } => {
                let request = match what {
                    0 => stop(&["pool"]),
                    1 => stop_and_revoke_plan(&["dag", "pool"]),
                    2 => resume(&["pool"]),
                    3 => bind_agent_key("pool", &numbered_agent_key(*counter)),
                    4 => unbind_agent_key("pool", &numbered_agent_key(*counter)),
                    5 => OperatorAction::WithdrawPolicies {},
                    // There are only two policy lists, so that two operators often request the same one.
                    _ => policy_change_request(&self.state, &genesis().policies[..=usize::from(*what == 6)]),
                };
                self.submit_request(*operator, *counter, request)
            }
            HistoryStep::Evidence { offender, view, of_plan } => {
                let evidence = if *of_plan {
                    self.double_endorsement(*offender, 0, *view, "pool")
                } else {
                    self.double_vote(*offender, *view)
                };
                self.apply(ControlCommand::Evidence(evidence))
            }
        }
    }

    fn newest_plan_of_first_target(&self) -> Option<Plan> {
        self.state.newest_plans().next().map(|newest| newest.document().clone())
    }

    /// Returns a harness with the same keys and a state that was encoded and restored.
    fn clone_via_encoding(&self) -> Self {
        let state = restore_state(&encode_state(&self.state)).expect("the encoded state is valid");
        Self { keys: self.keys.clone(), state }
    }
}

fn encode_state(state: &ReplicatedState) -> Vec<u8> {
    borsh::to_vec(state).expect("in memory")
}

fn restore_state(mut bytes: &[u8]) -> Result<ReplicatedState, RestoreError> {
    let state = FoldHarness::new(4).state.decode_state(&mut bytes)?;
    assert!(bytes.is_empty(), "restoring consumes all bytes");
    Ok(state)
}

#[test]
fn a_verified_plan_is_reused_only_if_the_snapshot_holds_the_same_envelope() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let mut before = Digest::ZERO;
    let [old, newest] = [1, 2].map(|seq| {
        replicas.close_window_with_all_reports(99 + seq, &window_summary(&[("queue", 200)]));
        let next = plan(&replicas.state, seq, before, 1002 + 10 * seq);
        assert_eq!(plan_refusal(&replicas.log_plan(&next)), None);
        before = plan_digest(&next);
        replicas.state.newest_plans().next().cloned().expect("the plan is logged")
    });
    let (bytes, empty) = (encode_state(&replicas.state), FoldHarness::new(4).state);
    let restore_with = |known: &Arc<Certified<Plan>>| {
        let state = empty.decode_state_reusing(&mut &bytes[..], &|_| Some(Arc::clone(known)));
        state.expect("the encoded state is valid").newest_plans().next().cloned().expect("it has a plan")
    };
    assert!(Arc::ptr_eq(&restore_with(&newest), &newest));
    assert_eq!(restore_with(&old), newest);
}

/// Returns a harness whose state has data in every part.
fn populated_harness() -> FoldHarness {
    populated_harness_with_rules(Rules::NEWEST)
}

fn populated_harness_with_rules(rules: Rules) -> FoldHarness {
    let mut replicas = FoldHarness::with_genesis(4, Genesis { rules, ..genesis() });
    replicas.submit_all_clocks(START_SECS);
    for window in 100..104 {
        replicas.close_window_with_all_reports(window, &window_summary(&[("queue", 200), ("heartbeat", 1)]));
    }
    let logged = plan(&replicas.state, 4, Digest::ZERO, 1042);
    replicas.log_plan(&logged);
    replicas.submit_receipt(&receipt(&logged, 3));
    replicas.submit_request(0, 5, stop(&["dag"]));
    replicas.change_policies(6, &genesis().policies[..1]);
    replicas.submit_request(2, 6, policy_change_request(&replicas.state, &[]));
    replicas.apply(ControlCommand::Evidence(replicas.double_vote(3, 5)));
    replicas.apply(ControlCommand::Evidence(replicas.double_endorsement(1, 0, 4, "pool")));
    replicas.submit_report(0, 104, 1052, &window_summary(&[("queue", 7)]));
    replicas.submit_report(1, 105, 1062, &window_summary(&[("queue", 7)]));
    replicas
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn a_restored_state_handles_later_commands_like_the_original(
        before in arbitrary_history_steps(40), after in arbitrary_history_steps(40),
    ) {
        let mut first = FoldHarness::with_agreed_time(4);
        for step in &before {
            first.apply_step(step);
        }
        let mut second = first.clone_via_encoding();
        prop_assert_eq!(first.state.state_digest(), second.state.state_digest());
        for step in &after {
            prop_assert_eq!(first.apply_step(step), second.apply_step(step), "{:?}", step);
            prop_assert_eq!(first.state.state_digest(), second.state.state_digest());
            for replica in 0..4 {
                let clock = first.state.now().unwrap_or_default().plus(WINDOW);
                let wants = |replicas: &FoldHarness| replicas.state.should_submit_clock_reading(replica_index(replica), UnixMillis::ZERO, clock);
                prop_assert_eq!(wants(&first), wants(&second));
            }
        }
        prop_assert_eq!(encode_state(&first.state), encode_state(&second.state));
    }

    #[test]
    fn corrupted_bytes_are_refused_or_are_the_canonical_encoding_of_a_state(
        index in any::<proptest::sample::Index>(), byte in any::<u8>(),
    ) {
        let mut bytes = encode_state(&populated_harness().state);
        let index = index.index(bytes.len());
        bytes[index] = byte;
        if let Ok(state) = restore_state(&bytes) {
            prop_assert_eq!(encode_state(&state), bytes);
        }
    }
}

#[test]
fn a_fully_populated_state_round_trips() {
    let replicas = populated_harness();
    let again = replicas.clone_via_encoding();
    assert_eq!(encode_state(&again.state), encode_state(&replicas.state));
    assert_eq!(again.newest_plan_of_first_target(), replicas.newest_plan_of_first_target());
    assert!(again.newest_plan_of_first_target().is_some(), "the plan that is served to agents is restored");
    assert_eq!(again.state.newest_closed_window(), Some(WindowIndex::new(103)));
    assert_eq!(again.state.evidence(), replicas.state.evidence());
    assert_eq!(again.state.evidence().iter().count(), 2);
}

/// If you change the state's encoding, increase its `version` in `encoding.rs` and pin the new digest here. A
/// replica with a different encoding must refuse the state instead of misreading it. The leading digests that
/// identify the cluster's initial configuration are not part of the format and are skipped.
#[test]
fn each_state_format_has_a_distinct_version() {
    let pinned = [
        (Rules::Two, 17, "8f93f6624209a71ea7a048eb0d57b277e3830e07113700170d8ca44bbe33f785"),
        (Rules::Three, 21, "536adde40369a515496c301af57dc4de44ffc96b38d894fb915bbe7807baa987"),
        (Rules::Four, 33, "bd146a13420aeb329f284496e75559c983f6103a22878a64d17a16ee09cd8259"),
    ];
    for (rules, version, digest) in pinned {
        let advice = "the state encoding changed: increase its version (unless only the sample state changed), then \
             pin the new digest";
        assert_eq!(state_version_and_digest(rules), (version, digest.to_owned()), "{advice}");
    }
}

fn state_version_and_digest(rules: Rules) -> (u32, String) {
    const HEADER_BYTES: usize = 4 + 32 + 8 + 32 + 32;
    let mut replicas = populated_harness_with_rules(rules);
    replicas.submit_request(0, 7, bind_agent_key("pool", &numbered_agent_key(1)));
    let statement = |queue| {
        let seen = window_summary(&[("queue", queue)]);
        let signed = replicas.signed_report(report_header(3, 105, 1062, &seen), &seen);
        let ControlCommand::Report { report, .. } = signed else { panic!("expected a report command") };
        let bytes = report.header.signing_bytes(&replicas.state.committee().domain(0));
        SignedStatement { bytes, signature: report.signature }
    };
    let evidence = Evidence::from_contradiction(replica_index(3), statement(7), statement(8));
    replicas.apply(ControlCommand::Evidence(evidence));
    assert!(replicas.state.evidence().iter().count() > 0);
    let bytes = encode_state(&replicas.state);
    let version = u32::from_le_bytes(bytes[..4].try_into().expect("the encoding starts with its version"));
    let form = (version, Digest::of(&bytes[HEADER_BYTES..]).to_string());
    let mut lines = vec![format!("version {version}, {} bytes", bytes.len())];
    lines.extend(outline::compact_debug_lines(&replicas.state));
    transcript::assert_matches_transcript(&format!("state-rules-{}", rules.number()), &lines, &form.1);
    form
}

#[test]
fn a_truncated_state_is_refused() {
    let bytes = encode_state(&populated_harness().state);
    for end in (0..bytes.len()).step_by(7).chain([bytes.len() - 1]) {
        let refused = restore_state(&bytes[..end]);
        assert!(matches!(refused, Err(RestoreError::Malformed(_))), "{end}: {refused:?}");
    }
}

#[test]
fn a_state_of_another_genesis_or_committee_is_refused() {
    let written = encode_state(&populated_harness().state);
    let mut other_genesis = genesis();
    other_genesis.parameters.series_limit += 1;
    for other in [FoldHarness::with_genesis(4, other_genesis), FoldHarness::new(5)] {
        let refused = other.state.decode_state(&mut &*written);
        assert!(matches!(refused, Err(RestoreError::Foreign)), "{refused:?}");
    }
}
