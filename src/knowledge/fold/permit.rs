//! [`Permit`]: what operators have ordered of one target, and whose receipts count for it.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use super::approvals::Consent;
use crate::{
    log::{change::Turn, refusal::OperatorRefusal},
    operator_request::StopMode,
};
use quorate_documents::{
    head::Mode,
    policy::Target,
    root::{Operator, Operators},
};
use quorate_types::{CycleNumber, KeyId, PublicKey, UnixMillis};

/// The most keys that are bound to one target: an agent and its spare on each of several machines.
pub const MAX_BOUND_KEYS: usize = 8;

/// The most keys that are ever bound to one target in an epoch. Counters of unbound keys are kept, so that no old
/// receipt counts again after the key is bound once more; this bounds what is kept.
pub const MAX_KEYS_EVER_BOUND: usize = 256;

/// What may be done to one target, and whose receipts count for it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Permit {
    mode: Mode,
    stops: BTreeMap<KeyId, Stop>,
    /// The control cycle in which the last stop was lifted; zero when none was.
    lifted: CycleNumber,
    /// What is said of the newest plan, when that needs approvals.
    consent: Option<Consent>,
    /// Boxed, because a map reserves space for eleven entries and most targets have one key.
    agents: BTreeMap<KeyId, Box<AgentKey>>,
}

/// One operator's stop of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Stop {
    /// What it makes of the newest plan.
    pub mode: Mode,
    /// Agreed time of the operator's first request; `None` when there was no agreed time yet.
    pub since: Option<UnixMillis>,
    /// The counter of the operator's newest request to stop the target.
    pub counter: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct AgentKey {
    key: PublicKey,
    bound: bool,
    /// The counter of the key's newest logged receipt.
    counter: u64,
    /// Which of the 64 counters below it were logged: the lowest bit is the one just below.
    before: u64,
}

impl Permit {
    pub(super) fn first(target: &Target) -> Self {
        Self {
            mode: Mode::Act,
            stops: BTreeMap::new(),
            lifted: CycleNumber::ZERO,
            consent: None,
            agents: BTreeMap::from([(target.agent.id(), Box::new(AgentKey::of(target.agent)))]), // FOLD-O12
        }
    }

    /// FOLD-F7: the target is no more. What was decided until this cycle is void, also if it comes back.
    pub(super) fn remove(&mut self, cycle: CycleNumber) {
        self.stops.clear();
        self.lifted = cycle;
        self.mode = self.mode.max(Mode::Hold);
    }

    /// FOLD-F7.
    pub(super) fn begin_again(&mut self, target: &Target, has_plan: bool) {
        let mode = if has_plan { self.mode } else { Mode::Act };
        *self = Self { mode, lifted: self.lifted, ..Self::first(target) };
    }

    /// FOLD-F9.
    pub(super) fn admit(&mut self, target: &Target, cycle: CycleNumber, is_returning: bool) {
        let former = std::mem::replace(self, Self { lifted: cycle, ..Self::first(target) });
        if is_returning {
            let first = target.agent.id();
            let (own, others): (Vec<_>, Vec<_>) = former.agents.into_iter().partition(|(id, _)| *id == first);
            let kept = own.into_iter().chain(others.into_iter().take(MAX_KEYS_EVER_BOUND - 1));
            self.agents
                .extend(kept.map(|(id, agent)| (id, Box::new(AgentKey { bound: id == first, ..*agent }))));
        }
    }

    /// What agents may do with the newest plan.
    #[must_use]
    pub const fn mode(&self) -> Mode {
        self.mode
    }

    /// Whose stops hold, by operators' keys; empty when the target is not stopped.
    pub fn stops(&self) -> impl Iterator<Item = (KeyId, Stop)> {
        self.stops.iter().map(|(key, stop)| (*key, *stop))
    }

    /// Whether some operator's stop holds.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        !self.stops.is_empty()
    }

    /// The keys whose receipts count.
    pub fn agents(&self) -> impl Iterator<Item = &PublicKey> {
        self.agents.values().filter(|agent| agent.bound).map(|agent| &agent.key)
    }

    /// The counter of the newest logged receipt of a key; zero before its first.
    #[must_use]
    pub fn receipt_counter(&self, key: KeyId) -> u64 {
        self.agents.get(&key).map_or(0, |agent| agent.counter)
    }

    /// Where a receipt's counter stands among those of its key; `None` when it counts no more (FOLD-A3).
    #[must_use]
    pub fn receipt_turn(&self, key: KeyId, counter: u64) -> Option<Turn> {
        self.agents.get(&key).filter(|agent| agent.bound)?.turn(counter)
    }

    /// The control cycle in which the last stop was lifted: what was decided until then is not logged (FOLD-O7).
    #[must_use]
    pub const fn lifted(&self) -> CycleNumber {
        self.lifted
    }

    /// The approvals of the newest plan, when that needs some.
    #[must_use]
    pub const fn consent(&self) -> Option<&Consent> {
        self.consent.as_ref()
    }

    /// Whether its keys are within their bounds and its approvals can be.
    pub(super) fn is_sound(&self) -> bool {
        self.agents.iter().all(|(id, agent)| *id == agent.key.id())
            && (1..=MAX_BOUND_KEYS).contains(&self.agents().count())
            && self.agents.len() <= MAX_KEYS_EVER_BOUND
            && self.consent.as_ref().is_none_or(Consent::is_sound)
    }

    /// FOLD-O6 and FOLD-G1: the next logged plan may be applied, or waits for approvals.
    pub(super) fn plan_logged(&mut self, consent: Option<Consent>) {
        self.mode = if consent.is_some() { Mode::Waiting } else { Mode::Act };
        self.consent = consent;
    }

    /// FOLD-G1.
    pub(super) fn approve(&mut self, operator: &Operator, owner: &str, operators: &Operators) {
        if let Some(consent) = &mut self.consent
            && consent.approve(operator, owner, operators)
        {
            self.mode = Mode::Act;
        }
    }

    /// FOLD-S7: agents may no longer apply the newest plan.
    pub(super) fn withdraw(&mut self) {
        self.mode = self.mode.max(Mode::Hold);
    }

    /// FOLD-S7: the withdrawn plan with this number had been applied. Returns whether it is valid again: a stop since then prevents that.
    pub(super) fn reinstate(&mut self, seq: CycleNumber) -> bool {
        let is_valid = !self.is_stopped() && self.lifted < seq;
        if is_valid {
            self.mode = Mode::Act;
        }
        is_valid
    }

    /// FOLD-G4.
    pub(super) fn reject(&mut self) {
        if let Some(consent) = &mut self.consent {
            consent.reject();
        }
    }

    /// FOLD-G7.
    pub(super) fn policy_is_gone(&mut self) {
        if let Some(consent) = &mut self.consent {
            consent.outdate();
        }
    }

    /// FOLD-N5.
    pub(super) fn keep_approvals(&mut self, stays: impl Fn(KeyId) -> bool) {
        if let Some(consent) = &mut self.consent {
            consent.keep_approvals(stays);
        }
    }

    /// Whether its newest plan can be applied no more, because it did not get its approvals.
    pub(super) fn is_denied(&self) -> bool {
        self.consent.as_ref().is_some_and(Consent::is_denied)
    }

    /// FOLD-O4 and FOLD-G5.
    pub(super) fn stop(&mut self, by: KeyId, mode: StopMode, counter: u64, now: Option<UnixMillis>) {
        if let Some(consent) = &mut self.consent {
            consent.stop();
        }
        let mode = mode.mode();
        self.mode = self.mode.max(mode);
        let stop = self.stops.entry(by).or_insert(Stop { mode, since: now, counter });
        stop.mode = stop.mode.max(mode);
        stop.counter = counter;
    }

    /// FOLD-N8: only the target's owner can lift this stop, which is nobody's.
    pub(super) fn hold_after_loss(&mut self, now: Option<UnixMillis>) {
        self.stop(KeyId::ZERO, StopMode::Hold, 0, now);
    }

    /// FOLD-O5 and FOLD-O6.
    pub(super) fn lift(&mut self, stops: &BTreeSet<KeyId>, cycle: CycleNumber, has_plan: bool) {
        self.stops.retain(|by, _| !stops.contains(by));
        if self.is_stopped() {
            return;
        }
        self.lifted = cycle;
        if !has_plan {
            self.mode = Mode::Act;
        }
    }

    /// FOLD-O10: whether the key can be bound, in the place of another if it replaces one.
    pub(super) fn may_bind(&self, key: KeyId, replaces: Option<KeyId>) -> Result<(), OperatorRefusal> {
        if self.is_bound(key) {
            return Err(OperatorRefusal::AlreadyBound(key));
        }
        if let Some(replaced) = replaces.filter(|replaced| !self.is_bound(*replaced)) {
            return Err(OperatorRefusal::NotBound(replaced));
        }
        if replaces.is_none() && self.agents().count() >= MAX_BOUND_KEYS {
            return Err(OperatorRefusal::TooManyKeys { most: MAX_BOUND_KEYS, when: "are bound" });
        }
        if !self.agents.contains_key(&key) && self.agents.len() >= MAX_KEYS_EVER_BOUND {
            return Err(OperatorRefusal::TooManyKeys { most: MAX_KEYS_EVER_BOUND, when: "were ever bound" });
        }
        Ok(())
    }

    /// FOLD-O10 and FOLD-O12.
    pub(super) fn bind(&mut self, key: PublicKey, replaces: Option<KeyId>) {
        if let Some(replaced) = replaces {
            self.unbind(replaced);
        }
        self.agents.entry(key.id()).or_insert_with(|| Box::new(AgentKey::of(key))).bound = true;
    }

    /// FOLD-O11: whether the key is bound and not the only one.
    pub(super) fn may_unbind(&self, key: KeyId) -> Result<(), OperatorRefusal> {
        if !self.is_bound(key) {
            Err(OperatorRefusal::NotBound(key))
        } else if self.agents().count() == 1 {
            Err(OperatorRefusal::LastKey)
        } else {
            Ok(())
        }
    }

    /// FOLD-O11.
    pub(super) fn unbind(&mut self, key: KeyId) {
        if let Some(agent) = self.agents.get_mut(&key) {
            agent.bound = false;
        }
    }

    /// FOLD-A3: takes the counter of a receipt by this key; `None` when it counts no more.
    pub(super) fn take_receipt_counter(&mut self, key: KeyId, counter: u64) -> Option<Turn> {
        self.agents.get_mut(&key).filter(|agent| agent.bound)?.take(counter)
    }

    /// FOLD-O19.
    pub(super) fn with_agents(
        &self,
        bind: Option<PublicKey>,
        unbind: Option<KeyId>,
    ) -> Result<Self, OperatorRefusal> {
        let (mut changed, unbind) = (self.clone(), unbind.filter(|key| self.is_bound(*key)));
        if let Some(key) = bind.filter(|key| !self.is_bound(key.id())) {
            self.may_bind(key.id(), unbind)?;
            changed.bind(key, unbind);
        } else if let Some(key) = unbind {
            self.may_unbind(key)?;
            changed.unbind(key);
        }
        Ok(changed)
    }

    /// Whether receipts by this key count.
    #[must_use]
    pub fn is_bound(&self, key: KeyId) -> bool {
        self.agents.get(&key).is_some_and(|agent| agent.bound)
    }

    /// FOLD-O5: the stops that this operator may lift.
    pub(super) fn liftable(&self, operator: &Operator, owner: &str) -> impl Iterator<Item = (KeyId, Stop)> {
        let (own, may_all) = (operator.key.id(), operator.owner == owner);
        self.stops().filter(move |(by, _)| may_all || *by == own)
    }
}

impl AgentKey {
    const fn of(key: PublicKey) -> Self {
        Self { key, bound: true, counter: 0, before: 0 }
    }

    /// FOLD-A3: where a counter stands, when it was not logged yet.
    fn turn(&self, counter: u64) -> Option<Turn> {
        if counter > self.counter {
            return Some(Turn::Newest);
        }
        let bit = bit_below(self.counter - counter)?;
        (counter > 0 && self.before & bit == 0).then_some(Turn::Late)
    }

    fn take(&mut self, counter: u64) -> Option<Turn> {
        let turn = self.turn(counter)?;
        match turn {
            Turn::Newest => {
                let step = counter - self.counter;
                let kept = u32::try_from(step).ok().and_then(|step| self.before.checked_shl(step));
                self.before = kept.unwrap_or(0) | bit_below(step).unwrap_or(0);
                self.counter = counter;
            }
            Turn::Late => self.before |= bit_below(self.counter - counter).unwrap_or(0),
        }
        Some(turn)
    }
}

/// The bit of the counter that lies so far below the newest; `None` for the newest itself and those too far below.
const fn bit_below(distance: u64) -> Option<u64> {
    match distance {
        1..=64 => Some(1 << (distance - 1)),
        _ => None,
    }
}
