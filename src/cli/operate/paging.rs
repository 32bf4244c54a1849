//! `quorate silence` and `quorate test-page`: control the delivery of pages.
//!
//! Each replica and each watcher delivers its own pages, so each is asked by itself. Invariant: every replica gets its own line.

use std::fmt;

use anyhow::anyhow;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    ExitCode, Failure,
    common::{
        connection::ClusterFlags,
        text::parse_reason,
        watcher::{WatcherClient, WatcherFlag},
    },
    output::CliOutput,
};
use quorate_api::{
    paging::{
        SilenceRequest, SilenceResponse, TestPageRequest, TestPageResponse, TestPageResult,
        check_paging_scope,
    },
    routes,
};
use quorate_client::{
    access::Connection,
    paging::{PagingRefusal, post_to_all},
};
use quorate_explain::text::{escape_line, format_date};
use quorate_runtime::http::client::HttpClient;
use quorate_types::{InvalidDuration, Millis, UnixMillis, parse_duration_within};

const SILENCE_EXAMPLES: &str = "\
Examples:
  quorate silence etl --for 2h --reason \"the warehouse is being migrated\"
  quorate silence 'sales_*' --for 30m --reason deploy
  quorate silence --all --for 1h --reason \"Airflow upgrade\"
  quorate silence etl --end

NAME is a name in the engine, or that of a target, a policy, a source or a replica. In it, * stands for any text.

Open pages end as silenced, and whatever is still wrong when the silence ends pages again. quorate keeps acting; \
`quorate stop` prevents that. Prometheus alerts are not silenced. Each replica stores its own silences, and one that \
belongs to another party is skipped.

Exit codes: 0 each of your replicas has stored the change, 3 only some have, 1 none has, 4 all belong to other parties, \
or your key may not stop every target.";

const TEST_PAGE_EXAMPLES: &str = "\
Examples:
  quorate test-page

This is a real page, which wakes the person on call. It ignores routes and silences, and ends by itself after two \
minutes. A replica that belongs to another party is skipped.

Exit codes: 0 every destination has accepted it, 3 only some have, 1 none has, 4 all replicas belong to other \
parties, or your key may not stop every target.";

/// Hold back pages and warnings during maintenance
#[derive(Debug, clap::Args)]
#[command(after_help = SILENCE_EXAMPLES)]
pub(crate) struct SilenceArgs {
    /// What to silence
    #[arg(required_unless_present = "all")]
    name: Option<String>,
    /// Silence everything, including the pages about quorate itself
    #[arg(long, conflicts_with = "name")]
    all: bool,
    /// How long the silence lasts, such as 2h; at most 30d
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_silence_duration, required_unless_present = "end")]
    lasts: Option<Millis>,
    /// Why; `quorate status` shows it
    #[arg(long, value_name = "TEXT", value_parser = parse_reason, required_unless_present = "end")]
    reason: Option<String>,
    /// End this silence now
    #[arg(long, conflicts_with_all = ["lasts", "reason"])]
    end: bool,
    #[command(flatten)]
    senders: SenderFlags,
}

/// Send a test page to every destination
#[derive(Debug, clap::Args)]
#[command(after_help = TEST_PAGE_EXAMPLES)]
pub(crate) struct TestPageArgs {
    #[command(flatten)]
    senders: SenderFlags,
}

/// The flags that say whose pages a command is about.
#[derive(Debug, clap::Args)]
struct SenderFlags {
    #[command(flatten)]
    watcher: WatcherFlag,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// The result for one replica, or for one of its destinations.
#[derive(Default, Serialize)]
struct ResultLine {
    url: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    destination: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    until_ms: Option<UnixMillis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// Whether the replica is not expected to do this, so that its error does not count.
    skipped: bool,
    #[serde(skip)]
    done: String,
}

impl fmt::Display for ResultLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = match &self.destination {
            Some(name) => format!("{name} (from {})", self.url),
            None => self.url.clone(),
        };
        let line = match &self.error {
            Some(error) if self.skipped => format!("skipped  {place}: {error}"),
            Some(error) => format!("FAILED   {place}: {error}"),
            None => format!("ok       {place}: {}", self.done),
        };
        f.write_str(&escape_line(&line))
    }
}

fn parse_silence_duration(text: &str) -> Result<Millis, InvalidDuration> {
    parse_duration_within(text, Millis::from_secs(1)..=quorate_pager::MAX_SILENCE)
}

/// Starts or ends a silence on every replica and watcher.
pub(crate) async fn silence(arguments: SilenceArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let subject = arguments.name.clone().unwrap_or_else(|| "everything".to_owned());
    // `--all` has no name and matches everything. `--end` has no duration, and zero ends the silence.
    let request = SilenceRequest {
        name: arguments.name.unwrap_or_else(|| "*".to_owned()),
        duration_ms: arguments.lasts.unwrap_or(Millis::ZERO),
        reason: arguments.reason.unwrap_or_default(),
    };
    let lines = ask(&arguments.senders, routes::SILENCES, &request, |SilenceResponse { until_ms }| {
        let done = if arguments.end {
            format!("the silence of {subject} has ended")
        } else {
            format!("{subject} is silenced until {}", format_date(until_ms))
        };
        vec![ResultLine { until_ms: Some(until_ms), done, ..ResultLine::default() }]
    });
    report(&lines.await?, output, "the change was not confirmed")
}

/// Asks the replicas or the watcher to send a test page, and prints the result for each destination.
pub(crate) async fn test_page(arguments: TestPageArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let lines = ask(
        &arguments.senders,
        routes::TEST_PAGE,
        &TestPageRequest {},
        |TestPageResponse { destinations }| {
            if destinations.is_empty() {
                let error = "it has no destination; add a [[destination]] to its configuration file (docs/watch.md#add-a-destination)";
                return vec![ResultLine {
                    error: Some(error.to_owned()),
                    skipped: true,
                    ..ResultLine::default()
                }];
            }
            let line = |TestPageResult { destination, error }| ResultLine {
                destination: Some(destination),
                error,
                done: "accepted; check that it reaches a person".to_owned(),
                ..ResultLine::default()
            };
            destinations.into_iter().map(line).collect()
        },
    );
    report(&lines.await?, output, "the test page has not reached any destination")
}

/// The output lines for the responses of all servers (replicas and watchers) that were asked.
struct Answers {
    lines: Vec<ResultLine>,
    /// Whether every server denied this operator access, as a replica of another party does.
    are_all_forbidden: bool,
}

/// Posts `request` to a standalone watcher, or else to the team's watcher and all replicas. A test page goes
/// to the replicas only if no watcher accepted it. Returns the output lines, which `describe` builds for each
/// successful response.
async fn ask<T: DeserializeOwned + Send + 'static>(
    senders: &SenderFlags,
    path: &str,
    request: &impl Serialize,
    describe: impl Fn(T) -> Vec<ResultLine>,
) -> Result<Answers, Failure> {
    if let Some(watcher) = senders.watcher.connect(&senders.cluster).await? {
        let responses = post_to_each(&watcher.client, &[watcher.url], path, request).await;
        let tolerates_unknown_name = false;
        return Ok(Answers::new(responses, tolerates_unknown_name, describe));
    }

    let teams_watcher = WatcherClient::of_team(&senders.cluster.access).transpose();
    let Connection { client, urls, roots, signer } = senders.cluster.to_access().connect().await?;
    let mut responses = Vec::new();
    if let Ok(Some(watcher)) = &teams_watcher {
        // A watcher has no list of keys, so it cannot check the scope as a replica does.
        if let (Some(roots), Some(signer)) = (&roots, &signer) {
            let scope = roots.newest_root().operators().scope_of(signer.public().id());
            check_paging_scope(scope).map_err(Failure::refusal_error)?;
        }
        responses = post_to_each(&watcher.client, std::slice::from_ref(&watcher.url), path, request).await;
    }
    let has_asked_watcher = !responses.is_empty();
    // The watcher has all the replica's destinations, and one test page is enough.
    let has_sent_test_page =
        path == routes::TEST_PAGE && responses.iter().any(|(_, response)| response.is_ok());
    if !has_sent_test_page {
        responses.extend(post_to_each(&client, &urls, path, request).await);
    }

    // A pipeline's name is unknown to the replica, and a policy's to the watcher. If both were asked and one
    // accepted, the other's rejection of the name is not an error.
    let tolerates_unknown_name = has_asked_watcher && responses.iter().any(|(_, response)| response.is_ok());
    let mut answers = Answers::new(responses, tolerates_unknown_name, describe);
    if let Err(failure) = teams_watcher {
        // The watcher has never started or is unusable. The replica pages about that, so it was still asked.
        let error = Some(failure.to_string());
        answers.lines.insert(0, ResultLine { url: "the watcher".to_owned(), error, ..ResultLine::default() });
    }
    Ok(answers)
}

/// Posts `request` to all `urls` at once, and returns each URL with its response.
async fn post_to_each<T: DeserializeOwned + Send + 'static>(
    client: &HttpClient,
    urls: &[String],
    path: &str,
    request: &impl Serialize,
) -> Vec<(String, Result<T, PagingRefusal>)> {
    let responses = post_to_all(client, urls, path, request).await;
    urls.iter().cloned().zip(responses).collect()
}

impl Answers {
    /// Builds the lines for each URL's response. `describe` builds those for a successful one.
    ///
    /// A server that denies access (`Forbidden`) counts as skipped, not as failed, because it may belong to
    /// another party. With `tolerates_unknown_name`, so does one that rejects the request as invalid, as it
    /// does if it has no pipeline, policy or other object with the name to silence.
    fn new<T>(
        responses: Vec<(String, Result<T, PagingRefusal>)>,
        tolerates_unknown_name: bool,
        describe: impl Fn(T) -> Vec<ResultLine>,
    ) -> Self {
        let are_all_forbidden =
            responses.iter().all(|(_, response)| matches!(response, Err(PagingRefusal::Forbidden(_))));
        let mut lines = Vec::new();
        for (url, response) in responses {
            let described = match response {
                Ok(response) => describe(response),
                Err(refusal) => vec![refusal_line(&refusal, tolerates_unknown_name)],
            };
            lines.extend(described.into_iter().map(|line| ResultLine { url: url.clone(), ..line }));
        }
        Self { lines, are_all_forbidden }
    }
}

/// Returns the line for a refusal. It is marked as skipped if the refusal does not count as an error.
fn refusal_line(refusal: &PagingRefusal, tolerates_unknown_name: bool) -> ResultLine {
    let is_forbidden = matches!(refusal, PagingRefusal::Forbidden(_));
    let is_for_another_sender = tolerates_unknown_name && matches!(refusal, PagingRefusal::Invalid(_));
    let skipped = is_forbidden || is_for_another_sender;
    ResultLine { error: Some(refusal.to_string()), skipped, ..ResultLine::default() }
}

/// Prints the lines. The result is done if all that were not skipped succeeded, and degraded if only some
/// did. If none did, it is an error with the message `failure`: a refusal if every server denied access.
fn report(answers: &Answers, output: CliOutput, failure: &'static str) -> Result<ExitCode, Failure> {
    answers.lines.iter().try_for_each(|line| output.event(line))?;
    // A skipped line has an error too. It is no success, but does not degrade the success of others.
    let has_success = answers.lines.iter().any(|line| line.error.is_none());
    let has_failure = answers.lines.iter().any(|line| line.error.is_some() && !line.skipped);
    if answers.are_all_forbidden {
        Err(Failure::refusal_error(anyhow!(failure)))
    } else if !has_success {
        Err(Failure::operation_error(anyhow!(failure)))
    } else if has_failure {
        Ok(ExitCode::Degraded)
    } else {
        Ok(ExitCode::Done)
    }
}
