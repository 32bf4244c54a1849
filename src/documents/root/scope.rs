//! The limits that a root puts on an operator (since rules version 3).

use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};
use strum::{IntoStaticStr, VariantArray};

use crate::policy::matches_glob;
use quorate_types::TargetId;

/// The maximum number of target patterns per operator. Each is matched against every target of a request.
const MAX_PATTERNS: usize = 16;

const MAX_PATTERN_BYTES: usize = 128;

/// A kind of operator request that a scope can allow.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr, VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum RequestKind {
    /// Stop targets, end holds, and disable proposers.
    Stop,
    Resume,
    /// Approve plans and proposals.
    Approve,
    /// Reject plans and proposals.
    Reject,
    /// Bind and unbind agent keys.
    Agents,
    /// Sign a change of the policy file, or withdraw the signature. This affects the whole cluster.
    Policies,
    /// Vote on motions about replicas, including drills. This affects the whole cluster.
    Conduct,
    /// Propose changes to targets.
    Propose,
}

impl RequestKind {
    pub const ALL: &[Self] = Self::VARIANTS;

    /// Returns the name used in roots, drafts and flags.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// What an operator may request. The default allows everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperatorScope {
    /// The patterns of the allowed targets, in which `*` matches any text. `None` allows all targets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub targets: Option<BTreeSet<String>>,
    /// The allowed kinds of request. `None` allows all kinds, except those that affect the whole cluster if
    /// `targets` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<BTreeSet<RequestKind>>,
}

/// The reason why a list of target patterns is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TargetPatternsError {
    #[error("it must have 1 to {MAX_PATTERNS} target patterns")]
    Count,
    #[error("{0:?} is not a target name or a pattern such as \"airflow/*\"")]
    Pattern(String),
}

impl OperatorScope {
    /// The scope that allows everything.
    pub const UNLIMITED: Self = Self { targets: None, requests: None };

    /// Returns whether the scope allows everything.
    #[must_use]
    pub const fn is_unlimited(&self) -> bool {
        self.targets.is_none() && self.requests.is_none()
    }

    #[must_use]
    pub fn allows(&self, kind: RequestKind) -> bool {
        match &self.requests {
            Some(kinds) => kinds.contains(&kind),
            None => self.targets.is_none() || !matches!(kind, RequestKind::Policies | RequestKind::Conduct),
        }
    }

    #[must_use]
    pub fn covers(&self, target: &TargetId) -> bool {
        self.targets
            .as_ref()
            .is_none_or(|patterns| patterns.iter().any(|pattern| matches_glob(pattern, target)))
    }

    /// Returns whether the scope could cover a member of the pattern.
    #[doc(hidden)]
    #[must_use]
    pub fn overlaps(&self, pattern: &str) -> bool {
        self.targets
            .as_ref()
            .is_none_or(|globs| globs.iter().any(|glob| crate::pattern::may_overlap(pattern, glob)))
    }

    /// Validates the target patterns.
    ///
    /// # Errors
    /// Returns a message if there are no patterns or too many, or one could never match a target.
    pub fn check(&self) -> Result<(), String> {
        let Some(patterns) = &self.targets else { return Ok(()) };
        if !(1..=MAX_PATTERNS).contains(&patterns.len()) {
            return Err(format!(
                "its scope must have 1 to {MAX_PATTERNS} target patterns, or omit `targets`"
            ));
        }
        Self::check_patterns(patterns).map_err(|error| error.to_string())
    }

    /// Checks the number of target patterns, and that each would be a valid ID with a letter for each `*`.
    pub(crate) fn check_patterns(patterns: &BTreeSet<String>) -> Result<(), TargetPatternsError> {
        if !(1..=MAX_PATTERNS).contains(&patterns.len()) {
            return Err(TargetPatternsError::Count);
        }
        for pattern in patterns {
            let is_valid =
                pattern.len() <= MAX_PATTERN_BYTES && TargetId::new(pattern.replace('*', "x")).is_ok();
            if !is_valid {
                return Err(TargetPatternsError::Pattern(pattern.clone()));
            }
        }
        Ok(())
    }
}

impl fmt::Display for OperatorScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds: Vec<&str> =
            RequestKind::ALL.iter().filter(|kind| self.allows(**kind)).map(|kind| kind.as_str()).collect();
        match kinds.len() {
            0 => return f.write_str("read only"),
            count if count == RequestKind::ALL.len() => f.write_str("all requests")?,
            _ => f.write_str(&kinds.join(", "))?,
        }
        let Some(patterns) = &self.targets else { return Ok(()) };
        let patterns: Vec<&str> = patterns.iter().map(String::as_str).collect();
        write!(f, " on {}", patterns.join(", "))
    }
}
