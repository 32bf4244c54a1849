//! Passes verified documents from the API to consensus through two bounded queues, with a quota per signer
//! and a reply to each submission.
//!
//! This module verifies nothing. Invariant: every submission gets a reply: either the command is pending or
//! ordered, or it was not accepted.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{mpsc, mpsc::error::TrySendError, oneshot},
    time::Instant,
};

use super::{
    ApiError, RefusedDocuments, RejectionStage, SubmissionKind,
    pending::{PendingAdmission, PendingDocuments},
};
use quorate_consensus::{CommandClass, InputRejection};
use quorate_knowledge::log::command::ControlCommand;
use quorate_types::{KeyId, TargetId};

/// The capacity of each queue to the control task. When a queue is full, clients are asked to retry. The task
/// drains a queue in milliseconds, except while it replays the journal.
const QUEUE_CAPACITY: usize = 256;

/// How long a submission waits for a reply from consensus. Shorter than the request timeouts of agents and
/// the CLI.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The size of the largest operator request that is urgent. One key's pending requests then fill at most a quarter
/// of the urgent capacity, so padded requests signed with a stolen key cannot block stops or its suspension.
const MAX_URGENT_REQUEST_BYTES: usize = 16 * 1024;

/// The average interval between one proposer's requests, and how many may come at once. Refused proposals use no
/// budget, so this is what keeps a proposer from filling the log.
const PROPOSER_INTERVAL: Duration = Duration::from_secs(1);
const PROPOSER_BURST: u32 = 20;
/// The average interval between one key's lists for one pattern, and how many may come at once. An agent sends one
/// every 30 s, and a stolen key cannot fill the log with large ones.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
const LIST_BURST: u32 = 3;

/// For each sender, the time at which its whole burst is available again.
#[derive(Debug)]
struct Pace<K>(Mutex<BTreeMap<K, Instant>>);

impl<K: Ord> Pace<K> {
    fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::default()))
    }

    /// Returns whether `sender` is within its rate limit of one request per `interval`, with bursts of
    /// `burst`. An admitted request counts against the limit.
    fn admit(&self, sender: K, interval: Duration, burst: u32) -> bool {
        let now = Instant::now();
        let mut buckets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // This is a token bucket, stored as the time at which it is full again. Each request postpones that
        // time by `interval`. A full bucket needs no entry.
        buckets.retain(|_, refilled_at| *refilled_at > now);
        let refilled_at = buckets.entry(sender).or_insert(now);
        let refilled_at_if_empty = now + interval * burst;
        let is_admitted = *refilled_at < refilled_at_if_empty;
        if is_admitted {
            *refilled_at += interval;
        }
        is_admitted
    }
}

/// A command submitted for ordering, with its reply channel.
#[derive(Debug)]
pub struct CommandSubmission {
    /// The command to order.
    pub command: quorate_consensus::Command,
    /// The quota of the consensus queue that the command counts against.
    pub share: CommandClass,
    /// The channel for the reply, which is `Ok` if consensus has queued the command.
    pub answer: oneshot::Sender<Result<(), InputRejection>>,
}

/// The sending side of the submission queues, held by the API.
#[derive(Clone, Debug)]
pub struct Submitter {
    receipts: mpsc::Sender<CommandSubmission>,
    operator_requests: mpsc::Sender<CommandSubmission>,
    waiting: PendingDocuments,
    proposer_pace: Arc<Pace<KeyId>>,
    list_pace: Arc<Pace<(KeyId, TargetId)>>,
    refused: RefusedDocuments,
}

/// The receiving side of the submission queues, held by the control task.
#[derive(Debug)]
pub struct SubmissionReceiver {
    receipts: mpsc::Receiver<CommandSubmission>,
    operator_requests: mpsc::Receiver<CommandSubmission>,
}

/// Creates the submission queues. Documents rejected for lack of capacity are counted in `refused`.
#[must_use]
pub fn create_queues(refused: RefusedDocuments) -> (Submitter, SubmissionReceiver) {
    let (receipt_sender, receipts) = mpsc::channel(QUEUE_CAPACITY);
    let (request_sender, operator_requests) = mpsc::channel(QUEUE_CAPACITY);
    let submitter = Submitter {
        receipts: receipt_sender,
        operator_requests: request_sender,
        waiting: PendingDocuments::default(),
        proposer_pace: Pace::new(),
        list_pace: Pace::new(),
        refused,
    };
    (submitter, SubmissionReceiver { receipts, operator_requests })
}

impl SubmissionReceiver {
    /// Returns the next submission. Operator requests always have priority over receipts. Returns `None` once
    /// all senders are dropped. This method is cancel safe.
    pub async fn next(&mut self) -> Option<CommandSubmission> {
        tokio::select! {
            biased;
            Some(request) = self.operator_requests.recv() => Some(request),
            Some(receipt) = self.receipts.recv() => Some(receipt),
            else => None,
        }
    }
}

impl Submitter {
    /// Returns the set of pending documents. The task that applies blocks must notify it of ordered commands.
    #[must_use]
    pub const fn pending_documents(&self) -> &PendingDocuments {
        &self.waiting
    }

    pub(super) fn was_recently_committed(&self, command: &ControlCommand) -> bool {
        let encoded = command.clone().encode();
        quorate_consensus::Command::new(encoded.head, encoded.body)
            .is_ok_and(|command| self.waiting.is_ordered(&command.digest()))
    }

    /// Submits the command and waits until consensus has accepted it.
    ///
    /// # Errors
    /// Returns [`ApiError::Busy`] if the queue is full, [`ApiError::TooMany`] if the signer is at its quota,
    /// and [`ApiError::Stopping`] if the replica is shutting down.
    pub(super) async fn submit(
        &self,
        kind: SubmissionKind,
        signer: KeyId,
        command: ControlCommand,
    ) -> Result<(), ApiError> {
        self.submit_for_target(None, kind, signer, command).await
    }

    /// Submits a proposer's request. It has a rate limit of its own, and never uses the capacity reserved for stops.
    pub(super) async fn submit_for_proposer(
        &self,
        signer: KeyId,
        command: ControlCommand,
    ) -> Result<(), ApiError> {
        let kind = SubmissionKind::OperatorRequest;
        if !self.proposer_pace.admit(signer, PROPOSER_INTERVAL, PROPOSER_BURST) {
            self.refused.increment(kind, RejectionStage::Api, "signer_full");
            return Err(ApiError::TooMany("this proposer sends more than one request per second".to_owned()));
        }
        // The queue for receipts has the lower priority, so a proposer cannot delay operators.
        self.enqueue(&self.receipts, CommandClass::Ordinary, None, kind, signer, command).await
    }

    /// Submits an agent's list of a pattern's objects, under a separate rate limit. `pattern` is the
    /// pattern's name in the form of a target name.
    pub(super) async fn submit_object_list(
        &self,
        pattern: TargetId,
        signer: KeyId,
        command: ControlCommand,
    ) -> Result<(), ApiError> {
        let kind = SubmissionKind::Receipt;
        if !self.list_pace.admit((signer, pattern.clone()), LIST_INTERVAL, LIST_BURST) {
            self.refused.increment(kind, RejectionStage::Api, "signer_full");
            return Err(ApiError::TooMany(
                "this key sends more than one list for the pattern in 10 s".to_owned(),
            ));
        }
        self.submit_for_target(Some(pattern), kind, signer, command).await
    }

    /// Submits a command to consensus, through the queue for its kind: operators' requests and roots take
    /// precedence over receipts. If `target` is given, the signer's quota of pending commands applies
    /// separately to that target.
    pub(super) async fn submit_for_target(
        &self,
        target: Option<TargetId>,
        kind: SubmissionKind,
        signer: KeyId,
        command: ControlCommand,
    ) -> Result<(), ApiError> {
        let (queue, class) = match kind {
            SubmissionKind::Receipt => (&self.receipts, CommandClass::Ordinary),
            SubmissionKind::OperatorRequest | SubmissionKind::Root => {
                (&self.operator_requests, CommandClass::Urgent)
            }
        };
        self.enqueue(queue, class, target, kind, signer, command).await
    }

    /// Reserves a slot in the signer's quota, passes the command to the control task, and waits until
    /// consensus has accepted it. If that fails, the slot is released. A command that was recently committed
    /// returns `Ok` at once. `class` is the command's priority in consensus, which a large operator request
    /// loses.
    async fn enqueue(
        &self,
        queue: &mpsc::Sender<CommandSubmission>,
        class: CommandClass,
        target: Option<TargetId>,
        kind: SubmissionKind,
        signer: KeyId,
        command: ControlCommand,
    ) -> Result<(), ApiError> {
        let count_refusal = |reason, error| {
            self.refused.increment(kind, RejectionStage::Api, reason);
            error
        };
        // A change to thousands of targets must not use the capacity reserved for stop requests.
        let is_large = matches!(&command, ControlCommand::OperatorRequest { envelope } if envelope.len() > MAX_URGENT_REQUEST_BYTES);
        let class = if is_large { CommandClass::Ordinary } else { class };
        let encoded = command.encode();
        let command = quorate_consensus::Command::new(encoded.head, encoded.body)
            .map_err(|error| count_refusal("malformed", ApiError::TooLarge(error.to_string())))?;

        let digest = command.digest();
        let has_reserved_slot = match self.waiting.reserve((kind, signer), target, digest) {
            PendingAdmission::Entered => true,
            // A duplicate is passed on again to get its own reply, but the slot belongs to the first copy.
            PendingAdmission::Waits => false,
            PendingAdmission::Ordered => return Ok(()),
            PendingAdmission::Full(count) => {
                let why = format!(
                    "this key already has the maximum of {count} documents waiting to be ordered by \
                         consensus; retry once some are committed"
                );
                return Err(count_refusal("signer_full", ApiError::TooMany(why)));
            }
        };

        let (answer, answered) = oneshot::channel();
        if let Err(error) = queue.try_send(CommandSubmission { command, share: class, answer }) {
            if has_reserved_slot {
                self.waiting.release(&digest);
            }
            return Err(match error {
                TrySendError::Full(_) => count_refusal("queue_full", ApiError::Busy),
                TrySendError::Closed(_) => ApiError::Stopping,
            });
        }
        // Release the quota slot on any reply other than success. A separate task does that, so that it also
        // happens if the reply arrives after the timeout.
        let waiting = self.waiting.clone();
        let reply_task = tokio::spawn(async move {
            let answer = answered.await;
            let was_accepted = matches!(answer, Ok(Ok(())));
            if has_reserved_slot && !was_accepted {
                waiting.release(&digest);
            }
            answer
        });
        let Ok(task_result) = tokio::time::timeout(ANSWER_TIMEOUT, reply_task).await else {
            return Err(count_refusal("not_taken_in_time", ApiError::Busy));
        };
        // The task is cancelled, or the reply channel closes unanswered, when the replica stops.
        let Ok(Ok(reply)) = task_result else { return Err(ApiError::Stopping) };
        // Consensus refuses a command if its own queue is full.
        reply.map_err(|_| count_refusal("pending_full", ApiError::Busy))
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::{CommandSubmission, SubmissionReceiver, Submitter, create_queues};
    use crate::api::{ApiError, RefusedDocuments, SubmissionKind, pending::MAX_PENDING_PER_TARGET};
    use quorate_consensus::{CommandClass, InputRejection};
    use quorate_knowledge::log::command::ControlCommand;
    use quorate_types::{Digest, KeyId};

    fn receipt_command(number: usize) -> ControlCommand {
        ControlCommand::Receipt { envelope: number.to_le_bytes().to_vec() }
    }

    fn operator_command(number: usize) -> ControlCommand {
        ControlCommand::OperatorRequest { envelope: number.to_le_bytes().to_vec() }
    }

    fn test_key_id(number: usize) -> KeyId {
        Digest::of(&number.to_le_bytes())
    }

    fn rejection_counts(refused: &RefusedDocuments) -> Vec<(&'static str, u64)> {
        refused.counts().into_iter().map(|(_, _, why, count)| (why, count)).collect()
    }

    /// Simulates consensus accepting `count` submissions without ordering them.
    async fn accept_submissions(submissions: &mut SubmissionReceiver, count: usize) {
        for _ in 0..count {
            let CommandSubmission { answer, .. } = submissions.next().await.expect("a submission is queued");
            answer.send(Ok(())).expect("the submitter is waiting");
        }
    }

    async fn submit_many(
        submitter: &Submitter,
        submissions: &mut SubmissionReceiver,
        kind: SubmissionKind,
        signer: KeyId,
        numbers: std::ops::Range<usize>,
    ) -> Vec<Result<(), ApiError>> {
        let mut answers = Vec::new();
        for number in numbers {
            let command = match kind {
                SubmissionKind::Receipt => receipt_command(number),
                SubmissionKind::OperatorRequest | SubmissionKind::Root => operator_command(number),
            };
            tokio::select! {
                answer = submitter.submit(kind, signer, command) => answers.push(answer),
                () = async { loop { accept_submissions(submissions, 1).await } } => {}
            }
        }
        answers
    }

    #[tokio::test]
    async fn an_operator_request_overtakes_receipts_and_has_reserved_capacity() {
        let refused = RefusedDocuments::default();
        let (submitter, mut submissions) = create_queues(refused.clone());
        let mut flood = JoinSet::new();
        for number in 0..300 {
            let submitter = submitter.clone();
            flood.spawn(async move {
                submitter.submit(SubmissionKind::Receipt, test_key_id(number), receipt_command(number)).await
            });
        }
        while refused.counts().is_empty() || refused.counts()[0].3 < 44 {
            tokio::task::yield_now().await;
        }
        let submitted =
            submitter.submit(SubmissionKind::OperatorRequest, test_key_id(0), operator_command(0));
        let control = async {
            let CommandSubmission { share, answer, .. } =
                submissions.next().await.expect("a submission is queued");
            assert_eq!(share, CommandClass::Urgent, "the request is received before the receipts");
            answer.send(Ok(())).expect("the submitter is waiting");
            for _ in 0..256 {
                let next = submissions.next().await.expect("a submission is queued");
                assert_eq!(next.share, CommandClass::Ordinary);
                next.answer.send(Err(InputRejection::PendingFull)).expect("the submitter is waiting");
            }
        };
        let (submitted, ()) = tokio::join!(submitted, control);
        assert_eq!(submitted, Ok(()));
        let receipts = flood.join_all().await;
        assert!(receipts.iter().all(|answer| *answer == Err(ApiError::Busy)));
        assert_eq!(
            rejection_counts(&refused),
            [("pending_full", 256), ("queue_full", 44)],
            "rejections are counted"
        );
    }

    #[tokio::test]
    async fn a_submission_fails_if_the_control_task_does_not_receive_it() {
        let (submitter, submissions) = create_queues(RefusedDocuments::default());
        let unanswered = submitter.submit(SubmissionKind::Receipt, test_key_id(0), receipt_command(0)).await;
        assert_eq!(unanswered, Err(ApiError::Busy));
        drop(submissions);
        let gone =
            submitter.submit(SubmissionKind::OperatorRequest, test_key_id(0), operator_command(0)).await;
        assert_eq!(gone, Err(ApiError::Stopping));
    }

    #[tokio::test]
    async fn one_key_flooding_the_api_does_not_block_others() {
        for kind in [SubmissionKind::Receipt, SubmissionKind::OperatorRequest] {
            let refused = RefusedDocuments::default();
            let (submitter, mut submissions) = create_queues(refused.clone());
            let answers = submit_many(&submitter, &mut submissions, kind, test_key_id(0), 0..300).await;
            let taken = answers.iter().filter(|answer| answer.is_ok()).count();
            assert_eq!(taken, MAX_PENDING_PER_TARGET);
            assert!(answers[taken..].iter().all(|answer| matches!(answer, Err(ApiError::TooMany(_)))));
            assert_eq!(rejection_counts(&refused), [("signer_full", 300 - MAX_PENDING_PER_TARGET as u64)]);
            let others = submit_many(&submitter, &mut submissions, kind, test_key_id(1), 300..301).await;
            assert_eq!(others, [Ok(())]);
        }
    }

    #[tokio::test]
    async fn a_quota_slot_is_released_when_a_document_is_ordered_or_rejected() {
        let (submitter, mut submissions) = create_queues(RefusedDocuments::default());
        let kind = SubmissionKind::Receipt;
        let most = MAX_PENDING_PER_TARGET;
        let mut digests = Vec::new();
        for number in 0..most {
            let submitted = submitter.submit(kind, test_key_id(0), receipt_command(number));
            let control = async {
                let CommandSubmission { command, answer, .. } =
                    submissions.next().await.expect("a submission is queued");
                digests.push(command.digest());
                answer.send(Ok(())).expect("the submitter is waiting");
            };
            assert_eq!(tokio::join!(submitted, control).0, Ok(()));
        }
        // A duplicate of a pending document needs no second slot. A new document exceeds the quota.
        assert_eq!(submit_many(&submitter, &mut submissions, kind, test_key_id(0), 0..1).await, [Ok(())]);
        assert!(
            submit_many(&submitter, &mut submissions, kind, test_key_id(0), most..most + 1).await[0].is_err()
        );
        submitter.pending_documents().mark_ordered([digests[0]]);
        // A duplicate of an ordered document needs no slot.
        assert_eq!(submit_many(&submitter, &mut submissions, kind, test_key_id(0), 0..1).await, [Ok(())]);
        let rejected = submitter.submit(kind, test_key_id(0), receipt_command(most));
        let control = async {
            let next = submissions.next().await.expect("a submission is queued");
            next.answer.send(Err(InputRejection::PendingFull)).expect("the submitter is waiting");
        };
        assert_eq!(tokio::join!(rejected, control).0, Err(ApiError::Busy));
        let again = submit_many(&submitter, &mut submissions, kind, test_key_id(0), most..most + 2).await;
        assert_eq!((again[0].is_ok(), again[1].is_ok()), (true, false));
        // A state transferred from peers covers blocks that this replica never applied.
        submitter.pending_documents().clear();
        assert_eq!(
            submit_many(&submitter, &mut submissions, kind, test_key_id(0), most + 1..most + 2).await,
            [Ok(())]
        );
    }
}
