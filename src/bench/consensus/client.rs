//! The benchmark client, which keeps a fixed number of commands in flight and measures the latency of each.
//!
//! It runs in a replica's process and submits up to one batch of commands at a time. Invariant: a command's
//! latency runs from just before its submission until the client sees its commit.

use std::{collections::VecDeque, time::Duration};
use tokio::{sync::mpsc, time::Instant};

use super::protocol::ClientLoad;
use crate::{Quantiles, quantiles::Durations, random::BenchRng};
use quorate_consensus::{Command, Payload, limits::BATCH_BYTES};
use quorate_consensus_io::task::ConsensusRequest;

/// The size of a command's header, which holds its sequence number.
const COMMAND_HEADER_BYTES: usize = 8;

pub(super) struct BenchClient {
    load: ClientLoad,
    requests: mpsc::Sender<ConsensusRequest>,
    random: BenchRng,
    next: u64,
    /// The submission time of each uncommitted command, sorted by sequence number.
    in_flight: VecDeque<(u64, Instant)>,
    measured: Durations,
    started_at: Instant,
    measuring: bool,
}

/// The benchmark phase that the client has just entered: the start or the end of the measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientPhase {
    Measuring,
    Measured(Quantiles),
}

/// The error returned when the consensus task has exited.
#[derive(Debug)]
pub(super) struct TaskExitedError;

impl BenchClient {
    pub(super) fn new(load: ClientLoad, requests: mpsc::Sender<ConsensusRequest>) -> Self {
        Self {
            load,
            requests,
            random: BenchRng::new(0),
            next: 0,
            in_flight: VecDeque::new(),
            measured: Durations::default(),
            started_at: Instant::now(),
            measuring: false,
        }
    }

    /// Submits commands until the configured number are in flight.
    pub(super) async fn top_up_commands(&mut self) -> Result<(), TaskExitedError> {
        // A command that is larger than a batch is sent alone.
        let commands_per_batch = (BATCH_BYTES / self.load.command_bytes).max(1);
        while self.in_flight.len() < self.load.outstanding {
            let missing = self.load.outstanding - self.in_flight.len();
            let commands = self.generate_commands(commands_per_batch.min(missing));
            // Each command has a number, under which its submission time is kept until it commits.
            let numbers = self.next..self.next + commands.len() as u64;
            let now = Instant::now();
            self.next = numbers.end;
            self.in_flight.extend(numbers.map(|number| (number, now)));
            self.requests.send(ConsensusRequest::SubmitAll(commands)).await.map_err(|_| TaskExitedError)?;
        }
        Ok(())
    }

    /// Generates the next `count` commands, each of a sequence number and random bytes.
    fn generate_commands(&mut self, count: usize) -> Vec<Command> {
        let size = self.load.command_bytes.saturating_sub(COMMAND_HEADER_BYTES);
        let bodies = self.random.next_bytes(count * size);
        let parts = (self.next..)
            .zip(0..count)
            .map(|(number, at)| (number.to_le_bytes(), &bodies[at * size..][..size]));
        Command::new_batch(&Vec::from_iter(parts)).expect("the load's commands are far below the limit")
    }

    /// Records the latency of the commands in a committed block.
    pub(super) fn on_commit(&mut self, payload: &Payload) {
        let now = Instant::now();
        for command in payload.commands() {
            // This client stores each command's number in the command's header, `head`.
            let Ok(number) = command.head().try_into().map(u64::from_le_bytes) else { continue };
            let Some(submitted_at) = self.remove_in_flight(number) else { continue };
            // Commits during the warm-up are not measured.
            if self.measuring {
                self.measured.add(now - submitted_at);
            }
        }
    }

    /// Removes a command from the in-flight queue and returns its submission time. It is usually the oldest
    /// entry.
    fn remove_in_flight(&mut self, number: u64) -> Option<Instant> {
        let oldest = self.in_flight.pop_front_if(|(oldest, _)| *oldest == number);
        let taken = oldest.or_else(|| {
            let index = self.in_flight.binary_search_by_key(&number, |(number, _)| *number).ok()?;
            self.in_flight.remove(index)
        });
        taken.map(|(_, handed_over)| handed_over)
    }

    /// Returns the time at which [`Self::advance_phase`] must be called.
    pub(super) fn phase_deadline(&self) -> Instant {
        let warm_up = Duration::from_millis(self.load.warm_up_ms);
        let measure = Duration::from_millis(if self.measuring { self.load.measure_ms } else { 0 });
        self.started_at + warm_up + measure
    }

    /// Ends the warm-up and starts the measurement. If the measurement is already running, finishes it
    /// instead.
    pub(super) fn advance_phase(&mut self) -> ClientPhase {
        if self.measuring {
            return ClientPhase::Measured(std::mem::take(&mut self.measured).quantiles());
        }
        self.measuring = true;
        ClientPhase::Measuring
    }
}
