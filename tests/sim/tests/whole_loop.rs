//! Checks the whole control loop against the ground truth, over a few seeds. `just whole-loop` runs many
//! more.

use quorate_sim::whole_loop::{LoopSummary, run, run_traced};

#[test]
fn the_loop_keeps_its_invariants_with_every_policy_and_fault() {
    let mut summary = LoopSummary::default();
    // None of the first seeds judges a plan as harmful, which 185 does. The others have rare starts, deploys, lulls and outages.
    for seed in (0..150)
        .chain([185, 341, 394, 1032, 1785, 1933, 2081, 2190, 2353, 2412, 2419, 2892, 2994, 3602, 4013, 4483])
        .chain([5137, 5226, 5289, 7015, 7659, 7939, 1213, 1884, 3913, 4487, 5142, 5566, 5995, 6640, 7057])
    {
        let outcome = run(seed);
        assert_eq!(outcome.violation, None, "replay: quorate-sim whole-loop --seed {seed} --trace");
        summary.add(&outcome);
    }
    assert_eq!(summary.unexercised_cases(), [""; 0], "{summary}");
}

#[test]
fn equal_seeds_have_equal_traces() {
    let trace = |seed| {
        let mut lines = Vec::new();
        (run_traced(seed, &mut |line| lines.push(line.to_owned())), lines)
    };
    assert_eq!(trace(1), trace(1));
    assert_eq!(trace(2), trace(2));
    assert_ne!(trace(1).1, trace(2).1);
}
