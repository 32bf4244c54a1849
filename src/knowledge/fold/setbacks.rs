//! Halts a template whose plans fail or are undone on several targets (rules FOLD-S9 and FOLD-S10). Each such
//! failure is called a setback.
//!
//! # Halts of templates
//!
//! - **FOLD-S9** A template has a *setback* on a target if the target's plan was evaluated as worse, or was
//!   undone before it was evaluated or within the policy's cooldown. A template halts when, within an hour,
//!   it had setbacks on at least three targets and on at least a fifth of the targets that it changed.
//! - **FOLD-S10** An operator of a target's owner may resume a target that is not stopped if it is contested,
//!   is in backoff, or is named by a halt. Any resume of the target ends all three conditions. A halt also
//!   ends when its template changes, or when all targets that it names are removed. Under rules 4, a new `cooldown` or
//!   `verify_within` is no such change, because their defaults follow the targets.

use borsh::{BorshDeserialize, BorshSerialize};
use std::collections::BTreeMap;

use crate::windows::restraints::TemplateHalt;
use quorate_documents::{
    genesis::{Genesis, PLAN_HISTORY_RETENTION, Template},
    pattern::split_halt_name,
    policy::Policy,
    rules::Rules,
};
use quorate_types::{TargetId, UnixMillis};

/// A policy template halts only if its plans failed or were undone on at least this many targets. One or two
/// such failures point to a problem with those targets rather than with the template.
const MIN_FAILED_TARGETS_TO_HALT: usize = 3;

/// A policy template halts only if its plans failed or were undone on at least one in this many of the
/// targets that it changed.
const HALT_RATIO_DENOMINATOR: usize = 5;

/// The maximum number of affected targets that are listed when a policy template is halted.
const MAX_LISTED_TARGETS: usize = 16;

/// The targets on which each template's plans recently failed or were undone, and the templates that are
/// halted as a result. The keys are those of `Target::halt_name`.
#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub(super) struct TemplateFailures {
    recent: BTreeMap<String, BTreeMap<TargetId, UnixMillis>>,
    pub(super) halts: BTreeMap<String, TemplateHalt>,
}

impl TemplateFailures {
    /// Records that a policy's plan for `target` failed or was undone. The failure is ignored unless the
    /// policy was generated from a policy template for that target.
    pub(super) fn record_failure(
        &mut self,
        policy: &str,
        target: &TargetId,
        now: UnixMillis,
        genesis: &Genesis,
    ) {
        let Some(instance) = genesis.policy(policy) else { return };
        let Some(template) = genesis.template_for_policy(instance) else { return };
        if !template.policy.acts_on_each_target() {
            return;
        }
        // Failures are counted separately for each pattern, so that one pattern cannot halt the template for
        // others.
        let name = match genesis.target(target) {
            Some(known) => known.halt_name(&template.policy.name),
            None => template.policy.name.clone(),
        };
        self.recent.entry(name).or_default().insert(target.clone(), now);
    }

    /// Halts the policy templates whose plans failed or were undone on too many targets, both in number and
    /// as a fraction of the targets that they changed. Returns each newly halted template with its first
    /// affected target. `count_changed` returns the number of targets that a template changed recently, among
    /// the members of the given pattern, or for `None` among the targets of no pattern.
    pub(super) fn halt_failing_templates(
        &mut self,
        now: UnixMillis,
        genesis: &Genesis,
        count_changed: impl Fn(&Template, Option<&str>) -> usize,
    ) -> Vec<(String, TargetId)> {
        let mut halted = Vec::new();
        self.recent.retain(|name, targets| {
            targets.retain(|_, at| now.since(*at) < PLAN_HISTORY_RETENTION);
            let (template_name, pattern) = split_halt_name(name);
            let template = genesis.templates().iter().find(|known| known.policy.name == template_name);
            let is_large_share =
                |template| targets.len() * HALT_RATIO_DENOMINATOR >= count_changed(template, pattern);
            let should_halt =
                targets.len() >= MIN_FAILED_TARGETS_TO_HALT && template.is_some_and(is_large_share);
            if should_halt && !self.halts.contains_key(name) {
                let targets: Vec<TargetId> = targets.keys().take(MAX_LISTED_TARGETS).cloned().collect();
                halted.push((template_name.to_owned(), targets[0].clone()));
                self.halts.insert(name.clone(), TemplateHalt { since: now, targets });
            }
            // Keep the entry only while it has recent failures.
            !targets.is_empty()
        });
        halted
    }

    /// Restarts the halted policy templates that list this target, and clears the recorded failures that
    /// halted them.
    pub(super) fn resume(&mut self, target: &TargetId) {
        for (template, _) in self.halts.extract_if(.., |_, halt| halt.targets.contains(target)) {
            self.recent.remove(&template);
        }
    }

    /// Drops the recorded plan failures and halts that concern changed policy templates or removed targets.
    /// `before` holds the declared policies before the change.
    pub(super) fn remove_outdated(&mut self, before: &[Policy], genesis: &Genesis) {
        let is_unchanged =
            |new: &Policy| before.iter().any(|old| is_same_but_for_timing(old, new, genesis.rules));
        let is_template_unchanged = |name: &String| {
            let (template_name, _) = split_halt_name(name);
            let mut templates = genesis.templates().iter();
            templates.any(|template| template.policy.name == template_name && is_unchanged(&template.policy))
        };
        self.recent.retain(|name, targets| {
            targets.retain(|target, _| genesis.target_index(target).is_some());
            is_template_unchanged(name)
        });
        self.halts.retain(|name, halt| {
            halt.targets.retain(|target| genesis.target_index(target).is_some());
            is_template_unchanged(name) && !halt.targets.is_empty()
        });

        self.rekey_halts(genesis);
    }

    /// Rebuilds the keys of the halts. A key includes its targets' pattern, which a target may have joined or left.
    fn rekey_halts(&mut self, genesis: &Genesis) {
        for (name, halt) in std::mem::take(&mut self.halts) {
            // The old pattern in the key is discarded, because `halt_name` adds the current one.
            let (template_name, _) = split_halt_name(&name);
            for target in halt.targets.iter().filter_map(|target| genesis.target(target)) {
                let moved = self.halts.entry(target.halt_name(template_name));
                let moved = moved.or_insert(TemplateHalt { since: halt.since, targets: Vec::new() });
                if moved.targets.len() < MAX_LISTED_TARGETS {
                    moved.targets.push(target.id.clone());
                }
            }
        }
    }
}

/// Returns whether two policies are equal, or under rules 4 differ only in `cooldown` and `verify_within`.
///
/// Such an edit does not change what the policy does to a target. So it must neither lift a halt nor cancel a
/// rollback.
pub(super) fn is_same_but_for_timing(old: &Policy, new: &Policy, rules: Rules) -> bool {
    if old == new {
        return true;
    }
    if old.name != new.name || !rules.safeguards_outlast_new_timing() {
        return false;
    }
    let mut retimed = old.clone();
    if let Some((action, wanted)) = retimed.action.as_mut().zip(new.action.as_ref()) {
        action.cooldown = wanted.cooldown;
        action.verify_within = wanted.verify_within;
    }
    retimed == *new
}
