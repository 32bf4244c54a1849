//! Profiles: files that hold a cluster's root and name the operator's key. A profile contains no secret.

use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

use crate::{ClientError, session::user_directory};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::{config_file::ConfigText, text_file};

pub const DEFAULT_PROFILE: &str = "default";

/// The contents of a profile. Relative paths are relative to its directory.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Profile {
    pub operator_key: Option<PathBuf>,
    /// For a cluster whose root has no API addresses, the replicas' URLs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<String>,
    pub ca: Option<PathBuf>,
    pub token_file: Option<PathBuf>,
    /// The signed root.
    pub root: String,
}

impl Profile {
    pub fn read(path: &Path) -> Result<Self, ClientError> {
        let file = path.display().to_string();
        let text =
            text_file::read(path).map_err(|error| ClientError::UnreadableProfile(path.to_owned(), error))?;
        ConfigText { file: &file, text: &text }.parse().map_err(ClientError::InvalidProfile)
    }

    /// Returns whether the profile's root has one of these comma-separated URLs as an API address.
    pub fn lists_any(&self, urls: &str) -> bool {
        let Ok(root) = VerifiedRoot::verify_pinned(self.root.as_bytes()) else { return false };
        let mut addresses =
            urls.split(',').filter_map(|url| url.trim_end_matches('/').strip_prefix("https://"));
        addresses
            .any(|address| root.root().replicas.iter().any(|replica| replica.api.as_deref() == Some(address)))
    }
}

pub fn is_profile_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "toml")
}

pub fn profile_directory() -> Result<PathBuf, ClientError> {
    user_directory("XDG_CONFIG_HOME", ".config").ok_or(ClientError::NoProfileDirectory)
}

/// Returns the file of a profile that is given by its name, or as `FILE.toml`.
pub fn profile_path(name: &Path) -> Result<PathBuf, ClientError> {
    if is_profile_file(name) {
        return Ok(name.to_owned());
    }
    let directory = profile_directory()?;
    let is_allowed = |character: char| character.is_alphanumeric() || "._-".contains(character);
    match name.to_str() {
        Some(text) if !text.is_empty() && text.chars().all(is_allowed) => {
            Ok(directory.join(format!("{text}.toml")))
        }
        Some(_) | None => Err(ClientError::InvalidProfileName(name.to_owned())),
    }
}
