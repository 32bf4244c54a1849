//! The request bodies of Slack, Teams, PagerDuty's Events API v2 and Alertmanager's API v2.
//!
//! Invariant: text from outside cannot become a mention, code or a link with another label.

use serde_json::{Value, json};

use crate::{
    settings::{Receiver, Service},
    words::{Line, Sender, Text},
};
use quorate_paging::{Notification, Page};
use quorate_types::{Digest, Millis, UnixMillis, Utc};

/// How long Alertmanager keeps a page that is not sent again. It is long, so that a sender's death is no recovery.
const ALERT_LIFETIME: Millis = Millis::from_secs(86_400);
/// PagerDuty's limit on a key.
const MAX_KEY_BYTES: usize = 255;

/// Builds the JSON body of a request, in the format of the receiver's service.
pub(crate) fn body(
    receiver: &Receiver,
    notification: &Notification,
    text: &Text,
    sender: &Sender,
    now: UnixMillis,
) -> Value {
    match (receiver.service, notification) {
        (Service::PagerDuty, Notification::Page(page)) => pagerduty(receiver, page, text, sender),
        (Service::Alertmanager, Notification::Page(page)) => alertmanager(page, text, sender, now),
        (Service::Teams, _) => teams(text),
        // Only Slack gets here, because PagerDuty and Alertmanager are sent nothing but pages.
        (Service::Slack | Service::PagerDuty | Service::Alertmanager, _) => slack(text),
    }
}

/// Builds a Slack message. Only quorate's own advice and footer may contain code spans.
fn slack(text: &Text) -> Value {
    let bold =
        |text: &str| if text.is_empty() { String::new() } else { format!("*{}*", escape_outside_text(text)) };
    let line = |line: &Line| {
        format!("{}{}{}", bold(line.label), escape_outside_text(&line.text), escape_markup(&line.advice))
    };
    let mut lines = vec![bold(&text.headline)];
    lines.extend(text.lines.iter().map(line));
    lines.extend(text.link.as_deref().map(|link| link.replace('&', "&amp;")));
    lines.push(escape_markup(&text.footer));
    json!({ "text": lines.join("\n").trim_start() })
}

/// Builds an Adaptive Card. Unlike a text block, a text run does not interpret Markdown.
fn teams(text: &Text) -> Value {
    // Builds one paragraph from pairs of a text and its font weight, or `None` if all texts are empty.
    let block = |runs: &[(&str, &str)]| {
        let runs = runs.iter().filter(|(text, _)| !text.is_empty());
        let runs = Vec::from_iter(
            runs.map(|(text, weight)| json!({"type": "TextRun", "text": text, "weight": weight})),
        );
        (!runs.is_empty()).then(|| json!({"type": "RichTextBlock", "inlines": runs}))
    };
    let line =
        |line: &Line| block(&[(line.label, "Bolder"), (&format!("{}{}", line.text, line.advice), "Default")]);
    let mut body = Vec::from_iter(block(&[(&text.headline, "Bolder")]));
    body.extend(text.lines.iter().filter_map(line));
    body.extend(block(&[(&text.footer, "Lighter")]));
    let actions = Vec::from_iter(
        text.link.iter().map(|url| json!({"type": "Action.OpenUrl", "title": "Open", "url": url})),
    );
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": body,
        "actions": actions,
    });
    json!({"type": "message", "attachments": [{"contentType": "application/vnd.microsoft.card.adaptive", "content": card}]})
}

/// Builds the event that triggers or updates a page, or resolves it once it has ended.
fn pagerduty(receiver: &Receiver, page: &Page, text: &Text, sender: &Sender) -> Value {
    let key = full_key(page, sender);
    if page.ended.is_some() {
        return json!({"routing_key": receiver.routing_key, "event_action": "resolve", "dedup_key": key});
    }
    json!({
        "routing_key": receiver.routing_key,
        "event_action": "trigger",
        "dedup_key": key,
        "client": "quorate",
        "links": Vec::from_iter(text.link.iter().map(|link| json!({"href": link, "text": "Open"}))),
        "payload": {
            "summary": text.headline,
            "source": sender.name,
            "severity": "critical",
            "custom_details": {"description": text.plain_lines().join("\n")},
        },
    })
}

/// Builds the alert for a page. Alertmanager identifies an alert by its labels, so they hold only values that
/// never change.
fn alertmanager(page: &Page, text: &Text, sender: &Sender, now: UnixMillis) -> Value {
    let mut alert = json!({
        "labels": {"alertname": "QuoratePage", "severity": "page", "sender": sender.id, "page": page.key},
        "annotations": {"summary": text.headline, "description": text.plain_lines().join("\n")},
        "startsAt": Utc(page.opened).to_rfc_3339(),
        "endsAt": Utc(page.ended.unwrap_or(now.plus(ALERT_LIFETIME))).to_rfc_3339(),
    });
    if let Some(link) = &text.link {
        alert["generatorURL"] = json!(link);
    }
    json!([alert])
}

/// Returns a page's key for PagerDuty. One that is too long ends in a digest, so that it stays unique.
fn full_key(page: &Page, sender: &Sender) -> String {
    let mut key = format!("{}/{}", sender.id, page.key);
    if key.len() > MAX_KEY_BYTES {
        let digest = Digest::of(key.as_bytes()).to_string();
        key.replace_range(key.floor_char_boundary(MAX_KEY_BYTES - digest.len()).., &digest);
    }
    key
}

fn escape_outside_text(text: &str) -> String {
    escape_markup(&text.replace('`', "'"))
}

/// Escapes links and mentions, and keeps code spans. A zero-width space breaks up `](` and `@name`.
fn escape_markup(text: &str) -> String {
    let text =
        text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace("](", "]\u{200b}(");
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        // An `@` inside a word is no mention, so a name such as `failing@etl` stays intact for copying.
        let starts_a_word = !escaped.ends_with(|last: char| last.is_ascii_alphanumeric());
        escaped.push(character);
        if character == '@' && starts_a_word {
            escaped.push('\u{200b}');
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_cannot_mention_people_or_add_links() {
        let escaped = super::escape_outside_text("<!channel> @all [a](http://b) `c` & failing@etl/a");
        assert_eq!(escaped, "&lt;!channel&gt; @\u{200b}all [a]\u{200b}(http://b) 'c' &amp; failing@etl/a");
    }
}
