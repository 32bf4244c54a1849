//! Detects import cycles: sets of files in which no file can be understood or changed without all the others.
//!
//! An item that a module re-exports from a submodule is attributed to the submodule. Invariant: a module that
//! only declares submodules and re-exports their items is never part of a cycle.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    rules::TidyViolation,
    source::{find_rust_paths, without_comments_and_strings, without_tests},
};

/// The crates that must have no import cycle. A nested crate comes before the crate whose directory contains
/// it.
const ACYCLIC_CRATES: [&str; 11] = [
    "src/agent/",
    "src/analyze/",
    "src/cli/",
    "src/client/",
    "src/console/",
    "src/consensus/io/",
    "src/consensus/",
    "src/disk/",
    "src/documents/",
    "src/knowledge/store/",
    "src/knowledge/",
];

/// The paths that each module refers to, keyed by the module's location. The key `src/cli/cluster` means
/// `src/cli/cluster.rs` or `src/cli/cluster/mod.rs`.
type PathsByModule = BTreeMap<String, Vec<Vec<String>>>;

/// Returns a violation for each module in an import cycle. `files` holds the path and text of each file.
pub(crate) fn check_import_cycles(files: &[(String, String)]) -> Vec<TidyViolation> {
    let (mut named, mut imports) = (PathsByModule::new(), PathsByModule::new());
    for (path, text) in files {
        if let Some(place) = path.strip_suffix(".rs")
            && ACYCLIC_CRATES.iter().any(|directory| path.starts_with(directory))
        {
            let place = place.trim_end_matches("/mod").trim_end_matches("/lib").to_owned();
            let code = without_comments_and_strings(text);
            let shipped = without_tests(path, &code);
            let all = |code: &str| find_rust_paths(code).into_iter().map(|(_, path)| path).collect();
            let mut parts = shipped.split("pub use ");
            let first = parts.next().unwrap_or_default().to_owned();
            let own = parts.filter_map(|part| part.split_once(';')).fold(first, |own, (_, rest)| own + rest);
            named.insert(place.clone(), all(shipped));
            imports.insert(place, all(&own));
        }
    }
    let home = |place: &String, path: &Vec<String>| {
        defining_module(&named, place, path).filter(|home| home != place)
    };
    let needs = |(place, paths): (&String, &Vec<Vec<String>>)| {
        (place.clone(), paths.iter().filter_map(|path| home(place, path)).collect())
    };
    let mut needs: BTreeMap<String, BTreeSet<String>> = imports.iter().map(needs).collect();
    loop {
        let before = needs.clone();
        needs.retain(|_, others| others.iter().any(|other| before.contains_key(other)));
        needs.retain(|place, _| before.values().any(|others| others.contains(place)));
        needs.values_mut().for_each(|others| others.retain(|other| before.contains_key(other)));
        if needs == before {
            break;
        }
    }
    let reported = |(place, others): (&String, &BTreeSet<String>)| {
        TidyViolation::new(
            place,
            1,
            format!(
                "is in an import cycle through {others:?}: move the shared items to a module that both can \
                 import"
            ),
        )
    };
    needs.iter().map(reported).collect()
}

/// Returns the module that defines the item that the module `place` refers to as `path`. If the item is
/// defined in another crate or in `place` itself, the result is `place` or `None`.
fn defining_module(named: &PathsByModule, place: &str, path: &[String]) -> Option<String> {
    let (mut home, mut rest) = (place.to_owned(), path);
    while let Some((first, after)) = rest.split_first() {
        let inner = format!("{home}/{first}");
        home = match first.as_str() {
            "crate" => {
                let root = ACYCLIC_CRATES.iter().find(|root| format!("{place}/").starts_with(*root))?;
                root.trim_end_matches('/').to_owned()
            }
            "self" => home,
            "super" => home.rsplit_once('/')?.0.to_owned(),
            _ if named.contains_key(&inner) => inner,
            _ => break,
        };
        rest = after;
    }
    let name = rest.first().filter(|_| rest.len() < path.len());
    let is_handed_on = |path: &&Vec<String>| {
        let inner = path.iter().find(|part| *part != "self");
        path.last() == name && inner.is_some_and(|inner| named.contains_key(&format!("{home}/{inner}")))
    };
    match named.get(&home).and_then(|paths| paths.iter().find(is_handed_on)) {
        Some(path) => defining_module(named, &home, path),
        None => Some(home),
    }
}

#[test]
fn import_cycles_are_detected_and_re_exports_are_ignored() {
    let circles = |files: &[(&str, &str)]| {
        let files = files.iter().map(|(path, text)| (format!("src/cli/{path}.rs"), (*text).to_owned()));
        check_import_cycles(&files.collect::<Vec<_>>()).len()
    };
    let face = ("lib", "mod a;\nmod b;\npub use a::A;\npub use b::{B, C};\nuse a::run;");
    assert_eq!(circles(&[face, ("a", "use super::B;"), ("b", "use std::fmt;")]), 0);
    assert_eq!(circles(&[face, ("a", "use super::B;"), ("b", "fn b() { crate::a::c() }")]), 2);
    assert_eq!(
        circles(&[face, ("a", "use super::D;"), ("b", "")]),
        2,
        "the root module defines an item itself"
    );
}
