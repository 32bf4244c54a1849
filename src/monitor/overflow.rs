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
    /// cardinality limit. Returns whether the point shows new such events.
    pub(crate) fn record(&mut self, point: &BatchPoint<'_>, context: PointContext) -> bool {
        match (&point.sample.measure, context.role) {
            // A classic histogram arrives as one `Level` for each bucket and one for its sum. Only the `+Inf`
            // bucket has the running total of all events.
            (SampleValue::Level(count), PointRole::Bucket(bound)) if bound.is_infinite() => {
                self.record_total(point, context, *count)
            }
            (SampleValue::Ended, _) | (_, PointRole::Bucket(_) | PointRole::BucketSum) => false,
            // A `Level` of kind `Sum` is an up-down counter. Its overflow series adds up the surplus changes,
            // so at zero the other series lack nothing in total.
            (SampleValue::Level(level), _) if point.sample.kind == MetricKind::Sum => {
                *level != Quantity::ZERO
            }
            // A gauge's overflow series holds one of the surplus measurements instead of their sum. Any
            // value, even zero, is therefore a measurement that is missing from its own series.
            (SampleValue::Level(_), _) => true,
            (SampleValue::Growth(Temporality::Delta, amount), _) => amount.value > Quantity::ZERO,
            (SampleValue::Growth(Temporality::Cumulative | Temporality::Restarting, amount), _) => {
                self.record_total(point, context, amount.value)
            }
        }
    }

    /// Stores the running `total` of the point's stream. Returns whether it differs from the stream's
    /// previous total, or is the first one.
    fn record_total(&mut self, point: &BatchPoint<'_>, context: PointContext, total: Quantity) -> bool {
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
