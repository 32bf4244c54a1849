//! Who has signed which policies and targets: what it takes until others are in force (rules FOLD-O13 to FOLD-O18). It holds
//! none of them; what a signature is for it knows by digest.
//!
//! Invariant: it holds at most one signature of each operator, and none for policies that were to follow others than those
//! in force.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::{BTreeMap, BTreeSet};

use super::parties::Parties;
use crate::{
    log::refusal::OperatorRefusal,
    operator_request::{
        policy_list::PolicyList,
        source_owners::SourceChange,
        target_list::{OwnersAsked, TargetChange, TargetList},
        times_change::TimesChange,
    },
};
use quorate_documents::{
    genesis::{Genesis, Parameters},
    policy::{BoundSource, Policy, Target, TargetKind},
    root::Operators,
};
use quorate_types::{Digest, KeyId, UnixMillis};

/// Whose signatures stand behind the policies in force, and behind others that wait for more.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PolicySignatures {
    adopted: Option<Adoption>,
    waiting: BTreeMap<KeyId, PolicySignature>,
}

/// How the policies in force came into force.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Adoption {
    /// Agreed time of the last signature; `None` when there was no agreed time yet.
    pub at: Option<UnixMillis>,
    /// The digests of the requests that asked for them, by the keys that signed these.
    pub requests: BTreeMap<KeyId, Digest>,
}

/// One operator's signature for other policies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PolicySignature {
    /// The digest of the policies that are wanted.
    pub policies: Digest,
    /// SHA-256 of the request's body.
    pub request: Digest,
    /// It counts no more once agreed time is later.
    pub until: UnixMillis,
}

impl PolicySignatures {
    /// How the policies in force came into force; `None` while they are those of the genesis.
    #[must_use]
    pub const fn adopted(&self) -> Option<&Adoption> {
        self.adopted.as_ref()
    }

    /// The signatures for other policies, by their keys; those whose time is over among them, until the next one comes.
    pub fn waiting(&self) -> impl Iterator<Item = (KeyId, PolicySignature)> {
        self.waiting.iter().map(|(key, signature)| (*key, *signature))
    }

    /// Whether all whose signatures wait are operators. Those behind the policies in force may have been operators of an earlier epoch.
    pub(super) fn fits(&self, operators: &Operators) -> bool {
        self.waiting.keys().all(|key| operators.by_key(*key).is_some())
    }

    /// FOLD-N5.
    pub(super) fn keep_waiting(&mut self, stays: impl Fn(KeyId) -> bool) {
        self.waiting.retain(|key, _| stays(*key));
    }

    /// FOLD-O14, FOLD-O15 and FOLD-O18: an operator signs for policies and targets. If they are in force now, the
    /// requests that made them so.
    pub(super) fn sign(
        &mut self,
        by: KeyId,
        signature: PolicySignature,
        wanted: &Wanted,
        parties: Parties<'_>,
        now: Option<UnixMillis>,
    ) -> Option<BTreeMap<KeyId, Digest>> {
        self.waiting.insert(by, signature); // FOLD-O14
        self.waiting.retain(|_, other| now.is_none_or(|now| now <= other.until)); // FOLD-O14
        let alike = self.waiting.iter().filter(|(_, other)| other.policies == signature.policies);
        let requests: BTreeMap<KeyId, Digest> = alike.map(|(key, other)| (*key, other.request)).collect();
        let signers = requests.keys().filter_map(|key| parties.operators.by_key(*key));
        let owners: BTreeSet<&str> = signers.map(|operator| operator.owner.as_str()).collect();
        if !is_enough(&owners, &wanted.asked, parties) {
            return None;
        }
        if wanted.changes_policies {
            let adopted = Adoption { at: now, requests: requests.clone() };
            *self = Self { adopted: Some(adopted), waiting: BTreeMap::new() }; // FOLD-O15
        } else {
            self.waiting.retain(|_, other| other.policies != signature.policies); // FOLD-O18
        }
        Some(requests)
    }

    /// FOLD-O16.
    pub(super) fn may_withdraw(&self, by: KeyId) -> Result<(), OperatorRefusal> {
        if self.waiting.contains_key(&by) { Ok(()) } else { Err(OperatorRefusal::NothingSigned) }
    }

    /// FOLD-O16.
    pub(super) fn withdraw(&mut self, by: KeyId) -> Result<(), OperatorRefusal> {
        self.waiting.remove(&by).map(drop).ok_or(OperatorRefusal::NothingSigned)
    }
}

/// FOLD-O15: for how many different owners operators must sign for other policies than these.
#[must_use]
pub fn owners_needed(operators: &Operators, in_force: &[Policy]) -> usize {
    let actions = in_force.iter().filter_map(|policy| policy.action.as_ref());
    let approvals = actions.map(|action| action.controls.approvals.needed).max().unwrap_or(0);
    operators.owners_needed().max(usize::try_from(approvals).unwrap_or(usize::MAX))
}

/// FOLD-O15 and FOLD-O18: whether operators of these owners decide.
fn is_enough(owners: &BTreeSet<&str>, asked: &OwnersAsked, parties: Parties<'_>) -> bool {
    let has = |owner: &String| owners.contains(owner.as_str());
    if asked.of_wider.is_empty() && !asked.of_narrower.is_empty() {
        return asked.of_narrower.iter().all(has);
    }
    owners.len() >= owners_needed(parties.operators, &parties.genesis.policies)
        && asked.of_wider.iter().all(has)
}

/// What a change asks for.
#[derive(Debug)]
pub(super) struct Wanted {
    /// With the policies, targets and sources wanted.
    pub(super) genesis: Genesis,
    /// By which signatures for the same are known.
    pub(super) digest: Digest,
    /// Whether the policies are others than those in force.
    pub(super) changes_policies: bool,
    pub(super) asked: OwnersAsked,
}

/// The digest by which signatures for the same policies are known, and for the same change of targets, sources and times in force. It
/// covers what these were, and the instances that there will be, so that nobody's signature stands for more than its signer saw.
#[must_use]
pub fn wanted_digest(
    wanted: &Genesis,
    targets: Option<&TargetList>,
    sources: Option<&SourceChange>,
    times: Option<&TimesChange>,
    in_force: &Genesis,
) -> Digest {
    let mut policies = wanted.policies_digest();
    if !wanted.templates().is_empty() {
        policies = Digest::of_value(&(policies, &wanted.policies));
    }
    if targets.is_none() && sources.is_none() && times.is_none() {
        return policies;
    }
    let targets = targets.map(|targets| targets.replaced(&in_force.targets));
    let sources = sources.map(|change| (&in_force.sources, change.sources()));
    let times = times.map(|change| (in_force.parameters, change.after));
    Digest::of_value(&(policies, targets, sources, times))
}

/// A change as a request has it.
pub(super) struct Asked<'a> {
    pub(super) in_force: Digest,
    pub(super) policies: &'a PolicyList,
    pub(super) targets: Option<&'a TargetChange>,
    pub(super) sources: Option<&'a SourceChange>,
    pub(super) times: Option<&'a TimesChange>,
}

/// FOLD-O13 and FOLD-O17: what a change asks for.
pub(super) fn wanted(change: &Asked<'_>, parties: Parties<'_>) -> Result<Wanted, OperatorRefusal> {
    let Asked { in_force, policies: list, targets, sources, times } = *change;
    let Parties { genesis, operators, .. } = parties;
    let now = genesis.policies_digest();
    if in_force != now {
        return Err(OperatorRefusal::OtherPolicies { named: in_force, in_force: now });
    }
    let (mut changed, mut asked) = (genesis.clone(), OwnersAsked::default());
    if let Some(change) = targets {
        changed.targets = wanted_targets(change, parties)?;
        asked = change.targets.owners(&genesis.targets);
    }
    if let Some(change) = sources {
        changed.sources = wanted_sources(change, parties)?;
        asked.of_wider.extend(change.owners_asked(&genesis.sources));
    }
    if let Some(change) = times {
        changed.parameters = wanted_times(change, genesis)?;
    }
    let missing = || OperatorRefusal::BadPolicies("one is kept that is not in force".to_owned());
    let policies = list.policies(&genesis.declared()).ok_or_else(missing)?;
    let checked =
        changed.with_policies(&policies).and_then(|changed| changed.check_policies().map(|()| changed));
    let changed = checked.map_err(|error| OperatorRefusal::BadPolicies(error.to_string()))?;
    operators
        .check_approvals(&changed, &changed.policies)
        .map_err(|error| OperatorRefusal::BadPolicies(error.to_string()))?;
    if genesis.rules.checks_policy_steps() {
        check_steps(&changed).map_err(OperatorRefusal::BadPolicies)?;
    }
    let changes_policies = changed.policies_digest() != now;
    if !changes_policies && targets.is_none() && sources.is_none() && times.is_none() {
        return Err(OperatorRefusal::NothingChanges);
    }
    if changes_policies || times.is_some() {
        // Then it is not a target's owner alone who decides.
        asked.of_narrower.clear();
    }
    let digest = wanted_digest(&changed, targets.map(|change| &change.targets), sources, times, genesis);
    Ok(Wanted { genesis: changed, digest, changes_policies, asked })
}

/// No policy moves its target by more than that allows. A policy file is refused for it, too, and what is in force is served as one.
fn check_steps(genesis: &Genesis) -> Result<(), String> {
    for policy in &genesis.policies {
        let Some(action) = &policy.action else { continue };
        let kind = genesis.target(&action.target).map(|target| &target.kind);
        if let Some(max_step) = kind.and_then(|kind| action.oversteps(kind)) {
            let (name, target) = (&policy.name, &action.target);
            return Err(format!("policy {name}: one plan may move {target} by at most {max_step}"));
        }
    }
    Ok(())
}

/// FOLD-O17.
fn wanted_targets(change: &TargetChange, parties: Parties<'_>) -> Result<Vec<Target>, OperatorRefusal> {
    let Parties { genesis, operators, committee } = parties;
    let before = change.targets.before(&genesis.targets);
    if change.before != before {
        return Err(OperatorRefusal::OtherTargets { named: change.before, in_force: before });
    }
    let targets =
        change.targets.targets_under(genesis.rules, &genesis.targets).map_err(OperatorRefusal::BadTargets)?;
    let is_new = |target: &&Target| target.kind != TargetKind::Removed && genesis.place(&target.id).is_none();
    for target in targets.iter().filter(is_new) {
        let refused = |why: &str| Err(OperatorRefusal::BadTargets(format!("target {}: {why}", target.id)));
        if !operators.iter().any(|(_, operator)| operator.owner == target.owner) {
            return refused("no operator acts for its owner, so nobody could resume it");
        }
        if operators.has_role(&target.agent) || committee.place_of(&target.agent).is_some() {
            return refused("its agent has the key of a replica, an owner or an operator; give it its own");
        }
    }
    let changed = Genesis::new(genesis.rules, genesis.parameters, targets, Vec::new());
    changed.check().map_err(|error| OperatorRefusal::BadTargets(error.to_string()))?;
    if changed.targets == genesis.targets {
        return Err(OperatorRefusal::NothingChanges);
    }
    Ok(changed.targets)
}

/// FOLD-O17.
fn wanted_sources(change: &SourceChange, parties: Parties<'_>) -> Result<Vec<BoundSource>, OperatorRefusal> {
    let Parties { genesis, operators, .. } = parties;
    let before = Digest::of_value(&genesis.sources);
    if change.before != before {
        return Err(OperatorRefusal::OtherSources { named: change.before, in_force: before });
    }
    let sources = change.sources();
    let acts = |owner: &str| operators.iter().any(|(_, operator)| operator.owner == owner);
    if let Some(source) = sources.iter().find(|source| !acts(&source.owner)) {
        let (id, owner) = (&source.id, &source.owner);
        return Err(OperatorRefusal::BadSources(format!(
            "source {id}: no operator acts for its owner {owner:?}"
        )));
    }
    let changed = Genesis::new(genesis.rules, genesis.parameters, Vec::new(), sources);
    changed.check().map_err(|error| OperatorRefusal::BadSources(error.to_string()))?;
    if changed.sources == genesis.sources {
        return Err(OperatorRefusal::NothingChanges);
    }
    Ok(changed.sources)
}

/// FOLD-O17.
fn wanted_times(change: &TimesChange, genesis: &Genesis) -> Result<Parameters, OperatorRefusal> {
    let before = Digest::of_value(&genesis.parameters);
    if change.before != before {
        return Err(OperatorRefusal::OtherTimes { named: change.before, in_force: before });
    }
    if change.after == genesis.parameters {
        return Err(OperatorRefusal::NothingChanges);
    }
    if !change.is_possible(&genesis.parameters) {
        let why = "the windows' length, the limit of series and the checkpoints' interval stay as they are";
        return Err(OperatorRefusal::BadTimes(why.to_owned()));
    }
    change.after.check().map_err(|error| OperatorRefusal::BadTimes(error.to_string()))?;
    Ok(change.after)
}
