//! Tests that run four control cycles on one log, which the test orders itself.

mod advice;
mod approvals;
mod claims;
mod detectors;
mod ending;
mod expressions;
mod fleet;
mod instances;
#[path = "../../tests/support/outline.rs"]
mod outline;
mod policies;
mod retries;
mod rollbacks;
#[path = "../../tests/support/transcript.rs"]
mod transcript;

use std::{collections::BTreeMap, sync::Arc};

use base64::Engine as _;

use super::{Alarm, Cycle, CycleConfig, Output, Seal};
use quorate_consensus::{
    Block, Command, Payload, QuorumCertificate,
    certify::{Endorsement, pledge_bytes},
};
use quorate_documents::{
    advice::Advice,
    certified::Certified,
    finding::Symptom,
    fixtures::{agent_key, committee, operators, receipt, replica_keys, seal, target},
    genesis::{Genesis, Parameters},
    head::Head,
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    plan::{DesiredState, OnStale, Plan},
    policy::{
        Action, Change as PolicyChange, Combine, Condition, Controls, Indicator, Mode, Policy, Risk,
        Selector, Side, Statistic, Target, TargetKind,
    },
    receipt::{Outcome, RECEIPT_TYPE, Receipt},
    rules::Rules,
};
use quorate_knowledge::log::{
    change::Change,
    command::{ControlCommand, EncodedCommand},
};
use quorate_monitor::Unseen;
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
            mode: Mode::Act,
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
                combine: Combine::Sum,
            },
            condition: Condition::Threshold {
                side: Side::Above,
                enter: Quantity::from_i64(20),
                leave: Quantity::from_i64(5),
                hold: Millis::ZERO,
            },
            action: Some(Action {
                target: target(),
                change: PolicyChange::AddSlots(3),
                cooldown: minute,
                expiry: Millis::from_secs(900),
                risk: Risk::Low,
                on_stale: OnStale::Hold,
                verify_within: minute,
                controls: Controls::ACTING,
                witnesses: Vec::new(),
            }),
            for_each: None,
            over: None,
        }],
        instances: Default::default(),
    }
}

fn backlog(value: i64) -> WindowSummary {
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
struct Said {
    seals: Vec<Seal>,
    endorsements: Vec<Endorsement>,
    submitted: Vec<EncodedCommand>,
    changes: Vec<Change>,
    plans: Vec<Plan>,
    certified_plans: Vec<Certified<Plan>>,
    certified_heads: Vec<Certified<Head>>,
    certified_advice: Vec<(String, Certified<Advice>)>,
    alarms: Vec<Alarm>,
}

struct Cluster {
    committee: Arc<Committee>,
    cycles: Vec<Cycle>,
    said: Vec<Said>,
    tip: QuorumCertificate,
    /// The newest ordered block.
    newest: Option<Arc<Block>>,
}

impl Cluster {
    fn new() -> Self {
        Self::of(&genesis())
    }

    fn of(genesis: &Genesis) -> Self {
        Self::in_epoch(genesis, committee())
    }

    fn in_epoch(genesis: &Genesis, committee: Committee) -> Self {
        let committee = Arc::new(committee);
        let tip = QuorumCertificate::genesis(&committee);
        let cycles = (0..4).map(|place| cycle_of(genesis, &committee, place)).collect();
        Self { committee, cycles, said: (0..4).map(|_| Said::default()).collect(), tip, newest: None }
    }

    fn collect(&mut self, place: usize) {
        let said = &mut self.said[place];
        while let Some(output) = self.cycles[place].poll_output() {
            match output {
                Output::Seal(seal) => said.seals.push(seal),
                Output::Endorse(endorsement) => said.endorsements.push(endorsement),
                Output::Submit(command) => said.submitted.push(command),
                Output::Folded(folded) => said.changes.extend(folded.changes),
                Output::Decided(decided) => {
                    let of_cycle = |change: &Change| matches!(change, Change::WindowClosed(closed) if closed.cycle == decided.cycle);
                    assert!(
                        said.changes.iter().any(of_cycle),
                        "a closed window is emitted before its decisions"
                    );
                    said.plans.extend(decided.plans.into_iter().map(|(_, plan)| plan));
                }
                Output::PlanCertified(plan) => said.certified_plans.push(*plan),
                Output::HeadCertified(head) => said.certified_heads.push(*head),
                Output::AdviceCertified { policy, advice } => said.certified_advice.push((policy, *advice)),
                Output::Alarm(alarm) => said.alarms.push(alarm),
            }
        }
    }

    /// Makes every replica report this window, and commits all reports in one block.
    fn report(&mut self, window: u64, of: impl Fn(usize) -> WindowSummary) {
        let window = WindowIndex::new(window);
        let now = window.close(WINDOW).plus(Millis::from_secs(2));
        for place in 0..4 {
            self.cycles[place].report(window, of(place), &Unseen::default(), now);
            self.collect(place);
        }
        self.order();
    }

    /// Commits all submitted commands in one block, without duplicates.
    fn order(&mut self) {
        let mut commands: Vec<EncodedCommand> = Vec::new();
        for said in &mut self.said {
            for command in said.submitted.drain(..) {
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
        for place in 0..4 {
            self.cycles[place].commit(&block);
            self.collect(place);
        }
        self.newest = Some(block);
    }

    /// Delivers the endorsements of these replicas to all others.
    fn endorse(&mut self, from: &[usize]) {
        for sender in from.iter().copied() {
            let endorsements = std::mem::take(&mut self.said[sender].endorsements);
            for receiver in (0..4).filter(|receiver| *receiver != sender) {
                for endorsement in endorsements.clone() {
                    let from = ReplicaIndex::new(u16::try_from(sender).expect("four"));
                    self.cycles[receiver]
                        .receive(from, endorsement)
                        .expect("honest endorsements are accepted");
                }
                self.collect(receiver);
            }
        }
    }

    /// Runs one full window on all replicas. Returns the logged plan, if any, after checking that all
    /// replicas derived the same one.
    fn window(&mut self, index: u64, summary: &WindowSummary) -> Option<Plan> {
        for said in &mut self.said {
            said.plans.clear();
        }
        self.report(index, |_| summary.clone());
        self.endorse(&[0, 1, 2, 3]);
        let late = UnixMillis::new((index + 1) * WINDOW.as_millis() + 4_000);
        for place in 0..4 {
            self.cycles[place].tick(late);
            self.collect(place);
        }
        self.order();
        let plans = self.said[0].plans.clone();
        for said in &self.said {
            assert_eq!(said.plans, plans, "equal logs give equal plans");
            assert_eq!(said.alarms, []);
        }
        assert!(plans.len() <= 1);
        plans.into_iter().next()
    }

    /// Commits the agent's receipt for a plan.
    fn answer(&mut self, plan: &Plan, counter: u64, outcome: Outcome) {
        let after = if outcome == (Outcome::Applied {}) { plan.desired } else { plan.preconditions.state };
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
        let envelope = seal(RECEIPT_TYPE, receipt.to_bytes(), &[agent_key()]);
        self.said[0].submitted.push(ControlCommand::Receipt { envelope }.encode());
        self.order();
    }
}

fn cycle(committee: &Arc<Committee>, place: u16) -> Cycle {
    cycle_of(&genesis(), committee, place)
}

fn cycle_of(genesis: &Genesis, committee: &Arc<Committee>, place: u16) -> Cycle {
    Cycle::new(CycleConfig {
        former: Vec::new(),
        genesis: genesis.clone(),
        committee: Arc::clone(committee),
        operators: operators(),
        me: ReplicaIndex::new(place),
        key: replica_keys()[usize::from(place)].clone(),
    })
    .expect("the genesis is valid")
}

const FIRST: u64 = 1000;

#[test]
fn a_backlog_becomes_one_logged_plan_that_every_replica_derived_alone() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(2));
    cluster.report(FIRST + 1, |_| backlog(37));
    for said in &cluster.said {
        let [plan] = said.plans.as_slice() else { panic!("one plan, not {:?}", said.plans) };
        assert_eq!(plan.desired, DesiredState::Slots { slots: 6 });
        assert!(said.certified_plans.is_empty(), "no peer's signature has arrived yet");
    }
    cluster.endorse(&[0, 1, 2, 3]);
    assert!(cluster.said.iter().all(|said| said.certified_plans.len() == 1));
    let late = UnixMillis::new((FIRST + 2) * WINDOW.as_millis() + 4_000);
    for place in 0..4 {
        cluster.cycles[place].tick(late);
        cluster.collect(place);
    }
    cluster.order();
    for said in &cluster.said {
        let logged = said.changes.iter().filter(|change| matches!(change, Change::PlanLogged(_)));
        assert_eq!(logged.count(), 1, "a plan is logged once, however many submit it");
        assert!(said.alarms.is_empty());
    }
    let roots: Vec<_> = cluster.cycles.iter().map(Cycle::root).collect();
    assert!(roots.windows(2).all(|pair| pair[0] == pair[1]), "equal logs give equal state");
}

#[test]
fn a_tick_that_is_not_committed_yet_is_not_followed_by_another_for_the_same_window() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(2));
    for window in [FIRST + 1, FIRST + 2] {
        let window = WindowIndex::new(window);
        let close = window.close(WINDOW);
        for place in 0..3 {
            cluster.cycles[place].report(
                window,
                backlog(2),
                &Unseen::default(),
                close.plus(Millis::from_secs(2)),
            );
            cluster.collect(place);
        }
        cluster.order();
        // Nothing is committed for a minute, while the replica keeps ticking.
        for seconds in 0..60 {
            cluster.cycles[0].tick(close.plus(Millis::from_secs(seconds)));
            cluster.collect(0);
        }
        assert_eq!(cluster.said[0].submitted.len(), 1, "window {window}");
        cluster.said[0].submitted.clear();
    }
}

#[test]
fn nothing_that_is_sent_before_the_certificate_holds_the_plans_bytes() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(2));
    cluster.report(FIRST + 1, |_| backlog(37));
    for said in &cluster.said {
        let [plan] = said.plans.as_slice() else { panic!("one plan, not {:?}", said.plans) };
        let body = plan.to_bytes();
        let mut sent: Vec<Vec<u8>> =
            said.endorsements.iter().map(|one| borsh::to_vec(one).expect("in memory")).collect();
        sent.extend(said.submitted.iter().map(|one| [one.head.clone(), one.body.clone()].concat()));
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

/// One of four replicas is down, so there is no way to determine which of the other three is wrong.
#[test]
fn three_reports_that_disagree_are_disputed_and_no_plan_rests_on_them() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(2));
    let window = WindowIndex::new(FIRST + 1);
    let after = |secs| window.close(WINDOW).plus(Millis::from_secs(secs));
    for (place, length) in [2, 37, 37].into_iter().enumerate() {
        cluster.cycles[place].report(window, backlog(length), &Unseen::default(), after(2));
        cluster.collect(place);
    }
    cluster.order();
    for place in 0..3 {
        cluster.cycles[place].tick(after(9));
        cluster.collect(place);
    }
    cluster.order();
    for said in &cluster.said {
        let found = |change: &Change| {
            let Change::Found { finding, .. } = change else { return None };
            Some(finding.symptom)
        };
        let found: Vec<Symptom> = said.changes.iter().filter_map(found).collect();
        assert_eq!((found.as_slice(), said.plans.len()), (&[Symptom::Disputed][..], 0));
    }
}

#[test]
fn a_replica_that_lies_about_what_it_saw_changes_no_plan_and_is_named_when_it_endorses_another() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(2));
    cluster.report(FIRST + 1, |place| backlog(if place == 3 { 1_000_000 } else { 2 }));
    assert!(cluster.said.iter().all(|said| said.plans.is_empty()), "one lying replica cannot trigger a plan");
    cluster.report(FIRST + 2, |place| backlog(if place == 3 { 0 } else { 40 }));
    assert!(
        cluster.said.iter().all(|said| said.plans.len() == 1),
        "one lying replica cannot suppress a plan"
    );
    for endorsement in &mut cluster.said[3].endorsements {
        endorsement.digest = Digest::of(b"forged");
        let pledge = pledge_bytes(&cluster.committee, &endorsement.subject, endorsement.digest);
        endorsement.pledge = replica_keys()[3].sign(&pledge);
    }
    cluster.endorse(&[0, 1, 2, 3]);
    for said in &cluster.said[..3] {
        assert_eq!(said.certified_plans.len(), 1, "the certificate forms without it");
        let named = |alarm: &Alarm| matches!(alarm, Alarm::Disagreement { by, .. } if by.place() == 3);
        assert!(said.alarms.iter().any(named), "{:?}", said.alarms);
    }
}

#[test]
fn a_replica_that_starts_again_signs_what_it_signed_before() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(2));
    let mut again = cycle(&cluster.committee, 0);
    for seal in cluster.said[0].seals.clone() {
        again.restore(seal);
    }
    assert_eq!(again.newest_report(), Some(WindowIndex::new(FIRST)));
    let anything = Unseen::of_any();
    again.report(WindowIndex::new(FIRST), backlog(99), &anything, UnixMillis::new(99_999_999));
    assert!(again.poll_output().is_none(), "a window is reported once, even if the summary differs");
    again.resubmit();
    let Some(Output::Submit(command)) = again.poll_output() else {
        panic!("the recorded bytes are sent again")
    };
    let sealed = cluster.said[0].seals.iter().find_map(|seal| match seal {
        Seal::Report { head, .. } => Some(head.clone()),
        Seal::Endorsed { .. } | Seal::Forgotten(_) | Seal::Conduct { .. } => None,
    });
    assert_eq!(Some(command.head), sealed);
}

#[test]
fn heads_are_certified_for_every_slot() {
    let mut cluster = Cluster::new();
    for window in FIRST..FIRST + 4 {
        cluster.report(window, |_| backlog(2));
        cluster.endorse(&[0, 1, 2, 3]);
    }
    for said in &cluster.said {
        let numbers: Vec<_> =
            said.certified_heads.iter().map(|head| head.document().number.number()).collect();
        assert!(numbers.len() >= 3 && numbers.is_sorted(), "{numbers:?}");
    }
}

#[test]
fn a_replica_that_holds_its_endorsements_accuses_nobody_and_still_learns_the_certificate() {
    let mut cluster = Cluster::new();
    cluster.cycles[0].withhold(super::Withheld::Plans);
    cluster.report(FIRST, |_| backlog(2));
    cluster.report(FIRST + 1, |_| backlog(37));
    let plans = |said: &Said| {
        said.endorsements.iter().filter(|one| one.subject.kind == super::SubjectKind::Plan).count()
    };
    assert_eq!((plans(&cluster.said[0]), plans(&cluster.said[1])), (0, 1));
    cluster.endorse(&[1, 2, 3]);
    assert!(cluster.said[0].alarms.is_empty(), "{:?}", cluster.said[0].alarms);
    assert_eq!(cluster.said[0].certified_plans.len(), 1);
}

/// Creates a fresh replica and installs another replica's snapshot in it.
fn joined(cluster: &Cluster, place: u16, snapshot: &[u8]) -> Cycle {
    let mut joined = cycle(&cluster.committee, place);
    joined.install(snapshot).expect("the snapshot is this cluster's");
    joined
}

#[test]
fn a_replica_that_goes_on_from_a_snapshot_takes_part_as_if_it_had_been_there() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(2));
    cluster.report(FIRST + 1, |_| backlog(2));
    let snapshot = cluster.cycles[1].snapshot();
    cluster.cycles[0] = joined(&cluster, 0, &snapshot);
    cluster.said[0] = Said::default();
    cluster.report(FIRST + 2, |_| backlog(37));
    assert_eq!(cluster.said[0].plans, cluster.said[1].plans, "it derives the same plan");
    cluster.endorse(&[0, 1, 2, 3]);
    let late = UnixMillis::new((FIRST + 3) * WINDOW.as_millis() + 4_000);
    for place in 0..4 {
        cluster.cycles[place].tick(late);
        cluster.collect(place);
    }
    cluster.order();
    assert!(cluster.said.iter().all(|said| said.alarms.is_empty()));
    assert_eq!(cluster.said[0].certified_plans.len(), 1);
    let roots: Vec<_> = cluster.cycles.iter().map(Cycle::root).collect();
    assert!(roots.windows(2).all(|pair| pair[0] == pair[1]));
    let newest = cluster.cycles[0].state().newest_plans().next().cloned();
    assert_eq!(newest.map(|newest| newest.document().clone()), cluster.said[1].plans.first().cloned());
}

#[test]
fn endorsements_of_what_was_derived_before_a_snapshot_accuse_nobody() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(2));
    cluster.report(FIRST + 1, |_| backlog(37));
    let endorsements = cluster.cycles[1].endorsements();
    let snapshot = cluster.cycles[1].snapshot();
    let mut joined = joined(&cluster, 0, &snapshot);
    for endorsement in endorsements {
        joined.receive(ReplicaIndex::new(1), endorsement).expect("honest endorsements are accepted");
    }
    cluster.cycles[0] = joined;
    cluster.report(FIRST + 2, |_| backlog(37));
    assert!(cluster.said[0].alarms.is_empty(), "{:?}", cluster.said[0].alarms);
}

#[test]
fn what_was_derived_before_a_reload_counts_no_more_and_what_peers_said_of_it_counts_again() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(2));
    cluster.endorse(&[0, 1, 2, 3]);
    let (certified, tip) = (cluster.cycles[1].snapshot(), cluster.tip.clone());
    // Replica 0 diverges: it applies a block that was never committed, with reports that the real cluster
    // never signed.
    let mut wrong = Cluster::new();
    std::mem::swap(&mut wrong.cycles[0], &mut cluster.cycles[0]);
    for place in 1..4 {
        wrong.cycles[place].install(&certified).expect("the snapshot is this cluster's");
    }
    wrong.report(FIRST + 1, |_| backlog(60));
    let plan_of = |said: &Said| {
        said.endorsements.iter().find(|one| one.subject.kind == super::SubjectKind::Plan).cloned()
    };
    let own = plan_of(&wrong.said[0]).expect("it derived a plan");
    std::mem::swap(&mut wrong.cycles[0], &mut cluster.cycles[0]);
    cluster.tip = tip;

    // The others continue without it. Their endorsements contradict what it derived.
    let mut absent = cycle(&cluster.committee, 0);
    std::mem::swap(&mut absent, &mut cluster.cycles[0]);
    cluster.report(FIRST + 1, |_| backlog(37));
    let others: Vec<_> = (1..4).filter_map(|place| plan_of(&cluster.said[place])).collect();
    std::mem::swap(&mut absent, &mut cluster.cycles[0]);
    assert!(others.iter().all(|other| other.subject == own.subject && other.digest != own.digest));
    cluster.said[0] = Said::default();
    for other in &others {
        cluster.cycles[0].receive(other.signer, other.clone()).expect("honest endorsements are accepted");
    }
    cluster.collect(0);
    assert_eq!(cluster.said[0].alarms.len(), 3, "each peer endorses a different digest from this replica's");

    // Replica 0 restarts from the certified state and applies the committed block.
    cluster.cycles[0].install(&certified).expect("the snapshot is this cluster's");
    assert!(cluster.cycles[0].endorsements().iter().all(|one| one.subject != own.subject));
    cluster.said[0] = Said::default();
    cluster.cycles[0].commit(&cluster.newest.clone().expect("a block was ordered"));
    cluster.collect(0);
    let said = &cluster.said[0];
    let [Alarm::OwnContradiction { subject, endorsed, .. }] = said.alarms.as_slice() else {
        panic!("expected only an alarm about its own earlier endorsement: {:?}", said.alarms)
    };
    assert_eq!((subject, *endorsed), (&own.subject, own.digest));
    assert!(plan_of(said).is_none(), "it endorses one digest for a subject");
    let [certified] = said.certified_plans.as_slice() else { panic!("the others are a quorum") };
    assert_eq!(certified.digest(), others[0].digest);
}

/// When the format of a snapshot changes, raise `Rules::state_version` and pin the new digest here. A replica must refuse another
/// format, not misread it.
#[test]
fn the_form_of_a_snapshot_has_its_own_version() {
    let pinned = [
        (Rules::One, 10, "b1672f79ab6f03b134fc55cda9e9194bc3ac9923039dc2fc0fe3379f3467ba62"),
        (Rules::Two, 17, "c880456dc992f201aadbaec493088f17336d92e7c2f44fef2c70759d16dd1fc5"),
        (Rules::Three, 19, "82e97ea6aad46a32c3ad2665f56e7ea30afe07c327613afb2dcc9c876084ea7f"),
    ];
    for (rules, pinned_version, digest) in pinned {
        let mut cluster = Cluster::of(&Genesis { rules, ..genesis() });
        cluster.report(FIRST, |_| backlog(2));
        cluster.report(FIRST + 1, |_| backlog(37));
        cluster.endorse(&[0, 1, 2, 3]);
        let cycle = &cluster.cycles[0];
        let snapshot = cycle.snapshot();
        let version =
            u32::from_le_bytes(snapshot[..4].try_into().expect("the snapshot starts with its version"));
        let analysis = borsh::to_vec(&cycle.analyzer).expect("in memory");
        assert!(snapshot.ends_with(&analysis));
        let form = (version, Digest::of(&analysis).to_string());
        let mut lines = vec![format!("version {version}, {} bytes", analysis.len())];
        lines.extend(outline::outline(&cycle.analyzer));
        transcript::assert_matches(&format!("snapshot-rules-{}", rules.number()), &lines, &form.1);
        assert_eq!(
            form,
            (pinned_version, digest.to_owned()),
            "raise the state version (unless only the test data changed), then pin the new digest; the \
             digest for rules 1 must never change"
        );
    }
}

#[test]
fn what_was_signed_stays_known_when_a_snapshot_is_installed_and_when_the_seals_are_restated() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(2));
    cluster.report(FIRST + 1, |_| backlog(37));
    let snapshot = cluster.cycles[1].snapshot();
    let before = cluster.cycles[0].seals();
    cluster.cycles[0].install(&snapshot).expect("the snapshot is this cluster's");
    assert_eq!(cluster.cycles[0].seals(), before);
    let mut again = joined(&cluster, 0, &snapshot);
    before.iter().for_each(|seal| again.restore(seal.clone()));
    assert_eq!(again.seals(), before);
    assert_eq!(again.newest_report(), Some(WindowIndex::new(FIRST + 1)));
}

#[test]
fn a_snapshot_that_is_refused_changes_nothing() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(2));
    let sound = cluster.cycles[1].snapshot();
    cluster.report(FIRST + 1, |_| backlog(37));
    let root = cluster.cycles[0].root();
    let longer = [sound.as_slice(), &[0]].concat();
    for refused in [&sound[..sound.len() - 1], &sound[1..], &longer, &[]] {
        assert!(cluster.cycles[0].install(refused).is_err());
        assert_eq!(cluster.cycles[0].root(), root);
    }
}

#[test]
fn nothing_that_a_replica_keeps_grows_with_the_number_of_windows() {
    let mut cluster = Cluster::new();
    // The last replica acts like the store's follower: it derives everything and endorses nothing.
    cluster.cycles[3].withhold(super::Withheld::Everything);
    let mut kept = Vec::new();
    for window in 0..96 {
        cluster.report(FIRST + window, |_| backlog(if window % 12 < 6 { 40 } else { 2 }));
        cluster.endorse(&[0, 1, 2]);
        let now = UnixMillis::new((FIRST + window + 1) * WINDOW.as_millis() + 4_000);
        for place in 0..4 {
            cluster.cycles[place].tick(now);
            cluster.collect(place);
            cluster.said[place].seals.clear();
        }
        cluster.order();
        if window == 47 || window == 95 {
            let of = |cycle: &Cycle| (cycle.seals().len(), cycle.collector.memory_bytes());
            kept.push(cluster.cycles.iter().map(of).collect::<Vec<_>>());
        }
    }
    let plans: usize = cluster.said[0].certified_plans.len();
    assert!(plans > 1, "plans were made");
    let [half, whole] = kept.as_slice() else { panic!("expected two measurements") };
    for ((seals, bytes), (more_seals, more_bytes)) in half.iter().zip(whole) {
        assert!(more_seals <= &(seals + 2), "{seals} signing records, then {more_seals}");
        assert!(*more_bytes <= bytes + 4_096, "{bytes} bytes in the collector, then {more_bytes}");
    }
}

/// Targets are added while some replicas are behind (FOLD-F5).
#[test]
fn a_peer_that_knows_a_new_target_first_is_not_accused() {
    let mut cluster = Cluster::new();
    cluster.report(FIRST, |_| backlog(37));
    let endorsements = &cluster.said[1].endorsements;
    let mut ahead = endorsements.first().expect("it derived a plan").clone();
    ahead.subject.of = "airflow/added".into();
    assert_eq!(cluster.cycles[0].receive(ahead.signer, ahead.clone()), Ok(()));
}
