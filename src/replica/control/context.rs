//! The channels and handles that the control task receives at startup, and their distribution to its
//! components.
//!
//! This module starts no tasks. Invariant: each component holds only the handles that it needs.

use std::{path::PathBuf, sync::Arc};
use tokio::sync::{mpsc, watch};

use super::{
    ControlTask, endorsements::ConsensusRequestSender, events::ReplicaEventEmitter, feed::FeedPublisher,
    on_call::OnCallRecorder, oversight::DrillAndHealthTracker, problems::ProblemHandle, store::StoreHandle,
    windows::WindowCloser,
};
use crate::{
    api::{Question, SubmissionReceiver},
    control::publisher::StatePublisher,
    observability::{
        event::ReplicaEvent, metrics::Metrics, recent_history::RecentHistory, tracing_cycle::CycleTimes,
    },
    status::{builder::ReplicaStatusBuilder, external::ExternalState},
    storing::StoreChannels,
};
use quorate_api::status::StatusSnapshot;
use quorate_consensus_io::{
    task::{ConsensusEvent, ConsensusRequest, ConsensusStatus},
    transport::LinkSender,
};
use quorate_cycle::CycleDriver;
use quorate_execute::feed::Feed;
use quorate_ingest::task::MonitorHandle;
use quorate_knowledge::conduct::DrillFault;
use quorate_runtime::{clock, telemetry::CycleTracer};
use quorate_types::{Committee, KeyId, PublicKey, ReplicaIndex};

/// The channels, handles and settings that the control task starts with.
pub(crate) struct ControlContext {
    pub(crate) committee: Arc<Committee>,
    pub(crate) me: ReplicaIndex,
    pub(crate) requests: mpsc::Sender<ConsensusRequest>,
    pub(crate) events: mpsc::Receiver<ConsensusEvent>,
    pub(crate) consensus: watch::Receiver<ConsensusStatus>,
    pub(crate) links: LinkSender,
    pub(crate) monitor: MonitorHandle,
    pub(crate) submissions: SubmissionReceiver,
    pub(crate) questions: mpsc::Receiver<Question>,
    pub(crate) recent: RecentHistory,
    pub(crate) problems: ProblemHandle,
    pub(crate) store: Option<StoreChannels>,
    /// The number of blocks by which the database may lag before the replica stops signing plans.
    pub(crate) store_lag_max: u64,
    pub(crate) feed: watch::Sender<Arc<Feed>>,
    pub(crate) published: StatePublisher,
    pub(crate) status: watch::Sender<StatusSnapshot>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) tracer: CycleTracer,
    pub(crate) outside: ExternalState,
    pub(crate) injected_fault: watch::Sender<Option<DrillFault>>,
    pub(crate) data_dir: PathBuf,
    pub(crate) event_sender: mpsc::Sender<ReplicaEvent>,
    pub(crate) stop: watch::Receiver<bool>,
}

pub(super) struct ControlInputs {
    pub(super) consensus: mpsc::Receiver<ConsensusEvent>,
    pub(super) submissions: SubmissionReceiver,
    pub(super) questions: mpsc::Receiver<Question>,
    pub(super) stop: watch::Receiver<bool>,
}

impl ControlContext {
    /// Builds the control task and its input channels, giving each component the handles that it needs.
    pub(super) fn into_control(self, driver: CycleDriver, feed: Feed) -> (ControlTask, ControlInputs) {
        let Self {
            committee,
            me,
            requests,
            events,
            consensus,
            links,
            monitor,
            submissions,
            store,
            feed: feed_sender,
            published,
            status,
            metrics,
            tracer,
            outside,
            event_sender,
            stop,
            ..
        } = self;
        let parameters = driver.cycle().state().genesis().parameters;
        let key = committee.key(me).map_or(KeyId::ZERO, PublicKey::id);
        let initial_status = status.borrow().clone();
        let control = ControlTask {
            me,
            windows: WindowCloser::new(monitor),
            endorsements: ConsensusRequestSender(requests),
            published,
            feed: FeedPublisher::new(feed, feed_sender),
            times: CycleTimes::new(committee.cluster(), parameters.window, tracer),
            metrics,
            status_builder: ReplicaStatusBuilder::new(initial_status, parameters, key),
            status,
            events: ReplicaEventEmitter::new(me, committee, parameters.window, event_sender),
            store: StoreHandle(store),
            on_call: OnCallRecorder::new(driver.cycle(), self.recent, self.problems, outside.agents.clone()),
            latest_time: clock::steady_clock(),
            oversight: DrillAndHealthTracker::new(
                me,
                self.injected_fault,
                self.data_dir,
                clock::steady_clock(),
            ),
            consensus,
            links,
            outside,
            driver,
        };
        (control, ControlInputs { consensus: events, submissions, questions: self.questions, stop })
    }
}
