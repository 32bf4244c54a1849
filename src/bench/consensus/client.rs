//! The client: keeps a number of commands under way and takes the time of each.
//!
//! It lives in a replica's process and hands over as many commands as it has, up to a batch at once. Invariant: a command's
//! time runs from before it is handed over to its commit being seen here.

use std::{collections::VecDeque, time::Duration};
use tokio::{sync::mpsc, time::Instant};

use super::protocol::Load;
use crate::{Quantiles, quantiles::Durations, random::Random};
use quorate_consensus::{Command, Payload, limits::BATCH_BYTES};
use quorate_consensus_io::task::ConsensusRequest;

/// A command's head is its number.
const HEAD_BYTES: usize = 8;

pub(super) struct Client {
    load: Load,
    requests: mpsc::Sender<ConsensusRequest>,
    random: Random,
    next: u64,
    /// By number.
    under_way: VecDeque<(u64, Instant)>,
    measured: Durations,
    began: Instant,
    measuring: bool,
}

/// What the client came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Measuring,
    Measured(Quantiles),
}

/// The consensus task has ended.
#[derive(Debug)]
pub(super) struct TaskEnded;

impl Client {
    pub(super) fn new(load: Load, requests: mpsc::Sender<ConsensusRequest>) -> Self {
        Self {
            load,
            requests,
            random: Random::new(0),
            next: 0,
            under_way: VecDeque::new(),
            measured: Durations::default(),
            began: Instant::now(),
            measuring: false,
        }
    }

    /// Hands commands over until enough are under way.
    pub(super) async fn refill(&mut self) -> Result<(), TaskEnded> {
        let most = (BATCH_BYTES / self.load.command_bytes).max(1);
        while self.under_way.len() < self.load.outstanding {
            let commands = self.commands(most.min(self.load.outstanding - self.under_way.len()));
            let (numbers, now) = (self.next..self.next + commands.len() as u64, Instant::now());
            self.next = numbers.end;
            self.under_way.extend(numbers.map(|number| (number, now)));
            self.requests.send(ConsensusRequest::SubmitAll(commands)).await.map_err(|_| TaskEnded)?;
        }
        Ok(())
    }

    /// The next so many.
    fn commands(&mut self, count: usize) -> Vec<Command> {
        let size = self.load.command_bytes.saturating_sub(HEAD_BYTES);
        let bodies = self.random.bytes(count * size);
        let parts = (self.next..)
            .zip(0..count)
            .map(|(number, at)| (number.to_le_bytes(), &bodies[at * size..][..size]));
        Command::many(&Vec::from_iter(parts)).expect("the load's commands are far below the limit")
    }

    /// Sees a committed block.
    pub(super) fn committed(&mut self, payload: &Payload) {
        let now = Instant::now();
        for command in payload.commands() {
            let number = command.head().try_into().map(u64::from_le_bytes);
            let handed_over = number.ok().and_then(|number| self.take(number));
            if let Some(handed_over) = handed_over
                && self.measuring
            {
                self.measured.add(now - handed_over);
            }
        }
    }

    /// When a command was handed over, which is no longer under way. Mostly it is the oldest.
    fn take(&mut self, number: u64) -> Option<Instant> {
        let oldest = self.under_way.pop_front_if(|(oldest, _)| *oldest == number);
        let taken = oldest.or_else(|| {
            let place = self.under_way.binary_search_by_key(&number, |(number, _)| *number).ok()?;
            self.under_way.remove(place)
        });
        taken.map(|(_, handed_over)| handed_over)
    }

    /// When [`Self::turn`] is due.
    pub(super) fn due(&self) -> Instant {
        let warm_up = Duration::from_millis(self.load.warm_up_ms);
        let measure = Duration::from_millis(if self.measuring { self.load.measure_ms } else { 0 });
        self.began + warm_up + measure
    }

    /// Begins or ends measuring.
    pub(super) fn turn(&mut self) -> Phase {
        if self.measuring {
            return Phase::Measured(std::mem::take(&mut self.measured).quantiles());
        }
        self.measuring = true;
        Phase::Measuring
    }
}
