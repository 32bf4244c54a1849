//! The settings of a replica file that decide when and where people are notified.
//!
//! They affect no decision, so each party may choose its own.

use quorate_explain::problems::DEFAULT_PAGE_AFTER;
use quorate_types::{InvalidDuration, Millis, parse_duration_within};

/// When a problem pages, and what the chat webhook receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OnCallSettings {
    /// How long a symptom may go unanswered, or an acting policy may be blind, before it pages.
    pub page_after: Millis,
    /// Whether the webhook also receives the plans that policies in shadow mode would have made.
    pub webhook_shadow_plans: bool,
}

impl Default for OnCallSettings {
    fn default() -> Self {
        Self { page_after: DEFAULT_PAGE_AFTER, webhook_shadow_plans: false }
    }
}

impl OnCallSettings {
    /// Parses a value of `page_after`.
    pub fn parse_page_after(text: &str) -> Result<Millis, InvalidDuration> {
        parse_duration_within(text, Millis::from_secs(1)..=Millis::from_secs(86_400))
    }
}
