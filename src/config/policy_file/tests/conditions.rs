//! Tests how expressions, fallbacks and `changing_at_once` are parsed, and where their errors are reported.

use super::*;
use quorate_documents::policy::Fallback;

const STARVATION_POLICY_TOML: &str = r#"[cycle]
changing_at_once = 0.25

[[target]]
id = "pool"
pool = { initial = 3, min = 2, max = 12, max_step = 3 }
cooldown = "2m"
plans_per_hour = 6

[[policy]]
name = "silent"
series = { name = "heartbeat" }
statistic = "increase"
when = { absent = 1.5 }

[[policy]]
name = "starved"
when = { expr = "backlog > 20 && !found('silent')", for = "30s" }
then = { target = "pool", add_slots = 3, cooldown = "5m", risk = "low", fallback = { set_slots = 4, after = "5m" } }

[policy.inputs]
backlog = { source = "engine", name = "waiting", statistic = "last", combine = "max" }

[[policy]]
name = "both"
when = { expr = """
found('silent')
  && found('starved')""" }
"#;

#[test]
fn an_expression_reads_its_named_inputs_or_the_series_of_the_first_referenced_policy() {
    let file = PolicyFile::parse("starved.toml", STARVATION_POLICY_TOML).expect("it is valid");
    let [silent, starved, both] = file.policies() else { panic!("three policies") };
    let Condition::Expression { expression, others, hold } = &starved.condition else {
        panic!("the condition is an expression")
    };
    assert_eq!(expression.text(), "backlog > 20 && !found('silent')");
    assert_eq!(
        (expression.names(), others.len(), *hold),
        (&["backlog".to_owned()][..], 0, Millis::from_secs(30))
    );
    let indicator = &starved.indicator;
    assert_eq!((indicator.selector.name.as_str(), indicator.combine), ("waiting", SeriesAggregation::Max));
    assert_eq!(both.indicator, silent.indicator);
    let controls = starved.action.as_ref().expect("the policy has an action").controls;
    let fallback = Fallback { change: ActionKind::SetSlots(4), after: Millis::from_secs(300) };
    assert_eq!(controls.fallback, Some(fallback));
    assert_eq!(file.parameters().changing_milli, 250);
    let genesis = file.genesis(&genesis_defaults_for(&file)).expect("every target has an agent");
    let written = PolicyFile::parse("written", &policy_text(&genesis)).expect("it is valid");
    assert_eq!(written.genesis(&GenesisDefaults::default()), Ok(genesis));
}

#[test]
fn expression_errors_are_reported_at_their_location_in_the_file() {
    let rows: &[(&str, &str, (usize, usize), &str)] = &[
        ("backlog > 20", "backlgo > 20", (18, 18), "did you mean backlog?"),
        ("backlog > 20", "backlog > 20 > 1", (18, 26), "expected a number"),
        ("backlog > 20", "\\u0062acklog + 2", (18, 31), "expected a condition"),
        ("!found('silent')", "!found('silnt')", (18, 35), "there is no policy silnt; did you mean silent?"),
        ("!found('silent')", "!found('both')", (18, 35), "that is declared after it"),
        ("  && found('starved')", "  && fuond('starved')", (28, 6), "did you mean found?"),
        ("  && found('starved')", "  && found('starved') &&", (28, 25), "Syntax error"),
        (
            "backlog = {",
            "spare = { name = \"x\", statistic = \"last\" }\nbacklog = {",
            (22, 1),
            "does not read spare",
        ),
        ("backlog = {", "back-log = {", (22, 1), "letters, digits and `_`"),
        ("for = \"30s\"", "until = 3", (18, 17), "`expr` can only be combined with `for`"),
        (
            "name = \"starved\"\n",
            "name = \"starved\"\nstatistic = \"last\"\n",
            (16, 1),
            "remove `series`, `statistic`",
        ),
        (
            "{ absent = 1.5 }",
            "{ absent = 1.5 }\ninputs = { a = { name = \"a\", statistic = \"last\" } }",
            (15, 12),
            "only be used with an expression",
        ),
        ("0.25", "0", (2, 20), "`changing_at_once` must be a fraction from 0.001 to 1"),
        ("set_slots = 4", "set_slots = 1", (19, 84), "the target's limits, 2 to 12"),
        ("set_slots = 4", "pause = true", (19, 84), "the target is a pool: use `set_slots`"),
        ("set_slots = 4, ", "", (19, 84), "a fallback needs exactly one of"),
        ("after = \"5m\"", "after = \"0s\"", (19, 109), "`after` must be more than 0"),
        (
            "risk = \"low\", fallback",
            "risk = \"low\", changing_at_once = 1.5, fallback",
            (19, 92),
            "a fraction from",
        ),
    ];
    let mut wrong = Vec::new();
    for (part, instead, (line, column), words) in rows {
        assert!(STARVATION_POLICY_TOML.contains(part), "{part:?} is not in the file");
        let error = PolicyFile::parse("bad.toml", &STARVATION_POLICY_TOML.replacen(part, instead, 1))
            .expect_err(instead);
        if error.position() != Some(FilePosition { line: *line, column: *column })
            || !error.message().contains(words)
        {
            wrong.push(format!("{instead:?}: {error}"));
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}
