//! Compares two genesis documents in their policy file form, entry by entry and key by key.
//!
//! The comparison works on the serialized text, so it covers every key without listing them. Invariant: the
//! diff is empty if and only if the two documents are equal.

use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use crate::policy_text::flat_policy_text;
use quorate_documents::{genesis::Genesis, pattern::PATTERN_LABEL};
use quorate_knowledge::fold::preview_members;

/// The tables of a policy file that contain policies.
const POLICY_TABLES: [&str; 2] = ["policy", "conservation"];

/// The keys that can change only with a new epoch, because a replica's components are constructed from them.
const EPOCH_FIXED_KEYS: [&str; 4] = ["rules", "window", "series_limit", "checkpoint_interval"];

/// The differences between two genesis documents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PolicyDiff {
    /// The differences that can take effect only with a new epoch.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fixed: Vec<PolicyDiffEntry>,
    /// The differences in timing parameters, targets and source owners.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub beside: Vec<PolicyDiffEntry>,
    /// The differences in policies.
    pub policies: Vec<PolicyDiffEntry>,
    /// The policy names in their new order, if the policies that both documents contain were reordered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<Vec<String>>,
}

/// One entry of a policy file that was added, removed or changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PolicyDiffEntry {
    /// The entry's table in the file, such as `policy`.
    pub table: String,
    /// The entry's name. Empty for a table that occurs only once.
    pub name: String,
    /// Whether the entry was added, removed or changed.
    pub kind: DifferenceKind,
    /// The old and new value of each key that differs. An omitted key has the value `None`.
    pub keys: BTreeMap<String, (Option<String>, Option<String>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DifferenceKind {
    /// The entry exists only in the second genesis.
    Added,
    /// The entry exists only in the first genesis.
    Removed,
    /// The entry exists in both, with different values.
    Changed,
}

impl DifferenceKind {
    const fn diff_symbol(self) -> char {
        match self {
            Self::Added => '+',
            Self::Removed => '-',
            Self::Changed => '~',
        }
    }
}

type FlattenedEntries = BTreeMap<(String, String), BTreeMap<String, String>>;

impl PolicyDiff {
    /// Returns the differences from `before` to `after`, in three lists: `policies`, other settings that can
    /// change within an epoch (`beside`), and those that need a new epoch (`fixed`).
    #[must_use]
    pub fn compute(before: &Genesis, after: &Genesis) -> Self {
        let old = flatten_entries(before);
        let mut new = flatten_entries(after);
        // A target whose row is replaced by a pattern still exists, so it must not appear as removed.
        new.extend(rows_that_become_members(before, after));

        let mut policies = Vec::new();
        let mut beside = Vec::new();
        let mut fixed = Vec::new();
        let entries: BTreeSet<&(String, String)> = old.keys().chain(new.keys()).collect();
        for entry in entries {
            let (table, name) = entry;
            let Some(difference) = diff_entry(table, name, old.get(entry), new.get(entry)) else { continue };
            if POLICY_TABLES.contains(&difference.table.as_str()) {
                policies.push(difference);
            } else if before.rules.reconfigures_within_an_epoch() && difference.can_change_within_epoch() {
                beside.push(difference);
            } else {
                fixed.push(difference);
            }
        }
        Self { fixed, beside, policies, order: changed_order(before, after) }
    }

    /// Returns whether there are no differences.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.fixed.is_empty() && self.beside.is_empty() && self.policies.is_empty() && self.order.is_none()
    }
}

impl PolicyDiffEntry {
    /// Splits this entry into the changes that many targets may have in common, and one line with the values
    /// that are specific to its target. The diff can then print the common changes once, and one line per
    /// target.
    fn split_common_and_specific(&self) -> (Self, String) {
        let mut common = self.clone();
        let mut line = format!("  {} {}", self.kind.diff_symbol(), self.name);
        if self.table == "target" {
            // Without its name, the entry is equal for all targets that change in the same way.
            common.name.clear();
            common.keys.remove("id");
            // New targets from one table usually differ only in their labels, pool sizes and state series.
            let is_specific = |key: &String| {
                self.kind == DifferenceKind::Added
                    && (key.starts_with("labels.") || key.starts_with("pool.") || key == "seen")
            };
            for (key, (_old, value)) in common.keys.extract_if(.., |key, _| is_specific(key)) {
                line += &format!("  {key} = {}", value.unwrap_or_default());
            }
        }
        (common, line)
    }

    /// Returns whether operators can make this whole change without a new epoch.
    fn can_change_within_epoch(&self) -> bool {
        self.table != "cycle" || !self.keys.keys().any(|key| EPOCH_FIXED_KEYS.contains(&key.as_str()))
    }
}

/// Compares the keys of one entry before and after. Returns `None` if they are equal.
fn diff_entry(
    table: &str,
    name: &str,
    old: Option<&BTreeMap<String, String>>,
    new: Option<&BTreeMap<String, String>>,
) -> Option<PolicyDiffEntry> {
    let kind = match (old, new) {
        (None, _) => DifferenceKind::Added,
        (Some(_), None) => DifferenceKind::Removed,
        (Some(old), Some(new)) if old == new => return None,
        (Some(_), Some(_)) => DifferenceKind::Changed,
    };
    let mut keys = BTreeMap::new();
    for key in old.into_iter().chain(new).flat_map(BTreeMap::keys) {
        let old_value = old.and_then(|values| values.get(key));
        let new_value = new.and_then(|values| values.get(key));
        if old_value != new_value {
            keys.insert(key.clone(), (old_value.cloned(), new_value.cloned()));
        }
    }
    Some(PolicyDiffEntry { table: table.to_owned(), name: name.to_owned(), kind, keys })
}

/// Returns the policy names in their new order, if the policies that both documents contain were reordered.
fn changed_order(before: &Genesis, after: &Genesis) -> Option<Vec<String>> {
    let names = |genesis: &Genesis| -> Vec<String> {
        genesis.declarations().map(|(policy, _)| policy.name.clone()).collect()
    };
    let before = names(before);
    let after = names(after);
    let old_order = before.iter().filter(|name| after.contains(name));
    let new_order = after.iter().filter(|name| before.contains(name));
    let moved = old_order.ne(new_order);
    moved.then_some(after)
}

/// Returns the entries of the targets that `before` lists and that `after` covers only through a pattern.
/// Each entry has the additional key `pattern`, with the pattern's name.
fn rows_that_become_members(before: &Genesis, after: &Genesis) -> FlattenedEntries {
    let mut pattern_names = BTreeMap::new();
    let mut rows = Vec::new();
    // This is `after`, plus the listed targets of `before` that its patterns would admit as members.
    let preview = preview_members(&after.without_members(), &before.without_members());
    for (_, target) in preview.present_targets() {
        let mut row = target.clone();
        // Only members have this label. It is removed so that it does not show up as a change.
        if let Some(pattern) = row.labels.remove(PATTERN_LABEL) {
            pattern_names.insert(("target".to_owned(), row.id.to_string()), format!("{pattern:?}"));
            rows.push(row);
        }
    }
    if rows.is_empty() {
        return FlattenedEntries::new();
    }
    // Format the members through a temporary genesis, and then drop its other tables, such as `[cycle]`.
    let mut entries = flatten_entries(&Genesis::new(after.rules, after.parameters, rows, Vec::new()));
    entries.retain(|entry, _| pattern_names.contains_key(entry));
    for (entry, keys) in &mut entries {
        if let Some(pattern) = pattern_names.remove(entry) {
            keys.insert("pattern".to_owned(), pattern);
        }
    }
    entries
}

/// Returns the keys and values of each table in the policy file of `genesis`, by the table's kind and name.
fn flatten_entries(genesis: &Genesis) -> FlattenedEntries {
    let file: toml::Table = toml::from_str(&flat_policy_text(genesis)).expect("its text is a policy file");
    let mut entries = FlattenedEntries::new();
    for (table, value) in file {
        // `[[table]]` parses as an array, and `[table]` as a single value.
        let items = value.as_array().map_or_else(|| std::slice::from_ref(&value), Vec::as_slice);
        for item in items {
            let mut keys = BTreeMap::new();
            flatten_toml_value("", item, &mut keys);
            // Targets are named by `id`, patterns by `target`, and others by `name`. `[cycle]` has no name.
            let name =
                ["id", "name", "target"].iter().find_map(|key| Some(item.get(key)?.as_str()?.to_owned()));
            entries.insert((table.clone(), name.unwrap_or_default()), keys);
        }
    }
    entries
}

/// Inserts each leaf value into `keys` under its dotted path.
fn flatten_toml_value(key: &str, value: &toml::Value, keys: &mut BTreeMap<String, String>) {
    let Some(table) = value.as_table() else {
        let value =
            serde_json::to_string(value).expect("every value of a policy file can be represented in JSON");
        keys.insert(key.to_owned(), value);
        return;
    };
    for (name, value) in table {
        let key = if key.is_empty() { name.clone() } else { format!("{key}.{name}") };
        flatten_toml_value(&key, value, keys);
    }
}

impl fmt::Display for PolicyDiffEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { table, name, kind, keys } = self;
        let sign = kind.diff_symbol();
        write!(f, "{sign} {}", format!("{table} {name}").trim_end())?;
        match kind {
            DifferenceKind::Removed => Ok(()),
            DifferenceKind::Added => keys.iter().try_for_each(|(key, (_, new))| {
                write!(f, "\n    {key} = {}", new.as_deref().unwrap_or_default())
            }),
            DifferenceKind::Changed => keys.iter().try_for_each(|(key, (old, new))| {
                let describe =
                    |value: &Option<String>| value.clone().unwrap_or_else(|| "left out".to_owned());
                write!(f, "\n    {key}: {} -> {}", describe(old), describe(new))
            }),
        }
    }
}

impl fmt::Display for PolicyDiff {
    /// Writes each difference. A change that several targets share is written once, followed by one line for
    /// each of them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        struct Group<'a> {
            first: &'a PolicyDiffEntry,
            common_change: PolicyDiffEntry,
            target_lines: Vec<String>,
        }
        let mut groups: Vec<Group<'_>> = Vec::new();
        let mut index_by_change = BTreeMap::new();
        for entry in self.fixed.iter().chain(&self.beside).chain(&self.policies) {
            let (common_change, target_line) = entry.split_common_and_specific();
            let index = *index_by_change.entry(common_change.to_string()).or_insert_with(|| {
                groups.push(Group { first: entry, common_change, target_lines: Vec::new() });
                groups.len() - 1
            });
            groups[index].target_lines.push(target_line);
        }

        let mut lines = Vec::new();
        for Group { first, common_change, target_lines } in groups {
            if target_lines.len() == 1 {
                lines.push(first.to_string());
            } else {
                let heading = format!("{} targets", target_lines.len());
                lines.push(PolicyDiffEntry { table: heading, ..common_change }.to_string());
                lines.extend(target_lines);
            }
        }
        if let Some(names) = &self.order {
            lines.push(format!("~ order: {}", names.join(", ")));
        }
        f.write_str(&lines.join("\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::{DifferenceKind, PolicyDiff};
    use crate::{GenesisDefaults, POLICY_EXAMPLE, PolicyFile};
    use quorate_documents::{genesis::Genesis, rules::Rules};
    use quorate_types::{Millis, SecretKey};

    fn example_genesis() -> Genesis {
        let file = PolicyFile::parse("example", POLICY_EXAMPLE).expect("the example is correct");
        let key = SecretKey::from_seed(&[1; 32]).public();
        let agents = file.targets().map(|target| (target.clone(), key)).collect();
        let completion = GenesisDefaults { rules: Rules::NEWEST, agents, owner: Some("owner".to_owned()) };
        file.genesis(&completion).expect("it is complete")
    }

    #[test]
    fn a_genesis_does_not_differ_from_itself() {
        assert!(PolicyDiff::compute(&example_genesis(), &example_genesis()).is_empty());
    }

    #[test]
    fn each_changed_key_is_reported_with_both_values() {
        let (before, mut after) = (example_genesis(), example_genesis());
        let policy = after
            .policies
            .iter_mut()
            .find(|policy| policy.action.is_some())
            .expect("one policy has an action");
        let (name, action) = (policy.name.clone(), policy.action.as_mut().expect("the policy has an action"));
        action.cooldown = Millis::from_secs(777);
        let diff = PolicyDiff::compute(&before, &after);
        assert!(diff.fixed.is_empty() && diff.order.is_none());
        let [changed] = diff.policies.as_slice() else { panic!("one policy differs: {diff}") };
        assert_eq!((&changed.name, changed.kind), (&name, DifferenceKind::Changed));
        let keys: Vec<&str> = changed.keys.keys().map(String::as_str).collect();
        assert_eq!(keys, ["then.cooldown"]);
        assert!(changed.to_string().contains("-> \"777s\""), "{changed}");
    }

    #[test]
    fn added_removed_reordered_and_epoch_fixed_entries_are_distinguished() {
        let (before, mut after) = (example_genesis(), example_genesis());
        let gone = after.policies.remove(0).name;
        after.policies[0].name = "another".to_owned();
        after.policies.swap(1, 2);
        after.targets[0].plans_per_hour += 1;
        after.parameters.series_limit += 1;
        after.parameters.settle = Millis::from_secs(5);
        let diff = PolicyDiff::compute(&before, &after);
        let is = |name: &str| diff.policies.iter().find(|one| one.name == name).map(|one| one.kind);
        assert_eq!((is(&gone), is("another")), (Some(DifferenceKind::Removed), Some(DifferenceKind::Added)));
        assert_eq!(diff.order.as_ref().map(Vec::len), Some(after.policies.len()));
        assert_eq!((diff.fixed.len(), diff.beside.len()), (1, 1));
        assert!(diff.fixed[0].keys.contains_key("series_limit"), "{diff}");
        assert!(diff.beside[0].keys.contains_key("plans_per_hour"), "{diff}");
        after.parameters.series_limit -= 1;
        let diff = PolicyDiff::compute(&before, &after);
        assert_eq!(
            (diff.fixed.len(), diff.beside.len()),
            (0, 2),
            "timing parameters can change within an epoch"
        );
        let first = |genesis: Genesis| Genesis { rules: Rules::One, ..genesis };
        let diff = PolicyDiff::compute(&first(before), &first(after));
        assert_eq!(
            (diff.fixed.len(), diff.beside.len()),
            (2, 0),
            "under rules 1, only policies can change within an epoch"
        );
    }
}
