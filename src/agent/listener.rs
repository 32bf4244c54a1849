//! The channel that receives an agent's events. Invariant: no event is dropped, so a stalled receiver blocks
//! the agent.

use tokio::sync::mpsc;

use crate::{
    error::AgentError,
    event::{Event, TargetEvent},
};
use quorate_types::TargetId;

#[derive(Debug)]
pub(crate) enum Listener {
    /// The channel of a single-target agent, whose events do not include the target.
    Plain(mpsc::Sender<Event>),
    ByTarget(mpsc::Sender<TargetEvent>),
}

impl Listener {
    pub(crate) async fn tell(&self, target: Option<&TargetId>, event: Event) -> Result<(), AgentError> {
        let is_heard = match self {
            Self::Plain(events) => events.send(event).await.is_ok(),
            Self::ByTarget(events) => {
                events.send(TargetEvent { event, target: target.cloned() }).await.is_ok()
            }
        };
        if is_heard { Ok(()) } else { Err(AgentError::Unheard) }
    }
}
