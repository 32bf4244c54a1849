//! Tracks which targets have a live agent, and the errors of their engines. A target's plans are not applied without one.
//!
//! Current agents sign state reports for the targets that they serve. Agents of the second release only send
//! their target or key in an unauthenticated header when they request heads. Agents of the first release do
//! not identify themselves at all. Invariant: the number of stored names is bounded, regardless of what
//! clients send.
//!
//! Agents also send the newest rules version that they support. Outdated agents block an upgrade to newer
//! rules.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use axum::http::{HeaderMap, header::USER_AGENT};

use quorate_documents::{engine_errors::EngineError, policy::Target, rules::Rules};
use quorate_execute::feed::{AGENT_HEADER, RULES_HEADER, TARGET_HEADER};
use quorate_explain::{
    problems::{Fault, ProblemKind, Subject},
    text::{escape_line, format_count},
};
use quorate_knowledge::fold::ReplicatedState;
use quorate_runtime::clock::steady_clock;
use quorate_types::{CycleNumber, KeyId, Millis, PublicKey, TargetId, UnixMillis};

/// The maximum number of stored agent names, which exceeds the number of targets in a cluster. Further names
/// are dropped.
const MAX_AGENT_NAMES: usize = 32_768;

/// The time without a request after which an agent counts as silent. A working agent sends its next request
/// within a third of the time for which a head stays valid, and a response takes at most 30 s.
pub(super) const SILENCE_TIMEOUT: Millis = Millis::from_secs(60);

/// How long one agent must fail to be listed. Two agents of an engine that goes down fail one report apart.
const FAILURE_DELAY: Millis = Millis::from_secs(60);

/// The minimum interval between lookups of the targets that an agent key is bound to. While plans are being
/// logged, an agent sends a request after every block.
const KEY_LOOKUP_INTERVAL: Millis = Millis::from_secs(5);

/// How long an engine's error is shown. An agent repeats it every 20 s for as long as it applies.
const ENGINE_ERROR_LIFETIME: Millis = Millis::from_secs(300);

/// The time of the last request from each target's agent, by this replica's clock.
#[derive(Clone, Debug)]
pub struct AgentActivity(Arc<Mutex<AgentActivityState>>);

impl Default for AgentActivity {
    fn default() -> Self {
        Self::with_start_time(steady_clock())
    }
}

/// How an agent identifies itself in a request for heads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AgentName {
    Target(TargetId),
    Key(KeyId),
    /// An agent without a recorded name: either it is from the first release, which sends none, or the limit
    /// on stored names was reached.
    Unnamed,
}

#[derive(Debug, Default)]
struct AgentActivityState {
    last_requests: BTreeMap<TargetId, UnixMillis>,
    /// For each target, the key that last reported being able to read it, and the time of that report.
    last_readers: BTreeMap<TargetId, (KeyId, UnixMillis)>,
    /// The newest reports of each agent key.
    reports: BTreeMap<KeyId, AgentReports>,
    /// For each agent key that is bound to a target, the time when its targets were last looked up.
    key_lookups: BTreeMap<KeyId, UnixMillis>,
    /// The time of the last anonymous request, which may have come from any target's agent.
    unnamed: Option<UnixMillis>,
    /// The time of the last request from each agent that does not support the newest rules, keyed by the
    /// agent's name and declared rules version (0 if none). A request from an up-to-date agent never removes
    /// an entry, because an old and a new agent can serve the same target at once.
    outdated: BTreeMap<(AgentName, u32), UnixMillis>,
    /// The time when this replica started to record agents' requests.
    started: UnixMillis,
    /// The newest error of each target's engine, and when it was last reported.
    engine_errors: BTreeMap<TargetId, (EngineError, UnixMillis)>,
    /// The targets whose error concerns a new plan, and has not been passed on yet.
    new_errors: BTreeSet<TargetId>,
}

#[derive(Debug, Default)]
struct AgentReports {
    newest: UnixMillis,
    unreadable: BTreeSet<TargetId>,
}

impl AgentActivityState {
    fn last_seen(&self, target: &TargetId) -> Option<UnixMillis> {
        self.last_requests.get(target).copied().max(self.last_readers.get(target).map(|(_, at)| *at))
    }

    /// Returns whether an agent has sent no report recently. Without any report, the silence counts from this
    /// replica's start, because an agent that cannot log in exits before its first report.
    fn is_silent(&self, key: KeyId, now: UnixMillis) -> bool {
        let last_report = self.reports.get(&key).map_or(self.started, |reports| reports.newest);
        now.since(last_report) >= SILENCE_TIMEOUT
    }

    /// Returns the agent that last reported being able to read the target, if it did so recently.
    fn working_agent(&self, target: &TargetId, now: UnixMillis) -> Option<KeyId> {
        let &(key, reported_at) = self.last_readers.get(target)?;
        (now.since(reported_at) < SILENCE_TIMEOUT).then_some(key)
    }

    /// Returns, by agent key, the targets that the agent fails to serve while another agent does: it is bound
    /// to them, but has gone silent or cannot read them. A target without a working agent is left out.
    fn targets_by_failing_agent<'a>(
        &self,
        state: &'a ReplicatedState,
        now: UnixMillis,
    ) -> BTreeMap<KeyId, Vec<&'a TargetId>> {
        let mut failing = BTreeMap::<KeyId, Vec<&TargetId>>::new();
        for (index, Target { id, .. }) in state.genesis().present_targets() {
            let Some(working_agent) = self.working_agent(id, now) else { continue };
            let Some(controls) = state.operator_state().target(index) else { continue };
            let other_agents =
                controls.bound_agent_keys().map(PublicKey::id).filter(|key| *key != working_agent);
            for key in other_agents {
                let cannot_read =
                    || self.reports.get(&key).is_some_and(|reports| reports.unreadable.contains(id));
                if self.is_silent(key, now) || cannot_read() {
                    failing.entry(key).or_default().push(id);
                }
            }
        }
        failing
    }

    /// Returns the fault of the agent with this `key`, which is silent or cannot read `targets`. The fault's
    /// subject is the first target, so `targets` must not be empty.
    fn agent_fault(&self, key: KeyId, targets: &[&TargetId], now: UnixMillis) -> Fault {
        let is_silent = self.is_silent(key, now);
        let failure = if is_silent { "does not report" } else { "cannot read" };
        let cause = format!(
            "the agent with keyid {:.12} {failure} {}",
            key.to_string(),
            format_count(targets.len(), "target")
        );
        // A silent agent has sent no current engine error.
        let error = if is_silent { None } else { self.engine_errors.get(targets[0]) };
        let fault = Fault::new(ProblemKind::AgentFailing, Subject::Target(targets[0].to_string()), cause);
        fault.details(error.map(|(error, _)| error.text.clone())).shown_after(FAILURE_DELAY)
    }
}

/// Returns the newest rules version that the request's sender supports, or 0 if the request declares none.
pub(super) fn declared_rules_version(headers: &HeaderMap) -> u32 {
    headers.get(RULES_HEADER).and_then(|number| number.to_str().ok()?.parse().ok()).unwrap_or(0)
}

impl AgentActivity {
    pub(super) fn with_start_time(started: UnixMillis) -> Self {
        Self(Arc::new(Mutex::new(AgentActivityState { started, ..AgentActivityState::default() })))
    }

    /// Records a request for heads if it comes from an agent that does not support the newest rules.
    ///
    /// Agents of the first release send no name. They differ from the CLI and curl in that they poll one
    /// shard (`polls_a_shard`) and send no `User-Agent`.
    pub(super) fn record_supported_rules(&self, headers: &HeaderMap, polls_a_shard: bool, now: UnixMillis) {
        let text = |name: &'static str| headers.get(name).and_then(|value| value.to_str().ok());
        let rules = declared_rules_version(headers);
        if rules >= Rules::NEWEST.number() {
            return;
        }
        let name = if let Some(key) = text(AGENT_HEADER).and_then(|key| key.parse().ok()) {
            AgentName::Key(key)
        } else if let Some(target) = text(TARGET_HEADER).and_then(|name| TargetId::new(name).ok()) {
            AgentName::Target(target)
        } else if polls_a_shard && !headers.contains_key(USER_AGENT) {
            AgentName::Unnamed
        } else {
            return; // The client is not an agent.
        };

        let mut activity = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = (name, rules);
        // At the limit, a new name is recorded as unnamed, so that the agent still blocks an upgrade.
        let fits = activity.outdated.len() < MAX_AGENT_NAMES || activity.outdated.contains_key(&entry);
        activity.outdated.insert(if fits { entry } else { (AgentName::Unnamed, rules) }, now);
    }

    /// Returns the active agents that do not support `rules`.
    pub(super) fn outdated_agents(&self, rules: Rules, now: UnixMillis) -> BTreeSet<AgentName> {
        let activity = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let active = activity.outdated.iter().filter(|(_, last)| now.since(**last) < SILENCE_TIMEOUT);
        active.filter(|((_, known), _)| *known < rules.number()).map(|((name, _), _)| name.clone()).collect()
    }

    /// Returns whether agent activity has been recorded for long enough for every active agent to have sent a
    /// request.
    pub(super) fn is_warmed_up(&self, now: UnixMillis) -> bool {
        now.since(self.0.lock().unwrap_or_else(PoisonError::into_inner).started) >= SILENCE_TIMEOUT
    }

    /// Records a request from the agent of the target named in `headers`, or an anonymous request if none is
    /// named.
    pub(super) fn record_request(&self, headers: &HeaderMap, now: UnixMillis) {
        let target = headers.get(TARGET_HEADER).and_then(|name| TargetId::new(name.to_str().ok()?).ok());
        let mut activity = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match target {
            Some(target)
                if activity.last_requests.len() < MAX_AGENT_NAMES
                    || activity.last_requests.contains_key(&target) =>
            {
                activity.last_requests.insert(target, now);
            }
            // The header is unauthenticated, so new names beyond the limit are dropped to bound memory.
            Some(_) => {}
            None => activity.unnamed = Some(now),
        }
    }

    /// Records a request for each target to which the agent's `key` is bound. Iterating `targets` is costly,
    /// so this happens at most once per [`KEY_LOOKUP_INTERVAL`] for each key.
    pub(super) fn record_key_request<'a>(
        &self,
        key: KeyId,
        targets: impl Iterator<Item = &'a TargetId>,
        now: UnixMillis,
    ) {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if lock().key_lookups.get(&key).is_some_and(|last| now.since(*last) < KEY_LOOKUP_INTERVAL) {
            return;
        }
        // The lock is not held during the iteration, which visits all targets of the cluster.
        let requests: Vec<_> = targets.map(|target| (target.clone(), now)).collect();
        // Anyone can send any key, so only keys that are bound to a target are stored.
        if !requests.is_empty() {
            let mut activity = lock();
            activity.key_lookups.insert(key, now);
            activity.last_requests.extend(requests);
        }
    }

    /// Records that the agent with this `key` has sent a state report for a target, and returns whether that
    /// report counts. It does not count if this agent cannot read the target while another agent can.
    pub(super) fn record_report(
        &self,
        target: &TargetId,
        key: KeyId,
        can_read: bool,
        now: UnixMillis,
    ) -> bool {
        let mut activity = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let reports = activity.reports.entry(key).or_default();
        reports.newest = now;
        if can_read {
            reports.unreadable.remove(target);
        } else {
            reports.unreadable.insert(target.clone());
        }

        let readers = &mut activity.last_readers;
        if can_read {
            readers.insert(target.clone(), (key, now));
        }
        // Another agent's successful read counts only until that agent has gone silent.
        let another_agent_can_read = readers
            .get(target)
            .is_some_and(|(reader, at)| *reader != key && now.since(*at) < SILENCE_TIMEOUT);
        !another_agent_can_read
    }

    /// Returns a fault for each agent that is silent or cannot read a target, although another agent can. A
    /// target that no agent can read is reported as a fault of the target instead.
    pub(crate) fn failing_agents(&self, state: &ReplicatedState, now: UnixMillis) -> Vec<Fault> {
        let activity = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let failing = activity.targets_by_failing_agent(state, now);
        failing.into_iter().map(|(key, targets)| activity.agent_fault(key, &targets, now)).collect()
    }

    /// Stores each target's newest engine error. The first error of a plan is also queued for
    /// [`Self::take_new_engine_errors`].
    pub(super) fn record_engine_errors(&self, errors: BTreeMap<TargetId, EngineError>, now: UnixMillis) {
        let mut activity = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (target, EngineError { seq, text }) in errors {
            let error = EngineError { seq, text: escape_line(&text).into_owned() };
            let previous = activity.engine_errors.insert(target.clone(), (error, now));
            // An error from a periodic read belongs to no plan, and has the sequence number zero.
            let is_about_plan = seq != CycleNumber::ZERO;
            if is_about_plan && previous.is_none_or(|(previous, _)| previous.seq != seq) {
                activity.new_errors.insert(target);
            }
        }
    }

    /// Returns the newest error of each target's engine, unless its agent has stopped reporting it.
    pub(crate) fn engine_errors(&self, now: UnixMillis) -> BTreeMap<TargetId, EngineError> {
        let activity = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let current =
            activity.engine_errors.iter().filter(|(_, (_, at))| now.since(*at) < ENGINE_ERROR_LIFETIME);
        current.map(|(target, (error, _))| (target.clone(), error.clone())).collect()
    }

    /// Returns the newest engine error of each target whose plan has failed since the last call, so that each
    /// failure is announced once.
    pub(crate) fn take_new_engine_errors(&self) -> Vec<(TargetId, EngineError)> {
        let mut activity = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut errors = Vec::new();
        for target in std::mem::take(&mut activity.new_errors) {
            if let Some((error, _)) = activity.engine_errors.get(&target) {
                errors.push((target, error.clone()));
            }
        }
        errors
    }

    /// Drops the entries of removed targets and of keys and agents that have gone silent.
    pub(crate) fn retain(&self, is_present: impl Fn(&TargetId) -> bool, now: UnixMillis) {
        let mut activity = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        activity.last_requests.retain(|target, _| is_present(target));
        activity.last_readers.retain(|target, _| is_present(target));
        activity.reports.retain(|_, reports| now.since(reports.newest) < SILENCE_TIMEOUT);
        activity.engine_errors.retain(|target, _| is_present(target));
        activity.key_lookups.retain(|_, last| now.since(*last) < SILENCE_TIMEOUT);
        activity.outdated.retain(|_, last| now.since(*last) < SILENCE_TIMEOUT);
    }

    /// Returns the time of the last request or report from this target's agent.
    #[must_use]
    pub fn last_request_time(&self, target: &TargetId) -> Option<UnixMillis> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).last_seen(target)
    }

    /// Returns the time since which the target's agent has been silent, or `None` if it is active.
    ///
    /// For an agent that this replica has never seen, the silence starts at the later of `expected_since` and
    /// the last anonymous request. If `expected_since` is `None`, such an agent does not count as silent.
    #[must_use]
    pub fn silent_since(
        &self,
        target: &TargetId,
        expected_since: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        let activity = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let last_active = match activity.last_seen(target) {
            Some(last_seen) => last_seen,
            None => {
                let expected_since = expected_since?;
                // An anonymous request may have come from this agent.
                activity.unnamed.map_or(expected_since, |last_anonymous| last_anonymous.max(expected_since))
            }
        };
        (now.since(last_active) >= SILENCE_TIMEOUT).then_some(last_active)
    }
}

#[cfg(test)]
mod tests {
    use super::{AgentActivity, AgentName, MAX_AGENT_NAMES, RULES_HEADER, Rules, TARGET_HEADER};
    use axum::http::HeaderMap;
    use quorate_types::{TargetId, UnixMillis};

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.parse().expect("a header"), value.parse().expect("a value")))
            .collect()
    }

    fn outdated_names(activity: &AgentActivity, rules: Rules, now: u64) -> Vec<AgentName> {
        activity.outdated_agents(rules, UnixMillis::new(now)).into_iter().collect()
    }

    #[test]
    fn an_agent_that_stops_polling_becomes_silent() {
        let activity = AgentActivity::default();
        let of = |name: &str| {
            HeaderMap::from_iter([(TARGET_HEADER.parse().expect("a header"), name.parse().expect("a value"))])
        };
        activity.record_request(&of("airflow/pool"), UnixMillis::new(1_000));
        activity.record_request(&of("no name!"), UnixMillis::new(1_000));
        activity.record_request(&HeaderMap::new(), UnixMillis::new(1_000));
        let since = |name: &str, unheard: Option<u64>, now| {
            let target = TargetId::new(name).expect("a name");
            activity.silent_since(&target, unheard.map(UnixMillis::new), UnixMillis::new(now))
        };
        assert_eq!(
            activity.last_request_time(&TargetId::new("airflow/pool").expect("a name")),
            Some(UnixMillis::new(1_000))
        );
        assert_eq!(since("airflow/pool", Some(0), 60_999), None);
        assert_eq!(since("airflow/pool", Some(0), 61_000), Some(UnixMillis::new(1_000)));
        assert_eq!(since("airflow/other", None, 61_000), None);
        assert_eq!(since("airflow/other", Some(500), 61_000), Some(UnixMillis::new(1_000)));
        // An agent of the first release, which does not send its name.
        activity.record_request(&HeaderMap::new(), UnixMillis::new(50_000));
        assert_eq!(since("airflow/other", Some(500), 109_999), None);
        assert_eq!(
            since("airflow/pool", None, 61_000),
            Some(UnixMillis::new(1_000)),
            "an anonymous request does not count for an agent that sent its name"
        );
    }

    #[test]
    fn an_outdated_agent_stays_listed_for_a_minute_even_if_a_new_agent_serves_its_target() {
        let (activity, newest) = (AgentActivity::default(), Rules::NEWEST.number().to_string());
        activity.record_supported_rules(&headers(&[(TARGET_HEADER, "pool")]), true, UnixMillis::new(1_000));
        let new = headers(&[(TARGET_HEADER, "pool"), (RULES_HEADER, newest.as_str())]);
        activity.record_supported_rules(&new, true, UnixMillis::new(2_000));
        let pool = AgentName::Target(TargetId::new("pool").expect("a name"));
        assert_eq!(outdated_names(&activity, Rules::NEWEST, 60_999), [pool]);
        assert!(outdated_names(&activity, Rules::NEWEST, 61_000).is_empty());
    }

    #[test]
    fn an_agent_is_outdated_only_for_rules_newer_than_the_version_it_declares() {
        let activity = AgentActivity::default();
        activity.record_supported_rules(
            &headers(&[(TARGET_HEADER, "pool"), (RULES_HEADER, "2")]),
            true,
            UnixMillis::new(0),
        );
        assert!(outdated_names(&activity, Rules::Two, 0).is_empty());
        assert_eq!(outdated_names(&activity, Rules::Three, 0).len(), 1);
    }

    #[test]
    fn clients_that_are_not_agents_do_not_count_as_anonymous_agents() {
        let (activity, now) = (AgentActivity::default(), UnixMillis::new(0));
        activity.record_supported_rules(&HeaderMap::new(), false, now);
        activity.record_supported_rules(&headers(&[("user-agent", "curl/8.5.0")]), true, now);
        assert!(outdated_names(&activity, Rules::NEWEST, 0).is_empty());
        activity.record_supported_rules(&HeaderMap::new(), true, now);
        assert_eq!(outdated_names(&activity, Rules::NEWEST, 0), [AgentName::Unnamed]);
    }

    #[test]
    fn outdated_agents_beyond_the_name_limit_count_as_unnamed() {
        let activity = AgentActivity::default();
        for index in 0..MAX_AGENT_NAMES + 10 {
            let name = format!("pool-{index}");
            activity.record_supported_rules(
                &headers(&[(TARGET_HEADER, name.as_str())]),
                true,
                UnixMillis::new(0),
            );
        }
        let names = outdated_names(&activity, Rules::NEWEST, 0);
        assert_eq!((names.len(), names.last()), (MAX_AGENT_NAMES + 1, Some(&AgentName::Unnamed)));
    }
}
