//! Tests goals, their brakes, and the note about rules that remove a scaled pool's slots.

use crate::{GenesisDefaults, PolicyFile, policy_text};
use quorate_documents::{fixtures::agent_key, genesis::Genesis, rules::Rules};

const SERVICE: &str = include_str!("../../../../examples/policies/service.toml");

fn parse(text: &str) -> Genesis {
    let file = PolicyFile::parse("service.toml", text).expect("it is valid");
    let agents = file.targets().map(|target| (target.clone(), agent_key().public())).collect();
    file.genesis(&GenesisDefaults { agents, owner: Some("team".to_owned()), rules: Rules::NEWEST })
        .expect("it is complete")
}

#[test]
fn a_brake_becomes_two_policies_that_follow_its_goal() {
    let calendar = "during = 'days'\n[[calendar]]\nname = 'days'\ntime_zone = 'UTC'\n\
                    weekly = [{ days = ['mon'], from = '08:00', to = '18:00' }]\n";
    let genesis = parse(&format!("{SERVICE}{calendar}"));
    let scheduled = genesis
        .policies
        .iter()
        .map(|it| (it.name.as_str(), genesis.governance.schedule_for(&it.name).is_some()));
    let expected =
        [("workers-by-load", true), ("workers-by-load+brake", true), ("workers-by-load+release", false)];
    assert_eq!(Vec::from_iter(scheduled), expected);
    assert_eq!(parse(&policy_text(&genesis)), genesis);
    for index in 0..3 {
        let mut without = parse(SERVICE);
        without.policies.remove(index);
        assert!(without.check().is_err_and(|why| why.to_string().contains("must be derived from its goal")));
    }
}

#[test]
fn a_wrong_goal_is_refused_with_its_cause() {
    let second_goal = &SERVICE[SERVICE.find("[[policy]]").expect("it has a policy")..];
    for (part, instead, words) in [
        ("wait = \"2s\"", "wait = \"0s\"", "`wait` must be more than 0"),
        ("wait = \"2s\"", "wait = \"2s\"\nstartup = \"2h\"", "at most 1h"),
        ("wait = \"2s\"", "wait = \"2s\"\nconcurrency = 0", "`concurrency` must be 1 to"),
        ("target = \"api/detail\"", "target = \"api/detial\"", "did you mean api/detail"),
        ("target = \"api/detail\"", "target = \"api/workers\"", "of kind `choice`"),
        ("on = \"short\"", "on = \"brief\"", "must each be one of"),
        ("on = \"short\"", "on = \"full\"", "must differ"),
        ("workers-by-load", &"long".repeat(15), "at most 56 characters"),
        (
            "[[policy]]",
            &format!("{}[[policy]]", second_goal.replace("workers-by-load", "other")),
            "the same brake",
        ),
        ("api.answers", "api.work_seconds", "must be different series"),
        ("api.answers", "api.requests", "must count arriving jobs"),
        ("{ name = \"api.answers\" }", "\"api.answers\"", "a series, such as"),
        ("scale = true", "add_slots = 1", "is `scale`"),
        (
            "statistic = \"increase\"",
            "statistic = \"increase\"\nfor_each.target = \"api/w*\"",
            "cannot have a brake",
        ),
        ("[policy.when.goal]", "[policy.when]\nabove = 3\n[policy.when.goal]", "takes no other keys"),
        ("[[target]]", "[cycle]\nrules = 2\n[[target]]", "`goal` needs rules 3"),
    ] {
        let error = PolicyFile::parse("bad.toml", &SERVICE.replacen(part, instead, 1)).expect_err(instead);
        assert!(error.message().contains(words), "{instead}: {error}");
    }
}

#[test]
fn a_second_policy_that_removes_slots_from_a_scaled_pool_gets_a_warning() {
    let warnings =
        |text: &str| PolicyFile::parse("policy.toml", text).expect("it is valid").conflict_warnings();
    let rivals = warnings(include_str!("../../../../tests/data/policies/rival-rules.toml"));
    assert!(
        rivals.iter().any(|it| it.starts_with("policy workers-idle can remove slots that workers-by-load"))
    );
    assert_eq!(warnings(SERVICE), [""; 0]);

    let scaling = include_str!("../../../../examples/policies/scaling.toml");
    let second =
        scaling[scaling.find("[[policy]]").expect("it has one")..].replace("workers-by-load", "second");
    assert!(
        matches!(&warnings(&format!("{scaling}{second}"))[..], [one] if one.contains("second and workers-by-load both"))
    );
    assert_eq!(warnings(&format!("{scaling}{}", second.replace("\"act\"", "\"shadow\""))), [""; 0]);
}

#[test]
fn a_goal_whose_counter_may_include_other_pools_gets_a_warning() {
    let warnings = |[backlog, running, completions]: [&str; 3]| {
        let select = |name, labels| format!("\"queue.{name}\", attributes = {{ {labels} }}");
        let text = include_str!("../../../../examples/policies/goal.toml")
            .replace("\"queue.depth\"", &select("depth", backlog))
            .replace("\"queue.running\"", &select("running", running))
            .replace("\"queue.completions\"", &select("completions", completions));
        PolicyFile::parse("policy.toml", &text).expect("it is valid").conflict_warnings().concat()
    };
    let pool = "env = 'prod', pool = 'a'";
    for completions in
        ["env = 'prod'", "env = 'prod', state = 'done'", "env = 'prod', pool = 'b', state = 'done'"]
    {
        assert!(
            warnings([pool, pool, completions]).contains("a `pool` that `completions` lacks"),
            "{completions}"
        );
    }
    for labels in
        [["pool = 'a'", "pool = 'a'", "dag = 'b'"], ["state = 'late'", "state = 'busy'", ""], [""; 3]]
    {
        assert_eq!(warnings(labels), "", "{labels:?}");
    }
}

#[test]
fn a_brake_that_needs_a_witness_can_be_released_without_one() {
    let genesis = parse(&SERVICE.replace("risk = \"low\"", "risk = \"medium\""));
    let may_act = |policy: &quorate_documents::policy::Policy| {
        policy
            .action
            .as_ref()
            .is_some_and(|it| quorate_plan::check_witness_independence(policy, it, &genesis).is_ok())
    };
    assert_eq!(Vec::from_iter(genesis.policies.iter().map(may_act)), [false, false, true]);
}

#[test]
fn a_goal_needs_two_gauges_or_all_counters() {
    let three = include_str!("../../../../examples/policies/goal.toml");
    let without = |text: &str, key: &str| text.replace(&format!("\n{key} = "), "\n# ");
    let with_work = three.replace("wait = ", "work.name = 'queue.work_seconds'\nwait = ");
    for valid in [three, &without(three, "completions"), &with_work] {
        let genesis = parse(valid);
        assert_eq!(parse(&policy_text(&genesis)), genesis);
        assert_eq!(borsh::from_slice(&borsh::to_vec(&genesis).expect("in memory")).ok(), Some(genesis));
    }
    let invalid = [
        (without(three, "running"), "needs `running`"),
        (without(&with_work, "completions"), "also needs `completions`"),
        (three.replace("queue.running", "queue.depth"), "must be different series"),
        (
            three.replace("[policy.when.goal]", "statistic = 'last'\n[policy.when.goal]"),
            "takes no `statistic`",
        ),
        (format!("{three}[cycle]\nrules = 3"), "needs rules 4"),
    ];
    for (text, expected) in invalid {
        let error = PolicyFile::parse("policy.toml", &text).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}
