//! Turns the errors of `quorate up`, which polls Prefect or Dagster for a replica, into a fault.
//!
//! Invariant: the fault needs no sample, so it also covers a series that has never arrived.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use super::{Fault, ProblemKind, SETTLING_TIME, Subject};
use crate::text::escape_line;
use quorate_documents::genesis::Genesis;
use quorate_types::{Millis, UnixMillis};

/// The age from which a failure is that of a poller that no longer runs. A poll can wait for several timeouts.
const MAX_AGE: Millis = Millis::from_secs(15 * 60);
/// The number of errors that are shown. Each work pool can have its own.
const MAX_ERRORS: usize = 5;

/// What went wrong in the newest poll.
#[derive(Debug, Serialize, Deserialize)]
pub struct PollFailure {
    pub at: UnixMillis,
    pub source: String,
    /// The metrics that lack some or all of their series.
    pub metrics: BTreeSet<String>,
    pub errors: Vec<String>,
}

impl PollFailure {
    /// Returns the fault of `replica`, unless the failure is out of date.
    #[must_use]
    pub fn fault(&self, replica: &str, genesis: &Genesis, now: UnixMillis) -> Option<Fault> {
        if now.since(self.at) > MAX_AGE {
            return None;
        }
        let affected_policies = genesis.policies.iter().filter(|policy| {
            policy.selectors().iter().any(|selector| {
                let may_read_source =
                    selector.source.as_ref().is_none_or(|source| source.as_str() == self.source);
                may_read_source && self.metrics.contains(&selector.name)
            })
        });
        let consequences = Vec::from_iter(affected_policies.flat_map(|policy| {
            [ProblemKind::PolicyBlind, ProblemKind::NoData]
                .map(|kind| kind.about(Subject::Policy(policy.name.clone())))
        }));
        let cause = match self.metrics.first() {
            Some(metric) if self.metrics.len() == 1 => format!("the metric {metric} is missing"),
            Some(_) | None => format!("{} metrics of {} are missing", self.metrics.len(), self.source),
        };
        let fault = Fault::new(ProblemKind::PollFailing, Subject::Replica(replica.to_owned()), cause)
            .details(self.errors.iter().take(MAX_ERRORS).map(|error| escape_line(error).into_owned()))
            .shown_after(SETTLING_TIME)
            // The failure pages only if a policy reads one of the missing metrics.
            .paging_only_if(!consequences.is_empty())
            // An engine that is down is one incident.
            .caused_by([ProblemKind::SourceSilent.about(Subject::Source(self.source.clone()))]);
        Some(fault.causing(consequences))
    }
}
