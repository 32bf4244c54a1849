//! The settings of a replica file that decide when and where people are notified.
//!
//! They affect no decision, so each party may choose its own.

use quorate_explain::problems::DEFAULT_PAGE_AFTER;
use quorate_pager::{PageLinks, PagerSettings};
use quorate_types::{InvalidDuration, Millis, parse_duration_within};

/// When a problem pages, and where its page goes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OnCallSettings {
    /// How long a symptom may go unanswered, or an acting policy may be blind, before it pages.
    pub page_after: Millis,
    /// Whether chat also receives the plans that policies in shadow mode would have made.
    pub webhook_shadow_plans: bool,
    pub delivery: PagerSettings,
    pub links: PageLinks,
}

impl Default for OnCallSettings {
    fn default() -> Self {
        Self {
            page_after: DEFAULT_PAGE_AFTER,
            webhook_shadow_plans: false,
            delivery: PagerSettings::default(),
            links: PageLinks::default(),
        }
    }
}

impl OnCallSettings {
    /// Parses a value of `page_after`.
    pub fn parse_page_after(text: &str) -> Result<Millis, InvalidDuration> {
        parse_duration_within(text, Millis::from_secs(1)..=Millis::from_secs(86_400))
    }

    /// Returns the replica file keys whose values differ in `other`.
    #[must_use]
    pub fn changed_keys(&self, other: &Self) -> Vec<&'static str> {
        let differs = [
            ("page_after", self.page_after != other.page_after),
            ("webhook_shadow_plans", self.webhook_shadow_plans != other.webhook_shadow_plans),
            ("page_links", self.links != other.links),
        ];
        let own = differs.into_iter().filter_map(|(key, differs)| differs.then_some(key));
        own.chain(self.delivery.changed_keys(&other.delivery)).collect()
    }
}
