//! Sending the receipts that wait. Invariant: a receipt leaves the outbox only when f + 1 replicas have taken it.

use std::time::Duration;

use tokio::time::Instant;

use super::Worker;
use crate::{actuator::Actuator, common::REST, error::AgentError, event::Event};

/// A thousand targets whose key is not bound then cost a replica a hundred requests a second.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// A pause that doubles with each failure.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    pause: Duration,
    until: Option<Instant>,
}

impl Backoff {
    /// When to try again.
    pub(super) fn fail(&mut self) -> Instant {
        self.pause = (self.pause * 2).clamp(REST, LONGEST_PAUSE);
        *self.until.insert(Instant::now() + self.pause)
    }
}

impl<A: Actuator> Worker<A> {
    /// Sends what waits, oldest first, until replicas take no more.
    pub(super) async fn send_receipts(&mut self) -> Result<(), AgentError> {
        if let Some(until) = self.sending.until.filter(|until| *until > Instant::now()) {
            self.retry_by(until);
            return Ok(());
        }
        while let Some(receipt) = self.state.outbox().first() {
            let round = tokio::select! {
                () = self.common.until(|halt| halt.is_ending) => return Ok(()),
                round = self.common.replicas.send_receipt(receipt) => round,
            };
            let (replicas, needed) = (round.answered, self.common.replicas.needed());
            if replicas < needed {
                // Where no replica was asked, their own pauses set the pace.
                let was_sent = replicas > 0 || !round.faults.is_empty();
                let at = if was_sent { self.sending.fail() } else { Instant::now() + REST };
                self.retry_by(at);
                let error = round.faults.into_iter().next().map_or_else(String::new, |(_, fault)| fault.why);
                if !std::mem::replace(&mut self.told.receipt_delayed, true) {
                    self.tell(Event::ReceiptDelayed { replicas, needed, error }).await?;
                }
                return Ok(());
            }
            (self.told.receipt_delayed, self.sending) = (false, Backoff::default());
            self.state.receipt_accepted();
            self.save().await?;
            self.tell(Event::ReceiptSent { replicas }).await?;
        }
        Ok(())
    }
}
