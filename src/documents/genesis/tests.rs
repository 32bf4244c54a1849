//! Tests that violate each constraint of a genesis in turn.

use super::{Genesis, GenesisError, MAX_PLAN_LIFETIME, PLAN_HISTORY_RETENTION, Parameters};
use crate::{
    plan::OnStale,
    policy::{
        ActionKind, Condition, DirectionState, Indicator, Policy, PolicyAction, PolicyControls, PolicyMode,
        Risk, Selector, SeriesAggregation, Statistic, Target, TargetKind, ThresholdSide,
    },
    rules::Rules,
};
use quorate_types::{Millis, Quantity, SecretKey, TargetId};

fn target_id(name: &str) -> TargetId {
    TargetId::new(name).expect("a valid name")
}

fn valid_genesis() -> Genesis {
    let target = |name, kind| Target {
        id: target_id(name),
        kind,
        cooldown: Millis::from_secs(60),
        plans_per_hour: 10,
        owner: "owner-0".to_owned(),
        agent: SecretKey::from_seed(&[1; 32]).public(),
        seen: Vec::new(),
        labels: Default::default(),
        mode: PolicyMode::Act,
    };
    let selector = Selector { source: None, name: "queue".to_owned(), attributes: Default::default() };
    let action = PolicyAction {
        target: target_id("pool"),
        change: ActionKind::AddSlots(4),
        cooldown: Millis::from_secs(60),
        expiry: Millis::from_secs(900),
        risk: Risk::Low,
        on_stale: OnStale::Hold,
        verify_within: Millis::from_secs(60),
        controls: PolicyControls::ACTING,
        witnesses: Vec::new(),
    };
    let policy = Policy {
        name: "backlog".to_owned(),
        indicator: Indicator { selector, statistic: Statistic::Last, combine: SeriesAggregation::Sum },
        condition: threshold(ThresholdSide::Above, 100, 50),
        action: Some(action),
        for_each: None,
        over: None,
    };
    let pool = TargetKind::Pool { initial: 8, min: 1, max: 64, max_step: 16 };
    let switch = TargetKind::Switch { initially_paused: false };
    Genesis {
        rules: Rules::NEWEST,
        parameters: Parameters::for_window(Millis::from_secs(10)),
        sources: Vec::new(),
        targets: vec![target("dag", switch), target("pool", pool)],
        policies: vec![policy],
        instances: Default::default(),
        relays: Vec::new(),
        governance: crate::governance::Governance::default(),
    }
}

fn first_policy_action(genesis: &mut Genesis) -> &mut PolicyAction {
    genesis.policies[0].action.as_mut().expect("the policy acts")
}

type GenesisMutation = Box<dyn Fn(&mut Genesis)>;

/// Asserts that each mutation makes the genesis fail validation with the expected error text.
fn assert_errors<const CASES: usize>(cases: [(&str, GenesisMutation); CASES]) {
    for (expected, break_it) in cases {
        let mut genesis = valid_genesis();
        break_it(&mut genesis);
        let error = genesis.check().map_err(|error: GenesisError| error.to_string());
        assert!(error.as_ref().is_err_and(|text| text.contains(expected)), "{expected:?}: {error:?}");
    }
}

fn threshold(side: ThresholdSide, enter: i64, leave: i64) -> Condition {
    let (enter, leave) = (Quantity::from_i64(enter), Quantity::from_i64(leave));
    Condition::Threshold { side, enter, leave, hold: Millis::ZERO }
}

#[test]
fn the_defaults_pass_for_every_window_from_a_tenth_of_a_second_to_an_hour() {
    for millis in [100, 333, 500, 1000, 10_000, 60_000, 3_600_000] {
        for rules in [Rules::One, Rules::Two] {
            let mut genesis = valid_genesis();
            genesis.parameters = Parameters::defaults_for_rules(rules, Millis::new(millis));
            assert_eq!(genesis.check(), Ok(()), "{millis} ms");
        }
    }
}

#[test]
fn each_invalid_parameter_has_a_specific_error() {
    let cases: [(&str, GenesisMutation); 9] = [
        ("window must not be zero", Box::new(|g| g.parameters.window = Millis::ZERO)),
        ("grace must be", Box::new(|g| g.parameters.grace = Millis::from_secs(11))),
        ("deadline must be", Box::new(|g| g.parameters.deadline = Millis::from_secs(14))),
        ("activation_limit must be", Box::new(|g| g.parameters.activation_limit = Millis::from_secs(9))),
        ("head_slot must be at least", Box::new(|g| g.parameters.head_slot = Millis::from_secs(9))),
        ("head_slot must be at most", Box::new(|g| g.parameters.head_slot = Millis::from_secs(11))),
        ("longest_hold must be", Box::new(|g| g.parameters.longest_hold = Millis::from_secs(9))),
        ("series_limit must not", Box::new(|g| g.parameters.series_limit = 0)),
        ("checkpoint_interval must be", Box::new(|g| g.parameters.checkpoint_interval = 0)),
    ];
    assert_errors(cases);
}

#[test]
fn each_invalid_target_has_a_specific_error() {
    let seen = |times| vec![valid_genesis().policies[0].indicator.selector.clone(); times];
    let cases: [(&str, GenesisMutation); 10] = [
        (
            "target dag: only pool and number targets can list series",
            Box::new(move |g| g.targets[0].seen = seen(1)),
        ),
        ("target pool: at most 8 series", Box::new(move |g| g.targets[1].seen = seen(9))),
        (
            "sorted by name, without duplicates: dag comes after pool",
            Box::new(|g| {
                g.rules = Rules::One;
                g.targets.reverse();
            }),
        ),
        (
            "sorted by name, without duplicates: dag comes after dag",
            Box::new(|g| g.targets[1].id = target_id("dag")),
        ),
        (
            "target pool: min <= initial <= max",
            Box::new(|g| {
                g.targets[1].kind = TargetKind::Pool { initial: 65, min: 1, max: 64, max_step: 16 };
            }),
        ),
        (
            "target pool: max_step",
            Box::new(|g| {
                g.targets[1].kind = TargetKind::Pool { initial: 8, min: 1, max: 64, max_step: 0 };
            }),
        ),
        ("target dag: plans_per_hour", Box::new(|g| g.targets[0].plans_per_hour = 0)),
        ("target dag: plans_per_hour", Box::new(|g| g.targets[0].plans_per_hour = 3601)),
        (
            "target dag: cooldown",
            Box::new(|g| g.targets[0].cooldown = PLAN_HISTORY_RETENTION.plus(Millis::new(1))),
        ),
        (
            "too long for one head",
            Box::new(|g| {
                let target = g.targets[0].clone();
                let named = |number| Target { id: target_id(&format!("{number:0128}")), ..target.clone() };
                g.targets = (0..256).map(named).collect();
            }),
        ),
    ];
    assert_errors(cases);
}

#[test]
fn each_invalid_policy_has_a_specific_error() {
    let cases: [(&str, GenesisMutation); 11] = [
        ("policy \"\"", Box::new(|g| g.policies[0].name = String::new())),
        ("policy \"backlog\": a policy's name", Box::new(|g| g.policies.push(g.policies[0].clone()))),
        ("there is no target nowhere", Box::new(|g| first_policy_action(g).target = target_id("nowhere"))),
        (
            "must not exceed the one that starts it",
            Box::new(move |g| {
                g.policies[0].condition = threshold(ThresholdSide::Above, 1, 2);
            }),
        ),
        (
            "must not be below the one that starts it",
            Box::new(move |g| {
                g.policies[0].condition = threshold(ThresholdSide::Below, 2, 1);
            }),
        ),
        (
            "at least one learned interval",
            Box::new(|g| {
                g.policies[0].condition = Condition::Absence { after_milli_intervals: 999 };
            }),
        ),
        (
            "policy \"backlog\": cooldown",
            Box::new(|g| {
                first_policy_action(g).cooldown = PLAN_HISTORY_RETENTION.plus(Millis::new(1));
            }),
        ),
        ("expiry must be", Box::new(|g| first_policy_action(g).expiry = Millis::ZERO)),
        (
            "expiry must be",
            Box::new(|g| first_policy_action(g).expiry = MAX_PLAN_LIFETIME.plus(Millis::new(1))),
        ),
        ("verify_within must be", Box::new(|g| first_policy_action(g).verify_within = Millis::ZERO)),
        (
            "at most 18 digits to fit into a plan",
            Box::new(|g| {
                let too_long = Quantity::from_nanos(i128::MAX);
                let (side, leave, hold) = (ThresholdSide::Above, Quantity::ZERO, Millis::ZERO);
                g.policies[0].condition = Condition::Threshold { side, enter: too_long, leave, hold };
            }),
        ),
    ];
    assert_errors(cases);
}

#[test]
fn each_action_that_does_not_fit_its_target_has_a_specific_error() {
    let cases: [(&str, GenesisMutation); 10] = [
        ("the action adds 0", Box::new(|g| first_policy_action(g).change = ActionKind::AddSlots(0))),
        (
            "the value that the policy sets is outside",
            Box::new(|g| first_policy_action(g).change = ActionKind::SetSlots(65)),
        ),
        (
            "only a switch target can be paused",
            Box::new(|g| first_policy_action(g).change = ActionKind::Pause),
        ),
        (
            "an action that adds to or sets a value needs a pool or number target",
            Box::new(|g| first_policy_action(g).target = target_id("dag")),
        ),
        ("the policy's max_step must be", Box::new(|g| first_policy_action(g).controls.max_step = Some(0))),
        (
            "max_step, up and down apply only to",
            Box::new(|g| {
                (first_policy_action(g).target, first_policy_action(g).change) =
                    (target_id("dag"), ActionKind::Pause);
                first_policy_action(g).controls.down.way = DirectionState::Paused;
            }),
        ),
        (
            "max_step, up and down apply only to",
            Box::new(|g| {
                (first_policy_action(g).target, first_policy_action(g).change) =
                    (target_id("dag"), ActionKind::Pause);
                first_policy_action(g).controls.max_step = Some(1);
            }),
        ),
        (
            "only a target of kind `tasks` can be retried",
            Box::new(|g| first_policy_action(g).change = ActionKind::Retry),
        ),
        (
            "`most` must be from 1 to 100",
            Box::new(|g| g.targets[0].kind = TargetKind::Tasks { most: 101, within: PLAN_HISTORY_RETENTION }),
        ),
        (
            "a retry or a notification cannot be rolled back",
            Box::new(|g| {
                g.targets[0].kind = TargetKind::Tasks { most: 1, within: PLAN_HISTORY_RETENTION };
                first_policy_action(g).target = target_id("dag");
                first_policy_action(g).change = ActionKind::Retry;
                first_policy_action(g).on_stale = OnStale::Rollback;
            }),
        ),
    ];
    assert_errors(cases);
}

#[test]
fn a_conservation_check_must_use_one_source_and_follow_the_other_policies() {
    let part = |source: &str| Selector {
        source: Some(quorate_types::SourceId::new(source).expect("a valid name")),
        name: "m".to_owned(),
        attributes: Default::default(),
    };
    let check = |outflow: &str, tolerance, over_secs| Policy {
        name: "adds-up".to_owned(),
        indicator: Indicator {
            selector: part("a"),
            statistic: Statistic::Increase,
            combine: SeriesAggregation::Sum,
        },
        condition: Condition::Conservation {
            outflow: part(outflow),
            stock: part("a"),
            tolerance: Quantity::from_i64(tolerance),
            over: Millis::from_secs(over_secs),
        },
        action: None,
        for_each: None,
        over: None,
    };
    let with = |check: Policy| {
        let mut genesis = valid_genesis();
        genesis.policies.push(check);
        genesis
    };
    assert_eq!(with(check("a", 0, 10)).check(), Ok(()));
    let mut acts = check("a", 0, 10);
    acts.action = valid_genesis().policies[0].action.clone();
    let mut of_levels = check("a", 0, 10);
    of_levels.indicator.statistic = Statistic::Last;
    let mut first = with(check("a", 0, 10));
    first.policies.reverse();
    let broken = [
        (with(check("b", 0, 10)), "must name the same source"),
        (with(check("a", -1, 10)), "tolerance must not be below zero"),
        (with(check("a", 0, 9)), "`over` must be a duration of 1 to 512 windows"),
        (with(check("a", 0, 5_121)), "`over` must be a duration of 1 to 512 windows"),
        (with(acts), "cannot have an action"),
        (with(of_levels), "must read its inflow with the statistic `increase`"),
        (first, "must come after all other policies"),
    ];
    for (genesis, why) in broken {
        let refused = genesis.check().expect_err(why).to_string();
        assert!(refused.contains(why), "{why}: {refused}");
    }
}
