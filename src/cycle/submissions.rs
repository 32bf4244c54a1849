//! Submits certified plans to consensus. The replicas that hold a certificate take turns submitting it until
//! the plan is logged or its deadline passes.
//!
//! This module does not log plans itself. Invariant: a replica submits each certificate at most once.

use crate::{Cycle, CycleOutput};
use quorate_consensus::certify::EndorsementSubject;
use quorate_documents::{certified::Certified, plan::Plan};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{CycleNumber, Millis, TargetId, UnixMillis};

/// The base delay between replicas that submit the same certified plan to consensus. Each waits this much
/// longer than the previous one, so usually only the first has to submit it.
const BASE_SUBMISSION_DELAY: Millis = Millis::new(400);

/// The amount added to `BASE_SUBMISSION_DELAY`, the delay between replicas that submit the same certified
/// plan, for each additional plan in the control cycle. It is the time that logging one plan takes.
const SUBMISSION_DELAY_PER_PLAN: Millis = Millis::new(1);

/// The maximum number of waiting certified plans that are submitted to consensus one by one. If more are
/// waiting, the next call of [`Cycle::run_periodic_work`] submits them together, because every block that
/// logs a plan requires signing a new head.
const MAX_UNBATCHED_PLANS: usize = 16;

/// The debounce delay for a control cycle with more than `MAX_UNBATCHED_PLANS` plans. Its certified plans are
/// submitted together once no further plan has been certified for this long. The delay is longer than the
/// interval between calls of [`Cycle::run_periodic_work`]. Submitting earlier would need more blocks, and
/// take CPU time away from certifying the remaining plans.
const BATCH_QUIET_PERIOD: Millis = Millis::new(300);

/// The maximum time that a certified plan waits to be submitted in a batch (see `BATCH_QUIET_PERIOD`). If a
/// control cycle has too many plans to certify in time, those that were certified are still logged.
const MAX_BATCH_DELAY: Millis = Millis::from_secs(2);

/// A certified plan that is not logged yet.
#[derive(Debug)]
pub(crate) struct PlanSubmission {
    target: TargetId,
    seq: CycleNumber,
    /// The certified plan's envelope, or `None` once it has been submitted to consensus, which keeps it until
    /// it is committed.
    envelope: Option<Vec<u8>>,
    issued_at: UnixMillis,
    /// When this replica completed the certificate, by its own clock.
    certified_at: UnixMillis,
    /// How long this replica waits before it submits the certified plan. Replicas wait for different times,
    /// so that usually only one submits it.
    wait: Millis,
}

impl Cycle {
    /// Drops the pending submissions of plans that are already logged or are older than their target's newest
    /// plan.
    pub(crate) fn drop_logged_submissions(&mut self) {
        let state = &self.state;
        self.submissions.retain(|_, submission| !state.is_plan_logged(&submission.target, submission.seq));
    }

    /// Queues a certified plan for submission to consensus. Replicas take turns, so that usually only one
    /// submits it.
    pub(crate) fn schedule_submission(
        &mut self,
        subject: EndorsementSubject,
        envelope: Vec<u8>,
        certified: &Certified<Plan>,
    ) {
        let replicas = self.committee.size().replicas() as u64;
        let index = u64::from(self.me.as_u16());
        // The replica that submits first rotates with the cycle number. The others follow in index order.
        let first_submitter = subject.number % replicas;
        let replicas_ahead = (index + replicas - first_submitter) % replicas;
        // Each turn is longer if there are many plans. Together, those extra delays take at most half of the
        // time that is allowed for logging a plan.
        let logging_limit = self.state.genesis().parameters.activation_limit;
        let max_extra_delay = Millis::new(logging_limit.as_millis() / (2 * replicas));
        let other_plans = self.newest_plans.len().saturating_sub(1) as u64;
        let extra_delay = SUBMISSION_DELAY_PER_PLAN.times(other_plans).min(max_extra_delay);
        let turn_length = BASE_SUBMISSION_DELAY.plus(extra_delay);
        let wait = turn_length.times(replicas_ahead);
        let Plan { target, seq, issued_at, .. } = certified.document();
        let submission = PlanSubmission {
            target: target.clone(),
            seq: *seq,
            envelope: Some(envelope),
            issued_at: *issued_at,
            certified_at: self.clock,
            wait,
        };
        self.last_certified = (*seq, self.clock);
        self.submissions.insert(subject, submission);
        // Bound the queue by dropping the oldest plan.
        if self.submissions.len() > self.collector.capacity() {
            self.submissions.pop_first();
        }
        // Submit a few plans at once. A larger number waits for the next tick and goes together, because each
        // block with a plan costs a new head.
        if self.submissions.len() <= MAX_UNBATCHED_PLANS {
            self.submit_due_certificates();
        }
    }

    /// Submits the certified plans for which this replica's turn has come, and drops those that are too old
    /// to be logged.
    pub(crate) fn submit_due_certificates(&mut self) {
        let limit = self.state.genesis().parameters.activation_limit;
        let agreed = self.state.now().unwrap_or_default();
        self.submissions.retain(|_, submission| agreed <= submission.issued_at.plus(limit));
        // For the newest cycle, the wait starts at that cycle's last certificate, not at each plan's own.
        // While this replica is still collecting signatures, the replica whose turn it is probably is too.
        // Stepping in then would only cause duplicate submissions, which slow every replica down.
        let (last_cycle, last_certified_at) = self.last_certified;
        let now = self.clock;
        // While a large cycle's certificates keep arriving, they wait so that they can share a block.
        let is_collecting_batch = self.newest_plans.len() > MAX_UNBATCHED_PLANS
            && now.since(last_certified_at) < BATCH_QUIET_PERIOD;
        for submission in self.submissions.values_mut() {
            let wait_start =
                if submission.seq == last_cycle { last_certified_at } else { submission.certified_at };
            let is_own_turn = wait_start.plus(submission.wait) <= now;
            let waits_for_batch = is_collecting_batch && now.since(submission.certified_at) < MAX_BATCH_DELAY;
            // Taking the envelope ensures that a plan is submitted only once.
            if is_own_turn
                && !waits_for_batch
                && let Some(envelope) = submission.envelope.take()
            {
                self.outputs.push_back(CycleOutput::Submit(ControlCommand::Certified { envelope }.encode()));
            }
        }
    }
}
