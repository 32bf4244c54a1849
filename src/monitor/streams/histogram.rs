//! Pools the newest values of a histogram's senders, in proportion to their rates.

use super::counter::Counter;
use crate::point::Amount;
use quorate_documents::observation::{buckets::MAX_REPORTED_BUCKETS, combined::NewestValues};
use quorate_types::{Millis, Quantity};

/// The period to which all values are scaled. It is long, so that a whole-numbered weight is precise.
const COMMON_PERIOD: Millis = Millis::from_secs(86_400);

/// The newest values of all senders of one histogram series, merged so far.
#[derive(Default)]
pub(super) struct PooledValues(NewestValues);

impl PooledValues {
    /// Adds the newest values of a stream, which cover `period`. They are weighted by how often that period
    /// fits into `COMMON_PERIOD`. Unless `is_certain`, the sender may have ended, and its values count as
    /// doubtful.
    ///
    /// Without weights, a sender that exports every 60 s would count six times as much as an equally busy one
    /// that exports every 10 s.
    pub(super) fn add(&mut self, counter: &Counter, is_certain: bool, period: Millis) {
        // A period longer than `COMMON_PERIOD` would round to a weight of 0, which would discard the values.
        let weight = COMMON_PERIOD.as_millis().checked_div(period.as_millis()).unwrap_or(1).max(1);
        // This call must come first, because it needs `doubtful_count` from before this stream is added.
        self.update_doubtful_quantiles(counter, is_certain);
        if is_certain {
            self.add_certain(&counter.newest, weight);
        } else {
            self.add_doubtful(&counter.newest, weight);
        }
        self.add_doubtful(&counter.doubtful, weight);
    }

    fn add_certain(&mut self, amount: &Amount, weight: u64) {
        let values = &mut self.0;
        let (count, sum) = weighted_count_and_sum(amount, weight);
        values.count = values.count.saturating_add(count);
        values.sum = values.sum.plus(sum);
        if let Some(buckets) = amount.buckets.as_ref().map(|buckets| buckets.times(weight)) {
            values.buckets = if values.buckets.is_empty() { buckets } else { values.buckets.merge(&buckets) };
        }
    }

    fn add_doubtful(&mut self, amount: &Amount, weight: u64) {
        let values = &mut self.0;
        let (count, sum) = weighted_count_and_sum(amount, weight);
        values.doubtful_count = values.doubtful_count.saturating_add(count);
        values.doubtful_sum = values.doubtful_sum.plus(sum);
    }

    /// Raises the highest quantiles of the doubtful values to those of a stream's doubtful values. They become
    /// unknown once any doubtful value lacks buckets.
    fn update_doubtful_quantiles(&mut self, counter: &Counter, is_certain: bool) {
        let values = &mut self.0;
        if counter.doubtful.value > Quantity::ZERO {
            values.doubtful_quantiles = None; // `counter.doubtful` never has buckets.
            return;
        }
        let has_doubtful_values = !is_certain && counter.newest.value > Quantity::ZERO;
        if !has_doubtful_values {
            return;
        }
        let own = upper_quantiles(&counter.newest);
        let is_first = values.doubtful_count == 0;
        values.doubtful_quantiles = if is_first {
            own
        } else {
            let both = own.zip(values.doubtful_quantiles);
            both.map(|(own, earlier)| std::array::from_fn(|index| own[index].max(earlier[index])))
        };
    }

    pub(super) fn finish(self) -> NewestValues {
        NewestValues { buckets: self.0.buckets.limit_buckets(MAX_REPORTED_BUCKETS), ..self.0 }
    }
}

fn upper_quantiles(amount: &Amount) -> Option<[Quantity; 3]> {
    let count = u64::try_from(amount.value.to_i64()?).ok()?;
    let buckets = amount.buckets.as_ref()?;
    let [p50, p90, p99] = NewestValues::QUANTILES
        .map(|thousandths| buckets.quantile_range(thousandths, count).map(|(_, high)| high));
    Some([p50?, p90?, p99?])
}

/// Returns the number and the sum of a histogram's values, each multiplied by `weight`.
fn weighted_count_and_sum(amount: &Amount, weight: u64) -> (u64, Quantity) {
    let count = amount.value.to_i64().and_then(|count| u64::try_from(count).ok()).unwrap_or(0);
    (count.saturating_mul(weight), amount.sum.times(weight.cast_signed()))
}
