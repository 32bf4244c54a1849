//! What an epoch's root says of the parameters (rule FOLD-N9): replicas build their parts from these, so they hold for a whole epoch.
//!
//! All others change within an epoch, by an operator's `TimesChange`.

use serde::{Deserialize, Serialize};

use crate::genesis::{Genesis, Parameters};
use quorate_types::Millis;

/// The parameters that only a root changes; as before where absent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EpochParameters {
    /// How long windows are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<Millis>,
    /// The most series that one report may carry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub series_limit: Option<u32>,
    /// After how many heights the replicas certify their state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_interval: Option<u64>,
}

impl EpochParameters {
    /// Those in force.
    #[must_use]
    pub const fn of(parameters: &Parameters) -> Self {
        let Parameters { window, series_limit, checkpoint_interval, .. } = *parameters;
        Self {
            window: Some(window),
            series_limit: Some(series_limit),
            checkpoint_interval: Some(checkpoint_interval),
        }
    }

    /// Whether all is as before.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// These, and where they say nothing the earlier ones.
    #[must_use]
    pub fn or(self, earlier: Self) -> Self {
        Self {
            window: self.window.or(earlier.window),
            series_limit: self.series_limit.or(earlier.series_limit),
            checkpoint_interval: self.checkpoint_interval.or(earlier.checkpoint_interval),
        }
    }
}

impl Genesis {
    /// What an epoch with these parameters goes by. Windows of another length come with the usual times for them.
    #[must_use]
    pub fn with(self, epoch: EpochParameters) -> Self {
        let before = self.parameters;
        let times = match epoch.window {
            Some(window) if window != before.window => Parameters::default_times(self.rules, window),
            _ => before,
        };
        let parameters = Parameters {
            series_limit: epoch.series_limit.unwrap_or(before.series_limit),
            checkpoint_interval: epoch.checkpoint_interval.unwrap_or(before.checkpoint_interval),
            changing_milli: before.changing_milli,
            ..times
        };
        Self { parameters, ..self }
    }
}
