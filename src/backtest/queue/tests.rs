//! Tests of the built-in queue: worked examples, and invariants that hold for any sequence of scaling orders.

use std::sync::Arc;

use proptest::prelude::*;

use super::{QueuePlant, QueueSettings};
use crate::arrivals::WorkloadJob;
use quorate_types::{Millis, TargetId};

fn queue(jobs: &[(u64, u64)], workers: u32) -> QueuePlant {
    let settings = QueueSettings { start_up: Millis::from_secs(60), wait_bound: Millis::from_secs(30) };
    let target = TargetId::new("workers").expect("a valid name");
    let jobs: Arc<[WorkloadJob]> =
        jobs.iter().map(|(at_ms, work_ms)| WorkloadJob { at_ms: *at_ms, work_ms: *work_ms }).collect();
    QueuePlant::new(settings, target, jobs, workers)
}

#[test]
fn jobs_start_in_order_and_excessive_waits_violate_the_service_level() {
    // With one worker, the second job waits 40 s. The last 10 s exceed the bound and all fall in the second
    // minute.
    let mut queue = queue(&[(0, 70_000), (30_000, 1_000)], 1);
    queue.advance(59_999);
    assert_eq!(
        (queue.running_jobs(), queue.depth(), queue.cost_and_violations().violation_minutes),
        (1, 1, 0)
    );
    queue.advance(60_000);
    assert_eq!(
        queue.cost_and_violations().violation_minutes,
        0,
        "the wait has reached the bound but not exceeded it"
    );
    queue.advance(100_000);
    assert_eq!((queue.cost_and_violations().violation_minutes, queue.totals().longest_wait_ms), (1, 40_000));
    assert!(queue.is_done());
    assert_eq!((queue.totals().worker_ms, queue.totals().busy_ms), (100_000, 71_000));
}

#[test]
fn a_worker_incurs_cost_once_requested_but_is_ready_only_after_start_up() {
    let mut queue = queue(&[(0, 1_000)], 0);
    queue.advance(5_000);
    queue.scale_to(2);
    queue.advance(64_999);
    assert_eq!((queue.ready_workers(), queue.starting_workers(), queue.running_jobs()), (0, 2, 0));
    queue.advance(65_000);
    assert_eq!((queue.ready_workers(), queue.running_jobs()), (2, 1));
    assert_eq!((queue.totals().worker_ms, queue.totals().ready_ms), (120_000, 0));
}

#[test]
fn scaling_down_removes_starting_then_idle_then_busy_workers() {
    let mut queue = queue(&[(0, 10_000)], 2);
    queue.advance(1_000);
    queue.scale_to(3);
    queue.scale_to(2);
    assert_eq!((queue.ready_workers(), queue.starting_workers()), (2, 0));
    queue.scale_to(0);
    assert_eq!((queue.ready_workers(), queue.running_jobs()), (1, 1), "the busy worker finishes its job");
    queue.scale_to(1);
    queue.advance(20_000);
    assert_eq!(queue.ready_workers(), 1, "the pool scaled up before the draining worker finished");
    queue.scale_to(0);
    assert_eq!(queue.ready_workers(), 0);
}

proptest! {
    /// For any sequence of pool size changes, no job is lost or run twice, all work is completed, and only
    /// existing workers are ready or busy.
    #[test]
    fn every_job_is_waiting_running_or_done(
        arrivals in proptest::collection::vec((0_u64..5_000, 1_u64..40_000), 1..60),
        orders in proptest::collection::vec((1_u64..30_000, 0_u32..8), 1..40),
    ) {
        let mut at_ms = 0;
        let jobs: Vec<(u64, u64)> = arrivals.iter().map(|(gap, work_ms)| { at_ms += gap; (at_ms, *work_ms) }).collect();
        let mut queue = queue(&jobs, 1);
        let mut now = 0;
        for (later, workers) in orders {
            now += later;
            queue.advance(now);
            queue.scale_to(workers);
            let totals = *queue.totals();
            let due = jobs.iter().filter(|(at_ms, _)| *at_ms <= now).count() as u64;
            prop_assert_eq!(totals.arrived, due);
            prop_assert_eq!(totals.arrived, totals.completed + queue.depth() + queue.running_jobs());
            prop_assert!(totals.busy_ms <= totals.ready_ms && totals.ready_ms <= totals.worker_ms);
            prop_assert!(queue.depth() == 0 || queue.running_jobs() == queue.ready_workers(), "no worker is idle while jobs are waiting");
        }
        queue.scale_to(3);
        queue.advance(now + 60_000 + jobs.len() as u64 * 40_000);
        prop_assert!(queue.is_done());
        let work: u64 = jobs.iter().map(|(_, work_ms)| work_ms).sum();
        prop_assert_eq!((queue.totals().busy_ms, queue.totals().completed_work_ms), (work, work));
    }
}
