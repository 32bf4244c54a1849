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
        let mut parts =
            Vec::from_iter(self.counts.iter().map(|(bound, count)| (f64::from_bits(*bound), *count)));
        parts.sort_by(|one, other| one.0.total_cmp(&other.0));
        let (&(_, total), finite) = parts.split_last().filter(|((bound, _), _)| bound.is_infinite())?;
        let bounds: Vec<f64> = finite.iter().map(|(bound, _)| *bound).collect();
        let mut below = 0;
        let counts = parts.iter().map(|(_, count)| {
            let count = u64::try_from(
                count.as_nanos().saturating_add(Quantity::ONE.as_nanos() / 2) / Quantity::ONE.as_nanos(),
            )
            .ok()?;
            count.checked_sub(std::mem::replace(&mut below, count))
        });
        let buckets = Buckets::from_explicit_bounds(&bounds, &counts.collect::<Option<Vec<u64>>>()?).ok()?;
        Some(Amount {
            value: total,
            sum: self.sum?,
            buckets: (!buckets.is_empty()).then(|| Arc::new(buckets)),
        })
    }
}
