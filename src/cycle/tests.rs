//! Tests that run four control cycles on one log, which the test orders itself.

mod advice;
mod approvals;
mod claims;
mod detectors;
mod driver;
mod ending;
mod expressions;
mod fleet;
mod instances;
#[path = "../../tests/support/outline.rs"]
mod outline;
mod policies;
mod proposals;
mod retries;
mod rollbacks;
mod scaling;
#[path = "../../tests/support/transcript.rs"]
mod transcript;

use std::{collections::BTreeMap, sync::Arc};

use base64::Engine as _;

use super::{Cycle, CycleAlarm, CycleConfig, CycleOutput, SigningRecord};
use quorate_consensus::{
    Block, Command, Payload, QuorumCertificate,
    certify::{Endorsement, SubjectKind, endorsement_signing_bytes},
};
use quorate_documents::{
    advice::Advice,
    certified::Certified,
    finding::Symptom,
    fixtures::{agent_key, committee, operators, receipt, replica_keys, signed_envelope, target},
    genesis::{Genesis, Parameters},
    head::Head,
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    plan::{DesiredState, OnStale, Plan},
    policy::{
        ActionKind as PolicyChange, Condition, Indicator, Policy, PolicyAction, PolicyControls, PolicyMode,
        Risk, Selector, SeriesAggregation, Statistic, Target, TargetKind, ThresholdSide,
    },
    receipt::{RECEIPT_TYPE, Receipt, ReceiptOutcome},
    rules::Rules,
};
use quorate_knowledge::log::{
    change::FoldChange,
    command::{ControlCommand, EncodedCommand},
};
use quorate_monitor::UnseenSources;
use quorate_types::{
    Committee, Digest, Millis, Quantity, ReplicaIndex, SourceId, UnixMillis, View, WindowIndex,
};

const WINDOW: Millis = Millis::from_secs(10);

fn genesis() -> Genesis {
    let pool = TargetKind::Pool { initial: 3, min: 1, max: 12, max_step: 4 };
    let minute = Millis::from_secs(60);
    Genesis {
        rules: Rules::NEWEST,
        parameters: Parameters::for_window(WINDOW),
        sources: Vec::new(),
        targets: vec![Target {
            id: target(),
            kind: pool,
            cooldown: minute,
            plans_per_hour: 4,
            owner: "owner-0".to_owned(),
            agent: agent_key().public(),
            seen: Vec::new(),
            labels: Default::default(),
            mode: PolicyMode::Act,
        }],
        policies: vec![Policy {
            name: "backlog".to_owned(),
            indicator: Indicator {
                selector: Selector {
                    source: None,
                    name: "backlog".to_owned(),
                    attributes: Default::default(),
                },
                statistic: Statistic::Last,
                combine: SeriesAggregation::Sum,
            },
            condition: Condition::Threshold {
                side: ThresholdSide::Above,
                enter: Quantity::from_i64(20),
                leave: Quantity::from_i64(5),
                hold: Millis::ZERO,
            },
            action: Some(PolicyAction {
                target: target(),
                change: PolicyChange::AddSlots(3),
                cooldown: minute,
                expiry: Millis::from_secs(900),
                risk: Risk::Low,
                on_stale: OnStale::Hold,
                verify_within: minute,
                controls: PolicyControls::ACTING,
                witnesses: Vec::new(),
            }),
            for_each: None,
            over: None,
        }],
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    }
}

fn summary_with_backlog(value: i64) -> WindowSummary {
    let key = SeriesKey {
        source: SourceId::new("engine").expect("a valid name"),
        name: "backlog".to_owned(),
        attributes: Default::default(),
        resource: Default::default(),
    };
    let value = Quantity::from_i64(value);
    let level = SeriesSummary::Level { last: value, min: value, max: value, sum: value, samples: 1 };
    WindowSummary { series: BTreeMap::from([(key, level)]) }
}

/// The outputs of one replica, grouped by kind.
#[derive(Default)]
struct CollectedOutputs {
    signing_records: Vec<SigningRecord>,
    endorsements: Vec<Endorsement>,
    submitted: Vec<EncodedCommand>,
    changes: Vec<FoldChange>,
    plans: Vec<Plan>,
    certified_plans: Vec<Certified<Plan>>,
    certified_heads: Vec<Certified<Head>>,
    certified_advice: Vec<(String, Certified<Advice>)>,
    alarms: Vec<CycleAlarm>,
}

struct CycleTestCluster {
    committee: Arc<Committee>,
    cycles: Vec<Cycle>,
    outputs: Vec<CollectedOutputs>,
    tip: QuorumCertificate,
    /// The newest ordered block.
    newest: Option<Arc<Block>>,
}

impl CycleTestCluster {
    fn new() -> Self {
        Self::from_genesis(&genesis())
    }

    fn from_genesis(genesis: &Genesis) -> Self {
        Self::in_epoch(genesis, committee())
    }

    fn in_epoch(genesis: &Genesis, committee: Committee) -> Self {
        let committee = Arc::new(committee);
        let tip = QuorumCertificate::genesis(&committee);
        let cycles = (0..4).map(|index| cycle_for_genesis(genesis, &committee, index)).collect();
        Self {
            committee,
            cycles,
            outputs: (0..4).map(|_| CollectedOutputs::default()).collect(),
            tip,
            newest: None,
        }
    }

    fn collect_outputs(&mut self, index: usize) {
        let text = &mut self.outputs[index];
        while let Some(output) = self.cycles[index].poll_output() {
            match output {
                CycleOutput::Seal(seal) => text.signing_records.push(seal),
                CycleOutput::Endorse(endorsement) => text.endorsements.push(endorsement),
                CycleOutput::Submit(command) => text.submitted.push(command),
                CycleOutput::Folded(folded) => text.changes.extend(folded.changes),
                CycleOutput::Decided(decided) => {
                    let of_cycle = |change: &FoldChange| matches!(change, FoldChange::WindowClosed(closed) if closed.cycle == decided.cycle);
                    assert!(
                        text.changes.iter().any(of_cycle),
                        "a closed window is emitted before its decisions"
                    );
                    text.plans.extend(decided.plans.into_iter().map(|(_, plan)| plan));
                }
                CycleOutput::PlanCertified(plan) => text.certified_plans.push(*plan),
                CycleOutput::HeadCertified(head) => text.certified_heads.push(*head),
                CycleOutput::AdviceCertified { policy, advice } => {
                    text.certified_advice.push((policy, *advice));
                }
                CycleOutput::Alarm(alarm) => text.alarms.push(alarm),
            }
        }
    }

    /// Makes every replica report this window, and commits all reports in one block.
    fn commit_reports(&mut self, window: u64, of: impl Fn(usize) -> WindowSummary) {
        let window = WindowIndex::new(window);
        let now = window.end_time(WINDOW).plus(Millis::from_secs(2));
        for index in 0..4 {
            self.cycles[index].report_window(window, of(index), &UnseenSources::default(), now);
            self.collect_outputs(index);
        }
        self.commit_submitted_commands();
    }

    /// Commits all submitted commands, and then the confirmations of the requests among them.
    fn commit_submitted_commands(&mut self) {
        self.commit_block();
        let now = self.cycles[0].state().now().unwrap_or_default();
        if self.cycles[0].state().due_confirmation(ReplicaIndex::new(0), now).is_some() {
            for index in 0..4 {
                self.cycles[index].confirm_waiting_requests(now);
                self.collect_outputs(index);
            }
            self.commit_block();
        }
    }

    /// Commits all submitted commands in one block, without duplicates.
    fn commit_block(&mut self) {
        let mut commands: Vec<EncodedCommand> = Vec::new();
        for output in &mut self.outputs {
            for command in output.submitted.drain(..) {
                if !commands.contains(&command) {
                    commands.push(command);
                }
            }
        }
        let commands =
            commands.into_iter().map(|one| Command::new(one.head, one.body).expect("small")).collect();
        let view = View::new(self.tip.view.number() + 1);
        let block =
            Arc::new(Block::new(view, ReplicaIndex::new(0), self.tip.clone(), Payload::new(commands)));
        self.tip =
            QuorumCertificate { view, height: block.height(), block: block.id(), signatures: Vec::new() };
        for index in 0..4 {
            self.cycles[index].commit(&block);
            self.collect_outputs(index);
        }
        self.newest = Some(block);
    }

    /// Delivers the endorsements of these replicas to all others.
    fn deliver_endorsements(&mut self, from: &[usize]) {
        for sender in from.iter().copied() {
            let endorsements = std::mem::take(&mut self.outputs[sender].endorsements);
            for receiver in (0..4).filter(|receiver| *receiver != sender) {
                for endorsement in endorsements.clone() {
                    let from = ReplicaIndex::new(u16::try_from(sender).expect("four"));
                    self.cycles[receiver]
                        .receive_endorsement(from, endorsement)
                        .expect("honest endorsements are accepted");
                }
                self.collect_outputs(receiver);
            }
        }
    }

    /// Runs one full window on all replicas. Returns the logged plan, if any, after checking that all
    /// replicas derived the same one.
    fn run_window(&mut self, index: u64, summary: &WindowSummary) -> Option<Plan> {
        for output in &mut self.outputs {
            output.plans.clear();
        }
        self.commit_reports(index, |_| summary.clone());
        self.deliver_endorsements(&[0, 1, 2, 3]);
        let late = UnixMillis::new((index + 1) * WINDOW.as_millis() + 4_000);
        for position in 0..4 {
            self.cycles[position].run_periodic_work(late);
            self.collect_outputs(position);
        }
        self.commit_submitted_commands();
        let plans = self.outputs[0].plans.clone();
        for output in &self.outputs {
            assert_eq!(output.plans, plans, "equal logs give equal plans");
            assert_eq!(output.alarms, []);
        }
        assert!(plans.len() <= 1);
        plans.into_iter().next()
    }

    /// Commits the agent's receipt for a plan.
    fn commit_receipt(&mut self, plan: &Plan, counter: u64, outcome: ReceiptOutcome) {
        let after =
            if outcome == (ReceiptOutcome::Applied {}) { plan.desired } else { plan.preconditions.state };
        let receipt = Receipt {
            cluster: self.committee.cluster(),
            target: target(),
            seq: plan.seq,
            plan: Digest::of(&plan.to_bytes()),
            outcome,
            before: plan.preconditions.state,
            after,
            counter,
            ..receipt()
        };
        let envelope = signed_envelope(RECEIPT_TYPE, receipt.to_bytes(), &[agent_key()]);
        self.outputs[0].submitted.push(ControlCommand::Receipt { envelope }.encode());
        self.commit_submitted_commands();
    }
}

fn new_cycle(committee: &Arc<Committee>, index: u16) -> Cycle {
    cycle_for_genesis(&genesis(), committee, index)
}

fn cycle_for_genesis(genesis: &Genesis, committee: &Arc<Committee>, index: u16) -> Cycle {
    Cycle::new(CycleConfig {
        former: Vec::new(),
        genesis: genesis.clone(),
        committee: Arc::clone(committee),
        operators: operators(),
        me: ReplicaIndex::new(index),
        key: replica_keys()[usize::from(index)].clone(),
    })
    .expect("the genesis is valid")
}

const FIRST_WINDOW: u64 = 1000;

#[test]
fn a_backlog_leads_to_one_logged_plan_that_every_replica_derived_independently() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    cluster.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(37));
    for output in &cluster.outputs {
        let [plan] = output.plans.as_slice() else { panic!("one plan, not {:?}", output.plans) };
        assert_eq!(plan.desired, DesiredState::Slots { slots: 6 });
        assert!(output.certified_plans.is_empty(), "no peer's signature has arrived yet");
    }
    cluster.deliver_endorsements(&[0, 1, 2, 3]);
    assert!(cluster.outputs.iter().all(|output| output.certified_plans.len() == 1));
    let late = UnixMillis::new((FIRST_WINDOW + 2) * WINDOW.as_millis() + 4_000);
    for index in 0..4 {
        cluster.cycles[index].run_periodic_work(late);
        cluster.collect_outputs(index);
    }
    cluster.commit_submitted_commands();
    for output in &cluster.outputs {
        let logged = output.changes.iter().filter(|change| matches!(change, FoldChange::PlanLogged(_)));
        assert_eq!(logged.count(), 1, "a plan is logged once, however many submit it");
        assert!(output.alarms.is_empty());
    }
    let roots: Vec<_> = cluster.cycles.iter().map(Cycle::snapshot_root_digest).collect();
    assert!(roots.windows(2).all(|pair| pair[0] == pair[1]), "equal logs give equal state");
}

#[test]
fn a_replica_submits_one_clock_reading_per_window_while_nothing_commits() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    for window in [FIRST_WINDOW + 1, FIRST_WINDOW + 2] {
        let window = WindowIndex::new(window);
        let close = window.end_time(WINDOW);
        for index in 0..3 {
            cluster.cycles[index].report_window(
                window,
                summary_with_backlog(2),
                &UnseenSources::default(),
                close.plus(Millis::from_secs(2)),
            );
            cluster.collect_outputs(index);
        }
        cluster.commit_submitted_commands();
        // Nothing is committed for a minute, while the replica keeps ticking.
        for seconds in 0..60 {
            cluster.cycles[0].run_periodic_work(close.plus(Millis::from_secs(seconds)));
            cluster.collect_outputs(0);
        }
        assert_eq!(cluster.outputs[0].submitted.len(), 1, "window {window}");
        cluster.outputs[0].submitted.clear();
    }
}

#[test]
fn no_message_sent_before_certification_contains_the_plan_bytes() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    cluster.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(37));
    for output in &cluster.outputs {
        let [plan] = output.plans.as_slice() else { panic!("one plan, not {:?}", output.plans) };
        let body = plan.to_bytes();
        let mut sent: Vec<Vec<u8>> =
            output.endorsements.iter().map(|one| borsh::to_vec(one).expect("in memory")).collect();
        sent.extend(output.submitted.iter().map(|one| [one.head.clone(), one.body.clone()].concat()));
        assert!(!sent.is_empty());
        // Search for bytes that only the plan contains, both raw and in base64 as in an envelope. The offset
        // is a multiple of 3, so the base64 text matches.
        let telling = &body[90..150];
        let encoded = base64::engine::general_purpose::STANDARD.encode(telling);
        for telling in [telling, encoded.as_bytes()] {
            assert!(sent.iter().all(|bytes| !bytes.windows(telling.len()).any(|run| run == telling)));
        }
    }
}

/// One of four replicas is down and the other three do not all report the same value, so the wrong report
/// cannot be identified.
#[test]
fn three_reports_that_disagree_are_disputed_and_lead_to_no_plan() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    let window = WindowIndex::new(FIRST_WINDOW + 1);
    let after = |secs| window.end_time(WINDOW).plus(Millis::from_secs(secs));
    for (index, length) in [2, 37, 37].into_iter().enumerate() {
        cluster.cycles[index].report_window(
            window,
            summary_with_backlog(length),
            &UnseenSources::default(),
            after(2),
        );
        cluster.collect_outputs(index);
    }
    cluster.commit_submitted_commands();
    for index in 0..3 {
        cluster.cycles[index].run_periodic_work(after(9));
        cluster.collect_outputs(index);
    }
    cluster.commit_submitted_commands();
    for output in &cluster.outputs {
        let found = |change: &FoldChange| {
            let FoldChange::Found { finding, .. } = change else { return None };
            Some(finding.symptom)
        };
        let found: Vec<Symptom> = output.changes.iter().filter_map(found).collect();
        assert_eq!((found.as_slice(), output.plans.len()), (&[Symptom::Disputed][..], 0));
    }
}

#[test]
fn a_lying_replica_changes_no_plan_and_its_conflicting_endorsement_raises_an_alarm() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    cluster.commit_reports(FIRST_WINDOW + 1, |index| {
        summary_with_backlog(if index == 3 { 1_000_000 } else { 2 })
    });
    assert!(
        cluster.outputs.iter().all(|output| output.plans.is_empty()),
        "one lying replica cannot trigger a plan"
    );
    cluster.commit_reports(FIRST_WINDOW + 2, |index| summary_with_backlog(if index == 3 { 0 } else { 40 }));
    assert!(
        cluster.outputs.iter().all(|output| output.plans.len() == 1),
        "one lying replica cannot suppress a plan"
    );
    for endorsement in &mut cluster.outputs[3].endorsements {
        endorsement.digest = Digest::of(b"forged");
        let pledge = endorsement_signing_bytes(&cluster.committee, &endorsement.subject, endorsement.digest);
        endorsement.pledge = replica_keys()[3].sign(&pledge);
    }
    cluster.deliver_endorsements(&[0, 1, 2, 3]);
    for output in &cluster.outputs[..3] {
        assert_eq!(output.certified_plans.len(), 1, "the certificate forms without it");
        let named =
            |alarm: &CycleAlarm| matches!(alarm, CycleAlarm::Disagreement { by, .. } if by.as_u16() == 3);
        assert!(output.alarms.iter().any(named), "{:?}", output.alarms);
    }
}

#[test]
fn a_restarted_replica_resends_the_report_that_it_signed_before() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    let mut again = new_cycle(&cluster.committee, 0);
    for seal in cluster.outputs[0].signing_records.clone() {
        again.restore_signing_record(seal);
    }
    assert_eq!(again.newest_reported_window(), Some(WindowIndex::new(FIRST_WINDOW)));
    let anything = UnseenSources::all_sources();
    again.report_window(
        WindowIndex::new(FIRST_WINDOW),
        summary_with_backlog(99),
        &anything,
        UnixMillis::new(99_999_999),
    );
    assert!(again.poll_output().is_none(), "a window is reported once, even if the summary differs");
    again.resubmit_after_restart();
    let Some(CycleOutput::Submit(command)) = again.poll_output() else {
        panic!("the recorded bytes are sent again")
    };
    let sealed = cluster.outputs[0].signing_records.iter().find_map(|seal| match seal {
        SigningRecord::Report { head, .. } => Some(head.clone()),
        SigningRecord::Endorsed { .. } | SigningRecord::Forgotten(_) | SigningRecord::Conduct { .. } => None,
    });
    assert_eq!(Some(command.head), sealed);
}

#[test]
fn heads_are_certified_periodically_with_increasing_numbers() {
    let mut cluster = CycleTestCluster::new();
    for window in FIRST_WINDOW..FIRST_WINDOW + 4 {
        cluster.commit_reports(window, |_| summary_with_backlog(2));
        cluster.deliver_endorsements(&[0, 1, 2, 3]);
    }
    for output in &cluster.outputs {
        let numbers: Vec<_> =
            output.certified_heads.iter().map(|head| head.document().number.number()).collect();
        assert!(numbers.len() >= 3 && numbers.is_sorted(), "{numbers:?}");
    }
}

#[test]
fn a_replica_that_withholds_endorsements_raises_no_alarm_and_still_gets_the_certificate() {
    let mut cluster = CycleTestCluster::new();
    cluster.cycles[0].set_withheld_endorsements(super::WithheldEndorsements::Plans);
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    cluster.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(37));
    let plans = |output: &CollectedOutputs| {
        output.endorsements.iter().filter(|one| one.subject.kind == SubjectKind::Plan).count()
    };
    assert_eq!((plans(&cluster.outputs[0]), plans(&cluster.outputs[1])), (0, 1));
    cluster.deliver_endorsements(&[1, 2, 3]);
    assert!(cluster.outputs[0].alarms.is_empty(), "{:?}", cluster.outputs[0].alarms);
    assert_eq!(cluster.outputs[0].certified_plans.len(), 1);
}

/// Creates a fresh replica and installs another replica's snapshot in it.
fn restored_from_snapshot(cluster: &CycleTestCluster, index: u16, snapshot: &[u8]) -> Cycle {
    let mut joined = new_cycle(&cluster.committee, index);
    joined.install(snapshot).expect("the snapshot is this cluster's");
    joined
}

#[test]
fn a_replica_restored_from_a_snapshot_behaves_like_its_peers() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    cluster.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(2));
    let snapshot = cluster.cycles[1].snapshot();
    cluster.cycles[0] = restored_from_snapshot(&cluster, 0, &snapshot);
    cluster.outputs[0] = CollectedOutputs::default();
    cluster.commit_reports(FIRST_WINDOW + 2, |_| summary_with_backlog(37));
    assert_eq!(cluster.outputs[0].plans, cluster.outputs[1].plans, "it derives the same plan");
    cluster.deliver_endorsements(&[0, 1, 2, 3]);
    let late = UnixMillis::new((FIRST_WINDOW + 3) * WINDOW.as_millis() + 4_000);
    for index in 0..4 {
        cluster.cycles[index].run_periodic_work(late);
        cluster.collect_outputs(index);
    }
    cluster.commit_submitted_commands();
    assert!(cluster.outputs.iter().all(|output| output.alarms.is_empty()));
    assert_eq!(cluster.outputs[0].certified_plans.len(), 1);
    let roots: Vec<_> = cluster.cycles.iter().map(Cycle::snapshot_root_digest).collect();
    assert!(roots.windows(2).all(|pair| pair[0] == pair[1]));
    let newest = cluster.cycles[0].state().newest_plans().next().cloned();
    assert_eq!(newest.map(|newest| newest.document().clone()), cluster.outputs[1].plans.first().cloned());
}

#[test]
fn endorsements_from_before_a_snapshot_raise_no_alarm() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    cluster.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(37));
    let endorsements = cluster.cycles[1].endorsements();
    let snapshot = cluster.cycles[1].snapshot();
    let mut joined = restored_from_snapshot(&cluster, 0, &snapshot);
    for endorsement in endorsements {
        joined
            .receive_endorsement(ReplicaIndex::new(1), endorsement)
            .expect("honest endorsements are accepted");
    }
    cluster.cycles[0] = joined;
    cluster.commit_reports(FIRST_WINDOW + 2, |_| summary_with_backlog(37));
    assert!(cluster.outputs[0].alarms.is_empty(), "{:?}", cluster.outputs[0].alarms);
}

#[test]
fn installing_a_snapshot_discards_derived_documents_and_reuses_peer_endorsements() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    cluster.deliver_endorsements(&[0, 1, 2, 3]);
    let certified = cluster.cycles[1].snapshot();
    let tip = cluster.tip.clone();
    // Replica 0 diverges: it applies a block that was never committed, with reports that the real cluster
    // never signed.
    let mut wrong = CycleTestCluster::new();
    std::mem::swap(&mut wrong.cycles[0], &mut cluster.cycles[0]);
    for cycle in &mut wrong.cycles[1..] {
        cycle.install(&certified).expect("the snapshot is this cluster's");
    }
    wrong.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(60));
    let plan_of = |output: &CollectedOutputs| {
        output.endorsements.iter().find(|one| one.subject.kind == SubjectKind::Plan).cloned()
    };
    let own = plan_of(&wrong.outputs[0]).expect("it derived a plan");
    std::mem::swap(&mut wrong.cycles[0], &mut cluster.cycles[0]);
    cluster.tip = tip;

    // The others continue without it. Their endorsements contradict what it derived.
    let mut absent = new_cycle(&cluster.committee, 0);
    std::mem::swap(&mut absent, &mut cluster.cycles[0]);
    cluster.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(37));
    let others: Vec<_> = (1..4).filter_map(|index| plan_of(&cluster.outputs[index])).collect();
    std::mem::swap(&mut absent, &mut cluster.cycles[0]);
    assert!(others.iter().all(|other| other.subject == own.subject && other.digest != own.digest));
    cluster.outputs[0] = CollectedOutputs::default();
    for other in &others {
        cluster.cycles[0]
            .receive_endorsement(other.signer, other.clone())
            .expect("honest endorsements are accepted");
    }
    cluster.collect_outputs(0);
    assert_eq!(
        cluster.outputs[0].alarms.len(),
        3,
        "each peer endorses a different digest from this replica's"
    );

    // Replica 0 restarts from the certified state and applies the committed block.
    cluster.cycles[0].install(&certified).expect("the snapshot is this cluster's");
    assert!(cluster.cycles[0].endorsements().iter().all(|one| one.subject != own.subject));
    cluster.outputs[0] = CollectedOutputs::default();
    cluster.cycles[0].commit(&cluster.newest.clone().expect("a block was ordered"));
    cluster.collect_outputs(0);
    let output = &cluster.outputs[0];
    let [CycleAlarm::OwnContradiction { subject, endorsed, .. }] = output.alarms.as_slice() else {
        panic!("expected only an alarm about its own earlier endorsement: {:?}", output.alarms)
    };
    assert_eq!((subject, *endorsed), (&own.subject, own.digest));
    assert!(plan_of(output).is_none(), "it endorses one digest for a subject");
    let [certified] = output.certified_plans.as_slice() else { panic!("the others are a quorum") };
    assert_eq!(certified.digest(), others[0].digest);
}

/// When the format of a snapshot changes, raise `Rules::state_version` and pin the new digest here. A replica
/// must refuse another format, not misread it.
#[test]
fn each_snapshot_format_has_a_distinct_version() {
    let pinned = [
        (Rules::One, 10, "b1672f79ab6f03b134fc55cda9e9194bc3ac9923039dc2fc0fe3379f3467ba62"),
        (Rules::Two, 17, "c880456dc992f201aadbaec493088f17336d92e7c2f44fef2c70759d16dd1fc5"),
        (Rules::Three, 21, "82e97ea6aad46a32c3ad2665f56e7ea30afe07c327613afb2dcc9c876084ea7f"),
        (Rules::Four, 33, "885d0d6b04cbdd566ce9e64bf428b91f6f9beafd207e9ad5d52d837733dbe27b"),
    ];
    for (rules, pinned_version, digest) in pinned {
        let mut cluster = CycleTestCluster::from_genesis(&Genesis { rules, ..genesis() });
        cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
        cluster.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(37));
        cluster.deliver_endorsements(&[0, 1, 2, 3]);
        let cycle = &cluster.cycles[0];
        let snapshot = cycle.snapshot();
        let version =
            u32::from_le_bytes(snapshot[..4].try_into().expect("the snapshot starts with its version"));
        let analysis = borsh::to_vec(&cycle.analyzer).expect("in memory");
        assert!(snapshot.ends_with(&analysis));
        let form = (version, Digest::of(&analysis).to_string());
        let mut lines = vec![format!("version {version}, {} bytes", analysis.len())];
        lines.extend(outline::compact_debug_lines(&cycle.analyzer));
        transcript::assert_matches_transcript(&format!("snapshot-rules-{}", rules.number()), &lines, &form.1);
        assert_eq!(
            form,
            (pinned_version, digest.to_owned()),
            "raise the state version (unless only the test data changed), then pin the new digest; the \
             digest for rules 1 must never change"
        );
    }
}

#[test]
fn signing_records_survive_a_snapshot_install_and_a_restore() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    cluster.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(37));
    let snapshot = cluster.cycles[1].snapshot();
    let before = cluster.cycles[0].signing_records();
    cluster.cycles[0].install(&snapshot).expect("the snapshot is this cluster's");
    assert_eq!(cluster.cycles[0].signing_records(), before);
    let mut again = restored_from_snapshot(&cluster, 0, &snapshot);
    before.iter().for_each(|seal| again.restore_signing_record(seal.clone()));
    assert_eq!(again.signing_records(), before);
    assert_eq!(again.newest_reported_window(), Some(WindowIndex::new(FIRST_WINDOW + 1)));
}

#[test]
fn a_snapshot_that_is_refused_changes_nothing() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(2));
    let sound = cluster.cycles[1].snapshot();
    cluster.commit_reports(FIRST_WINDOW + 1, |_| summary_with_backlog(37));
    let root = cluster.cycles[0].snapshot_root_digest();
    let longer = [sound.as_slice(), &[0]].concat();
    for refused in [&sound[..sound.len() - 1], &sound[1..], &longer, &[]] {
        assert!(cluster.cycles[0].install(refused).is_err());
        assert_eq!(cluster.cycles[0].snapshot_root_digest(), root);
    }
}

#[test]
fn replica_memory_does_not_grow_with_the_number_of_windows() {
    // No agent answers, so the next plan needs the previous one to expire.
    let mut genesis = genesis();
    for action in genesis.policies.iter_mut().filter_map(|policy| policy.action.as_mut()) {
        action.expiry = Millis::from_secs(400);
    }
    let mut cluster = CycleTestCluster::from_genesis(&genesis);
    // The last replica acts like the store's follower: it derives everything and endorses nothing.
    cluster.cycles[3].set_withheld_endorsements(super::WithheldEndorsements::Everything);
    let mut kept = Vec::new();
    // Each backlog causes one plan. The first measurement follows more plans than a target keeps signing records for.
    for window in 0..192 {
        cluster.commit_reports(FIRST_WINDOW + window, |_| {
            summary_with_backlog(if window % 8 < 4 { 40 } else { 2 })
        });
        cluster.deliver_endorsements(&[0, 1, 2]);
        let now = UnixMillis::new((FIRST_WINDOW + window + 1) * WINDOW.as_millis() + 4_000);
        for index in 0..4 {
            cluster.cycles[index].run_periodic_work(now);
            cluster.collect_outputs(index);
            cluster.outputs[index].signing_records.clear();
        }
        cluster.commit_submitted_commands();
        if window == 143 || window == 191 {
            let of = |cycle: &Cycle| (cycle.signing_records().len(), cycle.collector.memory_bytes());
            kept.push(cluster.cycles.iter().map(of).collect::<Vec<_>>());
        }
    }
    let plans: usize = cluster.outputs[0].certified_plans.len();
    assert!(plans > 1, "plans were made");
    let [half, whole] = kept.as_slice() else { panic!("expected two measurements") };
    for ((seals, bytes), (more_seals, more_bytes)) in half.iter().zip(whole) {
        assert!(more_seals <= &(seals + 2), "{seals} signing records, then {more_seals}");
        assert!(*more_bytes <= bytes + 4_096, "{bytes} bytes in the collector, then {more_bytes}");
    }
}

/// A replica that is behind can receive a peer's signature on a plan for a newly added target that it does
/// not know yet (FOLD-F5).
#[test]
fn an_endorsement_for_a_target_that_is_not_known_yet_is_not_an_error() {
    let mut cluster = CycleTestCluster::new();
    cluster.commit_reports(FIRST_WINDOW, |_| summary_with_backlog(37));
    let endorsements = &cluster.outputs[1].endorsements;
    let mut ahead = endorsements.first().expect("it derived a plan").clone();
    ahead.subject.of = "airflow/added".into();
    assert_eq!(cluster.cycles[0].receive_endorsement(ahead.signer, ahead.clone()), Ok(()));
}
