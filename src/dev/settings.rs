//! The settings and ports of a development cluster. They are saved as `dev.json` in its directory, so that a
//! second start resumes it.
//!
//! Invariant: the settings that a cluster was created with never change, except for its ports and databases.

use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use crate::database::DatabaseTemplate;
use quorate_config::bootstrap::ClusterLayout;
use quorate_runtime::durable::replace_file;

/// The format version of a development cluster's directory. It covers the layout and the formats of all files
/// in it.
const DIRECTORY_FORMAT_VERSION: u32 = 2;

/// The options from the command line. An omitted option takes the saved value or the default.
#[derive(Clone, Debug, Default)]
pub struct DevOptions {
    pub replicas: Option<u16>,
    /// The first of the replicas' ports.
    pub base_port: Option<u16>,
    /// The relay's port.
    pub otlp_port: Option<u16>,
    /// The speed at which telemetry is replayed, as a multiple of real time, in text form.
    pub speed: Option<String>,
    pub policy: Option<PathBuf>,
    /// The URL template for the replicas' databases. Without it, the cluster uses a private Postgres server.
    pub database: Option<DatabaseTemplate>,
}

/// The kind of Postgres server that a development cluster uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseKind {
    /// A private server whose data is in the cluster's directory.
    Private,
    /// An existing, external server. Each replica's directory stores its database URL.
    External,
}

/// The saved settings of a development cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DevSettings {
    version: u32,
    made_by: String,
    pub replicas: u16,
    /// The first of the replicas' ports. Each replica uses two.
    pub base_port: u16,
    /// The relay's port.
    pub otlp_port: u16,
    /// The speed at which telemetry is replayed, as a multiple of real time.
    pub speed: String,
    /// The kind of Postgres server that the cluster uses.
    pub database: DatabaseKind,
    /// The policy file that the cluster is created from. `None` selects the default policies.
    pub policy: Option<PathBuf>,
}

/// The fields of `dev.json` that are the same in every format version.
#[derive(Deserialize)]
struct DevVersionHeader {
    version: u32,
    made_by: Option<String>,
}

/// The settings for a directory, and whether its cluster has been created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResolvedDevSettings {
    pub(crate) settings: DevSettings,
    /// Whether the root exists, which means that the cluster was fully created.
    pub(crate) is_created: bool,
}

/// The reason why a directory cannot be used with the given options.
#[derive(Debug, thiserror::Error)]
pub enum DevSettingsError {
    #[error(
        "{}: this cluster was created with {name} {made}, not {asked}; omit the flag to resume it, or \
         choose another --data-dir", folder.display()
    )]
    MadeOtherwise { folder: PathBuf, name: &'static str, made: String, asked: String },
    /// The replicas' ports cannot change, because a root after the first contains their addresses.
    #[error(
        "{}: this cluster's root contains the replicas' addresses, so --base-port must remain {base_port}; omit \
         the flag to resume it", directory.display()
    )]
    PortsInRoot { directory: PathBuf, base_port: u16 },
    #[error(
        "{}: created by quorate {made_by} (directory format {made}); this is quorate {}, which reads \
         only format {DIRECTORY_FORMAT_VERSION}; choose another --data-dir, or delete this one if its data is not needed",
        folder.display(), env!("CARGO_PKG_VERSION")
    )]
    OtherVersion { folder: PathBuf, made: u32, made_by: String },
    /// `dev.json` cannot be parsed.
    #[error(
        "{}: damaged: {why}; restore it from a backup, or choose another --data-dir", path.display()
    )]
    Damaged { path: PathBuf, why: String },
    /// The directory contains a cluster that `quorate dev` did not create.
    #[error(
        "{}: contains a cluster (root.json) that `quorate dev` did not create (no dev.json); start its \
         replicas with `quorate run`, or choose another --data-dir", folder.display()
    )]
    NotOurs { folder: PathBuf },
    #[error(
        "{}: replicas have run here, but root.json is missing; restore it from a copy (each agent has \
             one in its `envelopes` directory), or choose another --data-dir", folder.display()
    )]
    RootLost { folder: PathBuf },
    /// `dev.json` cannot be read or written.
    #[error("{}: {error}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        error: io::Error,
    },
    #[error(
        "--base-port {base_port}: {replicas} replicas need {} consecutive ports, which would exceed \
         port 65535; choose at most {}", replicas * 2, 65_536 - u32::from(*replicas) * 2
    )]
    Ports { base_port: u16, replicas: u16 },
    #[error(
        "--otlp-port {otlp_port}: the replicas use ports {base_port} to {last}; choose a port outside \
         that range, or another --base-port"
    )]
    Overlap { otlp_port: u16, base_port: u16, last: u16 },
}

impl DevSettings {
    /// Returns the directory's saved settings with the ports and databases that `asked` overrides. If no
    /// settings are saved, builds them from `asked`.
    ///
    /// # Errors
    /// Returns [`DevSettingsError`] if the cluster was created with different settings, or not by
    /// `quorate dev`.
    pub(crate) fn resolve(
        directory: &Path,
        asked: &DevOptions,
    ) -> Result<ResolvedDevSettings, DevSettingsError> {
        let layout = ClusterLayout::new(directory.to_owned());
        let is_created = layout.root_path().exists();
        let saved = Self::read(directory)?;
        if is_created {
            let Some(saved) = &saved else {
                return Err(DevSettingsError::NotOurs { folder: directory.to_owned() });
            };
            saved.check_unchanged(directory, asked)?;
            saved.check_port_change(&layout, directory, asked)?;
        } else if any_replica_has_file(&layout, "journal") {
            // A cluster has run here and lost its root, so a new one must not be created on top of it.
            return Err(DevSettingsError::RootLost { folder: directory.to_owned() });
        }
        let settings = Self::merge_with_options(saved, asked);
        settings.check_ports()?;
        Ok(ResolvedDevSettings { settings, is_created })
    }

    /// Refuses another base port after the first epoch, because later roots contain the replicas' addresses.
    fn check_port_change(
        &self,
        layout: &ClusterLayout,
        directory: &Path,
        asked: &DevOptions,
    ) -> Result<(), DevSettingsError> {
        let moves_ports = asked.base_port.is_some_and(|port| port != self.base_port);
        // A replica keeps what it needs of a finished epoch under `ended-EPOCH`.
        let has_first_epoch_ended = || any_replica_has_file(layout, "ended-1");
        if moves_ports && has_first_epoch_ended() {
            return Err(DevSettingsError::PortsInRoot {
                directory: directory.to_owned(),
                base_port: self.base_port,
            });
        }
        Ok(())
    }

    /// Reads `dev.json`. Returns `None` if it does not exist.
    fn read(directory: &Path) -> Result<Option<Self>, DevSettingsError> {
        let path = Self::settings_path(directory);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(DevSettingsError::Io { path, error }),
        };
        let damaged = |error: serde_json::Error| DevSettingsError::Damaged {
            path: path.clone(),
            why: error.to_string(),
        };
        // Check the version first, so that another format is not reported as a damaged file.
        let header: DevVersionHeader = serde_json::from_str(&text).map_err(damaged)?;
        if header.version != DIRECTORY_FORMAT_VERSION {
            return Err(DevSettingsError::OtherVersion {
                folder: directory.to_owned(),
                made: header.version,
                made_by: header.made_by.unwrap_or_else(|| "of an earlier version".to_owned()),
            });
        }
        serde_json::from_str(&text).map(Some).map_err(damaged)
    }

    /// Checks that the options do not change `--replicas`, `--speed` or `--policy`, on which the root and the
    /// genesis depend.
    fn check_unchanged(&self, directory: &Path, asked: &DevOptions) -> Result<(), DevSettingsError> {
        let replicas = asked.replicas.map(|number| number.to_string());
        // The policy's saved value is a description, so the paths are compared here and not in the loop.
        let other_policy = if asked.policy == self.policy {
            None
        } else {
            asked.policy.as_ref().map(|path| path.display().to_string())
        };
        let saved_policy = self.policy.as_ref().map_or("the default policies".to_owned(), |path| {
            format!("{} (saved as genesis.toml)", path.display())
        });
        // Each entry has the flag, the saved value, and the value on the command line, if any.
        let fixed_settings = [
            ("--replicas", self.replicas.to_string(), replicas),
            ("--speed", self.speed.clone(), asked.speed.clone()),
            ("--policy", saved_policy, other_policy),
        ];
        for (name, saved_value, asked) in fixed_settings {
            if let Some(asked) = asked
                && asked != saved_value
            {
                return Err(DevSettingsError::MadeOtherwise {
                    folder: directory.to_owned(),
                    name,
                    made: saved_value,
                    asked,
                });
            }
        }
        Ok(())
    }

    /// Returns the saved settings, or else the defaults, overridden by the options on the command line.
    fn merge_with_options(saved: Option<Self>, asked: &DevOptions) -> Self {
        let saved = saved.unwrap_or_else(|| Self {
            version: DIRECTORY_FORMAT_VERSION,
            made_by: env!("CARGO_PKG_VERSION").to_owned(),
            replicas: 4,
            base_port: 7100,
            otlp_port: 4318,
            speed: "1".to_owned(),
            database: DatabaseKind::Private,
            policy: None,
        });
        Self {
            replicas: asked.replicas.unwrap_or(saved.replicas),
            base_port: asked.base_port.unwrap_or(saved.base_port),
            otlp_port: asked.otlp_port.unwrap_or(saved.otlp_port),
            speed: asked.speed.clone().unwrap_or(saved.speed),
            database: if asked.database.is_some() { DatabaseKind::External } else { saved.database },
            policy: asked.policy.clone().or(saved.policy),
            ..saved
        }
    }

    /// Checks that the replicas' ports, two for each, end by port 65535 and do not include the relay's.
    fn check_ports(&self) -> Result<(), DevSettingsError> {
        let Self { replicas, base_port, otlp_port, .. } = *self;
        let last = base_port.checked_add(replicas.saturating_mul(2).saturating_sub(1));
        match last {
            None => Err(DevSettingsError::Ports { base_port, replicas }),
            Some(last) if (base_port..=last).contains(&otlp_port) => {
                Err(DevSettingsError::Overlap { otlp_port, base_port, last })
            }
            Some(_) => Ok(()),
        }
    }

    pub(crate) fn save(&self, directory: &Path) -> Result<(), DevSettingsError> {
        let path = Self::settings_path(directory);
        let text = serde_json::to_vec_pretty(self).map_err(io::Error::other);
        text.and_then(|text| replace_file(&path, &text)).map_err(|error| DevSettingsError::Io { path, error })
    }

    fn settings_path(directory: &Path) -> PathBuf {
        directory.join("dev.json")
    }

    /// Returns a replica's peer address and its API address.
    #[must_use]
    pub fn replica_addresses(&self, index: u16) -> (SocketAddr, SocketAddr) {
        let peer = self.base_port + 2 * index;
        (loopback_address(peer), loopback_address(peer + 1))
    }

    #[must_use]
    pub fn otlp_address(&self) -> SocketAddr {
        loopback_address(self.otlp_port)
    }

    /// Returns every address that must be free, with the flag that changes it.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (SocketAddr, &'static str)> {
        let replicas = (0..self.replicas).flat_map(|index| {
            let (peer, http) = self.replica_addresses(index);
            [(peer, "--base-port"), (http, "--base-port")]
        });
        replicas.chain([(self.otlp_address(), "--otlp-port")])
    }
}

/// Returns whether the directory of some replica contains the file `name`.
fn any_replica_has_file(layout: &ClusterLayout, name: &str) -> bool {
    let directories = (0..u16::MAX).map(|index| layout.replica_dir(usize::from(index)));
    directories.take_while(|directory| directory.exists()).any(|directory| directory.join(name).exists())
}

fn loopback_address(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

#[cfg(test)]
mod tests {
    use super::{DatabaseKind, DevOptions, DevSettings, DevSettingsError, ResolvedDevSettings};
    use std::{fs, path::Path};

    fn resolve_settings(directory: &Path, asked: &DevOptions) -> Result<ResolvedDevSettings, String> {
        DevSettings::resolve(directory, asked).map_err(|error| error.to_string())
    }

    #[test]
    fn an_existing_cluster_can_change_its_ports_but_not_what_its_root_depends_on() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let asked = DevOptions { replicas: Some(5), speed: Some("20".to_owned()), ..DevOptions::default() };
        let made = resolve_settings(directory.path(), &asked).expect("the directory is new");
        assert!(!made.is_created && made.settings.replicas == 5 && made.settings.otlp_port == 4318);
        made.settings.save(directory.path()).expect("the directory exists");
        fs::write(directory.path().join("root.json"), "").expect("the directory exists");

        let again = resolve_settings(directory.path(), &DevOptions::default()).expect("resumed");
        assert_eq!(again, ResolvedDevSettings { is_created: true, ..made.clone() });
        let moved = resolve_settings(
            directory.path(),
            &DevOptions { base_port: Some(9100), ..DevOptions::default() },
        );
        assert_eq!(
            moved.expect("ports may change").settings,
            DevSettings { base_port: 9100, ..made.settings }
        );
        let replica = super::ClusterLayout::new(directory.path().to_owned()).replica_dir(0);
        fs::create_dir_all(&replica).and_then(|()| fs::write(replica.join("ended-1"), "")).expect("writable");
        let moved = DevOptions { base_port: Some(9100), ..DevOptions::default() };
        let refused = resolve_settings(directory.path(), &moved).expect_err("the first epoch has ended");
        assert!(refused.contains("--base-port must remain"), "{refused}");
        let rows = [
            (DevOptions { replicas: Some(4), ..DevOptions::default() }, "created with --replicas 5, not 4"),
            (
                DevOptions { speed: Some("1".to_owned()), ..DevOptions::default() },
                "created with --speed 20, not 1",
            ),
            (
                DevOptions { policy: Some("my.toml".into()), ..DevOptions::default() },
                "created with --policy the default policies, not my.toml",
            ),
        ];
        for (asked, words) in rows {
            let reported = resolve_settings(directory.path(), &asked).expect_err(words);
            assert!(reported.contains(words) && reported.contains("choose another --data-dir"), "{reported}");
        }
    }

    #[test]
    fn an_interrupted_bootstrap_can_be_repeated_with_any_flags() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let asked = DevOptions { replicas: Some(7), policy: Some("my.toml".into()), ..DevOptions::default() };
        let made = resolve_settings(directory.path(), &asked).expect("the directory is new").settings;
        made.save(directory.path()).expect("the directory exists");
        let again = resolve_settings(directory.path(), &DevOptions::default())
            .expect("the cluster is not created yet");
        assert_eq!(again, ResolvedDevSettings { settings: made, is_created: false });
        let other =
            resolve_settings(directory.path(), &DevOptions { replicas: Some(1), ..DevOptions::default() });
        assert_eq!(other.expect("nothing depends on it yet").settings.replicas, 1);
    }

    #[test]
    fn incompatible_directories_are_rejected_with_a_suggested_fix() {
        let settings = r#"{"version":2,"made_by":"0.1.0","replicas":4,"base_port":7100,"otlp_port":4318,"speed":"1","database":"private","policy":null}"#;
        let old = r#"{"version":1,"replicas":4,"base_port":7100,"otlp_port":4318,"speed":"1"}"#;
        let newer =
            settings.replace(":2,", ":3,").replace("0.1.0", "9.9.9").replace("null", "null,\"more\":1");
        let rows: &[(&[(&str, &str)], &str)] = &[
            (&[("dev.json", old)], "quorate of an earlier version (directory format 1)"),
            (&[("dev.json", &newer)], "created by quorate 9.9.9 (directory format 3)"),
            (&[("dev.json", &settings[..30])], "dev.json: damaged: EOF"),
            (&[("dev.json", &settings.replace("speed", "sped"))], "dev.json: damaged: unknown field `sped`"),
            (&[("root.json", "")], "that `quorate dev` did not create (no dev.json)"),
            (&[("dev.json", settings), ("replicas/r0/journal", "")], "but root.json is missing; restore it"),
        ];
        for (files, words) in rows {
            let directory = tempfile::tempdir().expect("a temporary directory");
            for (name, text) in *files {
                let path = directory.path().join(name);
                fs::create_dir_all(path.parent().expect("the path has a parent"))
                    .expect("the directory is writable");
                fs::write(path, text).expect("the directory is writable");
            }
            let reported = resolve_settings(directory.path(), &DevOptions::default()).expect_err(words);
            assert!(reported.contains(words) && reported.contains("choose another --data-dir"), "{reported}");
        }
    }

    #[test]
    fn ports_must_be_in_range_and_not_overlap() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let refused = |base_port, otlp_port| {
            let asked = DevOptions { base_port: Some(base_port), otlp_port, ..DevOptions::default() };
            DevSettings::resolve(directory.path(), &asked)
        };
        let reported = refused(65_530, None).expect_err("eight ports are needed").to_string();
        assert!(reported.contains("choose at most 65528"), "{reported}");
        assert!(refused(65_528, None).is_ok());
        assert!(matches!(refused(4311, None), Err(DevSettingsError::Overlap { last: 4318, .. })));
        assert!(refused(4310, None).is_ok(), "the relay's port is the next one");
        assert!(matches!(refused(7100, Some(7107)), Err(DevSettingsError::Overlap { .. })));
    }

    #[test]
    fn the_use_of_external_databases_is_saved() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let database = "postgres://me@host/quorate_{replica}".parse().ok();
        let made = resolve_settings(directory.path(), &DevOptions { database, ..DevOptions::default() })
            .expect("the directory is new");
        made.settings.save(directory.path()).expect("the directory exists");
        let again = resolve_settings(directory.path(), &DevOptions::default())
            .expect("the directory has saved settings");
        assert_eq!(again.settings.database, DatabaseKind::External);
    }
}
