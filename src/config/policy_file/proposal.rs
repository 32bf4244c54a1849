//! Proposes edits to a policy file from the targets that an engine lists, by adding and removing rows in
//! tables with `each`.
//!
//! This module does not query engines or write files. Invariant: all other bytes of the text are preserved,
//! including comments, and new targets are in shadow mode.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{
    PolicyFile,
    candidate::{CandidateValidator, TargetCandidate},
    target::FileTarget,
    text::{PolicyFileText, TargetTableText},
};
use crate::policy_text::format_toml_value as quoted;
use quorate_documents::{
    pattern::{MetricLabel, object_target_id},
    policy::TargetLabels,
};
use quorate_runtime::config_file::{ConfigError, ConfigText};
use quorate_types::TargetId;

/// The default limits in a new `[[target]]` table for pools: from half of a pool's size to four times that
/// size. A pool of size zero can grow as if it had one slot. Operators should review them.
const DEFAULT_POOL_LIMITS: &str =
    r#"pool = { min = "(initial + 1) / 2", max = "max(4, 4 * initial)", max_step = "max(1, initial)" }"#;
const DEFAULT_SWITCH_STATE: &str = r#"switch = { initially = "running" }"#;

/// All items of one kind that an engine lists, such as its DAGs or its pools.
#[derive(Debug)]
pub struct EngineListing {
    /// The common prefix of the target IDs, such as `airflow/dag`.
    pub prefix: String,
    /// The labels that identify an item.
    pub labels: &'static [&'static str],
    /// The label for a target's name in the engine's metrics, if that name can differ from the one in its
    /// API.
    pub metric_label: Option<MetricLabel>,
    /// The state of each item, keyed by the values of `labels`.
    pub found: BTreeMap<Vec<String>, DiscoveredState>,
}

/// The state of an item that was discovered in an engine.
#[derive(Clone, Copy, Debug)]
pub enum DiscoveredState {
    /// A switch that is on.
    Running,
    /// A switch that is off.
    Paused,
    /// A pool of this size.
    Slots(u32),
    /// An item that exists but cannot become a target, with the reason.
    Unfit(&'static str),
    /// An item that something else also changes, with a note. It is not added, and the note is shown even if
    /// it is already a target.
    Contested(&'static str),
}

/// An edited policy file with a summary of the changes.
#[derive(Debug, Default)]
pub struct DiscoveryProposal {
    /// The edited policy file.
    pub text: String,
    /// The new targets, with the state that the engine reports.
    pub added: BTreeMap<TargetId, DiscoveredState>,
    /// The targets that the engine no longer has.
    pub removed: BTreeSet<TargetId>,
    /// The number of the file's targets that still exist in the engine.
    pub unchanged: usize,
    /// The targets that were skipped instead of added or removed, grouped by reason.
    pub passed_over: BTreeMap<&'static str, Vec<TargetId>>,
    /// The keys of the new table, if one was added.
    pub table: Option<String>,
}

/// The items that an engine lists, by target ID. Each has the values of its labels, and its state.
type DiscoveredItems<'a> = BTreeMap<TargetId, (&'a Vec<String>, &'a DiscoveredState)>;

impl EngineListing {
    fn id_pattern(&self) -> String {
        self.labels.iter().fold(self.prefix.clone(), |pattern, label| format!("{pattern}/{{{label}}}"))
    }

    fn unsanitized_id(&self, values: &[String]) -> String {
        format!("{}/{}", self.prefix, values.join("/"))
    }

    fn sanitized_target_id(&self, values: &[String]) -> TargetId {
        object_target_id(&self.prefix, values)
    }

    fn metric_label_if_needed(&self, id: &TargetId, values: &[String]) -> Option<(&'static str, String)> {
        self.metric_label?.for_target(&self.prefix, id, values)
    }

    /// Returns a note about a target that is already in the file, in two cases: something else also changes
    /// it (`Contested`), or the engine's metrics use another name for it, and no label has that name.
    /// `labels` are the target's labels in the file, and `values` identify it in the engine's listing.
    fn note_for_existing_target(
        &self,
        id: &TargetId,
        labels: &TargetLabels,
        values: &[String],
        found: DiscoveredState,
    ) -> Option<&'static str> {
        if let DiscoveredState::Contested(why) = found {
            return Some(why);
        }
        let (key, _value) = self.metric_label_if_needed(id, values)?;
        (!labels.contains_key(key)).then_some(
            "the engine's metrics use another name for this target; add that name to the target's `labels` \
             (docs/fleets.md)",
        )
    }

    /// Formats the row of an `each` list for a discovered item, in shadow mode. `values` are its label
    /// values.
    fn format_row(&self, values: &[String], found: DiscoveredState) -> String {
        let labels = self.labels.iter().zip(values);
        let mut keys: Vec<String> =
            labels.map(|(label, value)| format!("{label} = {}", quoted(value))).collect();
        let id = self.sanitized_target_id(values);
        // The table's `id` pattern would give an invalid ID, so the row needs its own.
        if id.as_str() != self.unsanitized_id(values) {
            keys.push(format!("id = \"{id}\""));
        }
        if let Some((key, value)) = self.metric_label_if_needed(&id, values) {
            keys.push(format!("labels = {{ {key} = {} }}", quoted(&value)));
        }
        match found {
            DiscoveredState::Paused => keys.push("initially = \"paused\"".to_owned()),
            DiscoveredState::Slots(slots) => keys.push(format!("initial = {slots}")),
            DiscoveredState::Running | DiscoveredState::Unfit(_) | DiscoveredState::Contested(_) => {}
        }
        format!("\n  {{ {}, mode = \"shadow\" }},", keys.join(", "))
    }

    /// Returns whether new rows can be added to this table. It must have this listing's ID pattern, and
    /// define amounts or switches that default to `running`. A table that sets `initial` is not used, because
    /// its limits suit only pools of that size.
    fn can_add_rows_to(&self, table: &TargetTableText) -> bool {
        let amount = table.pool.as_ref().or(table.number.as_ref());
        let takes_any_size = amount.is_some_and(|amount| amount.get_ref().initial.is_none());
        // New rows state `initially` only if they are paused, so the table's default must be `running`.
        let defaults_to_running = table
            .switch
            .as_ref()
            .is_some_and(|switch| matches!(switch.initially, super::text::SwitchState::Running));
        *table.id.get_ref() == self.id_pattern() && (takes_any_size || defaults_to_running)
    }

    /// Returns the policy file with rows added for the engine's new resources and removed for its vanished
    /// ones, and a summary of the changes. Only targets for which `in_scope` is true are touched. If a new
    /// `[[target]]` table is needed, the TOML lines in `more_keys` are written into it.
    #[doc(hidden)]
    pub fn propose_target_changes(
        &self,
        source: ConfigText<'_>,
        in_scope: impl Fn(&TargetId) -> bool,
        more_keys: &str,
    ) -> Result<DiscoveryProposal, ConfigError> {
        let file = PolicyFile::parse(source.file, source.text)?;
        let mut proposal = DiscoveryProposal::default();
        let mut discovered = DiscoveredItems::new();
        for (label_values, state) in &self.found {
            discovered.insert(self.sanitized_target_id(label_values), (label_values, state));
        }
        // Each edit is a byte range of the file and its replacement.
        let mut edits = Vec::new();
        let existing_ids = self.review_existing_targets(
            &file,
            source.text,
            &discovered,
            &in_scope,
            &mut proposal,
            &mut edits,
        );
        // What remains is new, and needs a row unless there is an objection.
        discovered.retain(|id, _| in_scope(id) && !existing_ids.contains(id));

        let has_pools = discovered.values().any(|(_, found)| matches!(found, DiscoveredState::Slots(_)));
        let defaults = if has_pools { DEFAULT_POOL_LIMITS } else { DEFAULT_SWITCH_STATE };
        let destination = self.find_destination_table(source, defaults)?;
        let validator = CandidateValidator::new(&file, destination.table);
        let mut rows = String::new();
        for (id, (values, found)) in discovered {
            let check = |slots| validator.rejection_reason(self.build_candidate(&id, values, slots));
            let objection = match *found {
                _ if file.outline.covering_pattern(&id).is_some() => {
                    Some("needs no row, because a pattern covers it")
                }
                DiscoveredState::Unfit(why) | DiscoveredState::Contested(why) => Some(why),
                DiscoveredState::Slots(slots) => check(Some(slots)),
                DiscoveredState::Running | DiscoveredState::Paused => check(None),
            };
            if let Some(why) = objection {
                proposal.passed_over.entry(why).or_default().push(id);
            } else {
                rows += &self.format_row(values, *found);
                proposal.added.insert(id, *found);
            }
        }

        match destination.position {
            InsertPosition::InTable(offset) => edits.push((offset..offset, rows)),
            InsertPosition::NewTable(_) if rows.is_empty() => {}
            InsertPosition::NewTable(keys) => {
                let table = keys + more_keys;
                let end = source.text.len();
                edits.push((end..end, format!("\n[[target]]\n{table}each = [{rows}\n]\n")));
                proposal.table = Some(table);
            }
        }
        Ok(DiscoveryProposal { text: apply_edits(source.text, edits), ..proposal })
    }

    /// Compares the file's targets of this kind with the engine's `discovered` items, and records each in
    /// `proposal` as unchanged, removed, or skipped with a note. `edits` gets the deletions of removed rows.
    ///
    /// Returns the IDs under which the engine would list the file's targets.
    fn review_existing_targets(
        &self,
        file: &PolicyFile,
        text: &str,
        discovered: &DiscoveredItems<'_>,
        in_scope: impl Fn(&TargetId) -> bool,
        proposal: &mut DiscoveryProposal,
        edits: &mut Vec<(Range<usize>, String)>,
    ) -> BTreeSet<TargetId> {
        let actions = file.outline.declarations().filter_map(|(policy, _)| policy.action.as_ref());
        let named_by_policies: BTreeSet<_> = actions.map(|action| &action.target).collect();
        let prefix = format!("{}/", self.prefix);
        let mut existing_ids = BTreeSet::new();
        for target in file.targets.iter().filter(|target| target.id.as_str().starts_with(&prefix)) {
            let listed_id = self.listed_id_of(target);
            let item = discovered.get(&listed_id);
            existing_ids.insert(listed_id);
            if !in_scope(&target.id) {
                continue;
            }
            let mut skip_with_note =
                |why| proposal.passed_over.entry(why).or_default().push(target.id.clone());
            if let Some((values, found)) = item {
                if let Some(note) = self.note_for_existing_target(&target.id, &target.labels, values, **found)
                {
                    skip_with_note(note);
                }
                proposal.unchanged += 1;
            } else if named_by_policies.contains(&target.id) {
                skip_with_note(
                    "no longer exists in the engine, but a policy refers to it; remove the target and \
                     that policy by hand",
                );
            } else if let Some(row) = &target.row
                && text[row.clone()].starts_with('{')
            {
                // Only an inline row is deleted automatically. A `[[target.each]]` table starts with a
                // bracket.
                edits.extend(ranges_to_delete(text, row.clone()).map(|cut| (cut, String::new())));
                proposal.removed.insert(target.id.clone());
            } else {
                skip_with_note(
                    "no longer exists in the engine, but it is defined in a separate table; remove that \
                     table by hand",
                );
            }
        }
        existing_ids
    }

    /// Returns the ID under which the engine would list a target of the file. The target's own ID may be
    /// hand-picked, so it is used only if a label is missing.
    fn listed_id_of(&self, target: &FileTarget) -> TargetId {
        let values: Option<Vec<String>> =
            self.labels.iter().map(|label| target.labels.get(*label).cloned()).collect();
        values.map_or_else(|| target.id.clone(), |values| self.sanitized_target_id(&values))
    }

    /// Describes a discovered item for validation. `values` are the values of its identifying labels, and
    /// `slots` is its size if it is a pool.
    fn build_candidate(&self, id: &TargetId, values: &[String], slots: Option<u32>) -> TargetCandidate {
        let mut labels = BTreeMap::new();
        for (label, value) in self.labels.iter().zip(values) {
            labels.insert((*label).to_owned(), value.clone());
        }
        if let Some((label, name_in_metrics)) = self.metric_label_if_needed(id, values) {
            labels.insert(label.to_owned(), name_in_metrics);
        }
        let labels = labels.into();
        TargetCandidate {
            id: id.clone(),
            labels,
            slots,
            is_renamed: id.as_str() != self.unsanitized_id(values),
        }
    }

    /// Returns the first `[[target]]` table to which discovered targets can be added. If there is none,
    /// returns a new table with `default_keys`, the limits of a pool or the state of a switch.
    fn find_destination_table(
        &self,
        source: ConfigText<'_>,
        default_keys: &str,
    ) -> Result<DestinationTable, ConfigError> {
        for table in source.parse::<PolicyFileText>()?.target {
            let table = table.into_inner();
            let Some(list) = &table.each else { continue };
            let after_bracket = list.span().start + 1;
            // A second bracket starts `[[target.each]]`, which has no list to insert into.
            if self.can_add_rows_to(&table) && !source.text[after_bracket..].starts_with('[') {
                // Insert after a comment on the bracket's line, so that the comment stays there.
                let position =
                    InsertPosition::InTable(end_of_line(source.text, after_bracket).unwrap_or(after_bracket));
                return Ok(DestinationTable { table, position });
            }
        }
        let keys = format!(
            "id = \"{}\"\n{default_keys}\ncooldown = \"5m\"\nplans_per_hour = 4\n",
            self.id_pattern()
        );
        Ok(DestinationTable {
            table: ConfigText { text: &keys, ..source }.parse()?,
            position: InsertPosition::NewTable(keys),
        })
    }
}

/// The `[[target]]` table to which newly discovered targets are added as rows.
struct DestinationTable {
    table: TargetTableText,
    position: InsertPosition,
}

enum InsertPosition {
    /// The offset in the file after the bracket that opens the table's rows.
    InTable(usize),
    /// The keys of a table that is appended to the file.
    NewTable(String),
}

/// Returns the offset of the end of the line, if only whitespace or a comment follows `index`.
fn end_of_line(text: &str, index: usize) -> Option<usize> {
    let rest = text[index..].lines().next().unwrap_or_default();
    matches!(rest.trim_start().chars().next(), None | Some('#')).then_some(index + rest.len())
}

/// Returns the byte ranges to delete with a row of an `each` list: the row, its comma, and its line if that
/// has nothing else but a comment.
fn ranges_to_delete(text: &str, row: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    let mut ranges = vec![row.clone()];

    // The comma may follow after white space and comments.
    let mut rest = text[row.end..].trim_start();
    while rest.starts_with('#') {
        let (_comment, later_lines) = rest.split_once('\n').unwrap_or_default();
        rest = later_lines.trim_start();
    }
    if rest.starts_with(',') {
        let comma = text.len() - rest.len();
        ranges.push(comma..comma + 1);
    }

    // If only indentation precedes the row and at most a comment follows, delete from the previous line
    // break.
    let after_row = if text[row.end..].starts_with(',') { row.end + 1 } else { row.end };
    let before_indentation = text[..row.start].trim_end_matches([' ', '\t']);
    if let Some(earlier_lines) = before_indentation.strip_suffix('\n')
        && let Some(line_end) = end_of_line(text, after_row)
    {
        let line_break = earlier_lines.trim_end_matches('\r').len();
        ranges.push(line_break..line_end);
    }
    ranges.into_iter()
}

/// Returns the text with each range replaced. Ranges may overlap.
fn apply_edits(text: &str, mut edits: Vec<(Range<usize>, String)>) -> String {
    edits.sort_by_key(|(range, _)| (range.start, range.end));
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let mut result = String::new();
    let mut consumed = 0;
    for (range, replacement) in edits {
        // If the range overlaps an earlier one, there is no text between them to copy.
        result += &text[consumed..range.start.max(consumed)];
        result += &replacement.replace('\n', newline);
        consumed = consumed.max(range.end);
    }
    result + &text[consumed..]
}

#[cfg(test)]
mod tests {
    use super::{ConfigText, DiscoveredState, DiscoveryProposal, EngineListing, PolicyFile};

    const TARGET_TABLE_TOML: &str = "[[target]]\nid = 'dag/{d}'\nswitch.initially = 'running'\ncooldown = '1m'\nplans_per_hour = 4\neach = ";

    fn proposal_for_dags(text: &str, dags: &[&str]) -> DiscoveryProposal {
        let found = dags.iter().map(|dag| (vec![(*dag).to_owned()], DiscoveredState::Running)).collect();
        let listing = EngineListing { prefix: "dag".to_owned(), labels: &["d"], metric_label: None, found };
        let proposal = listing
            .propose_target_changes(ConfigText { file: "f", text }, |_| true, "")
            .expect("it is valid");
        PolicyFile::parse("f", &proposal.text).expect(&proposal.text);
        proposal
    }

    #[test]
    fn rows_are_added_and_removed_in_any_list_layout() {
        let rows = [
            ("[ # ours\n  {d='a'}, # old\n  {d='b'}, # dear\n]", "[ # ours\nNEW\n  {d='b'}, # dear\n]"),
            ("[\r\n  {d='a'},\r\n  {d='b'}\r\n]", "[\r\nNEW\r\n  {d='b'}\r\n]"),
            ("[{d='b'},{d='a'}]", "[\nNEW{d='b'},]"),
            ("[{d='a'} # a, b\n,{d='b'}]", "[\nNEW # a, b\n{d='b'}]"),
        ];
        for (before, after) in rows {
            let after = after.replace("NEW", "  { d = \"c\", mode = \"shadow\" },");
            assert_eq!(
                proposal_for_dags(&format!("{TARGET_TABLE_TOML}{before}"), &["b", "c"]).text,
                format!("{TARGET_TABLE_TOML}{after}")
            );
        }
    }

    #[test]
    fn any_resource_name_becomes_one_target_that_the_next_discovery_recognizes() {
        let long = "x".repeat(250);
        let dags = ["a b", "a_b", "aüb", "\"}{d}", &long];
        let first = proposal_for_dags("# no end of line", &dags);
        let second = proposal_for_dags(&first.text, &dags);
        assert_eq!((first.added.len(), second.unchanged, second.text), (5, 5, first.text));
    }

    #[test]
    fn a_target_with_a_separate_table_or_a_policy_is_not_removed() {
        let own = TARGET_TABLE_TOML.replace("{d}", "own").replace("each = ", "");
        let policy = "[[policy]]\nname = 'p'\nseries.name = 's'\nstatistic = 'last'\nwhen.absent = 2\n\
            then = { target = 'dag/a', pause = true, cooldown = '1m', risk = 'low' }";
        let text = format!("{own}{TARGET_TABLE_TOML}[{{d='a'}}]\n{policy}");
        let proposal = proposal_for_dags(&text, &[]);
        assert_eq!((proposal.passed_over.len(), proposal.text), (2, text));
    }

    #[test]
    fn an_unusable_name_or_size_is_skipped_with_a_note() {
        let fixed = "[[target]]\nid = 'pool/{p}'\npool = { min = 1, max = 9, max_step = 1 }\ncooldown = '1m'\nplans_per_hour = 4\n\
            each = [{ p = 'old', id = 'pool/taken', initial = 2 }]";
        let template = "[[policy]]\nname = 'grow'\nfor_each.target = 'pool/*'\nseries = { name = 's', attributes = { p = '{target.p}' } }\n\
            statistic = 'last'\nwhen = { above = 3, until = 0 }\nthen = { add_slots = 2, cooldown = '1m', risk = 'low' }";
        let long = "x".repeat(256);
        let rows = [
            ("", "tab\t", 3, "its name"),
            ("", "delete\u{7f}", 3, "its name"),
            ("", "", 3, "its name"),
            ("", long.as_str(), 3, "its name"),
            ("", "huge", 2_147_483_647, "its size"),
            (fixed, "large", 10, "its size"),
            (fixed, "taken", 3, "already has this `id`"),
            (template, "small", 1, "`for_each`"),
        ];
        for (text, name, slots, expected) in rows {
            let found = [(name, slots), ("good", 4)]
                .map(|(name, slots)| (vec![name.to_owned()], DiscoveredState::Slots(slots)));
            let listing = EngineListing {
                prefix: "pool".to_owned(),
                labels: &["p"],
                metric_label: None,
                found: found.into(),
            };
            let proposal =
                listing.propose_target_changes(ConfigText { file: "f", text }, |_| true, "").expect(name);
            PolicyFile::parse("f", &proposal.text).expect(name);
            assert!(
                proposal.added.keys().map(super::TargetId::as_str).eq(["pool/good"]),
                "{name}: {proposal:?}"
            );
            assert!(proposal.passed_over.keys().any(|why| why.contains(expected)), "{name}: {proposal:?}");
        }
    }
}
