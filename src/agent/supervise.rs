//! Runs an agent's tasks and workers, and shuts them down gracefully.
//!
//! Invariant: the supervisor returns only after every worker has exited, so a change in progress is finished
//! first.

use std::sync::Arc;

use tokio::task::{JoinError, JoinSet};

use crate::{
    actuator::Actuator,
    context::{AgentContext, AgentHaltState, AgentScope},
    error::AgentError,
    event::TargetEvent,
    follow::HeadFollower,
    reporter::report_states,
    roster::refresh_rosters,
    worker::TargetWorker,
};
use quorate_types::TargetId;

/// The worker tasks to start, and the events to emit about which targets are served.
pub(crate) type NewWorkers<A> = (Vec<Box<TargetWorker<A>>>, Vec<TargetEvent>);

/// The running worker tasks. Each returns its target when it exits.
type Workers = JoinSet<Result<TargetId, AgentError>>;

/// Runs the agent until `stop` completes or a fatal error occurs. `workers_for` is called at startup,
/// whenever the targets or their owners or agent keys change, and whenever workers exit. It receives the
/// targets of the exited workers.
pub(crate) async fn supervise<A: Actuator + 'static>(
    mut follower: HeadFollower,
    workers_for: impl FnMut(Vec<TargetId>) -> Result<NewWorkers<A>, AgentError>,
    stop: impl Future<Output = ()>,
) -> Result<(), AgentError> {
    let context = Arc::clone(follower.context());
    let mut work = Box::pin(run_to_completion(&context, &mut follower, workers_for));

    tokio::select! {
        biased;
        () = stop => {
            start_shutdown(&context);
            match work.await {
                // A caller that requested the shutdown may already have dropped the event receiver.
                Ok(()) | Err(AgentError::Unheard) => {}
                Err(error) => return Err(error),
            }
        }
        result = &mut work => result?,
    }
    match context.equivocation_proof() {
        Some(proof) => Err(AgentError::Equivocation {
            contradiction: proof.digest(),
            folder: context.paths.dir().to_owned(),
        }),
        None => Ok(()),
    }
}

/// Runs the workers and the background tasks until one of the tasks ends, and then waits for all workers to exit.
/// Returns the first error.
async fn run_to_completion<A: Actuator + 'static>(
    context: &Arc<AgentContext>,
    follower: &mut HeadFollower,
    workers_for: impl FnMut(Vec<TargetId>) -> Result<NewWorkers<A>, AgentError>,
) -> Result<(), AgentError> {
    let mut workers = Workers::new();
    let mut result = tokio::select! {
        biased;
        result = run_workers(context, &mut workers, workers_for) => result,
        result = run_head_follower(follower) => result,
        result = refresh_rosters(context) => result,
        never = report_states(context) => never,
    };
    // A fleet agent reports contradictory heads here, once for all targets. A single-target agent's worker does
    // so itself.
    if context.scope == AgentScope::Many
        && let Some(proof) = context.equivocation_proof()
    {
        result = result.and(context.emit_contradiction(&proof).await);
    }
    if result.is_err() {
        start_shutdown(context);
    }
    // Wait for every worker, so that changes in progress are finished.
    while let Some(joined) = workers.join_next().await {
        result = result.and(unwrap_join_result(joined).map(drop));
    }
    result
}

fn start_shutdown(context: &AgentContext) {
    context.halt.send_modify(|halt| halt.is_shutting_down = true);
}

async fn run_head_follower(follower: &mut HeadFollower) -> Result<(), AgentError> {
    loop {
        follower.run_round().await?;
    }
}

/// Starts workers until the agent halts or one of them fails.
async fn run_workers<A: Actuator + 'static>(
    context: &AgentContext,
    workers: &mut Workers,
    mut workers_for: impl FnMut(Vec<TargetId>) -> Result<NewWorkers<A>, AgentError>,
) -> Result<(), AgentError> {
    let mut views = context.view.subscribe();
    let mut exited = Vec::new();
    loop {
        let revision = views.borrow().revision;
        let (new_workers, events) = workers_for(std::mem::take(&mut exited))?;
        for TargetEvent { event, target } in events {
            context.emit(target.as_ref(), event).await?;
        }
        for worker in new_workers {
            workers.spawn(worker.run());
        }
        // Wait until a worker exits, or the targets or their rosters change.
        tokio::select! {
            biased;
            () = context.wait_for_halt(AgentHaltState::is_halted) => return Ok(()),
            Some(joined) = workers.join_next() => exited.push(unwrap_join_result(joined)?),
            _ = views.wait_for(|view| view.revision != revision) => {}
        }
        // Handle all workers that have exited in one pass.
        while let Some(joined) = workers.try_join_next() {
            exited.push(unwrap_join_result(joined)?);
        }
    }
}

fn unwrap_join_result(
    joined: Result<Result<TargetId, AgentError>, JoinError>,
) -> Result<TargetId, AgentError> {
    joined.expect("workers are not aborted, and do not panic")
}
