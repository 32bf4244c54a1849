//! [`TargetControls`]: the mode, stops, approvals and bound agent keys of one target.

mod before_rules_4;
mod mode;

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use self::mode::TargetMode;
use super::{approvals::PlanApprovals, authority::Withdrawal};
use crate::{
    log::{change::ReceiptOrder, refusal::OperatorRefusal},
    operator_request::StopMode,
};
use quorate_documents::{
    head::Mode,
    policy::Target,
    root::{Operator, Operators},
    rules::Rules,
};
use quorate_types::{CycleNumber, KeyId, PublicKey, UnixMillis};

/// The maximum number of keys bound to one target at a time. It allows an agent and a spare on each of
/// several machines.
pub const MAX_BOUND_KEYS: usize = 8;

/// The maximum number of distinct agent keys that may ever be bound to one target. It limits the stored
/// receipt counters. A key's counter is kept after the key is unbound, so that old receipts cannot be
/// replayed if the key is bound again.
pub const MAX_KEYS_EVER_BOUND: usize = 256;

/// The state that operators control for one target: its mode, stops, plan approvals and bound agent keys.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct TargetControls {
    mode: TargetMode,
    pub(super) stops: BTreeMap<KeyId, OperatorStop>,
    /// The control cycle in which the last stop was lifted, or zero if no stop was ever lifted.
    resumed_in_cycle: CycleNumber,
    /// The approvals of the newest plan, if it needs any.
    approvals: Option<PlanApprovals>,
    /// The agent keys that were ever bound. The values are boxed because a map reserves space for eleven
    /// entries and most targets have one key.
    agents: BTreeMap<KeyId, Box<AgentKey>>,
    /// The reasons and ends of the stops that have any. They are encoded separately, and only under rules 3.
    #[borsh(skip)]
    pub(super) stop_details: BTreeMap<KeyId, StopDetails>,
}

/// The optional reason and end of an operator's stop.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct StopDetails {
    /// The operator's reason, which is untrusted text.
    pub reason: Option<String>,
    /// The agreed time at which the stop ends, or `None` if it lasts until it is lifted.
    pub until: Option<UnixMillis>,
}

/// One operator's stop of one target. Repeated requests by that operator are merged into it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct OperatorStop {
    /// The mode that the stop imposes on the target's newest plan.
    pub mode: Mode,
    /// The agreed time of the operator's first stop request, or `None` if there was no agreed time yet.
    pub since: Option<UnixMillis>,
    /// The counter of the operator's newest request to stop the target.
    pub counter: u64,
}

/// An agent key of a target, with the receipt counters that it has used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
struct AgentKey {
    key: PublicKey,
    /// Whether the key may sign receipts now. An unbound key is kept, so that its old receipts cannot be
    /// replayed if it is bound again.
    bound: bool,
    /// The counter of the key's newest logged receipt.
    counter: u64,
    /// The replay window: one bit for each of the 64 counters below `counter`, set if that counter was
    /// logged. The lowest bit is `counter - 1`.
    replay_window: u64,
}

impl TargetControls {
    pub(super) fn for_new_target(target: &Target, rules: Rules) -> Self {
        let derived = TargetMode::Derived { published: Mode::Act, withdrawal: None };
        Self {
            mode: if rules.derives_modes() { derived } else { TargetMode::Stored(Mode::Act) },
            stops: BTreeMap::new(),
            resumed_in_cycle: CycleNumber::ZERO,
            approvals: None,
            stop_details: BTreeMap::new(),

            agents: BTreeMap::from([(target.agent.id(), Box::new(AgentKey::new(target.agent)))]), // FOLD-O12
        }
    }

    /// Marks the target as removed (FOLD-F7). Plans decided up to this cycle stay invalid even if the target
    /// is added again.
    pub(super) fn remove(&mut self, cycle: CycleNumber) {
        self.stops.clear();
        self.stop_details.clear();
        self.resumed_in_cycle = cycle;
        self.mode.raise_stored(Mode::Hold);
    }

    /// Resets the state for a target that was added in this cycle (FOLD-F9). A returning target keeps the
    /// receipt counters of its keys.
    pub(super) fn reset_for_added_target(
        &mut self,
        target: &Target,
        rules: Rules,
        cycle: CycleNumber,
        is_returning: bool,
    ) {
        let former_keys = std::mem::take(&mut self.agents);
        *self = Self::for_new_target(target, rules);
        self.resumed_in_cycle = cycle;
        if !is_returning {
            return;
        }

        // Keep the former keys, because their counters prevent replays of receipts. Only the initial key is
        // bound, and one slot is reserved for it.
        let initial_key = target.agent.id();
        let mut free_slots = MAX_KEYS_EVER_BOUND - 1;
        for (id, mut agent) in former_keys {
            agent.bound = id == initial_key;
            if agent.bound {
                self.agents.insert(id, agent);
            } else if free_slots > 0 {
                free_slots -= 1;
                self.agents.insert(id, agent);
            }
        }
    }

    /// Returns the target's mode, which determines whether agents may apply its newest plan.
    #[must_use]
    pub const fn mode(&self) -> Mode {
        match &self.mode {
            TargetMode::Stored(mode) | TargetMode::Derived { published: mode, .. } => *mode,
        }
    }

    /// Returns why the newest plan was withdrawn, if it was. Rules 1 to 3 keep no reason.
    #[must_use]
    pub const fn withdrawal(&self) -> Option<&Withdrawal> {
        match &self.mode {
            TargetMode::Stored(_) => None,
            TargetMode::Derived { withdrawal, .. } => withdrawal.as_ref(),
        }
    }

    /// Returns whether the newest plan has its approvals and is not withdrawn. It may have expired.
    #[must_use]
    pub fn is_plan_released(&self) -> bool {
        match &self.mode {
            TargetMode::Stored(mode) => *mode == Mode::Act,
            TargetMode::Derived { withdrawal, .. } => withdrawal.is_none() && !self.lacks_approvals(),
        }
    }

    /// Returns whether the newest plan needs approvals that it does not have.
    pub(super) fn lacks_approvals(&self) -> bool {
        self.approvals.as_ref().is_some_and(|approvals| !approvals.is_given())
    }

    /// Stores the mode for the next head, and a new withdrawal of the newest plan (FOLD-U4).
    pub(super) fn record_authority(&mut self, published: Mode, new: Option<Withdrawal>) {
        if new.is_some() {
            self.mark_plan_outdated();
        }
        self.mode = TargetMode::Derived { published, withdrawal: new.or_else(|| self.withdrawal().cloned()) };
    }

    /// Returns the active stops, each with its operator's key. There are none if the target is not stopped.
    pub fn stops(&self) -> impl Iterator<Item = (KeyId, OperatorStop)> {
        self.stops.iter().map(|(key, stop)| (*key, *stop))
    }

    #[must_use]
    pub fn stop_details(&self, by: KeyId) -> StopDetails {
        self.stop_details.get(&by).cloned().unwrap_or_default()
    }

    /// Returns whether any operator's stop is active.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        !self.stops.is_empty()
    }

    /// Returns the bound agent keys, whose receipts are accepted.
    pub fn bound_agent_keys(&self) -> impl Iterator<Item = &PublicKey> {
        self.agents.values().filter(|agent| agent.bound).map(|agent| &agent.key)
    }

    /// Returns the agent keys that were bound once, and are not now.
    pub(super) fn unbound_keys(&self) -> impl Iterator<Item = KeyId> {
        self.agents.iter().filter(|(_, agent)| !agent.bound).map(|(id, _)| *id)
    }

    /// Binds exactly these keys. The others keep their receipt counters, if they have any and there is capacity.
    pub(super) fn replace_keys(&mut self, keys: &[PublicKey]) {
        let has_capacity = self.agents.len() + keys.len() <= MAX_KEYS_EVER_BOUND;
        self.agents.retain(|_, agent| {
            agent.bound = false;
            keys.contains(&agent.key) || (has_capacity && agent.counter > 0)
        });
        for key in keys {
            let replaces = None;
            self.bind(*key, replaces);
        }
    }

    /// Returns the counter of the newest logged receipt signed with this key, or zero if there is none.
    #[must_use]
    pub fn receipt_counter(&self, key: KeyId) -> u64 {
        self.agents.get(&key).map_or(0, |agent| agent.counter)
    }

    /// Returns whether a receipt with this counter would be the key's newest or a late one. Returns `None` if
    /// the key is not bound, or the counter is already used or too old (FOLD-A3).
    #[must_use]
    pub fn classify_receipt_counter(&self, key: KeyId, counter: u64) -> Option<ReceiptOrder> {
        self.agents.get(&key).filter(|agent| agent.bound)?.classify_counter(counter)
    }

    /// Returns the control cycle in which the last stop was lifted. Plans decided up to that cycle are
    /// refused (FOLD-O7).
    #[must_use]
    pub const fn resumed_in_cycle(&self) -> CycleNumber {
        self.resumed_in_cycle
    }

    /// Returns the approvals of the newest plan, if it needs any.
    #[must_use]
    pub const fn plan_approvals(&self) -> Option<&PlanApprovals> {
        self.approvals.as_ref()
    }

    /// Returns whether the agent keys and the approvals are well-formed and within their limits.
    pub(super) fn is_valid(&self, rules: Rules) -> bool {
        matches!(self.mode, TargetMode::Derived { .. }) == rules.derives_modes()
            && self.agents.iter().all(|(id, agent)| *id == agent.key.id())
            && (1..=MAX_BOUND_KEYS).contains(&self.bound_agent_keys().count())
            && self.agents.len() <= MAX_KEYS_EVER_BOUND
            && self.stop_details.keys().all(|by| self.stops.contains_key(by))
            && self.approvals.as_ref().is_none_or(PlanApprovals::is_valid)
    }

    /// Records a newly logged plan, with the approvals that it needs (FOLD-O6, FOLD-G1).
    pub(super) fn record_new_plan(&mut self, approvals: Option<PlanApprovals>) {
        if let TargetMode::Derived { withdrawal, .. } = &mut self.mode {
            *withdrawal = None;
        }
        self.mode.set_stored(if approvals.is_some() { Mode::Waiting } else { Mode::Act });
        self.approvals = approvals;
    }

    /// Records an operator's approval of the newest plan. Once the plan has all its approvals, agents may
    /// apply it (FOLD-G1).
    pub(super) fn approve(&mut self, operator: &Operator, owner: &str, operators: &Operators) {
        if let Some(approvals) = &mut self.approvals
            && approvals.approve(operator, owner, operators)
        {
            self.mode.set_stored(Mode::Act);
        }
    }

    /// Rejects the plan that is waiting for approvals (FOLD-G4).
    pub(super) fn reject_plan(&mut self) {
        if let Some(approvals) = &mut self.approvals {
            approvals.reject();
        }
    }

    /// Cancels the wait for approvals because the plan can no longer be applied (FOLD-G7).
    pub(super) fn mark_plan_outdated(&mut self) {
        if let Some(approvals) = &mut self.approvals {
            approvals.mark_outdated();
        }
    }

    /// Keeps an approval of the waiting plan only if `stays` returns `true` for its operator's key (FOLD-N5).
    pub(super) fn retain_approvals(&mut self, stays: impl Fn(KeyId) -> bool) {
        if let Some(approvals) = &mut self.approvals {
            approvals.retain_approvals(stays);
        }
    }

    /// Returns whether the newest plan can no longer be applied because it did not get its approvals.
    pub(super) fn is_approval_denied(&self) -> bool {
        self.approvals.as_ref().is_some_and(PlanApprovals::is_denied)
    }

    /// Records an operator's stop, and cancels any wait for approvals (FOLD-O4, FOLD-G5).
    pub(super) fn stop(
        &mut self,
        by: KeyId,
        mode: StopMode,
        counter: u64,
        now: Option<UnixMillis>,
        details: StopDetails,
    ) {
        if let Some(approvals) = &mut self.approvals {
            approvals.stop();
        }
        let mode = mode.mode();
        self.mode.raise_stored(mode);
        let merged = self.merge_stop(by, OperatorStop { mode, since: now, counter }, details);
        // A resume must name this request's counter to lift the stop (FOLD-O5).
        merged.counter = counter;
    }

    /// Combines a stop with the same operator's earlier one, so that neither weakens the other. Returns the
    /// combined stop.
    pub(super) fn merge_stop(
        &mut self,
        by: KeyId,
        stop: OperatorStop,
        new_details: StopDetails,
    ) -> &mut OperatorStop {
        // An earlier stop without stored details has no reason and no end.
        let old_details =
            self.stop_details.remove(&by).or_else(|| self.stops.contains_key(&by).then(StopDetails::default));
        // FOLD-O26: the stop that ends later decides, and one without an end lasts longest.
        let ends_later = |one: &StopDetails, other: &StopDetails| match (one.until, other.until) {
            (_, None) => false,
            (None, Some(_)) => true,
            (Some(one), Some(other)) => one > other,
        };
        let (longer, shorter) = match old_details {
            Some(old_details) if ends_later(&old_details, &new_details) => (old_details, new_details),
            old_details => (new_details, old_details.unwrap_or_default()),
        };
        let details = StopDetails { reason: longer.reason.or(shorter.reason), ..longer };
        // Empty details are not stored.
        if details != StopDetails::default() {
            self.stop_details.insert(by, details);
        }
        let merged = self.stops.entry(by).or_insert(stop);
        merged.mode = merged.mode.max(stop.mode);
        merged.counter = merged.counter.max(stop.counter);
        merged
    }

    /// Stops the target after the cluster has recovered from a lost quorum (FOLD-N8). No operator issued this
    /// stop, so only an operator of the target's owner can remove it.
    pub(super) fn hold_after_quorum_loss(&mut self, now: Option<UnixMillis>) {
        self.stop(KeyId::ZERO, StopMode::Hold, 0, now, StopDetails::default());
    }

    /// Removes the stops that the given operators issued for this target (FOLD-O5). If no stop remains and
    /// the target has no plan, its mode returns to `Act`, which lets agents apply plans (FOLD-O6).
    pub(super) fn remove_stops(&mut self, stops: &BTreeSet<KeyId>, cycle: CycleNumber, has_plan: bool) {
        self.stops.retain(|by, _| !stops.contains(by));
        self.stop_details.retain(|by, _| !stops.contains(by));
        if self.is_stopped() {
            return;
        }
        self.resumed_in_cycle = cycle;
        if !has_plan {
            self.mode.set_stored(Mode::Act);
        }
    }

    /// Checks that the key can be bound, optionally replacing a bound key (FOLD-O10).
    pub(super) fn check_can_bind_key(
        &self,
        key: KeyId,
        replaces: Option<KeyId>,
    ) -> Result<(), OperatorRefusal> {
        if self.is_bound(key) {
            return Err(OperatorRefusal::AlreadyBound(key));
        }
        if let Some(replaced) = replaces.filter(|replaced| !self.is_bound(*replaced)) {
            return Err(OperatorRefusal::NotBound(replaced));
        }
        if replaces.is_none() && self.bound_agent_keys().count() >= MAX_BOUND_KEYS {
            return Err(OperatorRefusal::TooManyKeys { most: MAX_BOUND_KEYS, when: "are bound" });
        }
        if !self.agents.contains_key(&key) && self.agents.len() >= MAX_KEYS_EVER_BOUND {
            return Err(OperatorRefusal::TooManyKeys { most: MAX_KEYS_EVER_BOUND, when: "were ever bound" });
        }
        Ok(())
    }

    /// Authorizes an agent key for this target, and unbinds the key in `replaces`, if any. A key that was
    /// bound before keeps its receipt counter (FOLD-O10, FOLD-O12).
    pub(super) fn bind(&mut self, key: PublicKey, replaces: Option<KeyId>) {
        if let Some(replaced) = replaces {
            self.unbind(replaced);
        }
        self.agents.entry(key.id()).or_insert_with(|| Box::new(AgentKey::new(key))).bound = true;
    }

    /// Checks that the key is bound and is not the only bound key (FOLD-O11).
    pub(super) fn check_can_unbind_key(&self, key: KeyId) -> Result<(), OperatorRefusal> {
        if !self.is_bound(key) {
            Err(OperatorRefusal::NotBound(key))
        } else if self.bound_agent_keys().count() == 1 {
            Err(OperatorRefusal::LastKey)
        } else {
            Ok(())
        }
    }

    /// Unbinds an agent key from the target, but keeps the key's receipt counter to prevent replays
    /// (FOLD-O11).
    pub(super) fn unbind(&mut self, key: KeyId) {
        if let Some(agent) = self.agents.get_mut(&key) {
            agent.bound = false;
        }
    }

    /// Marks a receipt counter of this agent key as used, and returns whether the receipt is the key's newest
    /// or arrived late (FOLD-A3). Returns `None` if the key is not bound to the target, or if the counter is
    /// already used or too old.
    pub(super) fn consume_receipt_counter(&mut self, key: KeyId, counter: u64) -> Option<ReceiptOrder> {
        self.agents.get_mut(&key).filter(|agent| agent.bound)?.consume_counter(counter)
    }

    /// Returns a copy in which the agent key `bind` is bound to the target and the key `unbind` is not. A key
    /// that is already in the requested state is left as it is (FOLD-O19).
    pub(super) fn with_agent_key_change(
        &self,
        bind: Option<PublicKey>,
        unbind: Option<KeyId>,
    ) -> Result<Self, OperatorRefusal> {
        let mut changed = self.clone();
        // Ignore the parts of the request that are already done, so that it can be repeated.
        let unbind = unbind.filter(|key| self.is_bound(*key));
        if let Some(key) = bind.filter(|key| !self.is_bound(key.id())) {
            self.check_can_bind_key(key.id(), unbind)?;
            changed.bind(key, unbind);
        } else if let Some(key) = unbind {
            self.check_can_unbind_key(key)?;
            changed.unbind(key);
        }
        Ok(changed)
    }

    /// Returns whether this agent key is bound, so that its receipts are accepted.
    #[must_use]
    pub fn is_bound(&self, key: KeyId) -> bool {
        self.agents.get(&key).is_some_and(|agent| agent.bound)
    }
}

impl AgentKey {
    const fn new(key: PublicKey) -> Self {
        Self { key, bound: true, counter: 0, replay_window: 0 }
    }

    /// Classifies a receipt's counter as the highest so far for this agent key, or as arriving late. Returns
    /// `None` if the counter is already used or too old (FOLD-A3).
    fn classify_counter(&self, counter: u64) -> Option<ReceiptOrder> {
        if counter > self.counter {
            return Some(ReceiptOrder::Newest);
        }
        let bit = replay_window_bit(self.counter - counter)?;
        (counter > 0 && self.replay_window & bit == 0).then_some(ReceiptOrder::Late)
    }

    /// Marks a receipt's counter as used, and returns whether it is the newest or a late one. Returns `None`
    /// if it is already used or too old. The replay window has a bit for each of the 64 counters below the
    /// newest.
    fn consume_counter(&mut self, counter: u64) -> Option<ReceiptOrder> {
        let order = self.classify_counter(counter)?;
        match order {
            ReceiptOrder::Newest => {
                let step = counter - self.counter;
                // Shift the window to the new counter, and set the bit of the previous newest one.
                let shifted = u32::try_from(step).ok().and_then(|step| self.replay_window.checked_shl(step));
                self.replay_window = shifted.unwrap_or(0) | replay_window_bit(step).unwrap_or(0);
                self.counter = counter;
            }
            ReceiptOrder::Late => {
                self.replay_window |= replay_window_bit(self.counter - counter).unwrap_or(0);
            }
        }
        Some(order)
    }
}

/// Returns the replay window bit for a counter that is `distance` below the newest, or `None` unless the
/// distance is 1 to 64.
const fn replay_window_bit(distance: u64) -> Option<u64> {
    match distance {
        1..=64 => Some(1 << (distance - 1)),
        _ => None,
    }
}
