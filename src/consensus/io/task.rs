//! [I/O] The task that runs a replica's consensus. It owns the core, the journal and the links to peers.
//!
//! The task executes the core's outputs in order and makes no protocol decisions. Invariant: when the core or
//! the application asks for a record to be durable, the record is synced before any later output leaves the
//! replica. Records that are written together share one sync.

mod backlog;
mod checkpoints;
mod frame;
mod housekeeping;
mod inbound;
mod injected_faults;
mod interface;
mod outputs;
mod overflow;
mod requests;
mod startup;
mod state;

use std::time::Duration;
use tokio::{sync::mpsc, time::Instant};

use crate::transport::{LinkInbox, LinkSender};
use quorate_consensus::{Input, journal::JournalError};
use quorate_disk::Disk;

use frame::is_priority_frame;
pub use frame::{PeerPayload, decode_batch};
pub use injected_faults::InjectedFaults;
pub use interface::{
    ConsensusEvent, ConsensusHandles, ConsensusRequest, ConsensusStatus, TaskChannels, channels,
};
pub use startup::{OpenedConsensus, StartError, init_journal, open, serve_past_epoch_reads};
use state::ConsensusTask;

/// The maximum number of inputs processed in one iteration of the event loop. The outputs of an iteration are
/// executed together, with one journal sync.
const MAX_INPUTS_PER_ITERATION: usize = 256;

/// The interval at which the task checks the links and publishes its status.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum time that one iteration of the event loop spends on inputs before it executes the outputs. The
/// delay is too short for a peer to notice.
const MAX_ITERATION_TIME: Duration = Duration::from_millis(5);

/// Runs consensus until all request senders are dropped or the journal fails.
///
/// # Errors
/// Returns [`JournalError`] if the journal can no longer be written. The process must then exit.
pub async fn run(
    opened: OpenedConsensus,
    links: LinkSender,
    inbox: LinkInbox,
    ends: TaskChannels,
) -> Result<(), JournalError> {
    run_boxed(opened, links, inbox, ends).await
}

/// Boxes the future so that it is compiled here, fully optimised, and not in the crate that awaits it.
fn run_boxed(
    opened: OpenedConsensus,
    links: LinkSender,
    inbox: LinkInbox,
    ends: TaskChannels,
) -> std::pin::Pin<Box<dyn Future<Output = Result<(), JournalError>> + Send>> {
    Box::pin(event_loop(opened, links, inbox, ends))
}

/// Waits for an input, handles it and any others that are ready, and then executes their outputs together, so
/// that they share one journal sync. Returns `Ok` once a channel closes.
async fn event_loop(
    opened: OpenedConsensus,
    links: LinkSender,
    mut inbox: LinkInbox,
    channels: TaskChannels,
) -> Result<(), JournalError> {
    let TaskChannels { mut requests, events, status } = channels;
    inbox.set_priority_filter(is_priority_frame);
    inbox.set_batch_decoder(decode_batch);
    let mut task = ConsensusTask::new(opened, links, events.clone());
    task.flush_outputs()?;
    let mut housekeeping = tokio::time::interval(HOUSEKEEPING_INTERVAL);
    housekeeping.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let timer = task.next_timer();
        // CONS-L1: while the application is behind, peer messages wait. Timers wait too, or this replica
        // would blame its peers for its own delay.
        tokio::select! {
            inbound = inbox.recv(), if !task.is_application_behind() => match inbound {
                Some(inbound) => task.receive(inbound),
                None => return Ok(()),
            },
            request = requests.recv() => match request {
                Some(request) => task.serve_batch(request, &mut requests)?,
                None => return Ok(()),
            },
            () = tokio::time::sleep_until(timer), if !task.is_application_behind() => {
                task.pass_local_input_to_core(Input::Timer);
            }
            _ = housekeeping.tick() => task.run_housekeeping(&status),
            // The application has capacity for one of the events that are waiting for it.
            permit = events.reserve(), if !task.backlog.is_empty() => match (permit, task.backlog.pop()) {
                (Ok(permit), Some(event)) => permit.send(event),
                (Ok(_), None) => {}
                (Err(_), _) => return Ok(()),
            },
        }
        task.throttle_invalid_sender(&mut inbox);
        handle_ready_inputs(&mut task, &mut inbox, &mut requests)?;
        if !task.is_application_behind() {
            // This comes after the inputs, which may contain the batches that proposals are waiting for.
            task.batches.handle_timer(task.now());
            task.handle_batch_outputs();
        }
        task.flush_outputs()?;
    }
}

/// Handles the peer messages and application requests that are ready, without waiting for more. It stops at a
/// limit on their number and on time, because the outputs are sent only afterwards.
fn handle_ready_inputs<D: Disk>(
    task: &mut ConsensusTask<D>,
    inbox: &mut LinkInbox,
    requests: &mut mpsc::Receiver<ConsensusRequest>,
) -> Result<(), JournalError> {
    let iteration_start = Instant::now();
    for _ in 0..MAX_INPUTS_PER_ITERATION {
        // Alternate between peer messages and application requests, so that neither starves the other.
        let inbound = if task.is_application_behind() { None } else { inbox.try_recv() };
        let request = requests.try_recv().ok();
        let is_idle = inbound.is_none() && request.is_none();
        if let Some(inbound) = inbound {
            task.receive(inbound);
            task.throttle_invalid_sender(inbox);
        }
        if let Some(request) = request {
            task.serve_batch(request, requests)?;
            task.throttle_invalid_sender(inbox);
        }
        if is_idle || iteration_start.elapsed() >= MAX_ITERATION_TIME {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
