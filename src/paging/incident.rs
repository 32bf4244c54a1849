//! What a sender has to report: incidents, which last, and events, which do not.
//!
//! All text is plain. Invariant: an incident keeps its key for as long as it is open.

use serde::{Deserialize, Serialize};

use quorate_types::{UnixMillis, matches_wildcards};

/// Something that is wrong now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    pub key: String,
    pub urgency: Urgency,
    pub audience: Audience,
    /// The things that it affects. Each is routed by itself, and the incident is silenced once all are.
    pub subjects: Vec<Labels>,
    pub message: Message,
    /// False if it comes from a backup, and no fresh data has shown it yet. It is then neither sent nor ended.
    pub is_confirmed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Urgency {
    /// A person must act now.
    Page,
    /// It can wait for someone to read the chat.
    Warning,
}

/// The destinations that get an incident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audience {
    Routed,
    /// The same, but it was already wrong when the sender first looked. A destination gets one page, with this key, for
    /// all such incidents. That page also lists those that are warnings.
    FirstStart(String),
    /// All but this one, whatever the routes say.
    AllExcept(String),
    /// All, whatever the routes, the silences and the limit on new pages say.
    Test,
}

/// The values by which routes and silences select a subject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Labels {
    /// The names under which people know it, such as its target's ID and its name in the engine.
    pub names: Vec<String>,
    /// An engine that nobody has named. `ENGINE/NAME` is then also a name, but only for a pattern that starts with
    /// the whole `ENGINE`. Otherwise `a*` would select everything in `airflow`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_engine: Option<String>,
    pub owners: Vec<String>,
    pub tags: Vec<String>,
}

impl Labels {
    #[must_use]
    pub fn named(name: impl Into<String>) -> Self {
        Self { names: vec![name.into()], ..Self::default() }
    }

    /// Returns whether a name matches `pattern`, in which `*` stands for any text.
    #[must_use]
    pub fn has_name(&self, pattern: &str) -> bool {
        let engine = self.default_engine.as_deref().filter(|engine| pattern.starts_with(engine));
        self.names.iter().any(|name| {
            matches_wildcards(pattern, name)
                || engine.is_some_and(|engine| matches_wildcards(pattern, &format!("{engine}/{name}")))
        })
    }
}

/// The words for a person who was asleep. An empty part is left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Message {
    /// The broken thing, such as "Airflow DAG etl".
    pub thing: String,
    /// The first line, which starts with the thing. A change is announced, so it has no measured values.
    pub title: String,
    pub since: UnixMillis,
    /// What was observed.
    pub seen: String,
    /// What quorate did.
    pub action: String,
    /// What the reader should do. It may have commands in backticks, and no text from outside.
    pub next: String,
    pub link: Option<String>,
    /// The titles of the problems that have the same cause.
    pub related: Vec<String>,
    /// Errors as other programs wrote them, which can hold secrets.
    pub errors: Vec<String>,
}

/// Why a page has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ending {
    Recovered,
    /// Its pause has ended, which does not show that it works.
    Resumed,
    /// A person has paused the thing, or has stopped quorate's changes to it.
    Paused,
    /// Its cause has gone, and what is still wrong has a page of its own.
    Moved,
    Removed,
    Silenced,
}

/// Something that happened, such as an applied plan. It goes only to chat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub subject: Labels,
    /// Whether it needs nobody's attention, so that a burst drops it first.
    pub is_routine: bool,
    pub time: UnixMillis,
    pub title: &'static str,
    pub text: String,
    /// The command that shows more, or that gives an approval.
    pub command: String,
}
