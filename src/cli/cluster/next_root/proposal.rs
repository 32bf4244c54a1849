//! `quorate cluster propose`: completes a draft and lists what its root would change.

use std::{collections::BTreeSet, fmt, path::Path};

use serde::Serialize;

use super::{
    committee::{CommitteeSummary, unseen_agents_warning},
    current::{CurrentEpoch, is_upgrade},
};
use crate::{
    ExitCode, Failure,
    cluster::draft::{draft_failure, new_draft},
    common::{
        roots::{predict_rejection_reason, stranded_clients_warning},
        signing::format_fingerprint,
    },
    output::CliOutput,
};
use quorate_api::OutdatedAgents;
use quorate_client::ClusterTopology;
use quorate_config::{describe_rules_differences, draft::Draft};
use quorate_documents::{
    genesis::Genesis,
    root::{EpochParameters, Root, RootReplica},
    rules::Rules,
};
use quorate_types::{CommitteeSize, Digest, Height, TargetId, format_duration};

/// The maximum number of targets listed in a warning. One agent may serve thousands.
const MAX_TARGETS_IN_WARNING: usize = 10;

/// Checks that the cluster can move from its current rules version, if known, to the requested one.
pub(super) fn check_rules(requested: u32, in_force: Option<u32>) -> anyhow::Result<()> {
    let oldest = Rules::OLDEST.number();
    let newest = Rules::NEWEST.number();
    anyhow::ensure!(
        Rules::from_number(requested).is_some(),
        "rules version {requested} is unknown: this version of quorate supports rules {oldest} to \
             {newest}"
    );
    let in_force = in_force.unwrap_or(oldest);
    anyhow::ensure!(
        requested >= in_force,
        "the cluster runs rules {in_force} and cannot return to rules {requested}: use `--rules {in_force}`"
    );
    Ok(())
}

/// Prints what the draft in `file` would change, with warnings for the owners. Creates the draft from the
/// current membership if the file does not exist. It may also write the default rules version into a draft
/// that has none.
pub(super) fn propose(file: &Path, current: CurrentEpoch, output: CliOutput) -> Result<ExitCode, Failure> {
    // `unheard` lists the targets whose agent has not identified itself to any replica. `rules` is the
    // version in force, if known.
    let CurrentEpoch { root, around: ClusterTopology { addresses, unheard }, rules, outdated, policies } =
        current;
    let mut draft = match Draft::read(file).map_err(Failure::config_error)? {
        Some(draft) => draft,
        None => {
            let draft = new_draft(&root, &addresses, rules);
            draft.write(file).map_err(draft_failure)?;
            draft
        }
    };

    // A draft without a rules version gets a default, which depends on the version in force. `root sign`
    // works offline and has only the root, so if it would choose another default, write ours into the draft.
    let default_rules = Draft::default_rules_version(rules);
    let offline_default_rules = Draft::default_rules_version(root.root().known_rules());
    if draft.rules_version().is_none() && default_rules != offline_default_rules {
        draft.set_rules_version(default_rules);
        draft.write(file).map_err(draft_failure)?;
    }
    let next = draft.build_next_root(&root).map_err(draft_failure)?;
    check_rules(next.rules.unwrap_or(default_rules), rules).map_err(Failure::config_error)?;

    let mut warnings = Vec::new();
    if let Some(reason) = predict_rejection_reason(&root, &next) {
        warnings.push(reason);
    } else if let Some(why) = stranded_clients_warning(&root, &next) {
        warnings.push(format!("{why}; restart them with the new root"));
    }
    warnings.extend(signature_threshold_warning(root.root(), &next));
    warnings.extend(second_operator_warning(root.root(), &next));
    warnings.extend(lost_replicas_warning(&draft.replicas_still_open(&root, &next), &next));
    warnings.extend(policy_warnings(policies.as_ref(), rules, &next));

    output.event(&RootProposal {
        unheard,
        outdated_agents: outdated,
        warnings,
        ..RootProposal::new(file, root.root(), &addresses, rules, &next)
    })?;
    Ok(ExitCode::Done)
}

/// Returns warnings on how an upgrade from the rules version `in_force` to that of `next` changes the
/// behaviour of the `policies`. There are none without an upgrade, or if both the policies and `in_force` are
/// unknown.
fn policy_warnings(policies: Option<&Genesis>, in_force: Option<u32>, next: &Root) -> Vec<String> {
    let newer_rules =
        next.rules.filter(|version| is_upgrade(in_force, *version)).and_then(Rules::from_number);
    match (policies, newer_rules) {
        (Some(policies), Some(next)) => describe_rules_differences(policies, next),
        // The rules change, but the policies were not fetched, as with `--after`.
        (None, Some(next)) if in_force.is_some() => vec![format!(
            "policies may behave differently under {next}; to see which, run this command against the replicas, \
             without --after"
        )],
        (_, _) => Vec::new(),
    }
}

fn second_operator_warning(before: &Root, next: &Root) -> Option<String> {
    (before.operators.len() == 1 && next.operators.len() > 1).then(|| {
        "a cluster with one operator needs no approvals for proposals; once this root is in force, set `approvals = 1` under \
         [proposals] in the policy file, and run `quorate policy apply`"
            .to_owned()
    })
}

/// Returns a warning if a recovery root keeps replicas that have not closed the epoch, which are usually the
/// lost ones.
fn lost_replicas_warning(still_open: &[String], next: &Root) -> Option<String> {
    if next.recovery.is_none() || still_open.is_empty() {
        return None;
    }
    let without_lost = next.replicas.len() - still_open.len();
    let quorum = CommitteeSize::new(next.replicas.len()).ok()?.quorum();
    let consequence = if without_lost < quorum { "have no quorum" } else { "tolerate fewer faults" };
    Some(format!(
        "the draft keeps replicas that have not closed the epoch: {}. If they are lost, replace or remove \
         them, or the next epoch will {consequence}",
        still_open.join(", ")
    ))
}

/// Returns a warning if the next root changes the number of owners, and its signature threshold differs from
/// the default for the new number of owners.
fn signature_threshold_warning(before: &Root, next: &Root) -> Option<String> {
    let owners = next.owners.len();
    let needed = next.owner_threshold;
    let usual = Draft::default_threshold(owners);
    (owners != before.owners.len() && needed != usual).then(|| {
        format!(
            "{needed} of {owners} owners would have to sign roots, but the default is {usual}: to use the \
             default, delete `owners_needed` from the draft"
        )
    })
}

/// The output of `quorate cluster propose`: the changes that a draft would make.
#[derive(Serialize)]
#[serde(tag = "event", rename = "proposal")]
struct RootProposal {
    file: String,
    fingerprint: String,
    before: CommitteeSummary,
    after: CommitteeSummary,
    /// The highest block height that a surviving replica has, from which the new epoch starts. Set only if
    /// the previous epoch has lost its quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    begins_at: Option<Height>,
    /// A human-readable description of each change.
    changes: Vec<String>,
    /// The current rules version, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    rules_in_force: Option<u32>,
    /// The newest supported rules version. Present only if the proposed root uses an older version and could
    /// be upgraded.
    #[serde(skip_serializing_if = "Option::is_none")]
    newer_rules: Option<u32>,
    /// The targets whose agents have not identified themselves to any replica. Such agents might be too old
    /// to switch to the new root.
    unheard: Vec<TargetId>,
    /// The active agents that are too old for the new root's rules. Set only if those rules need upgraded
    /// agents and the replicas were queried.
    #[serde(skip_serializing_if = "Option::is_none")]
    outdated_agents: Option<OutdatedAgents>,
    /// Problems that the owners should fix before they sign.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl RootProposal {
    /// Compares the root `next` with the current root `before`. `reported` has the peer addresses of the
    /// current replicas, by index. The caller fills in the agents and the warnings.
    fn new(
        file: &Path,
        before: &Root,
        reported: &[String],
        rules_in_force: Option<u32>,
        next: &Root,
    ) -> Self {
        let fingerprint = format_fingerprint(&Digest::of(&next.to_bytes()).to_string());
        let before = CommitteeSummary::from_root(before, &current_addresses(before, reported, next));
        let after = CommitteeSummary::from_root(next, &[]);

        let mut changes = describe_changes(&before, &after);
        if let Some(old) = rules_in_force
            && let Some(new) = next.rules
            && old != new
        {
            changes.insert(0, format!("rules: {old} -> {new}"));
        }
        let newest = Rules::NEWEST.number();
        // `--rules` cannot be combined with `--standby`, so no upgrade is suggested for a standby root.
        let newer_rules = (!next.standby && is_upgrade(next.rules, newest)).then_some(newest);
        if next.standby {
            let note = "standby root (signed in advance): takes effect only when the cluster-wide threat level \
            recommends the consensus protocol that this root specifies";
            changes.push(note.to_owned());
        }
        // A recovery root continues from this height, after its predecessor has lost its quorum.
        let begins_at = next.recovery.map(|recovery| recovery.height);
        let file = file.display().to_string();
        let unheard = Vec::new();
        Self {
            file,
            fingerprint,
            before,
            after,
            begins_at,
            changes,
            rules_in_force,
            newer_rules,
            unheard,
            outdated_agents: None,
            warnings: Vec::new(),
        }
    }
}

/// Returns the peer address of each replica of the `current` root. A first root contains none, so the
/// fallbacks are the address that the replicas have `reported`, then the one in the `draft`, and then an
/// empty string.
fn current_addresses(current: &Root, reported: &[String], draft: &Root) -> Vec<String> {
    let address = |index: usize, replica: &RootReplica| {
        let reported = reported.get(index).filter(|address| !address.is_empty());
        let same_in_draft = draft.replicas.iter().find(|drafted| drafted.ed25519 == replica.ed25519);
        let drafted = same_in_draft.and_then(|drafted| drafted.address.as_ref());
        replica.address.as_ref().or(reported).or(drafted).cloned().unwrap_or_default()
    };
    current.replicas.iter().enumerate().map(|(index, replica)| address(index, replica)).collect()
}

/// Returns one line for each difference in the members, keys and settings of two committees. The caller
/// compares their rules versions.
fn describe_changes(before: &CommitteeSummary, after: &CommitteeSummary) -> Vec<String> {
    let mut changes = before.replica_changes(after);
    let mut list_removed_and_added = |prefix: &str, before: BTreeSet<String>, after: BTreeSet<String>| {
        changes.extend(before.difference(&after).map(|gone| format!("- {prefix}{gone}")));
        changes.extend(after.difference(&before).map(|new| format!("+ {prefix}{new}")));
    };
    let names = |names: &[String]| names.iter().cloned().collect();
    list_removed_and_added("owner ", names(&before.owners), names(&after.owners));
    list_removed_and_added("operator ", names(&before.operators), names(&after.operators));
    // These lines describe themselves, so they need no prefix.
    list_removed_and_added("", names(&before.access), names(&after.access));
    let replaced_keys =
        after.keys.iter().filter(|(holder, key)| before.keys.get(*holder).is_some_and(|old| old != *key));
    changes.extend(replaced_keys.map(|(holder, key)| format!("{holder} has a new key: {key}")));
    // Only a loss of fault tolerance is highlighted. The report always shows both numbers.
    if after.may_fail < before.may_fail {
        changes.push(format!("faulty replicas tolerated: {} -> only {}", before.may_fail, after.may_fail));
    }
    if before.owners_needed != after.owners_needed {
        changes
            .push(format!("owner signatures required: {} -> {}", before.owners_needed, after.owners_needed));
    }
    if before.protocol != after.protocol {
        let [before, after] = [before, after].map(|committee| committee.protocol.name());
        changes.push(format!("consensus protocol: {before} -> {after}"));
    }

    changes.extend(describe_parameter_changes(&before.parameters, &after.parameters));
    if before.until != after.until {
        changes.push(format!("valid until: {} -> {}", before.until, after.until));
    }
    changes
}

/// Returns a line for each parameter that `after` sets to a new value. One that it leaves unset gets none.
fn describe_parameter_changes(before: &EpochParameters, after: &EpochParameters) -> Vec<String> {
    let mut changes = Vec::new();
    let EpochParameters { window, series_limit, checkpoint_interval } = *after;
    if let Some(window) = window
        && before.window != Some(window)
    {
        changes
            .push(format!("windows of {}, with the default timing for that length", format_duration(window)));
    }
    if let Some(limit) = series_limit
        && before.series_limit != Some(limit)
    {
        changes.push(format!("reports of at most {limit} series"));
    }
    if let Some(interval) = checkpoint_interval
        && before.checkpoint_interval != Some(interval)
    {
        changes.push(format!("a checkpoint every {interval} heights"));
    }
    changes
}

impl fmt::Display for RootProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            file,
            fingerprint,
            before,
            after,
            begins_at,
            changes,
            rules_in_force,
            newer_rules,
            unheard,
            outdated_agents,
            warnings,
        } = self;
        // A root that states no version counts as the oldest one.
        let rules = after.rules.unwrap_or(1);
        writeln!(
            f,
            "{file}: epoch {}, with rules {rules}, would follow epoch {}",
            after.epoch, before.epoch
        )?;
        if let Some(height) = begins_at {
            writeln!(
                f,
                "epoch {} has lost its quorum: everything it committed after height {height} is lost, \
                     and every target is on hold until an operator of the target's owner resumes it. Do not \
                     sign this root while a quorum of that epoch is still running",
                before.epoch
            )?;
        }
        changes.iter().try_for_each(|change| writeln!(f, "  {change}"))?;
        writeln!(
            f,
            "faulty replicas tolerated: {} of {} now, {} of {} in the next epoch",
            before.may_fail,
            before.replicas.len(),
            after.may_fail,
            after.replicas.len()
        )?;
        writeln!(
            f,
            "needs signatures from {} of the current owners ({}) and {} of the next epoch's owners ({})",
            before.owners_needed,
            before.owners.join(", "),
            after.owners_needed,
            after.owners.join(", ")
        )?;

        warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))?;
        if let Some(line) = unseen_agents_warning(unheard) {
            writeln!(f, "{line}")?;
        }
        if let Some(outdated) = outdated_agents {
            write_outdated_agent_warnings(f, outdated, rules)?;
        }
        if rules_in_force.is_none() {
            writeln!(
                f,
                "the rules in force are unknown, because a cluster's first root does not record them: \
                     if `rules` in genesis.toml is above {rules}, pass that value as --rules"
            )?;
        }
        if let Some(newer) = newer_rules {
            writeln!(
                f,
                "rules version {newer} is available: upgrade all replicas and agents, then run \
                     `quorate cluster propose {file} --rules {newer}`"
            )?;
        }
        write!(f, "fingerprint: {fingerprint}")
    }
}

/// Writes warnings about outdated agents, which would make `quorate cluster submit` refuse the root.
fn write_outdated_agent_warnings(
    f: &mut fmt::Formatter<'_>,
    outdated: &OutdatedAgents,
    rules: u32,
) -> fmt::Result {
    let OutdatedAgents { targets, count, unnamed, complete } = outdated;
    let mut names: Vec<String> =
        targets.iter().take(MAX_TARGETS_IN_WARNING).map(ToString::to_string).collect();
    let more = count.saturating_sub(names.len());
    if more > 0 {
        names.push(format!("{more} more targets"));
    }
    // Agents of the first release do not identify themselves, so their targets are unknown.
    if *unnamed {
        names.push("an unnamed target (see `quorate cluster show`)".to_owned());
    }
    if !names.is_empty() {
        writeln!(
            f,
            "warning: agents that are too old for rules {rules} are active for {}. Upgrade or stop \
                 those agents before you submit the root",
            names.join(", ")
        )?;
    }
    if !complete {
        writeln!(
            f,
            "warning: too few replicas could check for agents that are too old for rules {rules}. The \
                 other replicas are down, not upgraded, or started less than 60 s ago"
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{OutdatedAgents, Root, RootProposal, check_rules};
    use quorate_documents::fixtures::{next_root, root, target};

    #[test]
    fn older_and_unknown_rules_versions_are_rejected() {
        for (requested, in_force) in [(2, Some(2)), (3, Some(2)), (1, None)] {
            check_rules(requested, in_force).expect("the upgrade is allowed");
        }
        for (requested, expected) in [(1, "cannot return to rules 1"), (0, "is unknown"), (99, "is unknown")]
        {
            let error = check_rules(requested, Some(2)).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_root_proposal_lists_a_rules_version_change_and_mentions_newer_versions() {
        let text = |in_force: Option<u32>, rules: u32| {
            let next = Root { rules: Some(rules), ..next_root() };
            RootProposal::new(Path::new("next.toml"), &root(), &[], in_force, &next).to_string()
        };
        let kept = text(Some(2), 2);
        let moved = text(Some(2), 4);
        assert!(kept.contains("propose next.toml --rules 4") && !kept.contains("  rules: "), "{kept}");
        assert!(moved.contains("  rules: 2 -> 4") && !moved.contains("--rules"), "{moved}");
        assert!(text(None, 2).contains("the rules in force are unknown"));
    }

    #[test]
    fn a_proposal_names_the_agents_that_are_too_old_for_its_rules() {
        let text = |outdated| {
            let next = Root { rules: Some(3), ..next_root() };
            let proposal = RootProposal::new(Path::new("next.toml"), &root(), &[], Some(2), &next);
            RootProposal { outdated_agents: Some(outdated), ..proposal }.to_string()
        };
        let none = OutdatedAgents { complete: true, ..OutdatedAgents::default() };
        assert!(!text(none.clone()).contains("warning"));
        let some = text(OutdatedAgents { targets: vec![target()], count: 300, unnamed: true, ..none });
        assert!(some.contains("rules 3 are active for extract_pool, 299 more targets, an unnamed"), "{some}");
        assert!(text(OutdatedAgents::default()).contains("too few replicas could check"));
    }
}
