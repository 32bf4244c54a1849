//! Tests hazard detection on a program's own locks and accesses.

use proptest::{collection::vec, prop_assert_eq, proptest};
use serde_json::Value;

use super::{Edit as _, analyze_events, complete_event, hazard_summary, run_event};

/// Parses a compact notation into steps one second apart. Run `a` acquires with `a+L`, releases with `a-L`,
/// reads with `a?x`, writes with `a!x`, starts as a child of `b` with `a<b`, and ends with `a.`.
pub(super) fn parse_program_steps(text: &str) -> Vec<Value> {
    let step = |(second, word): (u64, &str)| {
        let (run, name) = (&word[..1], &word[2..]);
        let kind = match &word[1..2] {
            "+" => "acquire",
            "-" => "release",
            "?" => "read",
            "!" => "write",
            "<" => return run_event(second, "START", run).within(name),
            _ => return complete_event(second, run),
        };
        run_event(second, kind, run).with("resource", name)
    };
    (0..).zip(text.split_whitespace()).map(step).collect()
}

#[test]
fn happens_before_determines_the_hazards() {
    let rows = [
        ("a!x b!x", "observed unprotected_access"),
        ("a?x b!x", "observed unprotected_access"),
        ("a?x b?x", ""),
        ("a+L a!x a-L b+M b?x b-M", "observed unprotected_access"),
        ("a+L a?x a!x a-L b+L b?x b!x b-L", ""),
        ("a!x a+L a-L b+L b-L b+M b-M c+M c-M c!x", ""),
        ("a+L a-L a!x b+L b-L b!x", "observed unprotected_access"),
        ("a!x b<a b!x b. a?x c<a c!x", ""),
        ("b<a a!x b!x", "observed unprotected_access"),
        ("a+L a?x a-L b+L b!x b-L a+L a!x a-L", "observed non_atomic_access"),
        ("a+L a?x a-L b+L b!x b-L a+L a?x a!x a-L", ""),
        ("a+L a+M a-M a-L b+M b+L b-L b-M", "observed lock_order"),
        ("a+L a+M a-M a-L b+M b+N b-N b-M c+N c+L", "observed lock_order"),
        ("a+L a+M a-M a-L b+L b+M b+L", ""),
        ("a+L a+M a-M a-L a+M a+L", ""),
        ("a+G a+L a+M a-M a-L a-G b+G b+M b+L", ""),
        ("a+L a+M a-M a-L b<a b+M b+L", ""),
        ("a+L a!x a-L b!x b-L", "possible unprotected_access"),
        ("a+L a!x b+L b!x b-L", ""),
    ];
    for (text, expected) in rows {
        assert_eq!(hazard_summary(&parse_program_steps(text)), expected, "{text}");
    }
}

#[test]
fn a_hazards_timeline_shows_how_the_runs_interleaved() {
    let hazard =
        analyze_events(&parse_program_steps("a+L a?x a-L b+L b!x b-L a+L a!x a-L")).hazards.remove(0);
    let reported: Vec<_> =
        hazard.timeline.iter().map(|it| format!("{} {}", hazard.runs[it.run].job, it.what)).collect();
    assert_eq!(
        reported,
        ["a acquires L", "a reads x", "b acquires L", "b writes x", "a acquires L", "a writes x"]
    );
}

proptest! {
    /// Checks the detector against a reference model that defines happens-before as paths in a graph.
    #[test]
    fn an_access_is_unprotected_exactly_when_no_happens_before_path_orders_it(program in vec((0..3_usize, 0..6_usize), 0..12)) {
        let words = ["@?x", "@!x", "@+L @-L", "@+M @-M", "@+L @-L", "@+M @-M"];
        let mut before: Vec<u32> = Vec::new();
        let mut has_race = false;
        for (index, (run, what)) in program.iter().enumerate() {
            let earlier = || program[..index].iter().enumerate();
            let direct = earlier().filter(|(_, (by, did))| by == run || (*what > 1 && words[*did] == words[*what]));
            before.push(direct.fold(0, |all, (it, _)| all | before[it] | 1 << it));
            has_race |= earlier().any(|(it, (_, did))| *did.max(what) == 1 && before[index] & 1 << it == 0);
        }
        let text: Vec<String> = program.iter().map(|(run, what)| words[*what].replace('@', &run.to_string())).collect();
        prop_assert_eq!(hazard_summary(&parse_program_steps(&text.join(" "))).contains("unprotected"), has_race);
    }
}
