//! Compares the production code with the reference model of spec/agents.md, over the first sequences.
//! `just authority` runs 100,000, in which every ordered pair of operations must occur.

use std::collections::BTreeSet;

use quorate_sim::authority::{run, vetoes};

#[test]
fn agents_may_apply_and_undo_exactly_what_the_model_allows() {
    // In the last one, a member returns with its pattern and its used budget.
    for seed in (0..1_000).chain([2_805]) {
        if let Some(violation) = run(seed, &mut |_| {}).violation {
            panic!("{violation}\nreplay: quorate-sim authority --seed {seed} --trace");
        }
    }
}

#[test]
fn replicas_veto_what_the_model_forbids_and_sign_what_it_demands() {
    let mut applied = BTreeSet::new();
    for seed in 0..200 {
        let outcome = vetoes::run(seed, &mut |_| {});
        if let Some(violation) = outcome.violation {
            panic!("{violation}\nreplay: quorate-sim vetoes --seed {seed} --trace");
        }
        applied.extend(outcome.vetoes);
    }
    assert_eq!(applied.len(), 9, "every veto must occur: {applied:?}");
}
