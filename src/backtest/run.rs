//! The backtest loop. It advances virtual time in steps and alternates between the plant (the simulated
//! system) and the committee (rules BACKTEST-L1, BACKTEST-L5 and BACKTEST-L7).
//!
//! It does no I/O and starts no process; a [`BacktestPlant`] is a single function. Invariant: the committee
//! never receives a sample before the end of the step in which it was measured.

use std::collections::BTreeSet;

use crate::{
    agent::BacktestAgent,
    committee::{BacktestCommittee, CommitteeNotification, CommitteeOutput},
    counter_starts::CounterStarts,
    keys::{BacktestKeys, OWNER_NAME, agent_key},
    protocol::{CostAndViolations, OrderedTargetState, PlantAnswer, PlantOrder, StepRange, VERSION},
};
use quorate_cycle::{CycleResult, VetoedChange};
use quorate_documents::{
    genesis::{Genesis, GenesisError},
    plan::Plan,
    root::RootError,
};
use quorate_knowledge::log::change::FoldChange;
use quorate_types::{CommitteeSizeError, Digest, Millis, Shard, TargetId, UnixMillis, WindowIndex};

/// The initial virtual time of a backtest that has no date of its own.
pub const DEFAULT_START: UnixMillis = UnixMillis::new(1_800_000_000_000);

/// The longest interval between two polls by an idle agent.
const POLL_INTERVAL: Millis = Millis::new(500);

/// The system that a backtest controls: the built-in queue or an external process.
pub trait BacktestPlant {
    /// Advances the simulation to `order.now_ms` with the previous target states, then applies the target
    /// states in `order`.
    ///
    /// # Errors
    /// Returns [`PlantFailure`] if the plant cannot continue, which ends the backtest.
    fn step(&mut self, order: &PlantOrder, span: StepRange) -> Result<PlantAnswer, PlantFailure>;
}

/// The reason why the plant (the simulated system) cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PlantFailure(pub String);

/// The settings of a backtest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BacktestSettings {
    /// The number of replicas.
    pub replicas: usize,
    /// The virtual time by which the simulation advances in each step.
    pub step: Millis,
    /// The maximum duration of the backtest, in virtual time.
    pub at_most: Millis,
}

/// An error that prevents a backtest from starting.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The number of replicas is invalid.
    #[error(transparent)]
    Replicas(#[from] CommitteeSizeError),
    /// The genesis is invalid.
    #[error(transparent)]
    Genesis(#[from] GenesisError),
    /// The root that was generated for the genesis is invalid.
    #[error(transparent)]
    Root(#[from] RootError),
    /// The simulation step does not divide the window length evenly.
    #[error("a step of {step} does not divide the window of {window}: samples would straddle windows")]
    Step {
        /// The length of a step.
        step: Millis,
        /// The length of a window.
        window: Millis,
    },
    /// The grace period for late samples is zero, so a window would be reported before its last samples
    /// arrive.
    #[error(
        "the cycle's `grace` is zero, so a window would be reported before its last simulated samples \
             arrive; set it to at least 1ms"
    )]
    NoGrace,
}

/// An event that is passed to the observer of a backtest.
#[derive(Debug)]
pub enum BacktestEvent<'a> {
    /// A control cycle ran at this time since the start.
    Decided(Millis, &'a CycleResult),
    /// A plan was logged at this time since the start.
    Logged(Millis, &'a Plan),
    /// The simulated system returned its samples at this time since the start.
    Answered(Millis, &'a PlantAnswer),
}

/// An event that is passed to the observer of [`run_from`].
#[derive(Debug)]
pub enum BacktestDetail<'a> {
    Event(BacktestEvent<'a>),
    /// The replicated state changed.
    Changed(&'a FoldChange),
    /// A veto started to apply at this time since the start.
    Vetoed(Millis, &'a VetoedChange),
}

/// The reason why a backtest ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BacktestEndReason {
    /// The simulated system reported that it is done.
    Done,
    /// The time limit was reached.
    TimeOver,
    /// The simulated system failed.
    Failed(PlantFailure),
}

/// The result of a backtest.
#[derive(Clone, Debug, PartialEq)]
pub struct BacktestResult {
    /// The reason why the backtest ended.
    pub ended: BacktestEndReason,
    /// The time from the start to the simulated system's last response.
    pub after: Millis,
    /// The simulated system's last response, or `None` if it never responded.
    pub last: Option<PlantAnswer>,
    /// The latest cost and service level that the simulated system reported.
    pub account: Option<CostAndViolations>,
    /// The states that the agents had set when the backtest ended.
    pub desired: Vec<OrderedTargetState>,
    /// The number of logged plans.
    pub plans: u64,
    /// A digest of the whole run: every message to and from the simulated system, every logged plan, and the
    /// final state root.
    pub digest: Digest,
}

/// Runs a backtest to its end.
///
/// # Errors
/// Returns [`SettingsError`] if the backtest cannot start. A failure of the simulated system is not an error;
/// the result reports it as the reason for the end.
pub fn run(
    genesis: &Genesis,
    settings: BacktestSettings,
    plant: &mut impl BacktestPlant,
    watch: &mut dyn FnMut(BacktestEvent<'_>),
) -> Result<BacktestResult, SettingsError> {
    run_from(DEFAULT_START, genesis, settings, plant, &mut |detail| {
        if let BacktestDetail::Event(event) = detail {
            watch(event);
        }
    })
}

/// Runs a backtest against `plant`, the simulated system, from the start of the window that contains `start`. In
/// each step, the plant receives the targets' desired states and returns its metrics. `watch` receives every
/// event, change of the replicated state and veto. The result has a digest of the whole run.
pub fn run_from(
    start: UnixMillis,
    genesis: &Genesis,
    settings: BacktestSettings,
    plant: &mut impl BacktestPlant,
    watch: &mut dyn FnMut(BacktestDetail<'_>),
) -> Result<BacktestResult, SettingsError> {
    let step = settings.step;
    check_timing(genesis, step)?;
    let mut cluster = BacktestCluster::new(&with_backtest_keys(genesis), settings.replicas, start)?;
    let begin = cluster.started_at;
    let mut counters = CounterStarts::default();
    let mut span = StepRange { from: begin, now: begin };
    let mut ended = BacktestEndReason::TimeOver;
    let mut last: Option<PlantAnswer> = None;
    let mut account: Option<CostAndViolations> = None;
    while span.now.since(begin).plus(step) <= settings.at_most {
        span = StepRange { from: span.now, now: span.now.plus(step) };
        cluster.advance(span.now, watch);
        let order = PlantOrder { v: VERSION, now_ms: span.now, desired: cluster.desired_states() };
        let answer = match plant.step(&order, span) {
            Ok(answer) => answer,
            Err(failure) => {
                ended = BacktestEndReason::Failed(failure);
                break;
            }
        };
        cluster.update_digest(&order.to_line());
        cluster.update_digest(&serde_json::to_vec(&answer).expect("an answer is valid JSON"));
        let batch = counters.convert(&answer, begin, genesis);
        cluster.committee.ingest(&batch, span.now);
        watch(BacktestDetail::Event(BacktestEvent::Answered(span.now.since(begin), &answer)));
        // A plant need not report its cost in every answer.
        account = answer.account.or(account);
        let is_done = answer.done;
        last = Some(answer);
        if is_done {
            ended = BacktestEndReason::Done;
            break;
        }
    }
    let state_digest = cluster.committee.state_root();
    cluster.update_digest(state_digest.as_bytes());
    let after = last.as_ref().map_or(Millis::ZERO, |answer| answer.now_ms.since(begin));
    let desired = cluster.desired_states();
    Ok(BacktestResult { ended, after, last, account, desired, plans: cluster.plans, digest: cluster.digest })
}

/// Checks that a window is a whole number of steps, and that it has a grace period.
fn check_timing(genesis: &Genesis, step: Millis) -> Result<(), SettingsError> {
    let window = genesis.parameters.window;
    if step == Millis::ZERO || !window.as_millis().is_multiple_of(step.as_millis()) {
        return Err(SettingsError::Step { step, window });
    }
    if genesis.parameters.grace == Millis::ZERO {
        return Err(SettingsError::NoGrace);
    }
    Ok(())
}

/// Returns the genesis with the backtest's agent keys and owner, because the real secret keys are not
/// available.
pub(crate) fn with_backtest_keys(genesis: &Genesis) -> Genesis {
    let mut own = genesis.clone();
    for target in &mut own.targets {
        target.agent = agent_key(&target.id).public();
        OWNER_NAME.clone_into(&mut target.owner);
    }
    for pattern in &mut own.governance.patterns {
        OWNER_NAME.clone_into(&mut pattern.owner);
    }
    own
}

/// The committee and the agents of a running backtest.
struct BacktestCluster {
    started_at: UnixMillis,
    committee: BacktestCommittee,
    agents: Vec<BacktestAgent>,
    /// The scheduled polls, by time and by the shard whose agents poll.
    polls: BTreeSet<(UnixMillis, Shard)>,
    plans: u64,
    digest: Digest,
}

impl BacktestCluster {
    fn new(genesis: &Genesis, replicas: usize, start: UnixMillis) -> Result<Self, SettingsError> {
        let keys = BacktestKeys::new(replicas)?;
        let root = keys.build_root(genesis)?;
        let window = genesis.parameters.window;
        let started_at = WindowIndex::from_time(start, window).start(window);
        Ok(Self {
            started_at,
            committee: BacktestCommittee::new(
                genesis,
                &keys,
                &root,
                started_at,
                CommitteeOutput::Everything,
            )?,
            agents: BacktestAgent::create_agents(genesis, &root),
            polls: BTreeSet::new(),
            plans: 0,
            digest: genesis.digest(),
        })
    }

    fn desired_states(&self) -> Vec<OrderedTargetState> {
        let of_agent = |agent: &BacktestAgent| OrderedTargetState {
            target: agent.target().clone(),
            state: agent.state(),
        };
        self.agents.iter().map(of_agent).collect()
    }

    /// Runs all events that are due up to `until`, in time order.
    fn advance(&mut self, until: UnixMillis, watch: &mut dyn FnMut(BacktestDetail<'_>)) {
        loop {
            let next_event_at = self.committee.next_event_at();
            // An agent's poll runs before a committee event with the same time.
            if let Some(&(poll_at, shard)) = self.polls.first()
                && poll_at <= next_event_at
                && poll_at <= until
            {
                self.polls.pop_first();
                self.run_agent_polls(poll_at, shard);
                continue;
            }
            if next_event_at > until {
                return;
            }
            for notification in self.committee.advance() {
                self.handle_notification(&notification, next_event_at, watch);
            }
        }
    }

    fn run_agent_polls(&mut self, now: UnixMillis, shard: Shard) {
        let since_begin = now.since(self.started_at);
        let mut receipts = Vec::new();
        for agent in self.agents.iter_mut().filter(|agent| agent.shard() == shard) {
            receipts.extend(agent.poll_and_apply(&self.committee.feeds(), since_begin, now));
        }
        for receipt in receipts {
            self.committee.submit(receipt, now);
        }
    }

    fn handle_notification(
        &mut self,
        notification: &CommitteeNotification,
        now: UnixMillis,
        watch: &mut dyn FnMut(BacktestDetail<'_>),
    ) {
        let since = now.since(self.started_at);
        match notification {
            CommitteeNotification::Decided(decided) => {
                watch(BacktestDetail::Event(BacktestEvent::Decided(since, decided)));
            }
            CommitteeNotification::Vetoed(vetoed) => watch(BacktestDetail::Vetoed(since, vetoed)),
            CommitteeNotification::Head(shard) => {
                self.polls.insert((now.plus(POLL_INTERVAL), *shard));
            }
            CommitteeNotification::Changed(change) => {
                watch(BacktestDetail::Changed(change));
                if let FoldChange::PlanLogged(certified) = change.as_ref() {
                    self.plans += 1;
                    self.update_digest(&certified.document().to_bytes());
                    watch(BacktestDetail::Event(BacktestEvent::Logged(since, certified.document())));
                }
            }
        }
    }

    fn update_digest(&mut self, bytes: &[u8]) {
        self.digest = Digest::of_value(&(self.digest, bytes));
    }
}

/// Returns the slot count that `order` sets for the pool `target`. Returns `None` if `order` lacks that
/// target or sets another kind of state for it.
#[must_use]
pub(crate) fn desired_slot_count(order: &PlantOrder, target: &TargetId) -> Option<u32> {
    use quorate_documents::plan::DesiredState;
    let desired = order.desired.iter().find(|desired| desired.target == *target)?;
    if let DesiredState::Slots { slots } = desired.state { Some(slots) } else { None }
}
