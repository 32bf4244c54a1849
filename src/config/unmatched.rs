//! Finds the exceptions and freezes that match no object, and therefore protect nothing.
//!
//! Invariant: an entry that may name an unknown object is reported only if it is another spelling of a known one.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cycle::own_name;
use quorate_documents::{
    genesis::Genesis,
    pattern::object_target_id,
    policy::{Target, matches_glob},
};
use quorate_runtime::config_file::closest_name;
use quorate_types::{TargetId, matches_wildcards};

/// The length of the digest at the end of a name that had to be changed.
const DIGEST_LENGTH: usize = 8;

/// What is known about the objects that patterns cover.
#[derive(Clone, Copy, Debug)]
pub enum KnownObjects<'a> {
    None,
    /// The genesis has the patterns' members.
    Members,
    /// The engine has listed these, including those that a pattern leaves out. Each has its own name.
    Listed(&'a BTreeMap<TargetId, String>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmatchedName {
    pub text: String,
    /// Whether it nearly matches a real object, which it was probably meant to protect.
    pub is_near: bool,
}

/// Returns the exceptions of patterns and templates, and the freezes of calendars, that match no object (a
/// target, or something that the engine lists). `known` is what the caller has besides the listed targets.
#[must_use]
pub fn find_unmatched_names(genesis: &Genesis, known: KnownObjects<'_>) -> Vec<UnmatchedName> {
    let mut objects = BTreeSet::from_iter(genesis.present_targets().map(|(_, target)| &target.id));
    let mut own_names = Vec::from_iter(genesis.present_targets().filter_map(|(_, target)| own_name(target)));
    if let KnownObjects::Listed(listed) = known {
        objects.extend(listed.keys());
        own_names.extend(listed.values().cloned());
    }
    // An entry is a name or glob in an `except` or `freezes` list. If it overlaps a pattern, it may name a
    // member, which the file does not list.
    let may_be_member = |entry: &str| genesis.patterns().iter().any(|pattern| pattern.may_overlap(entry));
    let are_members_known = !matches!(known, KnownObjects::None);
    // Whether `objects` has every target that the entry could match.
    let are_all_targets_known = |entry: &str| are_members_known || !may_be_member(entry);
    let mut found = Vec::new();
    let mut report_if_unmatched = |location: String, entry: &str, noun: &str, are_all_known: bool| {
        // A veto protects an object that matches only by its own name.
        if !own_names.iter().any(|name| matches_wildcards(entry, name)) {
            found.extend(describe_if_unmatched(&location, entry, noun, &objects, are_all_known));
        }
    };

    for pattern in genesis.patterns() {
        for entry in &pattern.names.except {
            // An excepted object never becomes a member, so only the engine's own list can show it.
            let is_listed = matches!(known, KnownObjects::Listed(_));
            report_if_unmatched(
                format!("pattern {}: the exception", pattern.name()),
                entry,
                "object",
                is_listed,
            );
        }
    }
    for policy in genesis.templates().iter().map(|template| &template.policy) {
        // Skip what is reported elsewhere: `CoverageReport` checks exceptions that can only match listed
        // targets, and the loop above checks those that a pattern has too.
        let needs_check = |entry: &&String| {
            may_be_member(entry)
                && genesis.patterns().iter().all(|pattern| !pattern.names.except.contains(*entry))
        };
        for entry in policy.for_each.iter().flat_map(|each| &each.except).filter(needs_check) {
            report_if_unmatched(
                format!("policy {}: the exception", policy.name),
                entry,
                "target",
                are_all_targets_known(entry),
            );
        }
    }
    for (name, calendar) in &genesis.governance.calendars {
        for entry in &calendar.freezes {
            report_if_unmatched(
                format!("calendar {name}: the pattern"),
                entry,
                "target",
                are_all_targets_known(entry),
            );
        }
    }
    found
}

/// Describes a name or glob (`entry`) at `location` if it matches none of the `objects`, which the text calls
/// `noun`. `are_all_known` is false if the entry could match an object that is not among them. It is then
/// described only if it is another spelling of one of them.
fn describe_if_unmatched(
    location: &str,
    entry: &str,
    noun: &str,
    objects: &BTreeSet<&TargetId>,
    are_all_known: bool,
) -> Option<UnmatchedName> {
    if objects.iter().any(|id| matches_glob(entry, id)) {
        return None;
    }
    let (problem, near) = if are_all_known {
        (format!("matches no {noun}"), nearest_target(entry, objects))
    } else {
        // An apparent typo may name an unknown object, so report only another spelling of a known one.
        ("does not cover a target with a similar name".to_owned(), Some(other_spelling(entry, objects)?))
    };
    let advice = near.map_or_else(String::new, |near| format!("; did you mean {near}?"));
    let text = format!("{location} {entry:?} {problem}{advice}");
    Some(UnmatchedName { text, is_near: near.is_some() })
}

/// Returns whether an exception or a freeze matches a target's ID or, through a veto, its own name.
pub(crate) fn protects(entry: &str, target: &Target) -> bool {
    matches_glob(entry, &target.id) || own_name(target).is_some_and(|name| matches_wildcards(entry, &name))
}

/// Returns the object that is most like a name that matches none.
#[must_use]
pub fn nearest_target<'a>(name: &str, objects: &BTreeSet<&'a TargetId>) -> Option<&'a TargetId> {
    other_spelling(name, objects).or_else(|| typo(name, objects))
}

/// Returns an object that would match, but for case, punctuation or a digest. Metrics spell names in that way.
fn other_spelling<'a>(entry: &str, objects: &BTreeSet<&'a TargetId>) -> Option<&'a TargetId> {
    // A long name is truncated in its target ID, so first look up the ID that this name would get.
    let shortened = entry.split_once('/').map(|(engine, rest)| object_target_id(engine, &[rest.to_owned()]));
    if let Some(id) = shortened.and_then(|id| objects.get(&id).copied()) {
        return Some(id);
    }
    let entry = simplify(entry);
    objects.iter().copied().find(|id| matches_wildcards(&entry, &simplify(id.as_str())))
}

/// Returns the object that `entry` is probably a typo of: one with the same prefix and a similar last
/// segment, or else one with the same last segment under any prefix.
fn typo<'a>(entry: &str, objects: &BTreeSet<&'a TargetId>) -> Option<&'a TargetId> {
    // Any two shorter names are within the distance of a typo.
    const MIN_NAME_BYTES: usize = 4;
    fn split(id: &str) -> (&str, &str) {
        id.rsplit_once('/').unwrap_or(("", id))
    }
    let (prefix, name) = split(entry);
    let mut sibling_names = Vec::new();
    for id in objects {
        let (its_prefix, its_name) = split(id.as_str());
        if its_prefix == prefix && its_name.len() >= MIN_NAME_BYTES {
            sibling_names.push(its_name);
        }
    }
    let mut ids = objects.iter().copied();
    match closest_name(name, sibling_names.into_iter()) {
        Some(similar_name) => ids.find(|id| split(id.as_str()) == (prefix, similar_name)),
        None => ids.find(|id| id.as_str().rsplit('/').next() == Some(name)),
    }
}

/// Reduces a name to lower-case letters, digits, `/` and `*`, without the digest that a changed name ends in.
fn simplify(name: &str) -> String {
    let is_digest =
        |end: &str| end.len() == DIGEST_LENGTH && end.bytes().all(|byte| byte.is_ascii_hexdigit());
    let name = name.rsplit_once('-').filter(|(_, end)| is_digest(end)).map_or(name, |(start, _)| start);
    let kept = name.chars().filter(|letter| letter.is_ascii_alphanumeric() || "/*".contains(*letter));
    kept.map(|letter| letter.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, KnownObjects, find_unmatched_names, object_target_id};
    use crate::PolicyFile;
    use quorate_documents::plan::DesiredState;

    fn file_with_exception(entry: &str) -> PolicyFile {
        let text = format!(
            "[[pattern]]\ntarget = 'airflow/pool/*'\nexcept = ['airflow/pool/{entry}']\n\
             pool = {{ min = 1, max = 9, max_step = 1, ceiling = 9 }}\n\
             cooldown = '1m'\nplans_per_hour = 1\nmax_members = 9\nmax_changing = 1"
        );
        PolicyFile::parse("policy.toml", &text).expect("it is valid")
    }

    #[test]
    fn an_exception_that_may_work_is_not_said_to_match_nothing() {
        let report = |entry: &str, pool: &str| {
            let file = file_with_exception(entry);
            let genesis = file.placeholder_genesis();
            let member = genesis.patterns()[0].member(&[pool.to_owned()], DesiredState::Slots { slots: 2 });
            let genesis = genesis.with_targets(vec![member.expect("it fits")]).expect("it fits");
            find_unmatched_names(&genesis, KnownObjects::Members).pop().map(|found| found.text)
        };
        assert_eq!(report("*_frozen", "größe_frozen"), None);
        let text = report("Billing", "billing").expect("it may be a typo");
        assert!(text.ends_with("a similar name; did you mean airflow/pool/billing?"), "{text}");
    }

    #[test]
    fn an_exception_that_protects_nothing_is_reported_with_the_nearest_object() {
        let pools = ["warehouse db", "extract_1", "extract_2", "größe_frozen"];
        let listed = BTreeMap::from(pools.map(|name| {
            (object_target_id("airflow/pool", &[name.to_owned()]), format!("airflow/pool/{name}"))
        }));
        for (entry, expected) in [
            ("warehouse db", None),
            ("warehouse*", None),
            ("*_frozen", None),
            ("extract_1", None),
            ("warehouse_db", Some("did you mean airflow/pool/warehouse_db-")),
            ("Warehouse DB", Some("did you mean airflow/pool/warehouse_db-")),
            ("extrct_2", Some("did you mean airflow/pool/extract_2?")),
            ("billing", Some("matches no object")),
        ] {
            let file = file_with_exception(entry);
            let genesis = file.placeholder_genesis();
            assert_eq!(find_unmatched_names(genesis, KnownObjects::None), [], "{entry}");
            match (&find_unmatched_names(genesis, KnownObjects::Listed(&listed))[..], expected) {
                ([], None) => {}
                ([found], Some(text)) if found.text.contains(text) => {
                    assert_eq!(found.is_near, text.contains("mean"), "{entry}");
                }
                (found, _) => panic!("{entry}: {found:?}"),
            }
        }
    }
}
