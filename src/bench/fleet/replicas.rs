//! What replicas cost at rest, with many series and with many plans.
//!
//! Invariant: there are no figures of windows that did not close with all their series, and a plan that was not logged is counted.

use serde::Serialize;

use super::{
    FleetError, FleetSetting,
    cluster::{Fleet, Heard, WINDOW, parameters, reported_at},
    load::{CALM, HIGH, Shape, backlogs},
};
use crate::{
    Usage,
    ingest::{Bodies, POINTS_PER_REQUEST},
};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Millis, UnixMillis, WindowIndex};

/// How many series that nobody names are posted for each that a policy does.
const UNNAMED_PER_NAMED: usize = 9;

/// What a replica used over whole windows.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Cost {
    /// How much of one processor it kept busy, in percent: the mean of the replicas.
    pub core_percent: f64,
    /// The same as time on a processor.
    pub processor_seconds: f64,
    /// The most memory that any of them had resident since its start, in bytes.
    pub peak_bytes: u64,
}

/// What the replicas had used at some time.
struct Meter(UnixMillis, Vec<Usage>);

impl Meter {
    fn start(fleet: &Fleet) -> Result<Self, FleetError> {
        Ok(Self(wall_clock(), fleet.usage()?))
    }

    fn read(&self, fleet: &Fleet) -> Result<Cost, FleetError> {
        let (Self(began, before), Self(now, after)) = (self, Self::start(fleet)?);
        let busy = |all: &[Usage]| all.iter().map(|usage| usage.processor.as_secs_f64()).sum::<f64>();
        let replicas = f64::from(u16::try_from(after.len()).unwrap_or(u16::MAX));
        let processor_seconds = (busy(&after) - busy(before)) / replicas;
        let time = std::time::Duration::from_millis(now.since(*began).as_millis());
        Ok(Cost {
            core_percent: 100.0 * processor_seconds / time.as_secs_f64(),
            processor_seconds,
            peak_bytes: after.iter().map(|usage| usage.peak_bytes).max().unwrap_or(0),
        })
    }
}

/// How many series are named and how many are posted in all, when each pool has so many queues.
pub(super) const fn series(pools: usize, queues: usize) -> (usize, usize) {
    let named = pools * queues;
    (named, named + (named * UNNAMED_PER_NAMED).next_multiple_of(POINTS_PER_REQUEST))
}

/// A fleet in which nothing is to be done. Without queues nothing is posted.
pub(super) async fn steady(
    setting: &FleetSetting,
    place: (&str, u16),
    shape: Shape,
    queues: usize,
) -> Result<Cost, FleetError> {
    let (named, posted) = series(shape.pools, queues);
    let mut bodies =
        Bodies::many((posted - named) / POINTS_PER_REQUEST).and(backlogs(0..shape.pools, queues, CALM));
    Fleet::measure(setting, place, shape, async |fleet| {
        // A window is judged during the next one, and the first with series costs more than later ones.
        let first = Fleet::next_window().index();
        let begin = first + if named == 0 { 1 } else { 2 };
        let end = begin + u64::from(setting.windows);
        let mut post = async |fleet: &mut Fleet, windows: std::ops::Range<u64>| {
            for window in windows.map(WindowIndex::new) {
                fleet.post(&mut bodies, window).await?;
                fleet.wait(window.close(WINDOW)).await;
            }
            Ok::<_, FleetError>(())
        };
        post(fleet, first..begin).await?;
        let meter = Meter::start(fleet)?;
        post(fleet, begin..end).await?;
        for window in (begin - 1..end - 1).map(WindowIndex::new) {
            if fleet.heard.series.get(&window) < Some(&named) {
                return Err(FleetError::Behind { series: named });
            }
        }
        meter.read(fleet)
    })
    .await
}

/// What became of the plans of one window. Times run from when its reports were due, which is before it is final.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Burst {
    /// How many targets needed a plan.
    pub plans: usize,
    /// Until the last one had a certificate.
    pub certified_ms: u64,
    /// Until the last one was logged at the last replica.
    pub logged_ms: u64,
    /// How many were not logged at all replicas.
    pub lapsed: usize,
    /// What a replica used from then on, for a window or until they were logged.
    #[serde(flatten)]
    pub cost: Cost,
}

/// Gives these pools a high backlog in the next window, and waits for their plans.
pub(super) async fn burst(
    fleet: &mut Fleet,
    pools: impl Iterator<Item = usize> + Clone,
) -> Result<Burst, FleetError> {
    let (window, plans, replicas) = (Fleet::next_window(), pools.clone().count(), fleet.info.replicas.len());
    fleet.post(&mut backlogs(pools, 1, HIGH), window).await?;
    let due = reported_at(window);
    fleet.wait(due).await;
    fleet.heard = Heard::default();
    let meter = Meter::start(fleet)?;
    fleet.wait(due.plus(WINDOW)).await;
    let logged = |heard: &Heard| heard.logged.values().filter(|(by, _)| *by == replicas).count();
    while logged(&fleet.heard) < plans && wall_clock() < due.plus(parameters().activation_limit).plus(WINDOW)
    {
        fleet.wait(wall_clock().plus(Millis::new(100))).await;
    }
    let after =
        |last: Option<&UnixMillis>| last.map(|at| at.since(due).as_millis()).ok_or(FleetError::NoPlans);
    Ok(Burst {
        plans,
        certified_ms: after(fleet.heard.certified.values().max())?,
        logged_ms: after(fleet.heard.logged.values().map(|(_, at)| at).max())?,
        lapsed: plans.saturating_sub(logged(&fleet.heard)),
        cost: meter.read(fleet)?,
    })
}
