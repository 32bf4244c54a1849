//! The flags that decide which replicas a command asks, and how it authenticates.

use std::{path::PathBuf, sync::Once};

use crate::ClientFlags;
use crate::output::print_error;
use quorate_client::ClusterAccess;
use quorate_team::TeamDirectory;

/// The flags that identify the cluster and the operator.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct AccessFlags {
    /// The pinned root, which responses are verified against. If it lists API addresses, --replica is not
    /// needed [default: the profile's]
    #[arg(long, env = "QUORATE_ROOT", value_name = "FILE", hide_default_value = true)]
    pub(crate) root: Option<PathBuf>,
    /// The operator's key: a secret key file, an OpenSSH public key whose key is in ssh-agent, or a signer
    /// file [default: the profile's]
    #[arg(long, env = "QUORATE_OPERATOR_KEY", value_name = "FILE", hide_default_value = true)]
    pub(crate) operator_key: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) reach: ClientFlags,
}

/// The flags of a command that asks all replicas.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ClusterFlags {
    /// A replica's address, such as https://HOST:PORT; repeat for each replica [default: those in the root,
    /// or else the four replicas of `quorate dev`]
    #[arg(
        long = "replica",
        env = "QUORATE_REPLICAS",
        hide_env_values = true,
        value_delimiter = ',',
        value_name = "URL",
        hide_default_value = true
    )]
    pub(crate) replicas: Vec<String>,
    #[command(flatten)]
    pub(crate) access: AccessFlags,
}

impl AccessFlags {
    /// Returns the team whose cluster the flags select.
    pub(crate) fn team(&self) -> Option<TeamDirectory> {
        TeamDirectory::owning(self.root.as_deref()?)
    }

    /// Returns the access to these replicas, or to the default ones if there are none.
    pub(crate) fn access_to(&self, replicas: impl IntoIterator<Item = impl Into<String>>) -> ClusterAccess {
        ClusterAccess {
            replicas: replicas.into_iter().map(Into::into).collect(),
            root: self.root.clone(),
            operator_key: self.operator_key.clone(),
            settings: self.reach.settings(),
        }
    }
}

impl ClusterFlags {
    /// Returns the access to the selected replicas. The first call prints a note if they belong to a team
    /// whose `quorate up` is not running.
    pub(crate) fn to_access(&self) -> ClusterAccess {
        static CHECKED: Once = Once::new();
        // Without the note, some commands would retry for a minute and print nothing.
        CHECKED.call_once(|| {
            if let Some(team) = self.access.team()
                && self.replicas.is_empty()
                && team.is_down()
            {
                print_error(format_args!(
                    "note: `quorate up` is not running in {}, or is still starting",
                    team.path().display()
                ));
            }
        });
        self.access.access_to(&self.replicas)
    }
}

/// The condition for an `await_*` query that returns the first value on which the replicas agree.
pub(crate) const fn accept_any<T>(_value: &T) -> bool {
    true
}
