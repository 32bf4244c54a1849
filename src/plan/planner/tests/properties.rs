//! Property tests that run the planner on arbitrary inputs.

use super::*;

fn any_controls() -> impl Strategy<Value = PolicyControls> {
    let mode = prop_oneof![3 => Just(PolicyMode::Act), 1 => Just(PolicyMode::Shadow)];
    let if_worse = prop_oneof![3 => Just(IfWorse::Rollback), 1 => Just(IfWorse::Keep)];
    let limits = (proptest::option::of(0u32..6), proptest::option::of(1u32..4));
    let fallback = any_change().prop_map(|change| Fallback { change, after: Millis::from_secs(60) });
    let more =
        (proptest::option::of(0u32..1001), proptest::option::of(fallback), prop_oneof![Just(0u32), Just(2)]);
    (mode, limits, any_direction(), any_direction(), if_worse, more).prop_map(
        |(mode, limits, up, down, if_worse, (changing_milli, fallback, needed))| {
            let (max_step, plans_per_hour) = limits;
            let approvals = Approvals { needed, within: Millis::from_secs(needed.into()), ..Approvals::NONE };
            PolicyControls {
                mode,
                max_step,
                plans_per_hour,
                changing_milli,
                up,
                down,
                if_worse,
                fallback,
                approvals,
                ..PolicyControls::ACTING
            }
        },
    )
}

fn any_direction() -> impl Strategy<Value = DirectionLimits> {
    let way = prop_oneof![3 => Just(DirectionState::Open), 1 => Just(DirectionState::Paused)];
    (way, proptest::option::of(1u32..12), 0u64..400, 0u32..3).prop_map(
        |(way, slots_per_hour, secs, dead_band)| DirectionLimits {
            way,
            slots_per_hour,
            after_reversal: Millis::from_secs(secs),
            dead_band,
        },
    )
}

fn any_change() -> impl Strategy<Value = ActionKind> {
    prop_oneof![
        any::<i32>().prop_map(ActionKind::AddSlots),
        (-6i32..6).prop_map(ActionKind::AddSlots),
        (0u32..12).prop_map(ActionKind::SetSlots),
        Just(ActionKind::Pause),
        Just(ActionKind::Resume),
        Just(ActionKind::Retry),
        Just(ActionKind::Scale),
        any_name().prop_map(ActionKind::Choose),
        Just(ActionKind::Notify),
    ]
}

fn any_name() -> impl Strategy<Value = ShortName> {
    (0u8..4).prop_map(|version| short_name(&format!("v{version}")))
}

fn any_kind() -> impl Strategy<Value = TargetKind> {
    prop_oneof![
        (0u32..12, 0u32..12, 0u32..12, 0u32..12).prop_map(|(initial, min, max, max_step)| TargetKind::Pool {
            initial,
            min,
            max,
            max_step
        }),
        any::<bool>().prop_map(|initially_paused| TargetKind::Switch { initially_paused }),
        (0u32..12, 0u32..12, 0u32..12, 0u32..12).prop_map(|(initial, min, max, max_step)| {
            TargetKind::Number { unit: "runs".to_owned(), initial, min, max, max_step }
        }),
        (any_name(), proptest::collection::vec(any_name(), 0..4))
            .prop_map(|(initial, values)| TargetKind::Choice { initial, values }),
        (0u32..102, any_duration()).prop_map(|(most, within)| TargetKind::Tasks { most, within }),
        Just(TargetKind::Notice),
    ]
}

fn any_state() -> impl Strategy<Value = DesiredState> {
    prop_oneof![
        4 => (0u32..14).prop_map(slots_state),
        1 => Just(slots_state(u32::MAX)),
        1 => Just(DesiredState::Paused {}),
        1 => Just(DesiredState::Running {}),
        2 => (0u32..14).prop_map(|value| DesiredState::Number { value }),
        2 => any_name().prop_map(|choice| DesiredState::Chosen { choice }),
        1 => (0u64..4_000, 0u64..4_000).prop_map(|(after, until)| {
            let ago = |secs| NOW.minus(Millis::from_secs(secs));
            DesiredState::Retried { after: ago(after), until: ago(until) }
        }),
        1 => Just(DesiredState::Untold {}),
        1 => (0u8..4).prop_map(|policy| DesiredState::Told { policy: short_name(&format!("p{policy}")), since: NOW }),
    ]
}

fn any_duration() -> impl Strategy<Value = Millis> {
    prop_oneof![0u64..4_000, Just(u64::MAX / 1000)].prop_map(Millis::from_secs)
}

prop_compose! {
    fn any_genesis()(
        kinds in proptest::collection::vec((any_kind(), any_duration(), 0u32..4), 1..3),
        actions in proptest::collection::vec(
            (0usize..4, any_change(), any_duration(), any_duration(), any_duration(), 0u8..8, any_controls()), 1..5),
    ) -> Genesis {
        let targets = kinds.into_iter().enumerate().map(|(index, (kind, cooldown, plans_per_hour))| {
            let mut target = target(&format!("t{index}"), kind);
            (target.cooldown, target.plans_per_hour) = (cooldown, plans_per_hour);
            target
        });
        let policies = actions.into_iter().enumerate().map(|(index, (at, change, cooldown, expiry, within, odd, controls))| {
            let mut policy = policy(&format!("p{index}"), &format!("t{at}"), change);
            let action = policy.action.as_mut().expect("the policy acts");
            (action.cooldown, action.expiry, action.verify_within) = (cooldown, expiry, within);
            action.controls = controls;
            match odd {
                0 => policy.action = None,
                1 | 3 => (action.risk, action.witnesses) = (Risk::High, vec!["p0".to_owned()]),
                2 => policy.condition = Condition::Absence { after_milli_intervals: 1500 },
                _ => {}
            }
            policy
        });
        let mut genesis = genesis(targets.collect(), policies.collect());
        let source = |number: u8| SourceId::new(format!("s{number}")).expect("a valid name");
        // The first two sources belong to different owners, and the third has no owner.
        genesis.sources = (0..2).map(|number| BoundSource { id: source(number), owner: owner_name(number) }).collect();
        for (policy, number) in genesis.policies.iter_mut().zip([0, 1, 0, 2]) {
            policy.indicator.selector.source = Some(source(number));
        }
        genesis
    }
}

type AnyPlan = (u64, usize, DesiredState, DesiredState);
/// A generated target: its state, its newest sequence number, its earlier plans, and a failing policy with
/// its failure count and rollback state.
type AnyTarget = (DesiredState, u64, Vec<AnyPlan>, (usize, u32, DesiredState));
type AnyFinding = (usize, u8, bool);

fn any_earlier_plan() -> impl Strategy<Value = AnyPlan> {
    (0u64..5_000, 0usize..4, any_state(), any_state())
}

fn any_policy_failure_record() -> impl Strategy<Value = (usize, u32, DesiredState)> {
    (0usize..5, prop_oneof![3 => Just(0), 1 => 0u32..6], any_state())
}

prop_compose! {
    fn any_cycle()(
        genesis in any_genesis(),
        states in proptest::collection::vec(
            (any_state(), 0u64..60, proptest::collection::vec(any_earlier_plan(), 0..5), any_policy_failure_record()), 2),
        findings in proptest::collection::vec((0usize..5, 0u8..8, prop::bool::weighted(0.9)), 0..8),
        is_confirmed in prop::bool::weighted(0.9),
        now in prop_oneof![9 => Just(NOW.as_millis()), 1 => Just(u64::MAX), 1 => 0u64..1000],
    ) -> (Genesis, Vec<AnyTarget>, Vec<AnyFinding>, bool, u64) {
        (genesis, states, findings, is_confirmed, now)
    }
}

fn build_snapshot<'a>(
    genesis: &'a Genesis,
    states: &[AnyTarget],
    is_confirmed: bool,
    now: u64,
) -> Snapshot<'a> {
    let mut snapshot = snapshot(genesis);
    snapshot.now = UnixMillis::new(now);
    snapshot.epoch = Epoch::new(1);
    if !is_confirmed {
        snapshot.finality = Finality::Unconfirmed;
    }
    let mut awaiting = Vec::new();
    for ((id, target), (state, newest_seq, plans, record)) in snapshot.targets.iter_mut().zip(states) {
        target.state = *state;
        target.newest_seq = CycleNumber::new(*newest_seq);
        if newest_seq % 4 == 3 {
            awaiting.push(id.clone());
        }
        let ago = |secs: u64| UnixMillis::new(now).minus(Millis::from_secs(secs));
        let logged =
            plans.iter().map(|(secs, by, from, to)| recent_plan(ago(*secs), &format!("p{by}"), (*from, *to)));
        target.recent_plans = logged.collect();
        for plan in target.recent_plans.iter_mut().filter(|plan| plan.at.as_millis() % 3 == 0) {
            plan.reason = PlanReason::Fallback;
        }
        target.changing_until = newest_seq.is_multiple_of(2).then_some(snapshot.now);
        let (policy, failures_in_a_row, back) = record;
        let reported = (*newest_seq % 2 == 0).then_some(NOW);
        let record =
            TrackRecord { failures_in_a_row: *failures_in_a_row, told: reported, ..TrackRecord::default() };
        target.records.insert(format!("p{policy}"), record);
        let judged = usize::try_from(*failures_in_a_row).expect("it is small");
        target.judging = Some(PendingEvaluation { policy: format!("p{judged}"), by: UnixMillis::new(now) });
        let policy = genesis.policies.get(*policy).map(Digest::of_value);
        target.failed = policy.map(|policy| FailedPlan { policy, made: *state, back: *back });
    }
    snapshot.awaiting = awaiting.into_iter().map(|id| (id, UnixMillis::new(now))).collect();
    snapshot
}

fn build_findings(drawn: &[AnyFinding]) -> Vec<Finding> {
    let finding = |(policy, symptom, is_now): &AnyFinding| {
        let symptom = [
            Symptom::Threshold,
            Symptom::Absence,
            Symptom::Disputed,
            Symptom::Unconfirmed,
            Symptom::Gap,
            Symptom::Capacity,
            Symptom::Expression,
            Symptom::Blind,
        ][usize::from(*symptom)];
        let mut finding = finding(&format!("p{policy}"), symptom);
        finding.observed = Some(point_interval(1));
        if !is_now {
            finding.window = WindowIndex::new(1);
        }
        finding
    };
    drawn.iter().map(finding).collect()
}

/// Returns the closest valid genesis, by fixing the bounds and removing invalid actions.
fn make_valid(mut genesis: Genesis) -> Genesis {
    for target in &mut genesis.targets {
        target.cooldown = target.cooldown.min(PLAN_HISTORY_RETENTION);
        target.plans_per_hour = target.plans_per_hour.max(1);
        match &mut target.kind {
            TargetKind::Pool { initial, min, max, max_step }
            | TargetKind::Number { initial, min, max, max_step, .. } => {
                *max = (*max).max(*min);
                *initial = (*initial).clamp(*min, *max);
                *max_step = (*max_step).max(1);
            }
            TargetKind::Choice { initial, values } => {
                *values = (0..4).map(|version| short_name(&format!("v{version}"))).collect();
                *initial = values[0];
            }
            TargetKind::Tasks { most, within } => {
                (*most, *within) = ((*most).clamp(1, 100), (*within).max(Millis::new(1)));
            }
            TargetKind::Switch { .. } | TargetKind::Notice | TargetKind::Removed => {}
        }
    }
    for index in 0..genesis.policies.len() {
        let policy = &mut genesis.policies[index];
        if let Some(action) = &mut policy.action {
            action.cooldown = action.cooldown.min(PLAN_HISTORY_RETENTION);
            action.expiry = action.expiry.clamp(Millis::new(1), MAX_PLAN_LIFETIME);
            action.verify_within = action.verify_within.max(Millis::new(1));
        }
        let alone = Genesis { policies: vec![genesis.policies[index].clone()], ..genesis.clone() };
        if alone.check().is_err() {
            genesis.policies[index].action = None;
        }
    }
    genesis.check().expect("the genesis is now valid");
    genesis
}

/// Returns whether the failed plan could have been made by its policy.
fn policy_could_have_made_plan(failed: &FailedPlan, target: &Target, genesis: &Genesis) -> bool {
    let policy = genesis.policies.iter().find(|policy| Digest::of_value(*policy) == failed.policy);
    let Some(action) = policy.and_then(|policy| policy.action.as_ref()) else { return false };
    let acts =
        action.target == target.id && action.risk == Risk::Low && action.controls.mode == PolicyMode::Act;
    let is_kept = match (&target.kind, failed.made.numeric_value(), failed.back.numeric_value()) {
        (
            TargetKind::Pool { min, max, max_step, .. } | TargetKind::Number { min, max, max_step, .. },
            Some(made),
            Some(back),
        ) => {
            let most = action.controls.max_step.unwrap_or(u32::MAX).min(*max_step);
            (*min..=*max).contains(&made) && (*min..=*max).contains(&back) && made.abs_diff(back) <= most
        }
        (_, _, _) => true,
    };
    acts && is_kept
        && target.kind.accepts_state_kind(failed.made)
        && target.kind.accepts_state_kind(failed.back)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// For any valid genesis and any state that the fold can reach, the planner and the checker agree.
    #[test]
    fn the_checker_accepts_every_plan_derived_from_a_reachable_state(
        (genesis, mut states, findings, is_confirmed, _) in any_cycle(),
    ) {
        let genesis = make_valid(genesis);
        for (state, target) in states.iter_mut().zip(&genesis.targets) {
            // The fold rejects states of the wrong kind and plans from a later cycle.
            if !target.kind.accepts_state_kind(state.0) {
                state.0 = target.kind.initial_state();
            }
            state.1 = state.1.min(41);
        }
        let mut snapshot = build_snapshot(&genesis, &states, is_confirmed, NOW.as_millis());
        for (target, state) in genesis.targets.iter().zip(snapshot.targets.values_mut()) {
            state.failed = state.failed.take().filter(|failed| policy_could_have_made_plan(failed, target, &genesis));
        }
        let planned = plan(&snapshot, &build_findings(&findings));
        for line in &planned.report.policies {
            let is_refused = matches!(line.decision, PolicyDecision::Held { why: HoldReason::Rejected { .. } });
            prop_assert!(!is_refused, "{:?}", line);
        }
    }

    /// For any snapshot, a plan that the checker refuses is dropped and appears in the report.
    #[test]
    fn every_plan_passes_the_checker_and_every_policy_is_in_the_report(
        (genesis, states, findings, is_confirmed, now) in any_cycle(),
    ) {
        let snapshot = build_snapshot(&genesis, &states, is_confirmed, now);
        let findings = build_findings(&findings);
        let planned = plan(&snapshot, &findings);
        for plan in &planned.plans {
            prop_assert_eq!(check(plan, &snapshot, &findings), Ok(()));
        }
        for (policy, line) in genesis.policies.iter().zip(&planned.report.policies) {
            let acts = policy.action.as_ref().is_some_and(|action| action.controls.mode == PolicyMode::Act);
            match &line.decision {
                PolicyDecision::Fired { .. } | PolicyDecision::TookBack { .. } => prop_assert!(acts),
                PolicyDecision::Advised { why, .. } => prop_assert_eq!(acts, *why == ShadowReason::Unwitnessed),
                PolicyDecision::Quiet { .. } | PolicyDecision::Found | PolicyDecision::Held { .. } => {}
            }
        }
        let targets: std::collections::BTreeSet<_> = planned.plans.iter().map(|plan| &plan.target).collect();
        prop_assert_eq!(targets.len(), planned.plans.len());
        let named: Vec<_> = planned.report.policies.iter().map(|line| line.policy.as_str()).collect();
        let policies: Vec<_> = genesis.policies.iter().map(|policy| policy.name.as_str()).collect();
        prop_assert_eq!(named, policies);
        let fired = |decision: &&PolicyDecision| matches!(decision, PolicyDecision::Fired { .. } | PolicyDecision::TookBack { .. });
        let lines = planned.report.policies.iter().map(|line| &line.decision).filter(fired).count();
        prop_assert_eq!(lines, planned.plans.len());
        prop_assert_eq!(plan(&snapshot, &findings), planned);
    }
}

/// The events of one window: whether tasks fail, whether the window is confirmed, whether the target is
/// stopped, and whether the agent applies a plan.
type AnyWindow = (bool, bool, bool, bool);

fn any_window() -> impl Strategy<Value = AnyWindow> {
    let likely = prop::bool::weighted;
    (likely(0.2), likely(0.9), likely(0.1), likely(0.8))
}

proptest! {
    /// Runs the control loop for a retry target against a model that records all windows. A plan must be made
    /// exactly when one is allowed and some failure is not covered yet.
    #[test]
    fn a_failure_is_retried_as_soon_as_allowed_and_no_retry_happens_without_a_failure(
        windows in proptest::collection::vec(any_window(), 1..400),
        plans_per_hour in 1u32..7,
        cooldown in 0u64..200,
    ) {
        let mut genesis = genesis(vec![target("pool", TASKS_KIND)], vec![policy("failures", "pool", ActionKind::Retry)]);
        genesis.targets[0].plans_per_hour = plans_per_hour;
        genesis.policies[0].action.as_mut().expect("it acts").cooldown = Millis::from_secs(cooldown);
        let length = genesis.parameters.window;
        let reach = Millis::from_secs(600);
        let rest = Millis::from_secs(cooldown.max(60));
        let mut state = DesiredState::Retried { after: UnixMillis::ZERO, until: UnixMillis::ZERO };
        let (mut failures, mut logged) = (Vec::<WindowIndex>::new(), Vec::<UnixMillis>::new());
        for ((fails, is_confirmed, is_stopped, is_applied), index) in windows.into_iter().zip(10_000..) {
            let window = WindowIndex::new(index);
            let now = window.end_time(length).plus(Millis::from_secs(3));
            let mut snapshot = snapshot(&genesis);
            (snapshot.window, snapshot.now) = (window, now);
            if !is_confirmed {
                snapshot.finality = Finality::Unconfirmed;
            }
            if is_stopped {
                snapshot.stopped.insert(target_id("pool"), vec!["ana".to_owned()]);
            }
            let known = snapshot.targets.get_mut(&target_id("pool")).expect("it is there");
            known.state = state;
            known.recent_plans = logged.iter().map(|at| recent_plan(*at, "failures", (state, state))).collect();
            // Analysis remembers only the newest failure, and only from confirmed windows.
            let at = |window| Finding { window, ..finding("failures", Symptom::Threshold) };
            let earlier = failures.last().copied().map(at);
            if fails && is_confirmed {
                failures.push(window);
            }
            let findings: Vec<Finding> = (fails && is_confirmed).then(|| at(window)).into_iter().chain(earlier).collect();
            let planned = plan(&snapshot, &findings);

            let DesiredState::Retried { until, .. } = state else { panic!("it is a retry") };
            let is_uncovered = |failed: &&WindowIndex| {
                let close = failed.end_time(length);
                close > until && now.since(close) < reach
            };
            let uncovered: Vec<&WindowIndex> = failures.iter().filter(is_uncovered).collect();
            let has_rested = logged.last().is_none_or(|last| now.since(*last) >= rest);
            let this_hour = logged.iter().filter(|at| now.since(**at) < Millis::from_secs(3600)).count();
            let has_capacity = this_hour < plans_per_hour as usize;
            let may = is_confirmed && !is_stopped && has_rested && has_capacity;
            prop_assert_eq!(planned.plans.len(), usize::from(may && !uncovered.is_empty()), "{:?}", planned.report);
            let Some(plan) = planned.plans.first() else { continue };
            let DesiredState::Retried { after, until: covered } = plan.desired else { panic!("it is a retry") };
            for failed in uncovered {
                let close = failed.end_time(length);
                prop_assert!(after < close && close <= covered);
            }
            logged.push(now);
            if is_applied {
                state = plan.desired;
            }
        }
    }
}
