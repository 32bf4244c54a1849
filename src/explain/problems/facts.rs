//! The faults of windows and targets. A replica and the simulator collect these facts in different ways, and
//! evaluate them here.

use super::{Fault, ProblemKind, Subject};
use crate::text::{format_elapsed, format_time};
use quorate_documents::genesis::Parameters;
use quorate_types::{CycleNumber, Millis, TargetId, UnixMillis};

/// Returns how long the loop may go without progress. It covers three windows and a few changes of the leader.
#[must_use]
pub const fn progress_limit(parameters: &Parameters) -> Millis {
    parameters.window.times(3).plus(Millis::from_secs(30))
}

/// How promptly windows close, and whether they have series.
#[derive(Clone, Copy, Debug)]
pub struct WindowFacts {
    pub agreed_time: UnixMillis,
    /// How far the newest closed window lags behind the replica's clock.
    pub lag: Millis,
    /// The time since which all closed windows were empty.
    pub without_series_since: Option<UnixMillis>,
}

impl WindowFacts {
    /// Returns the faults for windows that close too late, and for windows that have long been empty.
    pub fn faults(self, parameters: &Parameters) -> impl Iterator<Item = Fault> + use<> {
        let stalled = (self.lag > progress_limit(parameters)).then(|| {
            Fault::new(ProblemKind::Stalled, Subject::Cluster, "windows close too late, or not at all")
                .details([format!("the newest window is {} old", format_elapsed(self.lag))])
        });
        // Exporters may send as rarely as once per `longest_hold`, so a shorter gap is normal.
        let is_long = |since: &UnixMillis| self.agreed_time.since(*since) >= parameters.longest_hold;
        let blind = self
            .without_series_since
            .filter(is_long)
            .map(|since| Fault::new(ProblemKind::NoTelemetry, Subject::Cluster, "").since(Some(since)));
        stalled.into_iter().chain(blind)
    }
}

/// What may keep plans from changing one target.
#[derive(Clone, Copy, Debug)]
pub struct TargetFacts<'a> {
    pub target: &'a TargetId,
    pub agent_silent_since: Option<UnixMillis>,
    pub unreadable_since: Option<UnixMillis>,
    pub contradicted_since: Option<UnixMillis>,
    /// The number of plans that were undone from outside, if that has stopped planning.
    pub undone_plans: Option<u32>,
    pub backoff_until: Option<UnixMillis>,
    /// The plan whose receipt is overdue, and when it was issued.
    pub overdue_plan: Option<(CycleNumber, UnixMillis)>,
    /// The newest error of the target's engine, as its agent reported it.
    pub engine_error: Option<&'a str>,
}

impl TargetFacts<'_> {
    /// Appends the target's faults to `faults`.
    pub fn add_faults(&self, faults: &mut Vec<Fault>) {
        let subject = || Subject::Target(self.target.to_string());
        let fault = |kind, cause: String| Fault::new(kind, subject(), cause);
        let unserved =
            || [ProblemKind::TargetUnreadable, ProblemKind::NoAgent].map(|kind| kind.about(subject()));
        let error = || self.engine_error.map(|error| format!("the agent reports: {error}"));
        // An agent is not counted as alive for a target that it cannot read.
        if let Some(since) = self.unreadable_since {
            let cause = "its agent cannot read its state".to_owned();
            faults.push(fault(ProblemKind::TargetUnreadable, cause).since(Some(since)).details(error()));
        } else if let Some(since) = self.agent_silent_since {
            faults.push(fault(ProblemKind::NoAgent, String::new()).since(Some(since)));
        }
        if let Some((seq, issued)) = self.overdue_plan {
            faults.push(
                fault(ProblemKind::NoReceipt, format!("plan {seq}"))
                    .since(Some(issued))
                    .caused_by(unserved()),
            );
        }
        // A contested target gets no plans at all, so its backoff would add nothing.
        if let Some(times) = self.undone_plans {
            faults.push(fault(
                ProblemKind::Contested,
                format!("something outside quorate undid {times} plans"),
            ));
        } else if let Some(until) = self.backoff_until {
            let cause =
                format!("its last plan was not applied, so it gets none until {}", format_time(until));
            faults.push(fault(ProblemKind::NotApplied, cause).details(error()).caused_by(unserved()));
        }
        if let Some(since) = self.contradicted_since {
            faults.push(fault(ProblemKind::Contradicted, "planning is paused".to_owned()).since(Some(since)));
        }
    }
}
