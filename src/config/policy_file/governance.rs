//! Validates the `[proposals]` and `[[proposer]]` tables of a policy file, and the keys `during` and `outside`.

use serde::Deserialize;
use std::{collections::BTreeSet, ops::Range};
use toml::Spanned;

use super::{
    calendar::check_calendars,
    fields::check_fraction,
    text::{KeyText, PolicyFileText, PolicyText},
};
use crate::{resolve_target_name, unmatched::protects};
use quorate_documents::{
    genesis::Genesis,
    governance::{ChangeKind, Governance, GovernanceError, ProposalSettings, Proposer, Schedule},
    policy::{PolicyMode, Target, matches_glob},
};
use quorate_runtime::config_file::{ConfigError, ConfigText, DurationText};

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ProposalsText {
    approvals: Option<u32>,
    approve_within: Option<DurationText>,
    max_hold: Option<DurationText>,
    verify_within: Option<DurationText>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ProposerText {
    name: Spanned<String>,
    key: KeyText,
    owner: Option<String>,
    targets: BTreeSet<String>,
    changes: BTreeSet<ChangeKind>,
    max_step: Option<u32>,
    per_hour: u32,
    approvals: Option<u32>,
    #[serde(default)]
    mode: PolicyMode,
    only_when: Option<String>,
}

/// The location of each calendar's, pattern's, proposer's and policy's name.
pub(super) struct NameLocations(Vec<(&'static str, Spanned<String>)>);

impl NameLocations {
    pub(super) fn find(&self, error: &GovernanceError) -> Option<Range<usize>> {
        self.0
            .iter()
            .find(|(table, name)| *table == error.table && *name.get_ref() == error.name)
            .map(|(_, name)| name.span())
    }
}

/// Returns a note for each pattern of a freeze or a proposer that matches no target, which is usually a typo.
pub(super) fn unmatched_pattern_notes(genesis: &Genesis) -> impl Iterator<Item = String> {
    let Governance { calendars, proposers, .. } = &genesis.governance;
    let mut notes = Vec::new();
    let mut check_globs =
        |table: &str, name: &str, globs: &BTreeSet<String>, matches: fn(&str, &Target) -> bool| {
            for glob in globs {
                let matches_target = genesis.present_targets().any(|(_, target)| matches(glob, target));
                // The members of a `[[pattern]]` join at run time.
                let may_match_later = genesis.patterns().iter().any(|pattern| pattern.may_overlap(glob));
                if !matches_target && !may_match_later {
                    notes.push(format!("{table} {name}: the pattern {glob:?} matches no target"));
                }
            }
        };
    for (name, calendar) in calendars {
        check_globs("calendar", name, &calendar.freezes, protects);
    }
    for (name, proposer) in proposers {
        check_globs("proposer", name, &proposer.targets, |glob, target| matches_glob(glob, &target.id));
    }
    notes.into_iter()
}

/// Collects the proposal settings, calendars, proposers, and each policy's paging, schedule and pause cap.
/// The genesis validates them later, so this also returns the locations for its error messages.
pub(super) fn check_governance(
    file: &PolicyFileText,
    source: ConfigText<'_>,
) -> Result<(Governance, NameLocations), ConfigError> {
    let text = &file.proposals;
    let defaults = ProposalSettings::default();
    let proposals = ProposalSettings {
        approvals: text.approvals.unwrap_or(defaults.approvals),
        approve_within: text.approve_within.map_or(defaults.approve_within, |DurationText(given)| given),
        max_hold: text.max_hold.map_or(defaults.max_hold, |DurationText(given)| given),
        verify_within: text.verify_within.map_or(defaults.verify_within, |DurationText(given)| given),
    };
    let ha_labels = file.cycle.as_ref().and_then(|cycle| cycle.get_ref().ha_labels.as_ref());
    let mut governance = Governance {
        proposals,
        ha_labels: ha_labels.map(Spanned::get_ref).cloned().unwrap_or_default(),
        calendars: check_calendars(&file.calendar, &file.time_zone, source)?,
        ..Governance::default()
    };

    // Each location is a table's kind, such as `calendar`, and its name as written in the file.
    let mut locations: Vec<_> =
        file.calendar.iter().map(|calendar| ("calendar", calendar.name.clone())).collect();
    // `[cycle]` has no name, so its errors are located under an empty one.
    locations.extend(ha_labels.map(|labels| ("cycle", Spanned::new(labels.span(), String::new()))));
    locations.extend(file.pattern.iter().map(|pattern| ("pattern", pattern.target.clone())));

    for text in &file.proposer {
        let proposer = Proposer {
            ed25519: text.key.0,
            owner: text.owner.clone(),
            targets: text.targets.iter().map(|name| resolve_target_name(name)).collect(),
            changes: text.changes.clone(),
            max_step: text.max_step,
            per_hour: text.per_hour,
            approvals: text.approvals.unwrap_or(defaults.approvals),
            mode: text.mode,
            only_when: text.only_when.clone(),
        };
        if governance.proposers.insert(text.name.get_ref().clone(), proposer).is_some() {
            return Err(
                source.error(text.name.span(), format!("proposer {} appears twice", text.name.get_ref()))
            );
        }
        locations.push(("proposer", text.name.clone()));
    }

    for policy in file.policy.iter().map(Spanned::get_ref) {
        add_policy_settings(&mut governance, policy, source)?;
        locations.push(("policy", policy.name.clone()));
    }
    Ok((governance, NameLocations(locations)))
}

/// Adds the settings of one policy that the governance stores: its paging, schedule and pause cap.
fn add_policy_settings(
    governance: &mut Governance,
    policy: &PolicyText,
    source: ConfigText<'_>,
) -> Result<(), ConfigError> {
    let name = policy.name.get_ref();
    if policy.page {
        governance.pages.insert(name.clone());
    }
    if let Some(then) = policy.then.as_ref().map(Spanned::get_ref) {
        if let Some(schedule) = check_schedule(then.during.as_ref(), then.outside.as_ref(), source)? {
            governance.schedules.insert(name.clone(), schedule);
        }
        if let Some(fraction) = &then.max_paused {
            governance.pause_caps.insert(name.clone(), check_fraction("max_paused", fraction, source)?);
        }
    }
    Ok(())
}

/// Returns the schedule that `during` or `outside` specifies, if either is set.
pub(super) fn check_schedule(
    during: Option<&Spanned<String>>,
    outside: Option<&Spanned<String>>,
    source: ConfigText<'_>,
) -> Result<Option<Schedule>, ConfigError> {
    match (during, outside) {
        (Some(_), Some(outside)) => {
            Err(source.error(outside.span(), "use only one of `during` and `outside`"))
        }
        (Some(during), None) => Ok(Some(Schedule { calendar: during.get_ref().clone(), is_during: true })),
        (None, Some(outside)) => Ok(Some(Schedule { calendar: outside.get_ref().clone(), is_during: false })),
        (None, None) => Ok(None),
    }
}
