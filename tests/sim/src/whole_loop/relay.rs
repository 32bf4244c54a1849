//! A simulated relay: the production confirmation logic, with an in-memory queue in place of the on-disk one.

use std::{
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use super::{
    fault::{LoopFault, LoopFaultKind},
    ledger::Ledger,
    network::TelemetryRequest,
    replica::LoopReplica,
    scenario::LoopScenario,
    time::{Seconds, WINDOW, wall_time},
};
use quorate_monitor::{
    Origins, RequestOrigin,
    delivery::{DeliveryTracker, RelayedSources, SenderProgress},
};

/// The maximum number of bodies queued for one replica, for each of a run's workers. Beyond that, the oldest is dropped.
const QUEUED_BODIES_PER_WORKER: usize = 6;

/// The offset of the relay's clock, in seconds. Heartbeats contain only durations, so the offset must have no
/// effect.
const CLOCK_OFFSET_SECS: i64 = 3_600;

/// The client to which a queued body is attributed.
type Sender = Option<RequestOrigin>;

/// The relay's in-memory state, which is lost on restart.
#[derive(Debug)]
struct RelayProcess {
    carried: RelayedSources<Sender>,
    origins: Origins,
    /// For each replica, the delivery confirmation state and the number of dropped bodies per client.
    deliveries: Vec<(DeliveryTracker<Sender>, BTreeMap<Sender, u64>)>,
}

#[derive(Debug)]
pub(super) struct SimulatedRelay {
    pub(super) index: usize,
    pub(super) name: String,
    process: Option<RelayProcess>,
    saved_origins: Option<Vec<u8>>,
    /// The sequence number of the newest body.
    durable: u64,
    capacity: usize,
    /// For each replica, the bodies that it has not received yet, with their sequence numbers.
    queues: Vec<VecDeque<(u64, Rc<TelemetryRequest>)>>,
}

impl SimulatedRelay {
    pub(super) fn new(index: usize, scenario: &LoopScenario) -> Self {
        let workers: usize = scenario.engines.iter().map(|engine| engine.workers).sum();
        Self {
            index,
            name: format!("relay-{index}"),
            process: None,
            saved_origins: None,
            durable: 0,
            capacity: QUEUED_BODIES_PER_WORKER * workers,
            queues: vec![VecDeque::new(); scenario.clocks.len()],
        }
    }

    /// Stops or starts the relay's process according to the active faults.
    pub(super) fn apply_faults(&mut self, scenario: &LoopScenario, now: Seconds) {
        if scenario.relay_faults(self.index, now).any(|fault| fault.kind.stops_relay()) {
            self.process = None;
        } else if self.process.is_none() {
            self.process = Some(RelayProcess {
                carried: RelayedSources::default(),
                origins: self.saved_origins.as_deref().and_then(Origins::restore).unwrap_or_default(),
                deliveries: self
                    .queues
                    .iter()
                    .map(|_| (DeliveryTracker::new(wall_time(now, CLOCK_OFFSET_SECS)), BTreeMap::new()))
                    .collect(),
            });
        }
    }

    /// Queues or refuses a request, as the relay's ingest endpoint does. Returns whether the relay was up.
    pub(super) fn receive(&mut self, request: TelemetryRequest, now: Seconds) -> bool {
        let Some(RelayProcess { carried, origins, deliveries }) = &mut self.process else { return false };
        let now = wall_time(now, CLOCK_OFFSET_SECS);
        let Some(batch) = &request.batch else {
            carried.record_loss_for_sources(
                &origins.sources_of_client(&request.client),
                request.token.as_ref(),
                now,
            );
            return true;
        };
        let sender = Some(request.client.clone());
        carried.record_batch(batch, &sender, now);
        batch
            .sources_without_repeats()
            .for_each(|source| origins.record_client(&request.client, source, now));
        if origins.has_unsaved_changes() {
            self.saved_origins = Some(origins.save());
        }
        self.durable += 1;
        let request = Rc::new(request);
        for (queue, (_, dropped)) in self.queues.iter_mut().zip(deliveries) {
            dropped.entry(sender.clone()).or_default();
            queue.push_back((self.durable, Rc::clone(&request)));
            for (_, oldest) in queue.drain(..queue.len().saturating_sub(self.capacity)) {
                *dropped.entry(Some(oldest.client.clone())).or_default() += 1;
            }
        }
        true
    }

    /// Sends the queued bodies to each reachable replica, and a heartbeat twice per window.
    pub(super) fn forward(
        &mut self,
        scenario: &LoopScenario,
        replicas: &mut [LoopReplica],
        ledger: &mut Ledger,
        now: Seconds,
    ) {
        let Some(RelayProcess { carried, deliveries, .. }) = &mut self.process else { return };
        for (index, ((queue, (delivery, dropped)), replica)) in
            self.queues.iter_mut().zip(deliveries).zip(replicas).enumerate()
        {
            let is_cut = |fault: &LoopFault| {
                fault.kind == LoopFaultKind::RelayCut && scenario.is_among_affected(index, fault.amount)
            };
            if !replica.is_reachable_by_clients(scenario, now)
                || scenario.relay_faults(self.index, now).any(is_cut)
            {
                continue;
            }
            // A real relay sends only a few bodies at a time, so a backlog takes a while to drain.
            for (_, request) in queue.drain(..queue.len().min(self.capacity / 2)) {
                replica.receive(&RequestOrigin::Relay(self.name.clone()), None, &request, ledger);
            }
            if now.is_multiple_of(WINDOW / 2) {
                let mut next: BTreeMap<Sender, u64> =
                    dropped.keys().map(|it| (it.clone(), self.durable + 1)).collect();
                next.extend(
                    queue.iter().rev().map(|(number, request)| (Some(request.client.clone()), *number)),
                );
                let progress = next.into_iter().map(|(sender, next)| SenderProgress {
                    lost: dropped.get(&sender).copied().unwrap_or(0),
                    sender,
                    next,
                });
                let progress = progress.collect();
                replica.receive_heartbeat(&delivery.build_heartbeat(
                    &self.name,
                    wall_time(now, CLOCK_OFFSET_SECS),
                    self.durable,
                    progress,
                    carried,
                ));
            }
        }
    }
}
