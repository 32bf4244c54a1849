//! Asks a team's engine for its objects, with the login of its agent.

use std::collections::BTreeMap;

use crate::{TeamDirectory, TeamError, directory::AGENT_CONFIG};
use quorate_agent::{
    EngineLister, ListingError, TargetProvider as _,
    config::{AgentFile, ConfiguredTargets},
};
use quorate_config::{DiscoveredState, coverage::allows_shared_metric_names};
use quorate_documents::{
    genesis::Genesis,
    pattern::{Pattern, base_of, object_target_id},
    plan::DesiredState,
    policy::Target,
};
use quorate_engines::discovery::{EngineKind, Permission, exclude_shared_metrics};
use quorate_types::TargetId;

pub(crate) fn listers(directory: &TeamDirectory) -> Result<Vec<EngineLister>, TeamError> {
    let path = directory.join(AGENT_CONFIG);
    if !directory.needs_agent() {
        return Ok(Vec::new());
    }
    Ok(ConfiguredTargets::open(&AgentFile::read(&path)?, &directory.join("agent"))?.listers())
}

/// Returns `genesis` with the engine's present objects as the members of its patterns. A paused object starts
/// as running, because it may have been running during the period of a backtest.
///
/// Objects that cannot join a pattern or exceed its `max_members` are skipped, and so are patterns whose
/// engine the agent has no login for.
pub async fn list_members(directory: &TeamDirectory, genesis: &Genesis) -> Result<Genesis, TeamError> {
    let listers = listers(directory)?;
    let mut targets = genesis.targets.clone();
    for pattern in genesis.patterns() {
        let Some(lister) = listers.iter().find(|lister| lister.engine() == pattern.objects.into()) else {
            continue;
        };
        let mut objects = lister.list(pattern.name()).await?;
        if let Some(label) = pattern.objects.metric_label()
            && !allows_shared_metric_names(genesis, pattern)
        {
            exclude_shared_metrics(label, &mut objects);
        }
        let members = objects.iter().filter_map(|(name, state)| {
            let state = match *state {
                DiscoveredState::Running | DiscoveredState::Paused => DesiredState::Running {},
                DiscoveredState::Slots(slots) => DesiredState::Slots { slots },
                DiscoveredState::Unfit(_) | DiscoveredState::Contested(_) => return None,
            };
            let member = pattern.member(name, state).ok()?;
            can_join(&member, pattern, genesis).then_some(member)
        });
        targets.extend(members.take(pattern.max_members as usize));
    }
    // If the members do not form a valid configuration, continue without them.
    Ok(genesis.with_targets(targets).unwrap_or_else(|_| genesis.clone()))
}

/// Returns whether `member` belongs to this pattern, is no target yet, and fits the templates.
fn can_join(member: &Target, pattern: &Pattern, genesis: &Genesis) -> bool {
    genesis.covering_pattern(&member.id) == Some(pattern)
        && genesis.target(&member.id).is_none()
        && genesis.check_fits_templates(member).is_ok()
}

/// Returns the ID and the own name of each object of the kinds that the patterns cover, or `None` if the agent cannot
/// list some kind.
pub async fn list_objects(
    directory: &TeamDirectory,
    genesis: &Genesis,
) -> Result<Option<BTreeMap<TargetId, String>>, TeamError> {
    let listers = listers(directory)?;
    let mut objects = BTreeMap::new();
    for pattern in genesis.patterns() {
        let Some(lister) = listers.iter().find(|lister| lister.engine() == pattern.objects.into()) else {
            return Ok(None);
        };
        let names = lister.list(pattern.name()).await?.into_keys();
        let base = base_of(pattern.name());
        objects
            .extend(names.map(|name| (object_target_id(base, &name), format!("{base}/{}", name.join("/")))));
    }
    Ok(Some(objects))
}

/// Returns each pattern's name, and whether the agent's login may change that pattern's members.
pub async fn check_permissions<'a>(
    directory: &TeamDirectory,
    patterns: impl IntoIterator<Item = &'a Pattern>,
) -> Result<Vec<(&'a str, Permission)>, TeamError> {
    let listers = listers(directory)?;
    let mut permissions = Vec::new();
    for pattern in patterns {
        let permission = match listers.iter().find(|lister| lister.engine() == pattern.objects.into()) {
            Some(lister) => lister.check_permission(pattern.name(), pattern.objects).await,
            None => Permission::Unknown("agent.toml has no login to their engine".to_owned()),
        };
        permissions.push((pattern.name(), permission));
    }
    Ok(permissions)
}

/// Refuses an Airflow that is too old for its starter policy. Other engines have no such check.
pub(crate) async fn check_version(directory: &TeamDirectory) -> Result<(), TeamError> {
    for lister in listers(directory)? {
        if lister.engine() == EngineKind::Airflow {
            lister.client().check_airflow_counts_runs().await.map_err(ListingError::from)?;
        }
    }
    Ok(())
}
