//! What people and agents hand in: operators' stops, resumes and key bindings, and agents' receipts for logged plans.
//!
//! It judges nothing. Invariant: each operator and each agent signs with rising counters, and all that it signed can be
//! handed in again, at any replica, at any later time.

use std::collections::BTreeMap;

use crate::{
    rng::{Cause, Stream},
    telemetry::{POLICIES, TARGETS, owner, policies},
};
use quorate_consensus::Command;
use quorate_documents::{
    plan::Plan,
    receipt::{Outcome, RECEIPT_TYPE, Receipt, Refusal},
    root::{Operator, Operators},
};
use quorate_knowledge::{
    conduct::{ConductSettings, Motion},
    log::command::{ControlCommand, EncodedCommand},
    operator_request::{All, OperatorAction, OperatorRequest, Selection, StopMode, policy_list::PolicyList},
};
use quorate_types::{
    Committee, Digest, Envelope, KeyId, Millis, ReplicaIndex, SecretKey, TargetId, UnixMillis, pae,
};

/// How many operators there are; the last two act for one owner.
pub const OPERATORS: u8 = 3;

/// Operators of so many owners must sign a change of policies: all that there are.
pub const OWNERS_NEEDED: usize = 2;

/// How many keys an agent may use for one target, the first one from the genesis.
const AGENT_KEYS: u8 = 4;

/// Somebody hands something in.
#[derive(Clone, Debug)]
pub struct Errand {
    /// When, in milliseconds.
    pub at_ms: u64,
    /// At which replicas: the same bytes at each.
    pub at: Vec<ReplicaIndex>,
    /// What.
    pub what: Asked,
}

/// What is handed in.
#[derive(Clone, Debug)]
pub enum Asked {
    /// An operator signs a request that expires after so long.
    Request {
        /// Which operator.
        by: u8,
        /// What it asks for.
        request: OperatorAction,
        /// For how long it may be ordered.
        lasts: Millis,
        /// Whose stops it has not seen when it resumes something.
        overlooks: Option<u8>,
    },
    /// One of the requests and receipts so far again: its number among them, counted round.
    Again(u64),
}

/// The key of an operator.
#[must_use]
pub fn operator_key(place: u8) -> SecretKey {
    SecretKey::from_seed(&[200 + place; 32])
}

/// For which owner an operator acts.
#[must_use]
pub fn acts_for(place: u8) -> String {
    owner(usize::from(place.min(1)))
}

/// The name of an operator.
#[must_use]
pub fn operator_name(place: u8) -> String {
    format!("operator-{place}")
}

/// Points that no key may be: of order 1, 4 and 8, and second encodings of the first two.
pub const BAD_KEYS: [&str; 5] = [
    "0100000000000000000000000000000000000000000000000000000000000000",
    "0000000000000000000000000000000000000000000000000000000000000000",
    "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
    "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
];

/// One of the keys that no replica may admit.
#[must_use]
pub fn bad_key(stream: &mut Stream) -> Digest {
    BAD_KEYS[stream.index(BAD_KEYS.len())].parse().expect("it is hexadecimal")
}

/// Whether the key is one that may be bound.
#[must_use]
pub fn is_admissible(key: Digest) -> bool {
    BAD_KEYS.iter().all(|bad| bad.parse() != Ok(key))
}

/// Operators of both owners sign a motion at this time.
#[must_use]
pub fn carry(motion: &Motion, at_ms: u64, everybody: &[ReplicaIndex]) -> [Errand; 2] {
    [0, 1].map(|by| {
        let request = OperatorAction::Conduct { motion: motion.clone() };
        let what = Asked::Request { by, request, lasts: Millis::from_secs(3_600), overlooks: None };
        Errand { at_ms, at: everybody.to_vec(), what }
    })
}

/// They turn responses on at once, with quarantines so short that they end within a run.
#[must_use]
pub fn turn_responses_on(everybody: &[ReplicaIndex]) -> [Errand; 2] {
    let settings = ConductSettings {
        respond: true,
        quarantine_ms: Millis::from_secs(240),
        ..ConductSettings::default()
    };
    carry(&Motion::Settings { settings }, 0, everybody)
}

/// The operators of the simulated root.
#[must_use]
pub fn operators() -> Operators {
    let operator = |place| Operator {
        name: operator_name(place),
        key: operator_key(place).public(),
        owner: acts_for(place),
    };
    Operators::new((0..OPERATORS).map(operator), &[], OWNERS_NEEDED)
}

/// A key of the agent of a target; the first one stands in the genesis.
#[must_use]
pub fn agent_key(target: usize, number: u8) -> SecretKey {
    let target = u8::try_from(target).expect("there are few targets");
    SecretKey::from_seed(&[220 + target * AGENT_KEYS + number; 32])
}

/// The target at this place of the genesis.
///
/// # Panics
/// When there is none.
#[must_use]
pub fn target(place: usize) -> TargetId {
    TargetId::new(TARGETS[place]).expect("a valid name")
}

/// What operators hand in over a run, in the order of time.
#[must_use]
pub fn draw(seed: u64, heal_ms: u64, window: Millis, everybody: &[ReplicaIndex]) -> Vec<Errand> {
    let mut stream = Stream::new(seed, Cause::Requests, 0);
    let mut moments: Vec<u64> =
        (0..stream.below(3 + heal_ms / (4 * window.as_millis()))).map(|_| stream.below(heal_ms)).collect();
    moments.sort_unstable();
    let mut errands: Vec<Errand> = moments
        .into_iter()
        .map(|at_ms| {
            let at = places(&mut stream, everybody);
            let what = if stream.chance(250) { Asked::Again(stream.next()) } else { asked(&mut stream) };
            Errand { at_ms, at, what }
        })
        .collect();
    errands.extend(changes_of_policies(seed, heal_ms, window, everybody));
    errands.extend(short_stops(seed, heal_ms, window, everybody));
    errands.sort_by_key(|errand| errand.at_ms);
    // Most runs end with what is stopped resumed, so that plans must come again.
    if stream.chance(700) {
        for by in 0..2 {
            let request = OperatorAction::Resume { targets: Selection::All(All::All), seen: BTreeMap::new() };
            let what = Asked::Request { by, request, lasts: Millis::from_secs(3_600), overlooks: None };
            errands.push(Errand { at_ms: heal_ms - 1, at: everybody.to_vec(), what });
        }
    }
    errands
}

/// Operators want other policies; mostly another one wants the same a while later, sometimes one withdraws.
fn changes_of_policies(seed: u64, heal_ms: u64, window: Millis, everybody: &[ReplicaIndex]) -> Vec<Errand> {
    let mut stream = Stream::new(seed, Cause::Requests, 2);
    let mut errands = Vec::new();
    for _ in 0..stream.below(2 + heal_ms / (8 * window.as_millis())) {
        let choice = u8::try_from(stream.below(POLICIES.into())).expect("there are few");
        let (mut at_ms, first) = (stream.below(heal_ms), stream.below(OPERATORS.into()));
        for next in 0..stream.between(1, OPERATORS.into()) {
            let by = u8::try_from((first + next) % u64::from(OPERATORS)).expect("there are few");
            let request = if stream.chance(100) {
                OperatorAction::WithdrawPolicies {}
            } else {
                let policies = PolicyList::between(&[], &policies(window, choice));
                OperatorAction::ChangePolicies {
                    in_force: Digest::ZERO,
                    policies,
                    targets: None,
                    sources: None,
                    times: None,
                }
            };
            let lasts = Millis::new(if stream.chance(200) { stream.below(3_000) } else { 3_600_000 });
            let what = Asked::Request { by, request, lasts, overlooks: None };
            errands.push(Errand { at_ms, at: places(&mut stream, everybody), what });
            at_ms = (at_ms + stream.below(2 * window.as_millis())).min(heal_ms - 1);
        }
    }
    errands
}

/// An operator stops everything for a moment, just when the plans of a window may be under way.
fn short_stops(seed: u64, heal_ms: u64, window: Millis, everybody: &[ReplicaIndex]) -> Vec<Errand> {
    let mut stream = Stream::new(seed, Cause::Requests, 3);
    let window_ms = window.as_millis();
    let mut errands = Vec::new();
    for _ in 0..stream.below(2 + heal_ms / (8 * window_ms)) {
        let by = u8::try_from(stream.below(OPERATORS.into())).expect("there are few");
        let at = places(&mut stream, everybody);
        let stopped_ms = stream.below(heal_ms / window_ms) * window_ms + stream.below(2_000);
        let resumed_ms = stopped_ms + stream.between(200, 1_500);
        let (targets, seen) = (Selection::All(All::All), BTreeMap::new());
        let stop = OperatorAction::Stop { targets: targets.clone(), mode: StopMode::Hold };
        for (at_ms, request) in [(stopped_ms, stop), (resumed_ms, OperatorAction::Resume { targets, seen })] {
            let what = Asked::Request { by, request, lasts: Millis::from_secs(3_600), overlooks: None };
            errands.push(Errand { at_ms: at_ms.min(heal_ms - 1), at: at.clone(), what });
        }
    }
    errands
}

/// One to three replicas.
fn places(stream: &mut Stream, everybody: &[ReplicaIndex]) -> Vec<ReplicaIndex> {
    (0..stream.between(1, 3)).map(|_| everybody[stream.index(everybody.len())]).collect()
}

fn asked(stream: &mut Stream) -> Asked {
    let place = stream.index(TARGETS.len());
    let targets =
        if stream.chance(300) { Selection::All(All::All) } else { Selection::These([target(place)].into()) };
    let key = |number| agent_key(place, number).public();
    let number = u8::try_from(stream.below(AGENT_KEYS.into())).expect("there are few");
    let request = match stream.below(14) {
        0..=3 => {
            let mode = if stream.chance(700) { StopMode::Hold } else { StopMode::Revoked };
            OperatorAction::Stop { targets, mode }
        }
        4..=7 => OperatorAction::Resume { targets, seen: BTreeMap::new() },
        8 => {
            let replaced = u8::try_from(stream.below(AGENT_KEYS.into())).expect("there are few");
            let replaces = stream.chance(500).then(|| key(replaced).id());
            let good = Digest::from_bytes(key(number).to_bytes());
            let ed25519 = if stream.chance(250) { bad_key(stream) } else { good };
            OperatorAction::BindAgent { target: target(place), ed25519, replaces }
        }
        9 => OperatorAction::UnbindAgent { target: target(place), keyid: key(number).id() },
        // Which plan is found out when it is signed.
        10..=12 => OperatorAction::Approve { target: target(place), plan: Digest::ZERO },
        _ => OperatorAction::Reject { target: target(place), plan: Digest::ZERO },
    };
    let lasts = Millis::new(if stream.chance(200) { stream.below(3_000) } else { 3_600_000 });
    let operator = |stream: &mut Stream| u8::try_from(stream.below(OPERATORS.into())).expect("there are few");
    let overlooks = stream.chance(200).then(|| operator(stream));
    Asked::Request { by: operator(stream), request, lasts, overlooks }
}

/// A receipt on its way.
#[derive(Clone, Debug)]
pub struct SentReceipt {
    /// After how many milliseconds it is handed in.
    pub after_ms: u64,
    /// At which replicas.
    pub at: Vec<ReplicaIndex>,
    /// The signed envelope.
    pub envelope: Vec<u8>,
    /// The command that carries it.
    pub command: Command,
}

/// The desk at which operators and agents sign.
#[derive(Debug)]
pub struct Desk {
    stream: Stream,
    counters: BTreeMap<Digest, u64>,
    /// All that was signed, in order.
    signed: Vec<Command>,
}

impl Desk {
    /// Nobody has signed anything yet.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { stream: Stream::new(seed, Cause::Requests, 1), counters: BTreeMap::new(), signed: Vec::new() }
    }

    fn next_counter(&mut self, key: &SecretKey) -> u64 {
        let counter = self.counters.entry(key.public().id()).or_default();
        *counter += 1;
        *counter
    }

    /// An operator signs a request; a resume with the stops that it has seen, a change with the policies in force, a word on a
    /// plan with the newest one.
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
            OperatorAction::Stop { .. }
            | OperatorAction::BindAgent { .. }
            | OperatorAction::UnbindAgent { .. }
            | OperatorAction::ChangeAgents { .. }
            | OperatorAction::Conduct { .. }
            | OperatorAction::WithdrawPolicies {} => {}
        }
        let request = OperatorRequest { v: 1, cluster, epoch, counter, expires_at, request };
        let envelope = request.sign(&key).to_json();
        (request, self.keep(ControlCommand::OperatorRequest { envelope }.encode()))
    }

    /// The command with this number, counted round; `None` before there is any.
    #[must_use]
    pub fn again(&self, number: u64) -> Option<Command> {
        let most = u64::try_from(self.signed.len()).ok().filter(|most| *most > 0)?;
        self.signed.get(usize::try_from(number % most).ok()?).cloned()
    }

    /// What an agent answers to a logged plan; sometimes nothing.
    pub fn receipt(
        &mut self,
        place: usize,
        plan: &Plan,
        digest: Digest,
        now: UnixMillis,
        everybody: &[ReplicaIndex],
    ) -> Option<SentReceipt> {
        if self.stream.chance(200) {
            return None;
        }
        // Mostly the key of the genesis, sometimes one that may be bound or not.
        let number = if self.stream.chance(700) { 0 } else { self.stream.below(AGENT_KEYS.into()) };
        let key = agent_key(place, u8::try_from(number).expect("there are few"));
        let (outcome, after) = match self.stream.below(6) {
            0 => (Outcome::Refused { why: Refusal::TargetFailed }, plan.preconditions.state),
            1 => (Outcome::Reverted {}, plan.preconditions.state),
            2 => (Outcome::Noop {}, plan.desired),
            _ => (Outcome::Applied {}, plan.desired),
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
        let signature = key.sign(&pae(RECEIPT_TYPE, &body));
        let envelope = Envelope::new(RECEIPT_TYPE, body, vec![(key.public().id(), signature)]).to_json();
        let command = self.keep(ControlCommand::Receipt { envelope: envelope.clone() }.encode());
        let (after_ms, at) = (self.stream.between(1, 4_000), places(&mut self.stream, everybody));
        Some(SentReceipt { after_ms, at, envelope, command })
    }

    fn keep(&mut self, encoded: EncodedCommand) -> Command {
        let command = Command::new(encoded.head, encoded.body).expect("it is small");
        self.signed.push(command.clone());
        command
    }
}
