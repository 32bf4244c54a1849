//! The confirmation page, and the signing that follows it.
//!
//! The form carries a digest of what the page showed and of the requests that it offered. Signing builds the page again
//! from what the replicas confirm now. Invariant: if that digest differs, nothing is signed.

mod offers;

use axum::{
    Form,
    extract::{
        Query,
        rejection::{FormRejection, QueryRejection},
    },
    http::StatusCode,
    response::Response,
};
use maud::{Html, html};
use serde::Deserialize;
use std::{sync::Arc, time::Duration};
use tokio::task::JoinHandle;

use self::offers::{Offer, Subject};
use super::{
    context::{Context, Page},
    pages::parameters,
    parts::{notice, prose},
};
use crate::ConsoleError;
use quorate_client::{
    ClientError, Diagnosis as _, ErrorKind, OperatorSession, ProgressLevel,
    operator::{RequestCommittedEvent, parse_hold_duration, stop_request},
};
use quorate_html::Tone;
use quorate_knowledge::{
    operator_request::{OperatorAction, StopMode},
    proposal::check_reason,
};
use quorate_types::{Digest, InvalidDuration};

/// The time limit for a signed request to be committed, and for the whole answer. The server ends a request after 20 s.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(12);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(18);
const UNKNOWN_OUTCOME: &str = "Do not rely on this request. It needs a quorum of replicas, and may or may not be committed \
    later. Check the committee and the history before you try again.";
const MAX_RESULT_LINES: usize = 12;

/// The form fields that the operator submitted on a confirmation page.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Confirmation {
    shown: Option<Digest>,
    choice: String,
    reason: String,
    lasts: String,
    revoke: bool,
}

pub(super) async fn show(context: Context, subject: Result<Query<Subject>, QueryRejection>) -> Response {
    let build = async {
        let offer =
            Offer::build(&context, &parameters(subject)?).await.map_err(|error| cannot_show(&error))?;
        Ok(form(&context, &offer, &Confirmation::default(), &html! {}))
    };
    respond(&context, build.await)
}

/// Handles a submitted confirmation form. After a timeout, it returns a page which explains that the request
/// may still be committed.
pub(super) async fn sign(
    mut context: Context,
    subject: Result<Query<Subject>, QueryRejection>,
    entered: Result<Form<Confirmation>, FormRejection>,
) -> Response {
    let outcome_unknown = |_| {
        Err(Box::new(Page::error(
            StatusCode::GATEWAY_TIMEOUT,
            "The outcome is not known yet",
            UNKNOWN_OUTCOME,
        )))
    };
    let signing = async {
        context.link = context.console.source.link_for_signing().await;
        check_and_sign(&context, subject, entered).await
    };
    let page = tokio::time::timeout(ANSWER_TIMEOUT, signing).await;
    respond(&context, page.unwrap_or_else(outcome_unknown))
}

/// Renders a page that belongs to no section. It is never refreshed, so it cannot change while the operator
/// reads it.
fn respond(context: &Context, page: Result<Page, Box<Page>>) -> Response {
    context.respond("", Ok(Page { is_live: false, ..page.unwrap_or_else(|page| *page) }))
}

fn cannot_show(error: &ConsoleError) -> Box<Page> {
    let status =
        if error.kind() == ErrorKind::Refused { StatusCode::GONE } else { StatusCode::SERVICE_UNAVAILABLE };
    Box::new(Page::error(status, "Nothing was signed", &error.describe()))
}

/// Signs and submits the request whose button the operator pressed, and returns the result page. An offer is
/// what a confirmation page shows: a description and its buttons. It is built again here, and nothing is
/// signed if it has changed since the page was shown. The error is the page to show instead.
async fn check_and_sign(
    context: &Context,
    subject: Result<Query<Subject>, QueryRejection>,
    entered: Result<Form<Confirmation>, FormRejection>,
) -> Result<Page, Box<Page>> {
    let refuse = |status, message: &str| Box::new(Page::error(status, "Nothing was signed", message));
    let signer = match &context.link.signer {
        Some(signer) if context.operator().is_some() => signer.clone(),
        Some(_) | None => return Err(refuse(StatusCode::FORBIDDEN, "This console is read-only.")),
    };
    let Form(entered) = entered.map_err(|error| refuse(StatusCode::BAD_REQUEST, &error.body_text()))?;
    let offer = Offer::build(context, &parameters(subject)?).await.map_err(|error| cannot_show(&error))?;

    let show_form_again = |status, message: &str| {
        Box::new(Page { status, ..form(context, &offer, &entered, &notice(Tone::Warning, &prose(message))) })
    };
    // The form carries the digest of the offer that the operator saw.
    let choice = match offer.choices.iter().find(|choice| choice.label == entered.choice) {
        Some(choice) if entered.shown == Some(offer.digest(context)) => choice,
        Some(_) | None => {
            let message = "Nothing was signed, because this has changed since it was shown. Read it again.";
            return Err(show_form_again(StatusCode::CONFLICT, message));
        }
    };
    let request = with_stop_details(choice.request.clone(), &entered)
        .map_err(|why| show_form_again(StatusCode::BAD_REQUEST, &format!("Nothing was signed: {why}")))?;

    let session = OperatorSession::new(context.link.cluster(SIGNING_TIMEOUT), signer);
    let submitted = submit_in_background(context, session, request);

    let result = submitted.await.map_err(|error| unconfirmed_page(&error.to_string()))?;
    let event = result.map_err(|error| failure_page(&error))?;
    context.console.source.record_action();
    Ok(result_page(&offer, choice.done, &event))
}

/// Submits the request in its own task, so that it completes and is reported on the terminal even if the
/// browser disconnects.
fn submit_in_background(
    context: &Context,
    session: OperatorSession,
    request: OperatorAction,
) -> JoinHandle<Result<RequestCommittedEvent, ClientError>> {
    let console = Arc::clone(&context.console);
    tokio::spawn(async move {
        let result = session.submit(request).await;
        match &result {
            Ok(event) => (console.on_commit)(event),
            Err(error) => {
                let warning = format!("a request from the console failed: {}", error.describe());
                console.progress.report(ProgressLevel::Warning, warning);
            }
        }
        result
    })
}

/// Returns the page for a request that was submitted and failed.
fn failure_page(error: &ClientError) -> Box<Page> {
    if error.kind() == ErrorKind::Refused {
        Box::new(Page::error(StatusCode::FORBIDDEN, "The request was refused", &error.describe()))
    } else if matches!(error, ClientError::NotStopped(..)) {
        Box::new(Page::error(StatusCode::BAD_GATEWAY, "Not stopped", &error.describe()))
    } else {
        unconfirmed_page(&error.describe())
    }
}

/// Returns the page for a request whose outcome is unknown, and which may still be committed.
fn unconfirmed_page(why: &str) -> Box<Page> {
    Box::new(Page::error(
        StatusCode::BAD_GATEWAY,
        "The request is not confirmed",
        &format!("{UNKNOWN_OUTCOME}\n\n{why}"),
    ))
}

#[derive(Debug, thiserror::Error)]
enum InvalidInput {
    #[error("{0}")]
    Reason(String),
    #[error(transparent)]
    Duration(#[from] InvalidDuration),
}

/// Adds what the operator entered to a stop. Other requests have no input.
fn with_stop_details(
    request: OperatorAction,
    entered: &Confirmation,
) -> Result<OperatorAction, InvalidInput> {
    let OperatorAction::Stop { targets, .. } = request else { return Ok(request) };
    let mode = if entered.revoke { StopMode::Revoked } else { StopMode::Hold };
    let reason = match entered.reason.trim() {
        "" => None,
        text => {
            check_reason(text).map_err(InvalidInput::Reason)?;
            Some(text.to_owned())
        }
    };
    let lasts = match entered.lasts.trim() {
        "" => None,
        text => Some(parse_hold_duration(text)?),
    };
    Ok(stop_request(targets, mode, reason, lasts))
}

/// Builds the confirmation page, with what the operator has already `entered`, and a `problem` with the last
/// attempt.
fn form(context: &Context, offer: &Offer, entered: &Confirmation, problem: &Html) -> Page {
    let is_stop = offer.choices.iter().any(|choice| matches!(choice.request, OperatorAction::Stop { .. }));
    // A stop's reason and end need rules 3. They are offered unless the cluster is known to have older rules.
    let has_old_rules =
        context.loaded().is_ok_and(|loaded| loaded.genesis.rules < quorate_documents::rules::Rules::Three);
    let content = html! { div.narrow {
        h1 { (offer.title) }
        (context.quorum_warning())
        (problem)
        (offer.content)
        form.card method="post" {
            input type="hidden" name="shown" value=(offer.digest(context));
            @match context.operator() {
                Some(me) if !offer.choices.is_empty() => { "You sign as " strong { (me.name) } " for " (me.owner) "." },
                Some(_) => "There is nothing here for you to sign.",
                None => (prose("This console is read-only. To sign, start it with an operator's `--operator-key` and without `--read-only`.")),
            }
            @if is_stop && !has_old_rules {
                label { "Reason (optional)" input type="text" name="reason" value=(entered.reason) autofocus; }
                label { "End the stop after (optional, such as 30m or 2h)" input type="text" name="lasts" value=(entered.lasts); }
            }
            @if is_stop {
                label { input type="checkbox" name="revoke" value="true" checked[entered.revoke]; " Also revoke the newest plan" }
            }
            div.actions {
                @for choice in &offer.choices { button.(choice.tone.class()) name="choice" value=(choice.label) { (choice.label) } }
                a.button href=(offer.back) { @if offer.choices.is_empty() { "Back" } @else { "Cancel" } }
            }
        }
    } };
    Page::new(&offer.title, content)
}

/// Builds the page that confirms a committed request, with a caveat if it did less than the operator asked
/// for.
fn result_page(offer: &Offer, title: &str, event: &RequestCommittedEvent) -> Page {
    let caveat = if event.lacks_stop_details {
        Some(
            "The reason and the end were not recorded, because that needs rules 3. The stop lasts until it is lifted.",
        )
    } else {
        event.is_undone_stop().then_some("A target was resumed again in the meantime.")
    };
    let text = event.to_string();
    let omitted_lines = text.lines().count().saturating_sub(MAX_RESULT_LINES);
    let content = html! { div.narrow {
        h1.health.good { (title) }
        @if let Some(caveat) = caveat { (notice(Tone::Warning, &prose(caveat))) }
        section.card {
            ul.list { @for line in text.lines().take(MAX_RESULT_LINES) { li { (prose(line.trim())) } } }
            @if omitted_lines > 0 { p.muted { "and " (omitted_lines) " more targets" } }
        }
        a.button href=(offer.back) autofocus { "Continue" }
    } };
    Page::new(title, content)
}
