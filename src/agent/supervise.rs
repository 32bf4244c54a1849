//! Runs an agent's follower and workers, and ends them in order.
//!
//! Invariant: it returns only when every worker has, so a change that has begun is finished first.

use std::sync::Arc;

use tokio::task::{JoinError, JoinSet};

use crate::{
    actuator::Actuator,
    common::{Halt, Scope},
    error::AgentError,
    event::TargetEvent,
    follow::Follower,
    worker::Worker,
};
use quorate_types::TargetId;

/// Workers to start, and what there is to tell of them.
pub(crate) type NewWorkers<A> = (Vec<Box<Worker<A>>>, Vec<TargetEvent>);

type Workers = JoinSet<Result<(), AgentError>>;

/// `workers_for` is called at the start and after each round, with the targets that heads name for the first time.
pub(crate) async fn supervise<A: Actuator + 'static>(
    mut follower: Follower,
    workers_for: impl FnMut(Vec<TargetId>) -> NewWorkers<A>,
    stop: impl Future<Output = ()>,
) -> Result<(), AgentError> {
    let common = Arc::clone(follower.common());
    let end = || common.halt.send_modify(|halt| halt.is_ending = true);
    let mut work = Box::pin(async {
        let mut workers = Workers::new();
        let mut ended = follow(&mut follower, &mut workers, workers_for).await;
        if let Some(proof) = common.contradiction().filter(|_| common.scope == Scope::Many) {
            ended = ended.and(common.tell_contradiction(&proof).await);
        }
        if ended.is_err() {
            end();
        }
        while let Some(joined) = workers.join_next().await {
            ended = ended.and(outcome(joined));
        }
        ended
    });
    tokio::select! {
        biased;
        () = stop => {
            end();
            match work.await {
                // Whoever asks for the end need not listen any longer.
                Ok(()) | Err(AgentError::Unheard) => {}
                Err(error) => return Err(error),
            }
        }
        ended = &mut work => ended?,
    }
    common.contradiction().map_or(Ok(()), |proof| {
        Err(AgentError::Equivocation {
            contradiction: proof.digest(),
            folder: common.paths.folder().to_owned(),
        })
    })
}

/// Round after round, until the agent halts or a part of it fails.
async fn follow<A: Actuator + 'static>(
    follower: &mut Follower,
    workers: &mut Workers,
    mut workers_for: impl FnMut(Vec<TargetId>) -> NewWorkers<A>,
) -> Result<(), AgentError> {
    let common = Arc::clone(follower.common());
    loop {
        let (new, events) = workers_for(follower.take_new_targets());
        for TargetEvent { event, target } in events {
            common.tell(target.as_ref(), event).await?;
        }
        for worker in new {
            workers.spawn(worker.run());
        }
        tokio::select! {
            biased;
            () = common.until(Halt::holds) => return Ok(()),
            Some(joined) = workers.join_next() => return outcome(joined),
            round = follower.round() => round?,
        }
    }
}

fn outcome(joined: Result<Result<(), AgentError>, JoinError>) -> Result<(), AgentError> {
    joined.expect("workers are not aborted, and do not panic")
}
