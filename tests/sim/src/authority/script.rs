//! The steps of a sequence, the configuration that they change, and their generator.

use strum::{EnumIter, VariantArray};

use crate::rng::{Cause, Stream};

/// The number of steps in a generated sequence, after its opening.
const STEPS: usize = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum Target {
    Pool,
    DagA,
    DagB,
}

/// A signer. Bea acts for the second owner, and the others for the owner of all targets. Ana always keeps her rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum Person {
    Ana,
    Abe,
    Bea,
    Pager,
    /// The proposer.
    Bot,
}

pub(super) const OPERATORS: [Person; 4] = [Person::Ana, Person::Abe, Person::Bea, Person::Pager];

#[derive(Clone, Copy, Debug, PartialEq, Eq, VariantArray)]
pub(super) enum Scope {
    Unlimited,
    StopOnly,
    Dags,
    Pool,
}

/// A setting that is on or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, VariantArray)]
pub(super) enum Setting {
    PoolInShadow,
    DagAInShadow,
    GrowInShadow,
    PauseInShadow,
    BotInShadow,
    BotOnlyForDags,
    BotNeedsApproval,
    GrowNeedsApproval,
    GrowRollsBackIfWorse,
}

/// The signed configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Configuration {
    /// The targets that have a row.
    pub(super) targets: Vec<Target>,
    /// Whether a pattern covers the DAGs, so that the second one can be a member while it has no row.
    pub(super) has_pattern: bool,
    pub(super) limits: PoolLimits,
    pub(super) settings: Vec<Setting>,
    /// The second at which a freeze of all targets begins. It has no end.
    pub(super) frozen_from: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PoolLimits {
    pub(super) min: u32,
    pub(super) max: u32,
    pub(super) step: u32,
}

const WIDE: PoolLimits = PoolLimits { min: 2, max: 12, step: 4 };

impl Default for Configuration {
    fn default() -> Self {
        Self {
            targets: Target::VARIANTS.to_vec(),
            has_pattern: false,
            limits: WIDE,
            settings: Vec::new(),
            frozen_from: None,
        }
    }
}

impl Configuration {
    pub(super) fn has(&self, setting: Setting) -> bool {
        self.settings.contains(&setting)
    }
}

/// Something that an operator or the proposer signs. Each acts on what the target has at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Stop { seconds: Option<u64>, revokes: bool },
    Resume,
    Approve,
    Reject,
    Propose { holds: bool },
    Release,
    Suspend,
    Disable,
    Enable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Sign(Person, Action, Target),
    SetLimits(PoolLimits),
    Toggle(Setting),
    /// Adds a freeze that begins this many minutes after the current one began, or removes it.
    Freeze(Option<u64>),
    Remove(Target),
    Add(Target),
    TogglePattern,
    /// Deletes the second DAG in its engine, or creates it again.
    ToggleObject,
    SetScope(Person, Scope),
    NewRoot,
    /// Nothing is committed for a while. A request may have been signed just before.
    Outage {
        seconds: u64,
        signed: Option<(Person, Action, Target)>,
    },
    /// Kills the target's agent, or starts it again.
    ToggleAgent(Target),
    Restart,
    ChangeByHand(Target),
    SetSymptoms {
        has_backlog: bool,
        is_failing: bool,
    },
    Wait {
        windows: u64,
    },
}

/// The kinds of step whose ordered pairs must all occur while a plan is outstanding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, EnumIter)]
pub enum Operation {
    Stop,
    Resume,
    Approve,
    Reject,
    Propose,
    Release,
    Suspend,
    Disable,
    Enable,
    Limits,
    Modes,
    Calendars,
    Scopes,
    Remove,
    Add,
    Members,
    NewRoot,
    Outage,
    Agent,
    Restart,
}

impl Step {
    pub(super) const fn operation(self) -> Option<Operation> {
        Some(match self {
            Self::Sign(_, action, _) => match action {
                Action::Stop { .. } => Operation::Stop,
                Action::Resume => Operation::Resume,
                Action::Approve => Operation::Approve,
                Action::Reject => Operation::Reject,
                Action::Propose { .. } => Operation::Propose,
                Action::Release => Operation::Release,
                Action::Suspend => Operation::Suspend,
                Action::Disable => Operation::Disable,
                Action::Enable => Operation::Enable,
            },
            Self::SetLimits(_) => Operation::Limits,
            Self::Toggle(_) => Operation::Modes,
            Self::Freeze(_) => Operation::Calendars,
            Self::Remove(_) => Operation::Remove,
            Self::Add(_) => Operation::Add,
            Self::TogglePattern | Self::ToggleObject => Operation::Members,
            Self::SetScope(..) => Operation::Scopes,
            Self::NewRoot => Operation::NewRoot,
            Self::Outage { .. } => Operation::Outage,
            Self::ToggleAgent(_) => Operation::Agent,
            Self::Restart => Operation::Restart,
            Self::ChangeByHand(_) | Self::SetSymptoms { .. } | Self::Wait { .. } => return None,
        })
    }
}

pub(super) fn pick<T: Copy>(rng: &mut Stream, among: &[T]) -> T {
    among[rng.index(among.len())]
}

/// Generates a sequence. Each one favours a few kinds of step, so that their rare combinations occur.
pub(super) fn generate(seed: u64) -> Vec<Step> {
    let mut rng = Stream::new(seed, Cause::Scenario, 0);
    let mut favourites = Vec::from_iter((0..6).map(|_| rng.below(KINDS)));
    let mut steps = Vec::new();
    for setting in [Setting::GrowNeedsApproval, Setting::GrowRollsBackIfWorse] {
        steps.extend(rng.chance(300).then_some(Step::Toggle(setting)));
    }
    if rng.chance(200) {
        steps.extend(opening_with_holds(&mut rng));
        favourites.extend([RELEASE; 2]);
    } else {
        steps.push(symptoms(&mut rng));
        steps.extend(Target::VARIANTS.iter().filter(|_| rng.chance(300)).copied().map(Step::ToggleAgent));
    }
    let end = steps.len() + STEPS;
    while steps.len() < end {
        let kind = if rng.chance(600) { pick(&mut rng, &favourites) } else { rng.below(KINDS) };
        steps.push(step_of_kind(kind, &mut rng));
        if rng.chance(450) {
            steps.push(Step::Wait { windows: pick(&mut rng, &[1, 1, 1, 2, 2, 4, 7]) });
        }
    }
    with_members(steps, &mut Stream::new(seed, Cause::Scenario, 1))
}

/// In some sequences, makes the second DAG a member, and lets it come and go.
fn with_members(steps: Vec<Step>, rng: &mut Stream) -> Vec<Step> {
    if !rng.chance(300) {
        return steps;
    }
    let mut mixed = vec![Step::TogglePattern, Step::Remove(Target::DagB)];
    for step in steps {
        mixed.push(step);
        if rng.chance(150) {
            mixed.push(if rng.chance(150) { Step::TogglePattern } else { Step::ToggleObject });
            // Retirement takes thirty windows, and the later steps may complete them.
            mixed.extend(rng.chance(400).then(|| Step::Wait { windows: pick(rng, &[4, 28, 35]) }));
        }
    }
    mixed
}

/// Returns steps after which there is something to release, add or enable while the pool's plan is outstanding.
fn opening_with_holds(rng: &mut Stream) -> Vec<Step> {
    let hold = |target| Step::Sign(Person::Bot, Action::Propose { holds: true }, target);
    let mut steps = vec![hold(Target::DagA), Step::Wait { windows: 5 }];
    steps.push(if rng.chance(700) { hold(Target::DagB) } else { Step::Remove(Target::DagB) });
    steps.push(Step::ToggleAgent(Target::Pool));
    steps.push(Step::SetSymptoms { has_backlog: true, is_failing: false });
    steps.push(Step::Wait { windows: 1 });
    steps.extend(rng.chance(400).then_some(Step::Sign(Person::Ana, Action::Disable, Target::Pool)));
    let by_ana = |action, target| Step::Sign(Person::Ana, action, target);
    steps.extend(
        rng.chance(500).then_some(by_ana(Action::Stop { seconds: None, revokes: false }, Target::DagA)),
    );
    // Random signers and targets rarely make two of these take effect in a row.
    let rare = [
        by_ana(Action::Resume, Target::DagA),
        by_ana(Action::Approve, Target::Pool),
        by_ana(Action::Reject, Target::Pool),
        by_ana(Action::Release, Target::DagA),
        by_ana(Action::Enable, Target::Pool),
        Step::Add(Target::DagB),
    ];
    steps.extend([pick(rng, &rare), pick(rng, &rare)]);
    steps
}

fn symptoms(rng: &mut Stream) -> Step {
    Step::SetSymptoms { has_backlog: rng.chance(650), is_failing: rng.chance(500) }
}

const KINDS: u64 = 25;
const RELEASE: u64 = 9;

fn step_of_kind(kind: u64, rng: &mut Stream) -> Step {
    let target = pick(rng, Target::VARIANTS);
    let operator = pick(rng, &OPERATORS);
    let other = pick(rng, &OPERATORS[1..]);
    let removable = pick(rng, &[Target::Pool, Target::DagB]);
    let sign = |action| Step::Sign(operator, action, target);
    match kind {
        0 => sign(Action::Stop { seconds: pick(rng, &[None, Some(15), Some(45)]), revokes: rng.chance(250) }),
        1 | 2 => sign(Action::Resume),
        3 | 4 => Step::Sign(pick(rng, &[operator, Person::Bea]), Action::Approve, target),
        5 => sign(Action::Reject),
        6 => sign(Action::Propose { holds: rng.chance(500) }),
        7 | 8 => Step::Sign(Person::Bot, Action::Propose { holds: rng.chance(700) }, target),
        RELEASE => sign(Action::Release),
        10 => Step::Sign(other, Action::Suspend, target),
        11 => sign(Action::Disable),
        12 => sign(Action::Enable),
        13 => Step::SetLimits(pick(
            rng,
            &[
                WIDE,
                WIDE,
                PoolLimits { max: 5, step: 2, ..WIDE },
                PoolLimits { max: 7, ..WIDE },
                PoolLimits { min: 5, ..WIDE },
                PoolLimits { step: 2, ..WIDE },
            ],
        )),
        14 => Step::Toggle(pick(rng, Setting::VARIANTS)),
        15 => Step::Freeze(pick(rng, &[None, None, Some(0), Some(1)])),
        16 => Step::Remove(removable),
        17 => Step::Add(removable),
        18 => Step::SetScope(other, pick(rng, Scope::VARIANTS)),
        19 => pick(rng, &[Step::NewRoot, Step::Restart]),
        20 => {
            let action =
                pick(rng, &[None, Some(Action::Resume), Some(Action::Approve), Some(Action::Enable)]);
            Step::Outage {
                seconds: pick(rng, &[40, 40, 400]),
                signed: action.map(|action| (operator, action, target)),
            }
        }
        21 => Step::ToggleAgent(target),
        22 => Step::ChangeByHand(target),
        _ => symptoms(rng),
    }
}
