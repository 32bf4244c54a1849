//! Generates the commands that operators and agents submit: stops, resumes, key bindings, and receipts for
//! logged plans.
//!
//! This module checks nothing. Invariant: each operator and each agent signs with increasing counters, and
//! anything that it signed can be replayed at any replica at any later time.

use std::collections::BTreeMap;

use crate::{
    rng::{Cause, Stream},
    telemetry::{POLICY_LIST_COUNT, TARGET_NAMES, owner_name, policy_list_variant},
};
use quorate_consensus::Command;
use quorate_documents::{
    plan::Plan,
    receipt::{RECEIPT_TYPE, Receipt, ReceiptOutcome, Refusal},
    root::{Operator, Operators},
};
use quorate_knowledge::{
    conduct::{ConductSettings, Motion},
    log::command::{ControlCommand, EncodedCommand},
    operator_request::{
        AllTargets, OperatorAction, OperatorRequest, StopMode, TargetSelection, policy_list::PolicyList,
    },
};
use quorate_types::{
    Committee, Digest, Envelope, KeyId, Millis, ReplicaIndex, SecretKey, TargetId, UnixMillis, encode_pae,
};

/// The number of operators. The last two act for the same owner.
pub const OPERATOR_COUNT: u8 = 3;

/// The number of owners whose operators must sign a policy change. Here that is every owner.
pub const OWNERS_NEEDED: usize = 2;

/// The number of keys that an agent may use for one target. The first key is defined in the genesis.
const KEYS_PER_AGENT: u8 = 4;

/// A submission of an operator request, or a replay, at a scheduled time.
#[derive(Clone, Debug)]
pub struct ScheduledRequest {
    /// The time of the submission, in milliseconds.
    pub at_ms: u64,
    /// The replicas that receive the submission. All receive the same bytes.
    pub at: Vec<ReplicaIndex>,
    /// The request or replay to submit.
    pub what: RequestKind,
}

/// The content of a scheduled submission: a new operator request or a replay.
#[derive(Clone, Debug)]
pub enum RequestKind {
    /// A new request that an operator signs.
    Request {
        /// The index of the signing operator.
        by: u8,
        /// The requested action.
        request: OperatorAction,
        /// The time until the request expires.
        lasts: Millis,
        /// For a resume request, an operator whose stop requests the signer has not seen.
        overlooks: Option<u8>,
    },
    /// A replay of an earlier request or receipt. The value is its index, modulo the number signed so far.
    Again(u64),
}

/// Returns the key of the operator with this index.
#[must_use]
pub fn operator_key(index: u8) -> SecretKey {
    SecretKey::from_seed(&[200 + index; 32])
}

/// Returns the owner for which an operator acts.
#[must_use]
pub fn owner_of_operator(index: u8) -> String {
    owner_name(usize::from(index.min(1)))
}

/// Returns the name of the operator with this index.
#[must_use]
pub fn operator_name(index: u8) -> String {
    format!("operator-{index}")
}

/// Curve points that are invalid as keys: points of order 1, 4 and 8, and non-canonical encodings of the
/// points of order 1 and 4.
pub const INVALID_KEYS_HEX: [&str; 5] = [
    "0100000000000000000000000000000000000000000000000000000000000000",
    "0000000000000000000000000000000000000000000000000000000000000000",
    "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
    "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
];

/// Returns a random key that every replica must reject.
#[must_use]
pub fn bad_key(stream: &mut Stream) -> Digest {
    INVALID_KEYS_HEX[stream.index(INVALID_KEYS_HEX.len())].parse().expect("it is hexadecimal")
}

/// Returns whether the key may be bound to a target.
#[must_use]
pub fn is_valid_agent_key(key: Digest) -> bool {
    INVALID_KEYS_HEX.iter().all(|bad| bad.parse() != Ok(key))
}

/// Schedules the requests with which operators of both owners vote at `at_ms` for a proposal about replica
/// conduct, such as a quarantine.
#[must_use]
pub fn schedule_conduct_vote(
    motion: &Motion,
    at_ms: u64,
    everybody: &[ReplicaIndex],
) -> [ScheduledRequest; 2] {
    [0, 1].map(|by| {
        let request = OperatorAction::Conduct { motion: motion.clone() };
        let what = RequestKind::Request { by, request, lasts: Millis::from_secs(3_600), overlooks: None };
        ScheduledRequest { at_ms, at: everybody.to_vec(), what }
    })
}

/// Schedules an operator vote at the start of a run that enables conduct responses (penalties for
/// misbehaviour), with quarantines short enough to end within the run.
#[must_use]
pub fn enable_conduct_penalties(everybody: &[ReplicaIndex]) -> [ScheduledRequest; 2] {
    let settings = ConductSettings {
        respond: true,
        quarantine_ms: Millis::from_secs(240),
        ..ConductSettings::default()
    };
    schedule_conduct_vote(&Motion::Settings { settings }, 0, everybody)
}

/// Returns the operators of the simulated root.
#[must_use]
pub fn operators() -> Operators {
    let operator = |index| Operator {
        name: operator_name(index),
        key: operator_key(index).public(),
        owner: owner_of_operator(index),
    };
    Operators::new((0..OPERATOR_COUNT).map(operator), &[], OWNERS_NEEDED)
}

/// Returns one of the keys of a target's agent. Key 0 is defined in the genesis.
#[must_use]
pub fn agent_key(target: usize, number: u8) -> SecretKey {
    let target = u8::try_from(target).expect("there are few targets");
    SecretKey::from_seed(&[220 + target * KEYS_PER_AGENT + number; 32])
}

/// Returns the ID of the target with this index in the genesis.
///
/// # Panics
/// Panics if the index is out of range.
#[must_use]
pub fn target(index: usize) -> TargetId {
    TargetId::new(TARGET_NAMES[index]).expect("a valid name")
}

/// Generates the operator requests of a run, in time order.
#[must_use]
pub fn generate_requests(
    seed: u64,
    heal_ms: u64,
    window: Millis,
    everybody: &[ReplicaIndex],
) -> Vec<ScheduledRequest> {
    let mut stream = Stream::new(seed, Cause::Requests, 0);
    let mut moments: Vec<u64> =
        (0..stream.below(3 + heal_ms / (4 * window.as_millis()))).map(|_| stream.below(heal_ms)).collect();
    moments.sort_unstable();
    let mut errands: Vec<ScheduledRequest> = moments
        .into_iter()
        .map(|at_ms| {
            let at = random_replicas(&mut stream, everybody);
            let what = if stream.chance(250) {
                RequestKind::Again(stream.next())
            } else {
                random_request(&mut stream)
            };
            ScheduledRequest { at_ms, at, what }
        })
        .collect();
    errands.extend(generate_policy_changes(seed, heal_ms, window, everybody));
    errands.extend(generate_short_stops(seed, heal_ms, window, everybody));
    errands.sort_by_key(|errand| errand.at_ms);
    // Most runs end by resuming all stopped targets, so that new plans must follow.
    if stream.chance(700) {
        for by in 0..2 {
            let request = OperatorAction::Resume {
                targets: TargetSelection::All(AllTargets::All),
                seen: BTreeMap::new(),
            };
            let what = RequestKind::Request { by, request, lasts: Millis::from_secs(3_600), overlooks: None };
            errands.push(ScheduledRequest { at_ms: heal_ms - 1, at: everybody.to_vec(), what });
        }
    }
    errands
}

/// Generates policy change requests. Usually another operator signs the same change a little later, and
/// sometimes one withdraws.
fn generate_policy_changes(
    seed: u64,
    heal_ms: u64,
    window: Millis,
    everybody: &[ReplicaIndex],
) -> Vec<ScheduledRequest> {
    let mut stream = Stream::new(seed, Cause::Requests, 2);
    let mut errands = Vec::new();
    for _ in 0..stream.below(2 + heal_ms / (8 * window.as_millis())) {
        let choice = u8::try_from(stream.below(POLICY_LIST_COUNT.into())).expect("the index fits in a u8");
        let (mut at_ms, first) = (stream.below(heal_ms), stream.below(OPERATOR_COUNT.into()));
        for next in 0..stream.between(1, OPERATOR_COUNT.into()) {
            let by =
                u8::try_from((first + next) % u64::from(OPERATOR_COUNT)).expect("the index fits in a u8");
            let request = if stream.chance(100) {
                OperatorAction::WithdrawPolicies {}
            } else {
                let policies = PolicyList::from_difference(&[], &policy_list_variant(window, choice));
                OperatorAction::ChangePolicies {
                    in_force: Digest::ZERO,
                    policies,
                    targets: None,
                    sources: None,
                    times: None,
                }
            };
            let lasts = Millis::new(if stream.chance(200) { stream.below(3_000) } else { 3_600_000 });
            let what = RequestKind::Request { by, request, lasts, overlooks: None };
            errands.push(ScheduledRequest { at_ms, at: random_replicas(&mut stream, everybody), what });
            at_ms = (at_ms + stream.below(2 * window.as_millis())).min(heal_ms - 1);
        }
    }
    errands
}

/// Generates brief stops of all targets, timed for when a window's plans may be in flight.
fn generate_short_stops(
    seed: u64,
    heal_ms: u64,
    window: Millis,
    everybody: &[ReplicaIndex],
) -> Vec<ScheduledRequest> {
    let mut stream = Stream::new(seed, Cause::Requests, 3);
    let window_ms = window.as_millis();
    let mut errands = Vec::new();
    for _ in 0..stream.below(2 + heal_ms / (8 * window_ms)) {
        let by = u8::try_from(stream.below(OPERATOR_COUNT.into())).expect("the index fits in a u8");
        let at = random_replicas(&mut stream, everybody);
        let stopped_ms = stream.below(heal_ms / window_ms) * window_ms + stream.below(2_000);
        let resumed_ms = stopped_ms + stream.between(200, 1_500);
        let (targets, seen) = (TargetSelection::All(AllTargets::All), BTreeMap::new());
        let stop = OperatorAction::Stop { targets: targets.clone(), mode: StopMode::Hold };
        for (at_ms, request) in [(stopped_ms, stop), (resumed_ms, OperatorAction::Resume { targets, seen })] {
            let what = RequestKind::Request { by, request, lasts: Millis::from_secs(3_600), overlooks: None };
            errands.push(ScheduledRequest { at_ms: at_ms.min(heal_ms - 1), at: at.clone(), what });
        }
    }
    errands
}

/// Picks one to three random replicas.
fn random_replicas(stream: &mut Stream, everybody: &[ReplicaIndex]) -> Vec<ReplicaIndex> {
    (0..stream.between(1, 3)).map(|_| everybody[stream.index(everybody.len())]).collect()
}

fn random_request(stream: &mut Stream) -> RequestKind {
    let index = stream.index(TARGET_NAMES.len());
    let targets = if stream.chance(300) {
        TargetSelection::All(AllTargets::All)
    } else {
        TargetSelection::These([target(index)].into())
    };
    let key = |number| agent_key(index, number).public();
    let number = u8::try_from(stream.below(KEYS_PER_AGENT.into())).expect("the index fits in a u8");
    let request = match stream.below(14) {
        0..=3 => {
            let mode = if stream.chance(700) { StopMode::Hold } else { StopMode::Revoked };
            OperatorAction::Stop { targets, mode }
        }
        4..=7 => OperatorAction::Resume { targets, seen: BTreeMap::new() },
        8 => {
            let replaced = u8::try_from(stream.below(KEYS_PER_AGENT.into())).expect("the index fits in a u8");
            let replaces = stream.chance(500).then(|| key(replaced).id());
            let good = Digest::from_bytes(key(number).to_bytes());
            let ed25519 = if stream.chance(250) { bad_key(stream) } else { good };
            OperatorAction::BindAgent { target: target(index), ed25519, replaces }
        }
        9 => OperatorAction::UnbindAgent { target: target(index), keyid: key(number).id() },
        // The plan's digest is filled in when the request is signed.
        10..=12 => OperatorAction::Approve { target: target(index), plan: Digest::ZERO },
        _ => OperatorAction::Reject { target: target(index), plan: Digest::ZERO },
    };
    let lasts = Millis::new(if stream.chance(200) { stream.below(3_000) } else { 3_600_000 });
    let operator = |stream: &mut Stream| {
        u8::try_from(stream.below(OPERATOR_COUNT.into())).expect("the index fits in a u8")
    };
    let overlooks = stream.chance(200).then(|| operator(stream));
    RequestKind::Request { by: operator(stream), request, lasts, overlooks }
}

/// A signed receipt that is waiting to be submitted.
#[derive(Clone, Debug)]
pub struct SentReceipt {
    /// The delay before the receipt is submitted, in milliseconds.
    pub after_ms: u64,
    /// The replicas that receive the receipt.
    pub at: Vec<ReplicaIndex>,
    /// The signed envelope.
    pub envelope: Vec<u8>,
    /// The command that carries the receipt.
    pub command: Command,
}

/// The signer of all simulated operator requests and agent receipts. It keeps them for replays.
#[derive(Debug)]
pub struct CommandSigner {
    stream: Stream,
    counters: BTreeMap<Digest, u64>,
    /// All commands signed so far, in order.
    signed: Vec<Command>,
}

impl CommandSigner {
    /// Creates a signer that has signed nothing yet.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { stream: Stream::new(seed, Cause::Requests, 1), counters: BTreeMap::new(), signed: Vec::new() }
    }

    fn next_counter(&mut self, key: &SecretKey) -> u64 {
        let counter = self.counters.entry(key.public().id()).or_default();
        *counter += 1;
        *counter
    }

    /// Signs a request as operator `by`, after filling in the fields that depend on the cluster's state. A
    /// resume gets the active stops, a policy change gets the digest of the policies in force, and an
    /// approval or rejection gets the target's newest plan.
    pub fn request(
        &mut self,
        committee: &Committee,
        by: u8,
        mut request: OperatorAction,
        (stops, newest): (BTreeMap<KeyId, u64>, &BTreeMap<TargetId, Digest>),
        policies: Digest,
        expires_at: UnixMillis,
    ) -> (OperatorRequest, Command) {
        let key = operator_key(by);
        let (cluster, epoch, counter) = (committee.cluster(), committee.epoch(), self.next_counter(&key));
        match &mut request {
            OperatorAction::Resume { seen, .. } => *seen = stops,
            OperatorAction::ChangePolicies { in_force, .. } => *in_force = policies,
            OperatorAction::Approve { target, plan } | OperatorAction::Reject { target, plan } => {
                *plan = newest.get(target).copied().unwrap_or(Digest::ZERO);
            }
            OperatorAction::StopWithDetails { .. }
            | OperatorAction::Proposal { .. }
            | OperatorAction::Stop { .. }
            | OperatorAction::BindAgent { .. }
            | OperatorAction::UnbindAgent { .. }
            | OperatorAction::ChangeAgents { .. }
            | OperatorAction::Conduct { .. }
            | OperatorAction::Suspend { .. }
            | OperatorAction::Relearn { .. }
            | OperatorAction::WithdrawPolicies {} => {}
        }
        let request = OperatorRequest { v: 1, cluster, epoch, counter, expires_at, request };
        let envelope = request.sign(&key).to_json();
        (request, self.record_command(ControlCommand::OperatorRequest { envelope }.encode()))
    }

    /// Returns the earlier command with this index, modulo the number of commands. Returns `None` if nothing
    /// was signed yet.
    #[must_use]
    pub fn earlier_command(&self, number: u64) -> Option<Command> {
        let most = u64::try_from(self.signed.len()).ok().filter(|most| *most > 0)?;
        self.signed.get(usize::try_from(number % most).ok()?).cloned()
    }

    /// Signs an agent's receipt for a logged plan. Sometimes returns `None`, to simulate an agent that does
    /// not respond.
    pub fn receipt(
        &mut self,
        index: usize,
        plan: &Plan,
        digest: Digest,
        now: UnixMillis,
        everybody: &[ReplicaIndex],
    ) -> Option<SentReceipt> {
        if self.stream.chance(200) {
            return None;
        }
        // Usually use the genesis key, and sometimes a random agent key, which may or may not be bound.
        let number = if self.stream.chance(700) { 0 } else { self.stream.below(KEYS_PER_AGENT.into()) };
        let key = agent_key(index, u8::try_from(number).expect("the index fits in a u8"));
        let (outcome, after) = match self.stream.below(6) {
            0 => (ReceiptOutcome::Refused { why: Refusal::TargetFailed }, plan.preconditions.state),
            1 => (ReceiptOutcome::Reverted {}, plan.preconditions.state),
            2 => (ReceiptOutcome::Noop {}, plan.desired),
            _ => (ReceiptOutcome::Applied {}, plan.desired),
        };
        let receipt = Receipt {
            v: 1,
            cluster: plan.cluster,
            target: plan.target.clone(),
            seq: plan.seq,
            plan: digest,
            outcome,
            before: plan.preconditions.state,
            after,
            at: now,
            counter: self.next_counter(&key),
            refused_documents: 0,
            lost_receipts: 0,
        };
        let body = receipt.to_bytes();
        let signature = key.sign(&encode_pae(RECEIPT_TYPE, &body));
        let envelope = Envelope::new(RECEIPT_TYPE, body, vec![(key.public().id(), signature)]).to_json();
        let command = self.record_command(ControlCommand::Receipt { envelope: envelope.clone() }.encode());
        let (after_ms, at) = (self.stream.between(1, 4_000), random_replicas(&mut self.stream, everybody));
        Some(SentReceipt { after_ms, at, envelope, command })
    }

    fn record_command(&mut self, encoded: EncodedCommand) -> Command {
        let command = Command::new(encoded.head, encoded.body).expect("the command is within the size limit");
        self.signed.push(command.clone());
        command
    }
}
