//! Delivers requests from exporters to relays and replicas, injects the faults that delay or lose them, and
//! records each outcome.

use std::collections::BTreeSet;

use super::{
    engine::{Engine, WORKERS},
    exporter::{Exporter, gauge, series, source},
    fault::{Fault, FaultKind},
    ledger::{Export, ExportId, Ledger},
    relay::Relay,
    replica::Replica,
    scenario::{RELAYS, Scenario},
    time::{Seconds, WINDOW, wall, window_end},
};
use quorate_monitor::{Batch, Client};
use quorate_types::SourceId;

/// The time after its window's end within which a request must arrive to count at every replica: the grace
/// period minus the clock tolerance.
pub(super) const IN_TIME: Seconds = 4;

/// A telemetry request.
#[derive(Debug)]
pub(super) struct Request {
    /// The request's position in the ledger, or `None` if it is not from an engine.
    pub(super) id: Option<ExportId>,
    pub(super) client: Client,
    /// The sources that the request's token permits, if it has a token.
    pub(super) token: Option<BTreeSet<SourceId>>,
    /// The decoded body, or `None` if the body cannot be decoded.
    pub(super) batch: Option<Batch>,
}

#[derive(Debug)]
pub(super) struct Network {
    exporters: Vec<[Exporter; WORKERS]>,
    /// Requests with their arrival times and the relays to which they go.
    in_flight: Vec<(Seconds, Option<usize>, Request)>,
    relays: Vec<Relay>,
    pub(super) ledger: Ledger,
}

impl Network {
    pub(super) fn new(scenario: &Scenario) -> Self {
        // The engines start before the replicas, so a counter's first sample is only a baseline.
        let exporters =
            |engine| std::array::from_fn(|worker| Exporter::start(scenario, engine, worker, wall(0, -900)));
        let is_used = |relay: &usize| scenario.engines.iter().any(|engine| engine.relay == Some(*relay));
        Self {
            exporters: (0..scenario.engines.len()).map(exporters).collect(),
            in_flight: Vec::new(),
            relays: (0..RELAYS)
                .filter(is_used)
                .map(|relay| Relay::new(relay, scenario.clocks.len()))
                .collect(),
            ledger: Ledger(vec![Vec::new(); scenario.engines.len()]),
        }
    }

    /// Sends the measurements of an engine's workers whose exports are due.
    pub(super) fn export(&mut self, scenario: &Scenario, index: usize, engine: &mut Engine, now: Seconds) {
        let settings = &scenario.engines[index];
        if let [.., before, newest] = engine.history[..] {
            if newest.is_dead {
                return;
            }
            if before.is_dead {
                self.exporters[index] =
                    std::array::from_fn(|worker| Exporter::start(scenario, index, worker, wall(now, -1)));
            }
        }
        for worker in (0..WORKERS).filter(|worker| now % settings.interval == settings.phases[*worker]) {
            let truth = std::mem::take(&mut engine.measurements[worker]);
            let affects = |fault: &&Fault| fault.engine == index && fault.affects(worker);
            let faults: Vec<&Fault> = scenario.active(now).filter(affects).collect();
            let find = |kind| faults.iter().find(|fault| fault.kind == kind);
            let batch = self.exporters[index][worker].export(&truth, &faults, now);
            let request = Request {
                id: Some(ExportId { engine: index, export: self.ledger.0[index].len() }),
                client: Client::Direct(source(index).to_string()),
                token: settings.has_token.then(|| [source(index)].into()),
                batch: find(FaultKind::UnreadableBodies).is_none().then_some(batch),
            };
            let arrival = now + settings.latency + find(FaultKind::Delay).map_or(0, |fault| fault.amount);
            let is_lost = find(FaultKind::Unreachable).is_some();
            if !is_lost {
                self.in_flight.push((arrival, scenario.relay_of(index, now), request));
            }
            let is_hidden = is_lost || arrival >= window_end(now) + IN_TIME;
            let false_time = find(FaultKind::FastClock).map(|fault| now + fault.amount);
            let export = Export {
                worker,
                at: now,
                truth,
                is_hidden,
                false_time,
                arrived: None,
                accepted_by: BTreeSet::new(),
            };
            self.ledger.0[index].push(export);
        }
    }

    /// Delivers the requests and heartbeats of this second.
    pub(super) fn deliver(&mut self, scenario: &Scenario, replicas: &mut [Replica], now: Seconds) {
        for fault in scenario.active(now).filter(|fault| fault.kind == FaultKind::NoisyNeighbour) {
            if (now - fault.during.start).is_multiple_of(WINDOW / 2) {
                let request = neighbour(now == fault.during.start, now);
                self.in_flight.push((now, scenario.relay_of(fault.engine, now), request));
            }
        }
        self.relays.iter_mut().for_each(|relay| relay.follow_faults(scenario, now));
        for (_, via, request) in self.in_flight.extract_if(.., |(arrival, ..)| *arrival <= now) {
            let id = request.id;
            let has_arrived =
                if let Some(relay) = self.relays.iter_mut().find(|relay| Some(relay.index) == via) {
                    relay.receive(request, now)
                } else {
                    for replica in replicas.iter_mut().filter(|replica| replica.is_addressed(scenario, now)) {
                        replica.receive(&request.client, request.token.as_ref(), &request, &mut self.ledger);
                    }
                    true
                };
            if let Some(id) = id.filter(|_| has_arrived) {
                self.ledger.export(id).arrived = Some(now);
            }
        }
        for relay in &mut self.relays {
            relay.forward(scenario, replicas, &mut self.ledger, now);
        }
        self.forget_relays(scenario, replicas, now);
    }

    /// Simulates an operator deregistering a dead relay. Requests that are still sent to it then no longer
    /// count as lost.
    fn forget_relays(&mut self, scenario: &Scenario, replicas: &mut [Replica], now: Seconds) {
        for relay in &self.relays {
            let is_forgotten =
                |fault: &&Fault| fault.kind == FaultKind::RelayForgotten && fault.is_handled(now);
            let Some(fault) = scenario.relay_faults(relay.index, now).find(is_forgotten) else { continue };
            if !fault.is_handled(now - 1) {
                replicas.iter_mut().for_each(|replica| replica.forget_relay(&relay.name));
            }
            for (engine, exports) in self.ledger.0.iter_mut().enumerate() {
                // The windows of these exports are still open.
                let recent = exports.iter_mut().rev().take_while(|export| export.at + 2 * WINDOW > now);
                for export in
                    recent.filter(|export| scenario.relay_of(engine, export.at) == Some(relay.index))
                {
                    export.is_hidden = true;
                }
            }
        }
    }
}

/// Returns a request from an unrelated client that uses a separate source.
fn neighbour(is_readable: bool, now: Seconds) -> Request {
    let mut batch = Batch::default();
    let source = SourceId::new("neighbour").expect("a valid name");
    batch.push(&series(&source, "queue", ("worker", "0".to_owned())), gauge(1, wall(now, 0)));
    Request {
        id: None,
        client: Client::Direct(source.to_string()),
        token: None,
        batch: is_readable.then_some(batch),
    }
}
