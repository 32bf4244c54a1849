//! Finds the exceptions and freezes that match no object, and therefore protect nothing.
//!
//! Invariant: an entry that may name an unknown object is reported only if it is another spelling of a known one.

use std::collections::BTreeSet;

use quorate_documents::{genesis::Genesis, pattern::object_target_id, policy::matches_glob};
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
    /// The engine has listed these, including those that a pattern leaves out.
    Listed(&'a BTreeSet<TargetId>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmatchedName {
    pub text: String,
    /// Whether it nearly matches a real object, which it was probably meant to protect.
    pub is_near: bool,
}

#[must_use]
pub fn find_unmatched_names(genesis: &Genesis, known: KnownObjects<'_>) -> Vec<UnmatchedName> {
    let mut objects = BTreeSet::from_iter(genesis.present_targets().map(|(_, target)| &target.id));
    if let KnownObjects::Listed(listed) = known {
        objects.extend(listed);
    }
    let may_be_member = |entry: &str| genesis.patterns().iter().any(|pattern| pattern.may_overlap(entry));
    let knows_targets = |entry: &str| !matches!(known, KnownObjects::None) || !may_be_member(entry);
    let mut found = Vec::new();
    let mut check = |place: String, entry: &str, noun: &str, knows_all: bool| {
        if objects.iter().any(|id| matches_glob(entry, id)) {
            return;
        }
        // If some objects are unknown, what looks like a typo may be one of them.
        let near = if knows_all { nearest_target(entry, &objects) } else { other_spelling(entry, &objects) };
        if knows_all || near.is_some() {
            let advice = near.map_or_else(String::new, |near| format!("; did you mean {near}?"));
            let text = format!("{place} {entry:?} matches no {noun}{advice}");
            found.push(UnmatchedName { text, is_near: near.is_some() });
        }
    };
    for pattern in genesis.patterns() {
        for entry in &pattern.names.except {
            let is_listed = matches!(known, KnownObjects::Listed(_));
            check(format!("pattern {}: the exception", pattern.name()), entry, "object", is_listed);
        }
    }
    for policy in genesis.templates().iter().map(|template| &template.policy) {
        // The report on the coverage has the exceptions among listed targets. A pattern's own are checked above.
        let is_own = |entry: &&String| {
            may_be_member(entry)
                && genesis.patterns().iter().all(|pattern| !pattern.names.except.contains(*entry))
        };
        for entry in policy.for_each.iter().flat_map(|each| &each.except).filter(is_own) {
            check(format!("policy {}: the exception", policy.name), entry, "target", knows_targets(entry));
        }
    }
    for (name, calendar) in &genesis.governance.calendars {
        for entry in &calendar.freezes {
            check(format!("calendar {name}: the pattern"), entry, "target", knows_targets(entry));
        }
    }
    found
}

/// Returns the object that is most like a name that matches none.
#[must_use]
pub fn nearest_target<'a>(name: &str, objects: &BTreeSet<&'a TargetId>) -> Option<&'a TargetId> {
    other_spelling(name, objects).or_else(|| typo(name, objects))
}

/// Returns an object that would match, but for case, punctuation or a digest. Metrics spell names in that way.
fn other_spelling<'a>(entry: &str, objects: &BTreeSet<&'a TargetId>) -> Option<&'a TargetId> {
    // A long name is cut short.
    let shortened = entry.split_once('/').map(|(engine, rest)| object_target_id(engine, &[rest.to_owned()]));
    if let Some(id) = shortened.and_then(|id| objects.get(&id).copied()) {
        return Some(id);
    }
    let entry = simplify(entry);
    objects.iter().copied().find(|id| matches_wildcards(&entry, &simplify(id.as_str())))
}

/// Returns an object of the same kind with a similar last segment, or one with the same last segment.
fn typo<'a>(entry: &str, objects: &BTreeSet<&'a TargetId>) -> Option<&'a TargetId> {
    let split = |name: &'a str| name.rsplit_once('/').unwrap_or(("", name));
    let (base, name) = entry.rsplit_once('/').unwrap_or(("", entry));
    let siblings = objects.iter().map(|id| split(id.as_str())).filter(|(own, _)| *own == base);
    // Any two very short names are within the distance of a typo.
    let near = closest_name(name, siblings.map(|(_, name)| name).filter(|other| other.len() > 3));
    let is_meant = |id: &&'a TargetId| {
        let (its_base, its_name) = split(id.as_str());
        match near {
            Some(near) => its_base == base && its_name == near,
            None => its_name == name,
        }
    };
    objects.iter().copied().find(is_meant)
}

fn simplify(name: &str) -> String {
    let is_digest =
        |end: &str| end.len() == DIGEST_LENGTH && end.bytes().all(|byte| byte.is_ascii_hexdigit());
    let name = name.rsplit_once('-').filter(|(_, end)| is_digest(end)).map_or(name, |(start, _)| start);
    let kept = name.chars().filter(|letter| letter.is_ascii_alphanumeric() || "/*".contains(*letter));
    kept.map(|letter| letter.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::{BTreeSet, KnownObjects, find_unmatched_names, object_target_id};
    use crate::PolicyFile;

    #[test]
    fn an_exception_that_protects_nothing_is_reported_with_the_nearest_object() {
        let pools = ["warehouse db", "extract_1", "extract_2"];
        let listed = BTreeSet::from(pools.map(|name| object_target_id("airflow/pool", &[name.to_owned()])));
        for (entry, expected) in [
            ("warehouse db", None),
            ("warehouse d*", None),
            ("* db", None),
            ("extract_1", None),
            ("warehouse_db", Some("did you mean airflow/pool/warehouse_db-")),
            ("Warehouse DB", Some("did you mean airflow/pool/warehouse_db-")),
            ("extrct_2", Some("did you mean airflow/pool/extract_2?")),
            ("billing", Some("matches no object")),
        ] {
            let text = format!(
                "[[pattern]]\ntarget = 'airflow/pool/*'\nexcept = ['airflow/pool/{entry}']\n\
                 pool = {{ min = 1, max = 9, max_step = 1, ceiling = 9 }}\n\
                 cooldown = '1m'\nplans_per_hour = 1\nmax_members = 9\nmax_changing = 1"
            );
            let file = PolicyFile::parse("policy.toml", &text).expect("it is valid");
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
