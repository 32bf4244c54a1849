//! Validates `[[target]]` tables. Invariant: the fields of a [`FileTarget`] are valid in a genesis.

use std::ops::Range;
use toml::Spanned;

use super::{
    fields::{check_series, exactly_one, parse_true_flag},
    limit::LimitText,
    text::{ChoiceText, KeyText, NumericTargetToml, SeriesText, SwitchState, TargetTableText, TasksText},
};
use quorate_documents::{
    genesis::{
        MAX_PLANS_PER_HOUR, MAX_TARGET_STATE_SERIES, PLAN_HISTORY_RETENTION, check_labels,
        check_target_limits,
    },
    policy::{PolicyMode, Selector, Target, TargetKind, TargetLabels},
};
use quorate_runtime::config_file::{ConfigError, ConfigText, DurationText};
use quorate_types::{Millis, PublicKey, TargetId};

/// The maximum length of an owner's name. It equals the limit for other names in documents.
const MAX_OWNER_NAME_BYTES: usize = 128;

/// A validated target whose owner and agent key may still be missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FileTarget {
    pub(super) id: TargetId,
    pub(super) kind: TargetKind,
    pub(super) cooldown: Millis,
    pub(super) plans_per_hour: u32,
    pub(super) owner: Option<String>,
    pub(super) agent: Option<PublicKey>,
    pub(super) seen: Vec<Selector>,
    pub(super) labels: TargetLabels,
    pub(super) mode: PolicyMode,
    /// The index of the `[[target]]` table that defines the target.
    pub(super) table: usize,
    /// The location in the file of the row that defines the target, if its `[[target]]` table lists several
    /// targets under `each`.
    pub(super) row: Option<Range<usize>>,
}

impl FileTarget {
    pub(super) fn to_target(&self, owner: String, agent: PublicKey) -> Target {
        let Self { id, kind, cooldown, plans_per_hour, seen, labels, mode, .. } = self.clone();
        Target { id, kind, cooldown, plans_per_hour, owner, agent, seen, labels, mode }
    }
}

/// Validates the settings of a numeric target. It is a `number` target if the settings have a `unit`, and a
/// `pool` otherwise.
fn check_numeric_target(
    text: &Spanned<NumericTargetToml>,
    source: ConfigText<'_>,
) -> Result<TargetKind, ConfigError> {
    let NumericTargetToml { unit, initial, min, max, max_step } = text.get_ref();
    let initial = initial.ok_or_else(|| source.error(text.span(), "missing field `initial`"))?;
    let limit = |key: &str, limit: &LimitText| {
        let wrong = || {
            source.error(
                text.span(),
                format!("the formula for `{key}` does not evaluate to a number from 0 to 4294967295"),
            )
        };
        limit.0.evaluate(initial).ok_or_else(wrong)
    };
    let min = limit("min", min)?;
    let max = limit("max", max)?;
    let max_step = limit("max_step", max_step)?;
    Ok(match unit.clone() {
        Some(unit) => TargetKind::Number { unit, initial, min, max, max_step },
        None => TargetKind::Pool { initial, min, max, max_step },
    })
}

impl TargetTableText {
    /// Returns the target's kind after validating its limits. The table must specify exactly one kind.
    pub(super) fn check_target_kind(&self, source: ConfigText<'_>) -> Result<TargetKind, ConfigError> {
        let pool = self.pool.as_ref().map(|pool| match pool.get_ref().unit {
            None => Ok((check_numeric_target(pool, source)?, pool.span())),
            Some(_) => Err(source.error(
                pool.span(),
                "a pool counts slots and has no `unit`; remove `unit`, or declare the target with \
                     `number` instead of `pool`",
            )),
        });
        let switch = self.switch.as_ref().map(|switch| {
            let initially_paused = match switch.initially {
                SwitchState::Running => false,
                SwitchState::Paused => true,
            };
            (TargetKind::Switch { initially_paused }, self.id.span())
        });
        let tasks = self.tasks.as_ref().map(|tasks| {
            let TasksText { most, within: DurationText(within) } = *tasks.get_ref();
            (TargetKind::Tasks { most, within }, tasks.span())
        });
        let number = self.number.as_ref().map(|number| match number.get_ref().unit {
            Some(_) => Ok((check_numeric_target(number, source)?, number.span())),
            None => Err(source.error(number.span(), "missing field `unit`")),
        });
        let pool = pool.transpose()?;
        let number = number.transpose()?;
        let choice = self.choice.as_ref().map(|choice| {
            let ChoiceText { initial, values } = choice.get_ref().clone();
            (TargetKind::Choice { initial, values }, choice.span())
        });
        let notice = parse_true_flag(self.notice.as_ref(), TargetKind::Notice, source)?;

        let Some((kind, span)) = exactly_one([pool, switch, tasks, number, choice, notice]) else {
            let message = "a target needs exactly one of `pool`, `switch`, `tasks`, `number`, `choice` or `notice = \
                 true`";
            return Err(source.error(self.id.span(), message));
        };
        check_target_limits(&kind).map_err(|why| source.error(span, why))?;
        Ok(kind)
    }

    /// Validates a table that defines one target. `table` is its index among the file's `[[target]]` tables.
    pub(super) fn into_file_target(
        self,
        table: usize,
        source: ConfigText<'_>,
    ) -> Result<FileTarget, ConfigError> {
        let id = TargetId::new(self.id.get_ref())
            .map_err(|error| source.error(self.id.span(), error.to_string()))?;
        check_labels(&self.labels).map_err(|why| source.error(self.id.span(), why))?;
        let kind = self.check_target_kind(source)?;
        let agent = check_agent(self.agent, source)?;
        if !(1..=MAX_PLANS_PER_HOUR).contains(self.plans_per_hour.get_ref()) {
            let message = "plans_per_hour must be 1 to 3600; to never plan for a target, remove it";
            return Err(source.error(self.plans_per_hour.span(), message));
        }
        Ok(FileTarget {
            id,
            labels: self.labels,
            mode: self.mode.unwrap_or(PolicyMode::Act),
            table,
            row: None,
            seen: check_seen_selectors(self.seen, &kind, source)?,
            kind,
            cooldown: check_cooldown(&self.cooldown, source)?,
            plans_per_hour: self.plans_per_hour.into_inner(),
            owner: check_owner(self.owner, source)?,
            agent,
        })
    }
}

pub(super) fn check_agent(
    key: Option<Spanned<KeyText>>,
    source: ConfigText<'_>,
) -> Result<Option<PublicKey>, ConfigError> {
    let Some(key) = key else { return Ok(None) };
    let parsed = PublicKey::from_bytes(key.get_ref().0.as_bytes());
    parsed.map(Some).map_err(|error| source.error(key.span(), format!("agent: {error}")))
}

/// Checks the length of the key `owner`, if it is given. Whether such an owner exists depends on the root,
/// which is not available here.
pub(super) fn check_owner(
    owner: Option<Spanned<String>>,
    source: ConfigText<'_>,
) -> Result<Option<String>, ConfigError> {
    let Some(owner) = owner else { return Ok(None) };
    if !(1..=MAX_OWNER_NAME_BYTES).contains(&owner.get_ref().len()) {
        let message = "`owner` must be the name of one of the root's owners, with 1 to 128 bytes";
        return Err(source.error(owner.span(), message));
    }
    Ok(Some(owner.into_inner()))
}

/// Validates the key `seen`, which lists the series that report the target's actual size or value.
fn check_seen_selectors(
    seen: Option<Spanned<Vec<SeriesText>>>,
    kind: &TargetKind,
    source: ConfigText<'_>,
) -> Result<Vec<Selector>, ConfigError> {
    let Some(seen) = seen else { return Ok(Vec::new()) };
    if !matches!(kind, TargetKind::Pool { .. } | TargetKind::Number { .. }) {
        return Err(source.error(seen.span(), "`seen` applies only to pools and numbers"));
    }
    if !(1..=MAX_TARGET_STATE_SERIES).contains(&seen.get_ref().len()) {
        let message = "`seen` must list 1 to 8 series whose sum is the pool's slots or the number's value";
        return Err(source.error(seen.span(), message));
    }
    seen.into_inner().into_iter().map(|series| check_series(series, source)).collect()
}

/// Validates that a cooldown is no longer than the plan history.
pub(super) fn check_cooldown(
    cooldown: &Spanned<DurationText>,
    source: ConfigText<'_>,
) -> Result<Millis, ConfigError> {
    let duration = cooldown.get_ref().0;
    if duration > PLAN_HISTORY_RETENTION {
        return Err(source.error(
            cooldown.span(),
            "a cooldown must be at most 1h, because the plan history covers only that long",
        ));
    }
    Ok(duration)
}
