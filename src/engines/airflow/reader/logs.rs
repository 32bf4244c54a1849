//! Finds the last error line in a task's log: structured entries in Airflow 3, and plain text in Airflow 2.
//!
//! Invariant: the task's own exception is preferred, because later errors come from callbacks or only report the failure.

use serde::{Deserialize, de::IgnoredAny};

const TRACEBACK_START: &str = "Traceback (most recent call last):";
/// The message with which Airflow logs the exception that ended a task.
const TASK_FAILURE: &str = "Task failed with exception";

#[derive(Debug, Deserialize)]
pub(super) struct StructuredLog {
    content: Vec<LogEntry>,
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum LogEntry {
    Structured {
        event: String,
        level: Option<String>,
        /// The exception that was raised, followed by its causes.
        error_detail: Option<Vec<Exception>>,
    },
    /// A line of a log from before Airflow 3, or from a handler that has no structure.
    Text(String),
    Other(IgnoredAny),
}

#[derive(Debug, Deserialize)]
struct Exception {
    exc_type: String,
    exc_value: String,
}

impl StructuredLog {
    /// Returns the best description of the failure: the task's own exception, or else the last exception, or
    /// else the last error message. Later errors often come from callbacks.
    pub(super) fn last_error(&self) -> Option<String> {
        let mut task_exception = None;
        let mut last_exception = None;
        let mut last_error = None;
        let mut text = String::new();
        for entry in &self.content {
            let line = match entry {
                LogEntry::Structured { event, level, error_detail } => {
                    let raised = error_detail.as_ref().and_then(|chain| chain.first());
                    if raised.is_some() {
                        last_exception = raised;
                    }
                    if event == TASK_FAILURE {
                        task_exception = raised;
                    }
                    if matches!(level.as_deref(), Some("error" | "critical")) {
                        last_error = Some(event.as_str());
                    }
                    event
                }
                LogEntry::Text(line) => line,
                LogEntry::Other(_) => continue,
            };
            text.extend([line, "\n"]);
        }
        match task_exception.or(last_exception) {
            Some(Exception { exc_type, exc_value }) if exc_value.is_empty() => Some(exc_type.clone()),
            Some(Exception { exc_type, exc_value }) => Some(format!("{exc_type}: {exc_value}")),
            // Without a structured exception, search the log's text for an error line.
            None => last_error_line(&text).or(last_error).map(str::to_owned),
        }
    }
}

/// Like [`StructuredLog::last_error`], for a log in plain text.
pub(super) fn last_error_line(log: &str) -> Option<&str> {
    // The next entry starts with its time in brackets.
    let own_entry = log.rsplit_once(TASK_FAILURE).and_then(|(_, rest)| rest.split("\n[").next());
    let exception = own_entry.and_then(last_exception).or_else(|| last_exception(log));
    exception.or_else(|| {
        let (_, message) = log.lines().rev().find_map(|line| line.split_once(" ERROR - "))?;
        Some(message)
    })
}

/// Returns the line that names the exception of the last Python traceback in `text`.
pub(super) fn last_exception(text: &str) -> Option<&str> {
    let (_, traceback) = text.rsplit_once(TRACEBACK_START)?;
    // The frames are indented, and the exception is not.
    traceback.lines().find(|line| !line.is_empty() && !line.starts_with(char::is_whitespace))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{StructuredLog, last_error_line};

    #[test]
    fn the_exception_is_preferred_to_the_lines_that_follow_it() {
        let text = "[t] {a.py:1} ERROR - Task failed with exception\nTraceback (most recent call last):\n  \
                    File \"dag.py\", line 3\n    load()\nKeyError: 'id'\n[t] {b.py:2} ERROR - Error in callback\n\
                    Traceback (most recent call last):\n  File \"dag.py\", line 9\nOSError: chat is down\n";
        assert_eq!(last_error_line(text), Some("KeyError: 'id'"));
        assert_eq!(
            last_error_line("[t] {a.py:1} ERROR - Received SIGTERM\n[t] INFO - done"),
            Some("Received SIGTERM")
        );
        assert_eq!(last_error_line("[t] INFO - done"), None);

        let exception = json!({"event": "Task failed with exception", "level": "error", "error_detail": [{"exc_type": "KeyError", "exc_value": "'id'"}]});
        let callback = json!({"event": "Failed to run task callback", "error_detail": [{"exc_type": "OSError", "exc_value": ""}]});
        let killed = json!({"event": "Task killed", "level": "critical"});
        for (content, expected) in [
            (json!([exception, callback, killed, 7]), Some("KeyError: 'id'")),
            (json!([killed, {"event": "done", "level": "info"}]), Some("Task killed")),
            (json!(Vec::from_iter(text.lines())), Some("KeyError: 'id'")),
            (json!([]), None),
        ] {
            let log: StructuredLog =
                serde_json::from_value(json!({ "content": content })).expect("it is a log");
            assert_eq!(log.last_error().as_deref(), expected);
        }
    }
}
