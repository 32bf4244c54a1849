//! Fuzzes the fold and the whole control cycle with logs of commands: arbitrary bytes, and validly signed
//! commands with arbitrary content.
//!
//! The targets have the keys of all replicas, so they also try inputs that would need a dishonest quorum.
//! Invariant: two replicas that apply the same log have equal states, and time, cycle numbers and head
//! numbers never decrease.

mod governance;
mod summary;

use std::{collections::BTreeMap, sync::Arc};

pub(crate) use self::governance::{example_actions, signed_request, state_report};
pub use self::summary::example_summary;

use self::summary::generate_summary;
use crate::{
    evidence::double_vote,
    messages::endorsement,
    script::FuzzScript,
    world::{CLUSTER, REPLICA_COUNT, replica_index, signed_envelope},
};
use quorate_consensus::{
    Block, Payload, QuorumCertificate,
    certify::{EndorsementSubject, SubjectKind},
};
use quorate_cycle::{Cycle, CycleConfig, CycleOutput};
use quorate_documents::{
    head::{Head, HeadEntry, Mode},
    observation::{ClockReading, MissedSamples, ReportHeader, WindowSummary},
    plan::{
        DecimalValue, DesiredState, Limits, OnStale, PLAN_TYPE, Plan, PlanReason, PlanVerification,
        Preconditions, VerifyElse, VerifyOp,
    },
    policy::{Policy, Risk},
    receipt::{RECEIPT_TYPE, Receipt, ReceiptOutcome, Refusal},
};
use quorate_knowledge::{
    conduct::ConductStatement,
    fold::ReplicatedState,
    log::{
        change::FoldChange,
        command::{ControlCommand, EncodedCommand, SharedBody},
        confirmation::Confirmation,
    },
    operator_request::{
        AllTargets, OperatorAction, OperatorRequest, StopMode, TargetSelection, policy_list::PolicyList,
    },
};
use quorate_types::{
    ConductCounts, CycleNumber, Digest, Epoch, HeadNumber, SecretKey, Shard, ShortName, UnixMillis,
    WindowIndex,
};

/// The maximum number of log commands that are generated from one fuzz input.
const MAX_COMMANDS: usize = 96;

/// The time at which a log starts, in Unix milliseconds: the start of window 100.
pub const START_MS: u64 = 1_000_000;

/// The number of commands per block in a generated log.
const COMMANDS_PER_BLOCK: usize = 4;

/// The reasons that a generated plan can have.
const PLAN_REASONS: [PlanReason; 8] = [
    PlanReason::Threshold,
    PlanReason::Absence,
    PlanReason::Capacity,
    PlanReason::Detector,
    PlanReason::Expression,
    PlanReason::Fallback,
    PlanReason::Rollback,
    PlanReason::Proposal,
];

/// Fuzzes decoding and applying one command, given as its head and body bytes.
pub fn fuzz_commands(bytes: &[u8]) {
    let mut script = FuzzScript::new(bytes);
    let (head, body) = (script.read_bytes(), script.take_rest());
    let shared = SharedBody::new(body);
    let mut state = CLUSTER.initial_state();
    let before = state.state_digest();
    let applied = state.apply(head, &shared);
    match ControlCommand::decode(head, &shared) {
        Ok(command) => {
            let again = command.encode();
            assert_eq!(
                (again.head.as_slice(), again.body.as_slice()),
                (head, body),
                "a command has one encoding"
            );
        }
        Err(_) => assert_eq!(applied.changes, [FoldChange::Malformed]),
    }
    assert!(
        applied.changes != [FoldChange::Malformed] || state.state_digest() == before,
        "a malformed command does not change the state"
    );
}

/// Applies one generated log to two states and checks that they stay equal.
pub fn fuzz_fold(bytes: &[u8]) {
    let (mut log, mut script) = (LogGenerator::new(), FuzzScript::new(bytes));
    let (mut first, mut second) = (CLUSTER.initial_state(), CLUSTER.initial_state());
    let mut written: Vec<EncodedCommand> = Vec::new();
    while written.len() < MAX_COMMANDS && !script.is_exhausted() {
        for command in log.generate_commands(&mut script, &first) {
            let before = (first.now(), first.cycle());
            let applied = first.apply(&command.head, &SharedBody::new(&command.body));
            assert!(before <= (first.now(), first.cycle()), "time and cycle number never decrease");
            applied.changes.iter().for_each(|change| log.record_change(change));
            let again = second.apply(&command.head, &SharedBody::new(&command.body));
            assert_eq!(applied, again, "equal logs give equal changes");
            written.push(command);
        }
    }
    assert_eq!(first.state_digest(), second.state_digest(), "equal logs give equal states");
}

/// Runs one generated log through the control cycles of two replicas, and delivers peer endorsements to the
/// first.
pub fn fuzz_cycle(bytes: &[u8]) {
    // The second replica only receives the blocks generated for the first.
    let (mut log, mut other, mut script) = (LogGenerator::new(), LogGenerator::new(), FuzzScript::new(bytes));
    let mut cycles = [0, 1].map(new_cycle);
    let mut justify = QuorumCertificate::genesis(CLUSTER.committee());
    let mut ordered = 0;
    while ordered < MAX_COMMANDS && !script.is_exhausted() {
        let block = log.generate_block(&mut script, cycles[0].state(), justify);
        ordered += block.payload().commands().len().max(1);
        justify = unsigned_certificate(&block);
        let now = UnixMillis::new(log.now);
        for cycle in &mut cycles {
            cycle.commit(&block);
            cycle.run_periodic_work(now);
        }
        let first = drain_outputs(&mut cycles[0], &mut log);
        let second = drain_outputs(&mut cycles[1], &mut other);
        assert_eq!(first.plans, second.plans, "equal logs give equal plans");
        for (number, plan) in &first.plans {
            let subject = EndorsementSubject { kind: SubjectKind::Plan, number: *number, of: plan.0.clone() };
            for (from, key) in CLUSTER.replicas.iter().enumerate().skip(1).take(script.pick(REPLICA_COUNT)) {
                let output = endorsement(subject.clone(), &plan.1, from, key);
                let _ = cycles[0].receive_endorsement(replica_index(from), output);
            }
        }
        drain_outputs(&mut cycles[0], &mut log);
    }
    assert_eq!(
        cycles[0].snapshot_root_digest(),
        cycles[1].snapshot_root_digest(),
        "equal logs give equal states"
    );
}

/// Returns a replica's control cycle in its initial state.
pub(crate) fn new_cycle(me: usize) -> Cycle {
    let config = CycleConfig {
        former: Vec::new(),
        genesis: CLUSTER.genesis.clone(),
        committee: Arc::new(CLUSTER.committee().clone()),
        operators: CLUSTER.root.operators().clone(),
        me: replica_index(me),
        key: CLUSTER.replicas[me].clone(),
    };
    Cycle::new(config).expect("the genesis is valid")
}

/// Generates blocks until they hold `commands` commands or the fuzz input ends, and commits each block to
/// `cycle`.
pub(crate) fn generate_and_commit_blocks(
    log: &mut LogGenerator,
    script: &mut FuzzScript<'_>,
    cycle: &mut Cycle,
    commands: usize,
) -> Vec<Arc<Block>> {
    let mut justify = QuorumCertificate::genesis(CLUSTER.committee());
    let (mut blocks, mut ordered) = (Vec::new(), 0);
    while ordered < commands && !script.is_exhausted() {
        let block = log.generate_block(script, cycle.state(), justify);
        ordered += block.payload().commands().len().max(1);
        justify = unsigned_certificate(&block);
        cycle.commit(&block);
        cycle.run_periodic_work(UnixMillis::new(log.now));
        drain_outputs(cycle, log);
        blocks.push(block);
    }
    blocks
}

/// Returns a quorum certificate for `block` that has no signatures. That suffices because the fold does not
/// check a block's signatures.
fn unsigned_certificate(block: &Block) -> QuorumCertificate {
    QuorumCertificate {
        view: block.view(),
        height: block.height(),
        block: block.id(),
        signatures: Vec::new(),
    }
}

/// The plans that a cycle decided, each as a cycle number, a target and the plan's bytes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DecidedPlans {
    plans: Vec<(u64, (String, Vec<u8>))>,
}

pub(crate) fn drain_outputs(cycle: &mut Cycle, log: &mut LogGenerator) -> DecidedPlans {
    let mut reported = DecidedPlans::default();
    while let Some(output) = cycle.poll_output() {
        match output {
            CycleOutput::Folded(folded) => folded.changes.iter().for_each(|change| log.record_change(change)),
            CycleOutput::Decided(decided) => {
                log.newest_bundle = decided.bundle.clone().or(log.newest_bundle.take());
                reported.plans.extend(decided.plans.iter().map(|(digest, plan)| {
                    let bytes = plan.to_bytes();
                    assert_eq!(*digest, Digest::of(&bytes));
                    (decided.cycle.number(), (plan.target.as_str().to_owned(), bytes))
                }));
            }
            CycleOutput::Submit(command) => log.earlier_commands.push(command),
            CycleOutput::Seal(_)
            | CycleOutput::Endorse(_)
            | CycleOutput::PlanCertified(_)
            | CycleOutput::AdviceCertified { .. }
            | CycleOutput::HeadCertified(_)
            | CycleOutput::Alarm(_) => {}
        }
    }
    reported
}

/// A generator of log commands. It tracks the time, plans, heads and earlier commands that new commands refer
/// to.
#[derive(Debug)]
pub(crate) struct LogGenerator {
    pub(crate) now: u64,
    /// The encoded evidence bundle of the newest cycle that derived a plan.
    pub(crate) newest_bundle: Option<Arc<[u8]>>,
    counter: u64,
    newest_plans: BTreeMap<String, Plan>,
    heads: BTreeMap<Shard, HeadNumber>,
    earlier_commands: Vec<EncodedCommand>,
}

impl LogGenerator {
    pub(crate) const fn new() -> Self {
        Self {
            now: START_MS,
            newest_bundle: None,
            counter: 0,
            newest_plans: BTreeMap::new(),
            heads: BTreeMap::new(),
            earlier_commands: Vec::new(),
        }
    }

    fn record_change(&mut self, change: &FoldChange) {
        match change {
            FoldChange::PlanLogged(certified) => {
                let plan = certified.document();
                self.newest_plans.insert(plan.target.as_str().to_owned(), plan.clone());
            }
            FoldChange::HeadDerived(head) => {
                let newest = self.heads.insert(head.shard, head.number).unwrap_or(HeadNumber::ZERO);
                assert!(newest <= head.number, "head numbers never decrease");
            }
            FoldChange::WindowClosed(_)
            | FoldChange::TimeMoved(_)
            | FoldChange::Gap { .. }
            | FoldChange::Found { .. }
            | FoldChange::PlanRefused { .. }
            | FoldChange::ReceiptLogged { .. }
            | FoldChange::ReceiptRefused { .. }
            | FoldChange::EffectSettled { .. }
            | FoldChange::AdviceScored { .. }
            | FoldChange::ReportRefused { .. }
            | FoldChange::OperatorRequestLogged { .. }
            | FoldChange::OperatorRequestRefused { .. }
            | FoldChange::PoliciesChanged(_)
            | FoldChange::EvidenceLogged(_)
            | FoldChange::EvidenceRefused { .. }
            | FoldChange::Conduct(_)
            | FoldChange::EpochEnded(_)
            | FoldChange::RootRefused(_)
            | FoldChange::Target { .. }
            | FoldChange::Malformed => {}
        }
    }

    /// Generates the next block of commands from the fuzz input.
    fn generate_block(
        &mut self,
        script: &mut FuzzScript<'_>,
        state: &ReplicatedState,
        justify: QuorumCertificate,
    ) -> Arc<Block> {
        let mut commands = Vec::new();
        while commands.len() < COMMANDS_PER_BLOCK && !script.is_exhausted() {
            commands.extend(self.generate_commands(script, state));
        }
        let carried =
            commands.into_iter().filter_map(|one| quorate_consensus::Command::new(one.head, one.body).ok());
        let view = justify.view.next();
        Arc::new(Block::new(view, replica_index(0), justify, Payload::new(carried.collect())))
    }

    /// Generates the next commands from the fuzz input, usually just one.
    fn generate_commands(
        &mut self,
        script: &mut FuzzScript<'_>,
        state: &ReplicatedState,
    ) -> Vec<EncodedCommand> {
        let commands = match script.pick(21) {
            0 => {
                self.now = self.now.saturating_add(script.read_u64().saturating_mul(1_000));
                return Vec::new();
            }
            1 => {
                return vec![EncodedCommand {
                    head: script.read_bytes().to_vec(),
                    body: script.read_bytes().to_vec(),
                }];
            }
            2 => {
                let back = script.pick(self.earlier_commands.len());
                return self.earlier_commands.iter().rev().nth(back).cloned().into_iter().collect();
            }
            3 => {
                let Some(mut changed) = self.earlier_commands.last().cloned() else { return Vec::new() };
                let part = if script.read_bool() { &mut changed.head } else { &mut changed.body };
                script.mutate(part);
                return vec![changed];
            }
            4 => vec![self.generate_clock_reading(script.pick(REPLICA_COUNT), script)],
            5 => (0..REPLICA_COUNT).map(|replica| self.generate_clock_reading(replica, script)).collect(),
            6 | 7 => {
                // Close a whole window, as an honest cluster would.
                self.now = self.now.saturating_add(10_000);
                let summary = generate_summary(script);
                let window = WindowIndex::from_time(
                    UnixMillis::new(self.now.saturating_sub(10_000)),
                    CLUSTER.genesis.parameters.window,
                );
                let all = 0..REPLICA_COUNT - usize::from(script.read_bool());
                all.map(|replica| {
                    signed_report(replica, window, self.now.saturating_add(2_000), false, summary.clone())
                })
                .collect()
            }
            8 => vec![self.arbitrary_report(script)],
            9 | 10 => vec![self.generate_plan(script, state)],
            11 => {
                let target = CLUSTER.target(script.read_u8().into());
                let Some(plan) = self.newest_plans.get(target.as_str()) else { return Vec::new() };
                let envelope =
                    receipt(plan, script.read_u64(), &CLUSTER.agents[script.pick(CLUSTER.agents.len())]);
                vec![ControlCommand::Receipt { envelope }]
            }
            12 => vec![self.generate_operator_request(script, state)],
            14 => vec![self.generate_conduct_statement(script)],
            15 => self.generate_request_from_json(script),
            16 => self.generate_proposal_request(script, state),
            17 => self.generate_configuration_change(script, state),
            18 => vec![self.generate_state_report(script)],
            19 => vec![governance::generate_next_root(script)],
            20 => vec![self.generate_object_list(script)],
            _ => vec![ControlCommand::Evidence(double_vote(script.pick(REPLICA_COUNT), script.read_u64()))],
        };
        let has_request =
            commands.iter().any(|command| matches!(command, ControlCommand::OperatorRequest { .. }));
        let confirmations = (0..2).filter(|_| has_request).map(|replica| {
            let (now, key) = (UnixMillis::new(self.now), &CLUSTER.replicas[replica]);
            ControlCommand::Confirmation(Confirmation::sign(
                replica_index(replica),
                now,
                u64::MAX,
                CLUSTER.committee(),
                key,
            ))
        });
        let encoded = Vec::from_iter(commands.into_iter().chain(confirmations).map(ControlCommand::encode));
        self.earlier_commands.extend(encoded.iter().cloned());
        encoded
    }

    /// Generates a conduct statement with arbitrary counts, or with arbitrary bytes instead of counts.
    fn generate_conduct_statement(&self, script: &mut FuzzScript<'_>) -> ControlCommand {
        let (observer, window) =
            (script.pick(REPLICA_COUNT), WindowIndex::new(self.now / 1_000 + script.pick(3) as u64));
        let (committee, key) = (CLUSTER.committee(), &CLUSTER.replicas[observer]);
        if script.pick(8) == 0 {
            return ControlCommand::Conduct(ConductStatement::sign(
                replica_index(observer),
                window,
                &script.read_bytes(),
                committee,
                key,
            ));
        }
        let counts = (0..script.pick(12)).filter_map(|_| {
            Some((
                replica_index(script.pick(REPLICA_COUNT + 1)),
                borsh::from_slice(&[script.read_u8() % 16]).ok()?,
                script.read_u64(),
            ))
        });
        let totals: ConductCounts = counts.collect();
        ControlCommand::Conduct(ConductStatement::sign(
            replica_index(observer),
            window,
            &totals,
            committee,
            key,
        ))
    }

    fn generate_clock_reading(&self, replica: usize, script: &mut FuzzScript<'_>) -> ControlCommand {
        let signed_at = if script.pick(16) == 0 { script.read_u64() } else { self.now };
        let tick = ClockReading { replica: replica_index(replica), signed_at: UnixMillis::new(signed_at) };
        ControlCommand::Tick(tick.sign(&CLUSTER.committee().domain(0), &CLUSTER.replicas[replica]))
    }

    fn arbitrary_report(&self, script: &mut FuzzScript<'_>) -> ControlCommand {
        let current =
            WindowIndex::from_time(UnixMillis::new(self.now), CLUSTER.genesis.parameters.window).index();
        let window = match script.pick(4) {
            0 => script.read_u64(),
            1 => current.saturating_add(script.read_u64() % 16),
            _ => current.saturating_sub(script.read_u64() % 16),
        };
        let signed_at = if script.read_bool() { script.read_u64() } else { self.now.saturating_add(12_000) };
        let summary = match script.read_bool() {
            true => borsh::from_slice(script.read_bytes()).unwrap_or_default(),
            false => generate_summary(script),
        };
        signed_report(
            script.pick(REPLICA_COUNT),
            WindowIndex::new(window),
            signed_at,
            script.read_bool(),
            summary,
        )
    }

    fn generate_plan(&self, script: &mut FuzzScript<'_>, state: &ReplicatedState) -> ControlCommand {
        // One byte selects both the target and the reason.
        let (choice, policy) = (usize::from(script.read_u8()), usize::from(script.read_u8()));
        let target = CLUSTER.target(choice);
        let newest = self.newest_plans.get(target.as_str());
        let mut plan = plan(policy, state.cycle().number().saturating_add(script.read_u64() % 4));
        plan.reason = PLAN_REASONS[choice / (CLUSTER.genesis.targets.len() + 1) % PLAN_REASONS.len()];
        if let Some(index) = state.genesis().target_index(&target) {
            // The fold refuses a plan with other limits than its target's (FOLD-F6).
            plan.limits = state.genesis().targets[index].kind.limits();
            plan.preconditions.state = state.target(index).expect("every target has a state").state;
        }
        // No honest replica signs a plan whose policy acts on another target, and a snapshot with the results of
        // such a plan is refused.
        let acts_here = |it: &&Policy| it.action.as_ref().is_some_and(|action| action.target == target);
        let own: Vec<_> = state.genesis().policies.iter().filter(acts_here).map(Digest::of_value).collect();
        if !own.contains(&plan.policy) {
            plan.policy = own.first().copied().unwrap_or(Digest::ZERO);
        }
        plan.target = target;
        plan.prev = newest
            .filter(|_| script.pick(8) > 0)
            .map_or(Digest::ZERO, |newest| Digest::of(&newest.to_bytes()));
        plan.issued_at = UnixMillis::new(if script.pick(8) == 0 { script.read_u64() } else { self.now });
        plan.verify.by = plan.issued_at.plus(CLUSTER.genesis.parameters.window);
        plan.verify.value = DecimalValue {
            value: i64::from_le_bytes(script.read_u64().to_le_bytes()),
            scale: u32::from(script.read_u8()),
            unit: String::new(),
        };
        plan.desired = generate_desired_state(script);
        plan.rollback = generate_desired_state(script);
        // A rollback undoes either a policy's plan or a proposal's.
        let is_rollback = plan.reason == PlanReason::Rollback;
        if (plan.reason == PlanReason::Proposal || (is_rollback && policy % 2 == 1))
            && let Some(proposal) = state.proposals().by_target().get(&plan.target).and_then(|all| all.last())
        {
            plan.policy = proposal.id;
            // Honest replicas sign only the proposed change or its reversal.
            plan.desired = if is_rollback { proposal.change.from } else { proposal.change.to };
        }
        let signers = if script.pick(8) == 0 { script.pick(5) } else { 3 };
        ControlCommand::Certified {
            envelope: signed_envelope(PLAN_TYPE, plan.to_bytes(), CLUSTER.replicas.iter().take(signers)),
        }
    }

    fn generate_operator_request(
        &mut self,
        script: &mut FuzzScript<'_>,
        state: &ReplicatedState,
    ) -> ControlCommand {
        let agent = &CLUSTER.agents[script.pick(CLUSTER.agents.len())];
        let target = CLUSTER.target(script.read_u8().into());
        let targets = match script.pick(3) {
            0 => TargetSelection::All(AllTargets::All),
            1 => TargetSelection::These([target.clone()].into()),
            _ => TargetSelection::These((0..script.pick(4)).map(|index| CLUSTER.target(index)).collect()),
        };
        let newest = self.newest_plans.get(target.as_str());
        let plan = newest.map_or(Digest::ZERO, |newest| Digest::of(&newest.to_bytes()));
        let request = match script.pick(9) {
            0 => OperatorAction::Stop { targets, mode: StopMode::Hold },
            1 => OperatorAction::Stop { targets, mode: StopMode::Revoked },
            2 => {
                let counter = |index: usize| (CLUSTER.operators[index].public().id(), self.counter);
                let seen = (0..script.pick(CLUSTER.operators.len() + 1)).map(counter).collect();
                OperatorAction::Resume { targets, seen }
            }
            3 => OperatorAction::BindAgent {
                target,
                ed25519: Digest::from_bytes(agent.public().to_bytes()),
                replaces: script
                    .read_bool()
                    .then(|| CLUSTER.agents[script.pick(CLUSTER.agents.len())].public().id()),
            },
            4 => OperatorAction::UnbindAgent { target, keyid: agent.public().id() },
            5 => {
                let in_force = &state.genesis().declared_policies();
                let mut wanted = CLUSTER.genesis.declared_policies();
                wanted.retain(|_| script.read_bool());
                let seen = if script.pick(8) == 0 { Digest::ZERO } else { state.genesis().policies_digest() };
                OperatorAction::ChangePolicies {
                    in_force: seen,
                    policies: PolicyList::from_difference(in_force, &wanted),
                    targets: None,
                    sources: None,
                    times: None,
                }
            }
            6 => OperatorAction::WithdrawPolicies {},
            7 => OperatorAction::Approve { target, plan },
            _ => OperatorAction::Reject { target, plan },
        };
        self.counter += 1;
        let request = OperatorRequest {
            v: 1,
            cluster: CLUSTER.committee().cluster(),
            epoch: Epoch::new(1),
            counter: if script.pick(8) == 0 { script.read_u64() } else { self.counter },
            expires_at: UnixMillis::new(if script.pick(8) == 0 { script.read_u64() } else { u64::MAX }),
            request,
        };
        let signer = &CLUSTER.operators[script.pick(CLUSTER.operators.len())];
        ControlCommand::OperatorRequest { envelope: request.sign(signer).to_json() }
    }
}

/// Returns a report signed by `replica`.
#[must_use]
pub fn signed_report(
    replica: usize,
    window: WindowIndex,
    signed_at: u64,
    partial: bool,
    summary: WindowSummary,
) -> ControlCommand {
    let header = ReportHeader {
        replica: replica_index(replica),
        window,
        selection: None,
        missed: if partial { MissedSamples::Anything } else { MissedSamples::Nothing },
        signed_at: UnixMillis::new(signed_at),
        body: Digest::of_value(&summary),
    };
    let report = header.sign(&CLUSTER.committee().domain(0), &CLUSTER.replicas[replica]);
    ControlCommand::Report { report, summary: summary.into() }
}

fn generate_desired_state(script: &mut FuzzScript<'_>) -> DesiredState {
    match script.pick(8) {
        0 => DesiredState::Slots { slots: u32::try_from(script.read_u64()).unwrap_or(u32::MAX) },
        1 => DesiredState::Paused {},
        2 => DesiredState::Running {},
        3 => DesiredState::Number { value: u32::from(script.read_u8()) },
        4 => DesiredState::Chosen { choice: ShortName::new("v11").expect("the name is valid") },
        5 => DesiredState::Untold {},
        6 => DesiredState::Told {
            policy: ShortName::new("backlog").expect("the name is valid"),
            since: UnixMillis::new(script.read_u64()),
        },
        _ => DesiredState::Retried {
            after: UnixMillis::new(script.read_u64()),
            until: UnixMillis::new(script.read_u64()),
        },
    }
}

/// Returns a plan for the pool target, attributed to the policy at index `policy` and issued in `cycle`.
#[must_use]
pub fn plan(policy: usize, cycle: u64) -> Plan {
    let policies = &CLUSTER.genesis.policies;
    Plan {
        v: 1,
        cluster: CLUSTER.committee().cluster(),
        epoch: Epoch::new(1),
        target: CLUSTER.target(1),
        seq: CycleNumber::new(cycle),
        prev: Digest::ZERO,
        issued_at: UnixMillis::new(START_MS),
        not_before: UnixMillis::new(START_MS),
        expires_at: UnixMillis::new(START_MS + 900_000),
        desired: DesiredState::Slots { slots: 12 },
        preconditions: Preconditions { state: DesiredState::Slots { slots: 8 } },
        limits: Limits::Slots { min: 1, max: 64, max_step: 16 },
        verify: PlanVerification {
            series: "queue".to_owned(),
            op: VerifyOp::AtMost,
            value: DecimalValue { value: 5, scale: 0, unit: String::new() },
            by: UnixMillis::new(START_MS + 30_000),
            otherwise: VerifyElse::Finding,
        },
        rollback: DesiredState::Slots { slots: 8 },
        on_stale: OnStale::Rollback,
        evidence: Digest::of(b"evidence"),
        policy: Digest::of_value(&policies[policy % policies.len()]),
        risk: Risk::Low,
        reason: PlanReason::Threshold,
    }
}

/// Returns a head that lists `plan` as the newest plan of its target.
#[must_use]
pub fn head(plan: &Plan, number: u64) -> Head {
    let entry = HeadEntry {
        target: plan.target.clone(),
        seq: plan.seq,
        plan: Digest::of(&plan.to_bytes()),
        mode: Mode::Act,
    };
    Head {
        v: 1,
        cluster: plan.cluster,
        epoch: plan.epoch,
        shard: Shard::new(0),
        number: HeadNumber::new(number),
        time: plan.issued_at,
        targets: vec![entry],
        log_size: 1,
        log_root: Digest::of(b"log"),
        roster: None,
        stale_after: None,
    }
}

/// Returns the signed envelope of an agent's receipt for `plan`.
#[must_use]
pub fn receipt(plan: &Plan, counter: u64, agent: &SecretKey) -> Vec<u8> {
    let outcomes = [
        ReceiptOutcome::Applied {},
        ReceiptOutcome::Noop {},
        ReceiptOutcome::Refused { why: Refusal::Precondition },
        ReceiptOutcome::Reverted {},
    ];
    let outcome = usize::try_from(counter % outcomes.len() as u64).expect("the index is below four");
    let receipt = Receipt {
        v: 1,
        cluster: plan.cluster,
        target: plan.target.clone(),
        seq: plan.seq,
        plan: Digest::of(&plan.to_bytes()),
        outcome: outcomes[outcome].clone(),
        before: plan.rollback,
        after: plan.desired,
        at: plan.issued_at,
        counter,
        refused_documents: 0,
        lost_receipts: 0,
    };
    signed_envelope(RECEIPT_TYPE, receipt.to_bytes(), [agent])
}

/// Returns the signed envelope of an operator's request to stop all targets.
#[must_use]
pub fn signed_stop_request(counter: u64, operator: &SecretKey) -> Vec<u8> {
    let request = OperatorRequest {
        v: 1,
        cluster: CLUSTER.committee().cluster(),
        epoch: Epoch::new(1),
        counter,
        expires_at: UnixMillis::new(u64::MAX),
        request: OperatorAction::Stop {
            targets: TargetSelection::All(AllTargets::All),
            mode: StopMode::Hold,
        },
    };
    request.sign(operator).to_json()
}
