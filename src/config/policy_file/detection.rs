//! Validates the detectors in a policy's `when`: `unusual`, `burns`, `reaches` and `stalls_while`. They learn
//! from the policy's own series.
//!
//! Invariant: a condition has at most one detector, and then no threshold keys.

use std::ops::Range;
use toml::Spanned;

use super::{
    fields::check_series,
    text::{BurnsText, ReachesText, WhenText},
};
use quorate_documents::policy::{Condition, DetectorSpec, Indicator, SeriesAggregation, Statistic};
use quorate_runtime::config_file::{ConfigError, ConfigText};
use quorate_types::{Millis, Quantity, Sensitivity};

/// Applies the given sensitivity to a detector. Normal sensitivity is the default and leaves the detector
/// unchanged. Fails if a sensitivity is given for a detector that has none.
fn apply_sensitivity(
    detector: DetectorSpec,
    sensitivity: Option<Spanned<Sensitivity>>,
    source: ConfigText<'_>,
) -> Result<DetectorSpec, ConfigError> {
    let Some(sensitivity) = sensitivity else { return Ok(detector) };
    let message = "`sensitivity` applies only to `auto`, `novelty` and `outlier`; this detector has a fixed sensitivity";
    // Check this even for normal sensitivity, so that the key is rejected on any detector that ignores it.
    let tuned = detector
        .with_sensitivity(*sensitivity.get_ref())
        .ok_or_else(|| source.error(sensitivity.span(), message))?;
    Ok(if *sensitivity.get_ref() == Sensitivity::Normal { detector } else { tuned })
}

impl WhenText {
    /// Takes the detector out of the condition and validates it. Returns `None` if there is no detector.
    /// `whole` is the location of the condition.
    pub(super) fn take_detector_condition(
        &mut self,
        whole: Range<usize>,
        source: ConfigText<'_>,
    ) -> Result<Option<Condition>, ConfigError> {
        let Some(detector) = self.take_detector(whole, source)? else { return Ok(None) };
        let span = detector.span();
        let detection = detector.into_inner();
        if self.has_non_detector_condition() {
            let message = "a detector learns its own thresholds, so it can only be combined with `for`";
            return Err(source.error(span, message));
        }
        if let Some(hold) = &self.hold
            && detection.fires_on_single_value()
        {
            let message =
                "this `unusual` detector triggers on a single value and has no duration; remove `for`";
            return Err(source.error(hold.span(), message));
        }
        let hold = self.hold.as_ref().map_or(Millis::ZERO, |hold| hold.get_ref().0);
        Ok(Some(Condition::Detection { detection: Box::new(detection), hold }))
    }

    /// Takes the keys of all detectors out of the condition, and returns the only detector that they describe, if any.
    /// `whole` is the location of the condition.
    fn take_detector(
        &mut self,
        whole: Range<usize>,
        source: ConfigText<'_>,
    ) -> Result<Option<Spanned<DetectorSpec>>, ConfigError> {
        let second_input = |series, statistic| {
            Ok(Indicator {
                selector: check_series(series, source)?,
                statistic,
                combine: SeriesAggregation::Sum,
            })
        };
        let unusual = self.unusual.take();
        let burns = self.burns.take();
        let reaches = self.reaches.take();
        let stalls = self.stalls_while.take();
        let sensitivity = self.sensitivity.take();
        if unusual.is_none()
            && let Some(sensitivity) = &sensitivity
        {
            return Err(source.error(sensitivity.span(), "`sensitivity` can only be used with `unusual`"));
        }
        let (span, detection) = match (unusual, burns, reaches, stalls) {
            (None, None, None, None) => return Ok(None),
            (Some(unusual), None, None, None) => {
                let span = unusual.span();
                (span, apply_sensitivity(unusual.into_inner(), sensitivity, source)?)
            }
            (None, Some(burns), None, None) => {
                let span = burns.span();
                let BurnsText { objective, of } = burns.into_inner();
                let success_rate = objective.get_ref().0;
                if success_rate <= Quantity::ZERO || success_rate >= Quantity::ONE {
                    let message = "`objective` is the target success rate and must be above 0 and below 1";
                    return Err(source.error(objective.span(), message));
                }
                (
                    span,
                    DetectorSpec::BurnRate {
                        objective: success_rate,
                        of: second_input(of, Statistic::Increase)?,
                    },
                )
            }
            (None, None, Some(reaches), None) => {
                let span = reaches.span();
                let ReachesText { limit, within } = reaches.into_inner();
                (span, DetectorSpec::Limit { limit: limit.0, within: within.0 })
            }
            (None, None, None, Some(backlog)) => {
                let span = backlog.span();
                (span, DetectorSpec::Stall { backlog: second_input(backlog.into_inner(), Statistic::Last)? })
            }
            (Some(_), _, _, _) | (_, Some(_), _, _) | (_, _, Some(_), _) => {
                return Err(source.error(whole, "a condition can have only one detector"));
            }
        };
        Ok(Some(Spanned::new(span, detection)))
    }
}
