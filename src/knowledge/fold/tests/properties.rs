//! Properties of the fold over generated logs.

use super::{
    operators::{bind_agent_key, numbered_agent_key, resume, stop, stop_and_revoke_plan, unbind_agent_key},
    *,
};
use crate::fold::TargetControls;

/// A report in a generated log.
#[derive(Clone, Debug)]
struct GeneratedReport {
    replica: usize,
    window: u64,
    queue: Option<i64>,
    partial: bool,
}

impl GeneratedReport {
    fn command(&self, replicas: &FoldHarness) -> ControlCommand {
        let seen =
            self.queue.map_or_else(WindowSummary::default, |value| window_summary(&[("queue", value)]));
        let seconds = (self.window + 1) * 10 + 2;
        let missed = if self.partial { MissedSamples::Anything } else { MissedSamples::Nothing };
        let header = ReportHeader { missed, ..report_header(self.replica, self.window, seconds, &seen) };
        replicas.signed_report(header, &seen)
    }
}

/// Generates a report from each of `n` replicas for `windows` windows starting at 100, grouped by window.
fn any_reports_by_window(n: usize, windows: usize) -> impl Strategy<Value = Vec<Vec<GeneratedReport>>> {
    let one = (proptest::option::weighted(0.8, -20_i64..20), proptest::bool::weighted(0.1));
    proptest::collection::vec(proptest::collection::vec(one, n), windows).prop_map(|windows| {
        let window = |(offset, row): (usize, Vec<(Option<i64>, bool)>)| {
            let one = |(replica, (queue, partial))| GeneratedReport {
                replica,
                window: 100 + offset as u64,
                queue,
                partial,
            };
            row.into_iter().enumerate().map(one).collect()
        };
        windows.into_iter().enumerate().map(window).collect()
    })
}

fn windows_closed_by(replicas: &mut FoldHarness, log: &[GeneratedReport]) -> Vec<MergedWindow> {
    let mut closed = Vec::new();
    for reported in log {
        let applied = replicas.apply(reported.command(replicas));
        closed.extend(applied.closed_windows().cloned());
    }
    closed
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_order_of_a_windows_reports_changes_no_byte_of_the_closed_window(
        (n, log, shuffled) in prop_oneof![Just(4_u8), Just(5), Just(7)]
            .prop_flat_map(|n| (Just(n), any_reports_by_window(usize::from(n), 3)))
            .prop_flat_map(|(n, log)| {
                let shuffled: Vec<_> = log.iter().map(|window| Just(window.clone()).prop_shuffle()).collect();
                (Just(n), Just(log), shuffled)
            })
    ) {
        let (mut first, mut second) = (FoldHarness::with_agreed_time(n), FoldHarness::with_agreed_time(n));
        let expected = windows_closed_by(&mut first, &log.concat());
        prop_assert_eq!(expected.len(), 3);
        let got = windows_closed_by(&mut second, &shuffled.concat());
        prop_assert_eq!(borsh::to_vec(&got).ok(), borsh::to_vec(&expected).ok());
        prop_assert_eq!(first.state.state_digest(), second.state.state_digest());
    }

    #[test]
    fn a_closed_windows_series_depend_only_on_its_reporters(
        log in any_reports_by_window(4, 4).prop_flat_map(|log| Just(log.concat()).prop_shuffle())
    ) {
        let mut replicas = FoldHarness::with_agreed_time(4);
        let size = replicas.state.committee().size();
        for closed in windows_closed_by(&mut replicas, &log) {
            let counted: Vec<WindowSummary> = log
                .iter()
                .filter(|reported| reported.window == closed.window.index() && !reported.partial)
                .filter(|reported| closed.reporters.iter().any(|(who, _)| *who == replica_index(reported.replica)))
                .map(|reported| reported.queue.map_or_else(WindowSummary::default, |value| window_summary(&[("queue", value)])))
                .collect();
            let weighted = counted.iter().map(|summary| ReportGroup { summary, reports: 1, missed: &MissedSamples::Nothing, earlier: None }).collect();
            prop_assert_eq!(CountedReports::new(Rules::NEWEST, size, weighted, BTreeSet::new()).merge_all_series(), closed.series);
        }
    }

    #[test]
    fn equal_logs_give_equal_roots_and_windows_close_in_order(
        log in any_reports_by_window(5, 6).prop_flat_map(|log| Just(log.concat()).prop_shuffle()),
        kept in 0_usize..30,
    ) {
        let (mut first, mut second) = (FoldHarness::with_agreed_time(5), FoldHarness::with_agreed_time(5));
        let log = &log[..kept];
        let closed = windows_closed_by(&mut first, log);
        prop_assert_eq!(&closed, &windows_closed_by(&mut second, log));
        prop_assert_eq!(first.state.state_digest(), second.state.state_digest());
        prop_assert!(closed.is_sorted_by(|a, b| a.window < b.window && a.cycle < b.cycle));
    }

    #[test]
    fn operator_requests_are_deterministic_and_no_plan_is_logged_for_a_stopped_target(
        log in proptest::collection::vec((0..8_u8, 0..3_usize, 1..60_u64), 1..40),
    ) {
        let (mut first, mut second) = (FoldHarness::with_agreed_time(4), FoldHarness::with_agreed_time(4));
        let mut newest = Digest::ZERO;
        for (what, operator, counter) in log {
            let stopped = first.state.operator_state().target(1).is_some_and(TargetControls::is_stopped);
            let lifted = first.state.operator_state().target(1).map_or(CycleNumber::ZERO, TargetControls::resumed_in_cycle);
            let next = plan(&first.state, first.state.cycle().number(), newest, 1000);
            let applied: Vec<AppliedChanges> = [&mut first, &mut second].into_iter().map(|replicas| match what {
                0 => replicas.submit_request(operator, counter, stop(&["pool"])),
                1 => replicas.submit_request(operator, counter, stop_and_revoke_plan(&["dag", "pool"])),
                2 => replicas.submit_request(operator, counter, resume(&["pool"])),
                3 => replicas.submit_request(operator, counter, bind_agent_key("pool", &numbered_agent_key(counter))),
                4 => replicas.submit_request(operator, counter, unbind_agent_key("pool", &numbered_agent_key(counter))),
                5 => replicas.log_plan(&next),
                6 => {
                    let envelope = signed_receipt(&receipt(&next, counter), &numbered_agent_key(counter));
                    replicas.apply(ControlCommand::Receipt { envelope })
                }
                _ => {
                    let window = 100 + replicas.state.cycle().number();
                    replicas.close_window_with_all_reports(window, &window_summary(&[("queue", 1)]));
                    AppliedChanges::default()
                }
            }).collect();
            prop_assert_eq!(&applied[0], &applied[1]);
            prop_assert_eq!(first.state.state_digest(), second.state.state_digest());
            if applied[0].changes.iter().any(|change| matches!(change, FoldChange::PlanLogged(_))) {
                prop_assert!(!stopped && next.seq > lifted);
                newest = plan_digest(&next);
            }
            for head in derived_heads(&applied[0]) {
                let pool = first.state.operator_state().target(1).expect("the pool is in the genesis");
                prop_assert_eq!(head.targets[1].mode, pool.mode());
                prop_assert!(!pool.is_stopped() || pool.mode() != Mode::Act);
            }
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic_and_are_never_accepted(
        head in proptest::collection::vec(any::<u8>(), 0..200),
        body in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        let mut replicas = FoldHarness::with_agreed_time(1);
        let root = replicas.state.state_digest();
        let applied = replicas.state.apply(&head, &SharedBody::new(&body));
        prop_assert_eq!(applied.changes.len(), 1);
        prop_assert_eq!(replicas.state.state_digest(), root);
    }

    #[test]
    fn a_flipped_bit_in_a_command_never_panics_and_closes_nothing(
        index in any::<proptest::sample::Index>(), bit in 0..8_u32, which in 0..3_usize,
    ) {
        let mut replicas = FoldHarness::with_agreed_time(1);
        let plan = plan(&replicas.state, 1, Digest::ZERO, START_SECS);
        let seen = window_summary(&[("queue", 3)]);
        let command = match which {
            0 => replicas.report_command(0, 100, 1012, &seen),
            1 => replicas.clock_command(0, unix_secs(1060)),
            _ => ControlCommand::Certified { envelope: replicas.certify(&plan, 1) },
        };
        let mut encoded = command.encode();
        let index = index.index(encoded.head.len() + encoded.body.len());
        let byte = match index.checked_sub(encoded.head.len()) {
            None => &mut encoded.head[index],
            Some(index) => &mut encoded.body[index],
        };
        *byte ^= 1 << bit;
        let applied = replicas.state.apply(&encoded.head, &SharedBody::new(&encoded.body));
        prop_assert!(applied.newest_closed_window().is_none());
        prop_assert!(!applied.changes.iter().any(|change| matches!(change, FoldChange::PlanLogged(_))));
    }
}
