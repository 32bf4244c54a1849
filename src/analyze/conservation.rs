//! The conservation detector: what flowed into a stock, less what flowed out of it, is by how much the stock changed
//! (rules ANA-B1 to ANA-B5). One source posts all three, so if they do not add up, it loses or invents something.
//!
//! It works on merged intervals, by interval arithmetic, and cannot say which of the three is wrong. Invariant: it
//! remembers no more windows than its span holds, and two.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::sight::{Merged, Moment, Sighting};
use quorate_documents::{
    finding::{Interval, Symptom},
    policy::{Selector, Statistic},
    rules::Rules,
};
use quorate_knowledge::windows::merge::selects;
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// Which series must add up, and how exactly.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Books {
    pub(crate) inflow: Selector,
    pub(crate) outflow: Selector,
    pub(crate) stock: Selector,
    pub(crate) tolerance: Quantity,
    pub(crate) over: Millis,
}

/// The detector with its running state.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Conservation {
    books: Books,
    /// The windows of the span, oldest first; of the first, only the stock counts.
    points: Vec<Point>,
    /// Since when, in agreed time, it does not add up.
    since: Option<UnixMillis>,
}

/// What a window says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct Point {
    window: WindowIndex,
    /// What flowed in less what flowed out.
    net: Interval,
    stock: Interval,
    /// How many series each of the three terms had.
    series: [u32; 3],
}

impl Conservation {
    pub(crate) const fn new(books: Books) -> Self {
        Self { books, points: Vec::new(), since: None }
    }

    pub(crate) fn look(&mut self, moment: Moment, merged: &Merged) -> Option<Sighting> {
        let Books { inflow, outflow, stock, .. } = &self.books;
        let flows =
            [inflow, outflow].map(|selector| total(moment.rules, selector, Statistic::Increase, merged));
        let stock = total(moment.rules, stock, Statistic::Last, merged);
        let ([Some(inflow), Some(outflow)], Some(stock)) = (flows, stock) else {
            if flows.iter().chain([&stock]).any(Option::is_some) {
                self.begin_anew(); // ANA-B3
            }
            return None; // ANA-B2
        };
        let series = [inflow.series, outflow.series, stock.series];
        if self.points.last().is_some_and(|last| last.series != series) {
            self.begin_anew(); // ANA-B3
        }
        let net = less(inflow.sum, outflow.sum);
        self.points.push(Point { window: moment.window, net, stock: stock.sum, series });
        self.forget_before_the_span(moment);
        self.judge(moment)
    }

    /// As it was before the first window, and after one of which nothing is known (ANA-B3).
    pub(crate) fn begin_anew(&mut self) {
        self.points.clear();
        self.since = None;
    }

    /// ANA-B4: the span begins at the newest window that is old enough, or at the oldest there is.
    fn forget_before_the_span(&mut self, moment: Moment) {
        let now = moment.close();
        let over = self.books.over;
        let is_old = |point: &Point| now.since(point.window.close(moment.length)) >= over;
        let old = self.points.iter().take_while(|point| is_old(point)).count();
        self.points.drain(..old.saturating_sub(1));
    }

    /// ANA-B5.
    fn judge(&mut self, moment: Moment) -> Option<Sighting> {
        let (first, rest) = self.points.split_first()?;
        let last = rest.last()?;
        let flowed = rest.iter().fold(NOTHING, |sum, point| sum.plus(point.net));
        let missing = less(flowed, less(last.stock, first.stock));
        let tolerance = self.books.tolerance;
        let below = Quantity::ZERO.minus(tolerance);
        let symptom = if missing.low > tolerance || missing.high < below {
            Symptom::Threshold
        } else if missing.high > tolerance || missing.low < below {
            Symptom::Disputed
        } else {
            self.since = None;
            return None;
        };
        let since = *self.since.get_or_insert(moment.now);
        Some(Sighting { symptom, since, observed: Some(missing), against: tolerance })
    }
}

const NOTHING: Interval = Interval { low: Quantity::ZERO, median: Quantity::ZERO, high: Quantity::ZERO };

/// A term of the balance: how many series it has, and their sum.
#[derive(Clone, Copy)]
struct Term {
    series: u32,
    sum: Interval,
}

/// ANA-B1: `None` when no series has the statistic.
fn total(rules: Rules, selector: &Selector, statistic: Statistic, merged: &Merged) -> Option<Term> {
    let values = merged.iter().filter(|(key, _)| selects(rules, selector, key));
    let values = values.filter_map(|(_, statistics)| statistics.get(&statistic));
    let nothing = Term { series: 0, sum: NOTHING };
    let term = values.fold(nothing, |term, value| Term {
        series: term.series.saturating_add(1),
        sum: term.sum.plus(*value),
    });
    (term.series > 0).then_some(term)
}

/// All differences of a point of each.
const fn less(one: Interval, other: Interval) -> Interval {
    Interval {
        low: one.low.minus(other.high),
        median: one.median.minus(other.median),
        high: one.high.minus(other.low),
    }
}

#[cfg(test)]
mod tests;
