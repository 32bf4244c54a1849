//! Compares the production code with the reference model of spec/agents.md, over the first sequences.
//! `just authority` runs 100,000, in which every ordered pair of operations must occur.

use quorate_sim::authority::run;

#[test]
fn agents_may_apply_and_undo_exactly_what_the_model_allows() {
    // In the last one, a member returns with its pattern and its used budget.
    for seed in (0..1_000).chain([2_805]) {
        if let Some(violation) = run(seed, &mut |_| {}).violation {
            panic!("{violation}\nreplay: quorate-sim authority --seed {seed} --trace");
        }
    }
}
