//! Measures how promptly windows close, for the list of problems. The control loop does not depend on this module.

use quorate_documents::{genesis::Parameters, policy::PolicyMode};
use quorate_knowledge::{fold::ReplicatedState, log::change::MergedWindow};
use quorate_types::{KeyId, Millis, UnixMillis, WindowIndex};

/// The number of windows after startup during which missing telemetry is not reported as a health problem.
/// Until then, the replica may not have seen all sources that its relays forward.
const WARM_UP_WINDOWS: u64 = 4;

/// Returns whether the target at `index` should have an agent, so that the lack of one is a health problem. A
/// target in shadow mode needs no agent, nor does one that an operator has stopped. The stop of a recovery is no
/// operator's, and the target must be read before it is resumed.
#[must_use]
pub fn needs_agent(state: &ReplicatedState, index: usize) -> bool {
    let Some(permit) = state.operator_state().target(index) else { return false };
    let is_stopped_by_operator = permit.stops().any(|(by, _)| by != KeyId::ZERO);
    let may_act = state.genesis().targets.get(index).is_some_and(|target| target.mode == PolicyMode::Act);
    may_act && !is_stopped_by_operator
}

/// A tracker of how promptly windows have closed, and whether they contained series, since the replica or its
/// epoch started.
#[derive(Clone, Copy, Debug, Default)]
pub struct WindowProgress {
    /// The first agreed time that was recorded, or zero if there is none yet.
    started_at: UnixMillis,
    /// The delay, in agreed time, between the end of the newest closed window and the moment it closed.
    closing_lag: Millis,
    without_series_since: Option<UnixMillis>,
}

impl WindowProgress {
    /// Records the agreed time. `agreed` is zero if there is no agreed time yet.
    pub fn record_time(&mut self, agreed: UnixMillis) {
        if self.started_at == UnixMillis::ZERO {
            self.started_at = agreed;
        }
    }

    /// Records the next closed window, and returns how late it closed.
    pub fn record_window(&mut self, closed: &MergedWindow, parameters: &Parameters) -> Millis {
        let since = self.without_series_since.unwrap_or(closed.closed_at);
        self.without_series_since = closed.series.is_empty().then_some(since);
        self.closing_lag = closed.closed_at.since(closed.window.end_time(parameters.window));
        self.closing_lag
    }

    /// Returns the first agreed time that was recorded, or zero.
    #[must_use]
    pub const fn started_at(&self) -> UnixMillis {
        self.started_at
    }

    /// Returns whether the replica has run long enough to assess its telemetry.
    #[must_use]
    pub fn is_past_warm_up(&self, agreed: UnixMillis, parameters: &Parameters) -> bool {
        self.started_at > UnixMillis::ZERO
            && agreed >= self.started_at.plus(parameters.window.times(WARM_UP_WINDOWS))
    }

    /// Returns how long after its end the `newest` closed window closed. If the next window is already
    /// overdue by over one window more than that, returns how overdue it is, so that a stall shows. `now`
    /// must come from the replica's own clock, because the cluster's agreed time stops without a quorum.
    #[must_use]
    pub fn window_lag(
        &self,
        newest: Option<WindowIndex>,
        now: UnixMillis,
        parameters: &Parameters,
    ) -> Millis {
        let Some(newest) = newest else { return self.closing_lag };
        let overdue = now.since(newest.next().end_time(parameters.window));
        let is_clearly_later = overdue > self.closing_lag.plus(parameters.window);
        if is_clearly_later { overdue } else { self.closing_lag }
    }

    /// Returns the time since which every closed window has been empty.
    #[must_use]
    pub const fn empty_windows_since(&self) -> Option<UnixMillis> {
        self.without_series_since
    }
}
