//! Follows the watcher that `quorate up` runs beside this replica, so that one cause pages once.
//!
//! Invariant: a page of the replica is held back only while another page stands for its cause, and briefly afterwards.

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
pub(super) struct OwnWatcher {
    path: PathBuf,
    /// From when the watcher has had the time to report.
    started: UnixMillis,
    /// It is `None` if this replica has no watcher.
    report: Option<WatcherReport>,
    /// When another page last stood for each of the replica's own, by key.
    joined: BTreeMap<String, Millis>,
}

impl OwnWatcher {
    pub(super) fn new(data_dir: &std::path::Path, memory: &PagingMemory, now: UnixMillis) -> Self {
        // Only a report can end the page for a watcher that is down.
        let was_down = memory.paging_problems().any(|problem| problem.kind == ProblemKind::WatcherDown);
        let mut watcher = Self {
            path: data_dir.join(REPORT_FILE),
            started: if was_down { UnixMillis::ZERO } else { now },
            report: None,
            joined: memory.joined_pages().map(|key| (key.clone(), Millis::ZERO)).collect(),
        };
        watcher.refresh();
        watcher
    }

    pub(super) fn refresh(&mut self) {
        self.report =
            fs::read(&self.path).ok().map(|bytes| serde_json::from_slice(&bytes).unwrap_or_default());
    }

    fn is_down(&self, now: UnixMillis) -> bool {
        self.report.as_ref().is_some_and(|report| now.since(report.at.max(self.started)) > MAX_SILENCE)
    }

    pub(super) fn fault(&self, replica: &str, now: UnixMillis) -> Option<Fault> {
        let subject = Subject::Replica(replica.to_owned());
        self.is_down(now)
            .then(|| Fault::new(ProblemKind::WatcherDown, subject, "no pipeline is being checked"))
    }

    /// Returns the watcher's incidents. Those of a watcher that is down are unknown.
    pub(super) fn incidents(&self, now: UnixMillis) -> &[ReportedIncident] {
        match &self.report {
            Some(report) if !self.is_down(now) => &report.incidents,
            Some(_) | None => &[],
        }
    }

    /// Removes the pages and warnings for which an incident of the watcher stands.
    pub(super) fn join(&mut self, incidents: &mut Incidents, genesis: Option<&Genesis>, now: Moment) {
        if self.report.is_none() {
            return;
        }
        for incident in &incidents.open {
            if self.stands_for(&incident.key, genesis, now.wall) {
                self.joined.insert(incident.key.clone(), now.elapsed);
            }
        }
        self.joined.retain(|_, at| now.elapsed < at.plus(RECOVERY_TIME));
        for joined in incidents.open.extract_if(.., |incident| self.joined.contains_key(&incident.key)) {
            if joined.urgency == Urgency::Page {
                incidents.endings.insert(joined.key, Ending::Moved);
            }
        }
    }

    pub(super) fn joined_keys(&self) -> BTreeSet<String> {
        self.joined.keys().cloned().collect()
    }

    /// Returns whether a page about the watcher or from it already covers the incident with this key.
    fn stands_for(&self, key: &str, genesis: Option<&Genesis>, now: UnixMillis) -> bool {
        let key = key.strip_prefix("warning/").unwrap_or(key);
        let (kind, name) = key.split_once('/').unwrap_or((key, ""));
        let is = |other: ProblemKind| other.as_str() == kind;
        let policies = genesis.map_or(&[][..], |genesis| &genesis.policies);
        let mut remedies = policies.iter().filter(|policy| is_remedy(policy));
        let has_page = |policy: &Policy, scope| self.has_page(policy, scope, now);
        let lacks_gauges = |policy: &Policy| self.is_down(now) || has_page(policy, IncidentScope::Outage);
        if is(ProblemKind::NoTelemetry) || is(ProblemKind::SourceSilent) {
            let reads_source = |policy: &Policy| {
                let mut sources =
                    policy.selectors().into_iter().filter_map(|selector| selector.source.as_ref());
                name.is_empty() || sources.any(|source| source.as_str() == name)
            };
            let is_explained = |policy| lacks_gauges(policy) || has_page(policy, IncidentScope::Engine);
            remedies.any(|policy| reads_source(policy) && is_explained(policy))
        } else if is(ProblemKind::TargetUnreadable) || is(ProblemKind::PatternUnlisted) {
            // The name of a target starts with the type of its engine.
            let is_in_engine =
                |policy: &Policy| target_of(policy).split('/').next() == name.split('/').next();
            remedies.any(|policy| is_in_engine(policy) && has_page(policy, IncidentScope::Outage))
        } else if is(ProblemKind::UntrackedPause) {
            remedies.any(|policy| target_of(policy) == name && has_page(policy, IncidentScope::Pipeline))
        } else if is(ProblemKind::PauseCap) {
            let is_instance = |policy: &Policy| {
                split_instance_name(&policy.name).is_some_and(|(template, _)| template == name)
            };
            remedies.any(|policy| is_instance(policy) && has_page(policy, IncidentScope::Pipeline))
        } else {
            let policy = genesis.and_then(|genesis| genesis.policy(name)).filter(|policy| is_remedy(policy));
            policy.is_some_and(|policy| lacks_gauges(policy) || has_page(policy, IncidentScope::Pipeline))
        }
    }

    /// Returns whether the watcher pages for the pipeline or the engine whose gauge a remedy reads.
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
        if pages.peek().is_none() {
            return false;
        }
        let engine = attribute("engine");
        let pipeline = attribute("pipeline");
        pages.any(|page| {
            engine.as_ref().is_none_or(|engine| *engine == page.engine)
                && (scope != IncidentScope::Pipeline || pipeline.as_ref() == Some(&page.name))
        })
    }
}

fn target_of(policy: &Policy) -> &str {
    policy.action.as_ref().map_or("", |action| action.target.as_str())
}

#[cfg(test)]
mod tests {
    use super::{
        IncidentScope, MAX_SILENCE, OwnWatcher, PagingMemory, ReportedIncident, UnixMillis, WatcherReport,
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
        "target_unreadable/airflow/dag/a",
        "target_unreadable/kubernetes/deployment/a",
        "no_agent/airflow/dag/a",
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
            let mut watcher = OwnWatcher::new("missing".as_ref(), &PagingMemory::default(), UnixMillis::ZERO);
            watcher.report = Some(WatcherReport { at: UnixMillis::ZERO, incidents: vec![incident] });
            let now = UnixMillis::ZERO.plus(age);
            let joined = KEYS.map(|key| watcher.stands_for(key, Some(file.placeholder_genesis()), now));
            let joined = String::from_iter(joined.map(|is_joined| if is_joined { 'x' } else { '.' }));
            assert_eq!(joined, expected, "{engine} {scope:?} {age:?}");
            assert_eq!(watcher.fault("r0", now).is_some(), age == late);
        }
    }
}
