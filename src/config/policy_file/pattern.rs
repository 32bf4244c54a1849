//! Converts the `[[pattern]]` tables of a policy file. The genesis validates the result.

use serde::Deserialize;
use toml::Spanned;

use super::{
    fields::{placeholder_key, resolve_names},
    limit::LimitText,
    target::{check_agent, check_cooldown, check_owner},
    text::KeyText,
};
use quorate_documents::{
    pattern::{ObjectKind, Pattern, PoolLimits},
    policy::{ForEach, PolicyMode},
};
use quorate_runtime::config_file::{ConfigError, ConfigText, DurationText};
use quorate_types::{PublicKey, TargetId};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PatternText {
    pub(super) target: Spanned<String>,
    #[serde(default)]
    except: Vec<Spanned<String>>,
    engine: Option<String>,
    pool: Option<PoolLimitsText>,
    cooldown: Spanned<DurationText>,
    plans_per_hour: u32,
    mode: Option<PolicyMode>,
    max_members: u32,
    max_changing: u32,
    owner: Option<Spanned<String>>,
    agent: Option<Spanned<KeyText>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PoolLimitsText {
    min: LimitText,
    max: LimitText,
    max_step: LimitText,
    ceiling: u32,
}

/// A pattern whose owner and agent key may still be missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FilePattern {
    /// The pattern with a placeholder for its key, and for its owner if the file has none.
    pub(super) outline: Pattern,
    pub(super) stand_in: TargetId,
    pub(super) owner: Option<String>,
    pub(super) agent: Option<PublicKey>,
}

/// Returns the patterns, sorted by name.
pub(super) fn check_patterns(
    tables: Vec<PatternText>,
    source: ConfigText<'_>,
) -> Result<Vec<FilePattern>, ConfigError> {
    let mut patterns =
        tables.into_iter().map(|table| table.into_file_pattern(source)).collect::<Result<Vec<_>, _>>()?;
    patterns.sort_by(|one, other| one.outline.name().cmp(other.outline.name()));
    Ok(patterns)
}

impl PatternText {
    /// Validates a `[[pattern]]` table. The file may omit the owner and the agent key, so the result holds
    /// them as options, beside an `outline` of the pattern with placeholders for both.
    fn into_file_pattern(self, source: ConfigText<'_>) -> Result<FilePattern, ConfigError> {
        let objects = self.object_kind(source)?;
        let owner = check_owner(self.owner, source)?;
        let limits = |text: PoolLimitsText| PoolLimits {
            min: text.min.0,
            max: text.max.0,
            max_step: text.max_step.0,
            ceiling: text.ceiling,
        };
        let outline = Pattern {
            names: ForEach { target: self.target.into_inner(), except: resolve_names(&self.except, source)? },
            objects,
            pool: self.pool.map(limits),
            cooldown: check_cooldown(&self.cooldown, source)?,
            plans_per_hour: self.plans_per_hour,
            mode: self.mode.unwrap_or(PolicyMode::Act),
            max_members: self.max_members,
            max_changing: self.max_changing,
            owner: owner.clone().unwrap_or_else(|| "owner".to_owned()),
            agent: placeholder_key(),
        };
        Ok(FilePattern {
            stand_in: outline.stand_in_id(),
            outline,
            owner,
            agent: check_agent(self.agent, source)?,
        })
    }

    /// Returns the kind of object that the pattern covers, from the first two segments of its `target`, such
    /// as `airflow/dag`. The key `engine` overrides the first segment.
    fn object_kind(&self, source: ConfigText<'_>) -> Result<ObjectKind, ConfigError> {
        let mut segments = self.target.get_ref().split('/');
        let first = segments.next();
        let engine = self.engine.as_deref().or(first);
        let segment = segments.next();
        let mut kinds = ObjectKind::ALL.iter().copied();
        kinds.find(|kind| Some(kind.engine()) == engine && Some(kind.segment()) == segment).ok_or_else(|| {
            let starts = ObjectKind::ALL.iter().map(|kind| format!("{}/{}/", kind.engine(), kind.segment()));
            let why = format!(
                "a pattern's `target` must start with one of {}; to use another first segment, name the `engine`",
                Vec::from_iter(starts).join(", ")
            );
            source.error(self.target.span(), why)
        })
    }
}
