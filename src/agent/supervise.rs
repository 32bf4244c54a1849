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
    let common = Arc::clone(follower.context());
    let end = || common.halt.send_modify(|halt| halt.is_shutting_down = true);
    let mut work = Box::pin(async {
        let mut workers = Workers::new();
        let mut ended = tokio::select! {
            biased;
            ended = run_workers(&common, &mut workers, workers_for) => ended,
            ended = run_head_follower(&mut follower) => ended,
            ended = refresh_rosters(&common) => ended,
            never = report_states(&common) => never,
        };
        // In a single-target agent, the worker emits this event.
        if common.scope == AgentScope::Many
            && let Some(proof) = common.equivocation_proof()
        {
            ended = ended.and(common.emit_contradiction(&proof).await);
        }
        if ended.is_err() {
            end();
        }
        while let Some(joined) = workers.join_next().await {
            ended = ended.and(unwrap_join_result(joined).map(drop));
        }
        ended
    });
    tokio::select! {
        biased;
        () = stop => {
            end();
            match work.await {
                // A caller that requested the shutdown may already have dropped the event receiver.
                Ok(()) | Err(AgentError::Unheard) => {}
                Err(error) => return Err(error),
            }
        }
        ended = &mut work => ended?,
    }
    match common.equivocation_proof() {
        Some(proof) => Err(AgentError::Equivocation {
            contradiction: proof.digest(),
            folder: common.paths.dir().to_owned(),
        }),
        None => Ok(()),
    }
}

async fn run_head_follower(follower: &mut HeadFollower) -> Result<(), AgentError> {
    loop {
        follower.run_round().await?;
    }
}

/// Starts workers until the agent halts or one of them fails.
async fn run_workers<A: Actuator + 'static>(
    common: &AgentContext,
    workers: &mut Workers,
    mut workers_for: impl FnMut(Vec<TargetId>) -> Result<NewWorkers<A>, AgentError>,
) -> Result<(), AgentError> {
    let mut rounds = common.view.subscribe();
    let mut ended = Vec::new();
    loop {
        let revision = rounds.borrow().revision;
        let (new, events) = workers_for(std::mem::take(&mut ended))?;
        for TargetEvent { event, target } in events {
            common.emit(target.as_ref(), event).await?;
        }
        for worker in new {
            workers.spawn(worker.run());
        }
        tokio::select! {
            biased;
            () = common.wait_for_halt(AgentHaltState::is_halted) => return Ok(()),
            Some(joined) = workers.join_next() => ended.push(unwrap_join_result(joined)?),
            _ = rounds.wait_for(|view| view.revision != revision) => {}
        }
        while let Some(joined) = workers.try_join_next() {
            ended.push(unwrap_join_result(joined)?);
        }
    }
}

fn unwrap_join_result(
    joined: Result<Result<TargetId, AgentError>, JoinError>,
) -> Result<TargetId, AgentError> {
    joined.expect("workers are not aborted, and do not panic")
}
