//! The backtest loop. It advances virtual time in steps and alternates between the plant and the committee
//! (rules BACKTEST-L1, BACKTEST-L5 and BACKTEST-L7).
//!
//! It does no I/O and starts no process; a [`Plant`] is a single function. Invariant: the committee never
//! receives a sample before the end of the step in which it was measured.

use std::collections::BTreeMap;

use crate::{
    agent::Agent,
    committee::{Committee, News},
    keys::{Keys, OWNER, agent_key},
    protocol::{Account, Desired, Order, PlantAnswer, Span, VERSION},
};
use quorate_cycle::Decided;
use quorate_documents::{
    genesis::{Genesis, GenesisError},
    plan::Plan,
    root::RootError,
};
use quorate_knowledge::log::change::Change;
use quorate_types::{CommitteeSizeError, Digest, Millis, Shard, TargetId, UnixMillis, WindowIndex};

/// The initial virtual time. It is rounded down to the start of a window.
const BEGIN: UnixMillis = UnixMillis::new(1_800_000_000_000);

/// The longest interval between two polls by an idle agent.
const PULL: Millis = Millis::new(500);

/// The system that a backtest controls: the built-in queue or an external process.
pub trait Plant {
    /// Advances to the order's time under the previous orders, then applies this order.
    ///
    /// # Errors
    /// Returns [`PlantFailure`] if the plant cannot continue, which ends the backtest.
    fn step(&mut self, order: &Order, span: Span) -> Result<PlantAnswer, PlantFailure>;
}

/// The reason why a plant cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PlantFailure(pub String);

/// The settings of a backtest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The number of replicas.
    pub replicas: usize,
    /// The virtual time between two orders.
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
    /// The step does not divide the window length evenly.
    #[error("a step of {step} does not divide the window of {window}: samples would straddle windows")]
    Step {
        /// The length of a step.
        step: Millis,
        /// The length of a window.
        window: Millis,
    },
    /// The grace period is zero, so a window would be reported before its last samples arrive.
    #[error(
        "the cycle's `grace` is zero, so a window would be reported before the plant's last samples \
         arrive; set it to at least 1ms"
    )]
    NoGrace,
}

/// An event that is passed to the observer of a backtest.
#[derive(Debug)]
pub enum Event<'a> {
    /// A control cycle ran at this time since the start.
    Decided(Millis, &'a Decided),
    /// A plan was logged at this time since the start.
    Logged(Millis, &'a Plan),
    /// The plant answered at this time since the start.
    Answered(Millis, &'a PlantAnswer),
}

/// The reason why a backtest ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The plant reported that it is done.
    Done,
    /// The time limit was reached.
    TimeOver,
    /// The plant failed.
    Failed(PlantFailure),
}

/// The result of a backtest.
#[derive(Clone, Debug, PartialEq)]
pub struct Finished {
    /// The reason why the backtest ended.
    pub ended: Ended,
    /// The time from the start to the plant's last answer.
    pub after: Millis,
    /// The plant's last answer, or `None` if it never answered.
    pub last: Option<PlantAnswer>,
    /// The latest cost and service level that the plant reported.
    pub account: Option<Account>,
    /// The states that the agents had set when the backtest ended.
    pub desired: Vec<Desired>,
    /// The number of logged plans.
    pub plans: u64,
    /// A digest of the whole run: every order, answer and logged plan, and the final state root.
    pub digest: Digest,
}

/// Runs a backtest to its end.
///
/// # Errors
/// Returns [`SettingsError`] if the backtest cannot start. A plant failure is not an error; the result
/// reports it as the reason for the end.
pub fn run(
    genesis: &Genesis,
    settings: Settings,
    plant: &mut impl Plant,
    watch: &mut dyn FnMut(Event<'_>),
) -> Result<Finished, SettingsError> {
    let window = genesis.parameters.window;
    let step = settings.step;
    if step == Millis::ZERO || !window.as_millis().is_multiple_of(step.as_millis()) {
        return Err(SettingsError::Step { step, window });
    }
    if genesis.parameters.grace == Millis::ZERO {
        return Err(SettingsError::NoGrace);
    }
    let mut world = World::new(&own(genesis), settings.replicas)?;
    let begin = world.begin;
    let (mut span, mut ended) = (Span { from: begin, now: begin }, Ended::TimeOver);
    let (mut last, mut account): (Option<PlantAnswer>, Option<Account>) = (None, None);
    while span.now.since(begin).plus(step) <= settings.at_most {
        span = Span { from: span.now, now: span.now.plus(step) };
        world.advance(span.now, watch);
        let order = Order { v: VERSION, now_ms: span.now, desired: world.desired() };
        let answer = match plant.step(&order, span) {
            Ok(answer) => answer,
            Err(failure) => {
                ended = Ended::Failed(failure);
                break;
            }
        };
        world.note(&order.to_line());
        world.note(&serde_json::to_vec(&answer).expect("an answer is valid JSON"));
        world.committee.ingest(&answer.batch(begin), span.now);
        watch(Event::Answered(span.now.since(begin), &answer));
        account = answer.account.or(account);
        let is_done = answer.done;
        last = Some(answer);
        if is_done {
            ended = Ended::Done;
            break;
        }
    }
    let root = world.committee.state_root();
    world.note(root.as_bytes());
    let after = last.as_ref().map_or(Millis::ZERO, |answer| answer.now_ms.since(begin));
    let desired = world.desired();
    Ok(Finished { ended, after, last, account, desired, plans: world.plans, digest: world.digest })
}

/// Returns the genesis with the backtest's agent keys and owner, because the real secret keys are not
/// available.
fn own(genesis: &Genesis) -> Genesis {
    let mut own = genesis.clone();
    for target in &mut own.targets {
        target.agent = agent_key(&target.id).public();
        OWNER.clone_into(&mut target.owner);
    }
    own
}

/// The committee and the agents of a running backtest.
struct World {
    begin: UnixMillis,
    committee: Committee,
    agents: Vec<Agent>,
    /// The scheduled polls, by time and by the shard whose agents poll.
    pulls: BTreeMap<(UnixMillis, Shard), ()>,
    plans: u64,
    digest: Digest,
}

impl World {
    fn new(genesis: &Genesis, replicas: usize) -> Result<Self, SettingsError> {
        let keys = Keys::new(replicas)?;
        let root = keys.root(genesis)?;
        let window = genesis.parameters.window;
        let begin = WindowIndex::containing(BEGIN, window).start(window);
        Ok(Self {
            begin,
            committee: Committee::new(genesis, &keys, &root, begin)?,
            agents: Agent::of_all(genesis, &root),
            pulls: BTreeMap::new(),
            plans: 0,
            digest: genesis.digest(),
        })
    }

    fn desired(&self) -> Vec<Desired> {
        let of_agent = |agent: &Agent| Desired { target: agent.target().clone(), state: agent.state() };
        self.agents.iter().map(of_agent).collect()
    }

    /// Runs all events that are due up to `until`, in time order.
    fn advance(&mut self, until: UnixMillis, watch: &mut dyn FnMut(Event<'_>)) {
        loop {
            let event = self.committee.next();
            let pull = self.pulls.first_key_value().map(|((at, shard), ())| (*at, *shard));
            match pull {
                Some((at, shard)) if at <= event && at <= until => {
                    self.pulls.remove(&(at, shard));
                    self.pull(at, shard);
                }
                Some(_) | None if event <= until => {
                    for news in self.committee.advance() {
                        self.take(&news, event, watch);
                    }
                }
                Some(_) | None => return,
            }
        }
    }

    fn pull(&mut self, now: UnixMillis, shard: Shard) {
        let since_begin = now.since(self.begin);
        let mut receipts = Vec::new();
        for agent in self.agents.iter_mut().filter(|agent| agent.shard() == shard) {
            receipts.extend(agent.pull(&self.committee.feeds(), since_begin, now));
        }
        for receipt in receipts {
            self.committee.submit(receipt, now);
        }
    }

    fn take(&mut self, news: &News, now: UnixMillis, watch: &mut dyn FnMut(Event<'_>)) {
        let since = now.since(self.begin);
        match news {
            News::Decided(decided) => watch(Event::Decided(since, decided)),
            News::Head(shard) => {
                self.pulls.insert((now.plus(PULL), *shard), ());
            }
            News::Changed(change) => {
                if let Change::PlanLogged(certified) = change.as_ref() {
                    self.plans += 1;
                    self.note(&certified.document().to_bytes());
                    watch(Event::Logged(since, certified.document()));
                }
            }
        }
    }

    /// Adds bytes to the digest of the run.
    fn note(&mut self, bytes: &[u8]) {
        self.digest = Digest::of_value(&(self.digest, bytes));
    }
}

/// Returns a pool's slot count in an order, or `None` if the order lacks the target or has a different kind
/// of state for it.
#[must_use]
pub(crate) fn slots_of(order: &Order, target: &TargetId) -> Option<u32> {
    use quorate_documents::plan::DesiredState;
    let desired = order.desired.iter().find(|desired| desired.target == *target)?;
    if let DesiredState::Slots { slots } = desired.state { Some(slots) } else { None }
}
