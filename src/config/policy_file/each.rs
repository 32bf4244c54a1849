//! Expands a `[[target]]` table with `each` into one target per row. A row fills in the placeholders of the
//! table's `id` and may override the table's keys.
//!
//! Invariant: a row is validated like a separate table, and a key that is neither a row key nor a placeholder
//! in `id` is rejected.

use serde::de::DeserializeOwned;
use std::{collections::BTreeMap, ops::Range};
use toml::Spanned;

use super::{
    target::FileTarget,
    text::{RowText, TargetTableText},
};
use quorate_documents::genesis::format_truncated_names;
use quorate_runtime::config_file::{ConfigError, ConfigText, suggestion_suffix};
use quorate_types::TargetId;

/// The keys that a row of a `[[target]]` table's `each` list may have, in addition to the `{label}`
/// placeholders in the table's `id`.
pub(crate) const ROW_KEYS: [&str; 12] = [
    "id",
    "mode",
    "labels",
    "owner",
    "agent",
    "cooldown",
    "plans_per_hour",
    "initially",
    "initial",
    "min",
    "max",
    "max_step",
];

/// Validates all `[[target]]` tables and returns their targets, sorted by ID.
pub(super) fn check_targets(
    tables: Vec<Spanned<TargetTableText>>,
    source: ConfigText<'_>,
) -> Result<Vec<FileTarget>, ConfigError> {
    let mut targets: BTreeMap<TargetId, FileTarget> = BTreeMap::new();
    for (index, table) in tables.into_iter().enumerate() {
        let mut table = table.into_inner();
        let id_span = table.id.span();
        let rows = match table.each.take() {
            Some(rows) => check_rows(&table, rows.get_ref(), index, source)?,
            None => vec![table.into_file_target(index, source)?],
        };
        for target in rows {
            // A duplicate is reported at its row, or at the table's `id` if the table has no rows.
            let span = target.row.clone().unwrap_or(id_span.clone());
            if let Some(duplicate) = targets.insert(target.id.clone(), target) {
                return Err(source.error(span, format!("target {} appears twice", duplicate.id)));
            }
        }
    }
    Ok(targets.into_values().collect())
}

/// A row of an `each` list that is not a valid target.
struct InvalidRow {
    id: String,
    span: Range<usize>,
    why: String,
}

/// The message of an error in one row, without its location.
struct RowError(String);

/// Validates the table that one row produces, and fills in the placeholders of the target's `seen` series.
fn check_row_target(
    table: TargetTableText,
    table_index: usize,
    source: ConfigText<'_>,
) -> Result<FileTarget, RowError> {
    // Computing an error's line number scans the whole text, and every row may have an error.
    let without_text = ConfigText { text: "", ..source };
    let mut target = table
        .into_file_target(table_index, without_text)
        .map_err(|error| RowError(error.message().to_owned()))?;
    for series in &mut target.seen {
        series.fill_placeholders(&target.id, &target.labels).map_err(RowError)?;
    }
    Ok(target)
}

/// Returns the target of each row. The error is that of the first invalid row, and names all rows that share it.
fn check_rows(
    table: &TargetTableText,
    rows: &[Spanned<RowText>],
    table_index: usize,
    source: ConfigText<'_>,
) -> Result<Vec<FileTarget>, ConfigError> {
    let mut targets = Vec::new();
    let mut invalid_rows = Vec::new();
    for row in rows {
        let text = table.apply_row(row, source)?;
        let id = text.id.get_ref().clone();
        match check_row_target(text, table_index, source) {
            Ok(target) => targets.push(FileTarget { row: Some(row.span()), ..target }),
            Err(RowError(why)) => invalid_rows.push(InvalidRow { id, span: row.span(), why }),
        }
    }

    let Some(InvalidRow { why, span, .. }) = invalid_rows.first() else { return Ok(targets) };
    let ids_with_same_error: Vec<&String> =
        invalid_rows.iter().filter(|row| row.why == *why).map(|row| &row.id).collect();
    let count = ids_with_same_error.len();
    let all = rows.len();
    let names = format_truncated_names(&ids_with_same_error);
    Err(source.error(span.clone(), format!("{count} of the table's {all} targets ({names}): {why}")))
}

/// One key and its value in a row of a `[[target]]` table's `each` list.
struct RowEntry<'a> {
    key: &'a Spanned<String>,
    value: &'a toml::Value,
    source: ConfigText<'a>,
}

impl RowEntry<'_> {
    fn read<T: DeserializeOwned>(&self) -> Result<T, ConfigError> {
        T::deserialize(self.value.clone()).map_err(|error| self.error_at_key(error.message()))
    }

    fn parse_spanned<T: DeserializeOwned>(&self) -> Result<Spanned<T>, ConfigError> {
        Ok(Spanned::new(self.key.span(), self.read()?))
    }

    fn error_at_key(&self, why: &str) -> ConfigError {
        self.source.error(self.key.span(), format!("`{}`: {why}", self.key.get_ref()))
    }
}

impl TargetTableText {
    pub(super) fn target_count(&self) -> usize {
        self.each.as_ref().map_or(1, |rows| rows.get_ref().len())
    }

    /// Returns the label names that appear in braces in the table's `id`.
    fn placeholders(&self) -> impl Iterator<Item = &str> {
        self.id.get_ref().split('{').skip(1).filter_map(|part| Some(part.split_once('}')?.0))
    }

    /// Returns a copy of this `[[target]]` table in which the values from one row of its `each` list are
    /// applied.
    fn apply_row(&self, row: &Spanned<RowText>, source: ConfigText<'_>) -> Result<Self, ConfigError> {
        let mut table = self.clone();
        for (key, value) in row.get_ref() {
            let cell = RowEntry { key, value, source };
            match key.get_ref().as_str() {
                // A key that fills a placeholder in `id` also becomes a label.
                label if self.placeholders().any(|known| known == label) => {
                    table.labels.insert(label.to_owned(), cell.read()?);
                }
                "id" => table.id = cell.parse_spanned()?,
                "mode" => table.mode = Some(cell.read()?),
                "labels" => table.labels.append(&mut cell.read()?),
                "owner" => table.owner = Some(cell.parse_spanned()?),
                "agent" => table.agent = Some(cell.parse_spanned()?),
                "cooldown" => table.cooldown = cell.parse_spanned()?,
                "plans_per_hour" => table.plans_per_hour = cell.parse_spanned()?,
                // The remaining row keys set the initial state or a limit.
                known if ROW_KEYS.contains(&known) => table.set_state(&cell)?,
                unknown => {
                    let suggestion = suggestion_suffix(unknown, self.placeholders().chain(ROW_KEYS));
                    return Err(cell.error_at_key(&format!(
                        "unknown key in this row; put additional labels in `labels`{suggestion}"
                    )));
                }
            }
        }

        for label in self.placeholders() {
            let missing =
                || source.error(row.span(), format!("the row lacks `{label}`, which the table's `id` needs"));
            let value = table.labels.get(label).ok_or_else(missing)?;
            *table.id.get_mut() = table.id.get_ref().replace(&format!("{{{label}}}"), value);
        }
        Ok(table)
    }

    /// Overrides the target's initial state or one of its limits.
    fn set_state(&mut self, cell: &RowEntry<'_>) -> Result<(), ConfigError> {
        let amount = self.pool.as_mut().or(self.number.as_mut()).map(Spanned::get_mut);
        match (cell.key.get_ref().as_str(), amount, &mut self.switch, &mut self.choice) {
            ("initial", Some(amount), ..) => amount.initial = Some(cell.read()?),
            ("min", Some(amount), ..) => amount.min = cell.read()?,
            ("max", Some(amount), ..) => amount.max = cell.read()?,
            ("max_step", Some(amount), ..) => amount.max_step = cell.read()?,
            ("initially", _, Some(switch), _) => switch.initially = cell.read()?,
            ("initial", _, _, Some(choice)) => choice.get_mut().initial = cell.read()?,
            _ => return Err(cell.error_at_key("this kind of target has no such key")),
        }
        Ok(())
    }
}
