//! Asks every replica the same question, for answers that are unsigned and therefore compared.
//!
//! It needs no quorum, because people ask most during an outage.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

use crate::{
    ClientError, NoAnswer, ReplicaClient, ReplicaClientError, Round,
    access::{ClusterAccess, Connection},
    files::read_root,
};
use quorate_explain::text::{escape_line, escape_lines};
use quorate_runtime::{causes::error_chain, http::client::HttpClient};

/// The size limit of one page. The largest is a page of requests that change thousands of targets.
const MAX_PAGE_BYTES: usize = 64 * 1024 * 1024;

/// The time limit for all pages from one replica.
const TIMEOUT: Duration = Duration::from_secs(300);

/// How long to wait for the last f replicas, so that a slow or faulty one cannot hold up the answer.
const STRAGGLER_WAIT: Duration = Duration::from_secs(3);

/// The answers of the replicas that gave one.
#[derive(Debug)]
pub struct Answers<T> {
    pub by_url: Vec<(String, T)>,
    pub asked: usize,
    /// The number of equal answers that include an honest one.
    pub needed: usize,
}

impl ClusterAccess {
    /// Connects to all replicas, and works out how many equal answers include an honest one (f + 1).
    pub async fn connect_to_all(&self) -> Result<Replicas, ClientError> {
        let Connection { client, urls, roots, .. } = self.connect().await?;
        let urls: BTreeSet<&str> = urls.iter().map(|url| url.trim_end_matches('/')).collect();
        let needed = match (roots, &self.root) {
            (Some(roots), _) => roots.newest_root().committee().size().weak_quorum(),
            (None, Some(path)) => read_root(path)?.committee().size().weak_quorum(),
            // Without a root, assume that the URLs are the whole committee. For n replicas, f + 1 is n / 3,
            // rounded up.
            (None, None) => urls.len().div_ceil(3),
        };
        let urls = urls.into_iter().map(str::to_owned).collect();
        Ok(Replicas { client, urls, needed, straggler_wait: STRAGGLER_WAIT, timeout: TIMEOUT })
    }
}

/// The replicas that a question goes to.
#[derive(Clone, Debug)]
pub struct Replicas {
    pub client: HttpClient,
    pub urls: BTreeSet<String>,
    /// The number of equal answers that include an honest one.
    pub needed: usize,
    pub straggler_wait: Duration,
    pub timeout: Duration,
}

impl Replicas {
    /// Runs `ask` for every replica at once. Returns the results that arrived in time, sorted by URL.
    pub async fn gather<T, F>(&self, ask: impl Fn(ReplicaClient) -> F) -> Vec<(String, Result<T, NoAnswer>)>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, NoAnswer>> + Send + 'static,
    {
        let mut round =
            Round::ask(self.urls.iter().map(|url| ask(ReplicaClient::new(self.client.clone(), url))));
        round.end_by(Instant::now() + self.timeout);
        // This returns how much longer to wait for the missing replicas, or `None` for no limit but the
        // deadline. The wait is short once at most f are missing and some answer is usable.
        let patience = |round: &Round<Result<T, NoAnswer>>| {
            let missing = self.urls.len() - round.answers().count();
            let are_at_most_f_missing = missing < self.needed; // `needed` is f + 1.
            (are_at_most_f_missing && round.answers().any(Result::is_ok)).then_some(self.straggler_wait)
        };
        let results = self.urls.iter().cloned().zip(round.gather(patience).await);
        results.filter_map(|(url, result)| Some((url, result?))).collect()
    }

    /// Runs `ask` for every replica at once, and returns the successful answers.
    ///
    /// Fails if there are none. It also fails if the answers are outvoted: f + 1 replicas report "not found",
    /// and the fewer that do answer return nothing, according to `is_empty`.
    pub async fn ask_all<T, F>(
        &self,
        ask: impl Fn(ReplicaClient) -> F,
        is_empty: impl Fn(&T) -> bool,
    ) -> Result<Answers<T>, ClientError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, NoAnswer>> + Send + 'static,
    {
        let mut by_url = Vec::new();
        let mut not_found = Vec::new();
        let mut other_errors = Vec::new();
        for (url, result) in self.gather(ask).await {
            match result {
                Ok(answer) => by_url.push((url, answer)),
                Err(error) if error.is_definite => not_found.push(error),
                Err(error) => other_errors.push(error),
            }
        }

        let needed = self.needed;
        let has_only_few_empty_answers =
            || by_url.len() < needed && by_url.iter().all(|(_, answer)| is_empty(answer));
        let is_outvoted = not_found.len() >= needed && has_only_few_empty_answers();
        if by_url.is_empty() || is_outvoted {
            // "Not found" is more useful than other errors, such as a refused connection.
            return Err(match not_found.into_iter().chain(other_errors).next() {
                Some(error) => ClientError::NoAnswer(error),
                None => ClientError::NoAnswerInTime,
            });
        }
        Ok(Answers { by_url, asked: self.urls.len(), needed })
    }
}

/// Fetches one page. Its texts are escaped, so that a replica cannot forge lines of output.
pub async fn fetch_page<T: DeserializeOwned>(
    replica: &ReplicaClient,
    path: &str,
    query: &[(&str, Option<String>)],
) -> Result<T, NoAnswer> {
    fetch_page_up_to(replica, &with_query(path, query), MAX_PAGE_BYTES).await
}

/// Fetches a JSON response of at most `bytes` bytes, and parses it with the control characters in its strings
/// escaped. `path` includes the query.
pub async fn fetch_page_up_to<T: DeserializeOwned>(
    replica: &ReplicaClient,
    path: &str,
    bytes: usize,
) -> Result<T, NoAnswer> {
    let body = replica.get(path, bytes).await.map_err(|error| describe_failure(replica, &error))?;
    let parsed = serde_json::from_slice(&body).and_then(|mut value| {
        escape_strings(&mut value);
        serde_json::from_value(value)
    });
    parsed
        .map_err(|error| NoAnswer::new(format_args!("{}: the response is malformed: {error}", replica.url())))
}

/// Fetches a response without parsing or escaping it. Query parameters without a value are left out.
pub async fn fetch_raw_page(
    replica: &ReplicaClient,
    path: &str,
    query: &[(&str, Option<String>)],
) -> Result<Vec<u8>, NoAnswer> {
    replica
        .get(&with_query(path, query), MAX_PAGE_BYTES)
        .await
        .map_err(|error| describe_failure(replica, &error))
}

/// Appends the query parameters that have a value to a path or URL.
pub fn with_query(path: &str, query: &[(&str, Option<String>)]) -> String {
    let pairs = query.iter().filter_map(|(key, value)| {
        Some(format!("{key}={}", utf8_percent_encode(value.as_ref()?, NON_ALPHANUMERIC)))
    });
    format!("{path}?{}", Vec::from_iter(pairs).join("&"))
}

/// Converts a failed request into a message. The error is marked as definite if the replica does not have the
/// requested item.
fn describe_failure(replica: &ReplicaClient, error: &ReplicaClientError) -> NoAnswer {
    let ReplicaClientError::Status { status, body, .. } = error else {
        return NoAnswer::new(error_chain(error));
    };
    let reported: Value = serde_json::from_str(body).unwrap_or_default();
    match (status.as_u16(), reported["error"].as_str()) {
        // A 404 with an error message comes from a known route, and one without from an unknown route.
        (404, Some(message)) => NoAnswer { is_definite: true, ..NoAnswer::new(message) },
        (_, Some(message)) => NoAnswer::new(format_args!("{}: {message}", replica.url())),
        (404, None) => {
            NoAnswer::new(format_args!("{} lacks this route; it may run an earlier release", replica.url()))
        }
        (_, None) => NoAnswer::new(error),
    }
}

/// Escapes the control characters in all strings of a response. Only a diff may have several lines, and signed
/// documents stay as they are.
pub(crate) fn escape_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = escape_line(text).into_owned(),
        Value::Array(items) => items.iter_mut().for_each(escape_strings),
        Value::Object(fields) => {
            for (key, field) in fields {
                match (key.as_str(), &mut *field) {
                    ("documents", _) => {}
                    ("diff", Value::String(text)) => *text = escape_lines(text).into_owned(),
                    _ => escape_strings(field),
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
