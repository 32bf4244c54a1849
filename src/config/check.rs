//! Validates a policy file or a replica file. The kind of file is inferred from its keys, and the files that
//! it refers to are not opened. Invariant: a policy file is never validated as a replica file, or the
//! reverse.

use std::path::Path;

use crate::{policy_file::PolicyFile, replica::ReplicaConfig};
use quorate_runtime::config_file::ConfigError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValidatedFile {
    Policy(PolicyFile),
    Replica,
}

/// Validates a policy file or a replica file.
pub fn check_file(path: &Path) -> Result<ValidatedFile, ConfigError> {
    let file = path.display().to_string();
    let text = quorate_runtime::text_file::read(path)
        .map_err(|error| ConfigError::for_whole_file(&file, format!("cannot be read: {error}")))?;
    check_text(&file, &text)
}

/// Validates the text as a replica file if it has a key of one, and none of a policy file's main tables.
/// Anything else is validated as a policy file.
fn check_text(file: &str, text: &str) -> Result<ValidatedFile, ConfigError> {
    // This shortcut avoids parsing a huge policy file twice.
    if PolicyFile::count_target_tables(text) > 0 {
        return PolicyFile::parse(file, text).map(ValidatedFile::Policy);
    }
    // If the text is not valid TOML, the parser that is called below reports the error.
    let table: toml::Table = toml::from_str(text).unwrap_or_default();
    let is_policy =
        ["cycle", "target", "source", "relay", "policy"].iter().any(|key| table.contains_key(*key));
    let looks_like_a_replica = ReplicaConfig::REPLICA_FILE_KEYS.iter().any(|key| table.contains_key(*key));
    if looks_like_a_replica && !is_policy {
        ReplicaConfig::check_text(file, text).map(|()| ValidatedFile::Replica)
    } else {
        PolicyFile::parse(file, text).map(ValidatedFile::Policy)
    }
}

#[cfg(test)]
mod tests {
    use super::{ValidatedFile, check_text};
    use crate::{POLICY_EXAMPLE, REPLICA_EXAMPLE};

    #[test]
    fn the_kind_of_a_file_is_inferred_from_its_keys() {
        assert_eq!(check_text("replica.toml", REPLICA_EXAMPLE), Ok(ValidatedFile::Replica));
        assert!(matches!(check_text("policy.toml", POLICY_EXAMPLE), Ok(ValidatedFile::Policy(_))));
        let error = check_text("f", "data_dir = \"a\"\npeer = []").expect_err("a misspelt key");
        assert_eq!(error.to_string(), "f:2:1: `peer` is not known here; did you mean `peers`?");
        let error = check_text("f", "[[polcy]]").expect_err("a misspelt key");
        assert_eq!(error.message(), "`polcy` is not known here; did you mean `policy`?");
        assert!(check_text("f", "data_dir = ").is_err());
    }
}
