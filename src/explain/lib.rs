//! Explains the control loop to people.

mod evaluation;
mod explanation;
mod holds;
pub mod text;

pub use explanation::{Explanation, Link, Step, StepState};
