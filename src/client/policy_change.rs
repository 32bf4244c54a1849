//! Compares a policy file with the policies in force, and signs the difference.
//!
//! Invariant: the request that is signed has exactly the changes in [`PolicyChange::diff`], against policies that
//! f + 1 replicas confirm.

mod error;
mod pending;
mod progress;

pub use error::PolicyChangeError;
pub use progress::PolicyProgress;

use std::collections::BTreeSet;

use crate::{ClientError, ClusterConnection, served_genesis};
use quorate_api::ServedPolicies;
use quorate_config::{
    PolicyDiff, PolicyFile,
    coverage::{CoverageReport, cut_off_sources},
};
use quorate_documents::{
    genesis::{Genesis, format_truncated_names},
    governance::Proposer,
};
use quorate_knowledge::{
    fold::{owners_of_affected_patterns, preview_members, requested_change_digest},
    operator_request::{
        OperatorAction,
        policy_list::PolicyList,
        source_owners::SourceChange,
        target_list::{RequiredOwners, TargetChange},
        times_change::TimingChange,
    },
};
use quorate_types::Digest;

/// The change that a policy file requests, relative to the active policies.
#[derive(Debug)]
pub struct PolicyChange {
    file: PolicyFile,
    served: ServedPolicies,
    in_force: Genesis,
    /// The configuration in force with its members, if it has patterns.
    with_members: Option<Genesis>,
    pub genesis: Genesis,
    targets: Option<TargetChange>,
    /// The changes to source owners, if any.
    sources: Option<SourceChange>,
    /// The changes to timing parameters, if any.
    times: Option<TimingChange>,
    /// The digest that identifies this change. Signatures for the same change have the same digest.
    digest: Digest,
    pub diff: PolicyDiff,
    /// Whether the file adds targets, and the replicas could not report which of those targets existed before
    /// and were removed.
    lacks_removed: bool,
}

impl PolicyChange {
    /// Fetches the policies in force, and compares the file with them.
    pub async fn from_file(file: PolicyFile, cluster: &ClusterConnection) -> Result<Self, PolicyChangeError> {
        let served = cluster.await_policies(|_| true).await?;
        let in_force = served_genesis(&served)?;
        let bound = cluster.client.fetch_bound_keys(file.key_sources(&in_force), &cluster.root).await;
        let file = file.with_bound_keys(&in_force, &bound.map_err(ClientError::from)?)?;
        Self::compare(file, served, cluster).await
    }

    /// Returns `[(removed policies, policies in force), (removed targets, targets in force)]`. The members of
    /// patterns count as targets.
    #[must_use]
    pub fn count_removals(&self) -> [(usize, usize); 2] {
        let before = self.with_members.as_ref().unwrap_or(&self.in_force);
        let after = self.preview();
        let kept = BTreeSet::from_iter(after.declarations().map(|(policy, _)| &policy.name));
        let removed_policies =
            before.declarations().filter(|(policy, _)| !kept.contains(&policy.name)).count();
        let removed_targets =
            before.present_targets().filter(|(_, target)| after.target(&target.id).is_none()).count();
        [
            (removed_policies, before.declarations().count()),
            (removed_targets, before.present_targets().count()),
        ]
    }

    /// Returns the new configuration, with the members that it would keep.
    #[must_use]
    pub fn preview(&self) -> Genesis {
        preview_members(&self.genesis, self.with_members.as_ref().unwrap_or(&self.in_force))
    }

    /// Returns whether a signature for `owner` would count towards the change.
    pub fn needs_owner(&self, owner: &str) -> bool {
        let (must_sign, needed) = self.required_owners();
        needed > 0 || must_sign.contains(owner)
    }

    /// Returns the change that the file requests, with the digest that the replicas will compute for it.
    ///
    /// That digest covers targets that were removed earlier (FOLD-O17), which the served policy text omits.
    /// So if the file adds targets, this fetches any removed ones with those names. That is unnecessary if
    /// patterns are in force, and their members are fetched instead.
    async fn compare(
        file: PolicyFile,
        served: ServedPolicies,
        replicas: &ClusterConnection,
    ) -> Result<Self, PolicyChangeError> {
        let change = Self::new(file, served)?;
        if !change.in_force.patterns().is_empty() {
            // With patterns, the digest omits removed targets (FOLD-M1), so only the members are needed, for
            // reports.
            return Ok(Self {
                with_members: Some(replicas.with_members(change.in_force.clone()).await?),
                ..change
            });
        }
        let Self { file, in_force, genesis, sources, times, .. } = &change;
        let added: BTreeSet<_> = file.targets().filter(|id| in_force.target(id).is_none()).collect();
        if added.is_empty() {
            return Ok(change);
        }
        // Replicas of earlier releases do not support this query. The digest is still right if none of the
        // added targets existed before, so continue without the list.
        let Ok(removed) = replicas.client.fetch_removed_targets(&added, &replicas.root).await else {
            return Ok(Self { lacks_removed: true, ..change });
        };
        // Compute the difference and its digest again, against the full list that the replicas have.
        let entries = in_force.targets.iter().cloned().chain(removed).collect();
        let before = Genesis {
            relays: in_force.relays.clone(),
            governance: in_force.governance.clone(),
            ..Genesis::new(in_force.rules, in_force.parameters, entries, in_force.sources.clone())
        };
        let targets = TargetChange::from_difference(&before.targets, &genesis.targets);
        let target_edits = targets.as_ref().map(|change| &change.targets);
        let digest =
            requested_change_digest(genesis, target_edits, sources.as_ref(), times.as_ref(), &before);
        Ok(Self { targets, digest, ..change })
    }

    /// Compares the file with the active policies, and rejects a change that the replicas would refuse.
    fn new(file: PolicyFile, served: ServedPolicies) -> Result<Self, PolicyChangeError> {
        let in_force = served_genesis(&served)?;
        // Under older rules, only a new root can add a target.
        if !in_force.rules.reconfigures_within_an_epoch()
            && let Some(unknown) = file.targets().find(|target| in_force.target(target).is_none())
        {
            return Err(PolicyChangeError::UnknownTarget(unknown.clone()));
        }
        let genesis = file.genesis_with_defaults_from(&in_force)?;
        genesis.check()?;
        let diff = PolicyDiff::compute(&in_force, &genesis);
        if !diff.fixed.is_empty() {
            return Err(PolicyChangeError::FixedSettings(diff.fixed, in_force.rules));
        }

        let targets = TargetChange::from_difference(&in_force.targets, &genesis.targets);
        let target_edits = targets.as_ref().map(|change| &change.targets);
        if let Some(edits) = target_edits {
            // Only whether the edits apply matters here, not the result.
            edits.apply_to(&in_force.targets).map_err(PolicyChangeError::InvalidTargets)?;
        }
        check_changed_patterns(&genesis, &in_force)?;

        let sources = SourceChange::from_geneses(&in_force, &genesis);
        let times = TimingChange::from_difference(&in_force.parameters, &genesis.parameters);
        let digest =
            requested_change_digest(&genesis, target_edits, sources.as_ref(), times.as_ref(), &in_force);
        Ok(Self {
            file,
            served,
            targets,
            sources,
            times,
            digest,
            in_force,
            with_members: None,
            genesis,
            diff,
            lacks_removed: false,
        })
    }

    /// Returns the targets that the file's templates would cover, or `None` if there is nothing to report.
    pub fn coverage_report(&self) -> Option<CoverageReport> {
        let before = self.with_members.as_ref().unwrap_or(&self.in_force);
        let coverage = CoverageReport::from_genesis(&preview_members(&self.genesis, before), Some(before));
        if coverage.is_empty() { None } else { Some(coverage) }
    }

    /// Returns a message if the change leaves a source that policies read without a relay.
    pub fn cut_off_warning(&self) -> Option<String> {
        let sources = cut_off_sources(&self.in_force, &self.genesis);
        if sources.is_empty() {
            return None;
        }
        Some(format!(
            "after this change no relay carries {}, which policies read",
            format_truncated_names(sources)
        ))
    }

    /// Returns a warning if the change gives a disabled proposer a new key. That enables it again, because
    /// the cluster disables keys and not names.
    pub async fn warning_on_enabled_proposers(
        &self,
        cluster: &ClusterConnection,
    ) -> Result<Option<String>, ClientError> {
        let has_new_key = |name: &String, before: &Proposer| {
            self.genesis.governance.proposers.get(name).is_some_and(|after| after.key_id() != before.key_id())
        };
        let proposers = self.in_force.governance.proposers.iter();
        let mut names = Vec::from_iter(
            proposers.filter(|(name, before)| has_new_key(name, before)).map(|(name, _)| name.clone()),
        );
        if !names.is_empty() {
            let statuses = Box::pin(cluster.fetch_proposals()).await?.proposers;
            names.retain(|name| {
                statuses.get(name).is_some_and(|status| !status.record.disabled_by.is_empty())
            });
        }
        if names.is_empty() {
            return Ok(None);
        }
        Ok(Some(format!("a new key enables the disabled proposer {}", names.join(", "))))
    }

    /// Returns a note if the cluster keeps relays or sources that the file does not mention.
    pub fn note_on_kept_relays(&self) -> Option<String> {
        self.file.note_on_kept_relays(&self.in_force)
    }

    /// Builds the request that an operator signs for this change. It has the differences from the policies in
    /// force, and the digest of those policies.
    pub fn build_request(&self) -> OperatorAction {
        OperatorAction::ChangePolicies {
            in_force: self.in_force.policies_digest(),
            policies: PolicyList::from_difference(
                &self.in_force.declared_policies(),
                &self.genesis.declared_policies(),
            )
            .with_governance(&self.in_force.governance, &self.genesis.governance),
            targets: self.targets.clone(),
            sources: self.sources.clone().map(Box::new),
            times: self.times.clone().map(Box::new),
        }
    }

    /// Returns the owners whose approval of this change is mandatory, and the minimum total number of owners
    /// that must approve it. An owner approves through the signature of one of its operators.
    fn required_owners(&self) -> (BTreeSet<String>, usize) {
        let target_owners =
            self.targets.as_ref().map(|change| change.targets.required_owners(&self.in_force.targets));
        // `of_wider` owns the targets that are added, removed or given looser limits, and `of_narrower` those
        // whose limits only tighten. Changes to sources, proposers and patterns count as wider.
        let RequiredOwners { mut of_wider, of_narrower } = target_owners.unwrap_or_default();
        if let Some(change) = &self.sources {
            of_wider.extend(change.all_required_owners(&self.in_force));
        }
        of_wider.extend(
            self.genesis
                .governance
                .owners_of_changed_proposers(&self.in_force.governance, &self.genesis.targets),
        );
        of_wider.extend(owners_of_affected_patterns(&self.in_force, &self.genesis));
        // A change that only narrows targets needs the owners of those targets, and no others.
        let only_narrows = of_wider.is_empty() && !of_narrower.is_empty();
        let keeps_policies = || self.genesis.policies_digest() == self.in_force.policies_digest();
        let keeps_timing = self.times.is_none();
        if only_narrows && keeps_policies() && keeps_timing {
            let no_minimum = 0;
            return (of_narrower, no_minimum);
        }
        (of_wider, self.served.status.owners_needed)
    }
}

/// Checks that each pattern of `wanted` may replace the pattern of the same name that is in force.
fn check_changed_patterns(wanted: &Genesis, in_force: &Genesis) -> Result<(), PolicyChangeError> {
    for pattern in wanted.patterns() {
        let Some(known) = in_force.pattern(pattern.name()) else { continue };
        pattern
            .check_replaces(known)
            .map_err(|why| PolicyChangeError::InvalidTargets(format!("pattern {}: {why}", pattern.name())))?;
    }
    Ok(())
}
