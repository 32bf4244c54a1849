//! `quorate doctor`: checks a party's setup end to end, and prints a fix for each problem. It changes
//! nothing.

mod cluster;
mod files;
mod report;

use std::path::{Path, PathBuf};

use self::report::Report;
use crate::{
    ExitCode, Failure,
    common::{connection::ClusterFlags, files::read_replica_file, profile::selects_team},
    output::CliOutput,
};
use quorate_client::files::read_root;
use quorate_config::PolicyFile;
use quorate_engines::discovery::Permission;
use quorate_runtime::causes::error_chain;
use quorate_team::{TeamDirectory, check_permissions};

const EXAMPLES: &str = "\
Examples:
  quorate doctor
      check the files in this directory, and the cluster of the default profile
  quorate doctor --dir /etc/quorate --root root.json --operator-key operator.key

It lists the same problems as `quorate status`. It also checks secret files and their permissions, replica.toml, the \
operator's key, this machine's clock, the replicas' versions, and a team's login to its engine. To check another agent's access to its engine, run `quorate \
agent check` on its machine.

Exit codes: 0 no problems, 3 only warnings, 1 a check failed.";

/// Check this party's setup and the cluster, and show how to fix each problem
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DoctorArgs {
    /// The directory with this party's keys [default: the team's directory if there is one, or else the current one]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The replica's configuration file [default: replica.toml in --dir, if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// Checks this party's files, then the cluster, then a team's login to its engine, and prints all results.
pub(crate) async fn run(
    DoctorArgs { dir, config, mut cluster }: DoctorArgs,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    // The team's directory is the default only if the selected root is that team's.
    let dir = dir.unwrap_or_else(|| match selects_team() {
        Some(team) if cluster.access.root == Some(team.profile()) => team.path().to_owned(),
        Some(_) | None => ".".into(),
    });
    let mut report = Report::default();
    files::check_secret_files(&dir, &mut report);

    let config_file = config.or_else(|| {
        let default = dir.join("replica.toml");
        default.exists().then_some(default)
    });
    if let Some(file) = config_file
        && let Some(config) = files::check_replica_file(&file, &mut report)
    {
        // Without a profile or `--root`, the cluster checks below use the replica's root.
        let selected_root = cluster.access.root.get_or_insert_with(|| config.root_file.clone());
        if are_of_different_clusters(selected_root, &config.root_file) {
            report.fail(
                "config",
                "the replica belongs to another cluster than the profile or --root",
                "select its cluster with --profile",
            );
        }
    }

    let team = TeamDirectory::find(Some(&dir)).ok();
    // The watcher reads the replica's file too, whose errors are reported above.
    if let Some(team) = &team
        && read_replica_file(&team.replica_file()).is_ok()
    {
        files::check_watcher(team, &mut report);
    }

    cluster::check(&cluster, &mut report).await;
    check_login(team, &mut report).await;
    report.print(output)
}

/// Returns whether both root files are readable, and belong to different clusters.
fn are_of_different_clusters(one: &Path, other: &Path) -> bool {
    let Ok(one) = read_root(one) else { return false };
    let Ok(other) = read_root(other) else { return false };
    one.committee().cluster() != other.committee().cluster()
}

/// Checks that the engine lets a team's agent change the objects of each pattern in the team's policy file.
/// Without a team or a readable policy file, it only reports that nothing was checked.
async fn check_login(team: Option<TeamDirectory>, report: &mut Report) {
    if let Some(team) = team
        && let Ok(file) = PolicyFile::read(&team.policy())
    {
        match Box::pin(check_permissions(&team, file.placeholder_genesis().patterns())).await {
            Ok(permissions) => {
                for (pattern, permission) in permissions {
                    let detail = format!("{pattern}: {permission}");
                    match permission {
                        // An unknown permission is not a problem that the user could fix.
                        Permission::Granted | Permission::Unknown(_) => report.pass("engine", detail),
                        Permission::Denied | Permission::DeniedForAll => {
                            report.warn("engine", detail, Permission::ADVICE);
                        }
                    }
                }
            }
            Err(error) => report.warn("engine", error_chain(&error), "correct agent.toml"),
        }
    }
    // This appears only if nothing above produced a result, for example without a team.
    report.otherwise_pass(
        "engine",
        "the agents' logins were not checked; run `quorate agent check` on their machines",
    );
}
