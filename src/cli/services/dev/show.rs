//! Prints the events of a development cluster.
//!
//! JSON output has every event of every process. Human-readable output omits duplicates: a finalized window
//! is printed once, not once per replica. Each replica's derived plan is still printed, to show that the
//! plans are identical.

use serde::Serialize;
use serde_json::Value;
use std::{collections::BTreeSet, fs::File, io::Write as _};

use super::wrap::wrap_text;
use crate::output::{CliOutput, OutputError, OutputFormat, terminal_width, time_of_day};
use quorate_agent::{AgentEvent, TargetEvent};
use quorate_client::access::DEV_REPLICA_URLS;
use quorate_dev::{DevClusterUpdate, ReadyInfo};
use quorate_knowledge::conduct::ConductFact;
use quorate_replica::ReplicaEvent;

const LOG_TARGET: &str = "quorate::cli::dev::show";

/// The maximum number of printed events that are remembered for deduplication.
const MAX_DEDUP_ENTRIES: usize = 4_096;

pub(super) struct DevEventPrinter {
    output: CliOutput,
    events: File,
    printed: BTreeSet<String>,
    /// The most recent reason that the multi-target agent gave for being idle.
    last_idle_reason: Option<String>,
}

#[derive(Serialize)]
struct ProcessEventRecord<'a> {
    process: &'a str,
    #[serde(flatten)]
    event: Value,
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "step")]
struct DevStepEvent<'a> {
    detail: &'a str,
}

impl DevEventPrinter {
    /// Creates a printer that writes to `output` and also appends every event to the `events` file.
    pub(super) const fn new(output: CliOutput, events: File) -> Self {
        Self { output, events, printed: BTreeSet::new(), last_idle_reason: None }
    }

    /// Prints an update in the selected format. Events of the cluster's processes are also appended to the
    /// event file.
    pub(super) fn print_update(&mut self, shown: &DevClusterUpdate) -> Result<(), OutputError> {
        if let DevClusterUpdate::Event { name, json } = shown {
            self.append_to_file(name, json);
        }
        match (self.output.format(), shown) {
            (OutputFormat::Human, DevClusterUpdate::Step(step)) => self.print_wrapped(step),
            (OutputFormat::Jsonl, DevClusterUpdate::Step(step)) => {
                self.output.record(&DevStepEvent { detail: step })
            }
            (OutputFormat::Human, DevClusterUpdate::Ready(info)) => self.print_wrapped(&ready_text(info)),
            (OutputFormat::Jsonl, DevClusterUpdate::Ready(info)) => {
                let event = serde_json::to_value(info).unwrap_or_default();
                self.output.record(&ProcessEventRecord {
                    process: "dev",
                    event: with_event_name(event, "cluster_ready"),
                })
            }
            (OutputFormat::Jsonl, DevClusterUpdate::Event { name, json }) => {
                let event = serde_json::from_str(json).unwrap_or_default();
                self.output.record(&ProcessEventRecord { process: name, event })
            }
            (OutputFormat::Human, DevClusterUpdate::Event { name, json }) => self.show_event(name, json),
        }
    }

    /// Prints one output line of the process `name` for people. It may be an agent's event, a replica's, or
    /// text.
    fn show_event(&mut self, name: &str, json: &str) -> Result<(), OutputError> {
        if let Ok(event) = serde_json::from_str::<AgentEvent>(json) {
            // Only the events of the multi-target agent name a target.
            let event = serde_json::from_str(json).unwrap_or_else(|_| TargetEvent::from(event));
            if self.repeats_idle_reason(&event) {
                return Ok(());
            }
            return self.print_wrapped(&format!("{} {name}: {event}", time_of_day()));
        }
        match serde_json::from_str::<ReplicaEvent>(json) {
            Ok(event) => match self.format_event_line(&event) {
                Some(line) => self.print_wrapped(&format!("{} {line}", time_of_day())),
                None => Ok(()),
            },
            // Output that is not an event is printed as text. The process's name is added, unless the text
            // already starts with that name.
            Err(_) if json.starts_with(name) => self.print_wrapped(json),
            Err(_) => self.print_wrapped(&format!("{name}: {json}")),
        }
    }

    /// Returns whether the multi-target agent reports an idle target with the same reason as last time, and
    /// remembers the reason. Its targets are usually idle for the same one, which is printed once.
    fn repeats_idle_reason(&mut self, event: &TargetEvent) -> bool {
        let AgentEvent::Idle { why } = &event.event else { return false };
        let is_of_multi_target_agent = event.target.is_some();
        if !is_of_multi_target_agent {
            return false;
        }
        let previous = self.last_idle_reason.replace(why.clone());
        previous.as_ref() == Some(why)
    }

    /// Prints a human-readable line, wrapped to the terminal's width. Redirected output is not wrapped.
    fn print_wrapped(&self, text: &str) -> Result<(), OutputError> {
        match terminal_width() {
            Some(width) => self.output.human_line(wrap_text(text, width)),
            None => self.output.human_line(text),
        }
    }

    /// Returns the human-readable line for an event, or `None` if it is suppressed, for example as a
    /// duplicate from another replica.
    fn format_event_line(&mut self, event: &ReplicaEvent) -> Option<String> {
        let line = event.to_string();
        let dedup_key = match event {
            // These are shown for every replica.
            ReplicaEvent::PlanDerived { .. }
            | ReplicaEvent::Ready { .. }
            | ReplicaEvent::Installed { .. }
            | ReplicaEvent::Alarm { .. } => return Some(line),
            // Standing updates repeat in every window while a fault pattern persists.
            ReplicaEvent::Conduct { fact: ConductFact::Standing { .. }, .. } => return None,
            // All replicas report these in the same words, so each is shown once, without the replica's name.
            ReplicaEvent::WindowFinal { .. }
            | ReplicaEvent::Found { .. }
            | ReplicaEvent::ReceiptLogged { .. }
            | ReplicaEvent::OperatorRequest { .. }
            | ReplicaEvent::OperatorRequestRefused { .. }
            | ReplicaEvent::PoliciesChanged { .. }
            | ReplicaEvent::EpochEnded { .. }
            | ReplicaEvent::Checkpoint { .. }
            | ReplicaEvent::Evidence { .. }
            | ReplicaEvent::Conduct { .. }
            | ReplicaEvent::EffectSettled { .. } => {
                let (_replica, rest) = line.split_once(' ')?;
                return self.is_first_occurrence(rest).then(|| rest.to_owned());
            }
            // Only the first line of each cycle is shown.
            ReplicaEvent::PlanCertified { cycle, .. } => format!("certified {cycle}"),
            ReplicaEvent::PlanLogged { cycle, .. } => format!("logged {cycle}"),
        };
        self.is_first_occurrence(&dedup_key).then_some(line)
    }

    fn is_first_occurrence(&mut self, what: &str) -> bool {
        if self.printed.len() >= MAX_DEDUP_ENTRIES {
            self.printed.clear();
        }
        self.printed.insert(what.to_owned())
    }

    /// Appends an event to the event file. Errors are only logged, because a full disk must not stop the
    /// cluster.
    fn append_to_file(&mut self, name: &str, json: &str) {
        if let Ok(event) = serde_json::from_str::<Value>(json)
            && let Ok(mut line) = serde_json::to_vec(&ProcessEventRecord { process: name, event })
        {
            line.push(b'\n');
            if let Err(error) = self.events.write_all(&line) {
                tracing::warn!(target: LOG_TARGET, %error, "cannot write an event to events.jsonl");
            }
        }
    }
}

/// Returns the startup summary: the cluster's addresses and paths, and the commands to try next.
fn ready_text(info: &ReadyInfo) -> String {
    let first = info.replicas.first().map_or("nowhere", String::as_str);
    let replicas = match info.replicas.last() {
        Some(last) if last != first => format!("{first} to {last}"),
        Some(_) | None => first.to_owned(),
    };
    // Other commands find the default addresses by themselves.
    let export = if info.replicas == DEV_REPLICA_URLS {
        String::new()
    } else {
        format!("export QUORATE_REPLICAS={}, then ", info.replicas.join(","))
    };
    format!(
        "ready
  engines   post to {}
  replicas  {replicas}
  root      {}
  logs      {}
Inspect it from another terminal: {export}quorate status, quorate plan list
Ctrl-C shuts down gracefully (twice: immediately); the same command resumes",
        info.otlp,
        info.root.display(),
        info.logs.display()
    )
}

fn with_event_name(mut event: Value, name: &str) -> Value {
    if let Some(fields) = event.as_object_mut() {
        fields.insert("event".to_owned(), Value::String(name.to_owned()));
    }
    event
}
