//! What the control task is given at its start, and which of its steps gets what.
//!
//! It starts nothing. Invariant: a step holds only the handles that it needs itself.

use std::{path::PathBuf, sync::Arc};
use tokio::sync::{mpsc, watch};

use super::{
    Control, endorsements::Endorsements, events::Events, feed::Served, oversight::Oversight, store::Store,
    windows::Windows,
};
use crate::{
    consensus::{
        task::{ConsensusRequest, ConsensusStatus, Event},
        transport::LinkSender,
    },
    cycle::Cycle,
    execute::feed::Feed,
    knowledge::conduct::Trouble,
    monitor::task::MonitorHandle,
    process::{clock, telemetry::CycleTracer},
    replica::{
        api::Submissions, board::Board, event::ReplicaEvent, gate::Gate, metrics::Metrics, outside::Outside,
        published::Published, status::StatusSnapshot, storing::StoreEnds, tracing_cycle::CycleTimes,
    },
    types::{Committee, Height, KeyId, PublicKey, ReplicaIndex},
};

/// All that the task is given.
pub(in crate::replica) struct Surroundings {
    pub(in crate::replica) committee: Arc<Committee>,
    pub(in crate::replica) me: ReplicaIndex,
    pub(in crate::replica) requests: mpsc::Sender<ConsensusRequest>,
    pub(in crate::replica) events: mpsc::Receiver<Event>,
    pub(in crate::replica) consensus: watch::Receiver<ConsensusStatus>,
    pub(in crate::replica) links: LinkSender,
    pub(in crate::replica) monitor: MonitorHandle,
    pub(in crate::replica) submissions: Submissions,
    pub(in crate::replica) store: Option<StoreEnds>,
    /// How many blocks the database may lag before plans are withheld.
    pub(in crate::replica) store_lag_max: u64,
    pub(in crate::replica) feed: watch::Sender<Arc<Feed>>,
    pub(in crate::replica) published: Published,
    pub(in crate::replica) status: watch::Sender<StatusSnapshot>,
    pub(in crate::replica) metrics: Arc<Metrics>,
    pub(in crate::replica) tracer: CycleTracer,
    pub(in crate::replica) outside: Outside,
    pub(in crate::replica) trouble: watch::Sender<Option<Trouble>>,
    /// Where the journal lies.
    pub(in crate::replica) folder: PathBuf,
    pub(in crate::replica) told: mpsc::Sender<ReplicaEvent>,
    pub(in crate::replica) stop: watch::Receiver<bool>,
}

/// What the task listens to.
pub(super) struct Inputs {
    pub(super) consensus: mpsc::Receiver<Event>,
    pub(super) submissions: Submissions,
    pub(super) stop: watch::Receiver<bool>,
}

impl Surroundings {
    /// Gives each step what it is about, and the task what it listens to.
    pub(super) fn hand_out(self, cycle: Cycle, feed: Feed) -> (Control, Inputs) {
        let Self { committee, me, requests, events, consensus, links, monitor, submissions, .. } = self;
        let Self { store, feed: served, published, status, metrics, tracer, outside, told, stop, .. } = self;
        let genesis = cycle.state().genesis();
        let (parameters, tolerance) = (genesis.parameters, genesis.parameters.clock_tolerance(genesis.rules));
        let key = committee.key(me).map_or(KeyId::ZERO, PublicKey::id);
        let first = status.borrow().clone();
        let control = Control {
            me,
            gate: Gate::new(committee.size().quorum(), tolerance, self.store_lag_max),
            windows: Windows::new(monitor, parameters, clock::wall_clock()),
            endorsements: Endorsements(requests),
            published,
            feed: Served::new(feed, served),
            times: CycleTimes::new(committee.cluster(), parameters.window, tracer),
            metrics,
            board: Board::new(first, parameters, key),
            status,
            events: Events::new(me, committee, parameters.window, told),
            store: Store(store),
            oversight: Oversight::new(me, self.trouble, self.folder, clock::wall_clock()),
            consensus,
            links,
            outside,
            replaying: false,
            ended: None,
            installed: Height::ZERO,
            cycle,
        };
        (control, Inputs { consensus: events, submissions, stop })
    }
}
