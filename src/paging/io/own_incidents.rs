//! The pages that delivery raises by itself: a destination that keeps failing, a sender that hangs or exits, and a test.
//!
//! Invariant: they need nothing from the sender, which may be the thing that is broken.

use crate::words::Sender;
use quorate_paging::{Audience, Failure, Incident, Labels, Message, Urgency};
use quorate_types::UnixMillis;

const KEY_PREFIX: &str = "delivery/";

pub(crate) fn is_own(key: &str) -> bool {
    key.starts_with(KEY_PREFIX)
}

/// Returns the page that notifies the other destinations that delivery to `name` keeps failing.
#[must_use]
pub fn failing_destination(name: &str, failure: &Failure) -> Incident {
    let thing = format!("Delivery of pages to {name}");
    let message = Message {
        title: format!("{thing} keeps failing"),
        thing,
        since: failure.since,
        seen: format!("People who rely on {name} are not being notified. The last error was: {}", failure.error),
        action: "quorate keeps trying, so those pages will arrive late.".to_owned(),
        next: "Run `quorate status` to see what is being missed. Then check that service, and its URL or key in \
               quorate's configuration. `quorate test-page` tries it."
            .to_owned(),
        ..Message::default()
    };
    page(&format!("destination/{name}"), Audience::AllExcept(name.to_owned()), message)
}

/// Returns the page for a sender whose last check finished at `since`, and which is still running.
#[must_use]
pub fn hung_sender(sender: &Sender, since: UnixMillis) -> Incident {
    let thing = format!("quorate itself ({})", sender.name);
    let message = Message {
        title: format!("{thing} has stopped checking for problems"),
        thing,
        since,
        seen: "Its process runs, but has not finished a check for two minutes.".to_owned(),
        action: "Until this ends, it cannot page you for a broken pipeline.".to_owned(),
        next: "Check that machine's disk and the process's log. Then restart the process.".to_owned(),
        ..Message::default()
    };
    page("hung", Audience::Routed, message)
}

/// Returns the page for a sender that is exiting with `error`.
#[must_use]
pub fn failed_sender(sender: &Sender, error: String, now: UnixMillis) -> Incident {
    let thing = format!("quorate itself ({})", sender.name);
    let message = Message {
        title: format!("{thing} has exited with an error"),
        thing,
        since: now,
        action: "Until it runs again, it cannot page you for a broken pipeline. Your pipelines keep running."
            .to_owned(),
        next: "Read the end of its log, fix the cause, and start it again.".to_owned(),
        errors: vec![error],
        ..Message::default()
    };
    page("exited", Audience::Routed, message)
}

/// Returns the warning that the state file cannot be written. It is no page, because delivery still works.
#[must_use]
pub fn unsaved_state(sender: &Sender, error: String, since: UnixMillis) -> Incident {
    let thing = format!("quorate itself ({})", sender.name);
    let message = Message {
        title: format!("{thing} cannot save its open pages"),
        thing,
        since,
        seen: "Pages still arrive, but a restart would repeat them, leave them open or lose silences."
            .to_owned(),
        next: "Check the free space and the permissions of its directory.".to_owned(),
        errors: vec![error],
        ..Message::default()
    };
    Incident { urgency: Urgency::Warning, ..page("unsaved", Audience::Routed, message) }
}

#[must_use]
pub fn test(now: UnixMillis) -> Incident {
    let message = Message {
        thing: "Test page".to_owned(),
        title: "Test page from quorate: nothing is broken".to_owned(),
        since: now,
        seen: "Someone is checking that pages arrive here.".to_owned(),
        action: "This page ends by itself in two minutes. There is nothing to do.".to_owned(),
        ..Message::default()
    };
    page(&format!("test/{}", now.as_millis()), Audience::Test, message)
}

fn page(key: &str, audience: Audience, message: Message) -> Incident {
    Incident {
        key: format!("{KEY_PREFIX}{key}"),
        urgency: Urgency::Page,
        audience,
        subjects: vec![Labels::named("quorate")],
        message,
        is_confirmed: true,
    }
}
