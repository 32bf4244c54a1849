//! `quorate history`: one timeline of findings, plans, approvals, receipts, effects, stops and changes.
//!
//! Invariant: an entry that too few replicas have is marked as unconfirmed.

use std::{collections::VecDeque, fmt};

use crate::{
    ExitCode, Failure,
    common::{
        connection::ClusterFlags,
        time::{TypedTime, parse_time},
        watcher::WatcherClient,
    },
    output::{CliOutput, OutputFormat, Printed},
};
use quorate_api::on_call::HistoryPage;
use quorate_client::history::{HistoryLine, fetch_newest, merge, missing_parts};
use quorate_config::resolve_target_name;
use quorate_explain::{
    HistoryEntry,
    text::{escape_line, format_date},
};
use quorate_watch::IncidentEvent;

const HELP_EXAMPLES: &str = "\
Examples:
  quorate history
  quorate history --since 02:30 --until 03:30
  quorate history --target airflow/extract_pool --since '2d ago'

Times are shown in UTC. A time that you type without an offset is in this machine's zone. A replica without a database \
has only recent entries.

Exit codes: 0 done, 1 no replica responds or a name is unknown.";

/// The number of lines of a policy change's diff that the human-readable output shows.
const MAX_DIFF_LINES: usize = 30;

/// Show what happened: incidents, findings, plans, approvals, stops and policy changes
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub(crate) struct HistoryArgs {
    /// The earliest time, such as "2h ago", 03:00 or 2026-03-01T03:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<TypedTime>,
    /// The latest time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<TypedTime>,
    /// Show only entries about this target
    #[arg(long, value_name = "NAME")]
    target: Option<String>,
    /// Show only entries about this policy
    #[arg(long, value_name = "NAME")]
    policy: Option<String>,
    /// Show at most this many entries, the newest ones
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    limit: u32,
    /// With -o jsonl: also print the incidents of a team's watcher
    #[arg(long)]
    incidents: bool,
    #[command(flatten)]
    replicas: ClusterFlags,
}

/// Prints the newest entries of the replicas' merged history, together with the incidents of a team's
/// watcher.
pub(crate) async fn run(arguments: HistoryArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let incidents = fetch_incidents(&arguments, output).await?;
    let HistoryArgs { since, until, target, policy, limit, replicas, .. } = arguments;
    let target = target.as_deref().map(resolve_target_name);
    if let (Some(since), Some(until)) = (&since, &until)
        && since.at > until.at
    {
        return Err(Failure::usage_error(anyhow::anyhow!("--since {since} is after --until {until}")));
    }

    // Show how the typed times were understood, because they may be relative or local.
    for (word, time) in [("since", &since), ("until", &until)] {
        if let Some(time) = time {
            output.human_line(format_args!("{word} {time}"))?;
        }
    }

    let millis = |time: Option<TypedTime>| time.map(|time| time.at.as_millis().to_string());
    let query =
        vec![("since", millis(since)), ("until", millis(until)), ("target", target), ("policy", policy)];
    let replicas = replicas.to_access().connect_to_all().await?;
    let fetch = |replica| fetch_newest(replica, query.clone(), limit as usize);
    let is_empty = |page: &HistoryPage| page.entries.is_empty();
    let answers = replicas.ask_all(fetch, is_empty).await?;
    let pages: Vec<&HistoryPage> = answers.by_url.iter().map(|(_, page)| page).collect();
    // An entry counts as confirmed if `answers.needed` replicas (f + 1) report it.
    let (lines, has_more) = merge(&pages, answers.needed, limit as usize);
    for missing in missing_parts(&pages, answers.needed) {
        output.warn(format_args!("the history lacks {missing}"))?;
    }

    // The limit applies to the entries and the incidents together.
    let total = lines.len() + incidents.len();
    let skipped = total.saturating_sub(limit as usize);
    if has_more || skipped > 0 {
        output.warn("older entries are left out; raise --limit, or use --until")?;
    }
    if total == 0 {
        output.human_line("no entries")?;
    }
    print_in_time_order(&lines, incidents, skipped, output)?;
    Ok(ExitCode::Done)
}

/// Merges two lists that are sorted oldest first, and prints all but the oldest `skipped` entries.
fn print_in_time_order(
    lines: &[HistoryLine<'_>],
    mut incidents: VecDeque<IncidentEvent>,
    skipped: usize,
    output: CliOutput,
) -> Result<(), Failure> {
    let mut merged = Vec::new();
    for line in lines {
        while let Some(incident) = incidents.pop_front_if(|incident| incident.time_ms < line.entry.time_ms) {
            merged.push(Entry::Incident(incident));
        }
        merged.push(Entry::Line(line));
    }
    merged.extend(incidents.into_iter().map(Entry::Incident));

    for entry in merged.into_iter().skip(skipped) {
        match entry {
            Entry::Line(line) => output.event(&Printed(line))?,
            Entry::Incident(incident) => output.event(&Printed(&incident))?,
        }
    }
    Ok(())
}

/// An entry of the printed history: a line from the replicas, or an incident from the watcher.
enum Entry<'a> {
    Line(&'a HistoryLine<'a>),
    Incident(IncidentEvent),
}

/// Returns the incidents of the team's watcher that the flags select, oldest first. If the watcher cannot be
/// queried, it prints a warning and returns none.
async fn fetch_incidents(
    arguments: &HistoryArgs,
    output: CliOutput,
) -> Result<VecDeque<IncidentEvent>, Failure> {
    // In JSON, incidents are records of another form, so scripts must ask for them.
    let wants_incidents = arguments.incidents || output.format() != OutputFormat::Jsonl;
    // Incidents belong to pipelines, so none matches `--policy`.
    if arguments.policy.is_some() || !wants_incidents {
        return Ok(VecDeque::new());
    }
    let answer = WatcherClient::ask_team(&arguments.replicas.access, quorate_api::routes::HISTORY).await;
    let mut incidents: VecDeque<IncidentEvent> = match answer {
        None => VecDeque::new(), // There is no watcher.
        Some(Ok(incidents)) => incidents,
        Some(Err(failure)) => {
            output.warn(format_args!("the history lacks the incidents of pipelines: {failure}"))?;
            VecDeque::new()
        }
    };
    // A pipeline's name is the last part of its target's name.
    incidents.retain(|IncidentEvent { time_ms, name, .. }| {
        arguments.since.as_ref().is_none_or(|since| since.at <= *time_ms)
            && arguments.until.as_ref().is_none_or(|until| *time_ms <= until.at)
            && arguments.target.as_ref().is_none_or(|target| target.ends_with(&format!("/{name}")))
    });
    Ok(incidents)
}

impl fmt::Display for Printed<'_, IncidentEvent> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let IncidentEvent { time_ms, change, title, .. } = self.0;
        write!(
            f,
            "{}  {:<13}  {}: {}",
            format_date(*time_ms),
            "incident",
            change.as_str(),
            escape_line(title)
        )
    }
}

impl fmt::Display for Printed<'_, HistoryLine<'_>> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HistoryEntry { time_ms, kind, who, what, why, diff, .. } = self.0.entry;
        let unconfirmed_mark = if self.0.confirmed { "" } else { "[unconfirmed] " };
        // The replicas have no agreed time before their first reports.
        let time = if time_ms.as_millis() == 0 {
            "before the first window".to_owned()
        } else {
            format_date(*time_ms)
        };
        write!(f, "{time}  {:<13}  {unconfirmed_mark}{who}: {what}", <&str>::from(kind).replace('_', " "))?;
        if let Some(why) = why {
            write!(f, " ({why})")?;
        }
        let Some(diff) = diff else { return Ok(()) };
        diff.lines().take(MAX_DIFF_LINES).try_for_each(|line| write!(f, "\n    | {line}"))?;
        match diff.lines().skip(MAX_DIFF_LINES).count() {
            0 => Ok(()),
            more => write!(f, "\n    {more} more lines; `-o jsonl` has the whole diff"),
        }
    }
}
