//! Converts the names that people write in files and commands to the IDs of targets.

use quorate_documents::pattern::{ObjectKind, object_target_id};
use quorate_types::TargetId;

/// Converts a name as its engine spells it, such as `airflow/dag/my dag`, to the valid ID of its target. In
/// `POLICY@TARGET`, the target part is converted. A valid ID, a pattern with `*` and any other text are
/// returned as they are.
#[must_use]
pub fn resolve_target_name(text: &str) -> String {
    // An `@` after a slash is taken to be part of an object's name.
    if let Some((policy, target)) = text.split_once('@')
        && !policy.contains('/')
    {
        return format!("{policy}@{}", resolve_target_name(target));
    }
    let is_glob = text.contains('*');
    if names_objects(text)
        && !is_glob
        && TargetId::new(text).is_err()
        && let Some((base, name)) = text.rsplit_once('/')
    {
        return object_target_id(base, &[name.to_owned()]).to_string();
    }
    text.to_owned()
}

fn names_objects(text: &str) -> bool {
    let kind = text.split('/').nth(1);
    ObjectKind::ALL.iter().any(|known| Some(known.segment()) == kind)
}
