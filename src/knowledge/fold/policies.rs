//! Validates changes to policies and targets, and collects the signatures that they need (rules FOLD-O13 to
//! FOLD-O18). A pending change is stored only as a digest.
//!
//! Invariant: there is at most one pending signature per operator, and every pending signature is based on
//! the current policies.
//!
//! # Changes of the configuration
//!
//! - **FOLD-O13** A policy change names the digest of the policies that its signer saw in effect, and is
//!   refused if the current policies differ. It is also refused if the genesis would be invalid with the
//!   requested policies, if a policy requires more approvals than the operators can give, or if the requested
//!   policies equal the current ones. Under rules 1 it cannot change parameters.
//! - **FOLD-O14** The request is one operator's signature for the requested policies. The signature counts
//!   until agreed time is after its `expires_at`, until the operator withdraws it or signs a different
//!   change, or until the policies in effect change, which makes it obsolete. So there is at most one pending
//!   signature per operator, and a change without signatures leaves nothing in the state.
//! - **FOLD-O15** The policies take effect once operators of enough different owners have signed identical
//!   policies in the same order. The number of owners must reach the root's `owner_threshold`, because that
//!   many owners signed the root and with it the initial policies. It must also reach the number of approvals
//!   that any current policy requires, because fewer owners could otherwise bypass the approvals by removing
//!   that policy. Two operators of the same owner count as one.
//! - **FOLD-O16** An operator can withdraw only their own signature.
//! - **FOLD-O17** Under rules 2, the same request can also change the limits of targets, add and remove
//!   targets, change the owners of sources, and change the timing parameters, except those from which a
//!   replica's components are built. The request names the digest of the values that it replaces, and every
//!   signature covers that digest, so no signature counts for a change that its signer did not see. A target
//!   keeps its kind, owner and first agent until it is removed. A new target's owner must have an operator,
//!   and its agent key must have no other role.
//! - **FOLD-O18** If a change relaxes a target's limits, or adds or removes a target, the required signers
//!   must include an operator of that target's owner. They must also include operators of the owners that
//!   lose or gain a source. A change that only tightens the limits of targets, and changes nothing else,
//!   needs only an operator of each affected owner. If a change leaves the policies unchanged, the signatures
//!   for other changes remain valid.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use super::{
    epoch_context::EpochContext, membership::carry_over_members, rights::check_targets_stay_controlled,
};
use crate::{
    log::refusal::OperatorRefusal,
    operator_request::{
        policy_list::PolicyList,
        source_owners::SourceChange,
        target_list::{RequiredOwners, TargetChange, TargetList},
        times_change::TimingChange,
    },
};
use quorate_documents::{
    genesis::{Genesis, Parameters},
    governance::Governance,
    pattern::owners_of_changed_patterns,
    policy::{BoundSource, Policy, Target, TargetKind},
    root::{GenesisMismatch, Operators},
};
use quorate_types::{Digest, KeyId, PublicKey, UnixMillis};

/// The operators' signatures for the current policies and for pending changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PolicySignatures {
    adopted: Option<PolicyAdoption>,
    waiting: BTreeMap<KeyId, PolicySignature>,
}

/// The record of when, and by which requests, the current policies were adopted.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PolicyAdoption {
    /// The agreed time at which the last required operator signed the policies, or `None` if there was no
    /// agreed time yet.
    pub at: Option<UnixMillis>,
    /// The digests of the requests that signed the change, by operator key.
    pub requests: BTreeMap<KeyId, Digest>,
}

/// One operator's signature for a pending policy change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PolicySignature {
    /// The digest that identifies the requested change.
    pub policies: Digest,
    /// The SHA-256 digest of the request's body.
    pub request: Digest,
    /// The agreed time after which the signature expires.
    pub until: UnixMillis,
}

impl PolicySignatures {
    /// Returns how the current policies were adopted, or `None` if they are still those of the genesis.
    #[must_use]
    pub const fn latest_adoption(&self) -> Option<&PolicyAdoption> {
        self.adopted.as_ref()
    }

    /// Returns the signatures for policy changes that are not adopted yet, each with its operator's key. The
    /// result may include expired signatures, which are only removed when another signature arrives.
    pub fn pending_signatures(&self) -> impl Iterator<Item = (KeyId, PolicySignature)> {
        self.waiting.iter().map(|(key, signature)| (*key, *signature))
    }

    /// Returns whether every signature for a pending policy change is from one of `operators`. The signatures
    /// for the policies in effect are not checked, because they may be from operators of an earlier epoch.
    pub(super) fn is_consistent_with(&self, operators: &Operators) -> bool {
        self.waiting.keys().all(|key| operators.find_by_key(*key).is_some())
    }

    /// Keeps a signature for a pending policy change only if `stays` returns `true` for its operator's key
    /// (FOLD-N5).
    pub(super) fn retain_pending_signatures(&mut self, stays: impl Fn(KeyId) -> bool) {
        self.waiting.retain(|key, _| stays(*key));
    }

    /// Records an operator's signature for a change (FOLD-O14, FOLD-O15, FOLD-O18). If the change now has
    /// enough signatures, returns the digests of the requests that signed it.
    pub(super) fn record_signature(
        &mut self,
        by: KeyId,
        signature: PolicySignature,
        wanted: &ValidatedChange,
        parties: EpochContext<'_>,
        now: Option<UnixMillis>,
    ) -> Option<BTreeMap<KeyId, Digest>> {
        self.waiting.insert(by, signature); // FOLD-O14: it replaces the operator's earlier signature.
        // FOLD-O14: expired signatures no longer count.
        self.waiting.retain(|_, other| now.is_none_or(|now| now <= other.until));
        let for_same_change = self.waiting.iter().filter(|(_, other)| other.policies == signature.policies);
        let requests: BTreeMap<KeyId, Digest> =
            for_same_change.map(|(key, other)| (*key, other.request)).collect();
        let signers = requests.keys().filter_map(|key| parties.operators.find_by_key(*key));
        let owners: BTreeSet<&str> = signers.map(|operator| operator.owner.as_str()).collect();
        if !has_enough_owners(&owners, &wanted.required_owners, parties) {
            return None;
        }
        if wanted.changes_policies {
            let adopted = PolicyAdoption { at: now, requests: requests.clone() };
            // FOLD-O15: all other pending signatures are for the replaced policies.
            *self = Self { adopted: Some(adopted), waiting: BTreeMap::new() };
        } else {
            // FOLD-O18: the signatures for other changes remain valid.
            self.waiting.retain(|_, other| other.policies != signature.policies);
        }
        Some(requests)
    }

    /// Checks that the operator has a pending signature to withdraw (FOLD-O16).
    pub(super) fn check_can_withdraw(&self, by: KeyId) -> Result<(), OperatorRefusal> {
        if self.waiting.contains_key(&by) { Ok(()) } else { Err(OperatorRefusal::NothingSigned) }
    }

    /// Removes the operator's pending signature (FOLD-O16).
    pub(super) fn withdraw(&mut self, by: KeyId) -> Result<(), OperatorRefusal> {
        self.waiting.remove(&by).map(drop).ok_or(OperatorRefusal::NothingSigned)
    }
}

/// Returns the number of different owners whose operators must sign a change to the policies `in_force`
/// (FOLD-O15).
#[must_use]
pub fn required_owner_count(operators: &Operators, in_force: &[Policy]) -> usize {
    let actions = in_force.iter().filter_map(|policy| policy.action.as_ref());
    let approvals = actions.map(|action| action.controls.approvals.needed).max().unwrap_or(0);
    operators.required_owner_count().max(usize::try_from(approvals).unwrap_or(usize::MAX))
}

/// Returns [`required_owner_count`] for a configuration. A template counts if it could cover a member, whether or not
/// there is one.
#[must_use]
pub fn owners_needed_to_change(operators: &Operators, genesis: &Genesis) -> usize {
    let templates = genesis.patterns().iter().flat_map(|pattern| genesis.templates_for(pattern));
    let counts = templates.map(|template| required_owner_count(operators, std::slice::from_ref(template)));
    counts.fold(required_owner_count(operators, &genesis.policies), usize::max)
}

/// Returns the owners that must sign a change because of patterns: those whose pattern changes, and those whose pattern
/// covers a new row (FOLD-M1).
#[must_use]
pub fn owners_of_affected_patterns(in_force: &Genesis, wanted: &Genesis) -> BTreeSet<String> {
    let new_rows = wanted.present_targets().filter(|(_, target)| in_force.target(&target.id).is_none());
    let overridden = new_rows.filter_map(|(_, target)| in_force.covering_pattern(&target.id));
    let mut owners = owners_of_changed_patterns(in_force.patterns(), wanted.patterns());
    owners.extend(overridden.map(|pattern| pattern.owner.clone()));
    owners
}

/// Returns whether signatures from these owners are enough to adopt the change (FOLD-O15, FOLD-O18).
fn has_enough_owners(owners: &BTreeSet<&str>, asked: &RequiredOwners, parties: EpochContext<'_>) -> bool {
    let has_signed = |owner: &String| owners.contains(owner.as_str());
    let only_tightens_limits = asked.of_wider.is_empty() && !asked.of_narrower.is_empty();
    if only_tightens_limits {
        return asked.of_narrower.iter().all(has_signed);
    }
    owners.len() >= owners_needed_to_change(parties.operators, parties.genesis)
        && asked.of_wider.iter().all(has_signed)
}

/// A validated change to the policies, targets, sources or timing parameters.
#[derive(Debug)]
pub(super) struct ValidatedChange {
    /// The genesis with the requested policies, targets and sources.
    pub(super) genesis: Genesis,
    /// The digest that identifies the change, so that signatures for it can be matched.
    pub(super) digest: Digest,
    /// Whether the requested policies differ from the current ones.
    pub(super) changes_policies: bool,
    pub(super) required_owners: RequiredOwners,
}

/// Returns the digest that identifies a change to the policies, targets, sources and timing parameters, so
/// that signatures for it can be matched. The digest also covers the replaced values and the resulting
/// template instances, so no signature counts for more than its signer saw. It covers no member of a pattern.
#[must_use]
pub fn requested_change_digest(
    wanted: &Genesis,
    targets: Option<&TargetList>,
    sources: Option<&SourceChange>,
    times: Option<&TimingChange>,
    in_force: &Genesis,
) -> Digest {
    let wanted = wanted.without_members();
    let mut policies_digest = wanted.policies_digest();

    // Each optional part is hashed only if it is used, so that changes without it keep the digest of earlier
    // rules.
    if !wanted.templates().is_empty() {
        policies_digest = Digest::of_value(&(policies_digest, &wanted.policies));
    }
    if targets.is_none() && sources.is_none() && times.is_none() {
        return policies_digest;
    }

    // Pair each requested value with the one that it replaces.
    let current_targets = in_force.signed_targets();
    let targets = targets.map(|targets| targets.pair_with_current(&current_targets));
    let relays = sources.map(|change| (&in_force.relays, &change.relays));
    let sources = sources.map(|change| (&in_force.sources, change.sources()));
    let times = times.map(|change| (in_force.parameters, change.after));
    let digest = Digest::of_value(&(policies_digest, targets, sources, times));
    // Relays are hashed only if there are any, before or after the change.
    match relays {
        Some((before, after)) if !before.is_empty() || !after.is_empty() => {
            Digest::of_value(&(digest, (before, after)))
        }
        Some(_) | None => digest,
    }
}

/// A change as it appears in an operator's request, before validation.
pub(super) struct RequestedChange<'a> {
    pub(super) in_force: Digest,
    pub(super) policies: &'a PolicyList,
    pub(super) targets: Option<&'a TargetChange>,
    pub(super) sources: Option<&'a SourceChange>,
    pub(super) times: Option<&'a TimingChange>,
}

/// Validates a requested change against the current genesis, and returns its result (FOLD-O13, FOLD-O17, FOLD-M9).
pub(super) fn validate_change(
    change: &RequestedChange<'_>,
    parties: EpochContext<'_>,
    suspended: &BTreeSet<KeyId>,
) -> Result<ValidatedChange, OperatorRefusal> {
    // Members come and go without signatures, so validate without them and add them back afterwards.
    let signed = parties.genesis.without_members();
    let mut wanted = validate_signed_change(change, EpochContext { genesis: &signed, ..parties }, suspended)?;
    if !signed.patterns().is_empty() || !wanted.genesis.patterns().is_empty() {
        wanted.genesis = carry_over_members(&wanted.genesis, parties.genesis)?;
    }
    Ok(wanted)
}

/// Validates a change against a genesis without pattern members. Returns the resulting genesis, the change's
/// digest, and the owners that must sign. Those are in two groups: `of_narrower` has the owners of targets
/// whose limits only tighten, and `of_wider` the owners of anything else that changes.
fn validate_signed_change(
    change: &RequestedChange<'_>,
    parties: EpochContext<'_>,
    suspended: &BTreeSet<KeyId>,
) -> Result<ValidatedChange, OperatorRefusal> {
    let RequestedChange { in_force, policies: list, targets, sources, times } = *change;
    let genesis = parties.genesis;
    let current_digest = genesis.policies_digest();
    // The signer must have seen the policies that the change replaces.
    if in_force != current_digest {
        return Err(OperatorRefusal::OtherPolicies { named: in_force, in_force: current_digest });
    }

    // Apply each requested part, and collect the owners that it affects.
    let mut changed = genesis.clone();
    let mut required_owners = RequiredOwners::default();
    if let Some(change) = targets {
        changed.targets = validate_target_change(change, parties)?;
        required_owners = change.targets.required_owners(&genesis.targets);
    }
    if let Some(change) = sources {
        changed.sources = validate_source_change(change, parties)?;
        changed.relays.clone_from(&change.relays);
        required_owners.of_wider.extend(change.all_required_owners(genesis));
    }
    if let Some(change) = times {
        changed.parameters = validate_timing_change(change, genesis)?;
    }
    if let Some(governance) = list.governance() {
        check_proposers(governance, parties)?;
        check_patterns(governance, parties)?;
        required_owners
            .of_wider
            .extend(governance.owners_of_changed_proposers(&genesis.governance, &changed.targets));
        changed.governance = governance.clone();
    }
    let changed = with_requested_policies(changed, list, genesis)?;
    required_owners.of_wider.extend(owners_of_affected_patterns(genesis, &changed));

    check_changed_genesis(&changed, parties, suspended)?;

    let changes_policies = changed.policies_digest() != current_digest;
    if !changes_policies && targets.is_none() && sources.is_none() && times.is_none() {
        return Err(OperatorRefusal::NothingChanges);
    }
    if changes_policies || times.is_some() {
        // The owners of tightened targets may adopt a change alone only if it changes nothing else.
        required_owners.of_narrower.clear();
    }
    let digest =
        requested_change_digest(&changed, targets.map(|change| &change.targets), sources, times, genesis);
    Ok(ValidatedChange { genesis: changed, digest, changes_policies, required_owners })
}

/// Returns `changed` with the policies in `list`, validated. The list may keep some of the `current` policies.
fn with_requested_policies(
    changed: Genesis,
    list: &PolicyList,
    current: &Genesis,
) -> Result<Genesis, OperatorRefusal> {
    let unknown_kept_policy = || {
        OperatorRefusal::BadPolicies(
            "the request asks to keep a policy unchanged, but that policy is not among the current \
                 policies"
                .to_owned(),
        )
    };
    let policies = list.resolve(&current.declared_policies()).ok_or_else(unknown_kept_policy)?;
    let changed =
        changed.with_policies(&policies).map_err(|error| OperatorRefusal::BadPolicies(error.to_string()))?;
    changed.check_policies().map_err(|error| OperatorRefusal::BadPolicies(error.to_string()))?;
    Ok(changed)
}

/// Checks that the operators could still approve plans and control every target under the `changed` genesis,
/// and that its policies' step sizes are valid. Earlier rules lack the last two checks.
fn check_changed_genesis(
    changed: &Genesis,
    parties: EpochContext<'_>,
    suspended: &BTreeSet<KeyId>,
) -> Result<(), OperatorRefusal> {
    let EpochContext { genesis, operators, .. } = parties;
    // A stand-in is a placeholder target for a pattern, so the check also covers future members.
    let with_stand_ins = changed.with_stand_ins();
    operators
        .check_approvals(&with_stand_ins, &with_stand_ins.policies)
        .map_err(|error| OperatorRefusal::BadPolicies(error.to_string()))?;
    let operators_can_be_limited = genesis.rules.authenticates_by_key();
    if operators_can_be_limited {
        check_targets_stay_controlled(Some((genesis, operators)), changed, operators, suspended)
            .map_err(|error| OperatorRefusal::BadTargets(error.to_string()))?;
    }
    if genesis.rules.checks_policy_steps() {
        check_policy_step_sizes(changed)?;
    }
    Ok(())
}

/// Checks that each new or changed proposer has a key of its own, and an owner that exists.
fn check_proposers(
    wanted: &Governance,
    EpochContext { genesis, operators, committee }: EpochContext<'_>,
) -> Result<(), OperatorRefusal> {
    let is_taken =
        |key: PublicKey| operators.is_operator_or_owner(&key) || committee.index_of(&key).is_some();
    for (name, proposer) in &wanted.proposers {
        if genesis.governance.proposers.get(name) == Some(proposer) {
            continue;
        }
        if PublicKey::from_bytes(proposer.ed25519.as_bytes()).is_ok_and(is_taken) {
            return Err(OperatorRefusal::BadPolicies(
                GenesisMismatch::ProposerKeyTaken { proposer: name.escape_debug().to_string() }.to_string(),
            ));
        }
        if let Some(owner) = &proposer.owner
            && operators.iter().all(|(_, operator)| operator.owner != *owner)
        {
            return Err(OperatorRefusal::BadPolicies(format!(
                "proposer {name:?}: no operator acts for its owner {owner:?}"
            )));
        }
    }
    Ok(())
}

/// Checks that each new pattern's agent key has no other role, and that each pattern that already exists may
/// be replaced by its `wanted` definition.
fn check_patterns(wanted: &Governance, parties: EpochContext<'_>) -> Result<(), OperatorRefusal> {
    let EpochContext { genesis, operators, committee } = parties;
    for pattern in &wanted.patterns {
        let is_key_taken =
            || operators.is_operator_or_owner(&pattern.agent) || committee.index_of(&pattern.agent).is_some();
        let problem = match genesis.pattern(pattern.name()) {
            Some(current) => pattern.check_replaces(current).err(),
            None if is_key_taken() => {
                Some("its agent uses a replica, owner or operator key; give it a separate key")
            }
            None => None,
        };
        if let Some(problem) = problem {
            return Err(OperatorRefusal::BadPolicies(format!(
                "pattern {}: {problem}",
                pattern.name().escape_debug()
            )));
        }
    }
    Ok(())
}

/// Checks that no policy changes its target by more than the target's `max_step`. The current policies are
/// served as a policy file, and policy files must pass this same check.
fn check_policy_step_sizes(genesis: &Genesis) -> Result<(), OperatorRefusal> {
    for policy in &genesis.policies {
        let Some(action) = &policy.action else { continue };
        let kind = genesis.target(&action.target).map(|target| &target.kind);
        if let Some(max_step) = kind.and_then(|kind| action.exceeded_max_step(kind)) {
            let name = &policy.name;
            let target = &action.target;
            return Err(OperatorRefusal::BadPolicies(format!(
                "policy {name}: its step is too large: one plan may move {target} by at most {max_step}"
            )));
        }
    }
    Ok(())
}

/// Validates a change of targets, and returns the resulting targets (FOLD-O17).
fn validate_target_change(
    change: &TargetChange,
    parties: EpochContext<'_>,
) -> Result<Vec<Target>, OperatorRefusal> {
    let EpochContext { genesis, operators, committee } = parties;
    let before = change.targets.current_definitions_digest(&genesis.targets);

    // The signer must have seen the definitions that the change replaces.
    if change.before != before {
        return Err(OperatorRefusal::OtherTargets { named: change.before, in_force: before });
    }
    let targets = change
        .targets
        .apply_with_rules(genesis.rules, &genesis.targets)
        .map_err(OperatorRefusal::BadTargets)?;
    let is_new =
        |target: &&Target| target.kind != TargetKind::Removed && genesis.target_index(&target.id).is_none();
    for target in targets.iter().filter(is_new) {
        let refused = |why: &str| Err(OperatorRefusal::BadTargets(format!("target {}: {why}", target.id)));
        if !operators.iter().any(|(_, operator)| operator.owner == target.owner) {
            return refused("no operator acts for its owner, so nobody could resume the target after a stop");
        }
        if operators.is_operator_or_owner(&target.agent) || committee.index_of(&target.agent).is_some() {
            return refused("its agent uses a replica, owner or operator key; give it a separate key");
        }
    }

    // Validate the targets alone, in a genesis without sources or policies.
    let changed = Genesis::new(genesis.rules, genesis.parameters, targets, Vec::new());
    changed.check().map_err(|error| OperatorRefusal::BadTargets(error.to_string()))?;
    if changed.targets == genesis.targets {
        return Err(OperatorRefusal::NothingChanges);
    }
    Ok(changed.targets)
}

/// Validates a change of sources, and returns the resulting sources (FOLD-O17).
fn validate_source_change(
    change: &SourceChange,
    parties: EpochContext<'_>,
) -> Result<Vec<BoundSource>, OperatorRefusal> {
    let EpochContext { genesis, operators, committee } = parties;
    let before = SourceChange::digest_in_force(genesis);

    // The signer must have seen the sources that the change replaces.
    if change.before != before {
        return Err(OperatorRefusal::OtherSources { named: change.before, in_force: before });
    }
    let sources = change.sources();
    let has_operator = |owner: &str| operators.iter().any(|(_, operator)| operator.owner == owner);
    if let Some(BoundSource { id, owner }) = sources.iter().find(|source| !has_operator(&source.owner)) {
        return Err(OperatorRefusal::BadSources(format!(
            "source {id}: no operator acts for its owner {owner:?}"
        )));
    }

    // A relay's key must have no other role.
    let is_taken =
        |key: PublicKey| operators.is_operator_or_owner(&key) || committee.index_of(&key).is_some();
    if let Some(relay) =
        change.relays.iter().find(|relay| PublicKey::from_bytes(relay.ed25519.as_bytes()).is_ok_and(is_taken))
    {
        let error = GenesisMismatch::RelayKeyTaken { relay: relay.name.clone() };
        return Err(OperatorRefusal::BadSources(error.to_string()));
    }

    // Validate the sources and relays alone, in a genesis without targets or policies.
    let changed = Genesis {
        relays: change.relays.clone(),
        ..Genesis::new(genesis.rules, genesis.parameters, Vec::new(), sources)
    };
    changed.check().map_err(|error| OperatorRefusal::BadSources(error.to_string()))?;
    if changed.sources == genesis.sources && changed.relays == genesis.relays {
        return Err(OperatorRefusal::NothingChanges);
    }
    Ok(changed.sources)
}

/// Validates a change of timing parameters, and returns the resulting parameters (FOLD-O17).
fn validate_timing_change(change: &TimingChange, genesis: &Genesis) -> Result<Parameters, OperatorRefusal> {
    let before = Digest::of_value(&genesis.parameters);
    // The signer must have seen the parameters that the change replaces.
    if change.before != before {
        return Err(OperatorRefusal::OtherTimes { named: change.before, in_force: before });
    }
    if change.after == genesis.parameters {
        return Err(OperatorRefusal::NothingChanges);
    }
    if !change.keeps_fixed_parameters(&genesis.parameters) {
        let why = "window, series_limit and checkpoint_interval can be changed only by a new root";
        return Err(OperatorRefusal::BadTimes(why.to_owned()));
    }
    change.after.check().map_err(|error| OperatorRefusal::BadTimes(error.to_string()))?;
    Ok(change.after)
}
