//! The conservation detector: checks that inflow minus outflow equals the change in a stock, such as a
//! queue's length (rules ANA-B1 to ANA-B5). One source reports all three, so an imbalance means that the
//! source loses or invents something.
//!
//! The detector applies interval arithmetic to the merged intervals and cannot determine which of the three
//! terms is wrong. Invariant: it stores at most the windows in its period plus two.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::detector_io::{DetectedSymptom, MergedWindowSeries, WindowContext};
use quorate_documents::{
    finding::{Interval, Symptom},
    policy::{Selector, Statistic},
    rules::Rules,
};
use quorate_knowledge::windows::merge::selector_matches;
use quorate_types::{Millis, Quantity, UnixMillis, WindowIndex};

/// The settings of a check that inflow minus outflow equals the change in a stock, such as a backlog: the
/// three series, the tolerance and the period to check.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct BalanceSettings {
    pub(crate) inflow: Selector,
    pub(crate) outflow: Selector,
    pub(crate) stock: Selector,
    pub(crate) tolerance: Quantity,
    pub(crate) over: Millis,
}

/// The recent flows and stock levels of a policy that checks their balance.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct ConservationDetector {
    settings: BalanceSettings,
    /// The windows in the checked period, oldest first. The first window supplies only the initial stock
    /// level (such as a backlog); its inflow and outflow are not counted.
    windows: Vec<WindowBalance>,
    /// The agreed time since which inflow minus outflow has differed from the change in the stock (such as a
    /// backlog).
    since: Option<UnixMillis>,
}

/// The net flow and the stock (the amount held, such as a backlog) in one window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct WindowBalance {
    window: WindowIndex,
    /// Inflow minus outflow.
    net: Interval,
    stock: Interval,
    /// The number of series summed for the inflow, the outflow and the stock.
    series: [u32; 3],
}

impl ConservationDetector {
    pub(crate) const fn new(settings: BalanceSettings) -> Self {
        Self { settings, windows: Vec::new(), since: None }
    }

    /// Records one window's inflow, outflow and stock, and returns a symptom if they do not balance.
    pub(crate) fn observe(
        &mut self,
        moment: WindowContext,
        merged: &MergedWindowSeries,
    ) -> Option<DetectedSymptom> {
        let BalanceSettings { inflow, outflow, stock, .. } = &self.settings;
        let inflow = sum_selected_series(moment.rules, inflow, Statistic::Increase, merged);
        let outflow = sum_selected_series(moment.rules, outflow, Statistic::Increase, merged);
        let stock = sum_selected_series(moment.rules, stock, Statistic::Last, merged);
        let terms = [inflow, outflow, stock];
        let [Some(inflow), Some(outflow), Some(stock)] = terms else {
            if terms.iter().any(Option::is_some) {
                self.reset(); // ANA-B3: only some terms have series, so a flow may have been missed.
            }
            // ANA-B2: skip the window, because its flows will appear in the next export. From rules 4 on, the
            // previous result is repeated for up to `over`, so that a finding lasts between exports.
            let last_recorded = self.windows.last()?;
            let age = moment.window_end().since(last_recorded.window.end_time(moment.length));
            let is_current = moment.rules.tracks_senders() && age < self.settings.over;
            return if is_current { self.check_balance(moment) } else { None };
        };
        // The number of series that were summed for each term.
        let series = [inflow.series, outflow.series, stock.series];
        if self.windows.last().is_some_and(|last| last.series != series) {
            self.reset(); // ANA-B3: the number of series changed, so a flow may have been missed.
        }
        let net = subtract(inflow.sum, outflow.sum);
        self.windows.push(WindowBalance { window: moment.window, net, stock: stock.sum, series });
        self.drop_old_windows(moment);
        self.check_balance(moment)
    }

    /// Resets the detector to its initial state. Also called after a window whose data is missing or
    /// unreliable (ANA-B3).
    pub(crate) fn reset(&mut self) {
        self.windows.clear();
        self.since = None;
    }

    /// Drops the stored windows that precede the period to check. That period starts at the newest window
    /// whose age is at least the `over` setting. If no window is that old, all are kept (ANA-B4).
    fn drop_old_windows(&mut self, moment: WindowContext) {
        let now = moment.window_end();
        let over = self.settings.over;
        let is_old = |point: &WindowBalance| now.since(point.window.end_time(moment.length)) >= over;
        let old = self.windows.iter().take_while(|point| is_old(point)).count();
        self.windows.drain(..old.saturating_sub(1));
    }

    /// Returns a symptom if, over the checked period, inflow minus outflow differs from the change in the
    /// stock (such as a backlog) by more than the tolerance (ANA-B5).
    ///
    /// For example, 100 jobs entered a queue and 70 left it, but its length grew by only 10. The shortfall is
    /// 20.
    fn check_balance(&mut self, moment: WindowContext) -> Option<DetectedSymptom> {
        // The first window supplies only the starting stock, which already includes that window's flows.
        let (first, rest) = self.windows.split_first()?;
        let last = rest.last()?;
        let net_flow = rest.iter().fold(ZERO_INTERVAL, |sum, window| sum.plus(window.net));
        // The shortfall is what flowed in but is not in the stock. A negative one is a surplus.
        let shortfall = subtract(net_flow, subtract(last.stock, first.stock));
        let tolerance = self.settings.tolerance;
        let negative_tolerance = Quantity::ZERO.minus(tolerance);
        // The imbalance is proven if the whole range exceeds the tolerance, and disputed if only a part does.
        let symptom = if shortfall.low > tolerance || shortfall.high < negative_tolerance {
            Symptom::Threshold
        } else if shortfall.high > tolerance || shortfall.low < negative_tolerance {
            Symptom::Disputed
        } else {
            self.since = None;
            return None;
        };
        let since = *self.since.get_or_insert(moment.now);
        Some(DetectedSymptom { symptom, since, observed: Some(shortfall), against: tolerance })
    }
}

const ZERO_INTERVAL: Interval =
    Interval { low: Quantity::ZERO, median: Quantity::ZERO, high: Quantity::ZERO };

/// One term of the balance equation (inflow, outflow or stock): the number of its series and their sum.
#[derive(Clone, Copy)]
struct BalanceTerm {
    series: u32,
    sum: Interval,
}

/// Sums the statistic over the selected series, or returns `None` if no series has it (ANA-B1).
fn sum_selected_series(
    rules: Rules,
    selector: &Selector,
    statistic: Statistic,
    merged: &MergedWindowSeries,
) -> Option<BalanceTerm> {
    let values = merged.iter().filter(|(key, _)| selector_matches(rules, selector, key));
    let values = values.filter_map(|(_, statistics)| statistics.get(&statistic));
    let nothing = BalanceTerm { series: 0, sum: ZERO_INTERVAL };
    let term = values.fold(nothing, |term, value| BalanceTerm {
        series: term.series.saturating_add(1),
        sum: term.sum.plus(*value),
    });
    (term.series > 0).then_some(term)
}

/// Subtracts the interval `other` from `one`. The result contains every difference between a value in `one`
/// and a value in `other`.
const fn subtract(one: Interval, other: Interval) -> Interval {
    Interval {
        low: one.low.minus(other.high),
        median: one.median.minus(other.median),
        high: one.high.minus(other.low),
    }
}

#[cfg(test)]
mod tests;
