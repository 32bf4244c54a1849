//! Detects that an OpenTelemetry SDK has reached its cardinality limit. It then counts events in one overflow series
//! without their attributes, so the metric's other series are incomplete.

use std::collections::BTreeMap;

use crate::{
    point::{BatchPoint, MetricKind, SampleValue, Temporality},
    senders::{PointContext, PointRole, SenderId},
};
use quorate_types::Quantity;

/// The number of totals after which all are forgotten. Each stream's next export then counts as an overflow.
const MAX_TOTALS: usize = 16_384;

/// The last running total of each overflow series, by a hash of its stream.
#[derive(Clone, Debug)]
pub(crate) struct Overflows(BTreeMap<SenderId, Quantity>);

impl Overflows {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Records a point of an overflow series, in which an OpenTelemetry SDK counts the events beyond its
    /// cardinality limit. Returns whether the point shows new such events. For a running total, that means
    /// that it has changed since the last point, or that this is its first.
    pub(crate) fn record(&mut self, point: &BatchPoint<'_>, context: PointContext) -> bool {
        let total = match (&point.sample.measure, context.role) {
            // Of a classic histogram's parts, only the `+Inf` bucket has the total count.
            (SampleValue::Level(count), PointRole::Bucket(bound)) if bound.is_infinite() => *count,
            (SampleValue::Ended, _) | (_, PointRole::Bucket(_) | PointRole::BucketSum) => return false,
            // A gauge's overflow series always counts, and an up-down counter's does unless it is zero.
            (SampleValue::Level(level), _) => {
                return point.sample.kind != MetricKind::Sum || *level != Quantity::ZERO;
            }
            (SampleValue::Growth(Temporality::Delta, amount), _) => return amount.value > Quantity::ZERO,
            (SampleValue::Growth(Temporality::Cumulative | Temporality::Restarting, amount), _) => {
                amount.value
            }
        };
        // Forgetting is safe, because an unknown total counts as a new overflow.
        if self.0.len() >= MAX_TOTALS {
            self.0.clear();
        }
        // `SenderId` only serves as a hash of the stream's identity here.
        let stream = SenderId::from_hash((
            point.identity,
            context.sender,
            context.scope,
            point.sample.start.as_nanos(),
        ));
        let previous_total = self.0.insert(stream, total);
        previous_total != Some(total)
    }
}
