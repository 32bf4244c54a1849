//! Pages when a counter's first value may be a burst of events on which a policy should have acted.
//!
//! Such a value usually leaves the policy's period before a blind policy pages. Invariant: a policy that finds its symptom
//! anyway does not page here.

use std::collections::BTreeMap;

use super::{Fault, ProblemKind, Subject, policies::Review};
use crate::{
    DecisionRecorder,
    text::{escape_line, format_date},
};
use quorate_cycle::Cycle;
use quorate_documents::observation::SeriesKey;
use quorate_monitor::Catalog;
use quorate_types::UnixMillis;

#[derive(Debug, Default)]
pub(super) struct PossibleBursts {
    by_policy: BTreeMap<String, Burst>,
}

#[derive(Debug)]
struct Burst {
    at: UnixMillis,
    /// The start of the page. Until then, the next export may prove the symptom.
    pages_from: UnixMillis,
    /// The page, or `None` once it is not needed.
    fault: Option<Fault>,
}

impl PossibleBursts {
    /// Updates the pages for possible bursts. A new counter's large first value may be a burst of events on
    /// which a policy should have acted. This schedules a page for each policy that cannot rule that out,
    /// cancels the pages that are no longer needed (by clearing their `fault`), and drops the expired ones.
    pub(super) fn update(
        &mut self,
        recorder: &DecisionRecorder,
        cycle: &Cycle,
        catalog: Option<&Catalog>,
        review: Review<'_>,
    ) {
        let genesis = cycle.state().genesis();
        if let Some(catalog) = catalog {
            self.schedule_pages(recorder, cycle, catalog, review);
        }
        self.by_policy.retain(|policy, burst| {
            let Some(index) = genesis.policy_index(policy) else { return false };
            // The policy has found its symptom after all, or would not respond to it anyway.
            if cycle.symptom_start(index).is_some() || recorder.would_ignore_symptom(cycle, index) {
                burst.fault = None;
            } else if cycle.pending_symptom(index).is_some() && review.now < burst.pages_from {
                // The symptom may still be proven, so the page is postponed.
                burst.pages_from = review.now.plus(review.parameters.longest_hold);
            }
            // A burst has no recovery, so its page ends after a fixed time.
            let page_duration = review.page_after;
            review.now < burst.pages_from.plus(page_duration)
        });
    }

    /// Schedules a page for each policy whose condition a counter's large first value may have met.
    fn schedule_pages(
        &mut self,
        recorder: &DecisionRecorder,
        cycle: &Cycle,
        catalog: &Catalog,
        review: Review<'_>,
    ) {
        for (series, _, at) in catalog.large_first_values() {
            for policy in recorder.policies_undecided_by(cycle, series, Some(catalog)) {
                // Keep a page that is still needed, and never reopen a cancelled one for the same burst.
                let known = self.by_policy.get(policy);
                let has_page = known.is_some_and(|known| known.fault.is_some());
                let is_same_or_older_burst = known.is_some_and(|known| known.at >= *at);
                if has_page || is_same_or_older_burst {
                    continue;
                }
                let burst = Burst {
                    at: *at,
                    // Give the policy time to find its symptom first.
                    pages_from: review.now.plus(review.parameters.longest_hold),
                    fault: Some(page(policy, series, *at)),
                };
                self.by_policy.insert(policy.to_owned(), burst);
            }
        }
    }

    pub(super) fn due(&self, policy: &str, now: UnixMillis) -> Option<&Fault> {
        let burst = self.by_policy.get(policy)?;
        if now >= burst.pages_from { burst.fault.as_ref() } else { None }
    }
}

fn page(policy: &str, series: &SeriesKey, at: UnixMillis) -> Fault {
    let cause = format!(
        "{} appeared with a value that may be a burst of events or an old total",
        escape_line(&series.name)
    );
    let next = format!("check in the engine whether these events happened just before {}", format_date(at));
    Fault::new(ProblemKind::PolicyBlind, Subject::Policy(policy.to_owned()), cause).since(Some(at)).next(next)
}
