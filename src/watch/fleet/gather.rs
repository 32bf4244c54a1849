//! Runs the reads of many pipelines, a few at a time.
//!
//! Invariant: once the engine has stopped answering, the remaining reads fail without being sent.

use futures_util::{StreamExt as _, stream};
use std::{cell::RefCell, iter, time::Duration};
use tokio::time::Instant;

use super::read_error::ReadError;
use quorate_engines::RequestError;

/// The number of requests in flight. Airflow's API server has 15 database connections, and also serves running tasks.
const CONCURRENCY: usize = 4;
/// The number of reads in a row that get no answer, after which the others are not tried. Each may take a minute.
const MAX_UNANSWERED_READS: usize = 2 * CONCURRENCY;

/// The time after which no further read starts. The reads in flight still finish.
#[derive(Clone, Copy, Debug)]
pub(super) enum Deadline {
    Never,
    At(Instant),
}

impl Deadline {
    pub(super) fn after(duration: Duration) -> Self {
        Self::At(Instant::now() + duration)
    }

    /// Yields `reads` until the deadline. [`gather`] takes each one only when it can start, so it then returns
    /// the results of a prefix.
    pub(super) fn limit<T>(self, mut reads: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
        iter::from_fn(move || match self {
            Self::At(deadline) if Instant::now() >= deadline => None,
            Self::At(_) | Self::Never => reads.next(),
        })
    }
}

/// Runs a few reads at a time, and returns their results in order. `on_done` receives
/// the number of finished reads.
pub(super) async fn gather<T>(
    reads: impl Iterator<Item = impl Future<Output = Result<T, RequestError>>>,
    on_done: impl Fn(usize),
) -> Vec<Result<T, ReadError>> {
    let unanswered_in_a_row: RefCell<Vec<ReadError>> = RefCell::default();
    let attempt = async |(index, read)| {
        // Once the list of unanswered reads has reached its limit, the engine counts as down. Fail with the
        // same error instead of waiting for another timeout.
        if let Some(error) = unanswered_in_a_row.borrow().get(MAX_UNANSWERED_READS - 1) {
            return (index, Err(error.clone()));
        }
        let result: Result<T, RequestError> = IntoFuture::into_future(read).await;
        match &result {
            Err(error) if error.is_unanswered() => {
                unanswered_in_a_row.borrow_mut().push(ReadError::new(error));
            }
            Ok(_) | Err(_) => unanswered_in_a_row.borrow_mut().clear(),
        }
        (index, result.map_err(|error| ReadError::new(&error)))
    };
    let mut running = stream::iter(reads.enumerate().map(attempt)).buffer_unordered(CONCURRENCY);
    let mut results = Vec::new();
    while let Some(result) = running.next().await {
        results.push(result);
        on_done(results.len());
    }
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
