//! Tests policies and detectors offline: reads recorded data from Prometheus, a cluster's history or files,
//! and builds the comparisons and charts.
//!
//! The control loop itself is in [`quorate_backtest`]. Invariant: nothing here prints or changes a cluster.

pub mod charts;
pub mod compare;
pub mod history;
pub mod lineage;
pub mod observer;
pub mod prometheus;
pub mod replays;
pub mod scoring;
pub mod series_chart;
pub mod series_table;
pub mod table_file;
mod worker;
