//! The policies under test: one for every statistic and `combine`, and some for the other kinds of condition.

use crate::{
    requests::HA_LABEL,
    senders::{BACKLOG, HOLD, Job, Time, WINDOW},
};
use quorate_documents::{
    genesis::{Genesis, Parameters},
    observation::Attributes,
    policy::{Condition, Indicator, Policy, Selector, SeriesAggregation, Statistic, ThresholdSide},
    rules::Rules,
};
use quorate_types::{Millis, Quantity, SourceId};

pub(crate) const OVER: Time = 120_000;

fn threshold(side: ThresholdSide, enter: i64, hold: Time) -> Condition {
    let leave = if side == ThresholdSide::Above { enter - 1 } else { enter + 1 };
    Condition::Threshold {
        side,
        enter: Quantity::from_i64(enter),
        leave: Quantity::from_i64(leave),
        hold: Millis::new(hold.cast_unsigned()),
    }
}

pub(crate) fn genesis(job: &Job) -> Genesis {
    use SeriesAggregation::Sum;
    use Statistic::{Increase, Last, Max, Mean, Min, P50, P90, P99};
    let policy = |name: &str, (metric, statistic, combine): (&str, _, _), condition| {
        let source = SourceId::new(&job.name).ok();
        let selector = Selector { source, name: metric.to_owned(), attributes: Attributes::new() };
        let indicator = Indicator { selector, statistic, combine };
        Policy { name: name.to_owned(), indicator, condition, action: None, for_each: None, over: None }
    };
    let levels: &[Statistic] = &[Last, Min, Max, Mean];
    let mut policies = Vec::new();
    // The thresholds are typical values, so that the policies start and stop firing often.
    for (metric, statistics, typical) in [
        ("depth", levels, 60),
        ("active", levels, 12),
        ("done", &[Increase], 3),
        ("latency", &[Mean, P50, P90, P99], 100),
    ] {
        for combine in [Sum, SeriesAggregation::Min, SeriesAggregation::Max] {
            policies.extend(statistics.iter().map(|statistic| {
                let name = format!("{metric}-{}-{combine:?}", statistic.as_str()).to_lowercase();
                policy(&name, (metric, *statistic, combine), threshold(ThresholdSide::Above, typical, 0))
            }));
        }
    }
    let over = Some(Millis::new(OVER.cast_unsigned()));
    policies.extend([
        Policy { over, ..policy("over", ("done", Increase, Sum), threshold(ThresholdSide::Above, 40, 0)) },
        Policy { over, ..policy("too-few", ("done", Increase, Sum), threshold(ThresholdSide::Below, 40, 0)) },
        policy("absent", ("depth", Last, Sum), Condition::Absence { after_milli_intervals: 1_500 }),
        policy(
            "backlog",
            ("depth", Last, SeriesAggregation::Max),
            threshold(ThresholdSide::Above, BACKLOG, HOLD),
        ),
        policy("idle", ("active", Last, Sum), threshold(ThresholdSide::Below, 0, HOLD)),
    ]);
    let parameters = Parameters::defaults_for_rules(Rules::Four, Millis::new(WINDOW.cast_unsigned()));
    let mut genesis = Genesis::new(Rules::Four, parameters, Vec::new(), Vec::new());
    genesis.governance.ha_labels.insert(HA_LABEL.to_owned());
    genesis.with_policies(&policies).expect("the policies are valid")
}
