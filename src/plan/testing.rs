//! Fixtures shared by the planner and checker tests: a small genesis, and a snapshot in which one policy
//! fires.

use std::{collections::BTreeMap, sync::Mutex};

use quorate_documents::{
    finding::{Finding, Interval, Symptom},
    genesis::{Genesis, Parameters},
    observation::{Attributes, MissedSamples},
    plan::{DesiredState, OnStale, PlanReason},
    policy::{
        ActionKind, Approvals, BoundSource, Condition, Indicator, OwnersApproval, Policy, PolicyAction,
        PolicyControls, PolicyMode, Risk, Selector, SeriesAggregation, Statistic, Target, TargetKind,
        ThresholdSide,
    },
    reading::IndicatorReading,
    rules::Rules,
};
use quorate_knowledge::windows::snapshot::{Finality, RecentPlan, Snapshot, TargetState};
use quorate_types::{
    CycleNumber, Digest, Epoch, Millis, Quantity, ReplicaIndex, SecretKey, ShortName, SourceId, TargetId,
    UnixMillis, WindowIndex,
};

pub(crate) const NOW: UnixMillis = UnixMillis::new(1_800_000_000_000);

pub(crate) fn target_id(name: &str) -> TargetId {
    TargetId::new(name).expect("a valid name")
}

pub(crate) fn target(name: &str, kind: TargetKind) -> Target {
    Target {
        id: target_id(name),
        kind,
        cooldown: Millis::from_secs(60),
        plans_per_hour: 3,
        owner: "owner-0".to_owned(),
        agent: SecretKey::from_seed(&[7; 32]).public(),
        seen: Vec::new(),
        labels: Default::default(),
        mode: PolicyMode::Act,
    }
}

pub(crate) const POOL: TargetKind = TargetKind::Pool { initial: 3, min: 2, max: 10, max_step: 4 };

/// Returns a number target for concurrent runs, with bounds of 2 to 10 and a maximum step of 4.
pub(crate) fn number_target_kind() -> TargetKind {
    TargetKind::Number { unit: "runs at once".to_owned(), initial: 3, min: 2, max: 10, max_step: 4 }
}

pub(crate) fn short_name(name: &str) -> ShortName {
    ShortName::new(name).expect("a valid name")
}

/// Returns a choice target with two versions.
pub(crate) fn version_choice_kind() -> TargetKind {
    TargetKind::Choice { initial: short_name("v12"), values: vec![short_name("v12"), short_name("v11")] }
}

pub(crate) const SWITCH: TargetKind = TargetKind::Switch { initially_paused: false };

/// A target that retries at most 20 tasks that failed within the last ten minutes.
pub(crate) const TASKS_KIND: TargetKind = TargetKind::Tasks { most: 20, within: Millis::from_secs(600) };

pub(crate) fn policy(name: &str, target: &str, change: ActionKind) -> Policy {
    Policy {
        name: name.to_owned(),
        indicator: Indicator {
            selector: Selector {
                source: None,
                name: format!("{name}.waiting"),
                attributes: Attributes::new(),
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
            target: target_id(target),
            change,
            cooldown: Millis::from_secs(300),
            expiry: Millis::from_secs(900),
            risk: Risk::Low,
            on_stale: OnStale::Hold,
            verify_within: Millis::from_secs(300),
            controls: PolicyControls::ACTING,
            witnesses: Vec::new(),
        }),
        for_each: None,
        over: None,
    }
}

pub(crate) fn genesis(targets: Vec<Target>, policies: Vec<Policy>) -> Genesis {
    Genesis {
        rules: Rules::NEWEST,
        parameters: Parameters::for_window(Millis::from_secs(10)),
        targets,
        sources: Vec::new(),
        policies,
        instances: Default::default(),
        relays: Vec::new(),
        governance: quorate_documents::governance::Governance::default(),
    }
}

/// Returns a genesis with a pool of three slots and a policy that adds three.
pub(crate) fn backlog_genesis() -> Genesis {
    genesis(vec![target("pool", POOL)], vec![policy("backlog", "pool", ActionKind::AddSlots(3))])
}

pub(crate) fn owner_name(number: u8) -> String {
    format!("owner-{number}")
}

/// Returns the `backlog` genesis with a high-risk policy. The policy's witness (a second policy that must
/// also show a symptom) reads another owner's source, and operators have ten minutes to approve.
pub(crate) fn high_risk_backlog_genesis() -> Genesis {
    let mut genesis = backlog_genesis();
    let source = |name| SourceId::new(name).expect("a valid name");
    let mut witness = policy("complaints", "pool", ActionKind::AddSlots(3));
    witness.action = None;
    witness.indicator.selector.source = Some(source("desk"));
    let acting = &mut genesis.policies[0];
    acting.indicator.selector.source = Some(source("airflow"));
    let action = acting.action.as_mut().expect("it acts");
    action.risk = Risk::High;
    action.witnesses = vec![witness.name.clone()];
    action.controls.approvals =
        Approvals { needed: 2, within: Millis::from_secs(600), of_owner: OwnersApproval::Optional };
    genesis.policies.push(witness);
    genesis.sources = vec![
        BoundSource { id: source("airflow"), owner: owner_name(0) },
        BoundSource { id: source("desk"), owner: owner_name(1) },
    ];
    genesis
}

pub(crate) fn point_interval(of: i64) -> Interval {
    let point = Quantity::from_i64(of);
    Interval { low: point, median: point, high: point }
}

/// Returns a plan digest that produces a cooldown jitter of `parts`/1024 for the target (PLAN-25). Use it as
/// the digest of the target's newest plan, with sequence number zero.
pub(crate) fn plan_digest_with_jitter(target: &TargetId, parts: u8) -> Digest {
    /// The digests found so far, by target and jitter. They are cached because finding one takes about 256
    /// tries.
    static CACHE: Mutex<BTreeMap<(TargetId, u8), Digest>> = Mutex::new(BTreeMap::new());
    let mut found = CACHE.lock().expect("the search does not panic");
    *found.entry((target.clone(), parts)).or_insert_with(|| find_digest_with_jitter(target, parts))
}

fn find_digest_with_jitter(target: &TargetId, parts: u8) -> Digest {
    let mut plans = (0u32..).map(|number| Digest::of(&number.to_le_bytes()));
    let draws = |plan: &Digest| {
        let mut drawn = u32::try_from(target.as_str().len()).expect("it is short").to_le_bytes().to_vec();
        drawn.extend_from_slice(target.as_str().as_bytes());
        drawn.extend_from_slice(&[0; 8]);
        drawn.extend_from_slice(plan.as_bytes());
        Digest::of(&drawn).as_bytes()[0] == parts
    };
    plans.find(draws).expect("about one digest in 256 matches")
}

/// Returns a snapshot of a confirmed window in which every target is in its initial state and has no cooldown
/// jitter.
pub(crate) fn snapshot(genesis: &Genesis) -> Snapshot<'_> {
    let state = |target: &Target| TargetState {
        state: target.kind.initial_state(),
        newest_plan: plan_digest_with_jitter(&target.id, 0),
        newest_seq: CycleNumber::ZERO,
        recent_plans: Vec::new(),
        judging: None,
        changing_until: None,
        failed: None,
        records: BTreeMap::new(),
        advice: BTreeMap::new(),
        contradiction: None,
    };
    let targets: BTreeMap<_, _> =
        genesis.targets.iter().map(|target| (target.id.clone(), state(target))).collect();
    Snapshot {
        cluster: Digest::of(b"cluster"),
        epoch: Epoch::new(1),
        cycle: CycleNumber::new(42),
        now: NOW,
        window: WindowIndex::new(180),
        finality: Finality::Confirmed,
        reporters: (0..4).map(|index| (ReplicaIndex::new(index), MissedSamples::Nothing)).collect(),
        readings: genesis.policies.iter().map(|_| IndicatorReading::Fresh(point_interval(37))).collect(),
        targets,
        stopped: BTreeMap::new(),
        awaiting: BTreeMap::new(),
        restraints: Default::default(),
        genesis,
    }
}

pub(crate) fn finding(policy: &str, symptom: Symptom) -> Finding {
    Finding {
        policy: Some(policy.to_owned()),
        claim: None,
        symptom,
        window: WindowIndex::new(180),
        since: NOW,
        observed: Some(point_interval(37)),
        against: Some(Quantity::from_i64(20)),
    }
}

/// Returns a logged plan of the policy `by` that changed a target between the given states.
pub(crate) fn recent_plan(at: UnixMillis, by: &str, (from, to): (DesiredState, DesiredState)) -> RecentPlan {
    RecentPlan { at, policy: by.to_owned(), from, to, reason: PlanReason::Threshold, applied: true }
}

/// A function with which a test case modifies a snapshot.
pub(crate) type SnapshotMutation = Box<dyn Fn(&mut Snapshot<'_>)>;

/// Returns a mutation that puts every target into `state`.
pub(crate) fn with_targets_in_state(state: DesiredState) -> SnapshotMutation {
    Box::new(move |snapshot| {
        for target in snapshot.targets.values_mut() {
            target.state = state;
        }
    })
}

/// Returns a mutation that records earlier plans, given as (seconds ago, policy), oldest first.
pub(crate) fn with_earlier_plans(plans: &'static [(u64, &'static str)]) -> SnapshotMutation {
    Box::new(move |snapshot| {
        let now = snapshot.now;
        for target in snapshot.targets.values_mut() {
            let logged = |(secs, by): &(u64, &str)| {
                recent_plan(now.minus(Millis::from_secs(*secs)), by, (target.state, target.state))
            };
            target.recent_plans = plans.iter().map(logged).collect();
        }
    })
}
