//! Checks an agent's setup without running the agent: its state directory, the replicas, the binding of its
//! key, and a read of each target.
//!
//! Invariant: a check changes nothing. It writes and locks no file, sends only GET requests to the replicas,
//! and never calls [`Actuator::set`](crate::actuator::Actuator::set).

mod cluster;
mod reads;
mod result;

pub use result::{CheckKind, CheckOutcome, CheckResult};

use std::collections::BTreeSet;

use self::{cluster::ListedTargets, reads::TargetRead};
use crate::{
    fleet::{FleetSettings, TargetProvider},
    lister::EngineLister,
    listing::{is_own, list_objects},
    state_file::SavedTrust,
    worker::build_probe_plan,
};
use quorate_api::patterns::ServedPattern;
use quorate_documents::{root::Roots, roster::RosterEntry};
use quorate_runtime::causes::error_chain;
use quorate_types::{KeyId, Shard, TargetId};

/// How the agent selects its targets.
#[derive(Clone, Debug)]
pub enum CheckScope {
    /// The patterns in a configuration file select the targets.
    Fleet,
    /// Flags name one target, and optionally its shard.
    Target(TargetId, Option<Shard>),
}

/// Checks an agent's setup: its state directory, the replicas, whether its key is bound to each target, and
/// whether it can read each target. Returns one result for each check, and stops early if the replicas fail.
pub async fn check_agent(
    settings: &FleetSettings,
    scope: &CheckScope,
    mut targets: impl TargetProvider,
) -> Vec<CheckResult> {
    let mut results = Vec::new();
    let (mut roots, saved_owners) = check_state_directory(settings, scope, &mut results);
    let Some(listed) = cluster::fetch_targets(settings, &mut roots, &mut results).await else {
        return results;
    };
    let binding =
        Binding { key: settings.key.public().id(), owners: targets.owners().or(saved_owners), scope };

    let mut reads = Vec::new();
    for (target, (shard, entry)) in &listed {
        // The agent's settings do not select this target if they have no actuator for it.
        let Some(actuator) = targets.actuator_with_labels(target, &entry.labels) else {
            results.extend(binding.check_unselected(target, entry));
            continue;
        };
        let result = binding.check(target, *shard, entry);
        let is_served = result.outcome == CheckOutcome::Ok;
        results.push(result);
        // Labels become arguments of commands and requests, so only an authorized target may be read.
        if !is_served {
            continue;
        }
        match actuator {
            Ok((actuator, engine)) => {
                let probe = build_probe_plan(roots.newest_root().committee(), target, entry);
                reads.push(TargetRead { actuator, engine, probe });
            }
            Err(error) => {
                let next = "correct the target's actuator settings, or its labels in the policy file";
                results.push(CheckResult::failed(CheckKind::Read, target, error, next));
            }
        }
    }

    if matches!(scope, CheckScope::Fleet) {
        results.extend(binding.check_patterns(settings, &targets.listers()).await);
    }
    check_selection(&listed, &targets, scope, &mut results);
    results.extend(reads::read_targets(reads).await);
    results
}

/// Returns the roots and the owners that the agent would trust at its next start. Adds a failure to `results`
/// if the directory would keep the agent from running.
fn check_state_directory(
    settings: &FleetSettings,
    scope: &CheckScope,
    results: &mut Vec<CheckResult>,
) -> (Roots, Option<BTreeSet<String>>) {
    let directory = &settings.state_folder;
    let failed =
        |detail: &str, next| CheckResult::failed(CheckKind::State, directory.display(), detail, next);
    let target = if let CheckScope::Target(target, _) = scope { Some(target) } else { None };
    match SavedTrust::read(directory, &settings.root, target) {
        Ok(SavedTrust { roots, owners, is_halted }) => {
            if is_halted {
                let detail = "the agent has halted because a quorum signed conflicting documents";
                results.push(failed(detail, "see `quorate agent clear --help`"));
            }
            (roots, owners)
        }
        Err(error) => {
            let next = "check --state-dir or `state_dir`, and run the check as the agent's user";
            results.push(failed(&error_chain(&error), next));
            // The remaining checks can still run with the pinned root.
            (Roots::new(settings.root.clone()), None)
        }
    }
}

/// Adds a failure to `results` if the agent has no target at all, and a warning for each configured name
/// pattern that matches no target. `results` must already have the `Binding` check of each target.
fn check_selection(
    listed: &ListedTargets,
    targets: &impl TargetProvider,
    scope: &CheckScope,
    results: &mut Vec<CheckResult>,
) {
    let next = "compare the name with the targets that `quorate status --details` lists";
    // Each target that the settings select has added a `Binding` result. A skipped one does not count,
    // because that target is another owner's.
    let is_selected =
        |result: &CheckResult| result.check == CheckKind::Binding && result.outcome != CheckOutcome::Skipped;
    if !results.iter().any(is_selected) {
        results.push(match scope {
            CheckScope::Target(target, _) => {
                CheckResult::failed(CheckKind::Targets, target, "no head lists this target", next)
            }
            CheckScope::Fleet => CheckResult::failed(
                CheckKind::Targets,
                "configuration",
                format_args!("it selects none of the cluster's targets, of which there are {}", listed.len()),
                "compare each `id` and `owner` with the targets that `quorate status --details` lists",
            ),
        });
    }
    results.extend(targets.unmatched().into_iter().map(|pattern| {
        CheckResult::failed(CheckKind::Targets, pattern, "this pattern matches no target", next)
            .with_outcome(CheckOutcome::Warning)
    }));
}

/// The identity that decides which targets the agent may serve.
struct Binding<'a> {
    key: KeyId,
    /// `None` before the first start of an agent without `owner`, which accepts any owner.
    owners: Option<BTreeSet<String>>,
    scope: &'a CheckScope,
}

impl Binding<'_> {
    /// Checks that the target belongs to an owner that the agent serves, is in the expected shard, and has
    /// the agent's key bound to it.
    fn check(&self, target: &TargetId, shard: Shard, entry: &RosterEntry) -> CheckResult {
        let failed = |detail: &str, next: &str| CheckResult::failed(CheckKind::Binding, target, detail, next);
        let key = self.key;
        let owner = &entry.owner;
        let is_bound = entry.agents.contains(&key);
        if self.owners.as_ref().is_some_and(|owners| !owners.contains(owner)) {
            return self.check_foreign_target(target, owner, is_bound);
        }
        if let CheckScope::Target(_, Some(configured_shard)) = self.scope
            && *configured_shard != shard
        {
            failed(&format!("the target is in shard {shard}"), "omit --shard")
        } else if is_bound {
            CheckResult::passed(CheckKind::Binding, target, format_args!("key {key} is bound"))
        } else {
            let next = format!(
                "an operator of {owner} runs `quorate agent enroll --target NAME --agent-key FILE.pub`, where NAME can be a pattern"
            );
            failed(&format!("key {key} is not bound"), &next)
        }
    }

    /// Returns the result for a target whose `owner` the agent does not serve. `is_bound` is whether the agent's
    /// key is bound to the target.
    fn check_foreign_target(&self, target: &TargetId, owner: &str, is_bound: bool) -> CheckResult {
        let detail = format!("belongs to {owner}, whose targets this agent does not serve");
        // A pattern may cover the targets of several owners, each of which runs its own agent.
        let is_left_to_another_agent = !is_bound && matches!(self.scope, CheckScope::Fleet);
        if is_left_to_another_agent {
            return CheckResult::passed(CheckKind::Binding, target, detail)
                .with_outcome(CheckOutcome::Skipped);
        }
        let next = "correct `owner` in the configuration file, or if it is not set, delete `owners` in the state directory";
        CheckResult::failed(CheckKind::Binding, target, detail, next)
    }

    /// For each pattern that the agent's key is bound to, checks that an engine lists its objects. Reports a
    /// pattern that the agent could serve, but that lacks its key.
    async fn check_patterns(&self, settings: &FleetSettings, listers: &[EngineLister]) -> Vec<CheckResult> {
        let mut results = Vec::new();
        for pattern in settings.replicas.fetch_patterns().await.unwrap_or_default() {
            let name = &pattern.names.target;
            let is_bound = is_own(&pattern, self.key, self.owners.as_ref());
            let has_engine = || listers.iter().any(|lister| lister.serves(&pattern));
            let serves_owner = self.owners.as_ref().is_none_or(|owners| owners.contains(&pattern.owner));
            if is_bound {
                results.push(CheckResult::passed(
                    CheckKind::Binding,
                    name,
                    format_args!("key {} is bound", self.key),
                ));
                results.push(check_listing(listers, &pattern).await);
            } else if has_engine() && serves_owner {
                let next = format!(
                    "an operator of {} runs `quorate agent enroll --target '{name}' --agent-key FILE.pub`",
                    pattern.owner
                );
                results.push(CheckResult::failed(
                    CheckKind::Binding,
                    name,
                    format_args!("key {} is not bound", self.key),
                    next,
                ));
            }
        }
        results
    }

    /// Warns about a target whose plans may be waiting for this agent. Single-target agents can share a key,
    /// so they get no warning.
    fn check_unselected(&self, target: &TargetId, entry: &RosterEntry) -> Option<CheckResult> {
        if !matches!(self.scope, CheckScope::Fleet) || !entry.agents.contains(&self.key) {
            return None;
        }
        let detail = "the agent's key is bound, but the configuration does not select this target";
        let next = "add an [[engine.target]] for it, unless another agent with this key serves it";
        Some(
            CheckResult::failed(CheckKind::Targets, target, detail, next).with_outcome(CheckOutcome::Warning),
        )
    }
}

/// Checks that one of the agent's engines can list the pattern's objects.
async fn check_listing(listers: &[EngineLister], pattern: &ServedPattern) -> CheckResult {
    let name = &pattern.names.target;
    match list_objects(listers, pattern).await {
        Ok(objects) => CheckResult::passed(
            CheckKind::Engine,
            name,
            format_args!("the engine lists {} objects for {name}", objects.len()),
        ),
        Err(error) => CheckResult::failed(CheckKind::Engine, name, error_chain(&error), "see docs/fleets.md"),
    }
}
