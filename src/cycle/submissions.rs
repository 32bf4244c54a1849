//! Certified plans on their way into the log: every replica that holds one submits it in its turn, until it is logged or too late.
//!
//! It logs nothing. Invariant: a replica submits a certificate at most once.

use crate::{Cycle, Output};
use quorate_consensus::certify::Subject;
use quorate_documents::{certified::Certified, plan::Plan};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{CycleNumber, Millis, TargetId, UnixMillis};

/// The turns lie this far apart, so that usually one replica submits.
const STAGGER: Millis = Millis::new(400);

/// And further by the time that each further plan of the cycle takes to be logged.
const STAGGER_PER_PLAN: Millis = Millis::new(1);

/// While more certificates wait, they are submitted together on the next tick: each block costs a head.
const MAX_SUBMITTED_SINGLY: usize = 16;

/// A cycle with more plans than that is submitted once no certificate has come for so long, which is more than a tick: logging would
/// take the processors from certifying, and need more blocks.
const LULL: Millis = Millis::new(300);

/// No certificate waits longer for that, so that a cycle too large to finish logs what it can.
const LONGEST_GATHERING: Millis = Millis::from_secs(2);

#[derive(Debug)]
pub(crate) struct Submission {
    target: TargetId,
    seq: CycleNumber,
    /// Until it is submitted: consensus keeps a command until it is committed.
    envelope: Option<Vec<u8>>,
    issued_at: UnixMillis,
    certified_at: UnixMillis,
    /// How long it takes until it is this replica's turn.
    wait: Millis,
}

impl Cycle {
    /// Plans that are logged, or older than their target's newest one, are not submitted any more.
    pub(crate) fn forget_logged(&mut self) {
        let state = &self.state;
        self.submissions.retain(|_, submission| !state.is_logged(&submission.target, submission.seq));
    }

    pub(crate) fn await_logging(&mut self, subject: Subject, envelope: Vec<u8>, certified: &Certified<Plan>) {
        let replicas = self.committee.size().replicas() as u64;
        let place = u64::from(self.me.place());
        let turn = (place + replicas - subject.number % replicas) % replicas;
        // However many plans there are, they delay the last turn by at most half of the time in which they can be logged.
        let longest =
            Millis::new(self.state.genesis().parameters.activation_limit.as_millis() / (2 * replicas));
        let longer = STAGGER_PER_PLAN.times(self.planned.saturating_sub(1) as u64).min(longest);
        let wait = STAGGER.plus(longer).times(turn);
        let Plan { target, seq, issued_at, .. } = certified.document();
        let submission = Submission {
            target: target.clone(),
            seq: *seq,
            envelope: Some(envelope),
            issued_at: *issued_at,
            certified_at: self.clock,
            wait,
        };
        self.last_certified = (*seq, self.clock);
        self.submissions.insert(subject, submission);
        if self.submissions.len() > self.collector.room() {
            self.submissions.pop_first();
        }
        if self.submissions.len() <= MAX_SUBMITTED_SINGLY {
            self.submit_due();
        }
    }

    pub(crate) fn submit_due(&mut self) {
        let limit = self.state.genesis().parameters.activation_limit;
        let agreed = self.state.now().unwrap_or_default();
        self.submissions.retain(|_, submission| agreed <= submission.issued_at.plus(limit));
        // While a cycle's certificates are still being made here, the replica whose turn it is may be just as busy. Copies would slow all down.
        let ((cycle, last), now) = (self.last_certified, self.clock);
        let is_gathering = self.planned > MAX_SUBMITTED_SINGLY && now.since(last) < LULL;
        let due = self.submissions.values_mut().filter(|submission| {
            let since = if submission.seq == cycle { last } else { submission.certified_at };
            since.plus(submission.wait) <= now
                && (!is_gathering || now.since(submission.certified_at) >= LONGEST_GATHERING)
        });
        for envelope in due.filter_map(|submission| submission.envelope.take()) {
            self.outputs.push_back(Output::Submit(ControlCommand::Certified { envelope }.encode()));
        }
    }
}
