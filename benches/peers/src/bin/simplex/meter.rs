//! Counts finalised blocks, and prints a line of JSON when the measurement starts and when it stops.
//!
//! Invariant: the measurement starts and stops when a block is finalised, so the measured period covers whole
//! blocks.

use std::time::Duration;

use serde_json::json;

use crate::block::now;

/// The warm-up period, which matches that of `quorate bench consensus`.
const WARM_UP: Duration = Duration::from_secs(2);

pub struct Meter {
    length: Duration,
    phase: Phase,
    commands: usize,
    /// The latency of each block. All blocks have the same size, so block and command latencies have the same
    /// quantiles.
    latencies: Vec<Duration>,
}

enum Phase {
    WarmingUp { until: Duration },
    Measuring { since: Duration },
    Done,
}

impl Meter {
    pub fn new(length: Duration) -> Self {
        Self {
            length,
            phase: Phase::WarmingUp { until: now() + WARM_UP },
            commands: 0,
            latencies: Vec::new(),
        }
    }

    /// Counts a block whose commands have waited since `began`.
    pub fn finalised(&mut self, commands: usize, began: Duration) {
        let now = now();
        match self.phase {
            Phase::WarmingUp { until } if now >= until => {
                println!("{}", json!("measuring"));
                self.phase = Phase::Measuring { since: now };
            }
            Phase::Measuring { since } => {
                self.commands += commands;
                self.latencies.push(now.saturating_sub(began));
                if now >= since + self.length {
                    self.print(now - since);
                    self.phase = Phase::Done;
                }
            }
            Phase::WarmingUp { .. } | Phase::Done => {}
        }
    }

    /// Prints the results, with the field names and the nearest-rank quantiles of `quorate bench consensus`.
    fn print(&mut self, elapsed: Duration) {
        self.latencies.sort_unstable();
        let blocks = self.latencies.len();
        let quantile = |percent: usize| self.latencies[(blocks * percent).div_ceil(100) - 1].as_micros();
        let figures = json!({
            "commands_per_second": self.commands as f64 / elapsed.as_secs_f64(),
            "commands_per_block": self.commands / blocks,
            "latency": { "p50_us": quantile(50), "p99_us": quantile(99) },
        });
        println!("{figures}");
    }
}
