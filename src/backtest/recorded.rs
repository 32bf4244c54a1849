//! Replays recorded metrics through the production loop, to show what policies would have done.
//!
//! - **BACKTEST-R1** Recorded metrics do not react to plans. So effects are not evaluated and nothing is rolled
//!   back.
//! - **BACKTEST-R2** Every policy runs as if it were in `act` mode with all approvals given. Each target starts
//!   in its declared initial state, and reaches the state of a plan as soon as that plan is logged.
//! - **BACKTEST-R3** A window that the cluster's history lacks is unknown. It is never read as silence.

mod compare;
mod coverage;
mod input;
pub mod prometheus;
pub mod stored;

use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

pub use self::{
    compare::{Side, compare},
    coverage::{Coverage, SelectorCoverage},
    input::{ReplayInput, ReplayMonitor},
};
use crate::{
    SettingsError,
    agent::BacktestAgent,
    committee::{BacktestCommittee, CommitteeNotification, CommitteeOutput},
    keys::BacktestKeys,
    run::with_backtest_keys,
};
use quorate_cycle::{CycleResult, VetoedChange};
use quorate_documents::{
    finding::{Certainty, Symptom},
    genesis::Genesis,
    plan::{DesiredState, Risk},
    policy::{Approvals, IfWorse, PolicyMode, SuccessCriterion, split_instance_name},
};
use quorate_explain::text::{describe_change, describe_symptom, describe_veto};
use quorate_knowledge::log::change::FoldChange;
use quorate_monitor::Batch;
use quorate_plan::{PolicyDecision, PolicyReport};
use quorate_types::{Millis, TargetId, UnixMillis};

/// The samples of one period, which lies within one window.
#[derive(Debug)]
pub struct RecordedStep {
    /// The end of the period. All samples are older.
    pub end: UnixMillis,
    /// The samples.
    pub batch: Batch,
    /// The stored statistics of the window that ends with this period. They replace those of the samples.
    pub stored: Option<stored::StoredSummary>,
}

/// Something that a policy would have done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ReplayEvent {
    /// The end of the window that caused the event.
    pub at_ms: UnixMillis,
    /// The policy, or the instance of a policy with `for_each`.
    pub policy: String,
    #[serde(flatten)]
    pub kind: ReplayEventKind,
    /// A description for people.
    pub text: String,
    /// For a plan, the longer of the policy's and the target's cooldown. Otherwise zero.
    #[serde(skip)]
    cooldown: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ReplayEventKind {
    /// The policy's symptom started.
    Fired,
    /// The policy's symptom ended.
    Cleared,
    /// The policy made a plan.
    Plan { target: TargetId, from: DesiredState, to: DesiredState },
    /// A veto started to hold back the policy's plan.
    Vetoed,
}

/// The totals of one policy. Those of a policy with `for_each` cover all its instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PolicyTotals {
    /// The number of times that the symptom started.
    pub fired: u64,
    /// The total duration of the symptoms, without the windows that were not recorded.
    pub firing_ms: u64,
    /// The number of plans.
    pub plans: u64,
    /// The reason why the policy last held back a plan while it had a symptom.
    pub last_held: Option<String>,
}

/// Everything that one set of policies would have done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplayOutcome {
    /// The events, oldest first.
    pub events: Vec<ReplayEvent>,
    /// The totals of each policy, by the name in the policy file.
    pub totals: BTreeMap<String, PolicyTotals>,
    /// A description of the first sample that the monitor refused, if any.
    pub refused: Option<String>,
}

/// One replica's control loop, fed with recorded metrics.
#[derive(Debug)]
pub struct Replay {
    pub monitor: ReplayMonitor,
    pub control: ReplayLoop,
}

/// The half of a replay that turns closed windows into findings and plans.
#[derive(Debug)]
pub struct ReplayLoop {
    genesis: Genesis,
    committee: BacktestCommittee,
    agents: Vec<BacktestAgent>,
    /// The end of the newest step.
    end: UnixMillis,
    /// The ends of the steps whose windows are not evaluated yet.
    fed: BTreeSet<UnixMillis>,
    /// The policies that have a symptom.
    firing: BTreeSet<String>,
    outcome: ReplayOutcome,
}

impl Replay {
    /// Creates a loop that starts at `start`. If `is_stored`, every window needs stored statistics
    /// (BACKTEST-R3).
    pub fn new(genesis: &Genesis, start: UnixMillis, is_stored: bool) -> Result<Self, SettingsError> {
        let genesis = without_operators_or_feedback(genesis)?;
        let keys = BacktestKeys::new(1)?;
        let root = keys.build_root(&genesis)?;
        let committee = BacktestCommittee::new(&genesis, &keys, &root, start, CommitteeOutput::Decisions)?;
        let monitor = ReplayMonitor::new(&genesis, start, is_stored);
        let totals = genesis.declarations().map(|(policy, _)| (policy.name.clone(), PolicyTotals::default()));
        let outcome = ReplayOutcome { totals: totals.collect(), ..ReplayOutcome::default() };
        let agents = BacktestAgent::create_agents(&genesis, &root);
        let control = ReplayLoop {
            genesis,
            committee,
            agents,
            end: start,
            fed: BTreeSet::new(),
            firing: BTreeSet::new(),
            outcome,
        };
        Ok(Self { monitor, control })
    }

    /// Runs the loop to the end of `step`. Steps must be passed in order.
    pub fn feed(&mut self, step: &RecordedStep) {
        self.monitor.feed(step, &mut |input| self.control.handle(input, &mut |_| {}));
    }

    /// Evaluates the last windows and returns the result.
    #[must_use]
    pub fn finish(mut self) -> ReplayOutcome {
        self.monitor.finish(&mut |input| self.control.handle(input, &mut |_| {}));
        self.control.outcome
    }
}

impl ReplayLoop {
    /// Handles the next input, and passes the changes of the replicated state to `on_change`.
    pub fn handle(&mut self, input: ReplayInput, on_change: &mut dyn FnMut(&FoldChange)) {
        match input {
            ReplayInput::Step(end) => {
                self.end = end;
                self.fed.insert(end);
            }
            ReplayInput::Window(closed) => self.committee.provide_window(*closed),
            ReplayInput::RunUntil(time) => self.run_until(time, on_change),
            ReplayInput::Refused(text) => {
                self.outcome.refused.get_or_insert(text);
            }
        }
    }

    #[must_use]
    pub fn into_outcome(self) -> ReplayOutcome {
        self.outcome
    }

    /// Runs the committee's events up to `until`, and records their outcome. Heads are ignored, because a
    /// plan takes effect as soon as it is logged (BACKTEST-R2).
    fn run_until(&mut self, until: UnixMillis, on_change: &mut dyn FnMut(&FoldChange)) {
        while self.committee.next_event_at() <= until {
            let now = self.committee.next_event_at();
            for notification in self.committee.advance() {
                match notification {
                    CommitteeNotification::Decided(result) => self.record_cycle(&result),
                    CommitteeNotification::Changed(change) => {
                        on_change(&change);
                        self.apply_if_plan(*change, now);
                    }
                    CommitteeNotification::Vetoed(vetoed) => self.record_veto(&vetoed, now),
                    CommitteeNotification::Head(_) => {}
                }
            }
        }
    }

    fn apply_if_plan(&mut self, change: FoldChange, now: UnixMillis) {
        let FoldChange::PlanLogged(plan) = change else { return };
        let Some(index) = self.genesis.target_index(&plan.document().target) else { return };
        for receipt in self.agents[index].apply_at_once(&plan, now) {
            self.committee.submit(receipt, now);
        }
    }

    fn record_veto(&mut self, vetoed: &VetoedChange, at_ms: UnixMillis) {
        // The loop runs past the end of the recording to close its last windows. Those events do not count.
        if at_ms > self.end {
            return;
        }
        let text = describe_veto(vetoed, &self.genesis);
        let ReplayOutcome { events, totals, .. } = &mut self.outcome;
        totals_of(totals, &vetoed.author).last_held = Some(vetoed.veto.to_string());
        let policy = vetoed.author.clone();
        events.push(ReplayEvent {
            at_ms,
            policy,
            kind: ReplayEventKind::Vetoed,
            text,
            cooldown: Millis::ZERO,
        });
    }

    /// Adds an event for each symptom that started or ended in a control cycle, and updates `self.firing`, the
    /// set of policies that have a symptom.
    fn record_symptom_changes(&mut self, result: &CycleResult, at_ms: UnixMillis) {
        let ReplayOutcome { events, totals, .. } = &mut self.outcome;
        let mut push_event = |policy: &str, kind, text| {
            events.push(ReplayEvent { at_ms, policy: policy.to_owned(), kind, text, cooldown: Millis::ZERO });
        };
        let mut with_symptom: BTreeSet<&str> = self.committee.policies_with_symptom().collect();
        for finding in &result.findings {
            let Some(name) = finding.policy.as_deref() else { continue };
            with_symptom.insert(name);
            // A capacity model has a finding in every window, so that finding starts nothing.
            let can_fire =
                finding.symptom.certainty() == Certainty::Proven && finding.symptom != Symptom::Capacity;
            let has_started = can_fire && self.firing.insert(name.to_owned());
            if has_started && let Some(policy) = self.genesis.policy(name) {
                push_event(name, ReplayEventKind::Fired, describe_symptom(policy, finding));
                totals_of(totals, name).fired += 1;
            }
        }
        for name in self.firing.extract_if(.., |name| !with_symptom.contains(name.as_str())) {
            push_event(&name, ReplayEventKind::Cleared, "the symptom ended".to_owned());
        }
    }

    /// Adds the symptoms that started or ended in a control cycle and its plans to the events and the totals.
    fn record_cycle(&mut self, result: &CycleResult) {
        let window = self.genesis.parameters.window;
        let at_ms = result.window.end_time(window);
        if at_ms > self.end {
            return; // This window lies after the end of the recording.
        }
        // `fed` holds the end times of the recorded steps, and those before this window are no longer needed.
        self.fed = self.fed.split_off(&at_ms);
        // A window without a step is a gap in the recording.
        let is_recorded = self.fed.contains(&at_ms);
        self.record_symptom_changes(result, at_ms);
        if is_recorded {
            for name in &self.firing {
                totals_of(&mut self.outcome.totals, name).firing_ms += window.as_millis();
            }
        }
        self.record_decisions(result, at_ms, is_recorded);
    }

    /// Adds an event for each plan of a control cycle. Unless the window is a gap in the recording, also stores
    /// why a firing policy made no plan.
    fn record_decisions(&mut self, result: &CycleResult, at_ms: UnixMillis, is_recorded: bool) {
        let ReplayOutcome { events, totals, .. } = &mut self.outcome;
        for PolicyReport { policy, decision } in &result.report.policies {
            match decision {
                PolicyDecision::Fired { target, from, to, .. }
                | PolicyDecision::TookBack { target, from, to } => {
                    let limits = self.genesis.target(target).map(|target| target.kind.limits());
                    let text = format!("{target}: {}", describe_change(*from, *to, limits.as_ref()));
                    let kind = ReplayEventKind::Plan { target: target.clone(), from: *from, to: *to };
                    let cooldown = longest_cooldown(&self.genesis, policy).unwrap_or(Millis::ZERO);
                    events.push(ReplayEvent { at_ms, policy: policy.clone(), kind, text, cooldown });
                    totals_of(totals, policy).plans += 1;
                }
                PolicyDecision::Held { why } if is_recorded && self.firing.contains(policy) => {
                    let totals = totals_of(totals, policy);
                    // The reason is kept only to explain a policy that has made no plan at all.
                    totals.last_held = (totals.plans == 0).then(|| why.to_string());
                }
                PolicyDecision::Held { .. }
                | PolicyDecision::Quiet { .. }
                | PolicyDecision::Found
                | PolicyDecision::Advised { .. } => {}
            }
        }
    }
}

/// Returns the name under which a policy or an instance is declared in the policy file.
#[must_use]
pub fn declared_name(policy: &str) -> &str {
    split_instance_name(policy).map_or(policy, |(template, _)| template)
}

/// Returns the longer of a policy's and its target's cooldown.
fn longest_cooldown(genesis: &Genesis, policy: &str) -> Option<Millis> {
    let action = genesis.policy(policy)?.action.as_ref()?;
    Some(genesis.target(&action.target)?.cooldown.max(action.cooldown))
}

fn totals_of<'a>(totals: &'a mut BTreeMap<String, PolicyTotals>, policy: &str) -> &'a mut PolicyTotals {
    totals.get_mut(declared_name(policy)).expect("every declared policy has totals")
}

/// Returns the genesis with every policy acting without approvals (BACKTEST-R2), and with no evaluation of
/// effects, because recorded metrics do not react to plans (BACKTEST-R1).
fn without_operators_or_feedback(genesis: &Genesis) -> Result<Genesis, SettingsError> {
    let mut genesis = with_backtest_keys(genesis);
    for target in &mut genesis.targets {
        target.mode = PolicyMode::Act;
        // The recorded state of a target would contradict every replayed plan.
        target.seen.clear();
    }
    let mut policies = genesis.declared_policies();
    for action in policies.iter_mut().filter_map(|policy| policy.action.as_mut()) {
        action.risk = Risk::Low;
        let controls = &mut action.controls;
        controls.mode = PolicyMode::Act;
        controls.approvals = Approvals::NONE;
        controls.judged = SuccessCriterion::ByNothing;
        controls.if_worse = IfWorse::default();
    }
    Ok(genesis.with_policies(&policies)?)
}
