//! From OpenLineage's JSON to events. Facets that are unknown, null or of another form are passed over.
//!
//! Invariant: a bad event never stops another one, and no error repeats anything of the body.

use jiff::{Timestamp, civil::DateTime, tz::Offset};
use std::collections::BTreeMap;

use crate::{
    Version,
    event::{
        Claim, Content, Dataset, Event, Exclusion, Facts, MAX_LISTED, Mention, NANOS_PER_MILLI, Operation,
        Phase, Pool, RunName, Task, weight,
    },
    json::Json,
    lost::lost_facts,
    names::{self, Name},
    rows::Key,
    run::MAX_DELAY,
    sql::{Script, Write},
    subset,
};

/// The most events of a body: more than fit into the largest one.
const MAX_EVENTS: usize = 200_000;

/// The most bytes of a smaller body's events: a sensor repeats its workflow's name for each task that it waits for.
const MAX_DECODED_BYTES: usize = 32 * 1024 * 1024;

/// The most bytes of a name: what object stores allow for a key.
const MAX_NAME_BYTES: usize = 1_024;

/// The most bytes of SQL that are parsed for one request. This takes 0.3 to 2 s of CPU time.
const MAX_REQUEST_SQL_BYTES: usize = 1024 * 1024;

/// Why a body is refused whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadBody {
    /// It is not JSON from this line and column on.
    #[error("invalid JSON at line {0}, column {1}")]
    NotJson(usize, usize),
    /// It is not text.
    #[error("it is not UTF-8")]
    NotText,
    /// It has too many events.
    #[error("it has more than {MAX_EVENTS} events, or 32 MiB of names; split it")]
    TooMany,
}

/// Why one event does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadEvent {
    /// Its time is missing or wrong.
    #[error("it needs an eventTime such as 2026-03-01T12:00:00Z")]
    Time,
    /// Its type is unknown.
    #[error(
        "its eventType must be START, RUNNING, COMPLETE, ABORT, FAIL, OTHER, ACQUIRE, RELEASE, READ or WRITE"
    )]
    Type,
    /// This name is missing or too long.
    #[error("it needs {0} of 1 to {MAX_NAME_BYTES} bytes")]
    Name(&'static str),
    /// This list is too long.
    #[error("it has more than {MAX_LISTED} {0}")]
    List(&'static str),
}

/// Why a replica rejects an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RejectionCause {
    /// The event is invalid.
    #[error(transparent)]
    Invalid(#[from] BadEvent),
    /// Earlier events of the request used up the limit on SQL.
    #[error("the request has more than 1 MiB of SQL; send smaller batches in future")]
    TooMuchSql,
}

/// An event that does not count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The reason.
    pub cause: RejectionCause,
    /// Under rules 3, the event that makes its data sets unknown. It is `None` if it names neither a run nor a data set.
    pub placeholder: Option<Box<Event>>,
}

/// The events of a body, which is one event or a list of them; `None` for one that describes a job or a data set and no run.
/// A recording may wrap each event as `{"received": SECONDS, "event": ...}`.
///
/// # Errors
/// [`BadBody`] when nothing of it can be read.
pub fn decode(body: &[u8]) -> Result<Vec<Result<Option<Event>, BadEvent>>, BadBody> {
    let mut decoder = Decoder { version: Version::default(), sql_left: usize::MAX };
    each_event(body, |fields| decoder.event(fields), |event| event.as_ref().map_or(0, weight))
}

/// Decodes the body of a request like [`decode`], by the rules of a cluster. Rules 3 limit its SQL.
///
/// # Errors
/// Those of [`decode`].
pub fn decode_by(body: &[u8], version: Version) -> Result<Vec<Result<Option<Event>, Rejection>>, BadBody> {
    let sql_left = if version >= Version::Three { MAX_REQUEST_SQL_BYTES } else { usize::MAX };
    let mut decoder = Decoder { version, sql_left };
    let decode = |fields: Fields<'_>| {
        let rejection = |cause| Rejection { cause, placeholder: placeholder(fields, version).map(Box::new) };
        let (was_exhausted, event) = (decoder.sql_left == 0, decoder.event(fields));
        let has_sql =
            |event: &Event| matches!(&event.content, Content::Run(_, facts) if facts.script.is_some());
        match event {
            // Unread SQL counts as a harmful write, which would invent races.
            Ok(Some(event)) if was_exhausted && has_sql(&event) => Err(rejection(RejectionCause::TooMuchSql)),
            event => event.map_err(|error| rejection(error.into())),
        }
    };
    each_event(body, decode, |event| match event {
        Ok(event) => weight(event),
        Err(rejection) => rejection.placeholder.as_ref().map_or(0, weight),
    })
}

fn each_event<T>(
    body: &[u8],
    mut decode: impl FnMut(Fields<'_>) -> T,
    bytes: impl Fn(&T) -> usize,
) -> Result<Vec<T>, BadBody> {
    let text = std::str::from_utf8(body).map_err(|_| BadBody::NotText)?.trim_start_matches('\u{feff}');
    let json = Json::parse(text).map_err(|error| BadBody::NotJson(error.line(), error.column()))?;
    let events = if json.is_list() { json.items(MAX_EVENTS).ok_or(BadBody::TooMany)? } else { vec![json] };
    let mut bytes_left = MAX_DECODED_BYTES.max(body.len());
    let within_limit = |event: T| {
        bytes_left = bytes_left.checked_sub(bytes(&event)).ok_or(BadBody::TooMany)?;
        Ok(event)
    };
    events.into_iter().map(|json| decode(Fields::of(json))).map(within_limit).collect()
}

/// The top-level members of an event.
#[derive(Clone, Copy)]
struct Fields<'a> {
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

impl<'a> Fields<'a> {
    fn of(json: Json<'a>) -> Self {
        const NAMES: [&str; 10] = [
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
        let outer @ [wrapped, received, ..] = json.fields(NAMES);
        let [_, _, time, kind, run, job, inputs, outputs, resource, sequence] =
            if wrapped.is_object() { wrapped.fields(NAMES) } else { outer };
        Self { received, time, kind, run, job, inputs, outputs, resource, sequence }
    }
}

/// Reads the run and the data sets of a rejected event, as far as they are valid.
fn placeholder(fields: Fields<'_>, version: Version) -> Option<Event> {
    let kind = fields.kind.word();
    if version < Version::Three || !fields.run.is_object() && kind.is_empty() {
        return None;
    }
    let [id, facets] = fields.run.fields(["runId", "facets"]);
    let [namespace, job] = fields.job.fields(["namespace", "name"]).map(|json| name(json, "").ok());
    let mut named = BTreeMap::new();
    for (side, write) in [(fields.inputs, None), (fields.outputs, Some(Write::Unknown))] {
        let Some(items) = side.items(MAX_EVENTS) else { return Some(Event::gap()) };
        let valid = items.into_iter().filter_map(|json| mentions(json, write, Phase::Running, version).ok());
        named.extend(valid.flatten().map(|mention| (mention.dataset.clone(), mention)));
    }
    if named.len() > 2 * MAX_LISTED {
        return Some(Event::gap());
    }
    let mut mentions = Vec::from_iter(named.into_values());
    let subject = |json| Some(Mention::of_subject(namespace.as_ref()?, &name(json, "").ok()?));
    let pools = facets.field("quorate_pools").field("pools").items(MAX_LISTED).unwrap_or_default();
    let Some(id) = name(id, "").ok().filter(|_| pools.is_empty()) else {
        mentions.extend(
            pools.into_iter().map(|pool| pool.field("name")).chain([fields.resource]).filter_map(subject),
        );
        return (!mentions.is_empty()).then(|| Event::naming(mentions));
    };
    let unknown = RunName::unknown();
    let (namespace, job) = (namespace.unwrap_or(unknown.namespace), job.unwrap_or(unknown.job));
    let phase =
        if ["COMPLETE", "FAIL", "ABORT"].contains(&kind.as_str()) { Phase::Fail } else { Phase::Other };
    let script = fields.job.field("facets").field("sql").is_object().then(Script::empty);
    let facts = Facts { mentions, script, ..place_in_graph(facets).unwrap_or_default() };
    let content = match name(fields.resource, "") {
        Ok(resource) => Content::Step(Operation::Read, resource),
        Err(_) => lost_facts(phase, facts),
    };
    Some(Event::placeholder(RunName { key: Key::exact(&id), id, namespace, job }, content))
}

struct Decoder {
    version: Version,
    /// How many more bytes of SQL may be parsed. The statement that reaches the limit is still parsed whole.
    sql_left: usize,
}

impl Decoder {
    fn event(&mut self, fields: Fields<'_>) -> Result<Option<Event>, BadEvent> {
        let Fields { received, time, kind, run, job, inputs, outputs, resource, sequence } = fields;
        let nanos = time.text().and_then(|time| nanos(&time)).ok_or(BadEvent::Time)?;
        let kind = kind.word();
        if !run.is_object() && kind.is_empty() {
            return Ok(None);
        }
        let [id, run_facets] = run.fields(["runId", "facets"]);
        let [namespace, job, job_facets] = job.fields(["namespace", "name", "facets"]);
        let id = name(id, "a run.runId")?;
        let (namespace, job) = (name(namespace, "a job.namespace")?, name(job, "a job.name")?);
        let [sql, job_type] = job_facets.fields(["sql", "jobType"]);
        let step = |operation| Ok(Content::Step(operation, name(resource, "a resource")?));
        let mut phase = |phase| {
            let mut facts = place_in_graph(run_facets)?;
            (facts.mentions, facts.script) =
                self.accesses(phase, [run_facets, sql, job_type, inputs, outputs])?;
            Ok(Content::Run(phase, Box::new(facts)))
        };
        let content = match kind.as_str() {
            "START" => phase(Phase::Start),
            "RUNNING" => phase(Phase::Running),
            "COMPLETE" => phase(Phase::Complete),
            "FAIL" | "ABORT" => phase(Phase::Fail),
            "OTHER" | "" => match run_facets.field("quorate_pools") {
                facet if facet.is_object() => pools(facet.field("pools")).map(Content::Pools),
                _ => phase(Phase::Other),
            },
            "ACQUIRE" => step(Operation::Acquire),
            "RELEASE" => step(Operation::Release),
            "READ" => step(Operation::Read),
            "WRITE" => step(Operation::Write),
            _ => Err(BadEvent::Type),
        }?;
        let at = nanos / NANOS_PER_MILLI;
        let exclusion = match received.whole().map_or(at, |seconds| seconds.saturating_mul(1_000)) {
            received if received.abs_diff(at) <= MAX_DELAY.as_millis() => Exclusion::None,
            received if received > at && self.version >= Version::Three => Exclusion::Late,
            _ => Exclusion::ClockOff,
        };
        Ok(Some(Event {
            nanos,
            sequence: sequence.whole().unwrap_or(0),
            run: RunName { key: Key::exact(&id), id, namespace, job },
            content,
            exclusion,
            is_from_dbt: job_type.field("integration").word() == "DBT",
        }))
    }

    fn accesses(
        &mut self,
        phase: Phase,
        [run_facets, sql, job_type, inputs, outputs]: [Json<'_>; 5],
    ) -> Result<(Vec<Mention>, Option<Script>), BadEvent> {
        let version = self.version;
        let write = if job_type.field("processingType").word() == "STREAMING" {
            Write::Append
        } else {
            Write::Unknown
        };
        // dbt names an audit table as the output of every test. Only the test's SQL can show that it is written.
        let is_test = version >= Version::Three && job_type.field("jobType").word() == "TEST";
        let outputs = list(outputs, "outputs")?.into_iter().map(|json| (json, (!is_test).then_some(write)));
        let all = outputs.chain(list(inputs, "inputs")?.into_iter().map(|json| (json, None)));
        let mentions = all
            .filter(|(json, _)| json.is_object())
            .map(|(json, write)| mentions(json, write, phase, version));
        let mentions = mentions.collect::<Result<Vec<_>, _>>()?.concat();
        let [query, dialect] = sql.fields(["query", "dialect"]);
        let script = query.text().map(|mut query| {
            let scheme = mentions.first().and_then(|first| first.dataset.namespace.split(':').next());
            // Other databases commit some statements whatever the connection says.
            if scheme == Some("postgres")
                && run_facets.field("airflow").field("task").field("autocommit").is_false()
            {
                query.insert_str(0, "BEGIN;");
            }
            let names: Vec<&str> = mentions.iter().map(|mention| mention.dataset.name.as_str()).collect();
            Script::read(
                &query,
                dialect.text().as_deref().or(scheme).unwrap_or_default(),
                &names,
                &mut self.sql_left,
            )
        });
        Ok((mentions, script))
    }
}

/// A time without an offset is UTC.
fn nanos(time: &str) -> Option<u64> {
    let instant = time.parse::<Timestamp>().or_else(|_| Offset::UTC.to_timestamp(time.parse::<DateTime>()?));
    instant.ok()?.as_nanosecond().try_into().ok()
}

/// Names end up on terminals and in Postgres, so control characters are replaced.
fn name(json: Json<'_>, what: &'static str) -> Result<String, BadEvent> {
    let text = json.text().filter(|text| text.len() <= MAX_NAME_BYTES).ok_or(BadEvent::Name(what))?;
    Ok(text.replace(char::is_control, "?"))
}

fn list<'a>(json: Json<'a>, what: &'static str) -> Result<Vec<Json<'a>>, BadEvent> {
    json.items(MAX_LISTED).ok_or(BadEvent::List(what))
}

fn place_in_graph(facets: Json<'_>) -> Result<Facts, BadEvent> {
    let [parent, old_parent, dependencies, airflow] =
        facets.fields(["parent", "parentRun", "jobDependencies", "airflow"]);
    let run_of = |json: Json<'_>| json.field("run").field("runId").text().map(|id| Key::exact(&id));
    let ordered = |json| -> Result<Vec<Key>, BadEvent> {
        let waits = |it: &Json<'_>| {
            ["", "FINISH_TO_START"].contains(&it.field("sequence_trigger_rule").word().as_str())
        };
        Ok(list(json, "job dependencies")?.into_iter().filter(waits).filter_map(run_of).collect())
    };
    let [upstream, downstream, rule] = dependencies.fields(["upstream", "downstream", "trigger_rule"]);
    let mut facts = Facts {
        parent: run_of(parent).or_else(|| run_of(old_parent)),
        after: if waits_for_all(rule) { ordered(upstream)? } else { Vec::new() },
        before: ordered(downstream)?,
        ..Facts::default()
    };

    let [task, instance] = airflow.fields(["task", "taskInstance"]);
    let [id, upstream, rule, pool, dag, one, several, group] = task.fields([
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
    facts.pool = name(own_pool, "a pool").or_else(|_| name(pool, "a pool")).ok();
    let awaits = name(dag, "a workflow").map(|dag| {
        let tasks = [several, one, group].into_iter().map(task_ids).find(|tasks| !tasks.is_empty());
        tasks.map_or_else(
            || vec![dag.clone()],
            |tasks| tasks.iter().map(|task| format!("{dag}.{task}")).collect(),
        )
    });
    let upstream = if waits_for_all(rule) { task_ids(upstream) } else { Vec::new() };
    facts.task = id.text().map(|id| Task {
        id: Key::exact(&id),
        upstream: upstream.iter().map(|id| Key::exact(id)).collect(),
        map_index: map_index.whole(),
        attempt: attempt.whole(),
        awaits: awaits.unwrap_or_default(),
    });
    Ok(facts)
}

/// Under other trigger rules a task may start beside its upstream tasks.
fn waits_for_all(rule: Json<'_>) -> bool {
    let rule = rule.word();
    !rule.starts_with("ONE_") && rule != "ALWAYS"
}

/// Airflow writes a list as Python prints it: `"['a', 'b']"`.
fn task_ids(json: Json<'_>) -> Vec<String> {
    let items =
        || json.items(MAX_LISTED).unwrap_or_default().into_iter().filter_map(Json::text).collect::<Vec<_>>();
    let text = json.text().unwrap_or_else(|| items().join(","));
    let ids = text.split(|c: char| !c.is_alphanumeric() && !"_.-".contains(c));
    ids.filter(|id| (1..=MAX_NAME_BYTES).contains(&id.len())).take(MAX_LISTED).map(str::to_owned).collect()
}

/// Reads an input or output. It gives two mentions if it is a part of a directory and has symlinks.
fn mentions(
    json: Json<'_>,
    write: Option<Write>,
    phase: Phase,
    rules: Version,
) -> Result<Vec<Mention>, BadEvent> {
    let (own, condition) =
        if write.is_some() { ("outputFacets", "outputCondition") } else { ("inputFacets", "inputCondition") };
    let [namespace, table, facets, own] = json.fields(["namespace", "name", "facets", own]);
    let [version, symlinks, lifecycle] = facets.fields(["version", "symlinks", "lifecycleStateChange"]);
    let symlinks = list(symlinks.field("identifiers"), "symlinks")?.into_iter();
    let symlinks: Vec<_> = symlinks.filter_map(|link| symlink(link, rules)).flatten().collect();
    let (own_name, spelling) = canonical([namespace, table], rules)?;
    let (is_partition, Name { dataset, rows, .. }) = (own_name.is_partition(), own_name);
    let subset = own.field("subset").field(condition);
    let rows = match rules {
        Version::Two => subset::partitions(subset),
        Version::Three => rows.and(subset::rows(subset, &dataset)),
    };
    // A stream would add a version with every event.
    let version = name(version.field("datasetVersion"), "a version").ok().filter(|_| phase != Phase::Running);
    let mention = Mention {
        dataset,
        spelling,
        symlinks,
        write: write.map(|write| match lifecycle.field("lifecycleStateChange").word().as_str() {
            "OVERWRITE" | "CREATE" => Write::Replace,
            "TRUNCATE" | "DROP" => Write::Delete,
            _ => write,
        }),
        version: version.map(|version| (phase, version)),
        rows,
    };
    if !is_partition {
        return Ok(vec![mention]);
    }
    // The table may be the whole directory or only this part, so their names are not joined. The run accesses both.
    let Some((table, others)) = mention.symlinks.split_first() else { return Ok(vec![mention]) };
    let table = Mention { dataset: table.clone(), symlinks: others.to_vec(), ..mention.clone() };
    let symlinks = mention.symlinks.iter().map(|link| Dataset::sql_name(&link.name)).collect();
    Ok(vec![table, Mention { symlinks, ..mention }])
}

fn symlink(json: Json<'_>, version: Version) -> Option<Vec<Dataset>> {
    let [namespace, name] = json.fields(["namespace", "name"]);
    let dataset = canonical([namespace, name], version).ok()?.0.linked();
    // Without a metastore, Spark names a table within the directory of its warehouse, and SQL uses the bare name.
    let has_bare_name = version >= Version::Three && names::is_path(&dataset);
    let bare = self::name(name, "").ok().filter(|name| has_bare_name && !name.contains('/'));
    Some([dataset].into_iter().chain(bare.as_deref().map(Dataset::sql_name)).collect())
}

/// Returns the name of a data set, and the key of this spelling.
fn canonical([namespace, table]: [Json<'_>; 2], version: Version) -> Result<(Name, Key), BadEvent> {
    let (namespace, table) = (name(namespace, "a data set's namespace")?, name(table, "a data set's name")?);
    Ok((names::canonical(&namespace, &table, version), Key::exact(&format!("{namespace} {table}"))))
}

fn pools(json: Json<'_>) -> Result<Vec<Pool>, BadEvent> {
    const CLAIMS: &str = "jobs in pools";
    let count = |json: Json<'_>| json.whole().and_then(|slots| u32::try_from(slots).ok());
    let claim = |json: Json<'_>| {
        let [job, slots, downstream] = json.fields(["job", "slots", "downstream"]);
        let downstream = list(downstream, "downstream jobs")?.into_iter().filter_map(Json::text).collect();
        Ok(Claim {
            job: name(job, "the name of each job in a pool")?,
            slots: count(slots).unwrap_or(1),
            downstream,
        })
    };
    let claims = |json| list(json, CLAIMS)?.into_iter().map(claim).collect::<Result<Vec<_>, _>>();
    let (mut pools, mut claimed) = (Vec::new(), 0);
    for pool in list(json, "pools")? {
        let [pool, slots, running, waiting] = pool.fields(["name", "slots", "running", "waiting"]);
        let (running, waiting) = (claims(running)?, claims(waiting)?);
        claimed += running.len() + waiting.len();
        if claimed > MAX_LISTED {
            return Err(BadEvent::List(CLAIMS));
        }
        // Airflow writes -1 for a pool without a limit.
        pools.push(Pool {
            name: name(pool, "a pool's name")?,
            slots: count(slots).unwrap_or(u32::MAX),
            running,
            waiting,
        });
    }
    Ok(pools)
}
