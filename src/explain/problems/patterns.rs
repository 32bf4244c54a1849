//! Finds what is left unprotected: objects that cannot join their pattern, patterns that no agent lists, and series
//! that match a template but no target. It also knows which faults are normal while members come and go.

use std::collections::{BTreeMap, BTreeSet};

use super::{Fault, Problem, ProblemKind, Subject};
use crate::text::{escape_line, format_count};
use quorate_documents::{
    genesis::{Genesis, format_truncated_names},
    object_list::SkippedObjects,
    observation::{AttributeValue, SeriesKey},
    pattern::{base_of, object_target_id},
    policy::{ActionKind, Selector, Target, split_instance_name},
};
use quorate_knowledge::fold::ReplicatedState;
use quorate_monitor::UnselectedSeries;
use quorate_types::{Millis, TargetId, UnixMillis};

/// How long a series may lack a target, and a deleted object may be unreadable, until the next list settles it.
const LIST_DELAY: Millis = Millis::from_secs(120);
/// How long a pattern may go without a usable list. It covers an agent's start and one failed attempt.
const UNLISTED_DELAY: Millis = Millis::from_secs(60);
/// How long after its last sample a series still counts.
const SERIES_LIFETIME: Millis = Millis::from_secs(600);

/// The targets that are missing for received series, by the `for_each` pattern that would cover them.
pub(super) type MissingTargets = BTreeMap<String, BTreeSet<TargetId>>;

/// Returns the faults that keep a pattern from covering all its engine's objects: no agent lists them, the
/// list has an error, or it skips some objects.
pub(super) fn pattern_faults(state: &ReplicatedState) -> Vec<Fault> {
    let Some(now) = state.now() else { return Vec::new() };
    let mut faults = Vec::new();
    for pattern in state.genesis().patterns() {
        let fault = |kind, cause: &str| {
            Fault::new(kind, Subject::Target(pattern.name().to_owned()), escape_line(cause))
        };
        let Some(list) = state.inventory().best_list(pattern.name(), now).filter(|list| list.is_live(now))
        else {
            let cause = "new objects are not protected until an agent runs with one of its keys and a login to its engine";
            faults.push(fault(ProblemKind::PatternUnlisted, cause).shown_after(UNLISTED_DELAY));
            continue;
        };
        if let Some(error) = &list.error {
            // Without any listed object, nothing is protected. Otherwise only new objects are missed.
            let unusable = if list.is_empty() {
                fault(ProblemKind::Unprotected, error)
                    .next("check the permissions of the agent's login, or remove the pattern")
            } else {
                fault(ProblemKind::PatternUnlisted, error)
            };
            faults.push(unusable.shown_after(UNLISTED_DELAY));
        }
        let skipped = list.skipped.iter().map(|(why, objects)| describe_skipped(why, objects));
        faults.extend(skipped.map(|cause| fault(ProblemKind::Unprotected, &cause)));
    }
    faults
}

fn describe_skipped(why: &str, objects: &SkippedObjects) -> String {
    let names = Vec::from_iter(objects.examples.iter().map(TargetId::as_str)).join(", ");
    let more = if objects.count as usize > objects.examples.len() { ", ..." } else { "" };
    format!("{} ({names}{more}): {why}", format_count(objects.count as usize, "object"))
}

pub(super) fn missing_target_faults(missing: &MissingTargets) -> impl Iterator<Item = Fault> {
    missing.iter().map(|(glob, targets)| {
        let cause = format!("a policy would read their series, but there is no target {}", format_truncated_names(targets));
        Fault::new(ProblemKind::Unprotected, Subject::Target(glob.clone()), cause)
            .next("add targets or a [[pattern]] for them, or list them in the policy's `except` (docs/fleets.md)")
            .shown_after(LIST_DELAY)
    })
}

/// Finds pipelines that send metrics and match a template's `for_each` glob, but are not targets, so that
/// nothing protects them. `unselected` has the series that no policy reads. Returns the missing target IDs by
/// glob.
pub(super) fn find_missing_targets(
    unselected: &[UnselectedSeries],
    state: &ReplicatedState,
    now: UnixMillis,
) -> MissingTargets {
    let genesis = state.genesis();
    let mut missing = MissingTargets::new();
    // Rules without patterns do not report this, and without a template no target can be missing.
    if !genesis.rules.has_patterns() || genesis.templates().is_empty() {
        return missing;
    }
    let mut wanted = Vec::new();
    for template in genesis.templates().iter().map(|template| &template.policy) {
        let Some(names) = &template.for_each else { continue };
        // A retry template is limited to chosen pipelines on purpose, because others may be unsafe to rerun.
        if template.action.as_ref().is_some_and(|action| action.change == ActionKind::Retry) {
            continue;
        }
        let selectors = template.selectors().into_iter().filter(|selector| selector.has_placeholder());
        wanted.extend(selectors.map(|selector| (selector, &names.target, names.target_matcher())));
    }
    // A replica can have hundreds of thousands of these series, so only one is decoded at a time.
    let recent = unselected.iter().filter(|series| now.since(series.last) <= SERIES_LIFETIME);
    for key in recent.map(UnselectedSeries::key) {
        for (selector, glob, covers) in &wanted {
            if let Some(id) = implied_target(selector, &key, glob)
                && covers(&id)
                && genesis.target(&id).is_none()
                && !is_accounted_for(&id, state)
            {
                missing.entry((*glob).clone()).or_default().insert(id);
            }
        }
    }
    missing
}

/// Returns whether a name is left out of a pattern on purpose, or has just been retired. An engine can keep exporting
/// the series of a deleted object.
fn is_accounted_for(id: &TargetId, state: &ReplicatedState) -> bool {
    let genesis = state.genesis();
    let is_excepted = genesis.covering_pattern(id).is_none()
        && genesis.patterns().iter().any(|pattern| id.as_str().starts_with(pattern.prefix()));
    is_excepted || state.inventory().was_retired(id)
}

/// Returns the target for which a template's selector would match the series `key`, or `None` if there is
/// none. For example, the selector `dag_id={target.name}`, the series `dag_id=etl` and the template's
/// `for_each` glob `airflow/dag/*` give `airflow/dag/etl`.
fn implied_target(selector: &Selector, key: &SeriesKey, glob: &str) -> Option<TargetId> {
    let mut placeholders = match_placeholders(selector, key)?;
    // `{target.id}` is the whole ID. Other placeholders are parts that follow the glob's fixed prefix.
    if let Some(id) = placeholders.remove("id") {
        return TargetId::new(id).ok();
    }
    let namespace = placeholders.remove("namespace");
    let name = placeholders.into_values().next()?;
    if let Some(namespace) = namespace {
        return Some(object_target_id(base_of(glob), &[namespace, name]));
    }
    let fixed_prefix = glob.split('*').next()?;
    match fixed_prefix.rsplit_once('/') {
        Some((base, _)) => Some(object_target_id(base, &[name])),
        None => TargetId::new(name).ok(),
    }
}

/// Matches a template's selector against the series `key`. Returns the text that each placeholder matched, or `None`
/// on a mismatch.
fn match_placeholders<'a>(selector: &'a Selector, key: &SeriesKey) -> Option<BTreeMap<&'a str, String>> {
    let mut placeholders = BTreeMap::new();
    match_text(&selector.name, &key.name, &mut placeholders)?;
    if selector.source.as_ref().is_some_and(|source| *source != key.source) {
        return None;
    }
    for (name, wanted) in &selector.attributes {
        let found = key.attributes.get(name).or_else(|| key.resource.get(name))?;
        if let (AttributeValue::Text(wanted), AttributeValue::Text(found)) = (wanted, found) {
            match_text(wanted, found, &mut placeholders)?;
        } else if !found.has_same_text(wanted) {
            return None;
        }
    }
    Some(placeholders)
}

/// Matches a text that has at most one placeholder, and records the placeholder's value. Returns `None` on a
/// mismatch.
fn match_text<'a>(template: &'a str, text: &str, values: &mut BTreeMap<&'a str, String>) -> Option<()> {
    let Some((before, rest)) = template.split_once("{target.") else {
        return (template == text).then_some(());
    };
    let (key, after) = rest.split_once('}')?;
    values.insert(key, text.strip_prefix(before)?.strip_suffix(after)?.to_owned());
    Some(())
}

/// Drops the faults of pattern members whose objects were deleted in their engine, except for an operator's
/// stop. It also delays the fault of an unreadable member, until its agent's next list of objects can show
/// whether it was deleted.
pub(super) fn excuse_leaving_members(faults: &mut Vec<Fault>, state: &ReplicatedState) {
    if state.genesis().patterns().is_empty() {
        return;
    }
    let Some(now) = state.now() else { return };
    faults.retain_mut(|fault| {
        let Some(member) = member_of(&fault.problem, state.genesis()) else { return true };
        if fault.problem.kind == ProblemKind::TargetUnreadable {
            // A deleted object is unreadable until the next list shows that it is gone.
            fault.shown_after = LIST_DELAY;
            let list = member.pattern().and_then(|pattern| state.inventory().best_list(pattern, now));
            // An empty list retires no member, but it shows that the engine has none of them.
            if list.is_some_and(|list| list.is_live(now) && list.is_empty()) {
                return false;
            }
        }
        // A stop outlasts its member, so it stays listed.
        fault.problem.kind == ProblemKind::Stopped
            || state.inventory().is_missing_now(member, now) != Some(true)
    });
}

/// Returns the member of a pattern that a problem is about, directly or through a policy's instance.
fn member_of<'a>(problem: &Problem, genesis: &'a Genesis) -> Option<&'a Target> {
    let name = match &problem.subject {
        Subject::Target(name) => name,
        Subject::Policy(name) => split_instance_name(name).map(|(_, target)| target)?,
        Subject::Cluster | Subject::Replica(_) | Subject::Source(_) => return None,
    };
    genesis.target(&TargetId::new(name).ok()?).filter(|target| target.pattern().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_documents::observation::Attributes;

    fn attributes(pairs: &[(&str, &str)]) -> Attributes {
        pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), AttributeValue::Text((*value).to_owned())))
            .collect()
    }

    #[test]
    fn a_series_implies_the_target_that_discovery_would_name() {
        let dag = [("dag_id", "{target.dag_id}"), ("state", "failed")];
        let workload = [("deployment", "{target.deployment}"), ("ns", "{target.namespace}")];
        let cases: [(_, _, &[_], _, &[_], _); 5] = [
            (
                "airflow/dag/*",
                "runs",
                &dag,
                "runs",
                &[("dag_id", "etl"), ("state", "failed")],
                Some("airflow/dag/etl"),
            ),
            ("airflow/dag/*", "runs", &dag, "runs", &[("dag_id", "etl"), ("state", "success")], None),
            ("airflow/dag/*", "runs", &dag, "other", &[("dag_id", "etl"), ("state", "failed")], None),
            ("airflow/pool/a*", "open.{target.pool}", &[], "open.all", &[], Some("airflow/pool/all")),
            (
                "k/deployment/a/*",
                "lag",
                &workload,
                "lag",
                &[("deployment", "web"), ("ns", "b")],
                Some("k/deployment/b/web"),
            ),
        ];
        for (glob, metric, wanted, name, found, expected) in cases {
            let selector = Selector { source: None, name: metric.to_owned(), attributes: attributes(wanted) };
            let key = SeriesKey {
                source: quorate_types::SourceId::new("engine").unwrap(),
                name: name.to_owned(),
                attributes: attributes(found),
                resource: attributes(&[]),
            };
            assert_eq!(
                implied_target(&selector, &key, glob).as_ref().map(TargetId::as_str),
                expected,
                "{name} {found:?}"
            );
        }
    }
}
