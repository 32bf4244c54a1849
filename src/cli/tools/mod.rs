//! Commands that work on recorded or generated data.

pub mod analyze;
pub mod backtest;
pub mod bench;
pub mod hazards;
pub mod inspect_otlp;
pub mod replay_otlp;
