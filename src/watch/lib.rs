//! Applies the rule for pipelines to whole engines: decides what to read, keeps the verdicts current, describes them, and
//! pages for them.
//!
//! It changes nothing in an engine, and prints nothing. Invariant: what could not be read is unknown, never well.

mod check;
mod config;
mod fleet;
mod gauges;
mod history;
mod incidents;
mod report;
mod resumes;
mod status;
mod unmatched;
mod watcher;

pub use check::{check_names, check_queries};
pub use config::{EngineName, EngineSettings, PrometheusSettings, WATCH_EXAMPLE, WatchFile};
pub use fleet::{Depth, Entry, Fleet, Progress, Stage};
pub use gauges::gauge_names;
pub use history::{IncidentChange, IncidentEvent};
pub use report::{EngineProblem, PipelineExplanation, PipelineReport, Report, Summary};
pub use status::{EngineStatus, ListedIncident, WatchStatus};
#[doc(hidden)]
pub use watcher::resume_without_engines;
pub use watcher::{
    ClusterLinks, DEFAULT_WATCH_ADDRESS, MetricsTarget, ReplicaAddress, StartError, WatchSettings, Watcher,
};
