//! Generators of arbitrary records, and of histories that an engine plays.
//!
//! They check nothing. Invariant: all times are on a coarse grid, so that equal times and exact limits are common.

use std::{num::NonZeroU16, ops::Range};

use proptest::{collection::vec, option, prelude::*, sample::select};

use super::{
    DAY, HOUR, MINUTE, ORIGIN, Snapshot, duration,
    engine::{Action, Backlog, History, Outcome},
    time,
};
use crate::{Interval, Pause, Pipeline, Run, RunState, Settings, Trigger};

/// Short ticks reach the minimum times. Long ticks reach the limits of 24 hours and four days.
fn ticks() -> impl Strategy<Value = u64> {
    select(&[MINUTE, 5 * MINUTE, 5 * MINUTE, HOUR, HOUR, 6 * HOUR][..])
}

fn multiples(tick: u64, counts: Range<u64>) -> impl Strategy<Value = u64> + Clone {
    counts.prop_map(move |count| count * tick)
}

fn settings(tick: u64) -> impl Strategy<Value = Settings> {
    let limit = move |share, counts| option::weighted(share, multiples(tick, counts).prop_map(duration));
    let fields = (limit(0.4, 1..30), limit(0.5, 1..40), 0..15, limit(0.4, 1..12), limit(0.4, 1..12));
    let custom = fields.prop_map(|(deadline, every, ignore, min_allowance, min_period)| Settings {
        deadline,
        every,
        ignore: ignore == 14,
        min_allowance: min_allowance.unwrap_or(Settings::default().min_allowance),
        min_period: min_period.unwrap_or(Settings::default().min_period),
    });
    prop_oneof![Just(Settings::default()), custom]
}

fn triggers() -> impl Strategy<Value = Trigger> {
    prop_oneof![
        6 => Just(Trigger::Schedule),
        2 => Just(Trigger::Event),
        1 => Just(Trigger::Pipeline),
        1 => Just(Trigger::Manual),
    ]
}

fn failure_limits() -> impl Strategy<Value = Option<NonZeroU16>> {
    (0..8_u16).prop_map(|limit| NonZeroU16::new(limit.saturating_sub(4)))
}

/// Generates records that no engine needs to have produced, with a number of runs in `run_counts`.
pub(super) fn records(run_counts: Range<usize>) -> impl Strategy<Value = Snapshot> {
    ticks().prop_flat_map(move |tick| {
        let ago = move |counts| multiples(tick, counts).prop_map(|age| time(ORIGIN - age));
        let next_due = prop_oneof![
            3 => Just(None),
            3 => ago(0..30).prop_map(Some),
            3 => multiples(tick, 1..10).prop_map(|wait| Some(time(ORIGIN + wait))),
            1 => multiples(tick, 0..4).prop_map(|wait| Some(time(ORIGIN + 365 * DAY + wait))),
        ];
        let fields = (
            runs(tick, run_counts.clone()),
            prop::bool::weighted(0.8),
            next_due,
            option::of(ago(0..80)),
            pauses(tick),
            failure_limits(),
            prop::bool::weighted(0.05),
        );
        let pipeline = fields.prop_map(
            |(runs, has_own_trigger, next_due, created, pauses, failure_limit, has_load_error)| Pipeline {
                runs: runs.into(),
                // Only a schedule has a next due time.
                has_own_trigger: has_own_trigger || next_due.is_some(),
                next_due,
                created,
                pauses,
                failure_limit,
                is_paused_by_engine: false,
                has_load_error,
            },
        );
        let pipeline = (pipeline, prop::bool::weighted(0.1))
            .prop_map(|(pipeline, is_paused_by_engine)| Pipeline { is_paused_by_engine, ..pipeline });
        let outage = (0..40_u64, 1..10_u64).prop_map(move |(age, length)| interval(tick, age, length));
        (pipeline, settings(tick), vec(outage, 0..3)).prop_map(move |(pipeline, settings, outages)| {
            Snapshot { pipeline, settings, outages, now: ORIGIN, tick }
        })
    })
}

/// Returns an interval that started `age` ticks ago. It still lasts if it is longer than that.
fn interval(tick: u64, age: u64, length: u64) -> Interval {
    let start = ORIGIN - age * tick;
    Interval { start: time(start), end: (length <= age).then_some(time(start + length * tick)) }
}

/// Generates pauses that may touch, and do not overlap.
fn pauses(tick: u64) -> impl Strategy<Value = Vec<Pause>> {
    (0..40_u64, vec((1..12_u64, 0..8_u64, prop::bool::weighted(0.3)), 0..4)).prop_map(
        move |(first, drawn)| {
            let mut pauses = Vec::new();
            let mut next_age = Some(first);
            for (length, gap, is_by_quorate) in drawn {
                let Some(age) = next_age else { break };
                pauses.push(Pause { during: interval(tick, age, length), is_by_quorate });
                next_age = age.checked_sub(length + gap);
            }
            pauses
        },
    )
}

/// Generates runs from the newest backwards. Some share a due time, and some were queued early or much later.
fn runs(tick: u64, counts: Range<usize>) -> impl Strategy<Value = Vec<Run>> {
    let gaps = select(&[0, 0, 1, 1, 2, 2, 3, 3, 4, 5, 9][..]);
    let delays = select(&[1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 0, 2, 4, 25, 150][..]);
    let run_times = select(&[0, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2, 3, 8][..]);
    let run = (gaps, delays, run_times, 0..100_u64, 0..7_u8, 0..3_u8);
    let shape = (select(&[0, 1, 2, 3, 5, 10, 20, 110][..]), select(&[100, 97, 90, 70, 30][..]), 0..4_u64);
    (shape, triggers(), vec(run, counts)).prop_map(
        move |((newest_age, success_percent, slowness), usual, drawn)| {
            let mut due = ORIGIN + 2 * tick - newest_age * tick;
            let mut runs = Vec::new();
            for (gap, delay, run_time, luck, kind, id) in drawn {
                due -= gap * tick;
                let queued = ORIGIN.min(due + delay * tick - tick);
                let ended = time(ORIGIN.min(queued + (run_time + slowness / 3 * 5) * tick));
                let state = match luck % 5 {
                    _ if luck < success_percent => RunState::Succeeded { ended },
                    0 => RunState::Open,
                    1 if due <= ORIGIN => RunState::Missed,
                    _ => RunState::Failed { ended },
                };
                let trigger = if kind == 6 { Trigger::Manual } else { usual };
                runs.push(Run { id: id.to_string(), trigger, due: time(due), queued: time(queued), state });
            }
            runs
        },
    )
}

fn outcomes(tick: u64) -> impl Strategy<Value = Outcome> + Clone {
    prop_oneof![
        5 => multiples(tick, 1..3).prop_map(Outcome::Succeeds),
        1 => multiples(tick, 3..20).prop_map(Outcome::Succeeds),
        6 => multiples(tick, 1..4).prop_map(Outcome::Fails),
        1 => Just(Outcome::Hangs),
    ]
}

/// Generates actions whose times are offsets from the first one. The records show all of them afterwards.
fn recorded_episodes(tick: u64) -> impl Strategy<Value = Vec<(u64, Action)>> {
    let single = prop_oneof![
        4 => vec(outcomes(tick), 1..4).prop_map(Action::Runs),
        2 => Just(Action::Runs(vec![Outcome::Succeeds(tick)])),
        2 => outcomes(tick).prop_map(|outcome| Action::RunByHand(0, outcome)),
        1 => Just(Action::Resume),
    ];
    let pause = select(vec![Action::Pause, Action::Pause, Action::PauseByQuorate]);
    prop_oneof![
        6 => single.prop_map(|action| vec![(0, action)]),
        2 => (1..4_usize).prop_map(|count| vec![(0, Action::Fire); count]),
        1 => (pause, multiples(tick, 1..10)).prop_map(|(pause, end)| vec![(0, pause), (end, Action::Resume)]),
    ]
}

/// Generates actions that overwrite records, or that the present records of the pipeline do not show.
fn unrecorded_episodes(tick: u64) -> impl Strategy<Value = Vec<(u64, Action)>> {
    let single = prop_oneof![
        4 => (0..5_usize, outcomes(tick)).prop_map(|(index, outcome)| Action::Clear(index, outcome)),
        2 => (0..4_usize).prop_map(Action::MarkSucceeded),
        1 => (0..4_usize).prop_map(Action::MarkFailed),
        2 => (0..4_usize).prop_map(Action::Delete),
        2 => (multiples(tick, 1..200), outcomes(tick)).prop_map(|(age, outcome)| Action::RunByHand(age, outcome)),
        1 => multiples(tick, 1..20).prop_map(Action::Rewind),
        1 => settings(tick).prop_map(Action::Configure),
    ];
    let length = multiples(tick, 1..15);
    prop_oneof![
        20 => single.prop_map(|action| vec![(0, action)]),
        4 => (2..8_usize, outcomes(tick)).prop_map(|(count, outcome)| {
            (0..count).map(|index| (0, Action::Clear(index, outcome))).collect()
        }),
        4 => length.clone().prop_map(|end| vec![(0, Action::EngineDown), (end, Action::EngineUp)]),
        3 => length.prop_map(|end| vec![(0, Action::LoadError(true)), (end, Action::LoadError(false))]),
        1 => Just(vec![(0, Action::Postpone(400 * DAY))]),
    ]
}

/// The length of a generated history. It has room for several pages.
const HISTORY_TICKS: u64 = 70;

fn history<S>(tick: u64, episodes: S) -> impl Strategy<Value = History> + use<S>
where
    S: Strategy<Value = Vec<(u64, Action)>>,
{
    let actions = vec((multiples(tick, 0..HISTORY_TICKS), episodes), 0..16).prop_map(|episodes| {
        let shifted = episodes.into_iter().flat_map(|(start, episode)| {
            episode.into_iter().map(move |(offset, action)| (start + offset, action))
        });
        shifted.collect()
    });
    let schedule = (triggers(), select(&[2, 3, 4, 6, 12][..]), select(&[0, 0, 2, 5, 24][..]));
    let limits =
        (select(&[1, 1, 2, 16][..]), select(&[Backlog::CatchUp, Backlog::Miss][..]), failure_limits());
    (schedule, limits, any::<bool>(), settings(tick), actions).prop_map(
        move |(schedule, limits, has_creation_time, settings, actions)| {
            let (trigger, period_ticks, past_successes) = schedule;
            let (max_active_runs, backlog, failure_limit) = limits;
            History {
                tick,
                trigger,
                period: period_ticks * tick,
                past_successes,
                run_time: tick,
                max_active_runs,
                backlog,
                failure_limit,
                has_creation_time,
                settings,
                actions,
                length: HISTORY_TICKS * tick,
            }
        },
    )
}

/// Generates histories with every kind of action.
pub(super) fn histories() -> impl Strategy<Value = History> {
    ticks()
        .prop_flat_map(|tick| history(tick, prop_oneof![recorded_episodes(tick), unrecorded_episodes(tick)]))
}

/// Generates histories that their last records show completely, and in which every limit is a multiple of the tick.
pub(super) fn recorded_histories() -> impl Strategy<Value = History> {
    ticks().prop_flat_map(|tick| history(tick, recorded_episodes(tick))).prop_map(|mut history| {
        // The record of a run that was created late looks like that of a run that was cleared.
        history.backlog = Backlog::Miss;
        let tick = duration(history.tick);
        history.settings.min_allowance = history.settings.min_allowance.max(tick);
        history.settings.min_period = history.settings.min_period.max(tick);
        history
    })
}

/// Generates scheduled pipelines that break at the origin for good, and are disturbed between all due times.
pub(super) fn broken_histories() -> impl Strategy<Value = History> {
    let cause = select(vec![
        Action::Runs(vec![Outcome::Fails(1)]),
        Action::Runs(vec![Outcome::Hangs]),
        Action::Runs(vec![Outcome::Fails(1), Outcome::Hangs]),
        Action::LoadError(true),
    ]);
    let disturbance = select(vec![
        vec![Action::RunByHand(0, Outcome::Succeeds(1))],
        vec![Action::Pause, Action::Resume],
        vec![Action::EngineDown, Action::EngineUp],
    ]);
    let healthy = ticks().prop_flat_map(|tick| history(tick, Just(Vec::new())));
    (healthy, 4..7_u64, cause, vec((disturbance, 1..3_usize), 24)).prop_map(
        |(healthy, period_ticks, cause, drawn)| {
            let period = period_ticks * healthy.tick;
            let mut actions = vec![(0, cause)];
            let mut due = 0;
            for (disturbance, delay_ticks) in drawn {
                let times = (1..).map(|count| due + count * healthy.tick).skip(delay_ticks - 1);
                actions.extend(times.zip(disturbance));
                due += period;
            }
            let settings = Settings::default();
            let trigger = Trigger::Schedule;
            History {
                trigger,
                period,
                past_successes: 5,
                failure_limit: None,
                settings,
                actions,
                length: due,
                ..healthy
            }
        },
    )
}
