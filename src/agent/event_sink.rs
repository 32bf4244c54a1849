//! The channel that receives an agent's events. Invariant: no event is dropped, so a stalled receiver blocks
//! the agent.

use tokio::sync::mpsc;

use crate::{
    error::AgentError,
    event::{AgentEvent, TargetEvent},
};
use quorate_types::TargetId;

#[derive(Debug)]
pub(crate) enum AgentEventSink {
    /// The channel of a single-target agent, whose events do not include the target.
    Plain(mpsc::Sender<AgentEvent>),
    ByTarget(mpsc::Sender<TargetEvent>),
}

impl AgentEventSink {
    pub(crate) async fn emit(&self, target: Option<&TargetId>, event: AgentEvent) -> Result<(), AgentError> {
        let is_received = match self {
            Self::Plain(events) => events.send(event).await.is_ok(),
            Self::ByTarget(events) => {
                events.send(TargetEvent { event, target: target.cloned() }).await.is_ok()
            }
        };
        if is_received { Ok(()) } else { Err(AgentError::Unheard) }
    }
}
