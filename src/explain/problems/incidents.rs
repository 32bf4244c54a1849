//! Groups the problems into what is delivered: one page for each cause, and the warnings that have lasted.
//!
//! Invariant: a problem stays in the page that it has joined, unless it outlasts that page's cause by `page_after`, or
//! gets worse without it.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use super::{
    Problem, ProblemKey, ProblemKind, Severity, Subject,
    summary::root_cause,
    tracker::{Tracked, Tracker},
    words::{describe, describe_agent_failure},
};
use crate::text::engine_name_of;
use quorate_cycle::own_name;
use quorate_documents::{
    genesis::Genesis,
    policy::{Policy, split_instance_name},
};
use quorate_knowledge::fold::ReplicatedState;
use quorate_paging::{Audience, Ending, Incident, Labels, Message, Urgency};
use quorate_types::{Millis, TargetId, UnixMillis};

/// The number of consequences that a page keeps. Messages show fewer.
const MAX_RELATED: usize = 1_000;

/// How long a page takes further consequences of its cause. An older one may have been acknowledged, and would hide them.
const JOINING_TIME: Millis = Millis::from_secs(15 * 60);

#[derive(Debug)]
pub struct Incidents {
    pub open: Vec<Incident>,
    /// Why the pages that have just ended did so, by their keys.
    pub endings: BTreeMap<String, Ending>,
}

/// The page that a problem is part of.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Membership {
    /// The problem that the page is about, which may be the member itself.
    cause: Problem,
    opened: UnixMillis,
    /// Since when that problem has not been listed.
    absent_since: Option<UnixMillis>,
}

impl Membership {
    pub(super) fn key(&self) -> String {
        incident_key(&self.cause)
    }
}

/// Returns the key of the incident that a problem belongs to. A policy's symptom, the lack of an answer and
/// the lack of data are one incident.
fn incident_key(problem: &Problem) -> String {
    match (problem.kind, problem.subject.name()) {
        (ProblemKind::Symptom | ProblemKind::Unanswered | ProblemKind::PolicyBlind, name) => {
            format!("policy/{name}")
        }
        (kind, "") => kind.as_str().to_owned(),
        (kind, name) => format!("{}/{name}", kind.as_str()),
    }
}

/// Returns the cause that `problem` shares with its engine's other targets, if it is a failure of their agent.
fn agent_failure(problem: &Problem) -> Option<Problem> {
    if !matches!(problem.kind, ProblemKind::NoAgent | ProblemKind::TargetUnreadable) {
        return None;
    }
    let (engine, _) = problem.subject.name().split_once('/')?;
    Some(Problem { subject: Subject::Target(format!("{engine}/*")), ..problem.clone() })
}

/// Creates one problem for each engine whose agent fails, such as `airflow/*`. Returns those, together with a
/// copy of each target's own problem that names the engine's as its cause.
fn group_agent_failures(problems: &[Problem]) -> Vec<Problem> {
    let mut consequences = Vec::new();
    let mut causes = BTreeMap::new();
    for problem in problems.iter().filter(|problem| problem.caused_by.is_none()) {
        if let Some(cause) = agent_failure(problem) {
            consequences.push(Problem { caused_by: Some(cause.key()), ..problem.clone() });
            causes.entry(cause.key()).or_insert(cause);
        }
    }
    consequences.extend(causes.into_values());
    consequences
}

/// Assigns each paging fault to a page, and returns the open pages. If the replica `has_watcher`, the watcher
/// already pages for each broken pipeline. A failing agent then gets one page for its engine, instead of a
/// second page for each pipeline. `earlier` is the result of the previous call.
pub(super) fn pages(
    tracker: &mut Tracker,
    earlier: &[Incident],
    problems: &[Problem],
    genesis: Option<&Genesis>,
    now: UnixMillis,
    page_after: Millis,
    has_watcher: bool,
) -> Vec<Incident> {
    // Thousands of warnings need no index while nothing pages.
    if !tracker.entries.values().any(|entry| entry.health.is_paging()) {
        return Vec::new();
    }
    let grouped = if has_watcher { group_agent_failures(problems) } else { Vec::new() };
    let mut listed = BTreeMap::from_iter(problems.iter().map(|problem| (problem.key(), problem)));
    // The grouped copies replace the originals.
    listed.extend(grouped.iter().map(|problem| (problem.key(), problem)));
    let open_pages = release_independent_faults(tracker, &listed, now, page_after);
    assign_pages(tracker, &listed, open_pages, now);

    let mut members = BTreeMap::<String, Vec<(&Tracked, &Membership)>>::new();
    for entry in tracker.entries.values().filter(|entry| entry.health.is_paging()) {
        if let Some(page) = &entry.page {
            members.entry(page.key()).or_default().push((entry, page));
        }
    }
    let mut pages = Vec::new();
    for (key, members) in members {
        // The members share one cause. Its current version is preferred to the stored one.
        let (_, membership) = members[0];
        let cause = listed.get(&membership.cause.key()).copied().unwrap_or(&membership.cause);
        let members = Vec::from_iter(members.into_iter().map(|(entry, _)| entry));
        let mut page = build_page(key, cause, &members, genesis);
        // Members end one after another, and each new title would be posted as a call for a person.
        if members.iter().all(|entry| entry.health.is_recovering())
            && let Some(earlier) = earlier.iter().find(|earlier| earlier.key == page.key)
        {
            page.message.clone_from(&earlier.message);
        }
        pages.push(page);
    }
    pages
}

/// The pages that still have a paging fault.
#[derive(Default)]
struct OpenPages {
    /// The page that each incident is part of, by the incident's key.
    by_incident: BTreeMap<String, Membership>,
    /// When each page was opened, by the page's key.
    opened_at: BTreeMap<String, UnixMillis>,
}

/// Detaches faults from a shared page whose cause is no longer `listed`, so that they get their own page. A
/// fault is detached once it has outlasted the cause by `page_after`, or another fault of its incident starts
/// to page. All faults of one policy are one incident. Returns the pages that stay open.
fn release_independent_faults(
    tracker: &mut Tracker,
    listed: &BTreeMap<ProblemKey, &Problem>,
    now: UnixMillis,
    page_after: Millis,
) -> OpenPages {
    let new_faults =
        tracker.entries.values().filter(|entry| entry.health.is_paging() && entry.page.is_none());
    let incidents_with_new_faults =
        BTreeSet::from_iter(new_faults.map(|entry| incident_key(&entry.fault.problem)));
    let mut open_pages = OpenPages::default();
    for entry in tracker.entries.values_mut().filter(|entry| entry.health.is_paging()) {
        let Some(page) = &mut entry.page else { continue };
        let incident = incident_key(&entry.fault.problem);
        let is_own_page = page.key() == incident;
        let is_independent = if is_own_page || listed.contains_key(&page.cause.key()) {
            page.absent_since = None;
            false
        } else {
            let cause_gone_since = *page.absent_since.get_or_insert(now);
            let has_outlasted_cause =
                now.since(cause_gone_since) > page_after && !entry.health.is_recovering();
            // A new fault in this incident cannot be a consequence of a cause that has gone.
            has_outlasted_cause || incidents_with_new_faults.contains(&incident)
        };
        if is_independent {
            tracker.endings.insert(page.key(), Ending::Moved);
            entry.page = None;
        } else {
            open_pages.opened_at.insert(page.key(), page.opened);
            open_pages.by_incident.insert(incident, page.clone());
        }
    }
    open_pages
}

/// Assigns a page to each paging fault that has none. It joins the page of its own incident (all faults of
/// one policy are one incident) if there is one, or else that of its root cause, unless that page has been
/// open for `JOINING_TIME`. Otherwise it gets a new page. `listed` has the current problems.
fn assign_pages(
    tracker: &mut Tracker,
    listed: &BTreeMap<ProblemKey, &Problem>,
    open_pages: OpenPages,
    now: UnixMillis,
) {
    let OpenPages { mut by_incident, opened_at } = open_pages;
    // An older page may have been acknowledged, and would hide the new fault.
    let is_too_old_to_join = |cause: &Problem| {
        opened_at.get(&incident_key(cause)).is_some_and(|at| now.since(*at) >= JOINING_TIME)
    };
    let new_faults =
        tracker.entries.iter_mut().filter(|(_, entry)| entry.health.is_paging() && entry.page.is_none());
    for (key, entry) in new_faults {
        let problem = &*entry.fault.problem;
        let page = by_incident.entry(incident_key(problem)).or_insert_with(|| {
            let root = if listed.contains_key(key) { root_cause(key, listed) } else { None };
            let cause = match root.map(|root| listed[root]) {
                Some(root) if !is_too_old_to_join(root) => root,
                Some(_) | None => problem,
            };
            let opened = opened_at.get(&incident_key(cause)).copied().unwrap_or(now);
            Membership { cause: cause.clone(), opened, absent_since: None }
        });
        entry.page = Some(page.clone());
        tracker.has_changed = true;
    }
}

/// Builds the page with this `key`, which is about `cause` and covers the faults in `members`.
fn build_page(key: String, cause: &Problem, members: &[&Tracked], genesis: Option<&Genesis>) -> Incident {
    // A member that `is_restored` comes from a backup, and has not been seen since. It is described only if
    // all members are like that.
    let is_confirmed = members.iter().any(|entry| !entry.is_restored);
    let mut described = members.to_vec();
    if is_confirmed {
        described.retain(|entry| !entry.is_restored);
    }
    let message = page_message(&key, cause, described, genesis);
    // Each member also gets the cause's names, so that a route or a silence for the cause covers it.
    let cause_labels = labels(&cause.subject, genesis);
    let subjects = members.iter().map(|entry| {
        let mut subject = labels(&entry.fault.problem.subject, genesis);
        if entry.fault.problem.subject != cause.subject {
            subject.names.extend_from_slice(&cause_labels.names);
        }
        subject
    });
    Incident {
        key,
        urgency: Urgency::Page,
        audience: Audience::Routed,
        subjects: subjects.collect(),
        message,
        is_confirmed,
    }
}

/// Writes the message of the page with this `key`. It describes the cause, or the page's only fault, and lists the
/// other `faults` as related.
fn page_message(key: &str, cause: &Problem, mut faults: Vec<&Tracked>, genesis: Option<&Genesis>) -> Message {
    let is_agent_failure_of_engine =
        agent_failure(cause).is_some_and(|shared| shared.subject == cause.subject);
    if is_agent_failure_of_engine {
        let waiting = faults.iter().filter(|entry| !entry.health.is_recovering()).take(MAX_RELATED);
        return describe_agent_failure(cause, waiting.map(|entry| &*entry.fault.problem), genesis);
    }
    let message_of = |entry: &Tracked| message(&entry.fault.problem, Some(&entry.fault.words), genesis);
    let cause_position = faults.iter().position(|entry| incident_key(&entry.fault.problem) == key);
    let mut message = if let Some(position) = cause_position {
        // The cause is one of the faults, which has its own wording.
        message_of(faults.remove(position))
    } else if let [consequence] = faults[..] {
        // A single fault is described itself, and only mentions its cause.
        let mut message = message_of(consequence);
        message.related.push(format!("Cause: {}", describe(cause, genesis).title));
        return message;
    } else {
        describe(cause, genesis)
    };
    for entry in faults.iter().filter(|entry| !entry.health.is_recovering()).take(MAX_RELATED) {
        let title = message_of(entry).title;
        if title != message.title {
            message.related.push(title);
        }
    }
    message
}

/// Returns a warning for each problem of that severity that `has_lasted`, has no other problem as its cause,
/// and is not the subject of one of the `pages`. `words` returns a problem's own wording, if it has one.
pub(super) fn warnings<'a>(
    problems: &[Problem],
    pages: &[Incident],
    has_lasted: impl Fn(&Problem) -> bool,
    words: impl Fn(&ProblemKey) -> Option<&'a Message>,
    genesis: Option<&Genesis>,
) -> Vec<Incident> {
    let paged = BTreeSet::from_iter(pages.iter().map(|page| &page.key));
    let is_warning = |problem: &&Problem| {
        problem.severity == Severity::Warning
            && problem.caused_by.is_none()
            && !paged.contains(&incident_key(problem))
    };
    let warning = |problem: &Problem| Incident {
        key: format!("warning/{}/{}", problem.kind.as_str(), problem.subject.name()),
        urgency: Urgency::Warning,
        audience: Audience::Routed,
        subjects: vec![labels(&problem.subject, genesis)],
        message: message(problem, words(&problem.key()), genesis),
        is_confirmed: true,
    };
    problems.iter().filter(is_warning).filter(|problem| has_lasted(problem)).map(warning).collect()
}

fn message(problem: &Problem, words: Option<&Message>, genesis: Option<&Genesis>) -> Message {
    match words.filter(|words| !words.title.is_empty()) {
        Some(words) => Message { since: problem.since_ms.unwrap_or_default(), ..words.clone() },
        None => describe(problem, genesis),
    }
}

/// Returns the names and the owner by which a subject is routed and silenced. The engine's own name comes first.
#[must_use]
pub fn labels(subject: &Subject, genesis: Option<&Genesis>) -> Labels {
    let mut labels = Labels::default();
    if let Some(id) = target_of(subject, genesis) {
        let target = genesis.and_then(|genesis| genesis.target(&id));
        if let Some(target) = target {
            labels.tags.extend(target.labels.iter().map(|(key, value)| format!("{key}={value}")));
        }
        labels.names.extend([engine_name_of(genesis, id.as_str()), id.to_string()]);
        labels.names.extend(target.and_then(own_name));
        labels.owners.extend(target.map(|target| target.owner.clone()));
    }
    match subject {
        Subject::Cluster => labels.names.push("quorate".to_owned()),
        Subject::Replica(name) => labels.names.extend([name.clone(), "quorate".to_owned()]),
        Subject::Source(name) | Subject::Target(name) => labels.names.push(name.clone()),
        Subject::Policy(name) => {
            // A policy can also be addressed by its template's name, and by its source.
            let policy = genesis.and_then(|genesis| genesis.policy(name));
            labels.names.push(name.clone());
            if let Some((template, id)) = split_instance_name(name) {
                labels.names.push(template.to_owned());
                let target = TargetId::new(id).ok().and_then(|id| genesis?.target(&id));
                labels.names.extend(target.and_then(own_name).map(|own| format!("{template}@{own}")));
            }
            labels.names.extend(
                policy.and_then(|policy| policy.indicator.selector.source.as_ref()).map(ToString::to_string),
            );
        }
    }
    labels
}

/// Returns the target that a subject is, acts on, or is an instance for.
fn target_of(subject: &Subject, genesis: Option<&Genesis>) -> Option<TargetId> {
    match subject {
        Subject::Target(name) => TargetId::new(name).ok(),
        Subject::Policy(name) => match genesis.and_then(|genesis| genesis.policy(name)?.action.as_ref()) {
            Some(action) => Some(action.target.clone()),
            None => {
                let (_, target) = split_instance_name(name)?;
                TargetId::new(target).ok()
            }
        },
        Subject::Cluster | Subject::Replica(_) | Subject::Source(_) => None,
    }
}

/// Returns why the fault `key` has ended, if its target or policy was removed (`Removed`), or an operator has
/// stopped its target (`Paused`). Returns `None` otherwise, and then the fault may have recovered.
pub(super) fn why_gone(key: &ProblemKey, state: &ReplicatedState) -> Option<Ending> {
    let genesis = state.genesis();
    match &key.subject {
        Subject::Target(name) => {
            let id = TargetId::new(name).ok()?;
            match genesis.present_targets().find(|(_, target)| target.id == id) {
                Some((index, _)) => state.is_taken_over(index).then_some(Ending::Paused),
                None => Some(Ending::Removed),
            }
        }
        Subject::Policy(name) => {
            if genesis.policy(name).is_some() {
                return None;
            }
            // A template is not among the policies. It exists as long as it has an instance.
            let is_instance = |policy: &Policy| {
                split_instance_name(&policy.name).is_some_and(|(template, _)| template == name)
            };
            let is_template = split_instance_name(name).is_none() && genesis.policies.iter().any(is_instance);
            if is_template { None } else { Some(Ending::Removed) }
        }
        Subject::Cluster | Subject::Replica(_) | Subject::Source(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Fault, list_problems, policies::PAGE_NOW, tracker::Observation},
        Millis, ProblemKind, Subject, Tracker, UnixMillis, pages,
    };
    use quorate_paging::Input;

    #[test]
    fn a_page_gets_the_title_of_its_last_member_only_if_that_is_still_broken() {
        let now = UnixMillis::ZERO;
        let page_after = Millis::from_secs(600);
        let [cause, stall] = [ProblemKind::QuorumLost, ProblemKind::Stalled]
            .map(|kind| Fault::new(kind, Subject::Cluster, ""));
        for is_recovering in [false, true] {
            let mut tracker = Tracker::default();
            for fault in [&cause, &stall] {
                tracker.observe(&fault.problem.key(), Observation::of(PAGE_NOW, fault.clone()), true, now);
            }
            let problems = list_problems(vec![cause.clone(), stall.clone()]);
            let first = pages(&mut tracker, &[], &problems, None, now, page_after, false);

            tracker.observe(&cause.problem.key(), Input::Good { lasts: Millis::ZERO }.into(), true, now);
            if is_recovering {
                tracker.observe(&stall.problem.key(), Input::Good { lasts: page_after }.into(), true, now);
            }
            let last = pages(&mut tracker, &first, &[], None, now, page_after, false);
            assert_eq!((first.len(), last.len()), (1, 1));
            assert_eq!(last[0].message.title == first[0].message.title, is_recovering);
        }
    }

    #[test]
    fn a_failing_agent_pages_once_if_a_watcher_pages_for_each_pipeline() {
        let rows: [(_, _, &[&str], &[&str]); 5] = [
            (ProblemKind::NoAgent, true, &["a"], &["no_agent/airflow/*"]),
            (ProblemKind::NoAgent, true, &["a", "b"], &["no_agent/airflow/*"]),
            (ProblemKind::TargetUnreadable, true, &["a", "b"], &["target_unreadable/airflow/*"]),
            (ProblemKind::NoAgent, false, &["a"], &["no_agent/airflow/dag/a"]),
            (ProblemKind::NoAgent, false, &["a", "b"], &["no_agent/airflow/dag/a", "no_agent/airflow/dag/b"]),
        ];
        let now = UnixMillis::ZERO;
        for (kind, has_watcher, dags, expected) in rows {
            let mut tracker = Tracker::default();
            let mut faults = Vec::new();
            for dag in dags {
                let cause = Fault::new(kind, Subject::Target(format!("airflow/dag/{dag}")), "");
                let policy = Subject::Policy(format!("p@airflow/dag/{dag}"));
                let fault = Fault::new(ProblemKind::Unanswered, policy, "").caused_by([cause.problem.key()]);
                tracker.observe(&fault.problem.key(), Observation::of(PAGE_NOW, fault.clone()), true, now);
                faults.extend([cause, fault]);
            }
            // A new process has listed no problems yet, and must keep the same pages.
            for problems in [list_problems(faults), Vec::new()] {
                let open =
                    pages(&mut tracker, &[], &problems, None, now, Millis::from_secs(600), has_watcher);
                assert_eq!(Vec::from_iter(open.iter().map(|page| page.key.as_str())), expected);
                assert_eq!(open[0].message.title.starts_with("quorate's agent"), has_watcher);
            }
        }
    }
}
