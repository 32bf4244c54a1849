//! The result of one check by `quorate agent check`.

use std::fmt::Display;

use serde::Serialize;

/// The maximum length of a result's detail, which can quote an engine or a replica.
const MAX_DETAIL_CHARS: usize = 500;

/// The part of the setup that a result is about, in the order of the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckKind {
    /// The state directory does not prevent the agent from starting.
    State,
    /// A replica responds with heads that pass verification.
    Replica,
    /// The heads are recent, and the replicas confirm the agent keys of their targets.
    Heads,
    /// The agent's settings select targets that exist.
    Targets,
    /// The agent's key is bound to a target.
    Binding,
    /// An engine accepts the agent's login and has a supported version.
    Engine,
    /// The actuator can read a target.
    Read,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckOutcome {
    Ok,
    /// The check does not apply.
    Skipped,
    /// The agent can work, but its settings may contain a mistake.
    Warning,
    Failed,
}

/// The result of one check of one replica, target or directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CheckResult {
    pub check: CheckKind,
    /// The replica's URL, the target's name or whatever else was checked.
    pub subject: String,
    pub outcome: CheckOutcome,
    /// The details of the result. It can contain text from an engine or a replica, so escape it for display.
    pub detail: String,
    /// The next step. Present for every warning and failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

impl CheckResult {
    pub(super) fn passed(check: CheckKind, subject: impl Display, detail: impl Display) -> Self {
        let mut detail = detail.to_string();
        if let Some((end, _)) = detail.char_indices().nth(MAX_DETAIL_CHARS) {
            detail.replace_range(end.., "…");
        }
        Self { check, subject: subject.to_string(), outcome: CheckOutcome::Ok, detail, next: None }
    }

    pub fn failed(check: CheckKind, subject: impl Display, detail: impl Display, next: impl Display) -> Self {
        let next = Some(next.to_string());
        Self { outcome: CheckOutcome::Failed, next, ..Self::passed(check, subject, detail) }
    }

    pub(super) fn with_outcome(self, outcome: CheckOutcome) -> Self {
        Self { outcome, ..self }
    }
}
