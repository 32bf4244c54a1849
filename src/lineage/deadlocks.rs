//! Detects deadlocks with a wait-for graph over tasks and pool slots. Sensor events show what each sensor
//! waits for. The engine's API shows which tasks hold slots and which wait for one.
//!
//! - **CIRCLE-1** A running task can finish unless it is a sensor that waits for a stuck task, or for a task
//!   downstream of one.
//! - **CIRCLE-2** A waiting task can start unless stuck tasks hold so many of its pool's slots that too few
//!   remain.
//! - **CIRCLE-3** The tasks that remain when no further task can finish or start are stuck (graph reduction,
//!   Holt 1972).
//! - **CIRCLE-4** Without the API, a deadlock is only visible afterwards: a task that has long been ready
//!   starts just as its sensor fails.
//!
//! Invariant: a pool that is merely full is not reported as a deadlock.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    event::{Dataset, EventContent, LineageEvent, PoolSlotUsage, PoolSnapshot},
    hazard::{Confidence, Hazard, HazardKind, HazardRun},
    rows::NameHash,
    run::{LineageRun, RunEnding, Runs, WORKFLOW_END_GRACE},
};
use quorate_types::{Millis, UnixMillis};

/// The time within which a workflow scheduler is expected to give a freed pool slot to a waiting task.
const SLOT_HANDOVER_TIME: Millis = Millis::from_secs(10);

/// The maximum number of tasks in a hazard's example trace.
const MAX_TRACE_TASKS: usize = 24;

fn awaited_jobs(run: &LineageRun) -> &[String] {
    run.facts.task.as_ref().map_or(&[], |task| &task.awaits)
}

pub(crate) fn sensor_runs(runs: &Runs) -> Vec<&LineageRun> {
    runs.valid_runs().filter(|run| !awaited_jobs(run).is_empty()).collect()
}

/// Returns a job's name, followed by the names of its enclosing task groups and workflow.
fn job_and_ancestor_names(job: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(job), |name| name.rsplit_once('.').map(|(parent, _)| parent))
}

/// A node in the graph of who waits for whom. `waits_for` has the indexes of other nodes.
struct WaitNode<'a> {
    pool: &'a PoolSnapshot,
    claim: &'a PoolSlotUsage,
    /// The sensor's run, or `None` for a task that waits for a slot.
    sensor: Option<&'a LineageRun>,
    waits_for: BTreeSet<usize>,
}

/// Returns one deadlock hazard for each pool that has a task that can never start or finish, according to a
/// snapshot of a workflow engine's pools. A sensor is a task that holds a slot while it waits for another job.
pub(crate) fn find_deadlocks_in_pools(snapshot: &LineageEvent, sensors: &[&LineageRun]) -> Vec<Hazard> {
    let EventContent::Pools(pools) = &snapshot.content else { return Vec::new() };
    let nodes = build_wait_graph(snapshot, pools, sensors);
    let stuck = find_stuck_tasks(&nodes);
    let is_any_waiting_for_slot = stuck.iter().any(|task| nodes[*task].sensor.is_none());
    let mut hazards = Vec::new();
    for pool in pools {
        let Some(first) = pick_task_to_explain(pool, &nodes, &stuck) else { continue };
        let has_only_stuck_sensors = nodes[first].sensor.is_some();
        if has_only_stuck_sensors && is_any_waiting_for_slot {
            continue; // The pool in which a task waits for a slot is reported instead.
        }
        hazards.push(build_hazard(snapshot, &nodes, &stuck, first));
    }
    hazards
}

/// Returns the stuck task in `pool` that best explains the deadlock. It prefers a task that waits for a slot to
/// a sensor, and then one that another stuck task waits for. The others are only blocked behind those.
fn pick_task_to_explain(
    pool: &PoolSnapshot,
    nodes: &[WaitNode<'_>],
    stuck: &BTreeSet<usize>,
) -> Option<usize> {
    let stuck_in_pool = stuck.iter().copied().filter(|task| nodes[*task].pool.name == pool.name);
    stuck_in_pool.min_by_key(|task| {
        let is_sensor = nodes[*task].sensor.is_some();
        let is_awaited = stuck.iter().any(|waiter| nodes[*waiter].waits_for.contains(task));
        (is_sensor, !is_awaited) // `false` sorts first.
    })
}

/// Builds the wait-for graph. Its nodes are the running sensors and the tasks that wait for a slot. Other
/// running tasks are left out, because they finish without waiting.
fn build_wait_graph<'a>(
    snapshot: &LineageEvent,
    pools: &'a [PoolSnapshot],
    sensors: &[&'a LineageRun],
) -> Vec<WaitNode<'a>> {
    let running_sensors = running_sensors_by_job(snapshot, sensors);
    let mut nodes = Vec::new();
    for pool in pools {
        let node = |claim, sensor| WaitNode { pool, claim, sensor, waits_for: BTreeSet::new() };
        let first_holder = nodes.len();
        for claim in &pool.running {
            if let Some(sensor) = running_sensors.get(claim.job.as_str()) {
                nodes.push(node(claim, Some(*sensor)));
            }
        }
        let holders = first_holder..nodes.len(); // The nodes of the sensors that hold this pool's slots.
        // A task that needs more slots than the pool has is not waiting for another task.
        let fitting = pool.waiting.iter().filter(|claim| claim.slots <= pool.slots);
        nodes.extend(
            fitting.map(|claim| WaitNode { waits_for: holders.clone().collect(), ..node(claim, None) }),
        );
    }

    add_sensor_waits(&mut nodes, &running_sensors);
    nodes
}

/// Returns the sensors of the snapshot's engine that were running when it was taken, by their job names.
fn running_sensors_by_job<'a>(
    snapshot: &LineageEvent,
    sensors: &[&'a LineageRun],
) -> BTreeMap<&'a str, &'a LineageRun> {
    let at = snapshot.timestamp();
    let was_running = |run: &&LineageRun| {
        run.start_time().is_some_and(|start| start <= at)
            && run.end_time_and_outcome().is_none_or(|(end, _)| end > at)
    };
    let of_engine = sensors.iter().copied().filter(|run| run.name.namespace == snapshot.run.namespace);
    of_engine.filter(was_running).map(|run| (run.name.job.as_str(), run)).collect()
}

/// Adds an edge from each sensor (a task that waits for other jobs) to the nodes that hold up one of those jobs.
/// A node holds up its own job, the jobs downstream of it, and the task groups and workflows that contain them.
fn add_sensor_waits(nodes: &mut [WaitNode<'_>], running_sensors: &BTreeMap<&str, &LineageRun>) {
    // For each job that a sensor waits for, find the nodes that must finish before that job can.
    let awaited = running_sensors.values().flat_map(|sensor| awaited_jobs(sensor));
    let mut holding_up: BTreeMap<&str, BTreeSet<usize>> =
        awaited.map(|job| (job.as_str(), BTreeSet::new())).collect();
    for (index, WaitNode { claim, .. }) in nodes.iter().enumerate() {
        for name in claim.downstream.iter().chain([&claim.job]).flat_map(|job| job_and_ancestor_names(job)) {
            if let Some(indices) = holding_up.get_mut(name) {
                indices.insert(index);
            }
        }
    }
    for (index, node) in nodes.iter_mut().enumerate() {
        let Some(sensor) = node.sensor else { continue };
        let blockers = awaited_jobs(sensor).iter().flat_map(|job| &holding_up[job.as_str()]);
        // A sensor that names its own workflow waits for an earlier run of it, and not for itself.
        node.waits_for.extend(blockers.filter(|other| **other != index));
    }
}

/// Returns the indexes of the tasks that can never finish (CIRCLE-3). It assumes that all are stuck, and then
/// repeatedly frees a task that the remaining ones do not block. A sensor is a task that waits for other jobs.
fn find_stuck_tasks(nodes: &[WaitNode<'_>]) -> BTreeSet<usize> {
    let mut stuck: BTreeSet<usize> = (0..nodes.len()).collect();
    // `blocked` measures how much each task is blocked. For a sensor, it is the number of stuck tasks that it
    // waits for. For a task that waits for a slot, it is the number of slots that stuck tasks hold.
    let weight = |node: &WaitNode<'_>, other: usize| {
        if node.sensor.is_some() { 1 } else { u64::from(nodes[other].claim.slots) }
    };
    let mut blocked: Vec<u64> =
        nodes.iter().map(|node| node.waits_for.iter().map(|task| weight(node, *task)).sum()).collect();
    // CIRCLE-1, CIRCLE-2: a sensor needs every awaited task to finish. A waiting task can start as long as the
    // stuck tasks leave enough of the pool's slots for it.
    let tolerated = |node: &WaitNode<'_>| {
        if node.sensor.is_some() { 0 } else { u64::from(node.pool.slots - node.claim.slots) }
    };
    while let Some(free) = stuck.iter().copied().find(|task| blocked[*task] <= tolerated(&nodes[*task])) {
        stuck.remove(&free);
        for waiter in stuck.iter().filter(|task| nodes[**task].waits_for.contains(&free)) {
            blocked[*waiter] -= weight(&nodes[*waiter], free);
        }
    }
    stuck
}

/// Describes a deadlock by following the wait-for graph from the stuck task `first`.
fn build_hazard(
    snapshot: &LineageEvent,
    nodes: &[WaitNode<'_>],
    stuck: &BTreeSet<usize>,
    first: usize,
) -> Hazard {
    let name = nodes[first].pool.name.clone();
    let remedy = match nodes[first].sensor {
        None => format!("add a slot to pool {name}, and make its sensors deferrable or reschedule them"),
        Some(_) => "deadlock: the sensor tasks wait for each other; mark one of them as failed".to_owned(),
    };
    let pool = Dataset { namespace: snapshot.run.namespace.clone(), name };
    let mut hazard = Hazard::new(HazardKind::WaitingCircle, Confidence::Observed, pool, remedy);
    // Walk depth first through the stuck tasks. Their waits form cycles, so `shown` prevents repeats.
    let mut next = vec![first];
    let mut shown = BTreeSet::new();
    while let Some(index) = next.pop()
        && shown.len() < MAX_TRACE_TASKS
    {
        if !shown.insert(index) {
            continue;
        }
        next.extend(nodes[index].waits_for.intersection(stuck));
        add_wait_to_timeline(&mut hazard, &nodes[index], snapshot.timestamp());
    }
    hazard
}

/// Adds an entry that shows what a stuck task holds and waits for. `seen_at` is the time of the pool snapshot.
fn add_wait_to_timeline(hazard: &mut Hazard, task: &WaitNode<'_>, seen_at: UnixMillis) {
    let WaitNode { pool: PoolSnapshot { name, slots, .. }, claim, sensor, .. } = task;
    if let Some(sensor) = sensor {
        let what = format!(
            "holds {} of {slots} slots of pool {name}, and waits for {}",
            claim.slots,
            awaited_jobs(sensor).join(", ")
        );
        hazard.add_timeline_entry(sensor.start_time().unwrap_or(seen_at), &sensor.name, what);
    } else {
        let run = HazardRun { job: claim.job.clone(), run_id: None };
        hazard.add_timeline_entry(seen_at, run, format!("waits for a slot in pool {name}"));
    }
}

/// Estimates when a task that started at `task_start` became ready: when the previous task of its workflow ended,
/// or else when the workflow started. Returns `None` unless the workflow is known to have started earlier.
fn estimate_ready_time(
    workflow: &LineageRun,
    task_start: UnixMillis,
    task_ends_by_workflow: &BTreeSet<(NameHash, UnixMillis)>,
) -> Option<UnixMillis> {
    let workflow_start = workflow.start_time()?;
    if workflow_start >= task_start {
        return None;
    }
    let key = workflow.name.key;
    let previous_end = task_ends_by_workflow.range((key, workflow_start)..=(key, task_start)).next_back();
    Some(previous_end.map_or(workflow_start, |(_, at)| *at))
}

/// Infers past deadlocks from the timing of runs, without pool snapshots (CIRCLE-4). A sensor is a task that
/// holds a slot while it waits for another job.
pub(crate) fn infer_deadlocks_from_timing(runs: &Runs, sensors: &[&LineageRun]) -> Vec<Hazard> {
    let failed_sensors = FailedSensors::new(sensors);
    let task_ends_by_workflow: BTreeSet<(NameHash, UnixMillis)> =
        runs.valid_runs().filter_map(|run| Some((run.facts.parent?, run.end_time()?))).collect();
    // A task was deadlocked if it had long been ready, and started just after its sensors failed.
    let infer_hazard = |task: &LineageRun| {
        let start = task.start_time()?;
        let workflow = runs.parent(task)?;
        let ready = estimate_ready_time(workflow, start, &task_ends_by_workflow)?;
        let sensors = failed_sensors.blocking(task, ready, start);
        if sensors.is_empty() {
            return None;
        }
        build_inferred_hazard(task, &sensors, ready, start)
    };
    runs.valid_runs().filter_map(infer_hazard).collect()
}

/// The sensors that failed, by namespace, awaited job and time of failure.
struct FailedSensors<'a>(BTreeMap<(&'a str, &'a str, UnixMillis), Vec<&'a LineageRun>>);

impl<'a> FailedSensors<'a> {
    fn new(sensors: &[&'a LineageRun]) -> Self {
        let mut failed: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for &sensor in sensors {
            if let Some((at, RunEnding::Failed)) = sensor.end_time_and_outcome() {
                for job in awaited_jobs(sensor) {
                    failed
                        .entry((sensor.name.namespace.as_str(), job.as_str(), at))
                        .or_default()
                        .push(sensor);
                }
            }
        }
        Self(failed)
    }

    /// Returns the sensors that kept `task` from starting between `ready` and `start`. Each one waited for the
    /// task while it held a slot of the task's pool, and failed just before the task started.
    fn blocking(&self, task: &'a LineageRun, ready: UnixMillis, start: UnixMillis) -> Vec<&'a LineageRun> {
        let namespace = task.name.namespace.as_str();
        let failed_just_before =
            |job| self.0.range((namespace, job, start.minus(SLOT_HANDOVER_TIME))..=(namespace, job, start));
        let held_a_needed_slot = |sensor: &&LineageRun| {
            // The sensor blocks the task only once both are present. A shorter wait could be clock skew.
            let has_held_for_long =
                sensor.start_time().is_some_and(|since| since.max(ready).plus(WORKFLOW_END_GRACE) <= start);
            has_held_for_long && sensor.facts.pool == task.facts.pool
        };
        let failures = job_and_ancestor_names(&task.name.job).flat_map(failed_just_before);
        let sensors = failures.flat_map(|(_, sensors)| sensors).copied();
        sensors.filter(held_a_needed_slot).take(MAX_TRACE_TASKS).collect()
    }
}

/// Describes a task that was ready at `ready`, but started only at `start`, when `sensors` had failed.
fn build_inferred_hazard(
    task: &LineageRun,
    sensors: &[&LineageRun],
    ready: UnixMillis,
    start: UnixMillis,
) -> Option<Hazard> {
    let name = task.facts.pool.clone().unwrap_or_else(|| format!("the pool of {}", task.name.job));
    let remedy = "add a slot to the pool, and make its sensors deferrable or reschedule them";
    let pool = Dataset { namespace: task.name.namespace.clone(), name };
    let mut hazard = Hazard::new(HazardKind::WaitingCircle, Confidence::Observed, pool, remedy);
    for sensor in sensors {
        hazard.add_timeline_entry(
            sensor.start_time()?,
            &sensor.name,
            format!("starts, and waits for {}", awaited_jobs(sensor).join(", ")),
        );
        hazard.add_timeline_entry(sensor.end_time()?, &sensor.name, "fails, which frees its slot");
    }
    hazard.add_timeline_entry(ready, &task.name, "is ready");
    hazard.add_timeline_entry(start, &task.name, "starts");
    hazard.notes.push("inferred from timing: no event shows how full the pool was".to_owned());
    Some(hazard)
}
