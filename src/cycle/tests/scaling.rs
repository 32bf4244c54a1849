//! Tests what four replicas learn about a pool, while one of them restarts before every window.

use std::collections::BTreeMap;

use super::{
    proposals::{ANA, PoolFixture},
    summary_with_backlog,
};
use quorate_documents::{
    fixtures::target,
    observation::{SeriesKey, SeriesSummary},
};
use quorate_knowledge::{
    log::change::{FoldChange, PlanEffect, TargetUpdate},
    operator_request::OperatorAction,
};
use quorate_types::Quantity;

const GOAL: &str = "
[[policy]]
name = 'goal'
series.name = 'arrivals'
statistic = 'increase'
when.goal = { wait = '1m', work.name = 'work', completions.name = 'completions', backlog.name = 'backlog' }
then = { target = 'extract_pool', scale = true, cooldown = '10s', risk = 'low', mode = 'act' }
";

/// A pool whose workers take 30 s to start. Each finishes ten jobs a second, and all together at most `most`.
struct Workers {
    pool: PoolFixture,
    /// The sizes at the ends of the last four windows, oldest first.
    sizes: [i64; 4],
    backlog: i64,
    most: i64,
}

impl Workers {
    fn new(most: i64) -> Self {
        Self { pool: PoolFixture::new(GOAL), sizes: [3; 4], backlog: 0, most }
    }

    /// Runs windows in which this many jobs arrive per second, and returns the planned sizes.
    fn run(&mut self, windows: u32, rate: i64) -> Vec<u32> {
        let mut planned = Vec::new();
        for _ in 0..windows {
            let ready = self.sizes.into_iter().min().unwrap_or(0);
            let capacity = 10 * self.most.min(10 * ready);
            let finished = capacity.min(self.backlog + 10 * rate);
            self.backlog += 10 * rate - finished;
            let mut summary = summary_with_backlog(self.backlog);
            let key = summary.series.keys().next().cloned().expect("it has the backlog");
            let work = 10 * ready * finished / capacity;
            let counters =
                [("arrivals", 10 * rate), ("completions", finished), ("work", work)].map(|(name, value)| {
                    let increase =
                        SeriesSummary::Increase { increase: Quantity::from_i64(value), samples: 1 };
                    (SeriesKey { name: name.to_owned(), ..key.clone() }, increase)
                });
            summary.series.extend(BTreeMap::from(counters));
            let size = self.pool.run_window(&summary).and_then(|plan| plan.desired.numeric_value());
            self.sizes.rotate_left(1);
            self.sizes[3] = size.map_or(self.sizes[2], i64::from);
            planned.extend(size);
        }
        planned
    }

    /// Runs a load that needs four workers until a limit is reported.
    fn run_until_limited(&mut self) -> Vec<u32> {
        let (mut planned, known) = (Vec::new(), self.verdicts().1.len());
        for _ in 0..60 {
            planned.extend(self.run(1, 40));
            if self.verdicts().1.len() > known {
                return planned;
            }
        }
        panic!("no limit was reported after the plans {planned:?}");
    }

    /// Returns the conclusive effects of plans, and the limits that were reported.
    fn verdicts(&self) -> (Vec<PlanEffect>, Vec<u32>) {
        let (mut effects, mut limits) = (Vec::new(), Vec::new());
        for change in &self.pool.cluster.outputs[0].changes {
            if let FoldChange::EffectSettled { effect, .. } = change {
                effects.extend(Some(*effect).filter(|it| *it != PlanEffect::Inconclusive));
            } else if let FoldChange::Target { fact, .. } = change
                && let TargetUpdate::Bottleneck(size) = **fact
            {
                limits.push(size);
            }
        }
        (effects, limits)
    }

    fn learned(&self) -> quorate_analyze::LearnedScaling {
        self.pool.cluster.cycles[3].learned_scaling(1).expect("the policy scales a pool")
    }
}

#[test]
fn workers_that_help_are_judged_better_and_show_their_startup_time() {
    let mut workers = Workers::new(1000);
    let planned = workers.run(30, 50);
    assert!(planned.iter().any(|size| *size >= 5) && workers.backlog < 60 * 50, "{planned:?}");
    let ((effects, limits), learned) = (workers.verdicts(), workers.learned());
    assert!(
        effects.contains(&PlanEffect::Better) && !effects.contains(&PlanEffect::Worse) && limits.is_empty()
    );
    // The first measurement counts as much as the assumed 60 s.
    assert!((35_000..50_000).contains(&learned.startup.as_millis()), "{learned}");
    assert!(learned.gain_per_minute.is_some_and(|gain| (550.0..650.0).contains(&gain)), "{learned}");
}

#[test]
fn a_bottleneck_ends_the_growth_and_is_probed_in_small_steps() {
    let mut workers = Workers::new(30);
    let planned = workers.run_until_limited();
    assert_eq!(
        (planned.last(), workers.verdicts()),
        (Some(&4), (vec![PlanEffect::Worse], vec![4])),
        "{planned:?}"
    );
    assert_eq!(workers.run_until_limited(), [6, 4]);
    let record = workers.pool.cluster.cycles[0].state().target(0).expect("it exists").records["goal"];
    assert_eq!((record.worse, record.failures_in_a_row), (2, 0));

    workers.most = 1000;
    assert_eq!(workers.run(50, 40)[..2], [6, 9]);
    assert_eq!((workers.verdicts().1.len(), workers.learned().limit), (2, None));
}

#[test]
fn a_pool_that_may_not_shrink_is_judged_once_and_grows_again() {
    let mut workers = Workers::new(30);
    workers.pool = PoolFixture::new(&GOAL.replace("scale = true", "scale = true, down = false"));
    workers.run_until_limited();
    let size = workers.sizes[3];
    assert_eq!((workers.run(15, 40), workers.verdicts().1.len()), (Vec::new(), 1));
    assert!(workers.run(25, 200).iter().any(|it| i64::from(*it) > size), "{size}");
}

#[test]
fn a_pool_that_needs_more_than_its_maximum_says_so() {
    let mut workers = Workers::new(1000);
    workers.run(5, 20);
    assert_eq!(workers.pool.cluster.cycles[0].required_size_above_max(1), None);
    workers.run(20, 500);
    let need = workers.pool.cluster.cycles[0].required_size_above_max(1);
    assert!(need.is_some_and(|(need, max)| need > 50 && i64::from(max) == workers.sizes[3]), "{need:?}");
    workers.pool.report(need.map(|(need, _)| need));
    assert_eq!(workers.pool.cluster.cycles[0].required_size_above_max(1), None, "a person has enlarged it");
}

#[test]
fn an_operator_can_reset_what_was_learned() {
    let mut workers = Workers::new(30);
    workers.run_until_limited();
    workers.run(12, 40);
    assert_eq!(workers.learned().limit.map(|it| it.size), Some(4));
    assert_eq!(
        Vec::from_iter(workers.pool.cluster.cycles[0].unready_detectors().map(|it| it.1)),
        ["bottleneck"]
    );
    let relearn = || OperatorAction::Relearn { targets: [target()].into() };
    workers.pool.request(ANA, relearn()).expect("Ana is an operator");
    assert_eq!((workers.learned().limit, workers.learned().startup_measurements), (None, 0));
    assert!(workers.run(1, 40).first() > Some(&4));

    let refusal = PoolFixture::new("").request(ANA, relearn());
    assert!(refusal.is_err_and(|why| why.contains("no goal or capacity model scales it")));
}

#[test]
fn the_work_of_a_histogram_is_its_sum_in_seconds() {
    let mut pool = PoolFixture::new(&GOAL.replace("'work'", "'duration_milliseconds'"));
    let mut summary = summary_with_backlog(0);
    let key = summary.series.keys().next().cloned().expect("it has the backlog");
    let jobs = SeriesSummary::Increase { increase: Quantity::from_i64(2), samples: 1 };
    let sum = Quantity::from_i64(24_000);
    let durations = SeriesSummary::Distribution { count: 2, sum, samples: 1, buckets: Default::default() };
    for (name, series) in
        [("arrivals", jobs.clone()), ("completions", jobs), ("duration_milliseconds", durations)]
    {
        summary.series.insert(SeriesKey { name: name.to_owned(), ..key.clone() }, series);
    }
    for _ in 0..3 {
        pool.run_window(&summary);
    }
    let learned = pool.cluster.cycles[3].learned_scaling(1).expect("the policy scales a pool");
    assert_eq!(learned.job_duration, Some(quorate_types::Millis::from_secs(12)));
}
