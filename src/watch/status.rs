//! A watcher's incidents and the state of its delivery: the body of `GET /v1/incidents`, and the output of `quorate status`.
//!
//! Invariant: the headline says that nothing is wrong only if every pipeline was read, and a page could reach someone.

use std::fmt;

use maud::{Html, html};
use serde::{Deserialize, Serialize};

use crate::{
    incidents::{DORMANT_SUFFIX, ENGINE_KEY_PREFIX},
    report::{format_past, heading, tone},
};
use quorate_explain::text::{escape_line, format_count, format_date};
use quorate_paging::{Incident, Message, Silence, Urgency};
use quorate_pipelines::Status;
use quorate_runtime::{circuit_breaker::DependencyState, dependencies::DependencyStatus};
use quorate_types::UnixMillis;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WatchStatus {
    pub at_ms: UnixMillis,
    pub engines: Vec<EngineStatus>,
    /// Pages come first, and among them the oldest.
    pub incidents: Vec<ListedIncident>,
    pub silences: Vec<Silence>,
    pub destinations: Vec<DependencyStatus>,
    /// Settings that have no effect, and failures to save the state or to post the gauges.
    pub notes: Vec<String>,
}

/// An engine as it was last read. The numbers are absent until this process has read it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EngineStatus {
    pub name: String,
    pub url: String,
    pub read_at_ms: Option<UnixMillis>,
    pub pipelines: Option<usize>,
    pub unknown: Option<usize>,
    pub not_judged: Option<usize>,
    /// The scheduled pipelines that the engine has recently stopped loading without an error.
    pub vanished: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListedIncident {
    /// It stays the same when a warning becomes a page.
    pub key: String,
    pub engine: String,
    /// The name of the pipeline, file or engine, as `quorate silence` takes it.
    pub name: String,
    /// `page` or `warning`.
    pub level: Status,
    pub title: String,
    pub since_ms: UnixMillis,
    pub seen: String,
    pub action: String,
    pub errors: Vec<String>,
    pub next: String,
    pub url: Option<String>,
    pub silenced_until_ms: Option<UnixMillis>,
}

impl ListedIncident {
    /// Flattens an incident for the status output, with the end of the longest silence that covers its
    /// subject.
    pub(crate) fn new(engine: &impl ToString, incident: Incident, silences: &[Silence]) -> Self {
        let Message { title, since, seen, action, next, link, errors, .. } = incident.message;
        let subject = incident.subjects.into_iter().next().unwrap_or_default();
        let matching = silences.iter().filter(|silence| subject.has_name(&silence.name));
        Self {
            key: incident.key,
            engine: engine.to_string(),
            level: if incident.urgency == Urgency::Page { Status::Page } else { Status::Warning },
            silenced_until_ms: matching.map(|silence| silence.until).max(),
            name: subject.names.into_iter().next().unwrap_or_default(),
            title,
            since_ms: since,
            seen,
            action,
            errors,
            next,
            url: link,
        }
    }

    pub(crate) fn is_about_engine(&self) -> bool {
        self.key.starts_with(ENGINE_KEY_PREFIX)
    }

    pub(crate) fn describe_delivery(&self, status: &WatchStatus) -> String {
        let level = if self.level == Status::Page { "a page" } else { "a warning" };
        let state = match self.silenced_until_ms {
            Some(until) => format!("{level}, silenced until {}", format_date(until)),
            None if status.destinations.is_empty() => format!("{level}, but the watcher has no destination"),
            None => level.to_owned(),
        };
        format!("{state}. {}", self.action).trim_end().to_owned()
    }
}

impl WatchStatus {
    /// Returns whether nothing pages, every engine has been read, and no destination is failing.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.incidents.iter().all(|incident| incident.level != Status::Page && !incident.is_about_engine())
            && self.engines.iter().all(|engine| engine.unknown == Some(0))
            && self.failing_destinations().next().is_none()
    }

    fn failing_destinations(&self) -> impl Iterator<Item = &DependencyStatus> {
        self.destinations.iter().filter(|destination| {
            matches!(destination.state, DependencyState::Away | DependencyState::Probing)
        })
    }

    /// Summarizes in one line everything that is wrong or unknown.
    fn headline(&self) -> String {
        let count = |level| self.incidents.iter().filter(|incident| incident.level == level).count();
        let unknown = self.engines.iter().filter_map(|engine| engine.unknown).sum();
        let counts = [
            (count(Status::Page), "page"),
            (count(Status::Warning), "warning"),
            (unknown, "unknown pipeline"),
        ];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let mut parts = Vec::from_iter(counts.map(|(count, noun)| format_count(count, noun)));
        let unread = self.engines.iter().filter(|engine| engine.read_at_ms.is_none());
        parts.extend(unread.map(|engine| format!("{} has not been read yet", engine.name)));
        parts.extend(
            self.failing_destinations()
                .map(|destination| format!("delivery to {} is failing", destination.name)),
        );
        if self.destinations.is_empty() {
            parts.push("no destination, so a page would reach nobody".to_owned());
        }
        if parts.is_empty() { "no pipeline has a problem".to_owned() } else { parts.join(", ") }
    }

    /// Returns the lines about the watcher itself. Each status only selects how its line is shown.
    fn remarks(&self) -> Vec<(Status, String)> {
        let mut remarks = Vec::new();
        for DependencyStatus { name, trouble, .. } in self.failing_destinations() {
            remarks.push((
                Status::Warning,
                format!("cannot deliver to {name}: {}", trouble.as_deref().unwrap_or_default()),
            ));
        }
        remarks.extend(self.notes.iter().map(|note| (Status::Warning, note.clone())));
        for Silence { name, until, reason } in &self.silences {
            let name = if name == "*" { "everything" } else { name };
            remarks.push((
                Status::Ignored,
                format!("{name} is silenced until {}: {reason}", format_date(*until)),
            ));
        }
        remarks
    }

    /// Renders the banners at the top of the watcher's web page: the overall state, faults of engines, and
    /// remarks.
    pub(crate) fn to_html(&self) -> Html {
        // The incidents are sorted worst first.
        let worst = self.incidents.first().map(|incident| incident.level);
        let is_well = self.is_healthy() && !self.destinations.is_empty();
        let overall = worst.unwrap_or(if is_well { Status::Well } else { Status::Unknown });
        html! {
            p.notice.(tone(overall).class()) { "Now: " (self.headline()) }
            @for incident in self.incidents.iter().filter(|incident| incident.is_about_engine()) {
                p.notice.(tone(incident.level).class()) {
                    (incident.title) " since " (format_past(incident.since_ms, self.at_ms)) ". " (incident.seen)
                    @for error in &incident.errors { " " (error) }
                }
            }
            // The report shows long-abandoned pipelines as pages, so note that they do not page.
            @for incident in self.incidents.iter().filter(|incident| incident.title.ends_with(DORMANT_SUFFIX)) {
                p.notice.quiet { (incident.title) }
            }
            @for (status, remark) in self.remarks() { p.notice.(tone(status).class()) { (remark) } }
        }
    }
}

impl fmt::Display for WatchStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n", escape_line(&self.headline()))?;
        for incident in &self.incidents {
            let silenced = if incident.silenced_until_ms.is_some() { " (silenced)" } else { "" };
            writeln!(f, "{:<9}{}{silenced}", heading(incident.level), escape_line(&incident.title))?;
            let since = format_past(incident.since_ms, self.at_ms);
            let errors = incident.errors.iter().map(|error| ("error", error));
            let lines = [("since", &since), ("seen", &incident.seen)].into_iter().chain(errors);
            for (label, text) in lines.chain([("next", &incident.next)]) {
                writeln!(f, "         {label:<7}{}", escape_line(text))?;
            }
            writeln!(f, "         {}\n", escape_line(incident.url.as_deref().unwrap_or_default()))?;
        }
        for (status, remark) in self.remarks() {
            let label = if status == Status::Warning { "WARNING" } else { "note" };
            writeln!(f, "{label:<9}{}\n", escape_line(&remark))?;
        }
        let engines =
            self.engines.iter().map(|engine| escape_line(&engine.describe(self.at_ms)).into_owned());
        f.write_str(&Vec::from_iter(engines).join("\n"))
    }
}

impl EngineStatus {
    fn describe(&self, now: UnixMillis) -> String {
        let Self { name, url, .. } = self;
        let Some((read_at, pipelines)) = self.read_at_ms.zip(self.pipelines) else {
            return format!("{name} at {url}: not read yet");
        };
        let mut text = format!("{name} at {url}: {}", format_count(pipelines, "pipeline"));
        if let Some(count @ 1..) = self.not_judged {
            text += &format!(" ({count} not judged)");
        }
        text += &format!(", read at {}", format_past(read_at, now));
        if let Some(first) = self.vanished.first() {
            let more = self.vanished.len() - 1;
            let others = if more > 0 { format!(" and {more} more") } else { String::new() };
            text += &format!("; no longer loaded: {first}{others}");
        }
        text
    }
}
