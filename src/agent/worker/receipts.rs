//! Sends the receipts in the outbox. Invariant: a receipt leaves the outbox only after f + 1 replicas have
//! accepted it.

use std::time::Duration;

use tokio::time::Instant;

use super::Worker;
use crate::{actuator::Actuator, common::REST, error::AgentError, event::Event};

/// The maximum backoff. At this interval, 1,000 targets whose key is not bound cost a replica 100 requests
/// per second.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// An exponential backoff that doubles with each failure.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    pause: Duration,
    until: Option<Instant>,
}

impl Backoff {
    /// Records a failure and returns the time of the next attempt.
    pub(super) fn fail(&mut self) -> Instant {
        self.pause = (self.pause * 2).clamp(REST, LONGEST_PAUSE);
        *self.until.insert(Instant::now() + self.pause)
    }
}

impl<A: Actuator> Worker<A> {
    /// Sends the receipts in the outbox, oldest first, until it is empty or too few replicas accept one.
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
                // If every replica's circuit breaker was open, nothing was sent. The breakers already limit
                // the rate, so do not increase the backoff.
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
