//! Checks who may change a target, over seeded sequences of everything that people can do.
//!
//! A reference model states the promises of spec/agents.md. Each sequence runs on the production fold,
//! planner and agent rules, and after every step both must agree on what each agent may apply and undo.

mod agent;
mod membership;
mod model;
mod replica;
mod requests;
mod run;
mod script;
mod setup;
pub mod vetoes;

use std::{collections::BTreeSet, fmt};

use strum::IntoEnumIterator as _;

use self::run::Run;
pub use self::script::Operation;

/// The result of one sequence.
#[derive(Debug)]
pub struct SequenceOutcome {
    pub seed: u64,
    /// The first difference from the model, followed by a short script that causes it.
    pub violation: Option<String>,
    /// The operations that took effect in this order while one plan was outstanding.
    pub pairs: BTreeSet<(Operation, Operation)>,
}

/// Runs the sequence of this seed. If it fails, passes the events of its shortest failing part to `trace`.
pub fn run(seed: u64, trace: &mut dyn FnMut(&str)) -> SequenceOutcome {
    let steps = script::generate(seed);
    let mut whole = Run::new(None);
    let violation = whole.execute(&steps).err().map(|why| {
        let short = shrink(steps, |steps| Run::new(None).execute(steps).is_ok());
        let why = Run::new(Some(trace)).execute(&short).err().unwrap_or(why);
        short.iter().fold(why, |text, step| format!("{text}\n    {step:?}"))
    });
    SequenceOutcome { seed, violation, pairs: whole.pairs }
}

/// Removes steps from a failing sequence for as long as it still fails.
fn shrink<Step>(mut steps: Vec<Step>, passes: impl Fn(&[Step]) -> bool) -> Vec<Step> {
    loop {
        let before = steps.len();
        for index in (0..before).rev() {
            let removed = steps.remove(index);
            if passes(&steps) {
                steps.insert(index, removed);
            }
        }
        if steps.len() == before {
            return steps;
        }
    }
}

/// The totals of several sequences.
#[derive(Debug, Default)]
pub struct SequenceSummary {
    pub sequences: u64,
    pub violations: u64,
    pairs: BTreeSet<(Operation, Operation)>,
}

impl SequenceSummary {
    pub fn add(&mut self, outcome: &SequenceOutcome) {
        self.sequences += 1;
        self.violations += u64::from(outcome.violation.is_some());
        self.pairs.extend(&outcome.pairs);
    }

    /// Returns the ordered pairs of operations that never occurred while a plan was outstanding.
    #[must_use]
    pub fn missing_pairs(&self) -> Vec<(Operation, Operation)> {
        let all = Operation::iter().flat_map(|first| Operation::iter().map(move |second| (first, second)));
        all.filter(|pair| !self.pairs.contains(pair)).collect()
    }
}

impl fmt::Display for SequenceSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sequences, violations, pairs } = self;
        write!(
            f,
            "sequences={sequences} violations={violations} pairs={} missing={:?}",
            pairs.len(),
            self.missing_pairs()
        )
    }
}
