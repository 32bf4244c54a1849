//! What operators have ordered: which targets are stopped, whose receipts count, who wants other policies, and which
//! plans are approved (rules FOLD-O1 to FOLD-O18, FOLD-G1 to FOLD-G7). It verifies no signature, knows no plan's
//! content, and derives no head.
//!
//! Invariant: a refused request changes nothing but its key's counter.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    approvals::Consent,
    parties::Parties,
    permit::Permit,
    policies::{Asked, PolicySignature, PolicySignatures, Wanted, wanted},
};
use crate::{
    conduct::Motion,
    log::{
        change::Turn,
        refusal::{NotAwaited, OperatorRefusal},
    },
    operator_request::{All, OperatorAction, Selection, VerifiedOperatorRequest},
};
use quorate_documents::{
    genesis::Genesis,
    policy::Target,
    root::{Operator, Operators},
    rules::Rules,
};
use quorate_types::{CycleNumber, Digest, KeyId, PublicKey, TargetId, UnixMillis};

/// How far a request's counter may be above the key's newest one. Any clock's milliseconds since 1970 are a first
/// counter until the year 2527, and a million of the widest jumps by mistake still leave a larger counter.
pub const MAX_COUNTER_JUMP: u64 = 1 << 44;

/// What operators have ordered, of all targets.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Operations {
    /// Of each operator's key the request with the newest counter.
    newest: BTreeMap<KeyId, Newest>,
    /// In the genesis' order.
    /// Copies share them: the API gets one after every block with a plan or a receipt.
    targets: Vec<Arc<Permit>>,
    policies: PolicySignatures,
    /// The places of the targets that wait for a resume without being stopped (FOLD-S10). It follows from the rest of the state.
    #[borsh(skip)]
    pub(super) resumable: BTreeSet<usize>,
}

/// What follows from a request that takes effect, beyond what operators have ordered.
#[derive(Debug, Default)]
pub(super) struct Consequences {
    /// The places of the targets that a head must tell of.
    pub(super) places: BTreeSet<usize>,
    /// The policies and targets that are in force from now on, when others are, and the requests for them.
    pub(super) adopted: Option<(Wanted, BTreeMap<KeyId, Digest>)>,
}

impl Consequences {
    const fn told(places: BTreeSet<usize>) -> Self {
        Self { places, adopted: None }
    }
}

/// FOLD-O1 and FOLD-O17: what only later rules know is malformed, and takes no counter.
pub(super) fn judge_form(request: &VerifiedOperatorRequest, rules: Rules) -> Result<(), OperatorRefusal> {
    let action = &request.request().request;
    if matches!(action, OperatorAction::ChangeAgents { .. }) && !rules.changes_agents_in_bulk()
        || matches!(action, OperatorAction::Conduct { .. }) && !rules.tracks_conduct()
    {
        let why = format!("the body is malformed: unknown variant `{}`", action.kind());
        return Err(OperatorRefusal::NotVerified(why));
    }
    let OperatorAction::ChangePolicies { policies, targets, sources, times, .. } = action else {
        return Ok(());
    };
    if let Some(why) = policies.newer_setting(rules) {
        return Err(OperatorRefusal::NotVerified(why.to_owned()));
    }
    let fields = [(targets.is_some(), "targets"), (sources.is_some(), "sources"), (times.is_some(), "times")];
    let unknown = fields.into_iter().find_map(|(is_there, field)| is_there.then_some(field));
    match unknown.filter(|_| !rules.reconfigures_within_an_epoch()) {
        Some(field) => {
            let why = format!("the body is malformed: unknown field `{field}`");
            Err(OperatorRefusal::NotVerified(why))
        }
        None => Ok(()),
    }
}

/// The newest request of an operator's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Newest {
    /// Its counter.
    pub counter: u64,
    /// SHA-256 of its body.
    pub digest: Digest,
    /// Whether it was accepted.
    pub took_effect: bool,
}

impl Operations {
    pub(super) fn new(genesis: &Genesis) -> Self {
        Self {
            newest: BTreeMap::new(),
            targets: first_permits(genesis.targets.iter()).collect(),
            policies: PolicySignatures::default(),
            resumable: BTreeSet::new(),
        }
    }

    /// Whether it can be of this genesis and root: a line for each target, keys within their bounds, and signatures of
    /// operators.
    pub(super) fn fits(&self, genesis: &Genesis, operators: &Operators) -> bool {
        self.targets.len() == genesis.targets.len()
            && self.targets.iter().all(|permit| permit.is_sound())
            && self.policies.fits(operators)
    }

    /// FOLD-N5: in the next epoch only these operators go on as they were.
    pub(super) fn succeed(&mut self, stays: impl Fn(KeyId) -> bool) {
        self.targets.iter_mut().for_each(|permit| Arc::make_mut(permit).keep_approvals(&stays));
        self.policies.keep_waiting(&stays);
    }

    /// FOLD-N8.
    pub(super) fn hold_after_loss(&mut self, genesis: &Genesis, now: Option<UnixMillis>) {
        for (place, _) in genesis.present_targets() {
            if let Some(permit) = self.permit(place) {
                permit.hold_after_loss(now);
            }
        }
    }

    /// Whose signatures stand behind the policies in force, and behind others.
    #[must_use]
    pub const fn policies(&self) -> &PolicySignatures {
        &self.policies
    }

    /// What is known of the target at this place of the genesis.
    #[must_use]
    pub fn target(&self, place: usize) -> Option<&Permit> {
        self.targets.get(place).map(Arc::as_ref)
    }

    fn permit(&mut self, place: usize) -> Option<&mut Permit> {
        self.targets.get_mut(place).map(Arc::make_mut)
    }

    /// The newest counter of an operator's key; zero before its first request.
    #[must_use]
    pub fn counter(&self, key: KeyId) -> u64 {
        self.newest.get(&key).map_or(0, |newest| newest.counter)
    }

    /// The newest request of each operator's key.
    pub fn newest(&self) -> impl Iterator<Item = (KeyId, Newest)> {
        self.newest.iter().map(|(key, newest)| (*key, *newest))
    }

    /// Whether the request would be accepted now, without taking it. Its expiry is not looked at. A motion always passes: whether it can be
    /// carried changes with every window, and some replicas would refuse what another has ordered.
    ///
    /// # Errors
    /// [`OperatorRefusal`] names the first rule that it breaks.
    pub fn judge(
        &self,
        request: &VerifiedOperatorRequest,
        parties: Parties<'_>,
    ) -> Result<(), OperatorRefusal> {
        judge_form(request, parties.genesis.rules)?;
        self.judge_counter(request)?;
        let operator = request.operator();
        match &request.request().request {
            OperatorAction::Stop { targets, .. } => places(targets, parties.genesis).map(drop),
            OperatorAction::Resume { targets, seen } => {
                self.resumable(targets, seen, operator, parties).map(drop)
            }
            OperatorAction::BindAgent { target, ed25519, replaces } => {
                self.bindable(target, *ed25519, *replaces, operator, parties).map(drop)
            }
            OperatorAction::UnbindAgent { target, keyid } => {
                self.unbindable(target, *keyid, operator, parties.genesis).map(drop)
            }
            OperatorAction::ChangeAgents { targets, bind, unbind } => {
                self.with_other_agents(targets, *bind, *unbind, operator, parties).map(drop)
            }
            OperatorAction::ChangePolicies { in_force, policies, targets, sources, times } => {
                let (targets, sources, times) = (targets.as_ref(), sources.as_deref(), times.as_deref());
                wanted(&Asked { in_force: *in_force, policies, targets, sources, times }, parties).map(drop)
            }
            OperatorAction::Conduct { .. } => Ok(()),
            OperatorAction::WithdrawPolicies {} => self.policies.may_withdraw(operator.key.id()),
            OperatorAction::Approve { target, plan } => {
                self.approvable(target, *plan, operator, parties, None).map(drop)
            }
            OperatorAction::Reject { target, plan } => {
                self.awaited(target, *plan, parties.genesis, None).map(drop)
            }
        }
    }

    /// FOLD-O2 to FOLD-O18: takes a verified request. `check` judges a motion, which the caller carries out.
    pub(super) fn take(
        &mut self,
        request: &VerifiedOperatorRequest,
        parties: Parties<'_>,
        check: impl Fn(&Motion) -> Result<(), OperatorRefusal>,
        (now, cycle): (Option<UnixMillis>, CycleNumber),
        has_plan: impl Fn(usize) -> bool,
    ) -> Result<Consequences, OperatorRefusal> {
        self.judge_counter(request)?;
        let signed = request.request();
        if now.is_some_and(|now| now > signed.expires_at) {
            return Err(OperatorRefusal::Expired(signed.expires_at)); // FOLD-O2
        }
        let taken = self.carry_out(request, parties, check, (now, cycle), has_plan);
        let (counter, digest, took_effect) = (signed.counter, request.digest(), taken.is_ok());
        self.newest.insert(request.operator().key.id(), Newest { counter, digest, took_effect }); // FOLD-O2
        taken
    }

    /// FOLD-O3 to FOLD-O18: a request whose counter is new.
    #[expect(clippy::too_many_lines, reason = "one arm for each kind of request")]
    fn carry_out(
        &mut self,
        request: &VerifiedOperatorRequest,
        parties: Parties<'_>,
        check: impl Fn(&Motion) -> Result<(), OperatorRefusal>,
        (now, cycle): (Option<UnixMillis>, CycleNumber),
        has_plan: impl Fn(usize) -> bool,
    ) -> Result<Consequences, OperatorRefusal> {
        let (operator, signed) = (request.operator(), request.request());
        match &signed.request {
            OperatorAction::Stop { targets, mode } => {
                let places = places(targets, parties.genesis)?;
                for place in &places {
                    if let Some(permit) = self.permit(*place) {
                        permit.stop(operator.key.id(), *mode, signed.counter, now);
                    }
                }
                Ok(Consequences::told(places))
            }
            OperatorAction::Resume { targets, seen } => {
                let lifted = self.resumable(targets, seen, operator, parties)?;
                for (place, stops) in &lifted {
                    if let Some(permit) = self.permit(*place) {
                        permit.lift(stops, cycle, has_plan(*place));
                    }
                }
                Ok(Consequences::told(lifted.into_keys().collect()))
            }
            OperatorAction::BindAgent { target, ed25519, replaces } => {
                let (place, key) = self.bindable(target, *ed25519, *replaces, operator, parties)?;
                if let Some(permit) = self.permit(place) {
                    permit.bind(key, *replaces);
                }
                Ok(Consequences::default())
            }
            OperatorAction::UnbindAgent { target, keyid } => {
                let place = self.unbindable(target, *keyid, operator, parties.genesis)?;
                if let Some(permit) = self.permit(place) {
                    permit.unbind(*keyid);
                }
                Ok(Consequences::default())
            }
            OperatorAction::ChangeAgents { targets, bind, unbind } => {
                for (place, changed) in self.with_other_agents(targets, *bind, *unbind, operator, parties)? {
                    if let Some(permit) = self.targets.get_mut(place) {
                        *permit = Arc::new(changed);
                    }
                }
                Ok(Consequences::default())
            }
            OperatorAction::ChangePolicies { in_force, policies, targets, sources, times } => {
                let (targets, sources, times) = (targets.as_ref(), sources.as_deref(), times.as_deref());
                let asked = Asked { in_force: *in_force, policies, targets, sources, times };
                let wanted = wanted(&asked, parties)?; // FOLD-O13, FOLD-O17
                let (request, until) = (request.digest(), signed.expires_at);
                let signature = PolicySignature { policies: wanted.digest, request, until };
                let requests = self.policies.sign(operator.key.id(), signature, &wanted, parties, now);
                let adopted = requests.map(|requests| (wanted, requests));
                Ok(Consequences { places: BTreeSet::new(), adopted })
            }
            OperatorAction::Conduct { motion } => check(motion).map(|()| Consequences::default()),
            OperatorAction::WithdrawPolicies {} => {
                self.policies.withdraw(operator.key.id())?; // FOLD-O16
                Ok(Consequences::default())
            }
            OperatorAction::Approve { target, plan } => {
                let (place, owner) = self.approvable(target, *plan, operator, parties, now)?;
                if let Some(permit) = self.permit(place) {
                    permit.approve(operator, owner, parties.operators);
                }
                Ok(Consequences::told(BTreeSet::from([place])))
            }
            OperatorAction::Reject { target, plan } => {
                let (place, _) = self.awaited(target, *plan, parties.genesis, now)?;
                if let Some(permit) = self.permit(place) {
                    permit.reject();
                }
                Ok(Consequences::told(BTreeSet::from([place])))
            }
        }
    }

    /// FOLD-F5: the genesis has new targets behind those that were there.
    pub(super) fn add_targets(&mut self, genesis: &Genesis) {
        self.targets.extend(first_permits(genesis.targets.iter().skip(self.targets.len())));
    }

    /// FOLD-F7: the target at this place was removed in this control cycle.
    pub(super) fn remove_target(&mut self, place: usize, cycle: CycleNumber) {
        if let Some(permit) = self.permit(place) {
            permit.remove(cycle);
        }
    }

    /// FOLD-F7: the target at this place is there again, and may have had plans.
    pub(super) fn begin_again(&mut self, place: usize, target: &Target, has_plan: bool) {
        if let Some(permit) = self.permit(place) {
            permit.begin_again(target, has_plan);
        }
    }

    /// FOLD-F9: the target was added in this control cycle. `is_returning` means that the slot was its own before.
    pub(super) fn admit(&mut self, place: usize, target: &Target, cycle: CycleNumber, is_returning: bool) {
        if let Some(permit) = self.permit(place) {
            permit.admit(target, cycle, is_returning);
        }
    }

    /// FOLD-O6 and FOLD-G1: the next logged plan of the target may be applied, or waits for approvals.
    pub(super) fn plan_logged(&mut self, place: usize, consent: Option<Consent>) {
        if let Some(permit) = self.permit(place) {
            permit.plan_logged(consent);
        }
    }

    /// FOLD-G7: the policy of the target's newest plan is no longer in force.
    pub(super) fn policy_is_gone(&mut self, place: usize) {
        if let Some(permit) = self.permit(place) {
            permit.policy_is_gone();
        }
    }

    /// FOLD-A3: takes the counter of a receipt by this key; `None` when it counts no more.
    #[doc(hidden)]
    pub fn take_receipt_counter(&mut self, place: usize, key: KeyId, counter: u64) -> Option<Turn> {
        self.permit(place)?.take_receipt_counter(key, counter)
    }

    /// FOLD-O2.
    fn judge_counter(&self, request: &VerifiedOperatorRequest) -> Result<(), OperatorRefusal> {
        let got = request.request().counter;
        let newest = self.newest.get(&request.operator().key.id());
        let last = newest.map_or(0, |newest| newest.counter);
        let most = last.saturating_add(MAX_COUNTER_JUMP);
        if let Some(Newest { took_effect, .. }) = newest.filter(|newest| newest.digest == request.digest()) {
            Err(OperatorRefusal::Duplicate { took_effect: *took_effect })
        } else if got <= last {
            Err(OperatorRefusal::OldCounter { got, last })
        } else if got > most {
            Err(OperatorRefusal::CounterAhead { got, most })
        } else {
            Ok(())
        }
    }

    /// FOLD-S7.
    pub(super) fn withdraw(&mut self, place: usize) {
        if let Some(permit) = self.permit(place) {
            permit.withdraw();
        }
    }

    /// FOLD-S7.
    pub(super) fn reinstate(&mut self, place: usize, seq: CycleNumber) -> bool {
        self.permit(place).is_some_and(|permit| permit.reinstate(seq))
    }

    /// FOLD-O3 and FOLD-O5: which stops of which targets end.
    fn resumable(
        &self,
        targets: &Selection,
        seen: &BTreeMap<KeyId, u64>,
        operator: &Operator,
        parties: Parties<'_>,
    ) -> Result<BTreeMap<usize, BTreeSet<KeyId>>, OperatorRefusal> {
        let genesis = parties.genesis;
        let (mut lifted, mut later) = (BTreeMap::new(), None);
        for place in places(targets, genesis)? {
            let Some((target, permit)) = genesis.targets.get(place).zip(self.targets.get(place)) else {
                continue;
            };
            let mut stops = BTreeSet::new();
            let mut unseen = None;
            for (by, stop) in permit.liftable(operator, &target.owner) {
                if seen.get(&by).is_some_and(|seen| *seen >= stop.counter) {
                    stops.insert(by);
                } else {
                    unseen = Some(later_stop(target, by, parties.operators));
                }
            }
            let is_waiting = self.resumable.contains(&place) && operator.owner == target.owner; // FOLD-S10
            if !stops.is_empty() || is_waiting && !permit.is_stopped() {
                lifted.insert(place, stops);
            } else if matches!(targets, Selection::These(_)) {
                return Err(unseen.unwrap_or_else(|| nothing_to_lift(permit, operator, target)));
            }
            later = later.or(unseen);
        }
        if lifted.is_empty() {
            let nothing = || OperatorRefusal::NothingToResume(operator.name.clone());
            return Err(later.unwrap_or_else(nothing));
        }
        Ok(lifted)
    }

    /// FOLD-O10.
    fn bindable(
        &self,
        target: &TargetId,
        ed25519: Digest,
        replaces: Option<KeyId>,
        operator: &Operator,
        parties: Parties<'_>,
    ) -> Result<(usize, PublicKey), OperatorRefusal> {
        let (place, permit) = self.owned(target, operator, parties.genesis)?;
        let key = agent_key(ed25519, parties)?;
        permit.may_bind(key.id(), replaces)?;
        Ok((place, key))
    }

    /// FOLD-O19: the targets' places, and their permits after the change.
    fn with_other_agents(
        &self,
        targets: &BTreeSet<TargetId>,
        bind: Option<Digest>,
        unbind: Option<KeyId>,
        operator: &Operator,
        parties: Parties<'_>,
    ) -> Result<Vec<(usize, Permit)>, OperatorRefusal> {
        let bind = bind.map(|raw| agent_key(raw, parties)).transpose()?;
        let changed = |target| {
            let (place, permit) = self.owned(target, operator, parties.genesis)?;
            Ok((place, permit.with_agents(bind, unbind)?))
        };
        targets.iter().map(changed).collect()
    }

    /// FOLD-O11.
    fn unbindable(
        &self,
        target: &TargetId,
        keyid: KeyId,
        operator: &Operator,
        genesis: &Genesis,
    ) -> Result<usize, OperatorRefusal> {
        let (place, permit) = self.owned(target, operator, genesis)?;
        permit.may_unbind(keyid)?;
        Ok(place)
    }

    /// FOLD-G2: the target's place and what is said of its newest plan, when that is this one and waits.
    fn awaited(
        &self,
        id: &TargetId,
        plan: Digest,
        genesis: &Genesis,
        now: Option<UnixMillis>,
    ) -> Result<(usize, &Consent), OperatorRefusal> {
        let unknown = || OperatorRefusal::UnknownTarget(id.clone());
        let place = genesis.place(id).ok_or_else(unknown)?;
        let permit = self.targets.get(place).ok_or_else(unknown)?;
        let refused = |why| OperatorRefusal::NotAwaited { target: id.clone(), why };
        let consent = permit.consent().ok_or_else(|| refused(NotAwaited::NoneNeeded))?;
        consent.check(plan, now).map_err(refused)?;
        Ok((place, consent))
    }

    /// FOLD-G2 and FOLD-G3: the target's place and owner.
    fn approvable<'a>(
        &self,
        id: &TargetId,
        plan: Digest,
        operator: &Operator,
        parties: Parties<'a>,
        now: Option<UnixMillis>,
    ) -> Result<(usize, &'a str), OperatorRefusal> {
        let (place, consent) = self.awaited(id, plan, parties.genesis, now)?;
        if let Some(other) = consent.of_owner(&operator.owner, parties.operators) {
            let (by, owner) = (other.name.clone(), other.owner.clone());
            return Err(OperatorRefusal::OwnerHasApproved { by, owner }); // FOLD-G3
        }
        let owner = parties.genesis.targets.get(place).map(|target| target.owner.as_str());
        Ok((place, owner.ok_or_else(|| OperatorRefusal::UnknownTarget(id.clone()))?))
    }

    /// The target's place, when the operator acts for its owner.
    fn owned(
        &self,
        id: &TargetId,
        operator: &Operator,
        genesis: &Genesis,
    ) -> Result<(usize, &Permit), OperatorRefusal> {
        let unknown = || OperatorRefusal::UnknownTarget(id.clone());
        let place = genesis.place(id).ok_or_else(unknown)?;
        let (target, permit) = genesis.targets.get(place).zip(self.targets.get(place)).ok_or_else(unknown)?;
        if target.owner == operator.owner {
            Ok((place, permit))
        } else {
            Err(not_permitted(operator, target, ""))
        }
    }
}

/// FOLD-O10: the key, if an agent may have it.
fn agent_key(ed25519: Digest, parties: Parties<'_>) -> Result<PublicKey, OperatorRefusal> {
    let key = PublicKey::from_bytes(ed25519.as_bytes()).map_err(OperatorRefusal::BadKey)?;
    if parties.committee.place_of(&key).is_some() || parties.operators.has_role(&key) {
        return Err(OperatorRefusal::KeyTaken);
    }
    Ok(key)
}

/// FOLD-O3: the places of the targets.
fn places(targets: &Selection, genesis: &Genesis) -> Result<BTreeSet<usize>, OperatorRefusal> {
    match targets {
        Selection::All(All::All) => Ok(genesis.present_targets().map(|(place, _)| place).collect()),
        Selection::These(names) => names
            .iter()
            .map(|name| genesis.place(name).ok_or_else(|| OperatorRefusal::UnknownTarget(name.clone())))
            .collect(),
    }
}

fn later_stop(target: &Target, by: KeyId, operators: &Operators) -> OperatorRefusal {
    let name = operators.by_key(by).map_or_else(|| by.to_string(), |operator| operator.name.clone());
    OperatorRefusal::StoppedLater { target: target.id.clone(), operator: name }
}

fn nothing_to_lift(permit: &Permit, operator: &Operator, target: &Target) -> OperatorRefusal {
    if permit.is_stopped() {
        let also = "; an operator of the owner, or who stopped it, may resume it";
        not_permitted(operator, target, also)
    } else {
        OperatorRefusal::NotStopped(target.id.clone())
    }
}

fn not_permitted(operator: &Operator, target: &Target, also: &'static str) -> OperatorRefusal {
    OperatorRefusal::NotPermitted {
        operator: operator.name.clone(),
        acts_for: operator.owner.clone(),
        target: target.id.clone(),
        owner: target.owner.clone(),
        also,
    }
}

/// Targets of one agent share their permit until something happens to them.
fn first_permits<'a>(targets: impl Iterator<Item = &'a Target>) -> impl Iterator<Item = Arc<Permit>> {
    let mut last: Option<Arc<Permit>> = None;
    targets.map(Permit::first).map(move |permit| {
        let shared = last.take().filter(|last| **last == permit).unwrap_or_else(|| Arc::new(permit));
        Arc::clone(last.insert(shared))
    })
}
