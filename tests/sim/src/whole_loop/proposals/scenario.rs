//! The grants, calendars and faults of a run with proposals, which are generated from its seed.
//!
//! Invariant: the simulated local clock is computed without the production code for calendars.

use std::{collections::BTreeMap, ops::Range, sync::LazyLock};
use strum::VariantArray;

use crate::{
    rng::{Cause, Stream},
    whole_loop::{
        engine::{EngineIncident, IncidentKind},
        fault::{LoopFault, LoopFaultKind},
        policy::{self, PolicyKind},
        root::{OTHER_OWNER, OWNER, operator_key, other_operator_key},
        scenario::LoopScenario,
        senders::ExportSettings,
        time::{RUN_DURATION, Seconds, WINDOW, wall_time},
    },
};
use quorate_documents::{
    genesis::Genesis,
    governance::{
        Calendar, ChangeKind, Governance, ProposalSettings, Proposer, Schedule, WeeklyPeriod, ZoneOffsets,
    },
    policy::PolicyMode,
    rules::Rules,
};
use quorate_types::{Digest, Millis, SecretKey, UnixMillis};

/// The index of the pool whose policy has a lasting finding, and may act only on a schedule.
pub(super) const SCHEDULED_POOL: usize = 0;
/// The index of the pool whose policy has a calendar as its condition.
pub(super) const CALENDAR_POOL: usize = 1;
/// The `max_step` of every pool.
pub(super) const MAX_STEP: u32 = 7;
/// The `max_hold` setting.
pub(super) const MAX_HOLD: Seconds = 120;
/// The targets that the freeze covers: two of the three pools, and one of the three DAGs.
pub(super) const FROZEN_TARGETS: [&str; 3] = ["FewPollers-0", "Absent-*", "Failures-0/dag/d0"];

/// The local times between which the clocks jump, in minutes after midnight.
const TWO_AM: u16 = 120;
const THREE_AM: u16 = 180;
/// The bit of the day of the week on which every run takes place.
const FRIDAY: u8 = 1 << 4;

/// An operator or a proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum Signer {
    /// The operator of the owner of all targets.
    Operator,
    /// The operator of the other owner.
    OtherOperator,
    /// A proposer that asks for small changes to the targets in its grant.
    Honest,
    /// A proposer that assumes outdated states, exceeds limits and repeats requests.
    Buggy,
    /// A proposer that ignores its grant, floods the log and signs operators' requests.
    Hostile,
    /// A proposer in shadow mode.
    Shadow,
}

impl Signer {
    pub(super) const OPERATORS: [Self; 2] = [Self::Operator, Self::OtherOperator];
    pub(super) const PROPOSERS: [Self; 4] = [Self::Honest, Self::Buggy, Self::Hostile, Self::Shadow];

    pub(super) fn key(self) -> &'static SecretKey {
        static KEYS: LazyLock<[SecretKey; 4]> =
            LazyLock::new(|| [21, 22, 23, 24].map(|seed| SecretKey::from_seed(&[seed; 32])));
        match self {
            Self::Operator => operator_key(),
            Self::OtherOperator => other_operator_key(),
            Self::Honest | Self::Buggy | Self::Hostile | Self::Shadow => {
                &KEYS[self as usize - Self::Honest as usize]
            }
        }
    }

    pub(super) fn name(self) -> String {
        format!("{self:?}")
    }

    pub(super) fn is_operator(self) -> bool {
        Self::OPERATORS.contains(&self)
    }
}

#[derive(Debug)]
pub(super) struct ProposalScenario {
    pub(super) base: LoopScenario,
    pub(super) grants: BTreeMap<Signer, Proposer>,
    /// The number of approvals that an operator's proposal needs.
    pub(super) approvals: u32,
    /// Whether the clocks jump from 02:00 to 03:00. Otherwise they jump from 03:00 back to 02:00.
    pub(super) skips_hour: bool,
    /// The minute of the run at whose start the clocks jump.
    jump_minute: u16,
    /// The local time of the freeze, in minutes after midnight.
    pub(super) freeze: Range<u16>,
    /// The local time of the calendar that the policies refer to, in minutes after midnight.
    pub(super) shift: Range<u16>,
    /// Whether the policies act during `shift`. Otherwise they act outside it.
    pub(super) acts_during_shift: bool,
    /// The index of the only target that operators stop, so that their stops overlap.
    pub(super) stopped_target: usize,
}

impl ProposalScenario {
    pub(super) fn draw(seed: u64) -> Self {
        let random = &mut Stream::new(seed, Cause::Proposals, 0);
        let base = draw_base(seed, random);
        Self {
            grants: Signer::PROPOSERS.into_iter().map(|it| (it, draw_grant(it, &base, random))).collect(),
            approvals: u32::from(random.chance(800)),
            skips_hour: random.chance(500),
            jump_minute: [3, 4, 5][random.index(3)],
            freeze: draw_period(random),
            shift: draw_period(random),
            acts_during_shift: random.chance(500),
            stopped_target: random.index(base.watches.len()),
            base,
        }
    }

    /// Returns the local time just before and just after the jump.
    const fn jump(&self) -> (u16, u16) {
        if self.skips_hour { (TWO_AM, THREE_AM) } else { (THREE_AM, TWO_AM) }
    }

    /// Returns the time on a local clock that nobody adjusts, in minutes after midnight.
    pub(super) fn unadjusted_clock(&self, now: Seconds) -> u16 {
        self.jump().0 - self.jump_minute + u16::try_from(now / 60).expect("a run lasts a few minutes")
    }

    /// Returns the local time, in minutes after midnight.
    pub(super) fn local_clock(&self, now: Seconds) -> u16 {
        let ((before, after), unadjusted) = (self.jump(), self.unadjusted_clock(now));
        if unadjusted < before { unadjusted } else { unadjusted - before + after }
    }

    pub(super) fn owner_of(&self, signer: Signer) -> Option<&str> {
        let of_operator = if signer == Signer::Operator { OWNER } else { OTHER_OWNER };
        self.grants.get(&signer).map_or(Some(of_operator), |grant| grant.owner.as_deref())
    }

    pub(super) fn genesis(&self) -> Genesis {
        let mut genesis = policy::genesis(&self.base);
        let schedule = Schedule { calendar: "shift".to_owned(), is_during: self.acts_during_shift };
        let name = self.base.watches[CALENDAR_POOL].name();
        let policy = genesis.policies.iter_mut().find(|it| it.name == name).expect("the pool has a policy");
        (policy.indicator, policy.condition) = schedule.to_condition();
        let freezes = FROZEN_TARGETS.map(str::to_owned).into();
        genesis.governance = Governance {
            ha_labels: std::collections::BTreeSet::new(),
            patterns: Vec::new(),
            pages: std::collections::BTreeSet::new(),
            pause_caps: BTreeMap::new(),
            proposals: ProposalSettings {
                approvals: self.approvals,
                approve_within: Millis::from_secs(9 * WINDOW),
                max_hold: Millis::from_secs(MAX_HOLD),
                verify_within: Millis::from_secs(4 * WINDOW),
            },
            proposers: self.grants.iter().map(|(signer, grant)| (signer.name(), grant.clone())).collect(),
            calendars: BTreeMap::from([
                ("freeze".to_owned(), Calendar { freezes, ..self.calendar(&self.freeze) }),
                ("shift".to_owned(), self.calendar(&self.shift)),
            ]),
            schedules: [(self.base.watches[SCHEDULED_POOL].name(), schedule)].into(),
        };
        genesis
    }

    /// Returns a calendar in a time zone whose offsets put the jump at the scenario's minute.
    fn calendar(&self, period: &Range<u16>) -> Calendar {
        let jump = wall_time(0, 0).as_millis() / 60_000 + u64::from(self.jump_minute);
        let (midnight, at) = (jump - jump % 1440, UnixMillis::new(jump * 60_000));
        let utc = i16::try_from(jump % 1440).expect("a day has 1,440 minutes");
        let offset = |local: u16| local.cast_signed() - utc;
        let zone = ZoneOffsets {
            name: "Simulated/Zone".to_owned(),
            offsets: vec![(UnixMillis::ZERO, offset(self.jump().0)), (at, offset(self.jump().1))],
            until: at.plus(Millis::from_secs(365 * 86_400)),
        };
        let (mut weekly, mut once) = (vec![WeeklyPeriod { days: 0x7f & !FRIDAY, from: 0, to: 1440 }], vec![]);
        if period.start.is_multiple_of(2) {
            weekly.push(WeeklyPeriod { days: FRIDAY, from: period.start, to: period.end });
        } else {
            once.push((midnight + u64::from(period.start), midnight + u64::from(period.end)));
        }
        Calendar { zone, weekly, once, freezes: [].into() }
    }
}

/// Returns whether a pattern covers a target. The simulated patterns have a `*` only at their end.
pub(super) fn covers(pattern: &str, target: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == target, |prefix| target.starts_with(prefix))
}

/// Draws a period that starts and ends shortly before, inside or shortly after the skipped or repeated hour.
fn draw_period(random: &mut Stream) -> Range<u16> {
    let times = [118, 119, TWO_AM, 121, 122, 150, 178, 179, THREE_AM, 181, 182];
    let start = random.index(times.len() - 1);
    times[start]..times[start + 1 + random.index(times.len() - 1 - start)]
}

fn draw_base(seed: u64, random: &mut Stream) -> LoopScenario {
    use LoopFaultKind::{AgentDown, ClusterDown, HandChange, LogDelay, NewRoot, ReplicaDown};
    let mut base = LoopScenario { first_rules: Rules::Four, ..LoopScenario::draw(seed) };
    base.engines.truncate(1);
    base.engines[0] = ExportSettings {
        workers: 2,
        interval: WINDOW,
        has_mixed_intervals: false,
        has_jitter: false,
        deploy: None,
        ..base.engines[0].clone()
    };
    base.watches.clear();
    for kind in [PolicyKind::FewPollers, PolicyKind::Backlog, PolicyKind::Absent, PolicyKind::Failures] {
        base.add_policy(kind, 0, random);
    }
    base.watches.iter_mut().for_each(|watch| watch.setup.max_step = MAX_STEP);
    let during = random.between(30, 150)..RUN_DURATION;
    base.incidents = vec![EngineIncident { kind: IncidentKind::PollersLost, engine: 0, during }];
    base.faults.clear();
    for kind in [AgentDown, ClusterDown, ReplicaDown, LogDelay, HandChange, NewRoot] {
        let fault = LoopFault::draw(kind, 0, base.clocks.len() as u64, random);
        let watch = random.index(base.watches.len());
        let chance = if kind == AgentDown { 500 } else { 200 };
        base.faults.extend(random.chance(chance).then_some(LoopFault { watch, ..fault }));
    }
    base.fit_policies_and_engines();
    base
}

fn draw_grant(signer: Signer, base: &LoopScenario, random: &mut Stream) -> Proposer {
    use ChangeKind::{Decrease, Hold, Increase, Pause, Resume};
    let optional_targets = ["Backlog-0", "Absent-*", "Failures-0/dag/*"].into_iter();
    let targets = optional_targets.filter(|_| random.chance(600)).chain(["FewPollers-0"]);
    let targets = targets.map(str::to_owned).collect();
    let optional_changes = [Decrease, Pause, Resume, Hold].into_iter();
    let changes = optional_changes.filter(|_| random.chance(700)).chain([Increase]).collect();
    let owner = [None, Some(OWNER), Some(OTHER_OWNER)][random.index(3)];
    Proposer {
        ed25519: Digest::from_bytes(signer.key().public().to_bytes()),
        owner: owner.map(str::to_owned),
        targets,
        changes,
        max_step: random.chance(800).then_some(2),
        per_hour: if signer == Signer::Hostile { 3 } else { 20 },
        approvals: [0, 1, 1, if owner.is_none() { 2 } else { 1 }][random.index(4)],
        mode: if signer == Signer::Shadow { PolicyMode::Shadow } else { PolicyMode::Act },
        only_when: random.chance(250).then(|| base.watches[SCHEDULED_POOL].name()),
    }
}
