//! The state shared by the routes `why`, `history`, `review`, `proposals`, `audit`, `windows`, `readings` and
//! `hazards`.

use axum::{Extension, Router, extract::FromRequestParts, http::request::Parts};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::ApiError;
use crate::observability::recent_history::RecentHistory;
use quorate_api::status::StatusSnapshot;
use quorate_config::ReplicaConfig;
use quorate_cycle::Cycle;
use quorate_explain::{DecisionRecorder, Explanation};
use quorate_ingest::lineage::SharedLineageState;
use quorate_runtime::causes::error_chain;
use quorate_store::{ArchiveReader, ConnectError};
use quorate_types::Height;

/// The number of questions that may wait for the control task. Further requests for `why` get status 503.
const QUESTION_QUEUE_CAPACITY: usize = 8;
/// The number of those slots that reads of proposals may use, so that a flood of them cannot keep `why` out.
const MAX_QUEUED_READS: usize = 2;

/// A request to the control task, which owns the replicated state.
pub(crate) enum Question {
    /// Explain these policies.
    Why { policies: Vec<String>, answer: oneshot::Sender<Vec<Explanation>> },
    /// Run a short function on the control cycle.
    Read(Box<ReadCycle>),
}

type ReadCycle = dyn FnOnce(&Cycle, &DecisionRecorder) + Send;

/// The data behind these routes.
#[derive(Clone, Debug)]
pub(crate) struct OnCallSources {
    pub(super) questions: mpsc::Sender<Question>,
    read_permits: Arc<Semaphore>,
    pub(super) recent: RecentHistory,
    pub(super) lineage: SharedLineageState,
    pub(super) status: watch::Receiver<StatusSnapshot>,
    /// A separate connection, so that a slow query here cannot keep plans from agents.
    pub(super) archive: Option<Arc<ArchiveReader>>,
}

impl OnCallSources {
    /// Creates the shared state. The returned receiver is for the control task, which answers the questions
    /// that need the control cycle's state.
    pub(crate) fn new(
        recent: RecentHistory,
        lineage: SharedLineageState,
        status: watch::Receiver<StatusSnapshot>,
        config: &ReplicaConfig,
    ) -> (Self, mpsc::Receiver<Question>) {
        let (questions, receiver) = mpsc::channel(QUESTION_QUEUE_CAPACITY);
        // The reader gets a function instead of the URL, so that it reads the current secret for each
        // connection.
        let archive =
            config.database.clone().map(|url| Arc::new(ArchiveReader::new(move || url.reveal_current())));
        let sources = Self {
            questions,
            read_permits: Arc::new(Semaphore::new(MAX_QUEUED_READS)),
            recent,
            lineage,
            status,
            archive,
        };
        (sources, receiver)
    }

    /// Runs `read` on the control task and returns its result. Callers wait in order, so none can starve
    /// another.
    pub(super) async fn read_cycle<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Cycle, &DecisionRecorder) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let (answer, answered) = oneshot::channel();
        // The permits limit the queue slots that reads can take, so that some remain free for `why`.
        let permit = Arc::clone(&self.read_permits).acquire_owned().await.map_err(|_| ApiError::Stopping)?;
        let question = Question::Read(Box::new(move |cycle, recorder| {
            // Sending fails only if the client has disconnected. The permit is released after the read.
            drop((answer.send(read(cycle, recorder)), permit));
        }));
        self.questions.send(question).await.map_err(|_| ApiError::Stopping)?;
        answered.await.map_err(|_| ApiError::Stopping)
    }

    /// Returns the main reading of each policy as text.
    pub(super) async fn current_readings(&self) -> Result<BTreeMap<String, String>, ApiError> {
        self.read_cycle(|_, recorder| recorder.current_readings()).await
    }

    /// Returns the database, or an error stating that `purpose` needs one.
    pub(super) fn require_archive(&self, purpose: &str) -> Result<&ArchiveReader, ApiError> {
        let missing = || ApiError::NotFound(format!("this replica has no database, which {purpose} needs"));
        self.archive.as_deref().ok_or_else(missing)
    }
}

/// Lets the on-call routes of `router` parse requests without a running replica. They have no database, no
/// history and no control task.
#[doc(hidden)]
pub fn with_empty_on_call_sources(router: Router, status: watch::Receiver<StatusSnapshot>) -> Router {
    let (questions, _) = mpsc::channel(1);
    router.layer(Extension(OnCallSources {
        questions,
        read_permits: Arc::new(Semaphore::new(MAX_QUEUED_READS)),
        recent: RecentHistory::default(),
        lineage: SharedLineageState::default(),
        status,
        archive: None,
    }))
}

impl<S: Sync> FromRequestParts<S> for OnCallSources {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let Extension(sources) =
            Extension::from_request_parts(parts, &()).await.map_err(|_| ApiError::Stopping)?;
        Ok(sources)
    }
}

impl From<ConnectError> for ApiError {
    fn from(error: ConnectError) -> Self {
        Self::Unavailable(format!("cannot read this replica's database: {}", error_chain(&error)))
    }
}

/// Parses a cursor of the form `HEIGHT.NUMBER`.
pub(super) fn parse_cursor(cursor: &str) -> Result<(Height, u32), ApiError> {
    let parsed = cursor
        .split_once('.')
        .and_then(|(height, number)| Some((Height::new(height.parse().ok()?), number.parse().ok()?)));
    parsed.ok_or_else(|| {
        ApiError::BadRequest(format!("{cursor:?} is not a cursor; use `next` from the previous page"))
    })
}
