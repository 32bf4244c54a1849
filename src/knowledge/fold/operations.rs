//! The state that operators control: stopped targets, bound agent keys, pending policy changes and plan
//! approvals (rules FOLD-O1 to FOLD-O24, FOLD-G1 to FOLD-G7). It does not verify signatures, read the content
//! of plans or derive heads.
//!
//! Invariant: a refused request changes nothing except its key's counter.
//!
//! # Operators
//!
//! - **FOLD-O1** An operator's request is refused unless it is well-formed and is signed, for this cluster
//!   and epoch, by exactly one operator in the root.
//! - **FOLD-O2** The request's counter must be higher than the newest counter of the operator's key. It then
//!   becomes the newest counter, even if a later rule refuses the request, so a failed request can never be
//!   replayed. A second copy of the same request in the log has its own refusal reason, because requests are
//!   sent to several replicas. For each key, the state records whether its newest request took effect. A
//!   request is refused without consuming its counter if agreed time is after its `expires_at`; otherwise a
//!   replica that withheld a resume could use it to lift a later stop. The counter is also not consumed if it
//!   is more than 2^44 above the newest; otherwise one wrong number could exhaust the key's counters.
//! - **FOLD-O3** The request's targets must be in the genesis. It takes effect for all targets that it names,
//!   or for none. In a stop, "all" means every target. In a resume, it means every target that the operator
//!   may resume, and there must be at least one.
//! - **FOLD-O5** An operator of the target's owner can lift all stops of the target. Any other operator can
//!   lift only their own. A resume lifts only the stops that its signer has seen: for each operator whose
//!   stops it lifts, it names the counter of the newest stop seen. A stop remains if its operator is not
//!   named, or if its newest counter is higher than the named one, which means that it came later. Counters
//!   increase along the log, so a replica cannot lift a stop by ordering an earlier resume after it.
//! - **FOLD-O6** Lifting the last stop does not change the mode, because the newest plan was logged before
//!   the resume. The mode returns to act with the next logged plan (or becomes waiting, by FOLD-G1). If the
//!   target has no plan, it returns to act immediately.
//! - **FOLD-O7** A certified plan is refused while its target is stopped. After a resume, a plan is refused
//!   unless its sequence number is higher than the cycle in which the last stop was lifted, because it would
//!   have been decided before the resume.
//! - **FOLD-O8** The snapshot lists the stopped targets and the operators who stopped them. No plans are made
//!   for these targets.
//! - **FOLD-O9** After an accepted stop or resume, every shard that contains one of its targets gets a new
//!   head (FOLD-H2), even if no mode changed. If there is no agreed time yet, the heads of the first slot
//!   show the result.
//! - **FOLD-O10** An operator of the target's owner can bind an agent key to the target. The key must be a
//!   valid public key, must not belong to a replica, operator or owner, and must not already be bound to the
//!   target. A target can have at most 8 bound keys at a time, and 256 in total. The new key may replace a
//!   bound key in the same request.
//! - **FOLD-O11** An operator of the target's owner can unbind a bound key, unless it is the target's last
//!   one.
//! - **FOLD-O12** The first bound key is the agent key in the genesis. A key's counter is kept after the key
//!   is unbound, so binding it again does not allow old receipts to be replayed.
//! - **FOLD-O19** Under rules 2, one request can bind a key to many targets, unbind a key from them, or both.
//!   FOLD-O10 and FOLD-O11 apply to each target. Targets that are already in the requested state are skipped,
//!   so the request can be repeated. If the request is refused for one target, no target changes.
//! - **FOLD-O25** Under rules 3, a request's signature may cover the digest of its body instead of the body.
//! - **FOLD-O27** When a window closes, each stop whose end has passed is removed. Other operators' stops stay.
//!   Unlike a resume, this clears no failures.
//! - **FOLD-O28** A request to relearn needs the right to resume its targets, and a policy must scale each of them.
//!   Analysis applies it (ANA-L6).
//! - **FOLD-O29** Under rules 4, a removed target's stops are kept under its name. They can be lifted, end in time,
//!   and return with the target. A change is refused if more than 1,024 removed targets would be stopped.
//! - **FOLD-O30** Under rules 4, a resume, an approval, a proposal, and a request to end a hold, enable a proposer,
//!   relearn or bind a key wait until f + 1 replicas have signed a time at which the request was in the log and had not
//!   expired. It is then checked and applied. Such a time may exceed the expiry by a window and its grace, as agreed
//!   time lags by that much. Waiting requests are dropped at the end of their epoch.
//!
//! `actions` defines FOLD-O4 and FOLD-O26, `policies` defines FOLD-O13 to FOLD-O18, and `rights` defines
//! FOLD-O20 to FOLD-O24.

mod actions;
mod agent_keys;
mod patterns;
mod resumes;

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    approvals::PlanApprovals,
    epoch_context::EpochContext,
    policies::{PolicySignatures, RequestedChange, ValidatedChange, validate_change},
    removed_stops::{MAX_REMOVED_STOPPED_TARGETS, RemovedStops, RemovedTarget, StopsOfAll},
    rights::check_rights,
    target_controls::TargetControls,
};
use crate::{
    log::{
        change::ReceiptOrder,
        refusal::{ApprovalRefusal, OperatorRefusal},
    },
    operator_request::{AllTargets, OperatorAction, TargetSelection, VerifiedOperatorRequest},
};
use quorate_documents::{
    genesis::Genesis,
    pattern::Pattern,
    policy::ActionKind,
    policy::Target,
    root::{Operator, Operators},
    rules::Rules,
};
use quorate_types::{CycleNumber, Digest, KeyId, TargetId, UnixMillis};

/// The maximum amount by which a request's counter may exceed the key's newest counter. A Unix time in
/// milliseconds is a valid first counter until the year 2527, and even a million accidental jumps of this
/// size do not exhaust the counter.
pub const MAX_COUNTER_JUMP: u64 = 1 << 44;

/// The combined effect of all operator requests: stops, agent keys, approvals and policy signatures.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct OperatorState {
    /// The request with the highest counter, for each operator key.
    newest: BTreeMap<KeyId, NewestOperatorRequest>,
    /// The per-target state, in genesis order. The entries are shared between clones, because the API
    /// receives a clone after every block that contains a plan or a receipt.
    targets: Vec<Arc<TargetControls>>,
    policies: PolicySignatures,
    /// The indexes of the targets that an operator may resume although they are not stopped (FOLD-S10). Such
    /// a target is in backoff, had its plans repeatedly undone by hand, or caused a policy template to be
    /// halted. The set is derived from the rest of the state.
    #[borsh(skip)]
    pub(super) resumable: BTreeSet<usize>,
    /// The keys that were ever suspended (FOLD-O23). They are encoded separately, and only under rules 3.
    #[borsh(skip)]
    pub(super) suspended: BTreeSet<KeyId>,
    /// It is encoded separately, and only under rules 4.
    #[borsh(skip)]
    pub(super) removed: RemovedStops,
    /// They are encoded with `removed`.
    #[borsh(skip)]
    pub(super) stops_of_all: StopsOfAll,
    /// The agent keys of each pattern, by its name. They are encoded separately, and only under rules 4.
    #[borsh(skip)]
    pub(super) patterns: BTreeMap<String, TargetControls>,
    /// The agent keys that were unbound last, oldest first. They are encoded with `patterns`.
    #[borsh(skip)]
    pub(super) recently_unbound: Vec<KeyId>,
}

/// The follow-up work that the caller must do after an operator's request is accepted.
#[derive(Debug, Default)]
pub(super) struct RequestEffects {
    /// The indexes of the targets whose shards need a new head.
    pub(super) target_indexes: BTreeSet<usize>,
    /// The policy change that now takes effect, if any, and the digests of the requests that signed it.
    pub(super) adopted: Option<(ValidatedChange, BTreeMap<KeyId, Digest>)>,
}

impl RequestEffects {
    const fn for_targets(target_indexes: BTreeSet<usize>) -> Self {
        Self { target_indexes, adopted: None }
    }
}

/// Checks that the request uses only features of the current rules version (FOLD-O1, FOLD-O17). Otherwise it
/// is refused as malformed, and its counter is not consumed.
pub(super) fn check_supported_by_rules(
    request: &VerifiedOperatorRequest,
    rules: Rules,
) -> Result<(), OperatorRefusal> {
    let action = &request.request().request;
    // Use the parse error of a program that predates the action, so that all replicas refuse alike.
    if !is_action_known(action, rules) {
        let why = format!("the body is malformed: unknown variant `{}`", action.kind());
        return Err(OperatorRefusal::NotVerified(why));
    }
    let OperatorAction::ChangePolicies { policies, targets, sources, times, .. } = action else {
        return Ok(());
    };
    if let Some(why) = policies.unsupported_setting(rules) {
        return Err(OperatorRefusal::NotVerified(why.to_owned()));
    }
    if sources.as_ref().is_some_and(|change| !change.relays.is_empty()) && !rules.authenticates_by_key() {
        return Err(OperatorRefusal::NotVerified(
            "relays with keys need rules 3: see docs/upgrade.md".to_owned(),
        ));
    }
    if rules.reconfigures_within_an_epoch() {
        return Ok(());
    }

    // Under rules 1, a change can contain only policies.
    let field = if targets.is_some() {
        "targets"
    } else if sources.is_some() {
        "sources"
    } else if times.is_some() {
        "times"
    } else {
        return Ok(());
    };
    Err(OperatorRefusal::NotVerified(format!("the body is malformed: unknown field `{field}`")))
}

/// Returns whether this kind of action exists under these rules.
fn is_action_known(action: &OperatorAction, rules: Rules) -> bool {
    match action {
        OperatorAction::ChangeAgents { .. } => rules.changes_agents_in_bulk(),
        OperatorAction::Conduct { .. } => rules.tracks_conduct(),
        OperatorAction::Relearn { .. } => rules.learns_scaling(),
        OperatorAction::Suspend { .. } => rules.authenticates_by_key(),
        OperatorAction::StopWithDetails { .. } | OperatorAction::Proposal { .. } => rules.accepts_proposals(),
        OperatorAction::Stop { .. }
        | OperatorAction::Resume { .. }
        | OperatorAction::BindAgent { .. }
        | OperatorAction::UnbindAgent { .. }
        | OperatorAction::ChangePolicies { .. }
        | OperatorAction::WithdrawPolicies {}
        | OperatorAction::Approve { .. }
        | OperatorAction::Reject { .. } => true,
    }
}

/// The request that last consumed a key's counter. It is kept to refuse replays and to recognize duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct NewestOperatorRequest {
    pub counter: u64,
    /// The SHA-256 digest of the request's body.
    pub digest: Digest,
    /// Whether the request was accepted.
    pub took_effect: bool,
}

fn initial_pattern_controls(genesis: &Genesis) -> BTreeMap<String, TargetControls> {
    let controls = |pattern: &Pattern| TargetControls::for_new_target(&pattern.stand_in(), genesis.rules);
    genesis.patterns().iter().map(|pattern| (pattern.name().to_owned(), controls(pattern))).collect()
}

impl OperatorState {
    pub(super) fn new(genesis: &Genesis) -> Self {
        Self {
            newest: BTreeMap::new(),
            targets: initial_target_controls(genesis.targets.iter(), genesis.rules).collect(),
            policies: PolicySignatures::default(),
            resumable: BTreeSet::new(),
            suspended: BTreeSet::new(),
            removed: RemovedStops::default(),
            stops_of_all: StopsOfAll::default(),
            patterns: initial_pattern_controls(genesis),
            recently_unbound: Vec::new(),
        }
    }

    /// Returns whether this operator state is consistent with the genesis and the operators. It must have one
    /// entry per target, no target may have too many agent keys, and every pending signature must be from one
    /// of `operators`.
    pub(super) fn is_consistent_with(&self, genesis: &Genesis, operators: &Operators) -> bool {
        self.targets.len() == genesis.targets.len()
            && self.targets.iter().all(|controls| controls.is_valid(genesis.rules))
            && self.patterns.keys().eq(genesis.patterns().iter().map(Pattern::name))
            && self.patterns.values().all(|keys| keys.is_valid(genesis.rules))
            && self.removed.is_consistent_with(genesis)
            && self.policies.is_consistent_with(operators)
    }

    /// Drops the pending approvals and policy signatures of the operators that are suspended, or do not carry
    /// over to the next epoch (FOLD-N5, FOLD-O23).
    pub(super) fn retain_pending_signatures(&mut self, stays: impl Fn(KeyId) -> bool) {
        self.targets.iter_mut().for_each(|controls| Arc::make_mut(controls).retain_approvals(&stays));
        self.policies.retain_pending_signatures(&stays);
    }

    /// Puts every target on hold after recovery from a lost quorum (FOLD-N8).
    pub(super) fn hold_after_quorum_loss(&mut self, genesis: &Genesis, now: Option<UnixMillis>) {
        for (index, _) in genesis.present_targets() {
            if let Some(controls) = self.target_mut(index) {
                controls.hold_after_quorum_loss(now);
            }
        }
        for pattern in genesis.patterns() {
            self.removed
                .stop_future_members(pattern, genesis.rules, |controls| controls.hold_after_quorum_loss(now));
        }
    }

    /// Returns the signatures for the current policies and for pending policy changes.
    #[must_use]
    pub const fn policies(&self) -> &PolicySignatures {
        &self.policies
    }

    /// Returns the operator keys that are suspended, including those that have since left the root.
    #[must_use]
    pub const fn suspended_keys(&self) -> &BTreeSet<KeyId> {
        &self.suspended
    }

    /// Returns the stops, approvals and agent keys of the target at this index in the genesis.
    #[must_use]
    pub fn target(&self, index: usize) -> Option<&TargetControls> {
        self.targets.get(index).map(Arc::as_ref)
    }

    /// Returns the targets that were removed while they were stopped, and are still stopped (FOLD-O29).
    #[must_use]
    pub const fn removed_stopped_targets(&self) -> &BTreeMap<TargetId, RemovedTarget> {
        &self.removed.0
    }

    pub(super) fn target_mut(&mut self, index: usize) -> Option<&mut TargetControls> {
        self.targets.get_mut(index).map(Arc::make_mut)
    }

    /// Returns the newest counter of an operator's key, or zero before its first request.
    #[must_use]
    pub fn request_counter(&self, key: KeyId) -> u64 {
        self.newest.get(&key).map_or(0, |newest| newest.counter)
    }

    pub fn newest_requests(&self) -> impl Iterator<Item = (KeyId, NewestOperatorRequest)> {
        self.newest.iter().map(|(key, newest)| (*key, *newest))
    }

    /// Checks whether the request would be accepted now, without applying it. Its expiry time is not checked.
    /// An operator's vote for an action on replicas, such as a quarantine, always passes. The validity of
    /// such a vote can change with every window, so one replica might otherwise refuse a vote that another
    /// has already submitted. The same holds for a request about a proposal.
    pub fn check_request(
        &self,
        request: &VerifiedOperatorRequest,
        parties: EpochContext<'_>,
    ) -> Result<(), OperatorRefusal> {
        check_supported_by_rules(request, parties.genesis.rules)?;
        check_rights(request, &self.suspended, parties)?;
        let operator = request.operator();

        // FOLD-O22: a suspension may be signed in advance, so its counter is ignored.
        if !matches!(request.request().request, OperatorAction::Suspend { .. }) {
            self.check_counter(request)?;
        }
        let ignore_deadline = None;
        match &request.request().request {
            OperatorAction::Stop { targets, .. } | OperatorAction::StopWithDetails { targets, .. } => {
                target_indexes(targets, operator, parties).map(drop)
            }
            OperatorAction::Resume { targets, seen } => {
                self.stops_removed_by_resume(targets, seen, operator, parties).map(drop)
            }
            action @ (OperatorAction::BindAgent { .. }
            | OperatorAction::UnbindAgent { .. }
            | OperatorAction::ChangeAgents { .. }) => self.changed_keys(action, operator, parties).map(drop),
            OperatorAction::ChangePolicies { in_force, policies, targets, sources, times } => {
                let asked = RequestedChange {
                    in_force: *in_force,
                    policies,
                    targets: targets.as_ref(),
                    sources: sources.as_deref(),
                    times: times.as_deref(),
                };
                self.validate_change(&asked, parties).map(drop)
            }
            OperatorAction::Conduct { .. }
            | OperatorAction::Suspend { .. }
            | OperatorAction::Proposal { .. } => Ok(()),
            OperatorAction::Relearn { targets } => check_pools_are_scaled(targets, parties.genesis),
            OperatorAction::WithdrawPolicies {} => self.policies.check_can_withdraw(operator.key.id()),
            OperatorAction::Approve { target, plan } => {
                self.check_approval(target, *plan, operator, parties, ignore_deadline).map(drop)
            }
            OperatorAction::Reject { target, plan } => {
                self.check_awaiting_approval(target, *plan, parties.genesis, ignore_deadline).map(drop)
            }
        }
    }

    /// Applies a verified request and consumes its counter (FOLD-O2 to FOLD-O18). A vote for an action on
    /// replicas and a request about a proposal are decided and applied by the caller, whose result is
    /// `callers_result`. `has_plan` returns whether the target at an index has a logged plan.
    pub(super) fn apply_request(
        &mut self,
        request: &VerifiedOperatorRequest,
        parties: EpochContext<'_>,
        callers_result: Result<(), OperatorRefusal>,
        now: Option<UnixMillis>,
        cycle: CycleNumber,
        has_plan: impl Fn(usize) -> bool,
    ) -> Result<RequestEffects, OperatorRefusal> {
        check_rights(request, &self.suspended, parties)?;
        let signed = request.request();
        if matches!(signed.request, OperatorAction::Suspend { .. }) {
            // FOLD-O22: a suspension may be signed in advance, so its counter and expiry are ignored.
            return self.apply_action(request, parties, callers_result, now, cycle, has_plan);
        }
        self.check_counter(request)?;

        if now.is_some_and(|now| now > signed.expires_at) {
            // FOLD-O2: a replica must not be able to withhold a request and submit it much later.
            return Err(OperatorRefusal::Expired(signed.expires_at));
        }
        let result = self.apply_action(request, parties, callers_result, now, cycle, has_plan);
        // FOLD-O2: a refused action also consumes the counter, so that it can never be replayed.
        let newest = NewestOperatorRequest {
            counter: signed.counter,
            digest: request.digest(),
            took_effect: result.is_ok(),
        };
        self.newest.insert(request.operator().key.id(), newest);
        result
    }

    /// Validates a change of the configuration, and checks that the stops of its removed targets can be kept.
    fn validate_change(
        &self,
        asked: &RequestedChange<'_>,
        parties: EpochContext<'_>,
    ) -> Result<ValidatedChange, OperatorRefusal> {
        let wanted = validate_change(asked, parties, &self.suspended)?;
        if parties.genesis.rules.keeps_stops_by_name()
            && self.count_removed_with_stops(parties.genesis, &wanted.genesis) > MAX_REMOVED_STOPPED_TARGETS
        {
            return Err(OperatorRefusal::BadTargets(format!(
                "a removed target keeps its stops, and at most {MAX_REMOVED_STOPPED_TARGETS} can; resume some of the \
                 stopped targets first, including removed ones"
            )));
        }
        if parties.genesis.rules.refuses_unbound_keys() {
            self.check_new_keys(parties.genesis, &wanted.genesis)?;
        }
        Ok(wanted)
    }

    /// Counts the targets with stops that `wanted` lacks, whether this change removes them or an earlier one did.
    fn count_removed_with_stops(&self, current: &Genesis, wanted: &Genesis) -> usize {
        let is_stopped = |index| self.target(index).is_some_and(TargetControls::is_stopped);
        let stopped =
            current.present_targets().filter(|(index, _)| is_stopped(*index)).map(|(_, target)| &target.id);
        // `removed` also has an entry for each pattern whose future members are stopped. That is not a target.
        let already_removed = self.removed.0.keys().filter(|id| wanted.pattern_for_stand_in(id).is_none());
        stopped.chain(already_removed).filter(|id| wanted.target_index(id).is_none()).count()
    }

    /// Consumes the counter of a request that is dropped, so that it can never take effect.
    pub(super) fn discard_request(&mut self, key: KeyId, counter: u64, digest: Digest) {
        if counter > self.request_counter(key) {
            self.newest.insert(key, NewestOperatorRequest { counter, digest, took_effect: false });
        }
    }

    /// Removes the target's stops that have ended, and returns their operators' keys (FOLD-O27).
    pub(super) fn remove_ended_stops(
        &mut self,
        index: usize,
        now: UnixMillis,
        cycle: CycleNumber,
        has_plan: bool,
    ) -> BTreeSet<KeyId> {
        let details = self.target(index).into_iter().flat_map(|controls| &controls.stop_details);
        let ended: BTreeSet<KeyId> = details
            .filter(|(_, stop)| stop.until.is_some_and(|until| until <= now))
            .map(|(by, _)| *by)
            .collect();
        // `target_mut` copies controls that are shared, so call it only if there is a change.
        if !ended.is_empty()
            && let Some(controls) = self.target_mut(index)
        {
            controls.remove_stops(&ended, cycle, has_plan);
        }
        ended
    }

    /// Encodes the reasons and ends of all stops.
    pub(super) fn write_stop_details<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.targets.iter().try_for_each(|controls| controls.stop_details.serialize(writer))
    }

    /// Decodes what [`Self::write_stop_details`] wrote.
    pub(super) fn read_stop_details<R: io::Read>(&mut self, reader: &mut R) -> io::Result<()> {
        for controls in &mut self.targets {
            Arc::make_mut(controls).stop_details = BorshDeserialize::deserialize_reader(reader)?;
        }
        Ok(())
    }

    /// Adds entries for the targets that were appended to the genesis (FOLD-F5).
    pub(super) fn add_targets(&mut self, genesis: &Genesis) {
        self.targets
            .extend(initial_target_controls(genesis.targets.iter().skip(self.targets.len()), genesis.rules));
    }

    /// Marks the target at this index as removed in control cycle `cycle` (FOLD-F7).
    pub(super) fn remove_target(&mut self, index: usize, target: &Target, rules: Rules, cycle: CycleNumber) {
        if rules.keeps_stops_by_name()
            && let Some(controls) = self.targets.get(index)
        {
            self.removed.keep(target, controls); // FOLD-O29
        }
        if let Some(controls) = self.target_mut(index) {
            controls.remove(cycle);
        }
    }

    /// Initializes the entry of a target that was added in control cycle `cycle` (FOLD-F9). `is_returning` is
    /// true if the same target had this index before.
    pub(super) fn init_added_target(
        &mut self,
        index: usize,
        target: &Target,
        rules: Rules,
        cycle: CycleNumber,
        is_returning: bool,
    ) {
        if let Some(controls) = self.targets.get_mut(index).map(Arc::make_mut) {
            controls.reset_for_added_target(target, rules, cycle, is_returning);
            self.removed.restore(&target.id, controls); // FOLD-O29
        }
    }

    /// Consumes the counter of a receipt signed with this key (FOLD-A3). Returns `None` if the key is not
    /// bound, or the counter is already used or too old.
    #[doc(hidden)]
    pub fn consume_receipt_counter(
        &mut self,
        index: usize,
        key: KeyId,
        counter: u64,
    ) -> Option<ReceiptOrder> {
        self.target_mut(index)?.consume_receipt_counter(key, counter)
    }

    /// Checks that the request is not a duplicate, and that its counter is higher than the key's newest
    /// counter but not too far ahead (FOLD-O2).
    fn check_counter(&self, request: &VerifiedOperatorRequest) -> Result<(), OperatorRefusal> {
        let got = request.request().counter;
        let newest = self.newest.get(&request.operator().key.id());
        let last = newest.map_or(0, |newest| newest.counter);
        let most = last.saturating_add(MAX_COUNTER_JUMP);
        // Clients send a request to several replicas, so a second copy gets a refusal of its own.
        if let Some(newest) = newest
            && newest.digest == request.digest()
        {
            Err(OperatorRefusal::Duplicate { took_effect: newest.took_effect })
        } else if got <= last {
            Err(OperatorRefusal::OldCounter { got, last })
        } else if got > most {
            Err(OperatorRefusal::CounterAhead { got, most })
        } else {
            Ok(())
        }
    }

    /// Checks that `plan` is the target's newest plan and is waiting for approvals. Returns the target's
    /// index and the plan's approvals (FOLD-G2).
    fn check_awaiting_approval(
        &self,
        id: &TargetId,
        plan: Digest,
        genesis: &Genesis,
        now: Option<UnixMillis>,
    ) -> Result<(usize, &PlanApprovals), OperatorRefusal> {
        let unknown = || OperatorRefusal::UnknownTarget(id.clone());
        let index = genesis.target_index(id).ok_or_else(unknown)?;
        let controls = self.targets.get(index).ok_or_else(unknown)?;
        let refused = |why| OperatorRefusal::NotAwaited { target: id.clone(), why };
        let approvals = controls.plan_approvals().ok_or_else(|| refused(ApprovalRefusal::NoneNeeded))?;
        approvals.check(plan, now).map_err(refused)?;
        Ok((index, approvals))
    }

    /// Checks that the operator may approve the plan, and returns the target's index and owner (FOLD-G2,
    /// FOLD-G3).
    fn check_approval<'a>(
        &self,
        id: &TargetId,
        plan: Digest,
        operator: &Operator,
        parties: EpochContext<'a>,
        now: Option<UnixMillis>,
    ) -> Result<(usize, &'a str), OperatorRefusal> {
        let (index, approvals) = self.check_awaiting_approval(id, plan, parties.genesis, now)?;
        if let Some(other) = approvals.approver_for_owner(&operator.owner, parties.operators) {
            // FOLD-G3: each owner counts once.
            return Err(OperatorRefusal::OwnerHasApproved {
                by: other.name.clone(),
                owner: other.owner.clone(),
            });
        }
        let owner = parties.genesis.targets.get(index).map(|target| target.owner.as_str());
        Ok((index, owner.ok_or_else(|| OperatorRefusal::UnknownTarget(id.clone()))?))
    }
}

/// Returns the indexes of the selected targets (FOLD-O3, FOLD-O21).
fn target_indexes(
    targets: &TargetSelection,
    operator: &Operator,
    parties: EpochContext<'_>,
) -> Result<BTreeSet<usize>, OperatorRefusal> {
    let genesis = parties.genesis;
    let scope = parties.operators.scope_of(operator.key.id());
    match targets {
        TargetSelection::All(AllTargets::All) => Ok(genesis
            .present_targets()
            .filter(|(_, target)| scope.covers(&target.id))
            .map(|(index, _)| index)
            .collect()),
        TargetSelection::These(names) => names
            .iter()
            .map(|name| {
                genesis.target_index(name).ok_or_else(|| OperatorRefusal::UnknownTarget(name.clone()))
            })
            .collect(),
    }
}

/// Checks that a policy sizes each of these targets, because only such a policy learns (FOLD-O28).
fn check_pools_are_scaled(targets: &BTreeSet<TargetId>, genesis: &Genesis) -> Result<(), OperatorRefusal> {
    let actions = genesis.policies.iter().filter_map(|policy| policy.action.as_ref());
    let scaled: BTreeSet<&TargetId> =
        actions.filter(|action| action.change == ActionKind::Scale).map(|action| &action.target).collect();
    match targets.iter().find(|target| !scaled.contains(target)).cloned() {
        Some(target) if genesis.target(&target).is_none() => Err(OperatorRefusal::UnknownTarget(target)),
        Some(target) => Err(OperatorRefusal::NotScaled(target)),
        None => Ok(()),
    }
}

/// Builds the refusal for an operator who does not act for the target's `owner`. `also` is extra text for the
/// message, and may be empty.
fn not_permitted_refusal(
    operator: &Operator,
    target: &TargetId,
    owner: &str,
    also: &'static str,
) -> OperatorRefusal {
    OperatorRefusal::NotPermitted {
        operator: operator.name.clone(),
        acts_for: operator.owner.clone(),
        target: target.clone(),
        owner: owner.to_owned(),
        also,
    }
}

/// Returns the initial state of each target. Consecutive targets with the same agent share one allocation
/// until they are modified.
fn initial_target_controls<'a>(
    targets: impl Iterator<Item = &'a Target>,
    rules: Rules,
) -> impl Iterator<Item = Arc<TargetControls>> {
    let mut last: Option<Arc<TargetControls>> = None;
    targets.map(move |target| {
        let controls = TargetControls::for_new_target(target, rules);
        let shared = match last.take() {
            Some(previous) if *previous == controls => previous,
            Some(_) | None => Arc::new(controls),
        };
        last = Some(Arc::clone(&shared));
        shared
    })
}
