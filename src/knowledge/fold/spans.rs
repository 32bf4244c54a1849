//! Sums merged values over a sliding period, for policies with `over` (rules FOLD-R6 and FOLD-R7).
//!
//! Invariant: the error of a count never makes the policy's symptom more likely, and is at most the events of
//! one thirtieth of the period.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, VecDeque};

use crate::windows::{merge::Merged, snapshot::Finality};
use quorate_documents::{
    finding::Interval,
    genesis::Genesis,
    policy::{Condition, Policy, Side},
};
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// The number of buckets per period. It limits a count to 2 KiB of state, however long the period is.
const BUCKETS: u64 = 30;

const NOTHING: Interval = Interval { low: Quantity::ZERO, median: Quantity::ZERO, high: Quantity::ZERO };

/// The sliding event counts, by policy index. A policy has an entry once its series has had samples.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct Spans(BTreeMap<usize, Count>);

#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
struct Count {
    /// The buckets that contain events, oldest first.
    buckets: VecDeque<Bucket>,
    /// The start and end of the most recent range of event time in which no window was missed.
    seen: (UnixMillis, UnixMillis),
}

/// The sum of the events in the windows that closed from `first` to `last`.
#[derive(Clone, Debug, BorshSerialize, BorshDeserialize)]
struct Bucket {
    first: UnixMillis,
    last: UnixMillis,
    events: Interval,
}

impl Spans {
    /// Adds a window's value for the indicator at this index, and returns the sum over the policy's `over`
    /// period. For a policy without `over`, returns the value unchanged.
    pub(super) fn count(
        &mut self,
        genesis: &Genesis,
        place: usize,
        (window, finality): (WindowIndex, Finality),
        merged: Merged,
    ) -> Merged {
        let Some((over, side)) = genesis.policies.get(place).and_then(span_of) else { return merged };
        let events = match (finality, merged) {
            (Finality::Unconfirmed, _) | (_, Merged::Unknown) => return Merged::Unknown, // FOLD-R7
            (_, Merged::NoSamples) if !self.0.contains_key(&place) => return merged,     // FOLD-R6
            (_, Merged::NoSamples) => NOTHING,
            (_, Merged::Value(events)) => events,
        };
        let length = genesis.parameters.window;
        let (start, close) = (window.start(length), window.close(length));
        let is_bound = side == Side::Above && genesis.rules.partial_values_are_bounds();
        // A series had no events before its first sample, so the earlier windows do not count as a gap.
        let first = Count {
            seen: (UnixMillis::ZERO, if is_bound { start } else { UnixMillis::ZERO }),
            ..Count::default()
        };
        let Count { buckets, seen } = self.0.entry(place).or_insert(first);
        *seen = (if seen.1 >= start { seen.0 } else { start }, close);
        match buckets.back_mut() {
            _ if events == NOTHING => {}
            Some(bucket) if close.since(bucket.first).times(BUCKETS) < over => {
                (bucket.last, bucket.events) = (close, bucket.events.plus(events));
            }
            Some(_) | None => buckets.push_back(Bucket { first: close, last: close, events }),
        }
        buckets.retain(|bucket| match side {
            Side::Above => close.since(bucket.first) < over,
            Side::Below => close.since(bucket.last) < over,
        });
        let sum = buckets.iter().fold(NOTHING, |sum, bucket| sum.plus(bucket.events));
        // FOLD-R7.
        let has_gap = close.since(seen.0) < over;
        match side {
            Side::Below if has_gap => Merged::Unknown,
            Side::Above if has_gap && is_bound && seen.0 > UnixMillis::ZERO => Merged::Value(sum.or_more()),
            Side::Below | Side::Above => Merged::Value(sum),
        }
    }

    /// Returns the policies whose events were already acted on: some events precede the time that `until`
    /// returns for the policy, and too few have occurred since then to reach the threshold (FOLD-S6).
    pub(super) fn answered(
        &self,
        genesis: &Genesis,
        until: impl Fn(&Policy) -> Option<UnixMillis>,
    ) -> impl Iterator<Item = String> {
        self.0.iter().filter(|(_, count)| !count.buckets.is_empty()).filter_map(move |(place, count)| {
            let policy = genesis.policies.get(*place)?;
            let Condition::Threshold { side: Side::Above, enter, .. } = policy.condition else { return None };
            let until = until(policy)?.plus(genesis.parameters.window);
            let (old, new): (Vec<&Bucket>, Vec<&Bucket>) =
                count.buckets.iter().partition(|bucket| bucket.first < until);
            let events = new.iter().fold(NOTHING, |sum, bucket| sum.plus(bucket.events));
            (!old.is_empty() && events.low < enter).then(|| policy.name.clone())
        })
    }

    /// Keeps each count whose policy still has the same indicator, period and side, and drops the others
    /// (FOLD-F1).
    pub(super) fn change_policies(&mut self, before: &[Policy], genesis: &Genesis) {
        let moved = std::mem::take(&mut self.0).into_iter().filter_map(|(place, count)| {
            let old = before.get(place)?;
            let place = genesis.policy_place(&old.name)?;
            let new = &genesis.policies[place];
            (old.indicator == new.indicator && span_of(old) == span_of(new)).then_some((place, count))
        });
        self.0 = moved.collect();
    }

    /// Returns whether every count belongs to a policy with `over` and is within the bucket limit.
    pub(super) fn fits(&self, genesis: &Genesis) -> bool {
        self.0.iter().all(|(place, count)| {
            genesis.policies.get(*place).and_then(span_of).is_some()
                && count.buckets.len() as u64 <= BUCKETS + 1
        })
    }
}

fn span_of(policy: &Policy) -> Option<(Millis, Side)> {
    let Condition::Threshold { side, .. } = policy.condition else { return None };
    Some((policy.over?, side))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::{
        Condition, Finality, Genesis, Interval, Merged, Millis, Policy, Quantity, Side, Spans, WindowIndex,
    };
    use quorate_documents::{fixtures::finding_policy, genesis::Parameters, rules::Rules};

    fn value(events: i64) -> Merged {
        let point = Quantity::from_i64(events);
        Merged::Value(Interval { low: point, median: point, high: point })
    }

    /// Returns the count after each value in `merged`, for a period of `windows` windows.
    fn counts(side: Side, windows: u64, merged: impl IntoIterator<Item = Merged>) -> Vec<Merged> {
        let length = Millis::from_secs(10);
        let condition =
            Condition::Threshold { side, enter: Quantity::ONE, leave: Quantity::ONE, hold: Millis::ZERO };
        let genesis = Genesis {
            rules: Rules::NEWEST,
            parameters: Parameters::for_window(length),
            targets: Vec::new(),
            sources: Vec::new(),
            policies: vec![Policy { condition, over: Some(length.times(windows)), ..finding_policy("rare") }],
            instances: Default::default(),
        };
        let mut spans = Spans::default();
        let count = |(window, merged)| {
            let count = spans.count(&genesis, 0, (WindowIndex::new(window), Finality::Confirmed), merged);
            assert!(spans.fits(&genesis));
            count
        };
        (1000..).zip(merged).map(count).collect()
    }

    #[test]
    fn too_many_is_known_at_once_and_too_few_only_after_a_whole_span() {
        use Merged::{NoSamples, Unknown};
        let windows = [NoSamples, value(2), NoSamples, value(1), Unknown, NoSamples, NoSamples, NoSamples];
        let at_least = |events| Merged::Value(Interval::point(Quantity::from_i64(events)).or_more());
        let above = [NoSamples, value(2), value(2), value(3), Unknown, at_least(1), at_least(0), value(0)];
        let below = [NoSamples, Unknown, Unknown, value(3), Unknown, Unknown, Unknown, value(0)];
        assert_eq!(counts(Side::Above, 3, windows), above);
        assert_eq!(counts(Side::Below, 3, windows), below);
    }

    proptest! {
        #[test]
        fn a_count_errs_away_from_the_symptom_by_a_thirtieth_at_most(span in 1_usize..200, events in vec(0_i64..3, 300)) {
            for (side, fewest, most) in [(Side::Above, span - span / 30, span), (Side::Below, span, span + span / 30)] {
                let counts = counts(side, span as u64, events.iter().copied().map(value));
                for (now, count) in counts.into_iter().enumerate().skip(span) {
                    let exact = |windows| Quantity::from_i64(events[..=now].iter().rev().take(windows).sum());
                    let Merged::Value(count) = count else { panic!("the count must be known") };
                    prop_assert!((exact(fewest)..=exact(most)).contains(&count.median));
                }
            }
        }
    }
}
