//! Puts a verdict into sentences for someone who has not read the rule.
//!
//! Invariant: no sentence needs the terms of spec/pipelines.md.

use crate::{Entry, fleet::entry::Knowledge};
use quorate_engines::{
    facts::{Blocker, Cause, LoadError},
    reader::EngineType,
};
use quorate_explain::text::{format_count, format_date, format_elapsed};
use quorate_pipelines::{Debt, Reason, Status, Verdict};

/// Describes a pipeline's worst problem, if it has one.
pub(super) fn describe_problem(entry: &Entry) -> Option<String> {
    if let Knowledge::Unreadable { error, .. } = &entry.knowledge {
        return Some(format!("its runs could not be read: {error}"));
    }
    let Some(verdict) = entry.verdict() else {
        return Some("its runs have not been read yet".to_owned());
    };
    if verdict.status == Status::Unknown {
        return Some("it has never run, and the engine does not say since when it exists".to_owned());
    }
    let failure_limit = entry.records.failure_limit.map_or(0, |failure_limit| failure_limit.get().into());
    let text = match verdict.problems.first()?.reason {
        Reason::Overdue | Reason::PastDeadline | Reason::Failed | Reason::Late
            if entry.definition.has_failing_trigger() =>
        {
            "its schedule or sensor fails, so no run starts".to_owned()
        }
        Reason::Overdue | Reason::PastDeadline | Reason::Failed | Reason::Late => {
            describe_debt(verdict.debt.as_ref()?, entry.omits_owed_runs)
        }
        Reason::NoSuccess => "it has gone too long without a successful run".to_owned(),
        // These two mention the pause themselves, so they return before the suffix is added.
        Reason::PausedByQuorate => return Some("quorate has paused it".to_owned()),
        Reason::FailureLimit => {
            let failures = format_count(failure_limit, "failed run");
            return Some(format!("it is paused, and has reached the engine's limit of {failures} in a row"));
        }
        Reason::NotLoading => "its code does not load".to_owned(),
        Reason::Stuck => "an older run has not ended, although newer ones have succeeded".to_owned(),
        Reason::Flaky => "at least 6 of its last 10 runs failed".to_owned(),
        Reason::Idle => {
            "nothing has started it for a long time, and nothing is scheduled within a year".to_owned()
        }
    };
    Some(if verdict.is_paused { format!("{text}; it is paused") } else { text })
}

/// Describes the runs since the last success. `is_lower_bound` means that older failures were not read.
fn describe_debt(debt: &Debt, is_lower_bound: bool) -> String {
    let due = format_date(debt.oldest_due);
    match (debt.failed, &debt.oldest_run) {
        (0, None) => format!("the run that was due at {due} has not been started"),
        (0, Some(_)) => format!("the run that was due at {due} has not ended"),
        (1, _) => "a run has failed, and no later one has succeeded".to_owned(),
        (failed, _) if is_lower_bound => {
            format!("more than {failed} runs have failed, with no success in between")
        }
        (failed, _) => format!("{failed} runs have failed, with no success in between"),
    }
}

/// Describes what would have been normal, and when a warning becomes a page.
pub(super) fn describe_expectation(entry: &Entry, engine: EngineType) -> Option<String> {
    let verdict = entry.verdict()?;
    // A deadline that is shorter than the learned allowance is what the team expects.
    let allowance = verdict.norms.allowance;
    let allowance =
        format_elapsed(entry.settings.deadline.map_or(allowance, |deadline| deadline.min(allowance)));
    let expected = match verdict.problems.first()?.reason {
        Reason::Overdue => format!("a success within {}", format_elapsed(verdict.norms.page_limit)),
        Reason::PastDeadline => {
            format!("a success within its deadline of {}", format_elapsed(entry.settings.deadline?))
        }
        Reason::NoSuccess => format!("a success every {}", format_elapsed(entry.settings.every?)),
        // Nothing is expected of a paused pipeline. The next step says to fix and resume it.
        Reason::PausedByQuorate | Reason::FailureLimit => return None,
        Reason::NotLoading => "that the engine can start new runs".to_owned(),
        Reason::Failed | Reason::Late | Reason::Stuck => format!("that each run succeeds within {allowance}"),
        Reason::Flaky => "that most runs succeed".to_owned(),
        Reason::Idle => format!(
            "regular runs; if it is finished, pause it or give it the {}",
            engine.setting("ignore", "true")
        ),
    };
    Some(expected + &describe_outlook(verdict))
}

fn describe_outlook(verdict: &Verdict) -> String {
    verdict
        .pages_at
        .map_or_default(|at| format!("; without a success, this becomes a page at {}", format_date(at)))
}

/// Describes the cause of a pipeline's problem, or why it could not be read. Returns `None` if none was
/// found.
pub(super) fn describe_cause(entry: &Entry) -> Option<String> {
    let cause = match &entry.cause {
        Ok(cause) => cause.as_ref()?,
        Err(error) => return Some(format!("it could not be read: {error}")),
    };
    Some(match cause {
        Cause::LoadError(error) => describe_load_error(error),
        Cause::TaskFailed { task, error: Some(error) } => format!("task {task} failed: {error}"),
        Cause::TaskFailed { task, error: None } => {
            format!("task {task} failed; no error line could be read from its log")
        }
        Cause::RunEndedFromOutside => {
            "no task failed, so the run timed out or was marked as failed".to_owned()
        }
        Cause::TaskUnfinished { task, state, since: Some(since) } => {
            format!("task {task} has been {state} since {}", format_date(*since))
        }
        Cause::TaskUnfinished { task, state, since: None } => format!("task {task} is in the state {state}"),
        Cause::PoolMissing { task, pool } => {
            format!("task {task} waits for the pool {pool}, which does not exist")
        }
        Cause::PoolFull { task, pool } => format!("task {task} waits for the pool {pool}, which is full"),
        Cause::BlockedByRun(run) => format!("the run {run} has not ended, and no other may be active"),
        Cause::Reported { summary, error: Some(error) } => format!("{summary}: {error}"),
        Cause::Reported { summary, error: None } => summary.clone(),
    })
}

pub(super) fn describe_blocker(blocker: &Blocker) -> String {
    match blocker {
        Blocker::HeldSlot { run, pool, command } => {
            format!(
                "the run {run} is dead, and holds a slot{}; to free it: {command}",
                in_pool(pool.as_ref())
            )
        }
        Blocker::FailingSensor { name, error } => format!("the sensor {name} fails: {error}"),
    }
}

pub(super) fn in_pool(pool: Option<&String>) -> String {
    pool.map_or_default(|pool| format!(" in the pool {pool}"))
}

pub(super) fn describe_empty_engine(engine: EngineType) -> String {
    let place = match engine {
        EngineType::Airflow => "that it can load; check its DAG directory",
        EngineType::Dagster => "with a schedule or sensor; check its code locations",
        EngineType::Prefect => "at all; check the URL",
        EngineType::Temporal | EngineType::Kubernetes | EngineType::Argo => "at all; check the namespace",
    };
    format!("{} lists no {}s {place}, and this login's permissions", engine.product(), engine.pipeline())
}

pub(super) fn describe_load_error(LoadError { file, error }: &LoadError) -> String {
    format!("{file} does not load: {error}")
}
