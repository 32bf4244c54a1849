//! Compares the state that an agent reports for its target with the series that measure that state (rules
//! FOLD-D1 to FOLD-D4).
//!
//! Invariant: a claim is contradicted only by windows that closed after it was logged.
//!
//! # Checking an agent's claim against the metrics
//!
//! - **FOLD-D1** A target of kind pool or number can name series whose newest values add up to its slot count
//!   or number. The *claim* is the newest receipt that reports the target's state. A confirmed window in
//!   which each of these series has samples *disputes* the claim if the claimed value is outside the interval
//!   of the sum. Series that are named without a source are used only if enough reports missed no samples
//!   (MERGE-2, MERGE-9).
//! - **FOLD-D2** A dispute ends with a window that has these series and agrees with the claim, or with a
//!   receipt that reports a different state. Any other window leaves the dispute unchanged, and so does a
//!   receipt that reports the same state again.
//! - **FOLD-D3** A claim is *contradicted* when it has been disputed for at least the target's cooldown and
//!   at least the longest hold of a reading, measured between window ends. By then the series would have
//!   caught up.
//! - **FOLD-D4** A contradicted claim produces a finding in every window while it lasts, and the snapshot
//!   marks the target. No plan is based on such a claim.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use crate::{
    log::change::MergedWindow,
    windows::{
        merge::has_enough_reports,
        selection::SeriesLookup,
        snapshot::{Contradiction, Finality},
    },
};
use quorate_documents::{
    finding::{ContradictedClaim, Finding, Interval, Symptom},
    genesis::Parameters,
    observation::MissedSamples,
    plan::DesiredState,
    policy::{Selector, Statistic, Target},
};
use quorate_types::{CommitteeSize, CycleNumber, Digest, Quantity, UnixMillis};

/// The newest receipt in which an agent reported its target's state. That state is checked against the
/// target's metrics.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct AgentReportedState {
    /// The sequence number of the plan that the receipt is for.
    seq: CycleNumber,
    /// The SHA-256 digest of the receipt's body.
    receipt: Digest,
    dispute: Option<StateMismatchStart>,
}

/// The start of an unbroken run of windows in which the metrics disagree with the target state that an agent
/// reported.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
struct StateMismatchStart {
    /// The end of the first window in which the metrics disagreed with the target state that the agent
    /// reported.
    from: UnixMillis,
    /// The agreed time at which the cluster closed the first window whose metrics disagreed with the target
    /// state that the agent reported.
    since: UnixMillis,
}

impl AgentReportedState {
    pub(super) const fn new(seq: CycleNumber, receipt: Digest) -> Self {
        Self { seq, receipt, dispute: None }
    }

    /// Returns a copy that refers to a newer receipt with the same target state. If the metrics disagree with
    /// that state, the disagreement stays recorded (FOLD-D2).
    pub(super) const fn with_newer_receipt(self, seq: CycleNumber, receipt: Digest) -> Self {
        Self { seq, receipt, dispute: self.dispute }
    }

    /// Clears any recorded disagreement between the metrics and the agent's reported state, after an operator
    /// has resumed the target (FOLD-E6).
    pub(super) const fn clear_mismatch(&mut self) {
        self.dispute = None;
    }

    /// Compares the target `state` that the agent reported with `measured`, this window's value of the metric
    /// that measures that state. Returns the details of the mismatch if the two have disagreed for long
    /// enough. If there is nothing to compare, returns the previous result, `previous`.
    pub(super) fn compare_with_metrics(
        &mut self,
        state: DesiredState,
        previous: Option<Contradiction>,
        measured: Option<Interval>,
        target: &Target,
        closed: &MergedWindow,
        parameters: &Parameters,
    ) -> Option<Contradiction> {
        let (Some(measured), Some(reported_amount)) = (measured, state.numeric_value()) else {
            return previous; // FOLD-D2
        };
        let claimed = Quantity::from_u64(u64::from(reported_amount));
        if measured.low <= claimed && claimed <= measured.high {
            self.dispute = None; // FOLD-D2: the metrics agree with the claim.
            return None;
        }
        let window_end = closed.window.end_time(parameters.window);
        // A mismatch that is already recorded keeps its start.
        let new_dispute = StateMismatchStart { from: window_end, since: closed.closed_at };
        let dispute = *self.dispute.get_or_insert(new_dispute);
        // FOLD-D3: metrics lag behind a change, so tolerate a mismatch for the target's cooldown or for as
        // long as an old sample stays valid (`longest_hold`), whichever is longer.
        let tolerated = target.cooldown.max(parameters.longest_hold);
        if window_end.since(dispute.from) < tolerated {
            return None;
        }
        Some(Contradiction { receipt: self.receipt, seen: measured, since: dispute.since })
    }

    /// Builds the finding that the metrics contradict the target state that an agent reported (FOLD-D4).
    pub(super) fn build_mismatch_finding(
        &self,
        contradiction: &Contradiction,
        state: DesiredState,
        target: &Target,
        closed: &MergedWindow,
    ) -> Finding {
        let names: Vec<&str> = target.seen.iter().map(|selector| selector.name.as_str()).collect();
        Finding {
            policy: None,
            claim: Some(Box::new(ContradictedClaim {
                target: target.id.clone(),
                seq: self.seq,
                receipt: contradiction.receipt,
                series: names.join(" + "),
            })),
            symptom: Symptom::Contradicted,
            window: closed.window,
            since: contradiction.since,
            observed: Some(contradiction.seen),
            against: state.numeric_value().map(|amount| Quantity::from_u64(u64::from(amount))),
        }
    }
}

/// Returns the sum of the newest values of the series that measure a target's state, or `None` if this
/// window's reports do not determine that sum (FOLD-D1).
pub(super) fn observed_sum(
    selectors: &[Selector],
    series: &SeriesLookup<'_, BTreeMap<Statistic, Interval>>,
    closed: &MergedWindow,
    size: CommitteeSize,
) -> Option<Interval> {
    // A window without a quorum of reports is too weak a basis to contradict an agent.
    match closed.finality {
        Finality::Confirmed => {}
        Finality::Unconfirmed => return None,
    }
    let complete_reports = closed.reporters.iter().filter(|(_, missed)| *missed == MissedSamples::Nothing);
    let has_enough_complete = has_enough_reports(size, complete_reports.count());
    let sum_of_last_values = |selector: &Selector| {
        // MERGE-9: a selector without a source needs reports that missed no samples at all.
        if selector.source.is_none() && !has_enough_complete {
            return None;
        }
        let values = series
            .matching_values(selector)
            .filter_map(|statistics| statistics.get(&Statistic::Last).copied());
        values.reduce(Interval::plus)
    };
    let terms: Option<Vec<Interval>> = selectors.iter().map(sum_of_last_values).collect();
    terms?.into_iter().reduce(Interval::plus)
}
