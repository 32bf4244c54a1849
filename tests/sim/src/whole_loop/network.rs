//! Delivers requests from exporters to relays and replicas, injects the faults that delay or lose them, and
//! records each outcome.

use std::collections::BTreeSet;

use super::{
    engine::SimulatedEngine,
    exporter::{WorkerExporter, gauge, series, source},
    fault::{LoopFault, LoopFaultKind},
    ledger::{ExportId, ExportRecord, Ledger},
    relay::SimulatedRelay,
    replica::LoopReplica,
    scenario::{LoopScenario, RELAY_COUNT},
    time::{Seconds, WINDOW, wall_time, window_end},
};
use quorate_monitor::{Batch, RequestOrigin};
use quorate_types::SourceId;

/// The deadline, after the end of its window, by which a request must arrive to count at every replica. It is
/// the grace period minus the clock tolerance.
pub(super) const ARRIVAL_DEADLINE: Seconds = 4;

/// A telemetry request.
#[derive(Debug)]
pub(super) struct TelemetryRequest {
    /// The request's position in the simulator's record of all exports, or `None` if it is not from an
    /// engine.
    pub(super) id: Option<ExportId>,
    pub(super) client: RequestOrigin,
    /// The sources that the request's token permits, if it has a token.
    pub(super) token: Option<BTreeSet<SourceId>>,
    /// The decoded body, or `None` if the body cannot be decoded.
    pub(super) batch: Option<Batch>,
}

#[derive(Debug)]
pub(super) struct TelemetryNetwork {
    /// For each engine, the exporter of each process.
    exporters: Vec<Vec<WorkerExporter>>,
    /// The requests in flight, each with its arrival time and the index of its relay, if it is sent to one.
    in_flight: Vec<(Seconds, Option<usize>, TelemetryRequest)>,
    relays: Vec<SimulatedRelay>,
    pub(super) ledger: Ledger,
}

impl TelemetryNetwork {
    pub(super) fn new(scenario: &LoopScenario) -> Self {
        let ledger = Ledger::new(scenario);
        let exporters = |engine: usize| {
            let processes = ledger.processes[engine].iter();
            processes.map(|process| WorkerExporter::start(scenario, engine, process)).collect()
        };
        let is_used = |relay: &usize| scenario.engines.iter().any(|engine| engine.relay == Some(*relay));
        Self {
            exporters: (0..scenario.engines.len()).map(exporters).collect(),
            in_flight: Vec::new(),
            relays: (0..RELAY_COUNT)
                .filter(is_used)
                .map(|relay| SimulatedRelay::new(relay, scenario))
                .collect(),
            ledger,
        }
    }

    /// Sends the measurements of an engine's processes whose exports are due, and the end markers of those that ended.
    pub(super) fn export(
        &mut self,
        scenario: &LoopScenario,
        index: usize,
        engine: &mut SimulatedEngine,
        now: Seconds,
    ) {
        let settings = &scenario.engines[index];
        for (position, process) in self.ledger.processes[index].iter().enumerate() {
            let is_export = process.exports.binary_search(&now).is_ok();
            if !is_export && process.end_marker != Some(now) {
                continue;
            }
            let truth = std::mem::take(&mut engine.measurements[position]);
            let affects = |fault: &&LoopFault| fault.engine == index && fault.affects_worker(process.worker);
            let faults: Vec<&LoopFault> = scenario.active_faults(now).filter(affects).collect();
            let find = |kind| faults.iter().find(|fault| fault.kind == kind);
            let exporter = &mut self.exporters[index][position];
            let batch =
                if is_export { exporter.export(&truth, &faults, now) } else { exporter.end_markers(now) };
            let exports = &mut self.ledger.exports[index];
            let request = TelemetryRequest {
                id: is_export.then_some(ExportId { engine: index, export: exports.len() }),
                client: RequestOrigin::Direct(source(index).to_string()),
                token: settings.has_token.then(|| [source(index)].into()),
                batch: find(LoopFaultKind::UnreadableBodies).is_none().then_some(batch),
            };
            let arrival = now + settings.latency + find(LoopFaultKind::Delay).map_or(0, |fault| fault.amount);
            let is_lost = find(LoopFaultKind::Unreachable).is_some();
            if !is_lost {
                self.in_flight.push((arrival, scenario.relay_of(index, now), request));
            }
            exports.extend(is_export.then(|| ExportRecord {
                process: position,
                at: now,
                truth,
                is_hidden: is_lost || arrival >= window_end(now) + ARRIVAL_DEADLINE,
                false_time: find(LoopFaultKind::FastClock).map(|fault| now + fault.amount),
                arrived: None,
                accepted_by: BTreeSet::new(),
            }));
        }
    }

    /// Delivers the telemetry requests and relay heartbeats that are due in the simulated second `now`.
    pub(super) fn deliver(&mut self, scenario: &LoopScenario, replicas: &mut [LoopReplica], now: Seconds) {
        for fault in scenario.active_faults(now).filter(|fault| fault.kind == LoopFaultKind::NoisyNeighbour) {
            if (now - fault.during.start).is_multiple_of(WINDOW / 2) {
                let request = unrelated_client_request(now == fault.during.start, now);
                self.in_flight.push((now, scenario.relay_of(fault.engine, now), request));
            }
        }
        self.relays.iter_mut().for_each(|relay| relay.apply_faults(scenario, now));
        for (_, via, request) in self.in_flight.extract_if(.., |(arrival, ..)| *arrival <= now) {
            let id = request.id;
            let has_arrived =
                if let Some(relay) = self.relays.iter_mut().find(|relay| Some(relay.index) == via) {
                    relay.receive(request, now)
                } else {
                    for replica in
                        replicas.iter_mut().filter(|replica| replica.is_reachable_by_clients(scenario, now))
                    {
                        replica.receive(&request.client, request.token.as_ref(), &request, &mut self.ledger);
                    }
                    true
                };
            if let Some(id) = id.filter(|_| has_arrived) {
                self.ledger.export_mut(id).arrived = Some(now);
            }
        }
        for relay in &mut self.relays {
            relay.forward(scenario, replicas, &mut self.ledger, now);
        }
        self.deregister_dead_relays(scenario, replicas, now);
    }

    /// Simulates an operator deregistering a dead relay. Requests that are still sent to it then no longer
    /// count as lost.
    fn deregister_dead_relays(
        &mut self,
        scenario: &LoopScenario,
        replicas: &mut [LoopReplica],
        now: Seconds,
    ) {
        for relay in &self.relays {
            let is_forgotten = |fault: &&LoopFault| {
                fault.kind == LoopFaultKind::RelayForgotten && fault.has_operator_reacted(now)
            };
            let Some(fault) = scenario.relay_faults(relay.index, now).find(is_forgotten) else { continue };
            if !fault.has_operator_reacted(now - 1) {
                replicas.iter_mut().for_each(|replica| replica.deregister_relay(&relay.name));
            }
            for (engine, exports) in self.ledger.exports.iter_mut().enumerate() {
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
fn unrelated_client_request(is_readable: bool, now: Seconds) -> TelemetryRequest {
    let mut batch = Batch::default();
    let source = SourceId::new("neighbour").expect("a valid name");
    batch.push(&series(&source, "queue", ("worker", "0".to_owned())), gauge(1, wall_time(now, 0)));
    TelemetryRequest {
        id: None,
        client: RequestOrigin::Direct(source.to_string()),
        token: None,
        batch: is_readable.then_some(batch),
    }
}
