//! Table-driven tests for the fold's numbered rules, and property tests over generated logs.

use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

use super::{AppliedChanges, ReplicatedState};
use crate::{
    log::{
        change::{FoldChange, MergedWindow, ReceiptOrder},
        command::{ControlCommand, SharedBody},
        confirmation::Confirmation,
        refusal::{PlanRefusal, ReceiptRefusal, ReportRefusal},
    },
    windows::{
        merge::{CountedReports, ReportGroup},
        snapshot::{Finality, RecentPlan},
    },
};
use quorate_documents::{
    fixtures::operators,
    genesis::{Genesis, Parameters},
    head::{Head, Mode},
    observation::{
        ClockReading, IncompleteSeries, MissedSamples, ReportHeader, SeriesKey, SeriesSummary, WindowSummary,
    },
    plan::{
        DecimalValue, DesiredState, Limits, OnStale, PLAN_TYPE, Plan, PlanReason, PlanVerification,
        Preconditions, VerifyElse, VerifyOp,
    },
    policy::{
        ActionKind as Doing, Condition, Indicator, Policy, PolicyAction, PolicyControls, Risk, Selector,
        SeriesAggregation, Statistic, Target, TargetKind, ThresholdSide,
    },
    reading::IndicatorReading,
    receipt::{RECEIPT_TYPE, Receipt, ReceiptOutcome, Refusal},
    rules::Rules,
};
use quorate_types::{
    Committee, CycleNumber, Digest, Envelope, Epoch, HeadNumber, Millis, Quantity, ReplicaIndex, SecretKey,
    ShortName, SourceId, TargetId, UnixMillis, WindowIndex, encode_pae,
};

mod approvals;
mod claims;
mod conduct;
mod effects;
mod epochs;
mod missed_sources;
mod offences;
mod operators;
mod plans;
mod policies;
mod properties;
mod readings;
mod restore;
mod rights;
mod selections;
mod slots;
mod targets;
mod waiting_requests;
mod windows;

const WINDOW: Millis = Millis::from_secs(10);
/// The first time on which the replicas agree in most tests, in seconds. It is the start of window 100.
const START_SECS: u64 = 1000;

/// A test harness: a committee's keys, one fold state, and helpers that apply commands to it.
#[derive(Clone)]
struct FoldHarness {
    keys: Vec<SecretKey>,
    state: ReplicatedState,
}

impl FoldHarness {
    fn new(n: u8) -> Self {
        Self::with_genesis(n, genesis())
    }

    fn with_genesis(n: u8, genesis: Genesis) -> Self {
        let keys: Vec<SecretKey> = (0..n).map(|seed| SecretKey::from_seed(&[seed + 1; 32])).collect();
        let members = keys.iter().map(SecretKey::public).collect();
        let committee = Committee::new(Digest::of(b"cluster"), Epoch::new(1), members).expect("keys differ");
        Self {
            keys,
            state: ReplicatedState::new(genesis, committee, operators()).expect("the genesis is checked"),
        }
    }

    /// Creates a committee of `n` replicas that have all submitted the clock reading [`START_SECS`].
    fn with_agreed_time(n: u8) -> Self {
        let mut replicas = Self::new(n);
        replicas.submit_all_clocks(START_SECS);
        replicas
    }

    /// Like [`Self::with_agreed_time`], under the last rules in which the fold carries values forward.
    fn under_rules_3(n: u8) -> Self {
        let mut replicas = Self::with_genesis(n, Genesis { rules: Rules::Three, ..genesis() });
        replicas.submit_all_clocks(START_SECS);
        replicas
    }

    fn submit_all_clocks(&mut self, seconds: u64) -> Vec<AppliedChanges> {
        (0..self.keys.len()).map(|replica| self.submit_clock(replica, seconds)).collect()
    }

    /// Applies a command. If it is a request that must wait, the replicas confirm it at once.
    fn apply(&mut self, command: ControlCommand) -> AppliedChanges {
        let mut applied = self.apply_unconfirmed(command);
        let now = self.state.now().unwrap_or_default();
        for replica in 0..self.keys.len() {
            applied.changes.extend(self.confirm(replica, now).changes);
        }
        applied
    }

    /// Applies the confirmation that a replica would sign at this time, if any.
    fn confirm(&mut self, replica: usize, clock: UnixMillis) -> AppliedChanges {
        let index = replica_index(replica);
        let Some(through) = self.state.due_confirmation(index, clock) else {
            return AppliedChanges::default();
        };
        let signed = Confirmation::sign(index, clock, through, self.state.committee(), &self.keys[replica]);
        self.apply_unconfirmed(ControlCommand::Confirmation(signed))
    }

    fn apply_unconfirmed(&mut self, command: ControlCommand) -> AppliedChanges {
        let encoded = command.encode();
        self.state.apply(&encoded.head, &SharedBody::new(&encoded.body))
    }

    fn clock_command(&self, replica: usize, time: UnixMillis) -> ControlCommand {
        let tick = ClockReading { replica: replica_index(replica), signed_at: time };
        ControlCommand::Tick(tick.sign(&self.state.committee().domain(0), &self.keys[replica]))
    }

    fn submit_clock(&mut self, replica: usize, seconds: u64) -> AppliedChanges {
        self.apply(self.clock_command(replica, unix_secs(seconds)))
    }

    fn report_command(
        &self,
        replica: usize,
        window: u64,
        seconds: u64,
        summary: &WindowSummary,
    ) -> ControlCommand {
        self.signed_report(report_header(replica, window, seconds, summary), summary)
    }

    fn signed_report(&self, header: ReportHeader, summary: &WindowSummary) -> ControlCommand {
        let key = &self.keys[header.replica.as_usize()];
        let report = header.sign(&self.state.committee().domain(0), key);
        ControlCommand::Report { report, summary: summary.clone().into() }
    }

    fn submit_report(
        &mut self,
        replica: usize,
        window: u64,
        seconds: u64,
        summary: &WindowSummary,
    ) -> AppliedChanges {
        self.apply(self.report_command(replica, window, seconds, summary))
    }

    /// Submits a report from every replica two seconds after the window ends, and returns the closed window.
    fn close_window_with_all_reports(&mut self, window: u64, summary: &WindowSummary) -> MergedWindow {
        let seconds = (window + 1) * 10 + 2;
        let applied =
            (0..self.keys.len()).map(|replica| self.submit_report(replica, window, seconds, summary));
        let last = applied.last().expect("there is a replica");
        last.newest_closed_window().expect("all reports close the window").clone()
    }

    fn certify(&self, plan: &Plan, signers: usize) -> Vec<u8> {
        let body = plan.to_bytes();
        let bytes = encode_pae(PLAN_TYPE, &body);
        let sign = |key: &SecretKey| (key.public().id(), key.sign(&bytes));
        Envelope::new(PLAN_TYPE, body, self.keys.iter().take(signers).map(sign).collect()).to_json()
    }

    fn log_plan(&mut self, plan: &Plan) -> AppliedChanges {
        let envelope = self.certify(plan, self.state.committee().size().quorum());
        self.apply(ControlCommand::Certified { envelope })
    }

    fn submit_receipt(&mut self, receipt: &Receipt) -> AppliedChanges {
        self.apply(ControlCommand::Receipt { envelope: signed_receipt(receipt, &agent_secret_key()) })
    }
}

fn agent_secret_key() -> SecretKey {
    SecretKey::from_seed(&[99; 32])
}

fn replica_index(replica: usize) -> ReplicaIndex {
    ReplicaIndex::new(u16::try_from(replica).expect("a small number"))
}

const fn unix_secs(seconds: u64) -> UnixMillis {
    UnixMillis::new(seconds * 1000)
}

fn report_header(replica: usize, window: u64, seconds: u64, summary: &WindowSummary) -> ReportHeader {
    ReportHeader {
        replica: replica_index(replica),
        window: WindowIndex::new(window),
        selection: None,
        missed: MissedSamples::Nothing,
        signed_at: unix_secs(seconds),
        body: Digest::of_value(summary),
    }
}

fn target_id(name: &str) -> TargetId {
    TargetId::new(name).expect("a valid name")
}

fn indicator(name: &str) -> Indicator {
    let selector = Selector { source: None, name: name.to_owned(), attributes: Default::default() };
    Indicator { selector, statistic: Statistic::Last, combine: SeriesAggregation::Sum }
}

fn genesis() -> Genesis {
    let action = PolicyAction {
        target: target_id("pool"),
        change: Doing::AddSlots(4),
        cooldown: Millis::from_secs(60),
        expiry: Millis::from_secs(900),
        risk: Risk::Low,
        on_stale: OnStale::Hold,
        verify_within: Millis::from_secs(20),
        controls: PolicyControls::ACTING,
        witnesses: Vec::new(),
    };
    let threshold = Condition::Threshold {
        side: ThresholdSide::Above,
        enter: Quantity::from_i64(100),
        leave: Quantity::from_i64(50),
        hold: Millis::ZERO,
    };
    let policies = vec![
        Policy {
            name: "backlog".to_owned(),
            indicator: indicator("queue"),
            condition: threshold,
            action: Some(action),
            for_each: None,
            over: None,
        },
        Policy {
            name: "silence".to_owned(),
            indicator: indicator("heartbeat"),
            condition: Condition::Absence { after_milli_intervals: 1500 },
            action: None,
            for_each: None,
            over: None,
        },
    ];
    let target = |name, kind, owner: &str| Target {
        id: target_id(name),
        kind,
        cooldown: Millis::from_secs(60),
        plans_per_hour: 10,
        owner: owner.to_owned(),
        agent: agent_secret_key().public(),
        seen: Vec::new(),
        labels: Default::default(),
        mode: quorate_documents::policy::PolicyMode::Act,
    };
    let pool = TargetKind::Pool { initial: 8, min: 1, max: 64, max_step: 16 };
    let switch = TargetKind::Switch { initially_paused: false };
    Genesis {
        rules: Rules::NEWEST,
        parameters: Parameters::for_window(WINDOW),
        sources: Vec::new(),
        targets: vec![target("dag", switch, "owner-1"), target("pool", pool, "owner-0")],
        policies,
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    }
}

fn window_summary(values: &[(&str, i64)]) -> WindowSummary {
    let series = values.iter().map(|(name, value)| {
        let key = SeriesKey {
            source: SourceId::new("airflow").expect("a valid name"),
            name: (*name).to_owned(),
            attributes: Default::default(),
            resource: Default::default(),
        };
        let value = Quantity::from_i64(*value);
        (key, SeriesSummary::Level { last: value, min: value, max: value, sum: value, samples: 1 })
    });
    WindowSummary { series: series.collect() }
}

fn plan(state: &ReplicatedState, seq: u64, prev: Digest, issued: u64) -> Plan {
    Plan {
        v: 1,
        cluster: state.committee().cluster(),
        epoch: Epoch::new(1),
        target: target_id("pool"),
        seq: CycleNumber::new(seq),
        prev,
        issued_at: unix_secs(issued),
        not_before: unix_secs(issued),
        expires_at: unix_secs(issued + 900),
        desired: DesiredState::Slots { slots: 12 },
        preconditions: Preconditions { state: DesiredState::Slots { slots: 8 } },
        limits: Limits::Slots { min: 1, max: 64, max_step: 16 },
        verify: PlanVerification {
            series: "queue".to_owned(),
            op: VerifyOp::AtMost,
            value: DecimalValue { value: 50, scale: 0, unit: String::new() },
            by: unix_secs(issued + 20),
            otherwise: VerifyElse::Finding,
        },
        rollback: DesiredState::Slots { slots: 8 },
        on_stale: OnStale::Hold,
        evidence: Digest::ZERO,
        policy: Digest::of_value(&state.genesis().policies[0]),
        risk: Risk::Low,
        reason: PlanReason::Threshold,
    }
}

fn receipt(plan: &Plan, counter: u64) -> Receipt {
    Receipt {
        v: 1,
        cluster: plan.cluster,
        target: plan.target.clone(),
        seq: plan.seq,
        plan: Digest::of(&plan.to_bytes()),
        outcome: ReceiptOutcome::Applied {},
        before: DesiredState::Slots { slots: 8 },
        after: plan.desired,
        at: plan.issued_at,
        counter,
        refused_documents: 0,
        lost_receipts: 0,
    }
}

fn signed_receipt(receipt: &Receipt, key: &SecretKey) -> Vec<u8> {
    let body = receipt.to_bytes();
    let signature = (key.public().id(), key.sign(&encode_pae(RECEIPT_TYPE, &body)));
    Envelope::new(RECEIPT_TYPE, body, vec![signature]).to_json()
}

fn plan_digest(plan: &Plan) -> Digest {
    Digest::of(&plan.to_bytes())
}

fn derived_heads(applied: &AppliedChanges) -> Vec<&Head> {
    let mut heads = Vec::new();
    for change in &applied.changes {
        if let FoldChange::HeadDerived(head) = change {
            heads.push(&**head);
        }
    }
    heads
}

fn first_report_refusal(applied: &AppliedChanges) -> Option<ReportRefusal> {
    applied.changes.iter().find_map(|change| {
        let FoldChange::ReportRefused { why, .. } = change else { return None };
        Some(*why)
    })
}

// P and H: plans and heads

fn plan_refusal(applied: &AppliedChanges) -> Option<&PlanRefusal> {
    applied.changes.iter().find_map(|change| {
        let FoldChange::PlanRefused { why, .. } = change else { return None };
        Some(why)
    })
}

fn window_gaps(applied: &AppliedChanges) -> Vec<(u64, u64, u64)> {
    let gap = |change: &FoldChange| {
        let FoldChange::Gap { first, last, cycle } = change else { return None };
        Some((first.index(), last.index(), cycle.number()))
    };
    applied.changes.iter().filter_map(gap).collect()
}

fn closed_windows(applied: &AppliedChanges) -> Vec<(u64, u64, Finality)> {
    applied
        .closed_windows()
        .map(|closed| (closed.window.index(), closed.cycle.number(), closed.finality))
        .collect()
}

// C: commands

/// Checks rule FOLD-C1.
#[test]
fn malformed_commands_change_nothing() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let root = replicas.state.state_digest();
    let tick = replicas.clock_command(0, unix_secs(START_SECS + 1)).encode();
    let cases: [(&[u8], &[u8]); 5] = [
        (b"", b""),
        (b"\xff", b""),
        (&tick.head[1..], b""),
        (&tick.head[..tick.head.len() - 1], b""),
        (&tick.head, b"a tick has no body"),
    ];
    for (head, body) in cases {
        assert_eq!(replicas.state.apply(head, &SharedBody::new(body)).changes, [FoldChange::Malformed]);
        assert_eq!(replicas.state.state_digest(), root);
    }
}

/// Checks rule FOLD-C1.
#[test]
fn a_non_canonical_body_is_malformed() {
    let mut replicas = FoldHarness::with_agreed_time(1);
    let seen = window_summary(&[("heartbeat", 1), ("queue", 1)]);
    let reversed: Vec<_> = seen.series.iter().rev().collect();
    let body = borsh::to_vec(&reversed).expect("writing to memory does not fail");
    let header = ReportHeader { body: Digest::of(&body), ..report_header(0, 100, 1012, &seen) };
    let encoded = replicas.signed_report(header, &seen).encode();
    assert_eq!(encoded.body.len(), body.len());
    assert_eq!(replicas.state.apply(&encoded.head, &SharedBody::new(&body)).changes, [FoldChange::Malformed]);
    assert_eq!(replicas.submit_report(0, 100, 1012, &seen).closed_windows().count(), 1);
}

/// Checks rule FOLD-C2.
#[test]
fn a_command_with_a_wrong_signature_changes_neither_state_nor_agreed_time() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    let root = replicas.state.state_digest();
    let seen = window_summary(&[]);
    let other_protocol = replicas.state.committee().domain(1);
    let tick = ClockReading { replica: replica_index(0), signed_at: unix_secs(2000) };
    let stranger = ClockReading { replica: replica_index(4), signed_at: unix_secs(2000) };
    let commands = [
        ControlCommand::Tick(tick.clone().sign(&other_protocol, &replicas.keys[0])),
        ControlCommand::Tick(tick.sign(&replicas.state.committee().domain(0), &replicas.keys[1])),
        ControlCommand::Tick(stranger.sign(&replicas.state.committee().domain(0), &replicas.keys[1])),
        ControlCommand::Report {
            report: report_header(0, 100, 1012, &seen).sign(&other_protocol, &replicas.keys[0]),
            summary: seen.into(),
        },
    ];
    for command in commands {
        assert_eq!(first_report_refusal(&replicas.apply(command)), Some(ReportRefusal::BadSignature));
        assert_eq!(replicas.state.state_digest(), root);
    }
}

/// Checks rule FOLD-C3.
#[test]
fn a_report_whose_body_does_not_match_its_header_is_refused_but_advances_time() {
    let mut replicas = FoldHarness::with_agreed_time(1);
    let header = report_header(0, 100, 1012, &window_summary(&[("queue", 1)]));
    let forged = replicas.signed_report(header.clone(), &window_summary(&[("queue", 2)]));
    assert_eq!(first_report_refusal(&replicas.apply(forged)), Some(ReportRefusal::BadBody));
    assert_eq!(replicas.state.now(), Some(unix_secs(1012)));
    let true_body = replicas.signed_report(header, &window_summary(&[("queue", 1)]));
    assert_eq!(first_report_refusal(&replicas.apply(true_body)), None, "the slot is still free");
}

/// Checks rule FOLD-C3.
#[test]
fn a_report_with_too_many_series_is_refused() {
    let mut genesis = genesis();
    genesis.parameters.series_limit = 1;
    let mut replicas = FoldHarness::with_genesis(1, genesis);
    replicas.submit_all_clocks(START_SECS);
    let two = window_summary(&[("queue", 1), ("heartbeat", 1)]);
    assert_eq!(
        first_report_refusal(&replicas.submit_report(0, 100, 1012, &two)),
        Some(ReportRefusal::BadBody)
    );
    assert_eq!(
        first_report_refusal(&replicas.submit_report(0, 100, 1012, &window_summary(&[("queue", 1)]))),
        None
    );
    for (mut summary, refusal) in
        [(two, Some(ReportRefusal::BadBody)), (window_summary(&[("queue", 1)]), None)]
    {
        let list = IncompleteSeries { everything: true, ..IncompleteSeries::default() };
        summary.series.insert(IncompleteSeries::key(), SeriesSummary::Incomplete(Box::new(list)));
        assert_eq!(first_report_refusal(&replicas.submit_report(0, 101, 1022, &summary)), refusal);
    }
}

// T: agreed time

/// Checks rule FOLD-T2.
#[test]
fn agreed_time_is_bounded_by_an_honest_clock_and_by_the_quorum() {
    /// Rows of (replica, the time it submits, the resulting agreed time or 0 for none), in seconds.
    type ClockSubmissions<'a> = &'a [(usize, u64, u64)];
    let tables: [(u8, ClockSubmissions<'_>); 8] = [
        (1, &[(0, 50, 50), (0, 40, 50), (0, 70, 70)]),
        (2, &[(0, 50, 0), (1, 90, 70), (0, 80, 90)]),
        (4, &[(0, 100, 0), (0, 200, 0), (1, 100, 0), (2, 100, 100), (3, 150, 120), (1, 160, 160)]),
        (4, &[(0, 100, 0), (1, 200, 0), (2, 300, 120), (3, 400, 220), (0, 300, 300)]),
        // FOLD-T1: logging an older time later does not move that replica's time backwards.
        (4, &[(0, 200, 0), (1, 200, 0), (2, 200, 200), (0, 100, 200), (1, 300, 200), (2, 250, 220)]),
        // A single clock that is far ahead or far behind does not affect agreed time.
        (4, &[(0, 9_999_999, 0), (1, 100, 0), (2, 101, 101), (3, 102, 102), (1, 103, 103)]),
        // n = 5: f = 1 and the quorum is 4. n = 7: f = 2, so the third largest time counts.
        (
            5,
            &[
                (0, 100, 0),
                (1, 100, 0),
                (2, 130, 0),
                (3, 131, 120),
                (4, 90, 120),
                (4, 125, 120),
                (0, 124, 130),
            ],
        ),
        (7, &[(0, 500, 0), (1, 400, 0), (2, 300, 0), (3, 290, 0), (4, 295, 300)]),
    ];
    for (n, steps) in tables {
        let mut replicas = FoldHarness::new(n);
        for &(replica, time, agreed) in steps {
            replicas.submit_clock(replica, time);
            let now = replicas.state.now().map_or(0, |now| now.as_millis() / 1000);
            assert_eq!(now, agreed, "n={n}, replica {replica} at {time}");
        }
    }
}

/// Checks rule FOLD-T3.
#[test]
fn an_advance_of_agreed_time_is_reported_once() {
    let mut replicas = FoldHarness::with_agreed_time(4);
    assert_eq!(replicas.submit_clock(0, 1001).changes, []);
    assert_eq!(replicas.submit_clock(1, 1001).changes, [FoldChange::TimeMoved(unix_secs(1001))]);
    assert_eq!(replicas.submit_clock(2, 1001).changes, []);
}
