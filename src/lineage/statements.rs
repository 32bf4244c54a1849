//! Joins the runs that engines report for the parts of one job's work.
//!
//! dbt's structured logs put each SQL statement into a child run, and the data sets into its parent. Spark
//! reports some statements as two sibling runs, one within the other.

use std::collections::BTreeMap;

use crate::{
    access::DatasetAccess,
    rows::NameHash,
    run::{LineageRun, Runs},
    sql::SqlEffects,
};

/// Substrings that identify the Spark commands that run a nested query.
const SPARK_WRAPPER_COMMANDS: [&str; 2] = ["table_as_select", "save_into_data_source_command"];

/// The name prefixes of the jobs that write data, in dbt's structured logs.
const DBT_WRITER_PREFIXES: [&str; 3] = ["model.", "seed.", "snapshot."];

pub(crate) fn is_dbt_writer(run: &LineageRun) -> bool {
    run.facts.parent.is_some() && DBT_WRITER_PREFIXES.iter().any(|start| run.name.job.starts_with(start))
}

/// Returns whether the SQL statement with which `run` writes has not arrived yet, but may still be reported
/// by one of its child runs.
/// Rules 2 do not join child runs, so they never wait.
pub(crate) fn awaits_sql(runs: &Runs, run: &LineageRun, has_statements: bool) -> bool {
    runs.uses_rules_3()
        && run.end_time_and_outcome().is_none()
        && run.facts.script.is_none()
        && run.facts.task.is_none()
        // An Airflow task reports its SQL itself. Other runs may use children if they already have, or are
        // dbt models.
        && (has_statements || is_dbt_writer(run))
}

/// Returns the parent run if this run is a SQL statement that operates on the parent's data sets.
pub(crate) fn statement_parent<'a>(runs: &'a Runs, run: &LineageRun) -> Option<&'a LineageRun> {
    let is_statement = runs.uses_rules_3() && run.facts.script.is_some() && run.facts.mentions.is_empty();
    runs.parent(run)
        .filter(|parent| is_statement && parent.facts.script.is_none() && !parent.facts.mentions.is_empty())
}

/// Returns the combined SQL of each run whose statements are reported as child runs.
pub(crate) fn sql_effects_by_parent(runs: &Runs) -> BTreeMap<NameHash, SqlEffects> {
    let mut children: BTreeMap<NameHash, Vec<&LineageRun>> = BTreeMap::new();
    for run in runs.all() {
        if let Some(parent) = statement_parent(runs, run) {
            children.entry(parent.name.key).or_default().push(run);
        }
    }
    let mut effects = BTreeMap::new();
    for (parent, mut statements) in children {
        statements.sort_by_key(|statement| statement.observed_range());
        let scripts = statements.iter().filter_map(|statement| statement.facts.script.as_ref());
        effects.insert(parent, SqlEffects::join(scripts));
    }
    effects
}

/// Removes each access that happens during a write by an enclosing Spark command of the same application.
/// `accesses` must be sorted by start time.
pub(crate) fn remove_nested_spark_accesses(accesses: &mut Vec<DatasetAccess<'_>>) {
    let is_wrapper = |run: &LineageRun| {
        run.facts.task.is_none()
            && SPARK_WRAPPER_COMMANDS.iter().any(|command| run.name.job.contains(command))
    };
    // For each application, the start, the end and the run of each enclosing command that writes.
    let mut wrappers: BTreeMap<NameHash, Vec<_>> = BTreeMap::new();
    for access in accesses.iter().filter(|access| is_wrapper(access.run) && access.write_kind().is_some()) {
        if let Some(application) = access.run.facts.parent {
            wrappers.entry(application).or_default().push((access.from, access.to, access.run));
        }
    }
    accesses.retain(|inner| {
        let Some(application) = inner.run.facts.parent else { return true };
        let Some(commands) = wrappers.get(&application) else { return true };
        // Only the command that started last before this access can enclose it.
        let started_count = commands.partition_point(|(from, ..)| *from <= inner.from);
        let Some((_, command_end, command)) = commands[..started_count].last() else { return true };
        // Both runs report one statement, so their SQL must be equal.
        let is_enclosed = inner.to <= *command_end && command.facts.script == inner.run.facts.script;
        // A command encloses itself, but must be kept.
        !is_enclosed || is_wrapper(inner.run)
    });
}
