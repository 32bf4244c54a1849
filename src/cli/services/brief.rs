//! Shortens the output of the replica and the agent under `quorate up`, where they share one terminal.
//!
//! Invariant: only human-readable lines are left out. JSON output has every event.

use std::{env, path::Path, time::Duration};

use crate::output::{CliOutput, OutputFormat};
use quorate_agent::{AgentEvent, ResponseFaultKind};
use quorate_replica::ReplicaEvent;
use quorate_runtime::lifecycle::EXIT_WITH_PARENT_ENV;
use quorate_team::TeamDirectory;

/// `quorate up` starts the agent and the replica together. They normally connect within this time.
const STARTUP_TIME: Duration = Duration::from_secs(30);

/// Returns whether to leave out routine events. That holds if `quorate up` has started this process with the
/// file `config`, for a person who has not asked for more with a log filter.
pub(super) fn is_wanted(config: Option<&Path>, output: CliOutput) -> bool {
    let is_supervised = env::var_os(EXIT_WITH_PARENT_ENV).is_some();
    let has_log_filter = env::var_os("QUORATE_LOG_FILTER").is_some();
    // `quorate dev` also supervises its processes, but their files are not in a team's directory.
    let is_of_team =
        config.and_then(Path::parent).is_some_and(|directory| TeamDirectory::find(Some(directory)).is_ok());
    output.format() == OutputFormat::Human && is_supervised && is_of_team && !has_log_filter
}

/// Returns whether a replica repeats this event in normal operation. A policy's finding repeats in every
/// window while it lasts, and `quorate status` lists it.
pub(super) const fn is_routine_for_replica(event: &ReplicaEvent) -> bool {
    matches!(
        event,
        ReplicaEvent::WindowFinal { confirmed: true, .. }
            | ReplicaEvent::Found { policy: Some(_), .. }
            | ReplicaEvent::Checkpoint { .. }
    )
}

/// Returns whether this event only shows that an agent waits for its replica to start. That is routine only
/// while the agent's `uptime` is below [`STARTUP_TIME`].
pub(super) fn is_routine_for_agent(event: &AgentEvent, uptime: Duration) -> bool {
    let is_about_waiting = matches!(
        event,
        AgentEvent::Serving { targets: 0, others: 0, .. }
            | AgentEvent::Answers { .. }
            | AgentEvent::ReplicaFault { kind: ResponseFaultKind::Unreachable, .. }
            | AgentEvent::Idle { .. }
    );
    is_about_waiting && uptime < STARTUP_TIME
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{AgentEvent, ResponseFaultKind, STARTUP_TIME, is_routine_for_agent};

    #[test]
    fn only_an_unreachable_replica_at_the_start_is_routine() {
        let fault =
            |kind| AgentEvent::ReplicaFault { replica: "r0".to_owned(), kind, count: 1, why: String::new() };
        assert!(is_routine_for_agent(&fault(ResponseFaultKind::Unreachable), Duration::ZERO));
        assert!(!is_routine_for_agent(&fault(ResponseFaultKind::Unreachable), STARTUP_TIME));
        assert!(!is_routine_for_agent(&fault(ResponseFaultKind::Malformed), Duration::ZERO));
    }
}
