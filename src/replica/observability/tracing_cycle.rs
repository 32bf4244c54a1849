//! Records the timing of each control cycle's stages for tracing.
//!
//! Each stage is recorded after it finishes, under the replica's root span of the cycle's trace, so no span
//! waits for another process. Invariant: the number of tracked cycles is bounded.

use std::collections::BTreeMap;

use quorate_cycle::CycleResult;
use quorate_documents::{certified::Certified, plan::Plan};
use quorate_knowledge::{
    log::change::{FoldChange, MergedWindow},
    windows::snapshot::Finality,
};
use quorate_runtime::telemetry::{CycleStage, CycleTracer, system_time};
use quorate_types::{CycleNumber, Digest, Millis, TargetId, UnixMillis, WindowIndex};

/// The number of windows and cycles to track. Plans are logged within a few cycles.
const MAX_TRACKED_CYCLES: usize = 64;

#[derive(Clone, Copy, Debug)]
struct ReportTimes {
    from: UnixMillis,
    close: UnixMillis,
    sent: UnixMillis,
}

#[derive(Debug)]
struct StageTimes {
    close: UnixMillis,
    folded: UnixMillis,
    decided: Option<UnixMillis>,
    /// The `observe` stage, held until the decision so that the root span covers both.
    observe: Option<CycleStage>,
    /// The certification time of each plan that is not logged yet. A cycle has at most one plan per target.
    certified: BTreeMap<TargetId, UnixMillis>,
}

pub(crate) struct CycleTimes {
    cluster: Digest,
    window: Millis,
    tracer: CycleTracer,
    reported: BTreeMap<WindowIndex, ReportTimes>,
    cycles: BTreeMap<CycleNumber, StageTimes>,
}

impl CycleTimes {
    pub(crate) const fn new(cluster: Digest, window: Millis, tracer: CycleTracer) -> Self {
        Self { cluster, window, tracer, reported: BTreeMap::new(), cycles: BTreeMap::new() }
    }

    pub(crate) fn record_report(&mut self, window: WindowIndex, sent: UnixMillis) {
        let from = window.start(self.window);
        let close = window.end_time(self.window);
        self.reported.insert(window, ReportTimes { from, close, sent });
        if self.reported.len() > MAX_TRACKED_CYCLES {
            self.reported.pop_first();
        }
    }

    /// Records the times of the window closings and logged plans among a block's changes.
    pub(crate) fn record_changes(&mut self, changes: &[FoldChange], now: UnixMillis) {
        for change in changes {
            if let FoldChange::WindowClosed(closed) = change {
                self.record_window_closed(closed, now);
            } else if let FoldChange::PlanLogged(plan) = change {
                self.record_plan_logged(plan, now);
            }
        }
    }

    /// Starts tracking the stages of a closed window's cycle, and forgets the oldest cycle if there are too many.
    fn record_window_closed(&mut self, merged: &MergedWindow, now: UnixMillis) {
        // A cycle's `observe` stage is normally emitted with its decision. The previous cycle may have had
        // none.
        self.emit_undecided_observe_stage();
        let times = StageTimes {
            close: merged.window.end_time(self.window),
            folded: now,
            decided: None,
            observe: self.tracer.is_enabled().then(|| self.observe_stage(merged, now)),
            certified: BTreeMap::new(),
        };
        self.cycles.insert(merged.cycle, times);
        if self.cycles.len() > MAX_TRACKED_CYCLES {
            self.cycles.pop_first();
        }
    }

    /// Emits the last tracked cycle's `observe` stage, if it still waits for that cycle's decision. When one
    /// command closes several windows, only the newest gets a decision.
    fn emit_undecided_observe_stage(&mut self) {
        if let Some((cycle, times)) = self.cycles.iter_mut().next_back()
            && let Some(observe) = times.observe.take()
        {
            self.tracer.record_under_root(self.cluster, *cycle, vec![observe]);
        }
    }

    /// Builds the `observe` stage, which ends when consensus closes the window. It has child stages only if
    /// this replica reported the window.
    fn observe_stage(&self, closed: &MergedWindow, now: UnixMillis) -> CycleStage {
        let own_report = self.reported.get(&closed.window).copied();
        let start = own_report.map_or(closed.window.end_time(self.window), |own_report| own_report.from);
        let confirmed = closed.finality == Finality::Confirmed;
        let mut stage = CycleStage::new("observe", system_time(start), system_time(now))
            .with_attribute("quorate.cycle", saturating_i64(closed.cycle.number()))
            .with_attribute("quorate.window", saturating_i64(closed.window.index()))
            .with_attribute("quorate.reports", saturating_i64(closed.reporters.len() as u64))
            .with_attribute("quorate.series", saturating_i64(closed.series.len() as u64))
            .with_attribute("quorate.confirmed", confirmed);
        if let Some(ReportTimes { from, close, sent }) = own_report {
            stage = stage
                .with_child(CycleStage::new("window", system_time(from), system_time(close)))
                .with_child(CycleStage::new("report", system_time(close), system_time(sent)))
                .with_child(CycleStage::new("agree", system_time(sent), system_time(now)));
        }
        stage
    }

    /// Records the time of a cycle's decision, and emits its `observe` and `decide` stages.
    pub(crate) fn record_decision(&mut self, decided: &CycleResult, now: UnixMillis) {
        let Some(times) = self.cycles.get_mut(&decided.cycle) else { return };
        times.decided = Some(now);
        if !self.tracer.is_enabled() {
            return;
        }
        let stage = CycleStage::new("decide", system_time(times.folded), system_time(now))
            .with_attribute("quorate.cycle", saturating_i64(decided.cycle.number()))
            .with_attribute("quorate.findings", saturating_i64(decided.findings.len() as u64))
            .with_attribute("quorate.plans", saturating_i64(decided.plans.len() as u64));
        // `observe` was held back until now, so that the cycle's root span covers both stages.
        let stages = times.observe.take().into_iter().chain([stage]).collect();
        self.tracer.record_under_root(self.cluster, decided.cycle, stages);
    }

    /// Emits a plan's `certify` stage, which starts at its cycle's decision. Does nothing for a cycle that is
    /// no longer tracked.
    pub(crate) fn record_certification(&mut self, plan: &Certified<Plan>, now: UnixMillis) {
        if !self.tracer.is_enabled() {
            return;
        }
        let Plan { seq, target, .. } = plan.document();
        let Some(times) = self.cycles.get_mut(seq) else { return };
        times.certified.insert(target.clone(), now);
        let stage = plan_stage("certify", plan, times.decided.unwrap_or(times.folded), now);
        self.tracer.record_under_root(self.cluster, *seq, vec![stage]);
    }

    /// Returns the time since this cycle's window closed, or zero if the cycle is no longer tracked.
    pub(crate) fn time_since_close(&self, cycle: CycleNumber, now: UnixMillis) -> Millis {
        self.cycles.get(&cycle).map_or(Millis::ZERO, |times| now.since(times.close))
    }

    /// Emits a plan's `log` stage. It starts at the last earlier stage that this replica has seen.
    fn record_plan_logged(&mut self, plan: &Certified<Plan>, now: UnixMillis) {
        if !self.tracer.is_enabled() {
            return;
        }
        let Plan { seq, target, .. } = plan.document();
        let Some(times) = self.cycles.get_mut(seq) else { return };
        let began = times.certified.remove(target).or(times.decided).unwrap_or(times.folded);
        self.tracer.record_under_root(self.cluster, *seq, vec![plan_stage("log", plan, began, now)]);
    }
}

fn plan_stage(name: &'static str, plan: &Certified<Plan>, start: UnixMillis, end: UnixMillis) -> CycleStage {
    CycleStage::new(name, system_time(start), system_time(end))
        .with_attribute("quorate.cycle", saturating_i64(plan.document().seq.number()))
        .with_attribute("quorate.target", plan.document().target.to_string())
        .with_attribute("quorate.plan", plan.digest().to_string())
}

fn saturating_i64(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
