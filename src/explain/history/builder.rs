//! Builds the history entries of one block from its state changes.

use std::collections::BTreeSet;

use super::{HistoryEntry, HistoryKind};
use crate::{
    evaluation::Evaluation,
    proposals::describe_state,
    text::{describe_change, describe_selector, describe_symptom, format_count, format_date},
};
use quorate_cycle::VetoedChange;
use quorate_documents::{
    certified::Certified,
    finding::{Finding, Symptom},
    genesis::{Genesis, format_truncated_names},
    plan::{DesiredState, Plan, PlanReason},
    policy::Policy,
    receipt::{Receipt, ReceiptOutcome, Refusal},
    root::OperatorScope,
};
use quorate_knowledge::{
    fold::{ReplicatedState, Withdrawal, requested_change_digest},
    log::change::{FoldChange, PlanEffect, PolicyChange, TargetUpdate},
    operator_request::{OperatorAction, TargetSelection, VerifiedOperatorRequest},
    proposal::Proposal,
};
use quorate_types::{CycleNumber, Digest, Height, Protocol, TargetId, UnixMillis};

/// The entries of one block. `state` is the state after that block.
pub(crate) struct HistoryBuilder<'a> {
    pub(crate) state: &'a ReplicatedState,
    pub(crate) height: Height,
    pub(crate) entries: Vec<HistoryEntry>,
}

impl HistoryBuilder<'_> {
    fn add(&mut self, kind: HistoryKind, who: &str, what: &str) -> &mut HistoryEntry {
        let ordinal = u32::try_from(self.entries.len()).unwrap_or(u32::MAX);
        self.entries.push_mut(HistoryEntry {
            height: self.height,
            ordinal,
            time_ms: self.state.now().unwrap_or(UnixMillis::ZERO),
            ..HistoryEntry::new(kind, who, what)
        })
    }

    fn add_for_policy(&mut self, kind: HistoryKind, policy: &Policy, what: &str) -> &mut HistoryEntry {
        let entry = self.add(kind, &policy.name, what);
        entry.policies.push(policy.name.clone());
        entry.targets.extend(policy.action.iter().map(|action| action.target.to_string()));
        entry
    }

    /// Adds an entry about a logged plan, with that plan's policy if the state still has it.
    fn add_for_plan(
        &mut self,
        kind: HistoryKind,
        who: &str,
        what: &str,
        target: &TargetId,
        seq: CycleNumber,
        digest: Digest,
    ) -> &mut HistoryEntry {
        // A proposal's plan has the proposal's label in place of a policy's name.
        let policy = self.policy_of_plan(target, digest).filter(|name| !Proposal::is_label(name));
        let entry = self.add(kind, who, what);
        entry.targets = vec![target.to_string()];
        entry.policies = Vec::from_iter(policy);
        entry.plan = Some(seq);
        entry.digest = Some(digest);
        entry
    }

    /// Returns the name of the policy that made the plan with this `digest`. Returns `None` unless that is
    /// the target's newest plan or the one before it.
    fn policy_of_plan(&self, target: &TargetId, digest: Digest) -> Option<String> {
        let newest = self.state.newest_plan(target)?;
        let newer_plans = if digest == newest.digest() {
            0
        } else if digest == newest.document().prev {
            1
        } else {
            return None;
        };
        let plans = &self.state.target(self.state.genesis().target_index(target)?)?.recent_plans;
        Some(plans.iter().rev().nth(newer_plans)?.policy.clone())
    }

    /// Returns why the plan `seq` was withdrawn. Returns `None` if a later plan in the same block has
    /// replaced it, because the state keeps only the newest plan's reason.
    fn withdrawal_reason(&self, target: &TargetId, seq: CycleNumber) -> Option<String> {
        let genesis = self.state.genesis();
        // Rules 1 to 3 record no reason, and withdraw a plan only if no agent has answered it.
        if !genesis.rules.derives_modes() {
            return Some(Withdrawal::Unanswered.to_string());
        }
        let controls = self.state.operator_state().target(genesis.target_index(target)?)?;
        if self.state.newest_seq(target) != Some(seq) {
            return None;
        }
        controls.withdrawal().map(ToString::to_string)
    }

    fn describe_change(&self, target: &TargetId, from: DesiredState, to: DesiredState) -> String {
        let limits = self.state.genesis().target(target).map(|target| target.kind.limits());
        describe_change(from, to, limits.as_ref())
    }

    pub(crate) fn add_finding(&mut self, policy: &Policy, finding: Option<&Finding>) {
        let entry = self.add_for_policy(
            HistoryKind::Finding,
            policy,
            if finding.is_some() { "symptom started" } else { "symptom no longer found" },
        );
        entry.outcome = Some(if finding.is_some() { "started" } else { "ended" }.to_owned());
        entry.why = finding.map(|finding| describe_cause(policy, finding));
    }

    /// Adds the end of a finding whose policy has lost its data. The symptom may well continue.
    pub(crate) fn add_data_loss(&mut self, policy: &Policy) {
        let entry = self.add_for_policy(HistoryKind::Finding, policy, "lost its data during the symptom");
        entry.outcome = Some("lost".to_owned());
        entry.why = Some("its series has stopped, so nothing shows that the symptom is over".to_owned());
    }

    /// Adds the end of a finding whose events have stopped. The log does not show whether their source still sends.
    pub(crate) fn add_end_of_events(&mut self, policy: &Policy) {
        let entry =
            self.add_for_policy(HistoryKind::Finding, policy, "too few events were reported for the symptom");
        entry.outcome = Some("ended".to_owned());
        entry.why = Some("this is a recovery only if their source still sends".to_owned());
    }

    pub(crate) fn add_outage(&mut self, since: UnixMillis, until: UnixMillis) {
        let what = format!("made no decisions from {} to {}", format_date(since), format_date(until));
        let entry = self.add(HistoryKind::Finding, "the replicas", &what);
        entry.outcome = Some("outage".to_owned());
        entry.why = Some("no quorum of them reported".to_owned());
        entry.targets.push(HistoryEntry::ALL_TARGETS.to_owned());
    }

    pub(crate) fn add_shadow_plan(
        &mut self,
        policy: &Policy,
        target: &TargetId,
        from: DesiredState,
        to: DesiredState,
        finding: Option<&Finding>,
    ) {
        let what = format!("would have planned for {target}: {}", self.describe_change(target, from, to));
        self.add_for_policy(HistoryKind::ShadowPlan, policy, &what).why =
            finding.map(|finding| describe_cause(policy, finding));
    }

    pub(crate) fn add_veto(&mut self, vetoed: &VetoedChange) {
        let VetoedChange { author, target, from, to, veto, is_advice, .. } = vetoed;
        let verb = if *is_advice { "would have been" } else { "was" };
        let what = format!("{verb} vetoed for {target}: {}", self.describe_change(target, *from, *to));
        let entry = self.add(HistoryKind::Target, author, &what);
        entry.targets.push(target.to_string());
        // The author is a policy or a proposal.
        if !Proposal::is_label(author) {
            entry.policies.push(author.clone());
        }
        entry.outcome = Some("vetoed".to_owned());
        entry.why = Some(veto.to_string());
    }

    /// Adds the entry for a plan, receipt, effect, operator request, target update or new epoch. Other
    /// changes add nothing here. `evaluation` is that of the newest control cycle, whose findings explain a
    /// plan.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the recorder handles or ignores the other changes")]
    pub(crate) fn add_change(&mut self, change: &FoldChange, evaluation: Option<&Evaluation>) {
        match change {
            FoldChange::PlanLogged(plan) => self.add_plan(plan, evaluation),
            FoldChange::ReceiptLogged { receipt, .. } => self.add_receipt(receipt),
            FoldChange::EffectSettled { target, seq, plan, effect } => {
                self.add_effect(target, *seq, *plan, *effect);
            }
            FoldChange::OperatorRequestLogged { request, .. } => self.add_request(request),
            FoldChange::Target { target, fact } => self.add_target_update(target, fact),
            FoldChange::EpochEnded(next) => {
                let committee = next.committee();
                let protocol = next.root().protocol;
                let protocol_note = if protocol == Protocol::default() {
                    String::new()
                } else {
                    format!(", using {}", protocol.name())
                };
                let what = format!(
                    "started epoch {} with {}{}",
                    committee.epoch(),
                    format_count(committee.size().replicas(), "replica"),
                    protocol_note
                );
                self.add(HistoryKind::Epoch, "the owners", &what).why =
                    Some("they signed a new root".to_owned());
            }
            _ => {}
        }
    }

    fn add_effect(&mut self, target: &TargetId, seq: CycleNumber, plan: Digest, effect: PlanEffect) {
        let policy = self.policy_of_plan(target, plan).and_then(|name| self.state.genesis().policy(&name));
        // A model has no symptom that could end, so its plans are judged by throughput.
        let is_scaling = policy.is_some_and(Policy::recommends);
        let (verdict, why) = match effect {
            PlanEffect::Better if is_scaling => ("helped", "the added workers raised the throughput"),
            PlanEffect::Worse if is_scaling => {
                ("did not help", "the added workers did not raise the throughput")
            }
            PlanEffect::Better => ("helped", "the symptom ended"),
            PlanEffect::Worse => ("did not help", "the symptom is as bad as before, or worse"),
            PlanEffect::Inconclusive => (
                "was inconclusive",
                "the metrics do not show a clear effect, or the policy does not evaluate its plans",
            ),
        };
        let what = format!("plan {seq} for {target} {verdict}");
        let entry = self.add_for_plan(HistoryKind::Effect, "the replicas", &what, target, seq, plan);
        entry.why = Some(why.to_owned());
        entry.outcome = Some(effect.as_str().to_owned());
    }

    /// Adds a logged plan with its reason: a rollback, a proposal, or the finding in `evaluation`.
    fn add_plan(&mut self, certified: &Certified<Plan>, evaluation: Option<&Evaluation>) {
        let plan = certified.document();
        let digest = certified.digest();
        let genesis = self.state.genesis();
        let Plan { target, seq, .. } = plan;
        let name = self.policy_of_plan(target, digest).unwrap_or_else(|| "a policy".to_owned());
        let cause = || {
            let index = genesis.policy_index(&name)?;
            // Only the cycle that derived the plan has the finding that caused it.
            let finding = evaluation.filter(|evaluation| evaluation.window.cycle == *seq)?.finding(index)?;
            Some(describe_cause(&genesis.policies[index], finding))
        };
        let proposal = self.state.proposals().find(target, plan.policy);
        let is_rollback = plan.reason == PlanReason::Rollback;
        let why = match proposal {
            // A proposal is rolled back because it made things worse, or else because its time is over.
            Some(proposal)
                if is_rollback && proposal.effect.as_deref() != Some(PlanEffect::Worse.as_str()) =>
            {
                Some("the proposal's hold has ended".to_owned())
            }
            Some(_) | None if is_rollback => Some("the previous plan did not help".to_owned()),
            Some(proposal) => Some(quote_reason(&proposal.change.reason)),
            None => cause(),
        };
        let (outcome, suffix) = if is_rollback {
            (Some("rollback"), " (a rollback)")
        } else if proposal.is_none() && self.needs_approval(target, digest) {
            (Some("awaiting_approval"), " (needs approval)")
        } else {
            (None, "")
        };
        let change = describe_change(plan.preconditions.state, plan.desired, Some(&plan.limits));
        let what = format!("plan {seq} for {target}: {change}{suffix}");
        let entry = self.add_for_plan(HistoryKind::Plan, &name, &what, target, *seq, digest);
        entry.why = why;
        entry.outcome = outcome.map(str::to_owned);
    }

    /// Returns whether the state collects approvals for the target's plan with this digest.
    fn needs_approval(&self, target: &TargetId, digest: Digest) -> bool {
        let Some(index) = self.state.genesis().target_index(target) else { return false };
        let approvals =
            self.state.operator_state().target(index).and_then(|controls| controls.plan_approvals());
        approvals.is_some_and(|approvals| approvals.plan_digest() == digest)
    }

    fn add_receipt(&mut self, receipt: &Receipt) {
        let Receipt { target, seq, plan, outcome, before, after, .. } = receipt;
        let change = self.describe_change(target, *before, *after);
        let (what, why) = match outcome {
            ReceiptOutcome::Applied {} => (format!("applied plan {seq} to {target}: {change}"), None),
            ReceiptOutcome::Noop {} => (
                format!("had nothing to do for plan {seq} of {target}"),
                Some("the target was already in that state"),
            ),
            // The agent changed nothing, so something else had already undone the plan.
            ReceiptOutcome::Reverted {} if before == after => {
                let what = format!("found {target} at {after}, so plan {seq} is no longer in effect");
                let entry = self.add_for_plan(HistoryKind::Receipt, "the agent", &what, target, *seq, *plan);
                entry.why = Some("it was changed outside quorate".to_owned());
                entry.outcome = Some("overridden".to_owned());
                entry.states = Some((*before, *after));
                return;
            }
            ReceiptOutcome::Partial {} => (
                format!("applied part of plan {seq} to {target}: {change}"),
                Some("the engine rejected the rest"),
            ),
            ReceiptOutcome::Reverted {} => (
                format!("plan {seq} of {target} is no longer in effect: {change}"),
                Some("it was rolled back, or the target was changed"),
            ),
            ReceiptOutcome::Refused { why } => {
                (format!("did not apply plan {seq} to {target}"), Some(describe_refusal(*why)))
            }
        };
        let entry = self.add_for_plan(HistoryKind::Receipt, "the agent", &what, target, *seq, *plan);
        entry.why = why.map(str::to_owned);
        entry.outcome = Some(outcome.as_str().to_owned());
        // An agent can refuse a plan without reading the target, so those states may not be real.
        if !matches!(outcome, ReceiptOutcome::Refused { .. }) {
            entry.states = Some((*before, *after));
        }
    }

    /// Adds the history entry for an operator's request, with the targets that it affects and its reason.
    fn add_request(&mut self, request: &VerifiedOperatorRequest) {
        let operator = request.operator();
        let action = &request.request().request;
        let who = format!("{} ({})", operator.name, operator.owner);
        let scope = self.state.operators().scope_of(operator.key.id());
        // Approvals, rejections, policy signatures and suspensions have their own wording, so their arms add
        // the entry and return. All other requests share the entry that is built below.
        let (kind, targets) = match action {
            OperatorAction::Approve { target, plan } => {
                return self.add_approval(&who, "approved", target, *plan);
            }
            OperatorAction::Reject { target, plan } => {
                return self.add_approval(&who, "rejected", target, *plan);
            }
            OperatorAction::ChangePolicies { .. } => {
                self.add_policy_signature(&who, request);
                return;
            }
            OperatorAction::Stop { targets, .. } | OperatorAction::StopWithDetails { targets, .. } => {
                (HistoryKind::Stop, self.selected_targets(targets, scope))
            }
            OperatorAction::Proposal { action } => {
                (HistoryKind::Proposal, Vec::from_iter(action.target().map(ToString::to_string)))
            }
            OperatorAction::Resume { targets, .. } => {
                (HistoryKind::Resume, self.selected_targets(targets, scope))
            }
            OperatorAction::BindAgent { target, .. } | OperatorAction::UnbindAgent { target, .. } => {
                (HistoryKind::Request, vec![target.to_string()])
            }
            OperatorAction::ChangeAgents { targets, .. } | OperatorAction::Relearn { targets } => {
                (HistoryKind::Request, targets.iter().map(ToString::to_string).collect())
            }
            OperatorAction::Suspend { keyid } => {
                let name = self.state.operators().find_by_key(*keyid).map_or("", |suspended| &suspended.name);
                self.add(HistoryKind::Request, &who, &format!("suspended the key of operator {name}"));
                return;
            }
            OperatorAction::WithdrawPolicies {} | OperatorAction::Conduct { .. } => {
                (HistoryKind::Request, Vec::new())
            }
        };
        let mut notes = Vec::from_iter(action.reason().map(quote_reason));
        if scope.targets.is_some() {
            notes.push(format!("within the operator's scope: {scope}"));
        }
        let why = notes.join("; ");
        let entry = self.add(kind, &who, &action.to_string());
        entry.targets = targets;
        if !why.is_empty() {
            entry.why = Some(why);
        }
    }

    /// Adds the entry for an operator's approval or rejection (`verb`) of a plan.
    fn add_approval(&mut self, who: &str, verb: &str, target: &TargetId, plan: Digest) {
        let seq = self.state.newest_seq(target).unwrap_or(CycleNumber::ZERO);
        let what = format!("{verb} plan {seq} for {target}");
        self.add_for_plan(HistoryKind::Approval, who, &what, target, seq, plan).outcome =
            Some(verb.to_owned());
    }

    /// Returns the names of the targets that an operator with this `scope` has selected.
    fn selected_targets(&self, selection: &TargetSelection, scope: &OperatorScope) -> Vec<String> {
        match selection {
            // For an operator with a scope, "all" means only the targets in that scope.
            TargetSelection::All(_) if scope.targets.is_some() => {
                let targets =
                    self.state.genesis().present_targets().filter(|(_, target)| scope.covers(&target.id));
                targets.map(|(_, target)| target.id.to_string()).collect()
            }
            TargetSelection::All(_) => vec![HistoryEntry::ALL_TARGETS.to_owned()],
            TargetSelection::These(names) => names.iter().map(ToString::to_string).collect(),
        }
    }

    /// Adds an operator's signature for a policy change. The change's digest is known only while it is
    /// pending.
    fn add_policy_signature(&mut self, who: &str, request: &VerifiedOperatorRequest) {
        let mut pending = self.state.operator_state().policies().pending_signatures();
        let digest = pending
            .find(|(_, signature)| signature.request == request.digest())
            .map(|(_, signature)| signature.policies);
        let name = match digest {
            Some(digest) => format!("policy change {:.12}", digest.to_string()),
            None => "a policy change".to_owned(),
        };
        self.add(HistoryKind::Request, who, &format!("signed {name}")).digest = digest;
    }

    fn add_target_update(&mut self, target: &TargetId, update: &TargetUpdate) {
        let entry = match update {
            // An observation is not a change of the target.
            TargetUpdate::Observed(_) => return,
            TargetUpdate::ChangedByHand { from, to } => {
                let what = format!("changed {target}: {}", self.describe_change(target, *from, *to));
                let entry = self.add(HistoryKind::ManualChange, "someone outside quorate", &what);
                entry.states = Some((*from, *to));
                entry
            }
            TargetUpdate::Unreadable => {
                self.add(HistoryKind::Target, "the agent", &format!("cannot read {target}"))
            }
            TargetUpdate::Readable => {
                self.add(HistoryKind::Target, "the agent", &format!("can read {target} again"))
            }
            TargetUpdate::PlanWithdrawn(seq) => {
                let why = self.withdrawal_reason(target, *seq);
                self.add_withdrawal(target, *seq, why)
            }
            TargetUpdate::StopEnded(operator) => {
                let entry = self.add(
                    HistoryKind::Resume,
                    "the replicas",
                    &format!("lifted the stop of {target} by {operator}"),
                );
                entry.why = Some("it reached its end".to_owned());
                entry
            }
            TargetUpdate::PlanFrozen(seq, calendar) => {
                self.add_withdrawal(target, *seq, Some(format!("calendar {calendar} does not allow it now")))
            }
            TargetUpdate::Bottleneck(size) => {
                let entry = self.add(
                    HistoryKind::Target,
                    "the replicas",
                    &format!("limited {target} to {size} slots"),
                );
                entry.outcome = Some("bottleneck".to_owned());
                entry.why = Some(
                    "more workers did not raise the throughput, so the bottleneck is elsewhere".to_owned(),
                );
                entry
            }
            TargetUpdate::Proposal(proposal) => {
                let entry = self.add(
                    HistoryKind::Proposal,
                    &proposal.label(),
                    &format!("{} ({})", describe_state(proposal), proposal.change),
                );
                entry.digest = Some(proposal.id);
                entry.outcome = Some(<&str>::from(&proposal.state).to_owned());
                entry.why = proposal.is_open().then(|| quote_reason(&proposal.change.reason));
                entry
            }
            TargetUpdate::HaltedTemplate(template) => {
                let entry = self.add(
                    HistoryKind::Target,
                    "the replicas",
                    &format!("halted policy {template} for all its targets"),
                );
                entry.policies.push(template.clone());
                entry.why = Some(format!("its plans did not help or were undone, also on {target}"));
                entry
            }
        };
        entry.targets.push(target.to_string());
    }

    fn add_withdrawal(
        &mut self,
        target: &TargetId,
        seq: CycleNumber,
        why: Option<String>,
    ) -> &mut HistoryEntry {
        let entry =
            self.add(HistoryKind::Target, "the replicas", &format!("withdrew plan {seq} for {target}"));
        entry.plan = Some(seq);
        entry.outcome = Some("withdrawn".to_owned());
        entry.why = why;
        entry
    }

    /// Adds the entry for targets that patterns have added or retired. `before` is the configuration until
    /// then.
    pub(crate) fn add_member_change(&mut self, change: &PolicyChange, before: &Genesis) {
        // A changed target that existed before has been retired. Any other is new.
        let (retired, added): (Vec<_>, Vec<_>) =
            change.targets.iter().partition(|id| before.target(id).is_some());
        let mut parts = Vec::new();
        if !added.is_empty() {
            parts.push(format!("added {}", format_truncated_names(added)));
        }
        if !retired.is_empty() {
            parts.push(format!("retired {}", format_truncated_names(retired)));
        }
        let what = parts.join("; ");
        let entry = self.add(HistoryKind::PolicyChange, "patterns", &what);
        entry.why = Some("the agent's list of its engine's objects has changed".to_owned());
        entry.targets = change.targets.iter().map(ToString::to_string).collect();
    }

    /// Adds the entry for a policy change, with its signers, the changed policies and their targets. It names
    /// two digests: that of the change that operators signed, and that of the resulting policies.
    ///
    /// `completing` is the request that supplied the last signature, and `before` is the configuration until
    /// then.
    pub(crate) fn add_policy_change(
        &mut self,
        change: &PolicyChange,
        completing: Option<&OperatorAction>,
        before: &Genesis,
        diff: Option<String>,
    ) {
        let after = self.state.genesis();
        let signed_digest = match completing {
            // The signed digest is computed from `after`, so it is known only for a block's last change. That
            // is also the only change with a `diff`.
            Some(OperatorAction::ChangePolicies { targets, sources, times, .. }) if diff.is_some() => {
                let targets = targets.as_ref().map(|change| &change.targets);
                Some(requested_change_digest(after, targets, sources.as_deref(), times.as_deref(), before))
            }
            Some(_) | None => None,
        };
        let in_force =
            after.governance.digest_with(quorate_documents::genesis::policies_digest(&change.after));
        let signed_as = signed_digest
            .map_or_else(String::new, |digest| format!("signed as {:.12}, ", digest.to_string()));
        let what = format!("changed the policies ({signed_as}in force as {:.12})", in_force.to_string());
        let who = Vec::from_iter(change.signed_by.keys().map(String::as_str)).join(", ");
        let entry = self.add(HistoryKind::PolicyChange, &who, &what);
        entry.policies = changed_policy_names(change);
        entry.targets = affected_targets(change, after, &entry.policies);
        entry.digest = signed_digest;
        entry.in_force = Some(in_force);
        entry.diff = diff;
    }
}

/// Returns the sorted names of the policies that a change adds, removes or edits.
fn changed_policy_names(change: &PolicyChange) -> Vec<String> {
    let old_or_edited = change.before.iter().filter(|policy| !change.after.contains(policy));
    let new_or_edited = change.after.iter().filter(|policy| !change.before.contains(policy));
    let names = BTreeSet::from_iter(old_or_edited.chain(new_or_edited).map(|policy| policy.name.clone()));
    names.into_iter().collect()
}

/// Returns the sorted names of the changed targets, and of those that one of the `changed_policies` acted on before
/// the change or acts on `after` it.
fn affected_targets(change: &PolicyChange, after: &Genesis, changed_policies: &[String]) -> Vec<String> {
    let mut targets = BTreeSet::from_iter(&change.targets);
    // `ran` has the earlier policies. The instances of a template are named `template@target`.
    for policy in change.ran.iter().chain(&after.policies) {
        let declared_name =
            policy.name.split_once('@').map_or(policy.name.as_str(), |(template, _)| template);
        if let Some(action) = &policy.action
            && changed_policies.iter().any(|name| name == declared_name)
        {
            targets.insert(&action.target);
        }
    }
    targets.iter().map(ToString::to_string).collect()
}

/// Marks a reason as its author's own words.
fn quote_reason(reason: &str) -> String {
    format!("reason given: {reason:?}")
}

/// Describes a finding with the series that it is about. An expression or a calendar has no single series.
fn describe_cause(policy: &Policy, finding: &Finding) -> String {
    let symptom = describe_symptom(policy, finding);
    if finding.symptom == Symptom::Expression || policy.calendar_condition().is_some() {
        symptom
    } else {
        format!("{}: {symptom}", describe_selector(&policy.indicator.selector))
    }
}

const fn describe_refusal(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::Expired => "the plan had expired",
        Refusal::Precondition => "the target or its symptom was not as the plan assumes",
        Refusal::TargetFailed => "the target could not be read or changed; the agent's log has the error",
        Refusal::Limits => "the plan violates the target's limits",
        Refusal::Contradiction => "the quorum signed two different documents with the same number",
    }
}
