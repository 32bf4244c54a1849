//! Applies the rule for pipelines to a whole engine: decides what to read, keeps the verdicts current, and describes them.
//!
//! It changes nothing in the engine, and prints nothing. Invariant: what could not be read is unknown, never well.

mod fleet;
mod report;
mod settings_file;

pub use fleet::{Depth, Entry, Fleet, Progress, Stage};
pub use report::{EngineProblem, PipelineReport, Report, Summary};
pub use settings_file::{parse_overrides, read_overrides};
