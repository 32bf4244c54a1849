//! Tests the results and the error messages of templates, tables with `each` and limit formulas.

use crate::{GenesisDefaults, PolicyDiff, PolicyFile, coverage::CoverageReport, policy_text};
use quorate_documents::{
    fixtures::{operator_keys, operators},
    genesis::{Genesis, MAX_INSTANCES},
    policy::{Indicator, Policy, Target, TargetKind},
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_knowledge::operator_request::{
    OperatorAction, OperatorRequest, VerifiedOperatorRequest, policy_list::PolicyList,
    target_list::TargetChange,
};
use quorate_types::{Digest, Epoch, UnixMillis};

const FLEET_POLICY_TOML: &str = include_str!("../../../../tests/data/policies/failures-over-a-period.toml");

const POOL_TARGETS_TOML: &str = r#"
[[target]]
id = "pool/{pool}"
pool = { min = "max(1, initial / 2)", max = "4 * initial", max_step = "initial" }
cooldown = "1m"
plans_per_hour = 4
seen = [{ name = "slots.{target.pool}" }]
each = [
  { pool = "a", initial = 2 },
  { pool = "b", initial = 5, max = 6, mode = "shadow" },
  { pool = "c d", initial = 9, id = "pool/c", labels = { team = "ml" } },
  { pool = "small", initial = 1 },
]

[[policy]]
name = "grow"
for_each = { target = "pool/*", except = ["pool/small"] }
series = { name = "waiting.{target.pool}" }
statistic = "last"
when = { above = 9, until = 1 }
then = { add_slots = 2, cooldown = "1m", risk = "low" }
"#;

fn parse_genesis(text: &str) -> Genesis {
    PolicyFile::parse("f", text).expect("it is valid").placeholder_genesis().clone()
}

fn policy_text_with_dags(count: usize) -> String {
    let rows: String = (0..count).map(|dag| format!("{{ dag_id = 'd{dag}' }},\n")).collect();
    format!(
        "[[target]]\nid = 'airflow/dag/{{dag_id}}'\nswitch.initially = 'running'\ncooldown = '1m'\nplans_per_hour = 4\neach = [{rows}]\n"
    )
}

#[test]
fn target_rows_compute_their_limits_from_formulas_unless_overridden() {
    let genesis = parse_genesis(POOL_TARGETS_TOML);
    let kinds: Vec<_> = genesis.targets.iter().map(|target| target.kind.clone()).collect();
    let pool = |(initial, min, max)| TargetKind::Pool { initial, min, max, max_step: initial };
    assert_eq!(kinds, [(2, 1, 8), (5, 2, 6), (9, 4, 36), (1, 1, 4)].map(pool));
    assert_eq!(genesis.targets[2].seen[0].name, "slots.c d");
    let instances: Vec<_> =
        genesis.policies.iter().map(|one| (&*one.name, &*one.indicator.selector.name)).collect();
    assert_eq!(
        instances,
        [("grow@pool/a", "waiting.a"), ("grow@pool/b", "waiting.b"), ("grow@pool/c", "waiting.c d")]
    );
}

#[test]
fn a_genesis_with_templates_round_trips_and_is_rejected_under_rules_version_1() {
    let plain = include_str!("../../../../tests/data/policies/capacity.toml");
    let numbers = POOL_TARGETS_TOML
        .replace("pool = { min", "number = { unit = 'runs', min")
        .replace("add_slots", "add");
    for text in [
        FLEET_POLICY_TOML.to_owned(),
        numbers,
        [plain, FLEET_POLICY_TOML, POOL_TARGETS_TOML].concat(),
        policy_text_with_dags(300) + FLEET_POLICY_TOML + POOL_TARGETS_TOML,
    ] {
        let genesis = parse_genesis(&text);
        let written = policy_text(&genesis);
        assert!(written.lines().count() < 450, "a DAG takes one line");
        let file = PolicyFile::parse("served", &written).expect(&written);
        assert_eq!(file.genesis(&GenesisDefaults::default()).as_ref(), Ok(&genesis));
        let bytes = borsh::to_vec(&genesis).expect("in memory");
        assert_eq!(borsh::from_slice::<Genesis>(&bytes).expect("it was written"), genesis);
        for (index, policy) in genesis.policies.iter().enumerate() {
            assert_eq!(genesis.policy_index(&policy.name), Some(index));
        }
        let refused =
            Genesis { rules: Rules::One, ..genesis }.check().expect_err("rules 1 do not support fleets");
        assert!(refused.to_string().contains("rules 1"), "{refused}");
    }
}

#[test]
fn errors_include_target_names_and_counts() {
    let rows = [
        (
            "4 * initial",
            "initial - 1",
            "f:9:3: 3 of the table's 4 targets (pool/a, pool/c, pool/small): min <= initial",
        ),
        (
            "4 * initial",
            "90 / (initial - 2)",
            "(pool/a, pool/small): the formula for `max` does not evaluate to a number",
        ),
        ("4 * initial", "4 * inital", "a formula must compute a number from `initial`"),
        ("4 * initial", "initial > 4", "a formula must compute a number from `initial`"),
        ("mode = \"shadow\"", "mod = \"shadow\"", "did you mean mode?"),
        ("pool = \"a\", ", "", "the row lacks `pool`"),
        (", initial = 2", "", "(pool/a): missing field `initial`"),
        ("pool = \"a\"", "pool = \"b\"", "f:10:3: target pool/b appears twice"),
        (
            "add_slots = 2",
            "add_slots = 6",
            "f:16:8: policy \"grow\" does not fit 2 of its 3 targets (pool/a, pool/b): its step",
        ),
        (
            "add_slots = 2",
            "set_slots = 7",
            "1 of its 3 targets (pool/b): the value that the policy sets is outside",
        ),
        ("pause = true", "retry = true", "7 of its 7 targets (airflow/dag/d0, "),
        ("target.dag_id", "target.dagid", "d4 and 2 more): the target has no label `dagid`"),
        ("{target.dag_id}", "{target.dag_id", "missing its closing `}`"),
        ("pool/*", "pool/[ab]", "where `*` matches any text"),
        (
            "add_slots = 2",
            "add_slots = 2, witness = 'keeps-failing'",
            "keeps-failing, whose `for_each` does not include these targets",
        ),
        ("until = 1 ", "until = 1, over = '1h' ", "`over` sums events"),
        ("\"30m\"", "'0s'", "`over` must be more than 0"),
        ("pause = true", "pause = true\nverify_within = '10m'", "must be at least `over`"),
        ("for_each = { target = \"pool", "# ", "missing field `target`"),
    ];
    for (right, wrong, words) in rows {
        let text =
            [POOL_TARGETS_TOML, FLEET_POLICY_TOML, &policy_text_with_dags(7)].concat().replace(right, wrong);
        let error = PolicyFile::parse("f", &text).expect_err(wrong).to_string();
        assert!(error.contains(words), "{wrong}: {error}");
    }
}

#[test]
fn the_number_of_template_instances_is_limited() {
    let templates: String =
        (0..=MAX_INSTANCES / 500).map(|n| FLEET_POLICY_TOML.replace("keeps", &format!("p{n}"))).collect();
    let error = PolicyFile::parse("f", &(policy_text_with_dags(500) + &templates)).expect_err("too many");
    assert_eq!(
        error.message(),
        "too many instances of policies (`for_each` creates one per target): 20500, but at most 20000 are \
         allowed"
    );
}

#[test]
fn warnings_include_target_names_and_counts() {
    let before = parse_genesis(&(policy_text_with_dags(10) + FLEET_POLICY_TOML));
    let with = |right, wrong| policy_text_with_dags(10) + &FLEET_POLICY_TOML.replace(right, wrong);
    let rows = [
        (policy_text_with_dags(19) + FLEET_POLICY_TOML, ""),
        (
            policy_text_with_dags(20) + FLEET_POLICY_TOML,
            "would cover 20 targets instead of 10; new targets: airflow/dag/d10, ",
        ),
        (FLEET_POLICY_TOML.to_owned(), "no instances and does nothing: the file has no targets"),
        (with("dag/*", "dags/*"), "airflow/dags/* matches none of the 10 targets (airflow/dag/d0, "),
        (
            with("*\" }", "*\", except = ['*'] }"),
            "`except` excludes all 10 targets that the `for_each` pattern matches",
        ),
        (with("*\" }", "*\", except = ['d1', '*/d2'] }"), "match none of its targets: d1;"),
        (
            with("{target.dag_id}", "{dag_id}"),
            "all 10 instances of policy keeps-failing read the same series",
        ),
        (
            with("dag/*", "*3").replace("keeps-", "") + FLEET_POLICY_TOML,
            "failing, keeps-failing share 1 of their targets (airflow/dag/d3)",
        ),
        (with("for_each", "#") + "target = 'airflow/dag/d1'", "nothing fills in its placeholders"),
    ];
    for (text, words) in rows {
        let reported = CoverageReport::from_genesis(&parse_genesis(&text), Some(&before)).warnings;
        assert!(
            reported.len() == usize::from(!words.is_empty()) && reported.concat().contains(words),
            "{words}: {reported:?}"
        );
    }
}

#[test]
fn a_diff_of_many_targets_has_one_line_per_target() {
    let (few, many) = (
        parse_genesis(&(policy_text_with_dags(1) + FLEET_POLICY_TOML)),
        parse_genesis(&(policy_text_with_dags(3) + FLEET_POLICY_TOML)),
    );
    assert_eq!(
        PolicyDiff::compute(&many, &few).to_string(),
        "- 2 targets\n  - airflow/dag/d1\n  - airflow/dag/d2"
    );
    let added = PolicyDiff::compute(&few, &many).to_string();
    assert_eq!(added.matches("plans_per_hour = 4").count(), 1, "{added}");
    assert!(added.ends_with("\n  + airflow/dag/d2  labels.dag_id = \"d2\""), "{added}");
}

#[test]
fn each_template_instance_reads_its_own_series() {
    let stalls = FLEET_POLICY_TOML
        .replace("above = 3, until = 0, over = \"30m\"", "stalls_while.name = '{target.name}'");
    let genesis = parse_genesis(
        &[
            policy_text_with_dags(3),
            stalls.clone(),
            POOL_TARGETS_TOML.to_owned(),
            stalls.replace("keeps", "also"),
        ]
        .concat(),
    );
    let of = |indicator: &Indicator| {
        let first = genesis.indicators().position(|other| other == indicator).expect("it is read");
        IndicatorReading::NoSamples { since: None, learned_interval_ms: first as u64 }
    };
    let readings: Vec<IndicatorReading> = genesis.indicators().map(of).collect();
    for (index, policy) in genesis.policies.iter().enumerate() {
        let own = std::iter::once(&policy.indicator).chain(policy.condition.additional_indicators());
        assert_eq!(genesis.readings_for_policy(index, &readings), own.map(of).collect::<Vec<_>>());
    }
    assert_eq!(genesis.policies[1].selectors()[1].name, "d1");
}

#[test]
fn only_target_changes_under_rules_version_2_may_exceed_the_usual_size_limit() {
    let change = |targets: &[Target], policies: &[Policy]| OperatorRequest {
        v: 1,
        cluster: Digest::ZERO,
        epoch: Epoch::new(1),
        counter: 1,
        expires_at: UnixMillis::ZERO,
        request: OperatorAction::ChangePolicies {
            in_force: Digest::ZERO,
            policies: PolicyList::from_difference(&[], policies),
            targets: TargetChange::from_difference(&[], targets),
            sources: None,
            times: None,
        },
    };
    let genesis = parse_genesis(&(policy_text_with_dags(1000) + FLEET_POLICY_TOML));
    let (targets, policies) = (change(&genesis.targets, &[]), change(&[], &genesis.policies[..256]));
    for (rules, request, is_taken) in
        [(Rules::Two, &targets, true), (Rules::One, &targets, false), (Rules::Two, &policies, false)]
    {
        let bytes = request.sign(&operator_keys()[0]).to_json();
        let verified = VerifiedOperatorRequest::verify_with_rules(
            rules,
            &bytes,
            &operators(),
            request.cluster,
            request.epoch,
        );
        assert_eq!(verified.is_ok(), is_taken, "{rules}");
    }
}
