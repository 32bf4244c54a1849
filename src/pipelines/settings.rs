//! What a team needs from a pipeline, which its records do not show. Settings come from tags and from a file.
//!
//! Invariant: a tag that starts with `quorate:` either takes effect or is reported.

use serde::{Deserialize, Serialize};

use quorate_types::{InvalidDuration, Millis, matches_wildcards, parse_duration_within};

const TAG_PREFIX: &str = "quorate:";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Pages this long after the oldest owed run was due, instead of at the page limit.
    pub deadline: Option<Millis>,
    /// Also pages after this long without a success.
    pub every: Option<Millis>,
    pub ignore: bool,
    pub min_allowance: Millis,
    /// The shortest time from the allowance to the page limit.
    pub min_period: Millis,
}

/// The texts by which people know a pipeline, and by which settings select it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Labels {
    pub name: String,
    pub owners: Vec<String>,
    pub tags: Vec<String>,
}

/// Settings for the pipelines that match all of the given patterns, in which `*` matches any text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Override {
    pub name: Option<String>,
    pub tag: Option<String>,
    pub owner: Option<String>,
    pub deadline: Option<Millis>,
    pub every: Option<Millis>,
    pub ignore: Option<bool>,
    pub min_allowance: Option<Millis>,
    pub min_period: Option<Millis>,
}

/// A tag that was meant as a setting, and has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTag {
    #[error(
        "the tag {0} has no effect: the settings are deadline, every, ignore, min_allowance and min_period"
    )]
    UnknownSetting(String),
    #[error("the tag {0} has no effect: {1}")]
    Duration(String, InvalidDuration),
    #[error("the tag {0} has no effect: expected quorate:ignore, or the value true or false")]
    Switch(String),
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            deadline: None,
            every: None,
            ignore: false,
            min_allowance: Millis::from_secs(10 * 60),
            min_period: Millis::from_secs(15 * 60),
        }
    }
}

impl Settings {
    /// The shortest duration that a setting can have.
    pub const MIN_DURATION: Millis = Millis::from_secs(1);

    /// Returns a pipeline's settings, from the overrides that match it, in order, and then from its tags.
    /// Also returns the tags that are invalid.
    #[must_use]
    pub fn for_pipeline(labels: &Labels, overrides: &[Override]) -> (Self, Vec<InvalidTag>) {
        let mut settings = Self::default();
        for matching in overrides.iter().filter(|candidate| candidate.matches(labels)) {
            settings = Self {
                deadline: matching.deadline.or(settings.deadline),
                every: matching.every.or(settings.every),
                ignore: matching.ignore.unwrap_or(settings.ignore),
                min_allowance: matching.min_allowance.unwrap_or(settings.min_allowance),
                min_period: matching.min_period.unwrap_or(settings.min_period),
            };
        }
        let mut invalid = Vec::new();
        for tag in &labels.tags {
            if let Err(error) = settings.apply_tag(tag) {
                invalid.push(error);
            }
        }
        (settings, invalid)
    }

    /// Applies a tag such as `quorate:deadline=2h`. A tag without the `quorate:` prefix is ignored.
    fn apply_tag(&mut self, tag: &str) -> Result<(), InvalidTag> {
        let lowercase = tag.trim().to_lowercase();
        let Some(setting) = lowercase.strip_prefix(TAG_PREFIX) else { return Ok(()) };
        let (key, value) = setting.split_once('=').unwrap_or((setting, ""));
        let duration = || {
            parse_duration_within(value, Self::MIN_DURATION..=Millis::MAX)
                .map_err(|error| InvalidTag::Duration(tag.to_owned(), error))
        };
        match (key.trim(), value.trim()) {
            ("deadline", _) => self.deadline = Some(duration()?),
            ("every", _) => self.every = Some(duration()?),
            ("min_allowance", _) => self.min_allowance = duration()?,
            ("min_period", _) => self.min_period = duration()?,
            ("ignore", "" | "true") => self.ignore = true,
            ("ignore", "false") => self.ignore = false,
            ("ignore", _) => return Err(InvalidTag::Switch(tag.to_owned())),
            _ => return Err(InvalidTag::UnknownSetting(tag.to_owned())),
        }
        Ok(())
    }
}

impl Override {
    #[must_use]
    pub fn matches(&self, labels: &Labels) -> bool {
        let any_matches = |pattern: &Option<String>, texts: &[String]| {
            pattern.as_ref().is_none_or(|pattern| texts.iter().any(|text| matches_wildcards(pattern, text)))
        };
        any_matches(&self.name, std::slice::from_ref(&labels.name))
            && any_matches(&self.tag, &labels.tags)
            && any_matches(&self.owner, &labels.owners)
    }
}

#[cfg(test)]
mod tests {
    use super::{Labels, Millis, Override, Settings};

    fn labels(tags: &[&str]) -> Labels {
        let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
        Labels { name: "etl_orders".to_owned(), owners: vec!["data".to_owned(), "sre".to_owned()], tags }
    }

    const fn hours(count: u64) -> Option<Millis> {
        Some(Millis::from_secs(count * 3_600))
    }

    #[test]
    fn a_later_table_overrides_an_earlier_one_and_a_tag_overrides_both() {
        let text = |text: &str| Some(text.to_owned());
        let overrides = [
            Override { deadline: hours(1), every: hours(1), ignore: Some(true), ..Override::default() },
            Override { name: text("etl_*"), owner: text("sre"), every: hours(2), ..Override::default() },
            Override { name: text("etl_*"), tag: text("gold"), every: hours(3), ..Override::default() },
        ];
        let tags = labels(&["silver", "Quorate: deadline = 4h", "quorate:ignore=false"]);
        let expected = Settings { deadline: hours(4), every: hours(2), ..Settings::default() };
        assert_eq!(Settings::for_pipeline(&tags, &overrides), (expected, Vec::new()));
    }

    #[test]
    fn a_mistyped_tag_is_reported_and_changes_nothing() {
        for tag in
            ["quorate:dedline=2h", "quorate:deadline=2", "quorate:every=0", "quorate:ignore=no", "quorate:"]
        {
            let (settings, invalid) = Settings::for_pipeline(&labels(&[tag]), &[]);
            assert_eq!(settings, Settings::default());
            assert!(matches!(&invalid[..], [error] if error.to_string().contains(tag)), "{tag}");
        }
    }
}
