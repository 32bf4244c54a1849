//! Tests how policy files are parsed, which errors are reported where, and that a genesis round-trips through
//! its text.

mod conditions;
mod fleets;
mod goals;
mod patterns;
mod properties;
mod readings;
mod starters;

use proptest::prelude::*;
use std::collections::BTreeMap;

use super::PolicyFile;
use crate::{GenesisDefaults, IncompleteTarget, POLICY_EXAMPLE, policy_text};
use quorate_documents::{
    genesis::{Genesis, Parameters},
    observation::AttributeValue,
    plan::OnStale,
    policy::{
        ActionKind, Approvals, BoundSource, CapacityModelSpec, Condition, DetectorSpec, DirectionLimits,
        DirectionState, IfWorse, Indicator, OwnersApproval, Policy, PolicyAction, PolicyControls, PolicyMode,
        Risk, Selector, SeriesAggregation, Statistic, SuccessCriterion, TargetKind, ThresholdSide,
        TunableDetector,
    },
    rules::Rules,
};
use quorate_runtime::config_file::FilePosition;
use quorate_types::{Millis, PublicKey, Quantity, SecretKey, Sensitivity, ShortName, SourceId, TargetId};

const AIRFLOW_POLICY_TOML: &str = include_str!("../../../examples/policies/airflow.toml");

fn test_public_key() -> PublicKey {
    SecretKey::from_seed(&[9; 32]).public()
}

fn genesis_defaults_for(file: &PolicyFile) -> GenesisDefaults {
    let agents = file.targets_without_agent().map(|target| (target.clone(), test_public_key())).collect();
    GenesisDefaults { rules: Rules::NEWEST, agents, owner: Some("owner-0".to_owned()) }
}

#[test]
fn the_demo_policy_parses_to_the_expected_genesis() {
    let file = PolicyFile::parse("airflow.toml", AIRFLOW_POLICY_TOML).expect("it is valid");
    let genesis = file.genesis(&genesis_defaults_for(&file)).expect("every target has an agent");
    let window = Millis::from_secs(10);
    assert_eq!(genesis.parameters, Parameters::defaults_for_rules(Rules::NEWEST, window));
    let target = &genesis.targets[0];
    assert_eq!(target.id.as_str(), "airflow/extract_pool");
    assert_eq!(target.kind, TargetKind::Pool { initial: 3, min: 2, max: 12, max_step: 3 });
    assert_eq!((target.cooldown, target.plans_per_hour), (Millis::from_secs(120), 6));
    let [backlog, silent] = genesis.policies.as_slice() else { panic!("two policies") };
    assert_eq!(
        *backlog,
        Policy {
            name: "extract-backlog".to_owned(),
            indicator: Indicator {
                selector: Selector {
                    source: SourceId::new("airflow").ok(),
                    name: "airflow.pool.scheduled_slots".to_owned(),
                    attributes: [("pool_name".to_owned(), AttributeValue::Text("extract_pool".to_owned()))]
                        .into(),
                },
                statistic: Statistic::Last,
                combine: SeriesAggregation::Sum,
            },
            condition: Condition::Threshold {
                side: ThresholdSide::Above,
                enter: Quantity::from_i64(20),
                leave: Quantity::from_i64(5),
                hold: Millis::ZERO,
            },
            action: Some(PolicyAction {
                target: TargetId::new("airflow/extract_pool").expect("a valid name"),
                change: ActionKind::AddSlots(3),
                cooldown: Millis::from_secs(300),
                expiry: Millis::from_secs(900),
                risk: Risk::Low,
                on_stale: OnStale::Hold,
                verify_within: Millis::from_secs(300),
                controls: PolicyControls { if_worse: IfWorse::Keep, ..PolicyControls::ACTING },
                witnesses: Vec::new(),
            }),
            for_each: None,
            over: None
        }
    );
    assert_eq!(silent.condition, Condition::Inactivity { after_milli_intervals: 1500 });
    assert_eq!((silent.indicator.statistic, &silent.action), (Statistic::Increase, &None));
}

#[test]
fn the_example_policy_file_documents_the_real_defaults() {
    let example = PolicyFile::parse("example", POLICY_EXAMPLE).expect("it is valid");
    let defaults = PolicyFile::parse("empty", "").expect("an empty file is valid");
    assert_eq!(example.parameters(), defaults.parameters());
    let changes: Vec<_> =
        example.policies().iter().map(|policy| policy.action.as_ref().map(|action| action.change)).collect();
    assert_eq!(
        changes,
        [Some(ActionKind::AddSlots(3)), Some(ActionKind::Pause), None, None, None, None, None]
    );
}

#[test]
fn every_example_round_trips_through_its_text() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/policies");
    for example in std::fs::read_dir(directory).expect("the directory exists") {
        let file = PolicyFile::read(&example.expect("it can be listed").path()).expect("it is valid");
        let genesis = file.genesis(&genesis_defaults_for(&file)).expect("every target has an agent");
        let written = PolicyFile::parse("written.toml", &policy_text(&genesis)).expect("it is valid");
        assert_eq!(written.genesis(&GenesisDefaults::default()), Ok(genesis));
    }
}

const CONSERVATION_CHECK_TOML: &str = "[[conservation]]
name = \"adds-up\"
source = \"engine\"
inflow = { name = \"in\", attributes = { queue = \"a\" } }
outflow = { name = \"out\" }
stock = { name = \"there\" }
tolerance = 1.5
over = \"1m\"
";

#[test]
fn a_conservation_check_becomes_a_policy_that_reads_one_source_and_has_no_action() {
    let file = PolicyFile::parse("check.toml", CONSERVATION_CHECK_TOML).expect("it is valid");
    let part = |name: &str, attributes: &[(&str, &str)]| Selector {
        source: Some(SourceId::new("engine").expect("a valid name")),
        name: name.to_owned(),
        attributes: attributes
            .iter()
            .map(|(name, value)| ((*name).to_owned(), AttributeValue::Text((*value).to_owned())))
            .collect(),
    };
    let expected = Policy {
        name: "adds-up".to_owned(),
        indicator: Indicator {
            selector: part("in", &[("queue", "a")]),
            statistic: Statistic::Increase,
            combine: SeriesAggregation::Sum,
        },
        condition: Condition::Conservation {
            outflow: part("out", &[]),
            stock: part("there", &[]),
            tolerance: Quantity::from_nanos(1_500_000_000),
            over: Millis::from_secs(60),
        },
        action: None,
        for_each: None,
        over: None,
    };
    assert_eq!(file.policies(), [expected]);
    assert!(file.advisory_notes().is_empty());
    let rows = [
        ("source = \"engine\"\n", "", (1, 1), "missing field `source`"),
        ("\"there\"", "\"\"", (6, 18), "a metric name must have 1 to 255 bytes"),
        (
            "name = \"out\"",
            "name = \"out\", source = \"other\"",
            (5, 27),
            "unknown field `source`, expected `name` or `attributes`",
        ),
        ("1.5", "-1", (7, 13), "tolerance must not be below zero"),
        ("\"1m\"", "\"9s\"", (8, 8), "`over` must be a duration of 1 to 360 windows"),
        ("\"1m\"", "\"61m\"", (8, 8), "`over` must be a duration of 1 to 360 windows"),
        ("\"adds-up\"", "\"adds up\"", (2, 8), "a policy name must have 1 to 64 characters"),
    ];
    for (part, instead, position, message) in rows {
        let error = PolicyFile::parse("check.toml", &CONSERVATION_CHECK_TOML.replacen(part, instead, 1))
            .expect_err(message);
        assert!(error.to_string().contains(message), "{message}: {error}");
        let (line, column) = position;
        assert_eq!(error.position(), Some(FilePosition { line, column }), "{message}");
    }
    let error = PolicyFile::parse("check.toml", &[CONSERVATION_CHECK_TOML, CONSERVATION_CHECK_TOML].concat())
        .expect_err("the name appears twice");
    assert!(
        error.to_string().contains("adds-up is already the name of a policy or another check"),
        "{error}"
    );
}

#[test]
fn every_target_needs_an_owner_and_an_agent_and_defaults_never_override_the_file() {
    let file = PolicyFile::parse("airflow.toml", AIRFLOW_POLICY_TOML).expect("it is valid");
    let target = TargetId::new("airflow/extract_pool").expect("a valid name");
    let whole = genesis_defaults_for(&file);
    let nobody = GenesisDefaults { rules: Rules::NEWEST, agents: BTreeMap::new(), ..whole.clone() };
    assert_eq!(file.genesis(&nobody), Err(IncompleteTarget::Agent(target.clone())));
    assert_eq!(file.genesis(&GenesisDefaults { owner: None, ..whole }), Err(IncompleteTarget::Owner(target)));
    assert_eq!(file.targets_without_agent().count(), 1);
    let genesis = file.genesis(&genesis_defaults_for(&file)).expect("every target has an agent");
    let written = PolicyFile::parse("written", &policy_text(&genesis)).expect("it is valid");
    assert_eq!(written.targets_without_agent().count(), 0);
    let other = SecretKey::from_seed(&[1; 32]).public();
    let agents = file.targets().map(|target| (target.clone(), other)).collect();
    let others = GenesisDefaults { rules: Rules::NEWEST, agents, owner: Some("owner-1".to_owned()) };
    assert_eq!(written.genesis(&others), Ok(genesis));
}

/// A valid policy file. Each test case replaces a part of it.
const VALID_POLICY_TOML: &str = r#"[cycle]
window = "10s"

[[target]]
id = "pool"
pool = { initial = 3, min = 2, max = 12, max_step = 3 }
cooldown = "2m"
plans_per_hour = 6

[[target]]
id = "switch"
switch = { initially = "running" }
cooldown = "2m"
plans_per_hour = 6

[[policy]]
name = "backlog"
series = { name = "waiting", attributes = { pool_name = "extract_pool" } }
statistic = "last"
when = { above = 20, until = 5 }
then = { target = "pool", add_slots = 3, cooldown = "5m", risk = "low" }

[[target]]
id = "tasks"
tasks = { most = 20, within = "10m" }
cooldown = "2m"
plans_per_hour = 6

[[target]]
id = "version"
choice = { initial = "v12", values = ["v12", "v11"] }
cooldown = "2m"
plans_per_hour = 6

[[target]]
id = "people"
notice = true
cooldown = "2m"
plans_per_hour = 6
"#;

/// Each row has a part of the file, its replacement, the expected error location, and a substring of the
/// expected message.
#[test]
fn errors_are_reported_with_their_location() {
    let rows: &[(&str, &str, (usize, usize), &str)] = &[
        ("window = ", "windwo = ", (2, 1), "`windwo` is not known here; did you mean `window`?"),
        ("\"10s\"", "\"10\"", (2, 10), "\"10\" is not a duration with a unit, such as"),
        ("\"10s\"", "10", (2, 10), "expected a duration with a unit"),
        ("\"10s\"", "\"0s\"", (1, 1), "window must not be zero"),
        ("\"10s\"", "\"10s\"\nhead_slot = \"9s\"", (1, 1), "head_slot must be at least one window"),
        (
            "\"10s\"",
            "\"10s\"\nstale_after = \"29s\"",
            (1, 1),
            "head_slot must be at most a third of stale_after",
        ),
        ("\"10s\"", "\"10s\"\ngrace = \"11s\"", (1, 1), "grace must be at most one window"),
        ("[[target]]", "[[taget]]", (4, 3), "did you mean `target`?"),
        ("id = \"pool\"", "id = \"pool one\"", (5, 6), "\"pool one\" is not valid"),
        ("id = \"switch\"", "id = \"pool\"", (11, 6), "target pool appears twice"),
        ("initial = 3", "initial = 1", (6, 8), "min <= initial <= max must hold"),
        ("max_step = 3", "max_step = 0", (6, 8), "max_step must be at least 1"),
        ("max_step = 3", "step = 3", (6, 42), "did you mean `max_step`?"),
        (
            "pool = { initial = 3, min = 2, max = 12, max_step = 3 }\n",
            "",
            (5, 6),
            "exactly one of `pool`, `switch`, `tasks`, `number`",
        ),
        ("cooldown = \"2m\"", "cooldown = \"61m\"", (7, 12), "a cooldown must be at most 1h"),
        ("plans_per_hour = 6", "plans_per_hour = 0", (8, 18), "plans_per_hour must be 1 to 3600"),
        ("plans_per_hour = 6", "plans_per_hour = 6\nagent = \"ff\"", (9, 9), "64 lower-case hexadecimal"),
        ("\"running\"", "\"runing\"", (12, 24), "`runing` is not known here; did you mean `running`?"),
        ("name = \"backlog\"", "name = \"back log\"", (17, 8), "a policy name must have 1 to 64 characters"),
        ("\"waiting\"", "\"\"", (18, 19), "a metric name must have 1 to 255 bytes"),
        ("\"extract_pool\"", "1.5", (18, 57), "expected a string, an integer, true or false"),
        ("\"last\"", "\"lst\"", (19, 13), "`lst` is not known here; did you mean `last`?"),
        ("statistic = \"last\"\n", "", (16, 1), "missing field `statistic`"),
        ("above = 20, ", "", (20, 8), "one of `above`, `below`, `absent`"),
        ("above = 20, ", "above = 20, below = 1, ", (20, 8), "one of `above`, `below`, `absent`"),
        (", until = 5", "", (20, 8), "`until` is missing"),
        ("until = 5", "until = 20", (20, 30), "`until` must be on the healthy side"),
        ("above = 20, ", "abov = 20, ", (20, 10), "did you mean `above`?"),
        ("above = 20, until = 5", "absent = 0.5", (20, 19), "1 to 1000, with at most three decimal places"),
        ("above = 20, until = 5", "absent = 1.0005", (20, 19), "at most three decimal places"),
        ("above = 20, until = 5", "absent = 2, for = \"1s\"", (20, 28), "remove `for`"),
        ("above = 20, until = 5", "absent = 2, until = 1", (20, 30), "remove `until`"),
        ("target = \"pool\"", "target = \"poll\"", (21, 19), "there is no target poll; did you mean pool?"),
        ("target = \"pool\"", "target = \"switch\"", (21, 41), "switch is a switch: use"),
        ("add_slots = 3", "pause = true", (21, 35), "pool is a pool: use"),
        ("add_slots = 3", "pause = false", (21, 35), "omit it instead of setting it to false"),
        ("add_slots = 3", "add_slots = 0", (21, 39), "adding 0 changes nothing"),
        ("add_slots = 3", "add_slots = -4", (21, 39), "one plan may change pool by at most 3"),
        ("add_slots = 3", "set_slots = 13", (21, 39), "the value of pool must be from 2 to 12"),
        ("add_slots = 3, ", "", (21, 8), "an action needs exactly one of"),
        ("add_slots = 3", "add_slots = 3, set_slots = 5", (21, 8), "an action needs exactly one of"),
        ("\"low\"", "\"lo\"", (21, 66), "did you mean `low`?"),
        ("\"low\"", "\"low\", expiry = \"1s\"", (21, 82), "at least activation_limit (20s)"),
        ("\"low\"", "\"low\", expiry = \"25h\"", (21, 82), "at most 24h"),
        ("\"low\"", "\"low\", verify_within = \"0s\"", (21, 89), "verify_within must be more than 0"),
        ("[cycle]", "[cycle", (1, 7), "unclosed table"),
    ];
    PolicyFile::parse("good.toml", VALID_POLICY_TOML).expect("the file is valid before it is broken");
    let mut wrong = Vec::new();
    for (part, instead, (line, column), words) in rows {
        assert!(VALID_POLICY_TOML.contains(part), "{part:?} is not in the file");
        let text = VALID_POLICY_TOML.replacen(part, instead, 1);
        let error = PolicyFile::parse("bad.toml", &text).expect_err(instead);
        let position = Some(FilePosition { line: *line, column: *column });
        if error.position() != position || !error.message().contains(words) {
            wrong.push(format!("{instead:?}: {error}"));
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}

#[test]
fn only_pool_and_number_targets_can_have_series_that_report_their_state() {
    let rows = [
        ("max_step = 3 }", "max_step = 3 }\nseen = []", (7, 8), "`seen` must list 1 to 8 series"),
        ("max_step = 3 }", "max_step = 3 }\nseen = [{ name = \"\" }]", (7, 18), "1 to 255 bytes"),
        (
            "\"running\" }",
            "\"running\" }\nseen = [{ name = \"on\" }]",
            (13, 8),
            "`seen` applies only to pools and numbers",
        ),
    ];
    for (part, instead, (line, column), words) in rows {
        let error =
            PolicyFile::parse("bad.toml", &VALID_POLICY_TOML.replacen(part, instead, 1)).expect_err(instead);
        assert_eq!(error.position(), Some(FilePosition { line, column }), "{error}");
        assert!(error.message().contains(words), "{error}");
    }
}

#[test]
fn retry_is_the_only_action_for_tasks() {
    let good =
        VALID_POLICY_TOML.replace("target = \"pool\", add_slots = 3", "target = \"tasks\", retry = true");
    let file = PolicyFile::parse("good.toml", &good).expect("tasks can be retried");
    let action = file.policies()[0].action.as_ref().expect("the policy has an action");
    assert_eq!(action.change, ActionKind::Retry);
    let rows = [
        ("most = 20", "most = 101", "`most` must be from 1 to 100"),
        ("\"10m\"", "\"0s\"", "`within` must be more than 0"),
        ("\"tasks\", retry", "\"pool\", retry", "pool is a pool: use"),
        ("retry = true", "add_slots = 3", "tasks is a set of tasks: use `retry`"),
        ("retry = true", "pause = true", "tasks is a set of tasks: use `retry`"),
        ("\"low\"", "\"low\", on_stale = \"rollback\"", "a retry or a notification cannot be rolled back"),
    ];
    for (part, instead, words) in rows {
        let error = PolicyFile::parse("bad.toml", &good.replace(part, instead)).expect_err(instead);
        assert!(error.position().is_some() && error.message().contains(words), "{error}");
    }
}

#[test]
fn detectors_are_parsed_and_incompatible_keys_are_rejected() {
    let with = |when: &str, statistic: &str| {
        let policy = format!(
            "\n[[policy]]\nname = \"detects\"\nseries = {{ name = \"jobs.failed\" }}\nstatistic = \"{statistic}\"\nwhen = {{ {when} }}\n"
        );
        PolicyFile::parse("detects.toml", &(VALID_POLICY_TOML.to_owned() + &policy))
    };
    let burns = "burns = { objective = 0.999, of = { name = \"jobs\" } }";
    let stalls = "stalls_while = { name = \"queue.depth\" }";
    let good = [
        ("unusual = \"novelty\"", "last"),
        ("unusual = \"holt\"", "mean"),
        ("unusual = \"range\"", "p99"),
        ("unusual = \"level-shift\"", "increase"),
        ("unusual = \"outlier\", sensitivity = \"high\"", "last"),
        ("unusual = \"frozen\", for = \"5m\"", "last"),
        (burns, "increase"),
        ("reaches = { limit = 100, within = \"4h\" }, for = \"5m\"", "last"),
        (stalls, "increase"),
    ];
    for (when, statistic) in good {
        let file = with(when, statistic).unwrap_or_else(|error| panic!("{when}: {error}"));
        let condition = file.policies().last().map(|policy| &policy.condition);
        assert!(matches!(condition, Some(Condition::Detection { .. })), "{when}: {condition:?}");
    }
    let bad = [
        ("unusual = \"strange\"", "last", "did you mean `range`?"),
        ("unusual = \"holt\", for = \"5m\"", "last", "remove `for`"),
        (
            "unusual = \"level-shift\", sensitivity = \"high\"",
            "last",
            "only to `auto`, `novelty` and `outlier`",
        ),
        (
            "reaches = { limit = 1, within = \"4h\" }, sensitivity = \"low\"",
            "last",
            "only be used with `unusual`",
        ),
        ("unusual = \"holt\", above = 5", "last", "it can only be combined with `for`"),
        ("unusual = \"holt\", reaches = { limit = 1, within = \"4h\" }", "last", "one detector"),
        ("unusual = \"frozen\"", "increase", "applies to gauges"),
        ("burns = { objective = 1, of = { name = \"jobs\" } }", "increase", "above 0 and below 1"),
        (burns, "last", "counts errors"),
        (stalls, "last", "counts completions"),
        ("reaches = { limit = 100, within = \"0s\" }", "last", "at most 30 days"),
        ("reaches = { limit = 100 }", "last", "missing field `within`"),
    ];
    for (when, statistic, words) in bad {
        let error = with(when, statistic).expect_err(when);
        assert!(error.position().is_some() && error.to_string().contains(words), "{when}: {error}");
    }
}

#[test]
fn every_kind_of_action_round_trips_and_is_rejected_on_the_wrong_target() {
    const ACTIONS_POLICY_TOML: &str = include_str!("../../../examples/policies/actions.toml");
    let file = PolicyFile::parse("actions.toml", ACTIONS_POLICY_TOML).expect("the example is valid");
    let genesis = file.genesis(&genesis_defaults_for(&file)).expect("every target has an agent");
    let written = PolicyFile::parse("written.toml", &policy_text(&genesis)).expect("it is valid");
    assert_eq!(written.genesis(&GenesisDefaults::default()), Ok(genesis));
    let rows: &[(&str, &str, &str)] = &[
        (
            "choose = \"secondary\"",
            "choose = \"secondery\"",
            "secondery is not one of the values of payments/route: primary, secondary; did you mean secondary?",
        ),
        ("choose = \"secondary\"", "choose = \"two words\"", "1 to 64 characters"),
        ("choose = \"secondary\"", "pause = true", "payments/route is a choice: use `choose`"),
        ("initial = \"primary\"", "initial = \"other\"", "initial must be one of the values"),
        ("[\"primary\", \"secondary\"]", "[\"primary\", \"primary\"]", "contains a duplicate name"),
        ("[\"primary\", \"secondary\"]", "[\"primary\"]", "`values` must list 2 to 32 names"),
        ("add = -2", "add_slots = -2", "reports/runs-at-once is a number: use `add` or `set`"),
        ("add_slots = 2", "add = 2", "queue/workers is a pool: use `add_slots` or `set_slots`"),
        ("add = -2", "add = -5", "by at most 4"),
        ("set = 10", "set = 61", "the value of ingest/starts-a-minute must be from 6 to 60"),
        ("\"runs at once\"", "\"\"", "unit must have 1 to 64 bytes"),
        ("initial = 8", "initial = 17", "min <= initial <= max must hold"),
        ("notice = true", "notice = false", "omit it instead of setting it to false"),
        ("notify = true", "notify = true, on_stale = \"rollback\"", "a notification cannot be rolled back"),
        ("notify = true", "notify = true, max_step = 2", "`max_step` applies only to pools and numbers"),
        ("notify = true", "retry = true", "people/on-call is a notification target: use `notify`"),
    ];
    for (part, instead, words) in rows {
        assert!(ACTIONS_POLICY_TOML.contains(part), "{part:?} is not in the file");
        let error = PolicyFile::parse("bad.toml", &ACTIONS_POLICY_TOML.replacen(part, instead, 1))
            .expect_err(instead);
        assert!(error.position().is_some() && error.message().contains(words), "{instead}: {error}");
    }
}

#[test]
fn the_scale_action_and_a_capacity_model_require_each_other() {
    let text = include_str!("../../../tests/data/policies/capacity.toml");
    let file = PolicyFile::parse("capacity.toml", text).expect("the example is valid");
    let Condition::Capacity(capacity) = &file.policies()[0].condition else {
        panic!("the condition is a capacity model")
    };
    assert_eq!((capacity.utilization_milli, capacity.drain), (1000, Millis::from_secs(60)));
    assert_eq!(file.policies()[0].action.as_ref().map(|action| action.change), Some(ActionKind::Scale));
    let rows = [
        ("utilization = 1", "utilization = 1.5", "a fraction from 0.001 to 1"),
        ("utilization = 1", "utilization = 0.0005", "a fraction from 0.001 to 1"),
        ("drain = \"1m\"", "drain = \"0s\"", "`drain` must be more than 0"),
        ("keep = \"30s\"", "keep = \"61m\"", "at most 1h"),
        ("keep = \"30s\"", "", "missing field `keep`"),
        ("lead = ", "led = ", "`led` is not known here; did you mean `lead`?"),
        ("statistic = \"increase\"", "statistic = \"last\"", "the statistic must be `increase`"),
        (
            "scale = true",
            "add_slots = 3",
            "the only action allowed with a capacity model or a goal is `scale`",
        ),
        ("scale = true", "scale = false", "omit it"),
        (
            "[policy.when.capacity]",
            "[policy.when]\nabove = 3\n[policy.when.capacity]",
            "a condition needs exactly one of",
        ),
        (
            "[policy.when.capacity]",
            "[policy.when]\nfor = \"3s\"\n[policy.when.capacity]",
            "remove `until` and `for`",
        ),
    ];
    for (part, instead, words) in rows {
        let error = PolicyFile::parse("bad.toml", &text.replace(part, instead)).expect_err(instead);
        assert!(error.position().is_some() && error.message().contains(words), "{instead}: {error}");
    }
    let other = VALID_POLICY_TOML.replace("add_slots = 3", "scale = true");
    let error =
        PolicyFile::parse("bad.toml", &other).expect_err("a threshold does not determine a slot count");
    assert!(error.message().contains("the `scale` action needs a goal or a capacity model"), "{error}");
}

#[test]
fn an_error_about_the_whole_file_has_no_location() {
    let target = |index| {
        let name = format!("{index:0>128}");
        format!(
            "[[target]]\nid = \"{name}\"\nswitch = {{ initially = \"running\" }}\ncooldown = \"1s\"\nplans_per_hour = 1\n"
        )
    };
    let text: String = (0..256).map(target).collect();
    let error = PolicyFile::parse("many.toml", &text).expect_err("the names are too long for one head");
    assert_eq!(error.position(), None);
    assert!(error.message().contains("too long for one head"), "{error}");
}

#[test]
fn an_error_is_one_line_with_file_line_and_column() {
    let error = PolicyFile::parse("bad.toml", "[cycle]\nwindwo = \"1s\"\n").expect_err("a misspelt key");
    assert_eq!(error.to_string(), "bad.toml:2:1: `windwo` is not known here; did you mean `window`?");
}

const PAUSED_DIRECTION_LIMITS: DirectionLimits =
    DirectionLimits { way: DirectionState::Paused, ..DirectionLimits::OPEN };

/// Each row has additional keys for `then` and the expected controls.
#[test]
fn a_policy_is_in_shadow_mode_unless_the_file_sets_mode_to_act() {
    let acting = PolicyControls::ACTING;
    let band = |dead_band| DirectionLimits { dead_band, ..DirectionLimits::OPEN };
    let keeping = PolicyControls { up: band(2), down: band(2), if_worse: IfWorse::Keep, ..acting };
    let slow = DirectionLimits {
        slots_per_hour: Some(4),
        after_reversal: Millis::from_secs(600),
        ..DirectionLimits::OPEN
    };
    let rows = [
        ("", PolicyControls::default()),
        (", mode = \"shadow\"", PolicyControls { mode: PolicyMode::Shadow, ..acting }),
        (", mode = \"act\"", acting),
        (", mode = \"act\", max_step = 3, up = true", PolicyControls { max_step: Some(3), ..acting }),
        (
            ", mode = \"act\", up = false, down = true",
            PolicyControls { up: PAUSED_DIRECTION_LIMITS, ..acting },
        ),
        (", down = false", PolicyControls { down: PAUSED_DIRECTION_LIMITS, ..PolicyControls::default() }),
        (", mode = \"act\", dead_band = 2, if_worse = \"keep\"", keeping),
        (
            ", mode = \"act\", dead_band = 1, down_dead_band = 3",
            PolicyControls { up: band(1), down: band(3), ..acting },
        ),
        (
            ", mode = \"act\", judged = false",
            PolicyControls { judged: SuccessCriterion::ByNothing, ..acting },
        ),
        (", mode = \"act\", judged = true", acting),
        (", mode = \"act\", plans_per_hour = 2", PolicyControls { plans_per_hour: Some(2), ..acting }),
        (
            ", mode = \"act\", down_per_hour = 4, down_after_up = \"10m\"",
            PolicyControls { down: slow, ..acting },
        ),
        (", mode = \"act\", up_per_hour = 4, up_after_down = \"10m\"", PolicyControls { up: slow, ..acting }),
    ];
    for (written, expected) in rows {
        let text = VALID_POLICY_TOML.replace("risk = \"low\"", &format!("risk = \"low\"{written}"));
        let file = PolicyFile::parse("good.toml", &text).expect(written);
        let action = file.policies()[0].action.as_ref().expect("the policy has an action");
        let if_worse = if written.contains("judged = false") { expected.if_worse } else { IfWorse::Keep };
        assert_eq!(action.controls, PolicyControls { if_worse, ..expected }, "{written}");
    }
}

#[test]
fn a_policy_that_cannot_act_gets_an_advisory_note() {
    let rows = [
        ("", Some("in shadow")),
        (", mode = \"act\", if_worse = \"rollback\"", Some("set `if_worse = \"keep\"` to keep them")),
        (", mode = \"act\"", None),
        (", mode = \"act\", judged = false, down = false", None),
        (", mode = \"act\", up = false", Some("never acts")),
        (", up = false, down = false", Some("never acts")),
    ];
    for (written, words) in rows {
        let text = VALID_POLICY_TOML.replace("risk = \"low\"", &format!("risk = \"low\"{written}"));
        let notes = PolicyFile::parse("good.toml", &text).expect(written).advisory_notes();
        let about: Vec<_> = notes.iter().filter(|note| note.starts_with("policy backlog")).collect();
        assert_eq!(about.len(), usize::from(words.is_some()), "{written}: {notes:?}");
        assert!(about.iter().all(|note| note.contains(words.unwrap_or_default())), "{written}: {notes:?}");
    }
}

#[test]
fn a_policy_that_can_act_on_a_false_reading_gets_a_note() {
    for (statistic, when, notes) in [
        ("increase", "below = 1, until = 2", 1),
        ("increase", "below = 1, until = 2, for = '1m'", 0),
        ("increase", "below = 1, until = 2, over = '5m'", 0),
        ("increase", "above = 2, until = 1", 0),
        ("last", "below = 1, until = 2", 0),
        ("last", "absent = 3", 1),
        ("last", "absent = '5m'", 0),
        ("last", "reaches = { limit = 9, within = '1h' }", 1),
        ("last", "reaches = { limit = 9, within = '1h' }, for = '5m'", 0),
    ] {
        let text = format!(
            "[[target]]\nid = 'a'\nswitch = {{ initially = 'running' }}\ncooldown = '5m'\nplans_per_hour = 2\n\
             [[policy]]\nname = 'p'\nseries = {{ source = 'a', name = 'b' }}\nstatistic = '{statistic}'\nwhen = {{ {when} }}\n\
             then = {{ target = 'a', pause = true, risk = 'low' }}\n"
        );
        let found = PolicyFile::parse("good.toml", &text).expect(when).advisory_notes();
        assert_eq!(found.iter().filter(|note| note.contains("can act wrongly")).count(), notes, "{when}");
    }
}

#[test]
fn a_policy_that_suspends_a_cron_job_is_told_about_the_missed_run() {
    for (kind, target, notes) in [
        ("cronjob", "[policy.then]\ntarget = 'kubernetes/cronjob/a/b'", 1),
        ("cronjob", "for_each = { target = 'kubernetes/cronjob/*' }\n[policy.then]", 1),
        ("cronworkflow", "for_each = { target = 'kubernetes/cronworkflow/*' }\n[policy.then]", 0),
    ] {
        let text = format!(
            "[[target]]\nid = 'kubernetes/{kind}/a/b'\nswitch = {{ initially = 'running' }}\ncooldown = '5m'\nplans_per_hour = 2\n\
             [[policy]]\nname = 'busy'\nseries = {{ source = 'a', name = 'b' }}\nstatistic = 'last'\nwhen = {{ above = 2, until = 1 }}\n\
             {target}\npause = true\nrisk = 'low'\n"
        );
        let found = PolicyFile::parse("good.toml", &text).expect(target).advisory_notes();
        assert_eq!(found.iter().filter(|note| note.contains("last missed run")).count(), notes, "{found:?}");
    }
}

#[test]
fn too_many_targets_are_refused_before_they_are_checked() {
    let rows = "{},".repeat(100_001);
    let text = format!(
        "[[target]]\nid = 'a'\nswitch = {{ initially = 'running' }}\ncooldown = '5m'\nplans_per_hour = 2\neach = [{rows}]"
    );
    for text in [text, "[[target]]\nnot TOML\n".repeat(100_001)] {
        let refused = PolicyFile::parse("large.toml", &text).expect_err("there are too many").to_string();
        assert!(refused.contains("has 100001 targets, but at most 100000"), "{refused}");
    }
}

#[test]
fn invalid_action_settings_are_rejected_with_their_line_number() {
    let then = "then = { target = \"pool\", add_slots = 3, cooldown = \"5m\", risk = \"low\"";
    let switch = "then = { target = \"switch\", pause = true, cooldown = \"5m\", risk = \"low\"";
    let rows = [
        (then, ", mode = \"on\"", "shadow"),
        (then, ", max_step = 0", "max_step must be from 1 to the target's max_step (3)"),
        (then, ", max_step = 4", "max_step must be from 1 to the target's max_step (3)"),
        (then, ", max_step = 2", "a step of 3 is more than max_step allows"),
        (then, ", max_stap = 2", "did you mean `max_step`?"),
        (switch, ", max_step = 2", "`max_step` applies only to pools and numbers, and switch is neither"),
        (switch, ", up = true", "`up` applies only to pools and numbers, and switch is neither"),
        (switch, ", down = false", "`down` applies only to pools and numbers, and switch is neither"),
        (
            switch,
            ", down_after_up = \"1m\"",
            "`down_after_up` applies only to pools and numbers, and switch is neither",
        ),
        (
            then,
            ", dead_band = 4",
            "a dead band (the smallest change that is worth a plan) must be from 1 to the largest step (3)",
        ),
        (
            then,
            ", up_dead_band = 4",
            "a dead band (the smallest change that is worth a plan) must be from 1 to the largest step (3)",
        ),
        (
            then,
            ", dead_band = 0",
            "a dead band (the smallest change that is worth a plan) must be from 1 to the largest step (3)",
        ),
        (then, ", plans_per_hour = 0", "a limit on plans per hour must be at least 1"),
        (then, ", up_per_hour = 0", "a limit on the change per hour must be at least 1"),
        (then, ", down_per_hour = 0", "a limit on the change per hour must be at least 1"),
        (then, ", up_after_down = \"2h\"", "at most 1h, because the plan history covers only that long"),
        (then, ", if_worse = \"shrug\"", "rollback"),
    ];
    for (action, written, words) in rows {
        let text = VALID_POLICY_TOML.replace(then, &format!("{action}{written}"));
        let error = PolicyFile::parse("bad.toml", &text).expect_err(written);
        let line = error.position().map(|index| index.line);
        assert!(line == Some(21) && error.message().contains(words), "{written}: {error}");
    }
}
