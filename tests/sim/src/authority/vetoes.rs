//! Checks the replicas' vetoes against a reference model, over seeded sequences in which several authors compete for
//! two DAGs. The model forbids each plan that docs/vetoes.md rules out, and demands the plans that nothing excuses.

mod model;
mod run;
mod script;
mod setup;

use std::collections::BTreeSet;

use self::run::Run;
use super::shrink;

/// The result of one sequence.
#[derive(Debug)]
pub struct VetoOutcome {
    pub seed: u64,
    /// The first difference from the model, followed by a short script that causes it.
    pub violation: Option<String>,
    /// The names of the vetoes that applied.
    pub vetoes: BTreeSet<String>,
}

/// Runs the sequence of this seed. If it fails, passes the events of its shortest failing part to `trace`.
pub fn run(seed: u64, trace: &mut dyn FnMut(&str)) -> VetoOutcome {
    let (configuration, steps) = script::generate(seed);
    let mut whole = Run::new(configuration);
    let violation = whole.execute(&steps).err().map(|why| {
        let short = shrink(steps, |steps| Run::new(configuration).execute(steps).is_ok());
        let mut again = Run::new(configuration);
        let why = again.execute(&short).err().unwrap_or(why);
        again.events.iter().for_each(|(second, event)| trace(&format!("{second:5} s  {event:?}")));
        let heading = format!("{why}\n    {configuration:?}");
        short.iter().fold(heading, |text, step| format!("{text}\n    {step:?}"))
    });
    VetoOutcome { seed, violation, vetoes: whole.vetoes }
}
