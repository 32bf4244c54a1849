//! Derives the accesses to each data set from the runs' inputs and outputs, refined by facets and SQL and
//! grouped by canonical name.
//!
//! This module does not compare the times of runs. Invariant: a data set has at most one access per run.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    event::{Dataset, DatasetMention, RunPhase},
    flaws::{Flaw, Flaws},
    names,
    order::RunOrder,
    rows::{NameHash, RowSet},
    run::{LineageRun, Runs},
    sql::{SqlEffects, TableEffect, WriteKind},
    statements,
};
use quorate_types::UnixMillis;

/// How many of a workflow's earlier accesses to a data set are searched when it writes that data set. The
/// search looks for a read or delete by an upstream task, which is treated as one change together with the
/// write.
const MAX_EARLIER_ACCESSES: usize = 16;

/// The end time used for an access that has not ended.
pub(crate) const OPEN_ACCESS_END_TIME: UnixMillis = UnixMillis::new(u64::MAX);

/// One run's use of one data set, which may have happened at any time between `from` and `to`.
pub(crate) struct DatasetAccess<'a> {
    pub(crate) run: &'a LineageRun,
    /// The hash of the run's spelling of the data set name. Unlike the canonical name, it does not depend on
    /// other runs.
    pub(crate) spelling: NameHash,
    pub(crate) from: UnixMillis,
    pub(crate) to: UnixMillis,
    pub(crate) effect: TableEffect,
    /// The version of the data set that the run reports as its input, such as a table snapshot.
    pub(crate) read_version: Option<&'a str>,
    /// The version that the run reports as its output.
    pub(crate) written_version: Option<&'a str>,
    /// An earlier access by an upstream task that read or deleted the rows that this access writes. When
    /// checking for races with other workflows, the two accesses are treated as one.
    pub(crate) opening: Option<UpstreamAccess<'a>>,
    /// Whether this access deletes rows that a downstream task then inserts again. The downstream task's
    /// access then represents both the delete and the insert.
    pub(crate) is_refilled: bool,
    /// Whether the run has yet to report the SQL statement that shows how it writes.
    pub(crate) awaits_sql: bool,
}

/// The first half of a change that two tasks of a workflow make together. For example, one task deletes a
/// day's rows, and the next one inserts them again.
pub(crate) struct UpstreamAccess<'a> {
    pub(crate) run: &'a LineageRun,
    pub(crate) from: UnixMillis,
    /// The effect of the upstream task alone.
    pub(crate) own: TableEffect,
    /// The combined effect of both tasks.
    pub(crate) together: TableEffect,
}

impl<'a> DatasetAccess<'a> {
    /// Merges a run's mentions of one data set, and its SQL, into one access. Returns `None` if the run was
    /// never seen running.
    fn from_mentions(
        runs: &Runs,
        run: &'a LineageRun,
        script: Option<&SqlEffects>,
        mentions: &[&'a DatasetMention],
    ) -> Option<Self> {
        let (outputs, inputs): (Vec<&DatasetMention>, Vec<&DatasetMention>) =
            mentions.iter().partition(|mention| mention.write.is_some());

        // The SQL may refer to the data set by its own name, or by one that a symlink gives it.
        let mut names = mentions.iter().flat_map(|mention| mention.symlinks.iter().chain([&mention.dataset]));
        let sql_effect =
            script.and_then(|script| names.find_map(|dataset| script.effect_on_table(&dataset.name)));
        let effect = combine_effect(sql_effect, &inputs, &outputs, runs.uses_rules_3());

        // Each version comes with the phase of the run that reported it. The earliest one is what the run read.
        let read = inputs.iter().filter_map(|input| input.version.as_ref()).min();
        // A written version counts only once the run has completed.
        let written = outputs
            .iter()
            .filter_map(|mention| mention.version.as_ref())
            .find(|(phase, _)| *phase == RunPhase::Complete);
        let is_write_unknown = matches!(effect.write, Some((WriteKind::Unknown, _)));
        Some(Self {
            awaits_sql: is_write_unknown && statements::awaits_sql(runs, run, script.is_some()),
            run,
            // The spelling is part of a race's ID. The least one does not depend on the order of the events.
            spelling: mentions.iter().map(|mention| mention.spelling).min()?,
            from: run.first_observed_at()?,
            to: run.end_time().unwrap_or(OPEN_ACCESS_END_TIME),
            effect,
            read_version: read.map(|(_, version)| version.as_str()),
            written_version: written.map(|(_, version)| version.as_str()),
            opening: None,
            is_refilled: false,
        })
    }

    pub(crate) fn write_kind(&self) -> Option<WriteKind> {
        self.effect.write.as_ref().map(|(how, _)| *how)
    }

    /// Returns when the change began, which is in the upstream task if two tasks make it together.
    pub(crate) fn earliest_start(&self) -> UnixMillis {
        self.opening.as_ref().map_or(self.from, |opening| opening.from)
    }

    /// Returns the combined effect of this access and a later one in the same workflow, if together they form
    /// one change: a read followed by an update or overwrite, or a delete followed by an insert.
    fn combine_with_later(&self, later: &Self) -> Option<UpstreamAccess<'a>> {
        let (how, rows) = later.effect.write.clone()?;
        // No lock or transaction spans two tasks.
        let mut together = TableEffect { is_locked: false, is_atomic: false, ..self.effect.clone() };
        match (self.write_kind(), how) {
            // This access only reads, and the later one writes over what it read.
            (None, WriteKind::Change | WriteKind::Replace) => {
                together = TableEffect { read: together.read, is_locked: false, ..later.effect.clone() }
            }
            // The later access refills the rows that this one deletes.
            (Some(WriteKind::Delete), WriteKind::Append | WriteKind::Unknown) => {
                together.add_write(WriteKind::Append, rows);
            }
            _ => return None,
        }
        Some(UpstreamAccess { run: self.run, from: self.from, own: self.effect.clone(), together })
    }
}

/// Returns what a run does to one data set. `sql_effect` is what its SQL shows, and `inputs` and `outputs` are its
/// events' mentions of the data set.
fn combine_effect(
    sql_effect: Option<&TableEffect>,
    inputs: &[&DatasetMention],
    outputs: &[&DatasetMention],
    uses_rules_3: bool,
) -> TableEffect {
    // `WriteKind` sorts from unknown to the most destructive, so this takes the worst known kind.
    let declared_write = outputs.iter().filter_map(|output| output.write).max();
    let all_rows = RowSet::default;
    // SQL is more precise than the events, unless it misses a write that they declare.
    let mut effect = match sql_effect {
        Some(effect) if effect.write.is_some() || declared_write.is_none() => effect.clone(),
        Some(_) | None => TableEffect {
            read: (!inputs.is_empty()).then(all_rows),
            write: declared_write.map(|kind| (kind, all_rows())),
            ..TableEffect::default()
        },
    };
    // In both cases, the events may narrow the rows, for example to one partition.
    effect.read = effect.read.map(|rows| rows.intersection(mentioned_rows(inputs, uses_rules_3)));
    effect.write =
        effect.write.map(|(kind, rows)| (kind, rows.intersection(mentioned_rows(outputs, uses_rules_3))));
    effect
}

/// Returns the rows that a run's inputs, or its outputs, name in one data set.
fn mentioned_rows(mentions: &[&DatasetMention], uses_rules_3: bool) -> RowSet {
    // Often only one of a run's events names partitions, so mentions without any are ignored. From rules 3
    // on, a spelling can itself select a partition, so this is decided for each spelling.
    let mut by_spelling: BTreeMap<Option<NameHash>, Vec<RowSet>> = BTreeMap::new();
    for mention in mentions {
        // Under rules 2, all spellings share one group.
        let group = if uses_rules_3 { Some(mention.spelling) } else { None };
        let named = by_spelling.entry(group).or_default();
        if !mention.rows.is_all_rows() {
            named.push(mention.rows.clone());
        }
    }
    // A group that names no partition covers all rows, which is the default.
    let union = |sets: Vec<RowSet>| sets.into_iter().reduce(RowSet::union).unwrap_or_default();
    union(by_spelling.into_values().map(union).collect())
}

/// Returns the accesses to each data set, earliest first.
pub(crate) fn accesses_by_dataset<'a>(
    runs: &'a Runs,
    order: &RunOrder<'_>,
    flaws: &mut Flaws,
) -> BTreeMap<&'a Dataset, Vec<DatasetAccess<'a>>> {
    // From rules 3 on, links between names are transitive and outlast the runs that reported them.
    let links = if runs.uses_rules_3() { runs.representative_names() } else { symlink_targets(runs) };
    let scripts = statements::sql_effects_by_parent(runs);
    let mut all: BTreeMap<&Dataset, Vec<DatasetAccess<'_>>> = BTreeMap::new();
    let mut spellings: BTreeMap<&Dataset, BTreeSet<NameHash>> = BTreeMap::new();
    for run in runs.valid_runs() {
        let mut mentions_by_dataset: BTreeMap<&Dataset, Vec<&DatasetMention>> = BTreeMap::new();
        for mention in &run.facts.mentions {
            let dataset = links.get(&mention.dataset).copied().unwrap_or(&mention.dataset);
            mentions_by_dataset.entry(dataset).or_default().push(mention);
            spellings.entry(dataset).or_default().insert(mention.spelling);
        }
        // dbt reports a model's SQL in child runs.
        let script = run.facts.script.as_ref().or_else(|| scripts.get(&run.name.key));
        for (dataset, mentions) in mentions_by_dataset {
            all.entry(dataset)
                .or_default()
                .extend(DatasetAccess::from_mentions(runs, run, script, &mentions));
        }
    }
    record_naming_problems(&spellings, runs.uses_rules_3(), flaws);

    for accesses in all.values_mut() {
        remove_superseded_writes(accesses, order);
        accesses.sort_by_key(|access| access.from);
        if runs.uses_rules_3() {
            // Spark reports some statements as two runs, which would appear to race with each other.
            statements::remove_nested_spark_accesses(accesses);
        }
        link_upstream_accesses(accesses, order);
        // Linking can move the start of an access back to that of its upstream task.
        accesses.sort_by_key(DatasetAccess::earliest_start);
    }
    all
}

/// Removes each write of an unknown kind whose run has a descendant that also writes the data set. A task and
/// its Spark job name the same output, and the job's information is more precise.
fn remove_superseded_writes(accesses: &mut Vec<DatasetAccess<'_>>, order: &RunOrder<'_>) {
    let writers = accesses.iter().filter(|access| access.write_kind().is_some());
    let ancestors_of_writers: BTreeSet<NameHash> =
        writers.flat_map(|access| order.ancestors(access.run)).collect();
    accesses.retain(|access| {
        let is_superseded = access.write_kind() == Some(WriteKind::Unknown)
            && ancestors_of_writers.contains(&access.run.name.key);
        !is_superseded
    });
}

/// Maps each alternative name from an OpenLineage `symlinks` facet to its data set. It is used under rules 2.
/// If two names link to each other, the one that sorts first is kept.
fn symlink_targets(runs: &Runs) -> BTreeMap<&Dataset, &Dataset> {
    let mentions = runs.valid_runs().flat_map(|run| &run.facts.mentions);
    let pairs: BTreeSet<_> =
        mentions.flat_map(|mention| mention.symlinks.iter().map(|link| (link, &mention.dataset))).collect();
    let mut targets = BTreeMap::new();
    for &(link, target) in &pairs {
        let is_mutual = pairs.contains(&(target, link));
        if !is_mutual || target < link {
            targets.insert(link, target);
        }
    }
    targets
}

/// Records the data sets that have several spellings, or whose name resembles that of another one.
fn record_naming_problems(
    spellings: &BTreeMap<&Dataset, BTreeSet<NameHash>>,
    uses_rules_3: bool,
    flaws: &mut Flaws,
) {
    // Names resemble each other if they differ only in case or, from rules 3 on, in the server's port.
    let loose_key = |dataset: &Dataset, name: &str| {
        let server = if uses_rules_3 { names::strip_port(&dataset.namespace) } else { &dataset.namespace };
        (server.to_owned(), name.to_lowercase())
    };
    let by_loose_key: BTreeMap<_, _> =
        spellings.keys().map(|dataset| (loose_key(dataset, &dataset.name), *dataset)).collect();
    for (dataset, spellings) in spellings {
        if spellings.len() > 1 {
            flaws.record(Flaw::TwoSpellings, dataset);
        }
        let find_other =
            |name: &str| by_loose_key.get(&loose_key(dataset, name)).filter(|other| *other != dataset);
        let mut similar = less_qualified_names(&dataset.name).find_map(find_other);
        // From rules 3 on, a path also resembles each directory that contains it.
        if similar.is_none() && uses_rules_3 {
            similar = names::parent_directories(dataset).find_map(find_other);
        }
        if let Some(other) = similar {
            flaws.record(Flaw::SimilarNames, format_args!("{} and {other}", dataset.name));
        }
    }
}

/// Returns a table's full name, then the name without its database, then without its schema too.
fn less_qualified_names(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |name| name.split_once('.').map(|(_, rest)| rest)).take(3)
}

/// Links each write to the nearest access by an upstream task with which it forms one change. That is a read
/// before an update, or a delete before an insert. The upstream access is stored as the write's `opening`.
fn link_upstream_accesses(accesses: &mut [DatasetAccess<'_>], order: &RunOrder<'_>) {
    let mut indexes_by_workflow: BTreeMap<NameHash, Vec<usize>> = BTreeMap::new();
    for index in 0..accesses.len() {
        let later = &accesses[index];
        let Some(workflow) = later.run.facts.parent else { continue };
        let earlier_indexes = indexes_by_workflow.entry(workflow).or_default();
        let mut nearest_first = earlier_indexes.iter().rev().take(MAX_EARLIER_ACCESSES);
        let linked = nearest_first.find_map(|&upstream_index| {
            let upstream = &accesses[upstream_index];
            let combined = upstream.combine_with_later(later)?;
            order.is_before(upstream.run, later.run).then_some((upstream_index, combined))
        });
        earlier_indexes.push(index);
        if let Some((upstream_index, combined)) = linked {
            // The only upstream write that combines with a later one is a delete, whose rows this write refills.
            let is_upstream_delete = combined.own.write.is_some();
            accesses[upstream_index].is_refilled = is_upstream_delete;
            accesses[index].opening = Some(combined);
        }
    }
}
