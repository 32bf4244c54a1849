//! The rule that judges a pipeline by its own runs. spec/pipelines.md states it, and comments cite its numbered terms.
//!
//! This crate reads no engine and sends nothing. Invariant: no code here depends on which engine a record came from.

mod alerts;
mod clock;
mod counts;
mod debt;
mod history;
mod norms;
mod records;
mod replay;
mod settings;
mod verdict;

pub use alerts::{Alerts, Notice};
pub use counts::{count_failed_attempts, count_gaps};
pub use debt::Debt;
pub use history::{SUCCESSES_NEEDED, is_certainly_well};
pub use norms::Norms;
pub use records::{Interval, Pause, Pipeline, Run, RunState, Runs, Trigger};
pub use replay::{SentNotice, replay};
pub use settings::{InvalidTag, Labels, Override, Settings};
pub use verdict::{Problem, Reason, Status, Verdict, judge};

use quorate_types::Millis;

const HOUR: Millis = Millis::from_secs(3_600);
const DAY: Millis = HOUR.times(24);

#[cfg(test)]
mod tests;
