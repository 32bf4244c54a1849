//! Converts one `[[policy]]` table into a policy. `condition` validates its `when`, and `action` its `then`.

use std::ops::Range;

use toml::Spanned;

use super::{
    action::{KnownTargets, check_then_clause},
    expression::ParsedCondition,
    fields::{check_policy_name, resolve_names},
    scaling,
    text::{ForEachText, PolicyText},
};
use crate::resolve_target_name;
use quorate_documents::{
    genesis::{Parameters, check_capacity, check_detection, check_event_count_period, check_fallback},
    policy::{ForEach, Policy},
};
use quorate_runtime::config_file::{ConfigError, ConfigText};

impl PolicyText {
    /// Validates the policy and returns it with the file offset of each step of its expression. `table_span`
    /// is the location of the policy's table.
    pub(super) fn into_policy(
        mut self,
        table_span: Range<usize>,
        targets: KnownTargets<'_>,
        parameters: &Parameters,
        source: ConfigText<'_>,
    ) -> Result<(Policy, Vec<usize>), ConfigError> {
        check_policy_name(&self.name, source)?;
        // `check_condition` consumes the table, so take out everything else first.
        let name = self.name.clone();
        let then = self.then.take();
        let for_each = self.for_each.take().map(|text| check_for_each(text, source)).transpose()?;
        let over = self.when.get_ref().period();
        if let Some(goal) = &self.when.get_ref().goal
            && let Some(brake) = &goal.get_ref().brake
        {
            scaling::check_brake(brake, targets.rows, source)?;
        }
        let ParsedCondition { indicator, condition, offsets } = self.check_condition(table_span, source)?;
        let mut policy =
            Policy { name: name.get_ref().clone(), indicator, condition, action: None, for_each, over };
        policy.action =
            then.map(|then| check_then_clause(then, &policy, targets, parameters, source)).transpose()?;
        // These checks need the complete policy.
        check_capacity(&policy)
            .and_then(|()| check_detection(&policy))
            .and_then(|()| check_fallback(&policy))
            .and_then(|()| check_event_count_period(&policy))
            .map_err(|why| source.error(name.span(), why))?;
        Ok((policy, offsets))
    }
}

fn check_for_each(text: Spanned<ForEachText>, source: ConfigText<'_>) -> Result<Box<ForEach>, ConfigError> {
    let span = text.span();
    let ForEachText { target, except } = text.into_inner();
    let for_each = ForEach { target: resolve_target_name(&target), except: resolve_names(&except, source)? };
    for_each.check().map_err(|why| source.error(span, why))?;
    Ok(Box::new(for_each))
}
