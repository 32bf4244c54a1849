//! Follows the watcher that `quorate up` runs beside this replica, so that one cause pages once.
//!
//! Invariant: a page of the replica is held back only while another page covers its cause, and briefly
//! afterwards.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
};

use quorate_api::watcher::{IncidentScope, REPORT_FILE, ReportedIncident, WatcherReport};
use quorate_documents::{
    genesis::Genesis,
    policy::{Policy, split_instance_name},
};
use quorate_explain::{
    problems::{Fault, Incidents, Moment, PagingMemory, ProblemKind, Subject},
    remedies::is_remedy,
};
use quorate_paging::{Ending, Urgency};
use quorate_types::{Millis, UnixMillis};

/// The silence after which the watcher is down. It reports every ten seconds.
const MAX_SILENCE: Millis = Millis::from_secs(3 * 60);
/// How long a page stays part of another after that has ended. A replica is slower to confirm a recovery.
const RECOVERY_TIME: Millis = Millis::from_secs(5 * 60);

#[derive(Debug)]
pub(super) struct WatcherFollower {
    path: PathBuf,
    /// From when the watcher has had the time to report.
    started: UnixMillis,
    /// It is `None` if this replica has no watcher.
    report: Option<WatcherReport>,
    /// For each of the replica's own pages, by key, when a page of the watcher last covered it.
    joined: BTreeMap<String, Millis>,
}

impl WatcherFollower {
    /// Reads the report of the watcher, the process beside this replica that checks pipelines and sends its
    /// own pages. Also restores which of the replica's pages the watcher's pages covered before the restart.
    pub(super) fn new(data_dir: &std::path::Path, memory: &PagingMemory, now: UnixMillis) -> Self {
        // The watcher's silence normally counts from this start. If it was already paging as down, only a new
        // report may end that page, so the silence counts from time zero.
        let was_down = memory.paging_problems().any(|problem| problem.kind == ProblemKind::WatcherDown);
        let mut watcher = Self {
            path: data_dir.join(REPORT_FILE),
            started: if was_down { UnixMillis::ZERO } else { now },
            report: None,
            // The times are relative to the start of this process, so these count as covered just now.
            joined: memory.joined_pages().map(|key| (key.clone(), Millis::ZERO)).collect(),
        };
        watcher.refresh();
        watcher
    }

    pub(super) fn refresh(&mut self) {
        self.report =
            fs::read(&self.path).ok().map(|bytes| serde_json::from_slice(&bytes).unwrap_or_default());
    }

    pub(super) const fn has_watcher(&self) -> bool {
        self.report.is_some()
    }

    fn is_down(&self, now: UnixMillis) -> bool {
        self.report.as_ref().is_some_and(|report| now.since(report.at.max(self.started)) > MAX_SILENCE)
    }

    pub(super) fn fault(&self, replica: &str, now: UnixMillis) -> Option<Fault> {
        let subject = Subject::Replica(replica.to_owned());
        self.is_down(now)
            .then(|| Fault::new(ProblemKind::WatcherDown, subject, "no pipeline is being checked"))
    }

    /// Returns whether the watcher cannot deliver its pages. That lasts while it is down, because they are still owed.
    pub(super) fn is_delivery_failing(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.is_delivery_failing)
    }

    /// Returns the watcher's incidents. Those of a watcher that is down are unknown.
    pub(super) fn incidents(&self, now: UnixMillis) -> &[ReportedIncident] {
        match &self.report {
            Some(report) if !self.is_down(now) => &report.incidents,
            Some(_) | None => &[],
        }
    }

    /// Removes the replica's pages and warnings that a page of the watcher already covers, so that one cause
    /// pages once. The watcher is the process beside this replica that checks pipelines.
    pub(super) fn remove_covered_incidents(
        &mut self,
        incidents: &mut Incidents,
        genesis: Option<&Genesis>,
        now: Moment,
    ) {
        if !self.has_watcher() {
            return;
        }
        // `joined` holds the time at which each incident was last covered.
        for incident in &incidents.open {
            if self.is_covered(&incident.key, genesis, now.wall) {
                self.joined.insert(incident.key.clone(), now.elapsed);
            }
        }
        // A page stays covered for a while longer, because the replica confirms a recovery later than the
        // watcher.
        self.joined.retain(|_, at| now.elapsed < at.plus(RECOVERY_TIME));
        for covered in incidents.open.extract_if(.., |incident| self.joined.contains_key(&incident.key)) {
            // If the page was already sent, it ends as moved to another page, and not as resolved.
            if covered.urgency == Urgency::Page {
                incidents.endings.insert(covered.key, Ending::Moved);
            }
        }
    }

    pub(super) fn joined_keys(&self) -> BTreeSet<String> {
        self.joined.keys().cloned().collect()
    }

    /// Returns whether a page about the watcher (the process that checks pipelines) or from it already covers
    /// the replica's incident with this key, which is `[warning/]KIND[/NAME]`. Only incidents that concern a
    /// remedy, a policy that acts on the watcher's gauges, can be covered.
    fn is_covered(&self, key: &str, genesis: Option<&Genesis>, now: UnixMillis) -> bool {
        let key = key.strip_prefix("warning/").unwrap_or(key);
        let (kind, name) = key.split_once('/').unwrap_or((key, ""));
        let is_kind = |other: ProblemKind| other.as_str() == kind;
        let Some(genesis) = genesis else { return false };
        let mut remedies = genesis.policies.iter().filter(|policy| is_remedy(policy));
        let has_pipeline_page = |remedy: &Policy| self.has_page(remedy, IncidentScope::Pipeline, now);
        if is_kind(ProblemKind::NoTelemetry) || is_kind(ProblemKind::SourceSilent) {
            // The name is a source, or empty for all sources.
            remedies.any(|remedy| reads_source(remedy, name) && self.explains_silence(remedy, now))
        } else if is_kind(ProblemKind::TargetUnreadable) || is_kind(ProblemKind::PatternUnlisted) {
            // The name is a target or a pattern, which cannot be read during its engine's outage.
            remedies.any(|remedy| {
                acts_in_same_engine(remedy, name) && self.has_page(remedy, IncidentScope::Outage, now)
            })
        } else if is_kind(ProblemKind::UntrackedPause) {
            // The name is a target.
            remedies.any(|remedy| target_of(remedy) == name && has_pipeline_page(remedy))
        } else if is_kind(ProblemKind::PauseCap) {
            // The name is a template.
            remedies.any(|remedy| is_instance_of(remedy, name) && has_pipeline_page(remedy))
        } else {
            // For all other kinds, the name may be that of the remedy itself.
            let remedy = genesis.policy(name).filter(|policy| is_remedy(policy));
            remedy.is_some_and(|remedy| self.lacks_gauges(remedy, now) || has_pipeline_page(remedy))
        }
    }

    /// Returns whether the watcher cannot produce a remedy's gauges, because it or the remedy's engine is down.
    fn lacks_gauges(&self, remedy: &Policy, now: UnixMillis) -> bool {
        self.is_down(now) || self.has_page(remedy, IncidentScope::Outage, now)
    }

    /// Returns whether a failure of the watcher or of a remedy's engine explains why the remedy gets no data.
    fn explains_silence(&self, remedy: &Policy, now: UnixMillis) -> bool {
        self.lacks_gauges(remedy, now) || self.has_page(remedy, IncidentScope::Engine, now)
    }

    /// Returns whether the watcher (the process that checks pipelines) has an open page of this scope for the
    /// pipeline or engine that the policy `remedy` reads its gauge for.
    fn has_page(&self, remedy: &Policy, scope: IncidentScope, now: UnixMillis) -> bool {
        let attribute = |key| {
            remedy
                .selectors()
                .into_iter()
                .find_map(|selector| Some(selector.attributes.get(key)?.to_string()))
        };
        let mut pages = self
            .incidents(now)
            .iter()
            .filter(|incident| incident.is_page && incident.scope == scope)
            .peekable();
        // Skip the search for attributes in the usual case that there is no page.
        if pages.peek().is_none() {
            return false;
        }
        let engine = attribute("engine");
        let pipeline = attribute("pipeline");
        // A remedy that names no engine matches all. A page about one pipeline must also match by name.
        pages.any(|page| {
            let engine_matches = engine.as_ref().is_none_or(|engine| *engine == page.engine);
            let name_matches = scope != IncidentScope::Pipeline || pipeline.as_ref() == Some(&page.name);
            engine_matches && name_matches
        })
    }
}

fn target_of(policy: &Policy) -> &str {
    policy.action.as_ref().map_or("", |action| action.target.as_str())
}

/// Returns whether a policy reads the source `name`. An empty name stands for all sources.
fn reads_source(policy: &Policy, name: &str) -> bool {
    let mut sources = policy.selectors().into_iter().filter_map(|selector| selector.source.as_ref());
    name.is_empty() || sources.any(|source| source.as_str() == name)
}

/// Returns whether a policy's target has the same type of engine as the target or pattern `name`. That type is
/// the first segment of both names.
fn acts_in_same_engine(policy: &Policy, name: &str) -> bool {
    target_of(policy).split('/').next() == name.split('/').next()
}

fn is_instance_of(policy: &Policy, template: &str) -> bool {
    split_instance_name(&policy.name).is_some_and(|(own_template, _)| own_template == template)
}

#[cfg(test)]
mod tests {
    use super::{
        IncidentScope, MAX_SILENCE, PagingMemory, ReportedIncident, UnixMillis, WatcherFollower,
        WatcherReport,
    };
    use quorate_config::PolicyFile;
    use quorate_types::Millis;

    const POLICIES: &str = "
        [[target]]
        id = 'airflow/dag/{dag}'
        each = [{ dag = 'a' }, { dag = 'b' }]
        switch = { initially = 'running' }
        cooldown = '1m'
        plans_per_hour = 4
        [[policy]]
        name = 'p'
        for_each = { target = 'airflow/dag/*' }
        series = { source = 'watch', name = 'quorate_pipeline_gaps', attributes = { engine = 'prod', pipeline = '{target.dag}' } }
        statistic = 'last'
        when = { above = 1, until = 0 }
        then = { pause = true, risk = 'low' }";
    const KEYS: [&str; 9] = [
        "policy/p@airflow/dag/a",
        "policy/p@airflow/dag/b",
        "pause_cap/p",
        "untracked_pause/airflow/dag/a",
        "source_silent/watch",
        "source_silent/other",
        "target_unreadable/airflow/*",
        "target_unreadable/kubernetes/deployment/a",
        "no_agent/airflow/*",
    ];

    #[test]
    fn only_a_page_about_the_same_cause_holds_one_back() {
        let file = PolicyFile::parse("policy.toml", POLICIES).expect("it is valid");
        let late = MAX_SILENCE.plus(Millis::new(1));
        let rows = [
            ("prod", IncidentScope::Pipeline, true, Millis::ZERO, "x.xx....."),
            ("prod", IncidentScope::Pipeline, false, Millis::ZERO, "........."),
            ("prod", IncidentScope::Outage, true, Millis::ZERO, "xx..x.x.."),
            ("prod", IncidentScope::Engine, true, Millis::ZERO, "....x...."),
            ("staging", IncidentScope::Outage, true, Millis::ZERO, "........."),
            ("prod", IncidentScope::Outage, true, late, "xx..x...."),
        ];
        for (engine, scope, is_page, age, expected) in rows {
            let incident =
                ReportedIncident { engine: engine.to_owned(), name: "a".to_owned(), scope, is_page };
            let mut watcher =
                WatcherFollower::new("missing".as_ref(), &PagingMemory::default(), UnixMillis::ZERO);
            watcher.report = Some(WatcherReport { incidents: vec![incident], ..WatcherReport::default() });
            let now = UnixMillis::ZERO.plus(age);
            let joined = KEYS.map(|key| watcher.is_covered(key, Some(file.placeholder_genesis()), now));
            let joined = String::from_iter(joined.map(|is_joined| if is_joined { 'x' } else { '.' }));
            assert_eq!(joined, expected, "{engine} {scope:?} {age:?}");
            assert_eq!(watcher.fault("r0", now).is_some(), age == late);
        }
    }
}
