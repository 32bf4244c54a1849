//! Groups the commands in `--help`, and generates shell completions and man pages from the same definitions.

use std::{fmt::Write as _, fs, path::PathBuf};

use anyhow::Context as _;
use clap::Command;
use clap_complete::Shell;

use crate::{ExitCode, Failure, output::CliOutput};

/// The groups that `--help` shows.
const FIRST_GROUPS: usize = 2;

/// The visible commands grouped by task, with the most common group first.
const COMMAND_GROUPS: [(&str, &[&str]); 8] = [
    (
        "Everyday commands",
        &["status", "scan", "why", "history", "policy", "proposal", "stop", "resume", "silence"],
    ),
    ("Go live and recover", &["watch", "init", "backtest", "up", "test-page", "backup", "restore"]),
    ("Review and adjust", &["console", "review", "plan", "check", "relearn", "targets"]),
    ("Try it out", &["dev", "hazards", "analyze", "replay-otlp", "inspect-otlp"]),
    ("Run services", &["run", "relay", "agent"]),
    (
        "Set up and change a cluster",
        &["key", "cluster", "root", "join", "profile", "operator", "token", "config"],
    ),
    ("Verify and troubleshoot", &["doctor", "verify", "audit", "replica", "evidence", "drill", "debug"]),
    ("Other commands", &["version", "completions", "man", "api", "bench"]),
];

/// Replaces the flat list of commands in the top-level help with [`COMMAND_GROUPS`]. Unless `lists_all` is
/// set, it shows only the first [`FIRST_GROUPS`].
pub(crate) fn group_commands_in_help(command: Command, lists_all: bool) -> Command {
    let mut template = "{about}\n\n{usage-heading} {usage}\n\n".to_owned();
    let heading_style = *command.get_styles().get_header();
    let shown_groups = if lists_all { COMMAND_GROUPS.len() } else { FIRST_GROUPS };
    for (title, names) in COMMAND_GROUPS.into_iter().take(shown_groups) {
        let _ = writeln!(template, "{heading_style}{title}:{heading_style:#}");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let _ = writeln!(template, "  {name:<12}  {}", about.map_or_default(ToString::to_string));
        }
        template.push('\n');
    }
    command.help_template(format!(
        "{template}{heading_style}Options:{heading_style:#}\n{{options}}{{after-help}}"
    ))
}

/// Print a shell completion script
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate completions bash > ~/.local/share/bash-completion/completions/quorate
  quorate completions fish > ~/.config/fish/completions/quorate.fish")]
pub(crate) struct CompletionsArgs {
    /// The shell to generate the script for
    shell: Shell,
}

pub(crate) fn print_completions(
    arguments: &CompletionsArgs,
    command: &Command,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(
        arguments.shell,
        &mut without_hidden_subcommands(command),
        "quorate",
        &mut script,
    );
    output.document(script)?;
    Ok(ExitCode::Done)
}

/// Copies a command without its hidden subcommands, which the completion generators would offer.
fn without_hidden_subcommands(command: &Command) -> Command {
    let name = clap::builder::Str::from(command.get_name().to_owned());
    let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    Command::new(name)
        .about(command.get_about().cloned().unwrap_or_default())
        .args(command.get_arguments().cloned())
        .groups(command.get_groups().cloned())
        .subcommands(visible.map(without_hidden_subcommands))
}

/// Write a man page for every command
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  quorate man --out ~/.local/share/man/man1")]
pub(crate) struct ManArgs {
    /// The directory for the pages; it is created if needed
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

pub(crate) fn write_man_pages(ManArgs { out }: &ManArgs, command: Command) -> Result<ExitCode, Failure> {
    fs::create_dir_all(out)
        .and_then(|()| clap_mangen::generate_to(command, out))
        .with_context(|| format!("cannot write the man pages to {}", out.display()))
        .map_err(Failure::operation_error)?;
    Ok(ExitCode::Done)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::COMMAND_GROUPS;
    use crate::CommandLine;

    #[test]
    fn every_visible_command_is_in_one_group_and_fits_on_one_line() {
        let command = CommandLine::command();
        let visible = || command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
        let mut names = Vec::from_iter(visible().map(clap::Command::get_name));
        let mut grouped = COMMAND_GROUPS.map(|(_, names)| names).concat();
        names.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, names);
        for about in visible().filter_map(clap::Command::get_about) {
            assert!(about.to_string().len() <= 84, "{about}");
        }
    }
}
