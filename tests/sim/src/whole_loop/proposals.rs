//! A run with proposers, approving operators, timed stops, and calendars across a daylight-saving change.
//!
//! It uses the same replicas, telemetry and agent as the other runs, but has its own scenario and invariants.
//! Invariant: equal seeds have equal traces.

mod checker;
mod parties;
mod scenario;

use self::{checker::ProposalChecker, parties::Parties, scenario::ProposalScenario};
use super::{
    agent::FleetAgentModel,
    cluster::LoopCluster,
    engine::{DAG_COUNT, EngineControls, INITIAL_SLOTS, SimulatedEngine},
    manual_changes,
    network::TelemetryNetwork,
    summary::LoopOutcome,
    target::SimulatedTarget,
    time::{RUN_DURATION, Seconds},
};
use quorate_cycle::DriverOutput;
use quorate_knowledge::log::change::FoldChange;

struct ProposalWorld<'a> {
    scenario: &'a ProposalScenario,
    engine: SimulatedEngine,
    network: TelemetryNetwork,
    cluster: LoopCluster,
    agent: FleetAgentModel,
    targets: Vec<SimulatedTarget>,
    parties: Parties,
    checker: ProposalChecker<'a>,
    /// The number of blocks that were checked.
    height: u64,
}

pub(super) fn run(seed: u64, trace: Option<&mut dyn FnMut(&str)>) -> LoopOutcome {
    let scenario = &ProposalScenario::draw(seed);
    let base = &scenario.base;
    let cluster = LoopCluster::with_genesis(&scenario.base, &scenario.genesis());
    let mut world = ProposalWorld {
        scenario,
        engine: SimulatedEngine::new(base, 0),
        network: TelemetryNetwork::new(base),
        agent: FleetAgentModel::new(base, &cluster),
        cluster,
        targets: (0..base.watches.len()).map(|index| SimulatedTarget::new(base, index)).collect(),
        parties: Parties::new(seed),
        checker: ProposalChecker::new(scenario),
        height: 0,
    };
    let mut tracer = Tracer(trace);
    tracer.line(0, || format!("run with proposals: {scenario:?}"));
    let violation = (0..RUN_DURATION)
        .find_map(|now| world.step(&mut tracer, now).err().map(|why| format!("at {now} s: {why}")));
    LoopOutcome { seed, violation, counts: world.checker.counts }
}

struct Tracer<'t>(Option<&'t mut dyn FnMut(&str)>);

impl Tracer<'_> {
    fn line(&mut self, now: Seconds, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.0 {
            trace(&format!("{now:>3} s  {}", line()));
        }
    }
}

impl ProposalWorld<'_> {
    fn step(&mut self, tracer: &mut Tracer<'_>, now: Seconds) -> Result<(), String> {
        let base = &self.scenario.base;
        manual_changes::step(base, &mut self.targets, now);
        self.cluster.replicas.iter_mut().for_each(|replica| replica.apply_faults(base, now));
        let controls = EngineControls { slots: INITIAL_SLOTS, quiet: [false; DAG_COUNT] };
        self.engine.step(&base.incidents, controls, now);
        self.network.export(base, 0, &mut self.engine, now);
        self.network.deliver(base, &mut self.cluster.replicas, now);
        let outputs = self.cluster.step(base, now);
        self.parties.record_commits(&self.cluster, now);
        for (replica, output) in outputs {
            self.check_output(replica, &output, tracer, now)?;
        }
        let changes = self.agent.step(base, &mut self.targets, &mut self.cluster, now);
        let log = &self.parties.log;
        self.checker.check_targets(log, &self.targets, &self.cluster, now)?;
        for change in changes {
            let target = &self.targets[change.watch];
            let what = format!("the agent changed {} from {} to {}", target.id, change.before, target.state);
            tracer.line(now, || what.clone());
            self.checker.check_change(log, target, change, now).map_err(|why| format!("{what} {why}"))?;
        }
        let known = log.len();
        self.parties.step(self.scenario, &self.targets, &mut self.cluster, now);
        for request in &self.parties.log[known..] {
            tracer.line(now, || {
                format!("{:?} signs {:.12}: {}", request.signer, request.id.to_string(), request.action)
            });
        }
        Ok(())
    }

    fn check_output(
        &mut self,
        replica: usize,
        output: &DriverOutput,
        tracer: &mut Tracer<'_>,
        now: Seconds,
    ) -> Result<(), String> {
        if let DriverOutput::Alarm(alarm) = output {
            return Err(format!("r{replica} raised an alarm: {alarm:?}"));
        } else if let DriverOutput::Decided(decided) = output {
            self.checker.record_cycle(decided, now);
        } else if let DriverOutput::Folded(folded) = output
            && folded.block.height().number() > self.height
        {
            self.height = folded.block.height().number();
            for change in &folded.changes {
                if let FoldChange::Target { target, fact } = change {
                    tracer.line(now, || format!("{target}: {fact:?}"));
                } else if let FoldChange::ReceiptLogged { receipt, .. } = change {
                    tracer.line(now, || format!("receipt for {}: {:?}", receipt.target, receipt.outcome));
                } else if matches!(
                    change,
                    FoldChange::OperatorRequestRefused { .. }
                        | FoldChange::PlanRefused { .. }
                        | FoldChange::ReceiptRefused { .. }
                ) {
                    tracer.line(now, || format!("{change:?}"));
                }
                self.checker.check_verdict(&self.parties.log, change, now)?;
            }
        }
        Ok(())
    }
}
