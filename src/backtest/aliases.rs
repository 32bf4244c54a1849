//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use quorate_monitor::Batch;
use quorate_types::{Millis, UnixMillis};

use crate::{
    baseline::{BaselineResult, BaselineScenario},
    protocol::{CostAndViolations, PlantAnswer},
    queue::QueuePlant,
};

quorate_types::aliases! {
    impl BaselineScenario: fn work_ms(&self) -> u64 = total_work_ms;
    impl BaselineScenario: fn fixed(&self, workers: u32) -> BaselineResult = measure_fixed_pool;
    impl BaselineScenario: fn smallest(&self, most: u32) -> Option<(u32, BaselineResult)> = find_smallest_fixed_pool;
    impl BaselineScenario: fn foresight(&self, most: u32) -> Option<BaselineResult> = measure_clairvoyant_schedule;
    impl PlantAnswer: fn batch(&self, begin: UnixMillis) -> Batch = to_batch;
    impl QueuePlant: const fn exporting_every(self, span: Millis) -> Self = with_export_interval;
    impl QueuePlant: fn order(&mut self, wanted: u32) = scale_to;
    impl QueuePlant: fn ready(&self) -> u64 = ready_workers;
    impl QueuePlant: fn starting(&self) -> u64 = starting_workers;
    impl QueuePlant: fn running(&self) -> u64 = running_jobs;
    impl QueuePlant: fn account(&self) -> CostAndViolations = cost_and_violations;
}
