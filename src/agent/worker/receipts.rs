//! Sends the receipts in the outbox. Invariant: a receipt leaves the outbox only after f + 1 replicas have
//! committed it, because a replica loses its queued commands when it restarts or changes epoch.

use std::time::Duration;

use tokio::time::Instant;

use super::{TargetWorker, backoff::Backoff};
use crate::{
    actuator::Actuator, context::MIN_POLL_INTERVAL, error::AgentError, event::AgentEvent,
    pull::receipts::ReceiptRound,
};

/// The backoff from which a queued receipt is reported as delayed. The earlier attempts cover a change of leader.
const COMMIT_PATIENCE: Duration = Duration::from_secs(4);

impl<A: Actuator> TargetWorker<A> {
    /// Schedules another attempt for a receipt that fewer than `needed` replicas have committed. Emits one
    /// event if too few have received it, or if they have kept it queued for too long.
    async fn schedule_receipt_retry(&mut self, round: ReceiptRound, needed: usize) -> Result<(), AgentError> {
        let received = round.settled + round.queued;
        let was_sent = received > 0 || round.fault.is_some();
        let retry_at = if was_sent {
            self.receipt_backoff.record_failure()
        } else {
            // Every replica's circuit breaker was open. The breakers limit the rate, so the backoff does not grow.
            Instant::now() + MIN_POLL_INTERVAL
        };
        self.schedule_retry(retry_at);

        let error = if received < needed {
            round.fault.map_or_else(String::new, |fault| fault.why)
        } else if self.receipt_backoff.delay >= COMMIT_PATIENCE {
            "it is queued, but the replicas have not committed it".to_owned()
        } else {
            return Ok(()); // A short wait for the commit is normal.
        };
        if !self.last_emitted.receipt_delayed {
            self.last_emitted.receipt_delayed = true;
            self.emit(AgentEvent::ReceiptDelayed { replicas: round.settled, needed, error }).await?;
        }
        Ok(())
    }

    /// Sends the receipts in the outbox, oldest first, until it is empty or one is not committed yet.
    pub(super) async fn send_receipts(&mut self) -> Result<(), AgentError> {
        if let Some(until) = self.receipt_backoff.until.filter(|until| *until > Instant::now()) {
            self.schedule_retry(until);
            return Ok(());
        }
        while let Some(receipt) = self.state.outbox().first() {
            let round = tokio::select! {
                () = self.context.wait_for_halt(|halt| halt.is_shutting_down) => return Ok(()),
                round = self.context.replicas.send_receipt(receipt) => round,
            };
            let replicas = round.settled;
            let needed = self.context.replicas.required_responses();
            if replicas < needed {
                return self.schedule_receipt_retry(round, needed).await;
            }

            self.last_emitted.receipt_delayed = false;
            self.receipt_backoff = Backoff::default();
            self.state.remove_accepted_receipt();
            self.save().await?;
            self.emit(AgentEvent::ReceiptSent { replicas }).await?;
        }
        Ok(())
    }
}
