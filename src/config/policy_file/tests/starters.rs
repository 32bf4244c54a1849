//! Tests the starter policies, and the keys, defaults and warnings that they rely on.

use super::genesis_defaults_for;
use crate::{GenesisDefaults, PolicyFile, policy_text, warnings_under_rules};
use quorate_documents::{genesis::Genesis, policy::IfWorse, rules::Rules};
use quorate_types::Millis;

const STARTERS: [&str; 6] = [
    include_str!("../../../../examples/starters/airflow.toml"),
    include_str!("../../../../examples/starters/argo.toml"),
    include_str!("../../../../examples/starters/dagster.toml"),
    include_str!("../../../../examples/starters/kubernetes.toml"),
    include_str!("../../../../examples/starters/prefect.toml"),
    include_str!("../../../../examples/starters/temporal.toml"),
];
const POOL: &str = "
[[target]]
id = 'pool'
pool = { initial = 3, min = 1, max = 12, max_step = 9 }
cooldown = '7m'
plans_per_hour = 4

[[policy]]
name = 'backlog'
series.name = 'backlog'
statistic = 'last'
when = { above = 20, until = 5 }
then = { target = 'pool', add_slots = 1, risk = 'low', mode = 'act' }
";
const OFFICE: &str = "[[calendar]]\nname = 'office'\ntime_zone = 'UTC'\nweekly = [{ days = ['mon'], from = '08:00', to = '18:00' }]\n";

fn parse(text: &str) -> PolicyFile {
    PolicyFile::parse("policy.toml", text).expect("it is valid")
}

fn complete(text: &str, rules: Rules) -> Genesis {
    let file = parse(text);
    file.genesis(&GenesisDefaults { rules, ..genesis_defaults_for(&file) }).expect("it is complete")
}

fn policy(name: &str, when: &str, change: &str) -> String {
    format!(
        "[[policy]]\nname = '{name}'\n{when}\nthen = {{ target = 'pool', {change}, risk = 'low', mode = 'act' }}\n"
    )
}

#[test]
fn the_starters_get_no_advice_raise_tickets_only_for_failures_and_round_trip() {
    for text in STARTERS {
        let file = parse(text);
        let genesis = complete(text, Rules::NEWEST);
        let mut advice = Vec::from_iter(file.policy_notes().chain(file.conflict_warnings()));
        advice.retain(|note| !note.ends_with("-fail has no action: it only raises findings"));
        assert_eq!(advice, [""; 0]);
        assert!(genesis.reporting_policies().all(|policy| policy.name == "workflows-fail"));
        assert_eq!(complete(&policy_text(&genesis), Rules::NEWEST), genesis);
    }
}

/// A slow Prefect starts two runs in one slot, so a count of runs cannot show that a pool is a lock.
#[test]
fn the_limits_of_a_starter_keep_a_pool_of_one_slot_from_growing() {
    for (text, pools) in [
        (include_str!("../../../../examples/starters/airflow.toml"), "airflow/pool/*"),
        (include_str!("../../../../examples/starters/dagster.toml"), "dagster/pool/*"),
        (include_str!("../../../../examples/starters/prefect.toml"), "prefect/work-pool/*"),
    ] {
        let genesis = complete(text, Rules::NEWEST);
        let limits = genesis.pattern(pools).and_then(|pattern| pattern.pool.as_ref()).expect(pools);
        assert_eq!([1, 2, 5].map(|initial| limits.max.evaluate(initial)), [1, 4, 10].map(Some), "{pools}");
    }
}

fn experimental_notes(text: &str) -> Vec<String> {
    let mut notes = parse(text).advisory_notes();
    notes.retain(|note| note.contains("is experimental"));
    notes
}

#[test]
fn a_starter_says_at_the_top_whether_it_is_experimental_and_no_remedy_is() {
    for text in STARTERS {
        let says_so = text.lines().take(4).any(|line| line.starts_with("# Experimental: "));
        assert_eq!(says_so, !experimental_notes(text).is_empty(), "{text}");
    }
    for text in [
        include_str!("../../../../examples/remedies/airflow.toml"),
        include_str!("../../../../examples/remedies/dagster.toml"),
        include_str!("../../../../examples/remedies/prefect.toml"),
    ] {
        assert_eq!(experimental_notes(text), [""; 0]);
    }
}

#[test]
fn only_a_policy_that_acts_with_an_experimental_feature_gets_a_note() {
    const TARGET: &str =
        "[[target]]\nid = 'pool'\nswitch = { initially = 'running' }\ncooldown = '5m'\nplans_per_hour = 2\n";
    let reads = |statistic: &str, when: &str| {
        format!("series.name = 'jobs'\nstatistic = '{statistic}'\nwhen = {{ {when} }}")
    };
    let gauge = reads("last", "above = 2, until = 1");
    let counter = reads("increase", "above = 2, until = 1");
    let detector = reads("last", "unusual = 'outlier'");
    let through_finding = format!("[[policy]]\nname = 'input'\n{detector}\n")
        + &policy("p", "when.expr = \"found('input')\"", "pause = true");
    for (policies, feature) in [
        (policy("p", &gauge, "pause = true"), None),
        (policy("p", &counter, "pause = true"), Some("a pushed counter")),
        (policy("p", &counter, "pause = true").replace("'act'", "'shadow'"), None),
        (format!("[[policy]]\nname = 'p'\npage = true\n{counter}\n"), None),
        (policy("p", &detector, "pause = true"), Some("an anomaly detector")),
        (through_finding, Some("an anomaly detector")),
        (policy("p", &gauge, "pause = true, on_stale = 'rollback'"), Some("an automatic resume")),
        (
            policy("p", &gauge, "pause = true, fallback = { after = '5m', resume = true }"),
            Some("an automatic resume"),
        ),
        (policy("p", &gauge, "resume = true"), Some("an automatic resume")),
        (policy("p", &gauge, "pause = true, if_worse = 'resume'"), Some("an automatic resume")),
    ] {
        let notes = experimental_notes(&format!("{TARGET}{policies}"));
        let expected = feature.map(|feature| {
            format!("policy p is experimental, because it acts with {feature}; watch its plans, and see docs/limits.md")
        });
        assert_eq!(notes, Vec::from_iter(expected), "{policies}");
    }
}

#[test]
fn the_released_policies_for_one_target_are_valid_under_rules_3() {
    for text in [
        include_str!("../../../../examples/policies/argo.toml"),
        include_str!("../../../../examples/policies/dagster.toml"),
        include_str!("../../../../examples/policies/prefect.toml"),
        include_str!("../../../../examples/policies/temporal.toml"),
    ] {
        assert_eq!(complete(text, Rules::Three).check(), Ok(()));
    }
}

#[test]
fn added_capacity_stays_by_default_only_under_rules_4_and_the_cooldown_is_the_targets() {
    for (rules, if_worse, warnings) in
        [(Rules::NEWEST, IfWorse::Keep, 0), (Rules::Three, IfWorse::Rollback, 1)]
    {
        let genesis = complete(POOL, rules);
        let action = genesis.policies[0].action.as_ref().expect("it acts");
        assert_eq!((action.controls.if_worse, action.cooldown), (if_worse, Millis::from_secs(420)));
        assert_eq!(warnings_under_rules(&genesis).len(), warnings);
    }
    let stored = complete(&POOL.replace("risk", "if_worse = 'rollback', risk"), Rules::NEWEST);
    assert_eq!(complete(&policy_text(&stored), Rules::NEWEST), stored);
}

#[test]
fn only_opposing_policies_that_can_hold_together_get_a_warning() {
    let idle = |series: &str| {
        format!("series.name = '{series}'\nstatistic = 'last'\nwhen = {{ below = 0, until = 9 }}")
    };
    let during = "when.during = 'office'";
    let outside = "when.outside = 'office'";
    for (more, warnings) in [
        (policy("other", during, "set_slots = 6"), 1),
        (policy("other", during, "min = 6"), 0),
        (policy("other", &idle("cpu"), "add_slots = -1"), 1),
        (policy("other", &idle("backlog"), "add_slots = -1"), 0),
        (policy("day", during, "min = 6") + &policy("night", outside, "max = 4"), 0),
        (policy("day", during, "min = 6") + &policy("also", during, "max = 4"), 1),
    ] {
        assert_eq!(parse(&format!("{POOL}{more}{OFFICE}")).conflict_warnings().len(), warnings, "{more}");
    }
}

#[test]
fn a_bound_needs_a_calendar_and_round_trips() {
    let genesis = complete(
        &format!("{POOL}{}{OFFICE}", policy("day", "when.during = 'office'", "min = 6")),
        Rules::NEWEST,
    );
    assert_eq!(complete(&policy_text(&genesis), Rules::NEWEST), genesis);
    let error =
        PolicyFile::parse("policy.toml", &POOL.replace("add_slots", "min")).expect_err("it has no calendar");
    assert!(error.to_string().contains("need a calendar"), "{error}");
}

#[test]
fn a_calendar_that_rarely_means_what_it_says_gets_a_warning() {
    let zone = "[[time_zone]]\nname = 'EST'\nuntil = '2030-01-01T00:00:00Z'\noffsets = ['2026-01-01T00:00:00Z -05:00']";
    for (calendar, advice) in [
        (OFFICE.replace("18:00", "23:59"), "write 24:00"),
        (OFFICE.replace("UTC", "EST") + zone, "America/New_York"),
    ] {
        let warnings = parse(&format!("{POOL}{calendar}")).conflict_warnings();
        assert!(matches!(&warnings[..], [warning] if warning.contains(advice)), "{warnings:?}");
    }
}

#[test]
fn a_fallback_that_needs_a_witness_gets_a_note() {
    let when = "series.name = 'cpu'\nstatistic = 'last'\nwhen = { above = 9, until = 1 }";
    let guarded = policy(
        "guarded",
        when,
        "add_slots = 1, witness = 'backlog', fallback = { after = '5m', set_slots = 8 }",
    );
    assert!(
        parse(&format!("{POOL}{guarded}"))
            .policy_notes()
            .any(|note| note.contains("its fallback only while"))
    );
}
