//! The channels and handles that the control task receives at startup, and their distribution to its
//! components.
//!
//! This module starts no tasks. Invariant: each component holds only the handles that it needs.

use std::{path::PathBuf, sync::Arc};
use tokio::sync::{mpsc, watch};

use super::{
    Control, endorsements::Endorsements, events::Events, feed::Served, oversight::Oversight, store::Store,
    windows::Windows,
};
use crate::{
    api::Submissions, board::Board, event::ReplicaEvent, gate::Gate, metrics::Metrics, outside::Outside,
    published::Published, storing::StoreEnds, tracing_cycle::CycleTimes,
};
use quorate_api::status::StatusSnapshot;
use quorate_consensus_io::{
    task::{ConsensusRequest, ConsensusStatus, Event},
    transport::LinkSender,
};
use quorate_cycle::Cycle;
use quorate_execute::feed::Feed;
use quorate_ingest::task::MonitorHandle;
use quorate_knowledge::conduct::Trouble;
use quorate_runtime::{clock, telemetry::CycleTracer};
use quorate_types::{Committee, Height, KeyId, PublicKey, ReplicaIndex};

/// The channels, handles and settings that the control task starts with.
pub(crate) struct Surroundings {
    pub(crate) committee: Arc<Committee>,
    pub(crate) me: ReplicaIndex,
    pub(crate) requests: mpsc::Sender<ConsensusRequest>,
    pub(crate) events: mpsc::Receiver<Event>,
    pub(crate) consensus: watch::Receiver<ConsensusStatus>,
    pub(crate) links: LinkSender,
    pub(crate) monitor: MonitorHandle,
    pub(crate) submissions: Submissions,
    pub(crate) store: Option<StoreEnds>,
    /// The number of blocks by which the database may lag before the replica stops signing plans.
    pub(crate) store_lag_max: u64,
    pub(crate) feed: watch::Sender<Arc<Feed>>,
    pub(crate) published: Published,
    pub(crate) status: watch::Sender<StatusSnapshot>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) tracer: CycleTracer,
    pub(crate) outside: Outside,
    pub(crate) trouble: watch::Sender<Option<Trouble>>,
    /// The directory that contains the journal.
    pub(crate) folder: PathBuf,
    pub(crate) told: mpsc::Sender<ReplicaEvent>,
    pub(crate) stop: watch::Receiver<bool>,
}

/// The channels that the control task receives from.
pub(super) struct Inputs {
    pub(super) consensus: mpsc::Receiver<Event>,
    pub(super) submissions: Submissions,
    pub(super) stop: watch::Receiver<bool>,
}

impl Surroundings {
    /// Builds the control task and its input channels, giving each component the handles that it needs.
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
