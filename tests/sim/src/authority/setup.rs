//! Translates a sequence's configuration into a genesis and signed roots.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use super::{
    model::{APPROVE_WITHIN, PAUSED, PLANS_PER_HOUR, RUNNING, State, VERIFY_WITHIN},
    script::{Configuration, OPERATORS, Person, PoolLimits, Scope, Setting, Target},
};
use quorate_documents::{
    genesis::{Genesis, Parameters},
    governance::{Calendar, ChangeKind, Governance, Proposer, ZoneOffsets},
    observation::{SeriesKey, SeriesSummary, WindowSummary},
    pattern::{ObjectKind, Pattern},
    plan::{DesiredState, OnStale},
    policy::{
        self, ActionKind, Approvals, Condition, ForEach, IfWorse, Indicator, OwnersApproval, Policy,
        PolicyAction, PolicyControls, PolicyMode, Risk, Selector, SeriesAggregation, Statistic,
        SuccessCriterion, TargetKind, ThresholdSide,
    },
    root::{
        EpochParameters, OperatorScope, ROOT_TYPE, RecoveryPoint, RequestKind, Root, RootOperator, RootOwner,
        RootReplica, VerifiedRoot,
    },
    rules::Rules,
};
use quorate_types::{
    Digest, Envelope, Epoch, Millis, Protocol, Quantity, SecretKey, SourceId, TargetId, UnixMillis,
    encode_pae,
};

pub(super) const WINDOW: u64 = 10;
pub(super) const INITIAL_SLOTS: State = 4;
pub(super) const BOT: &str = "bot";
pub(super) const DAGS: &str = "e/dag/*";
const OWNERS: [&str; 2] = ["first", "second"];

/// The keys of the five signers, the two owners, the agent and the replica. Deriving them in each run would be slow.
static KEYS: LazyLock<Vec<SecretKey>> =
    LazyLock::new(|| (1..=9).map(|seed| SecretKey::from_seed(&[seed; 32])).collect());

pub(super) fn key_of(person: Person) -> &'static SecretKey {
    &KEYS[person as usize]
}

pub(super) fn agent_key() -> &'static SecretKey {
    &KEYS[7]
}

pub(super) fn replica_key() -> &'static SecretKey {
    &KEYS[8]
}

fn raw(key: &SecretKey) -> Digest {
    Digest::from_bytes(key.public().to_bytes())
}

pub(super) fn id_of(target: Target) -> TargetId {
    let name = match target {
        Target::Pool => "pool",
        Target::DagA => "e/dag/a",
        Target::DagB => "e/dag/b",
    };
    TargetId::new(name).expect("the name is valid")
}

pub(super) const fn to_desired(target: Target, state: State) -> DesiredState {
    match (target, state) {
        (Target::Pool, slots) => DesiredState::Slots { slots },
        (Target::DagA | Target::DagB, PAUSED) => DesiredState::Paused {},
        (Target::DagA | Target::DagB, _) => DesiredState::Running {},
    }
}

pub(super) fn to_state(desired: DesiredState) -> State {
    desired.numeric_value().unwrap_or(if desired == (DesiredState::Paused {}) { PAUSED } else { RUNNING })
}

fn patterns(pattern: &str) -> BTreeSet<String> {
    [pattern.to_owned()].into()
}

fn mode(configuration: &Configuration, shadow: Setting) -> PolicyMode {
    if configuration.has(shadow) { PolicyMode::Shadow } else { PolicyMode::Act }
}

pub(super) fn targets(configuration: &Configuration) -> Vec<policy::Target> {
    let PoolLimits { min, max, step } = configuration.limits;
    let switch = TargetKind::Switch { initially_paused: false };
    let build = |target: &Target| {
        let (kind, mode) = match target {
            Target::Pool => (
                TargetKind::Pool { initial: INITIAL_SLOTS.max(min), min, max, max_step: step },
                mode(configuration, Setting::PoolInShadow),
            ),
            Target::DagA => (switch.clone(), mode(configuration, Setting::DagAInShadow)),
            Target::DagB => (switch.clone(), PolicyMode::Act),
        };
        policy::Target {
            id: id_of(*target),
            kind,
            cooldown: Millis::from_secs(WINDOW),
            plans_per_hour: PLANS_PER_HOUR,
            owner: OWNERS[0].to_owned(),
            agent: agent_key().public(),
            seen: Vec::new(),
            labels: policy::TargetLabels::new(),
            mode,
        }
    };
    let mut targets = Vec::from_iter(configuration.targets.iter().map(build));
    targets.sort_by(|one, other| one.id.cmp(&other.id));
    targets
}

/// Returns a policy that acts while the gauge with its own name is 1.
pub(super) fn policy(name: &str, change: ActionKind, on_stale: OnStale, controls: PolicyControls) -> Policy {
    let is_template = !matches!(change, ActionKind::AddSlots(_));
    let target = if is_template {
        TargetId::new(ForEach::OWN_TARGET).expect("it is valid")
    } else {
        id_of(Target::Pool)
    };
    let selector = Selector { source: None, name: name.to_owned(), attributes: Default::default() };
    Policy {
        name: name.to_owned(),
        indicator: Indicator { selector, statistic: Statistic::Last, combine: SeriesAggregation::Sum },
        condition: Condition::Threshold {
            side: ThresholdSide::Above,
            enter: Quantity::ONE,
            leave: Quantity::ZERO,
            hold: Millis::ZERO,
        },
        action: Some(PolicyAction {
            target,
            change,
            cooldown: Millis::from_secs(2 * WINDOW),
            expiry: Millis::from_secs(100),
            risk: Risk::Low,
            on_stale,
            verify_within: Millis::from_secs(VERIFY_WITHIN),
            controls,
            witnesses: Vec::new(),
        }),
        for_each: is_template.then(|| Box::new(ForEach { target: DAGS.to_owned(), except: BTreeSet::new() })),
        over: None,
    }
}

pub(super) fn policies(configuration: &Configuration) -> Vec<Policy> {
    let unjudged = PolicyControls {
        judged: SuccessCriterion::ByNothing,
        if_worse: IfWorse::Keep,
        ..PolicyControls::ACTING
    };
    let pause = PolicyControls {
        mode: mode(configuration, Setting::PauseInShadow),
        changing_milli: Some(500),
        ..unjudged
    };
    let mut grow =
        if configuration.has(Setting::GrowRollsBackIfWorse) { PolicyControls::ACTING } else { unjudged };
    grow.mode = mode(configuration, Setting::GrowInShadow);
    if configuration.has(Setting::GrowNeedsApproval) {
        grow.approvals = Approvals {
            needed: 1,
            within: Millis::from_secs(APPROVE_WITHIN),
            of_owner: OwnersApproval::Optional,
        };
    }
    let mut policies = vec![
        policy("pause", ActionKind::Pause, OnStale::Rollback, pause),
        policy("heal", ActionKind::Resume, OnStale::Hold, unjudged),
    ];
    if configuration.targets.contains(&Target::Pool) {
        policies.push(policy("grow", ActionKind::AddSlots(2), OnStale::Rollback, grow));
    }
    policies
}

pub(super) fn governance(configuration: &Configuration) -> Governance {
    let bot = Proposer {
        ed25519: raw(key_of(Person::Bot)),
        owner: None,
        targets: patterns(if configuration.has(Setting::BotOnlyForDags) { DAGS } else { "*" }),
        changes: [
            ChangeKind::Increase,
            ChangeKind::Decrease,
            ChangeKind::Pause,
            ChangeKind::Resume,
            ChangeKind::Hold,
        ]
        .into(),
        max_step: None,
        per_hour: 100,
        approvals: configuration.has(Setting::BotNeedsApproval).into(),
        mode: mode(configuration, Setting::BotInShadow),
        only_when: None,
    };
    let mut governance = Governance::default();
    governance.proposals.verify_within = Millis::from_secs(VERIFY_WITHIN);
    governance.proposers.insert(BOT.to_owned(), bot);
    governance.patterns.extend(configuration.has_pattern.then(|| Pattern {
        names: ForEach { target: DAGS.to_owned(), except: BTreeSet::new() },
        objects: ObjectKind::AirflowDag,
        pool: None,
        cooldown: Millis::from_secs(WINDOW),
        plans_per_hour: PLANS_PER_HOUR,
        mode: PolicyMode::Act,
        max_members: 1,
        max_changing: 1,
        owner: OWNERS[0].to_owned(),
        agent: agent_key().public(),
    }));
    if let Some(from) = configuration.frozen_from {
        let once = vec![(from / 60, from / 60 + 24 * 60)];
        let freeze = Calendar { zone: ZoneOffsets::utc(), weekly: Vec::new(), once, freezes: patterns("*") };
        governance.calendars.insert("freeze".to_owned(), freeze);
    }
    governance
}

pub(super) fn genesis(configuration: &Configuration) -> Genesis {
    let parameters = Parameters::for_window(Millis::from_secs(WINDOW));
    let empty = Genesis::new(Rules::Four, parameters, targets(configuration), Vec::new());
    Genesis { governance: governance(configuration), ..empty }
        .with_policies(&policies(configuration))
        .expect("the policies are valid")
}

pub(super) fn summary(has_backlog: bool, is_failing: bool) -> WindowSummary {
    let series =
        [("grow", has_backlog), ("pause", is_failing), ("heal", !is_failing)].map(|(name, is_set)| {
            let key = SeriesKey {
                source: SourceId::new("engine").expect("the name is valid"),
                name: name.to_owned(),
                attributes: Default::default(),
                resource: Default::default(),
            };
            let value = Quantity::from_u64(is_set.into());
            (key, SeriesSummary::Level { last: value, min: value, max: value, sum: value, samples: 1 })
        });
    WindowSummary { series: series.into() }
}

fn operators(scopes: &BTreeMap<Person, Scope>) -> Vec<RootOperator> {
    let operator = |person: Person| {
        let (targets, requests) = match scopes.get(&person) {
            Some(Scope::StopOnly) => (None, Some([RequestKind::Stop].into())),
            Some(Scope::Dags) => (Some(patterns(DAGS)), None),
            Some(Scope::Pool) => (Some(patterns("pool")), None),
            Some(Scope::Unlimited) | None => (None, None),
        };
        RootOperator {
            name: format!("{person:?}").to_lowercase(),
            ed25519: raw(key_of(person)),
            owner: OWNERS[usize::from(person == Person::Bea)].to_owned(),
            scope: OperatorScope { targets, requests },
        }
    };
    OPERATORS.map(operator).into()
}

pub(super) fn first_root(genesis: &Genesis, scopes: &BTreeMap<Person, Scope>) -> VerifiedRoot {
    let replica = RootReplica {
        keyid: replica_key().public().id(),
        ed25519: raw(replica_key()),
        owner: OWNERS[0].to_owned(),
        address: None,
        api: None,
    };
    let owner = |(name, key): (&&str, _)| RootOwner { name: (*name).to_owned(), ed25519: raw(key) };
    let root = Root {
        v: 1,
        cluster: Digest::ZERO,
        epoch: Epoch::new(1),
        replicas: vec![replica],
        owners: OWNERS.iter().zip(&KEYS[5..]).map(owner).collect(),
        operators: operators(scopes),
        owner_threshold: 1,
        genesis: genesis.digest(),
        not_after: UnixMillis::new(u64::MAX),
        prev: Digest::ZERO,
        rules: None,
        protocol: Protocol::default(),
        parameters: EpochParameters::default(),
        recovery: None,
        standby: false,
    };
    VerifiedRoot::verify_first(&sign(&root)).expect("an owner signed the root")
}

pub(super) fn next_root_envelope(before: &VerifiedRoot, scopes: &BTreeMap<Person, Scope>) -> Vec<u8> {
    sign(&next_root(before, scopes))
}

pub(super) fn recovery_root(before: &VerifiedRoot, point: RecoveryPoint) -> VerifiedRoot {
    let root = Root { recovery: Some(point), ..next_root(before, &BTreeMap::new()) };
    VerifiedRoot::verify_successor(before.as_predecessor(), &sign(&root)).expect("an owner signed the root")
}

fn next_root(before: &VerifiedRoot, scopes: &BTreeMap<Person, Scope>) -> Root {
    let committee = before.committee();
    let mut root = Root {
        v: 2,
        cluster: committee.cluster(),
        epoch: committee.epoch().next(),
        prev: committee.root(),
        rules: Some(Rules::Four.number()),
        operators: operators(scopes),
        ..before.root().clone()
    };
    root.replicas[0].address = Some("replica.invalid:7100".to_owned());
    root
}

fn sign(root: &Root) -> Vec<u8> {
    let body = root.to_bytes();
    let signature = (KEYS[5].public().id(), KEYS[5].sign(&encode_pae(ROOT_TYPE, &body)));
    Envelope::new(ROOT_TYPE, body, vec![signature]).to_json()
}
