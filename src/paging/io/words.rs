//! Puts a notification into lines for people, in the same order for every destination.
//!
//! Invariant: the first line starts with the broken thing, and a text has a bounded size.

use std::collections::{BTreeMap, BTreeSet};

use quorate_explain::text::{escape_line, format_count, format_date, format_elapsed, format_time};
use quorate_paging::{Ending, Event, Member, Message, Notification, Page};
use quorate_types::UnixMillis;

/// With [`MAX_LISTED`], this keeps a message below the 28 KB that Teams accepts.
const MAX_PART_BYTES: usize = 400;
/// The number of incidents that a summary or a batch of warnings lists.
const MAX_LISTED: usize = 20;
/// The number of related problems, and of errors, that one page has.
const MAX_DETAILS: usize = 5;

/// The process that sends pages.
#[derive(Clone, Debug)]
pub struct Sender {
    /// The start of the keys of its pages. It differs between senders, so that one cannot end another's page.
    pub id: String,
    /// Its name in a sentence, such as "server r0 on ops-1, in cluster c2d4fef9".
    pub name: String,
}

/// Returns this machine's name, which tells a reader where to log in.
#[must_use]
pub fn host_name() -> Option<String> {
    Some(escape_line(rustix::system::uname().nodename().to_str().ok()?).into_owned())
}

/// A notification as plain text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text {
    pub(crate) headline: String,
    pub(crate) lines: Vec<Line>,
    pub(crate) link: Option<String>,
    pub(crate) footer: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Line {
    /// The words that start the line in bold.
    pub(crate) label: &'static str,
    pub(crate) text: String,
    /// Words of quorate's own, in which backticks mark a command.
    pub(crate) advice: String,
}

impl Text {
    /// Puts a notification into words. `omits_error_text` leaves out other programs' errors, which can hold
    /// secrets.
    #[must_use]
    pub fn new(
        notification: &Notification,
        sender: &Sender,
        omits_error_text: bool,
        now: UnixMillis,
    ) -> Self {
        let mut text = Self {
            headline: String::new(),
            lines: Vec::new(),
            link: None,
            footer: format!("Sent by quorate, {}.", sender.name),
        };
        let has_one_incident =
            |page: &Page| !page.is_summary() && page.members.len() + page.warnings.len() == 1;
        match notification {
            Notification::Page(page) => match page.members.values().next() {
                Some(Member { message, ending: None, .. }) if has_one_incident(page) => {
                    text.describe_page(page, message, omits_error_text, now);
                }
                Some(Member { message, ending: Some(ending), .. }) if has_one_incident(page) => {
                    text.describe_end(page, message, *ending);
                }
                Some(_) | None => text.describe_summary(page, omits_error_text, now),
            },
            Notification::Warnings(warnings) => text.describe_warnings(warnings, omits_error_text, now),
            Notification::Events { listed, unlisted } => text.describe_events(listed, *unlisted),
        }
        text
    }

    /// Adds a line of a bold `label`, plain `text`, and `advice` that may contain commands in backticks.
    fn push_line(&mut self, label: &'static str, text: &str, advice: &str) {
        if !text.is_empty() || !advice.is_empty() {
            self.lines.push(Line { label, text: clip(text), advice: clip(advice) });
        }
    }

    fn push_plain(&mut self, text: &str) {
        self.push_line("", text, "");
    }

    fn push_labelled(&mut self, label: &'static str, text: &str) {
        self.push_line(label, text, "");
    }

    fn push_with_advice(&mut self, text: &str, advice: &str) {
        self.push_line("", text, advice);
    }

    fn describe_page(&mut self, page: &Page, message: &Message, omits_error_text: bool, now: UnixMillis) {
        if !page.is_test() {
            self.push_labelled(
                "Needs a person now",
                &format!(": this began at {}.", describe_start(message, now)),
            );
        }
        self.describe_message(message, omits_error_text);
    }

    /// Sets the headline and the link, and adds what was observed, what quorate did, and what to do next.
    fn describe_message(&mut self, message: &Message, omits_error_text: bool) {
        self.headline = clip(&message.title);
        self.link.clone_from(&message.link);
        self.push_plain(&message.seen);
        for related in message.related.iter().take(MAX_DETAILS) {
            self.push_plain(&format!("- {related}"));
        }
        self.push_unlisted_count(message.related.len(), MAX_DETAILS);
        self.push_plain(&message.action);
        if !omits_error_text {
            for error in message.errors.iter().take(MAX_DETAILS) {
                self.push_plain(&format!("Details: {error}"));
            }
        }
        if !message.next.is_empty() {
            self.push_line("Next", ": ", &message.next);
        }
    }

    /// Describes why a page about a single incident has ended, and how long it lasted.
    fn describe_end(&mut self, page: &Page, message: &Message, ending: Ending) {
        if page.is_test() {
            "The test page from quorate has ended".clone_into(&mut self.headline);
            return;
        }
        let (state, meaning) = match ending {
            Ending::Recovered => ("recovered", "There is nothing to do."),
            Ending::Resumed => (
                "resumed, so its page has ended",
                "That does not show that it works. It pages again if it keeps failing.",
            ),
            Ending::Paused => (
                "paused, so its page has ended",
                "A person has paused it, or has stopped quorate's changes to it. It may still be broken.",
            ),
            Ending::Moved => (
                "moved to another page",
                "The first cause has gone, but it is still broken. Follow its new page.",
            ),
            Ending::Removed => (
                "removed, so its page has ended",
                "It is gone from its engine or its metrics, or quorate is no longer set to watch it. If it still exists, it may still be broken.",
            ),
            Ending::Silenced => (
                "silenced, so its page has ended",
                "It pages again if it is still broken when the silence ends. `quorate status` shows when, and why.",
            ),
        };
        self.headline = clip(&format!("{}: {state}", message.thing));
        let ended = page.ended.unwrap_or(message.since);
        let lasted = format_elapsed(ended.since(message.since));
        self.push_labelled(
            "No longer paging",
            &format!(" at {}, after {lasted}. {meaning}", format_date(ended)),
        );
        self.push_plain(&format!("The page was: {}", message.title));
    }

    /// Describes a page that incidents share: those that were broken at the first start, or those beyond the
    /// limit on new pages.
    fn describe_summary(&mut self, page: &Page, omits_error_text: bool, now: UnixMillis) {
        let mut members = Vec::from_iter(page.members.values());
        // Open incidents come first, and among them the newest.
        members.sort_by_key(|member| (member.ending.is_some(), std::cmp::Reverse(member.message.since)));
        if let Some(ended) = page.ended {
            let things = list_things(members.iter().map(|member| &member.message));
            self.headline = clip(&format!("{things}: their page has ended"));
            self.push_plain(&format!("The last of them ended at {}.", format_date(ended)));
        } else if page.is_first_start() {
            if let [only] = members[..] {
                // A single incident is described in full, so it is not listed again below.
                self.describe_page(page, &only.message, omits_error_text, now);
                members.clear();
            } else {
                self.describe_first_start(&members);
            }
        } else if let Some(Member { message: newest, .. }) = members.first() {
            // A summary of a flood describes its newest incident in full, and lists the others.
            self.describe_page(page, newest, omits_error_text, now);
            members.remove(0);
            let others = members.iter().filter(|member| member.ending.is_none()).count();
            if others > 0 {
                self.headline += &format!(" (and {})", format_count(others, "more problem"));
            }
            let why = "Three other pages came within 15 minutes, so further problems share this one.";
            self.push_with_advice(why, " `quorate status` lists them all.");
        }
        self.list_members(&members);
        self.list_warnings(page);
    }

    /// Writes the headline and the advice for several incidents that were broken at the first start.
    fn describe_first_start(&mut self, members: &[&Member]) {
        let open = members.iter().filter(|member| member.ending.is_none());
        let things = list_things(open.map(|member| &member.message));
        self.headline = clip(&format!("{things}: already broken when quorate started"));
        let advice = "`quorate status` has the cause and the next step for each.";
        self.push_line("Needs a person now", ". This page ends with the last of them. ", advice);
    }

    fn list_warnings(&mut self, page: &Page) {
        if !page.warnings.is_empty() {
            self.push_plain("These are only warnings:");
            page.warnings.iter().take(MAX_LISTED).for_each(|warning| self.push_item(warning));
            self.push_unlisted_count(page.warnings.len(), MAX_LISTED);
        }
    }

    /// Lists the incidents of a shared page: first the open ones, then those that have ended.
    fn list_members(&mut self, members: &[&Member]) {
        let open = Vec::from_iter(members.iter().filter(|member| member.ending.is_none()));
        open.iter().take(MAX_LISTED).for_each(|member| self.push_item(&member.message));
        self.push_unlisted_count(open.len(), MAX_LISTED);
        let ended =
            Vec::from_iter(members.iter().filter_map(|member| Some((&member.message, member.ending?))));
        for (message, ending) in ended.iter().take(MAX_LISTED) {
            let state = match ending {
                Ending::Recovered => "recovered",
                Ending::Resumed => "resumed",
                Ending::Paused => "paused by a person",
                Ending::Moved => "still broken, and moved to another page",
                Ending::Removed => "removed",
                Ending::Silenced => "silenced",
            };
            self.push_labelled("No longer paging", &format!(": {}, {state}", message.thing));
        }
        self.push_unlisted_count(ended.len(), MAX_LISTED);
    }

    /// Describes a single warning in full, or lists several.
    fn describe_warnings(
        &mut self,
        warnings: &BTreeMap<String, Message>,
        omits_error_text: bool,
        now: UnixMillis,
    ) {
        if warnings.len() == 1
            && let Some(message) = warnings.values().next()
        {
            self.push_labelled(
                "Warning",
                &format!(", not a page: this began at {}.", describe_start(message, now)),
            );
            return self.describe_message(message, omits_error_text);
        }
        self.headline = clip(&format!("{}: {} warnings", list_things(warnings.values()), warnings.len()));
        self.push_labelled("Warnings", ", not a page:");
        for message in warnings.values().take(MAX_LISTED) {
            self.push_item(message);
        }
        self.push_unlisted_count(warnings.len(), MAX_LISTED);
        // The next step is shown only if it is the same for all warnings.
        let steps: BTreeSet<&str> = warnings.values().map(|message| message.next.as_str()).collect();
        let common_step = if steps.len() == 1 { steps.first().copied() } else { None };
        self.push_line("Next", ": ", common_step.unwrap_or("`quorate status` gives the next step for each."));
    }

    /// Lists events, and counts the `unlisted` ones that were dropped in a burst.
    fn describe_events(&mut self, listed: &[Event], unlisted: usize) {
        for Event { title, time, text, command, .. } in listed {
            self.push_line(
                title,
                &format!(" at {}: {text} ", format_time(*time)),
                &format!("Run `{command}`"),
            );
        }
        if unlisted > 0 {
            let advice = "Run `quorate status`, `quorate history` and `quorate review`";
            self.push_with_advice(&format!("More events: {unlisted}. "), advice);
        } else if listed.is_empty() {
            // A notification without events is a probe of a chat that was failing.
            self.push_plain("quorate can post here again. Its earlier attempts failed.");
        }
    }

    fn push_item(&mut self, message: &Message) {
        let link = message.link.as_deref().unwrap_or_default();
        self.push_plain(
            format!("- {} (since {}) {link}", message.title, format_date(message.since)).trim_end(),
        );
    }

    fn push_unlisted_count(&mut self, count: usize, listed: usize) {
        if count > listed {
            self.push_plain(&format!("- and {} more", count - listed));
        }
    }

    /// Returns the lines after the headline, without markup.
    pub(crate) fn plain_lines(&self) -> Vec<String> {
        self.lines.iter().map(|line| format!("{}{}{}", line.label, line.text, line.advice)).collect()
    }
}

impl std::fmt::Display for Text {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if !self.headline.is_empty() {
            writeln!(f, "{}", self.headline)?;
        }
        for line in self.plain_lines() {
            writeln!(f, "{line}")?;
        }
        if let Some(link) = &self.link {
            writeln!(f, "{link}")?;
        }
        f.write_str(&self.footer)
    }
}

fn describe_start(message: &Message, now: UnixMillis) -> String {
    format!("{} ({} ago)", format_date(message.since), format_elapsed(now.since(message.since)))
}

/// Names the first two things, and counts the others.
fn list_things<'a>(messages: impl Iterator<Item = &'a Message>) -> String {
    let mut seen = BTreeSet::new();
    let things =
        Vec::from_iter(messages.map(|message| message.thing.as_str()).filter(|thing| seen.insert(*thing)));
    match things[..] {
        [first, second, _, ..] => format!("{first}, {second} and {} more", things.len() - 2),
        _ => things.join(" and "),
    }
}

fn clip(text: &str) -> String {
    let mut text = escape_line(text).into_owned();
    if text.len() > MAX_PART_BYTES {
        text.replace_range(text.floor_char_boundary(MAX_PART_BYTES).., "...");
    }
    text
}
