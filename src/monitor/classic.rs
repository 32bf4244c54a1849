//! Joins the series of a classic Prometheus histogram. Its buckets and its sum are separate series, which may arrive
//! in separate requests.

use std::{collections::BTreeMap, sync::Arc};

use crate::point::Amount;
use quorate_documents::observation::buckets::Buckets;
use quorate_types::Quantity;

/// The cumulative count at each bucket bound, and the sum, of one scrape of a classic histogram.
#[derive(Clone, Debug, Default)]
pub struct HistogramScrape {
    /// The counts by the bits of their bound.
    counts: BTreeMap<u64, Quantity>,
    sum: Option<Quantity>,
}

impl HistogramScrape {
    /// Adds the number of values up to `bound`, or their sum if there is no bound. Of duplicates, the largest is kept.
    pub fn add(&mut self, bound: Option<f64>, value: Quantity) {
        let kept = match bound {
            Some(bound) => self.counts.entry(bound.to_bits()).or_insert(value),
            None => self.sum.get_or_insert(value),
        };
        *kept = value.max(*kept);
    }

    pub(crate) fn part_count(&self) -> usize {
        self.counts.len() + usize::from(self.sum.is_some())
    }

    /// Returns the histogram's running total, or `None` if the scrape is incomplete or inconsistent.
    #[must_use]
    pub fn to_amount(&self) -> Option<Amount> {
        // The map's keys are the bits of each bound, which do not sort like the numbers.
        let mut parts =
            Vec::from_iter(self.counts.iter().map(|(bound, count)| (f64::from_bits(*bound), *count)));
        parts.sort_by(|(bound, _), (other, _)| bound.total_cmp(other));
        let (&(last_bound, total), finite) = parts.split_last()?;
        if !last_bound.is_infinite() {
            return None; // Only the `+Inf` bucket has the total count.
        }
        let bounds: Vec<f64> = finite.iter().map(|(bound, _)| *bound).collect();
        // A scrape's counts are cumulative, so each bucket has the difference from the one below it.
        let mut counts = Vec::with_capacity(parts.len());
        let mut below = 0;
        for (_, cumulative) in &parts {
            let cumulative = round_to_count(*cumulative)?;
            counts.push(cumulative.checked_sub(below)?);
            below = cumulative;
        }
        let buckets = Buckets::from_explicit_bounds(&bounds, &counts).ok()?;
        Some(Amount {
            value: total,
            sum: self.sum?,
            buckets: (!buckets.is_empty()).then(|| Arc::new(buckets)),
        })
    }
}

/// Rounds to the nearest whole number. Returns `None` if that is not a valid count.
fn round_to_count(value: Quantity) -> Option<u64> {
    let one = Quantity::ONE.as_nanos();
    u64::try_from(value.as_nanos().saturating_add(one / 2) / one).ok()
}
