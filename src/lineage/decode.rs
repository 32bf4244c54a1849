//! Decodes OpenLineage JSON into events. Facets that are unknown, null or of an unexpected type are ignored.
//!
//! Invariant: an invalid event never blocks another event, and no error quotes the request body.

use jiff::{Timestamp, civil::DateTime, tz::Offset};
use std::collections::BTreeMap;

use crate::{
    RulesVersion,
    event::{
        AirflowTask, Dataset, DatasetMention, EventContent, ExclusionReason, LineageEvent, MAX_LIST_LENGTH,
        NANOS_PER_MILLI, PoolSlotUsage, PoolSnapshot, RunMetadata, RunName, RunPhase, StepOperation,
        encoded_size,
    },
    json::Json,
    lost::placeholder_content,
    names::{self, CanonicalName},
    rows::NameHash,
    run::MAX_DELIVERY_DELAY,
    sql::{SqlEffects, WriteKind},
    subset,
};

/// The maximum number of events in a request body. Even a body of the maximum size cannot hold this many
/// valid events.
const MAX_EVENTS: usize = 200_000;

/// The maximum size of a request's events after decoding. For a body that is larger than this, the limit is
/// the body's size. Decoding can expand a body, because an Airflow sensor repeats a workflow's name for each
/// task that it waits for.
const MAX_DECODED_BYTES: usize = 32 * 1024 * 1024;

/// The maximum length of a name in bytes. It matches the key length limit of object stores.
const MAX_NAME_BYTES: usize = 1_024;

/// The maximum number of bytes of SQL parsed per request. Parsing this much takes 0.3 to 2 s of CPU time.
const MAX_REQUEST_SQL_BYTES: usize = 1024 * 1024;

/// The reason why a whole request body is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadBody {
    #[error("invalid JSON at line {0}, column {1}")]
    NotJson(usize, usize),
    /// The body is not valid UTF-8.
    #[error("the body is not valid UTF-8")]
    NotText,
    #[error(
        "the body has more than {MAX_EVENTS} events, or its decoded events exceed 32 MiB; split it into \
         smaller requests"
    )]
    TooMany,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadEvent {
    /// The `eventTime` is missing or malformed.
    #[error("it needs an eventTime such as 2026-03-01T12:00:00Z")]
    Time,
    /// The `eventType` is unknown.
    #[error(
        "its eventType must be START, RUNNING, COMPLETE, ABORT, FAIL, OTHER, ACQUIRE, RELEASE, READ or WRITE"
    )]
    Type,
    /// The named field is missing or too long.
    #[error("it needs {0} of 1 to {MAX_NAME_BYTES} bytes")]
    Name(&'static str),
    /// The named list has too many items.
    #[error("it has more than {MAX_LIST_LENGTH} {0}")]
    List(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RejectionCause {
    #[error(transparent)]
    Invalid(#[from] BadEvent),
    /// Earlier events in the same request already used up the maximum amount of SQL that is parsed per
    /// request.
    #[error("the request has more than 1 MiB of SQL; send smaller batches in future")]
    TooMuchSql,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub cause: RejectionCause,
    /// Under rules 3, a placeholder for the rejected event, which records that hazards on that event's data
    /// sets may have been missed. `None` if the event names neither a run nor a data set.
    pub placeholder: Option<Box<LineageEvent>>,
}

/// Decodes a body that holds one event or a list of events. An event that describes only a job or a data set,
/// and no run, yields `None`. A recording may wrap each event as `{"received": SECONDS, "event": ...}`.
///
/// # Errors
/// Returns [`BadBody`] if the body as a whole cannot be decoded.
pub fn decode(body: &[u8]) -> Result<Vec<Result<Option<LineageEvent>, BadEvent>>, BadBody> {
    let mut decoder = Decoder { version: RulesVersion::default(), sql_left: usize::MAX };
    decode_each_event(
        body,
        |fields| decoder.decode_event(fields),
        |event| event.as_ref().map_or(0, encoded_size),
    )
}

/// Decodes a body with one OpenLineage event or a list of them, under the given rules version. Returns one result
/// for each event: the event, `None` if it describes no run, or its rejection. A rejection may carry a
/// placeholder, which records what the lost event was about. Rules 3 limit the amount of SQL per request.
pub fn decode_with_version(
    body: &[u8],
    version: RulesVersion,
) -> Result<Vec<Result<Option<LineageEvent>, Rejection>>, BadBody> {
    let sql_left = if version >= RulesVersion::Three { MAX_REQUEST_SQL_BYTES } else { usize::MAX };
    let mut decoder = Decoder { version, sql_left };
    let decode = |fields: EventFields<'_>| {
        decoder.decode_within_sql_limit(fields).map_err(|cause| Rejection {
            cause,
            placeholder: build_placeholder(fields, version).map(Box::new),
        })
    };
    let size_of = |result: &Result<Option<LineageEvent>, Rejection>| match result {
        Ok(event) => encoded_size(event),
        Err(rejection) => rejection.placeholder.as_ref().map_or(0, encoded_size),
    };
    decode_each_event(body, decode, size_of)
}

/// Applies `decode` to each event in the body. Fails once the results, as measured by `size_of`, exceed the
/// size limit.
fn decode_each_event<T>(
    body: &[u8],
    mut decode: impl FnMut(EventFields<'_>) -> T,
    size_of: impl Fn(&T) -> usize,
) -> Result<Vec<T>, BadBody> {
    // The body may start with a byte order mark.
    let text = std::str::from_utf8(body).map_err(|_| BadBody::NotText)?.trim_start_matches('\u{feff}');
    let json = Json::parse(text).map_err(|error| BadBody::NotJson(error.line(), error.column()))?;
    let events =
        if json.is_list() { json.list_items(MAX_EVENTS).ok_or(BadBody::TooMany)? } else { vec![json] };
    // The limit is only for bodies that grow in decoding, so a large body may keep its own size.
    let mut bytes_left = MAX_DECODED_BYTES.max(body.len());
    let mut decoded = Vec::new();
    for json in events {
        let event = decode(EventFields::from_json(json));
        bytes_left = bytes_left.checked_sub(size_of(&event)).ok_or(BadBody::TooMany)?;
        decoded.push(event);
    }
    Ok(decoded)
}

/// The top-level members of an event.
#[derive(Clone, Copy)]
struct EventFields<'a> {
    received: Json<'a>,
    time: Json<'a>,
    kind: Json<'a>,
    run: Json<'a>,
    job: Json<'a>,
    inputs: Json<'a>,
    outputs: Json<'a>,
    resource: Json<'a>,
    sequence: Json<'a>,
}

impl<'a> EventFields<'a> {
    /// Extracts the members of an event, which a recording may wrap as `{"received": ..., "event": ...}`.
    fn from_json(json: Json<'a>) -> Self {
        const FIELD_NAMES: [&str; 10] = [
            "event",
            "received",
            "eventTime",
            "eventType",
            "run",
            "job",
            "inputs",
            "outputs",
            "resource",
            "sequence",
        ];
        // One pass reads the members of both forms, so that an event without a wrapper is scanned only once.
        let outer = json.fields(FIELD_NAMES);
        let [wrapped, received, ..] = outer;
        let [_, _, time, kind, run, job, inputs, outputs, resource, sequence] =
            if wrapped.is_object() { wrapped.fields(FIELD_NAMES) } else { outer };
        Self { received, time, kind, run, job, inputs, outputs, resource, sequence }
    }
}

/// Returns one mention for each valid input and output of a rejected event, or `None` if it has too many.
fn salvage_mentions(fields: EventFields<'_>, version: RulesVersion) -> Option<Vec<DatasetMention>> {
    let mut by_dataset = BTreeMap::new();
    // Outputs come last, so that a data set that is both read and written counts as written.
    for (list, write) in [(fields.inputs, None), (fields.outputs, Some(WriteKind::Unknown))] {
        for json in list.list_items(MAX_EVENTS)? {
            let Ok(mentions) = decode_dataset_mentions(json, write, RunPhase::Running, version) else {
                continue;
            };
            by_dataset.extend(mentions.into_iter().map(|mention| (mention.dataset.clone(), mention)));
        }
    }
    // A valid event has at most one full list of inputs and one of outputs.
    if by_dataset.len() > 2 * MAX_LIST_LENGTH {
        return None;
    }
    Some(by_dataset.into_values().collect())
}

/// Builds a placeholder, which records what a rejected event was about, from the valid parts of its run and data
/// sets. Returns `None` if it names neither, or under rules 2, which have no placeholders.
fn build_placeholder(fields: EventFields<'_>, version: RulesVersion) -> Option<LineageEvent> {
    let kind = fields.kind.uppercase_text();
    let describes_no_run = !fields.run.is_object() && kind.is_empty();
    if version < RulesVersion::Three || describes_no_run {
        return None;
    }
    let [id, facets] = fields.run.fields(["runId", "facets"]);

    let [namespace, job] = fields.job.fields(["namespace", "name"]).map(|json| decode_name(json, "").ok());
    // If the event names too many data sets to list, all data sets become unknown.
    let Some(mut mentions) = salvage_mentions(fields, version) else {
        return Some(LineageEvent::unreadable_request_placeholder());
    };

    let resource_or_pool_mention =
        |json| Some(DatasetMention::for_resource_or_pool(namespace.as_ref()?, &decode_name(json, "").ok()?));
    // A snapshot of an engine's pools has the form of a run event, but describes no run.
    let pools = facets.field("quorate_pools").field("pools").list_items(MAX_LIST_LENGTH).unwrap_or_default();
    let is_pool_snapshot = !pools.is_empty();
    let run_id = if is_pool_snapshot { None } else { decode_name(id, "").ok() };
    let Some(id) = run_id else {
        // There is no run to exclude, so the placeholder keeps only the affected names.
        let names = pools.into_iter().map(|pool| pool.field("name")).chain([fields.resource]);
        mentions.extend(names.filter_map(resource_or_pool_mention));
        return (!mentions.is_empty()).then(|| LineageEvent::placeholder_for_datasets(mentions));
    };

    let unknown = RunName::unknown_run();
    let namespace = namespace.unwrap_or(unknown.namespace);
    let job = job.unwrap_or(unknown.job);
    let run = RunName { key: NameHash::hash_case_sensitive(&id), id, namespace, job };
    Some(LineageEvent::placeholder(run, salvage_content(fields, &kind, facets, mentions)))
}

/// Returns the content of the placeholder for a rejected event whose run is known. `kind` is the event's type,
/// `facets` are those of its run, and `mentions` are its valid data sets.
fn salvage_content(
    fields: EventFields<'_>,
    kind: &str,
    facets: Json<'_>,
    mentions: Vec<DatasetMention>,
) -> EventContent {
    // An event that names a resource was a program's lock or access event.
    if let Ok(resource) = decode_name(fields.resource, "") {
        return EventContent::Step(StepOperation::Read, resource);
    }
    // The placeholder needs to show only whether the run has ended.
    let phase = if ["COMPLETE", "FAIL", "ABORT"].contains(&kind) { RunPhase::Fail } else { RunPhase::Other };
    // The SQL is not parsed. An empty script records only that the event had some.
    let script = fields.job.field("facets").field("sql").is_object().then(SqlEffects::empty);
    let facts = RunMetadata { mentions, script, ..decode_task_graph_facets(facets).unwrap_or_default() };
    placeholder_content(phase, facts)
}

/// The parts of an event that show which data sets its run reads and writes.
#[derive(Clone, Copy)]
struct AccessFields<'a> {
    run_facets: Json<'a>,
    sql: Json<'a>,
    job_type: Json<'a>,
    inputs: Json<'a>,
    outputs: Json<'a>,
}

struct Decoder {
    version: RulesVersion,
    /// The remaining SQL parsing budget in bytes. The statement that reaches the limit is still parsed in
    /// full.
    sql_left: usize,
}

impl Decoder {
    /// Decodes one event like [`Self::decode_event`], but rejects one with SQL once the request has used up its
    /// limit. Its SQL would stay unparsed and count as a harmful write, which would cause false races.
    fn decode_within_sql_limit(
        &mut self,
        fields: EventFields<'_>,
    ) -> Result<Option<LineageEvent>, RejectionCause> {
        let was_exhausted = self.sql_left == 0;
        let Some(event) = self.decode_event(fields)? else { return Ok(None) };
        let has_sql = matches!(&event.content, EventContent::Run(_, facts) if facts.script.is_some());
        if was_exhausted && has_sql {
            return Err(RejectionCause::TooMuchSql);
        }
        Ok(Some(event))
    }

    /// Decodes one event. Returns `None` if it describes only a job or a data set, and no run.
    fn decode_event(&mut self, fields: EventFields<'_>) -> Result<Option<LineageEvent>, BadEvent> {
        let EventFields { received, time, kind, run, job, inputs, outputs, resource, sequence } = fields;
        let nanos = time.text().and_then(|time| parse_timestamp_nanos(&time)).ok_or(BadEvent::Time)?;
        let kind = kind.uppercase_text();
        if !run.is_object() && kind.is_empty() {
            return Ok(None);
        }
        let [id, run_facets] = run.fields(["runId", "facets"]);
        let [namespace, job, job_facets] = job.fields(["namespace", "name", "facets"]);
        let id = decode_name(id, "a run.runId")?;
        let namespace = decode_name(namespace, "a job.namespace")?;
        let job = decode_name(job, "a job.name")?;

        let [sql, job_type] = job_facets.fields(["sql", "jobType"]);
        let access_fields = AccessFields { run_facets, sql, job_type, inputs, outputs };
        let content = self.decode_content(&kind, resource, access_fields)?;
        Ok(Some(LineageEvent {
            nanos,
            sequence: sequence.integer_part().unwrap_or(0),
            run: RunName { key: NameHash::hash_case_sensitive(&id), id, namespace, job },
            content,
            exclusion: self.check_delivery_delay(nanos / NANOS_PER_MILLI, received),
            is_from_dbt: job_type.field("integration").uppercase_text() == "DBT",
        }))
    }

    /// Decodes the part of an event that depends on its type, `kind`.
    fn decode_content(
        &mut self,
        kind: &str,
        resource: Json<'_>,
        fields: AccessFields<'_>,
    ) -> Result<EventContent, BadEvent> {
        let step = |operation| Ok(EventContent::Step(operation, decode_name(resource, "a resource")?));
        let mut run_event = |phase| {
            let mut facts = decode_task_graph_facets(fields.run_facets)?;
            (facts.mentions, facts.script) = self.decode_accesses(phase, fields)?;
            Ok(EventContent::Run(phase, Box::new(facts)))
        };
        match kind {
            "START" => run_event(RunPhase::Start),
            "RUNNING" => run_event(RunPhase::Running),
            "COMPLETE" => run_event(RunPhase::Complete),
            "FAIL" | "ABORT" => run_event(RunPhase::Fail),
            "OTHER" | "" => match fields.run_facets.field("quorate_pools") {
                facet if facet.is_object() => decode_pools(facet.field("pools")).map(EventContent::Pools),
                _ => run_event(RunPhase::Other),
            },
            // With these types, a program reports its own locks and accesses.
            "ACQUIRE" => step(StepOperation::Acquire),
            "RELEASE" => step(StepOperation::Release),
            "READ" => step(StepOperation::Read),
            "WRITE" => step(StepOperation::Write),
            _ => Err(BadEvent::Type),
        }
    }

    /// Returns whether an event must be excluded because its time, `at_ms`, is too far from its arrival.
    /// `received` is the arrival time in seconds, which only a recording has.
    fn check_delivery_delay(&self, at_ms: u64, received: Json<'_>) -> ExclusionReason {
        let received_ms = received.integer_part().map_or(at_ms, |seconds| seconds.saturating_mul(1_000));
        if received_ms.abs_diff(at_ms) <= MAX_DELIVERY_DELAY.as_millis() {
            ExclusionReason::None
        } else if received_ms > at_ms && self.version >= RulesVersion::Three {
            // From rules 3 on, an old event may be merely late.
            ExclusionReason::Late
        } else {
            ExclusionReason::ClockOff
        }
    }

    /// Returns the event's outputs and inputs, and the effects of its SQL if it has any.
    fn decode_accesses(
        &mut self,
        phase: RunPhase,
        fields: AccessFields<'_>,
    ) -> Result<(Vec<DatasetMention>, Option<SqlEffects>), BadEvent> {
        let AccessFields { run_facets, sql, job_type, inputs, outputs } = fields;
        let version = self.version;
        // A streaming job only appends. For any other job, the kind of write comes from facets or SQL.
        let write = if job_type.field("processingType").uppercase_text() == "STREAMING" {
            WriteKind::Append
        } else {
            WriteKind::Unknown
        };
        // dbt names an audit table as the output of every test. Only the test's SQL can show that it is
        // written.
        let is_test = version >= RulesVersion::Three && job_type.field("jobType").uppercase_text() == "TEST";
        let output_write = if is_test { None } else { Some(write) };
        let outputs = decode_list(outputs, "outputs")?;
        let inputs = decode_list(inputs, "inputs")?;
        let mut mentions = Vec::new();
        for (list, write) in [(outputs, output_write), (inputs, None)] {
            for json in list {
                if json.is_object() {
                    mentions.extend(decode_dataset_mentions(json, write, phase, version)?);
                }
            }
        }

        let script = self.decode_sql(sql, run_facets, &mentions);
        Ok((mentions, script))
    }

    /// Returns the effects of the query in an event's `sql` facet, or `None` if there is no query. `mentions`
    /// are the event's data sets, of which the first shows the kind of database.
    fn decode_sql(
        &mut self,
        sql: Json<'_>,
        run_facets: Json<'_>,
        mentions: &[DatasetMention],
    ) -> Option<SqlEffects> {
        let [query, dialect] = sql.fields(["query", "dialect"]);
        let mut query = query.text()?;
        let scheme = mentions.first().and_then(|first| first.dataset.namespace.split(':').next());
        // Without autocommit, Postgres runs the whole script in one transaction. Other databases commit some
        // statements regardless of that setting.
        if scheme == Some("postgres")
            && run_facets.field("airflow").field("task").field("autocommit").is_false()
        {
            query.insert_str(0, "BEGIN;");
        }
        let stated_dialect = dialect.text();
        let dialect = stated_dialect.as_deref().or(scheme).unwrap_or_default();
        let names: Vec<&str> = mentions.iter().map(|mention| mention.dataset.name.as_str()).collect();
        Some(SqlEffects::parse_sql(&query, dialect, &names, &mut self.sql_left).under_rules(self.version))
    }
}

/// Parses a timestamp into nanoseconds since the Unix epoch. A time without an offset is treated as UTC.
fn parse_timestamp_nanos(time: &str) -> Option<u64> {
    let instant = time.parse::<Timestamp>().or_else(|_| Offset::UTC.to_timestamp(time.parse::<DateTime>()?));
    instant.ok()?.as_nanosecond().try_into().ok()
}

/// Reads a name and replaces its control characters, because names are printed to terminals and stored in
/// Postgres.
fn decode_name(json: Json<'_>, what: &'static str) -> Result<String, BadEvent> {
    let text = json.text().filter(|text| text.len() <= MAX_NAME_BYTES).ok_or(BadEvent::Name(what))?;
    Ok(text.replace(char::is_control, "?"))
}

fn decode_list<'a>(json: Json<'a>, what: &'static str) -> Result<Vec<Json<'a>>, BadEvent> {
    json.list_items(MAX_LIST_LENGTH).ok_or(BadEvent::List(what))
}

/// Decodes a run's place in the task graph: its parent, the runs before and after it, and its Airflow task
/// and pool.
fn decode_task_graph_facets(facets: Json<'_>) -> Result<RunMetadata, BadEvent> {
    let [parent, old_parent, dependencies, airflow] =
        facets.fields(["parent", "parentRun", "jobDependencies", "airflow"]);
    let run_of =
        |json: Json<'_>| json.field("run").field("runId").text().map(|id| NameHash::hash_case_sensitive(&id));
    let ordered_runs = |json| -> Result<Vec<NameHash>, BadEvent> {
        // Only a finish-to-start dependency, the default, keeps two runs from overlapping.
        let is_finish_to_start = |dependency: &Json<'_>| {
            ["", "FINISH_TO_START"]
                .contains(&dependency.field("sequence_trigger_rule").uppercase_text().as_str())
        };
        Ok(decode_list(json, "job dependencies")?
            .into_iter()
            .filter(is_finish_to_start)
            .filter_map(run_of)
            .collect())
    };
    let [upstream, downstream, rule] = dependencies.fields(["upstream", "downstream", "trigger_rule"]);
    let mut facts = RunMetadata {
        parent: run_of(parent).or_else(|| run_of(old_parent)),
        after: if waits_for_all_upstream_tasks(rule) { ordered_runs(upstream)? } else { Vec::new() },
        before: ordered_runs(downstream)?,
        ..RunMetadata::default()
    };

    decode_airflow_facet(airflow, &mut facts);
    Ok(facts)
}

/// Sets a run's pool and task from its Airflow facet. Invalid fields count as missing.
fn decode_airflow_facet(airflow: Json<'_>, facts: &mut RunMetadata) {
    let [task, instance] = airflow.fields(["task", "taskInstance"]);
    let [id, upstream, rule, pool, dag, external_task, external_tasks, external_group] = task.fields([
        "task_id",
        "upstream_task_ids",
        "trigger_rule",
        "pool",
        "external_dag_id",
        "external_task_id",
        "external_task_ids",
        "external_task_group_id",
    ]);
    let [attempt, map_index, own_pool] = instance.fields(["try_number", "map_index", "pool"]);
    // The task instance's pool takes precedence over the one in the task's definition.
    facts.pool = decode_name(own_pool, "a pool").or_else(|_| decode_name(pool, "a pool")).ok();
    // A sensor waits for the tasks or the task group that it names, or else for the whole workflow.
    let awaits = decode_name(dag, "a workflow").map(|dag| {
        for field in [external_tasks, external_task, external_group] {
            let tasks = task_ids(field);
            if !tasks.is_empty() {
                return tasks.iter().map(|task| format!("{dag}.{task}")).collect();
            }
        }
        vec![dag]
    });
    let upstream = if waits_for_all_upstream_tasks(rule) { task_ids(upstream) } else { Vec::new() };
    facts.task = id.text().map(|id| AirflowTask {
        id: NameHash::hash_case_sensitive(&id),
        upstream: upstream.iter().map(|id| NameHash::hash_case_sensitive(id)).collect(),
        map_index: map_index.integer_part(),
        attempt: attempt.integer_part(),
        awaits: awaits.unwrap_or_default(),
    });
}

/// Returns whether an Airflow trigger rule makes a task wait for all its upstream tasks. With any other
/// trigger rule, the task may run concurrently with them.
fn waits_for_all_upstream_tasks(rule: Json<'_>) -> bool {
    let rule = rule.uppercase_text();
    !rule.starts_with("ONE_") && rule != "ALWAYS"
}

/// Parses a list of task IDs. Airflow may write it as a Python literal: `"['a', 'b']"`.
fn task_ids(json: Json<'_>) -> Vec<String> {
    // A JSON list is joined into text, so that both forms are split in the same way.
    let text = json.text().unwrap_or_else(|| {
        let items = json.list_items(MAX_LIST_LENGTH).unwrap_or_default();
        Vec::from_iter(items.into_iter().filter_map(Json::text)).join(",")
    });
    let ids = text.split(|c: char| !c.is_alphanumeric() && !"_.-".contains(c));
    ids.filter(|id| (1..=MAX_NAME_BYTES).contains(&id.len()))
        .take(MAX_LIST_LENGTH)
        .map(str::to_owned)
        .collect()
}

/// Decodes one input or output of an OpenLineage event. If it is a partition of a directory, and a `symlinks`
/// facet links that directory to a table, two entries are returned: one for the table and one for the
/// directory.
///
/// `write` is `None` for an input. For an output, it is the kind of write, unless a facet states another.
fn decode_dataset_mentions(
    json: Json<'_>,
    write: Option<WriteKind>,
    phase: RunPhase,
    rules: RulesVersion,
) -> Result<Vec<DatasetMention>, BadEvent> {
    // Besides its common facets, a data set has some that apply only to inputs or only to outputs.
    let (side_facets_key, condition) =
        if write.is_some() { ("outputFacets", "outputCondition") } else { ("inputFacets", "inputCondition") };
    let [namespace, table, facets, side_facets] =
        json.fields(["namespace", "name", "facets", side_facets_key]);
    let [version, symlinks, lifecycle] = facets.fields(["version", "symlinks", "lifecycleStateChange"]);
    let symlinks = decode_list(symlinks.field("identifiers"), "symlinks")?.into_iter();
    let symlinks: Vec<_> = symlinks.filter_map(|link| decode_symlink(link, rules)).flatten().collect();
    let (own_name, spelling) = decode_canonical_name(namespace, table, rules)?;
    let is_partition = own_name.is_partition();
    let CanonicalName { dataset, rows, .. } = own_name;
    let subset = side_facets.field("subset").field(condition);
    // Rules 2 read only a list of partitions. Later rules also read comparisons, and the name's own
    // partition.
    let rows = match rules {
        RulesVersion::Two => subset::partition_rows(subset),
        RulesVersion::Three | RulesVersion::Four => {
            rows.intersection(subset::condition_rows(subset, &dataset))
        }
    };
    let version = if phase == RunPhase::Running {
        None // A stream would add a version with every event.
    } else {
        decode_name(version.field("datasetVersion"), "a version").ok()
    };
    let mention = DatasetMention {
        dataset,
        spelling,
        symlinks,
        write: write.map(|write| match lifecycle.field("lifecycleStateChange").uppercase_text().as_str() {
            "OVERWRITE" | "CREATE" => WriteKind::Replace,
            "TRUNCATE" | "DROP" => WriteKind::Delete,
            _ => write,
        }),
        version: version.map(|version| (phase, version)),
        rows,
    };

    Ok(if is_partition { split_table_from_partition(mention) } else { vec![mention] })
}

/// Splits the mention of a directory's partition into one for the table that its first symlink names, and one for
/// the directory. The table may be the whole directory or only this part, so their names must not be linked.
/// A mention without symlinks is returned as it is.
fn split_table_from_partition(mention: DatasetMention) -> Vec<DatasetMention> {
    let Some((table, other_links)) = mention.symlinks.split_first() else { return vec![mention] };
    let table = DatasetMention { dataset: table.clone(), symlinks: other_links.to_vec(), ..mention.clone() };
    // The directory keeps only the names by which SQL can refer to it.
    let sql_names = mention.symlinks.iter().map(|link| Dataset::from_sql_name(&link.name)).collect();
    vec![table, DatasetMention { symlinks: sql_names, ..mention }]
}

/// Returns the data set that a symlink names, and possibly its bare SQL name. Returns `None` if it is
/// invalid.
fn decode_symlink(json: Json<'_>, version: RulesVersion) -> Option<Vec<Dataset>> {
    let [namespace, name] = json.fields(["namespace", "name"]);
    let (canonical, _spelling) = decode_canonical_name(namespace, name, version).ok()?;
    let dataset = canonical.into_symlink_target();
    // Without a metastore, Spark names a table within the directory of its warehouse, and SQL uses the bare
    // name.
    let has_bare_name = version >= RulesVersion::Three && names::is_path(&dataset);
    let mut names = vec![dataset];
    if has_bare_name
        && let Ok(bare_name) = decode_name(name, "")
        && !bare_name.contains('/')
    {
        names.push(Dataset::from_sql_name(&bare_name));
    }
    Some(names)
}

/// Returns the canonical name of a data set and the hash of its original spelling.
fn decode_canonical_name(
    namespace: Json<'_>,
    table: Json<'_>,
    version: RulesVersion,
) -> Result<(CanonicalName, NameHash), BadEvent> {
    let namespace = decode_name(namespace, "a data set's namespace")?;
    let table = decode_name(table, "a data set's name")?;
    Ok((
        names::canonicalize_name(&namespace, &table, version),
        NameHash::hash_case_sensitive(&format!("{namespace} {table}")),
    ))
}

/// Decodes the pools of a `quorate_pools` facet. The limit on jobs applies to all pools together.
fn decode_pools(json: Json<'_>) -> Result<Vec<PoolSnapshot>, BadEvent> {
    const POOL_JOBS_LABEL: &str = "jobs in pools";
    let count = |json: Json<'_>| json.integer_part().and_then(|slots| u32::try_from(slots).ok());
    let claim = |json: Json<'_>| {
        let [job, slots, downstream] = json.fields(["job", "slots", "downstream"]);
        let downstream =
            decode_list(downstream, "downstream jobs")?.into_iter().filter_map(Json::text).collect();
        Ok(PoolSlotUsage {
            job: decode_name(job, "the name of each job in a pool")?,
            slots: count(slots).unwrap_or(1),
            downstream,
        })
    };
    let claims =
        |json| decode_list(json, POOL_JOBS_LABEL)?.into_iter().map(claim).collect::<Result<Vec<_>, _>>();
    let mut pools = Vec::new();
    let mut jobs_in_pools = 0;
    for pool in decode_list(json, "pools")? {
        let [pool, slots, running, waiting] = pool.fields(["name", "slots", "running", "waiting"]);
        let running = claims(running)?;
        let waiting = claims(waiting)?;
        jobs_in_pools += running.len() + waiting.len();
        if jobs_in_pools > MAX_LIST_LENGTH {
            return Err(BadEvent::List(POOL_JOBS_LABEL));
        }
        // Airflow writes -1 for a pool without a limit.
        pools.push(PoolSnapshot {
            name: decode_name(pool, "a pool's name")?,
            slots: count(slots).unwrap_or(u32::MAX),
            running,
            waiting,
        });
    }
    Ok(pools)
}
