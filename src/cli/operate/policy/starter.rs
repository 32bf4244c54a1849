//! `quorate policy starter`: moves a team from the starter that reads pushed metrics to the watcher and its remedies.
//!
//! Invariant: it signs only a file that it has rewritten, and only after the watcher has judged a pipeline of the engine.

use std::time::Duration;

use anyhow::{Context as _, anyhow};

use super::change::{ApplyArguments, apply, prepare_change};
use crate::{
    ExitCode, Failure,
    common::{connection::AccessFlags, files::rewrite_file, watcher::WatcherClient},
    output::CliOutput,
};
use quorate_config::PolicyFile;
use quorate_runtime::{config_file::ConfigText, durable::replace_private_file, text_file};
use quorate_team::{TeamDirectory, add_watcher, switch_to_remedies};
use quorate_watch::{EngineStatus, WatchStatus};

/// How often to ask the watcher whether it has read the engine. That takes about 90 s for 1,000 DAGs.
const MAX_ATTEMPTS: u32 = 300;
/// The attempts within which a running `quorate up` has started the watcher.
const START_ATTEMPTS: u32 = 15;

/// Shows how a team's policies would change with the newest starter, which is the set of policies that
/// `quorate init` writes. In that starter, the watcher (`quorate watch`) pages and the policies only act.
/// If `should_apply` is set, it also starts the watcher, signs the change and saves the file.
pub(super) async fn run(
    should_apply: bool,
    arguments: ApplyArguments,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let file = arguments.file.display().to_string();
    let team = TeamDirectory::owning(&arguments.file).ok_or_else(|| {
        Failure::usage_error(anyhow!("{file} is not the policy file of a team's directory"))
    })?;
    let read = || text_file::read(&arguments.file).context(file.clone()).map_err(Failure::config_error);
    let before = read()?;
    let text = switch_to_remedies(&team, ConfigText { file: &file, text: &before })?;
    let parse = || {
        PolicyFile::parse("the new policies", &text).map_err(|error| {
            Failure::config_error(error)
                .with_hint("first remove your own policies' references to the old starter, and list pools that have their own [[target]] in `except` of pool-size")
        })
    };
    // Try the change first. If it cannot be made, a new watcher would page in addition to the old policies.
    let (_, wanted) = prepare_change(parse()?, &arguments, output).await?;
    let has_old_policies = text != before;
    if !should_apply {
        output.record(&wanted.diff)?;
        if has_old_policies {
            output.human_line(&wanted.diff)?;
            output.human_line("Nothing was changed. The watcher would page in place of the removed policies, and the new ones start in shadow mode.")?;
        } else {
            output.human_line(format_args!("{file} has no policy of the old starter"))?;
        }
        if has_old_policies || team.watch_config().is_none() {
            output.human_line("  next: `quorate policy starter --apply`")?;
        }
        return Ok(ExitCode::Done);
    }

    team.refuse_root_beside_service()?;
    let engine = add_watcher(&team)?;
    if !has_old_policies {
        output.record(&wanted.diff)?;
        output.human_line(format_args!(
            "the team has a watcher; nothing was signed, because {file} has no policy of the old starter"
        ))?;
        output.human_line("  next: once `quorate status` shows judged pipelines, `quorate policy apply` signs any edits that are not in force")?;
        return Ok(ExitCode::Done);
    }
    output.human_line("waiting for the watcher to read the engine")?;
    let access = AccessFlags { root: Some(team.profile()), ..arguments.operator.cluster().access.clone() };
    await_watcher(&access, engine).await?;
    // The wait can take minutes, so the file may have been edited, and the session may have expired.
    if read()? != before {
        return Err(Failure::operation_error(anyhow!("nothing was signed, because {file} has changed"))
            .with_hint("run this again"));
    }
    let (session, wanted) = prepare_change(parse()?, &arguments, output).await?;
    let code = apply(wanted, &arguments, &session, output).await?;
    let copy = arguments.file.with_added_extension("before");
    // The file is read again to keep an edit that was made while `apply` asked for confirmation.
    replace_private_file(&copy, read()?.as_bytes()).map_err(Failure::operation_error)?;
    rewrite_file(&arguments.file, &text)?;
    output.human_line(format_args!("{} has the earlier policies", copy.display()))?;
    output.human_line("  next: `quorate policy list`, and `quorate backup FILE` to keep the change")?;
    Ok(code)
}

/// Polls the team's watcher once a second until it has judged a pipeline of `engine`. Fails if it does not
/// respond after [`START_ATTEMPTS`], or has judged none after [`MAX_ATTEMPTS`].
async fn await_watcher(access: &AccessFlags, engine: &str) -> Result<(), Failure> {
    let refusal = |reason: &str, hint: &'static str| {
        Err(Failure::operation_error(anyhow!("nothing was signed, because the watcher {reason}"))
            .with_hint(hint))
    };
    for attempt in 0..MAX_ATTEMPTS {
        match WatcherClient::ask_team::<WatchStatus>(access, quorate_api::routes::INCIDENTS).await {
            Some(Ok(status)) => match status.engines.iter().find(|watched| watched.name == engine) {
                Some(watched) if has_judged(watched) => return Ok(()),
                Some(_) => {}
                None => {
                    return refusal(
                        &format!("has no engine named {engine}"),
                        "give watch.toml an [[engine]] whose name is its type, restart `quorate up`, and run this again",
                    );
                }
            },
            Some(Err(failure)) if failure.code() == ExitCode::Refused => return Err(failure),
            Some(Err(failure)) if attempt >= START_ATTEMPTS => {
                return Err(failure.with_hint(
                    "nothing was signed; check that `quorate up` runs this release, and that `quorate doctor` accepts watch.toml, then run this again",
                ));
            }
            Some(Err(_)) | None => {}
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    refusal(
        &format!("has judged no pipeline of {engine} yet"),
        "run this again once `quorate status` shows judged pipelines, which takes longer in a large fleet; the login must be able to read runs, and docs/remedies.md says what to do if no pipeline has a schedule",
    )
}

/// Returns whether any of the engine's pipelines has a verdict, which shows that the watcher can read their runs.
fn has_judged(engine: &EngineStatus) -> bool {
    let (Some(all), Some(unknown), Some(not_judged)) = (engine.pipelines, engine.unknown, engine.not_judged)
    else {
        return false;
    };
    unknown + not_judged < all
}

#[cfg(test)]
mod tests {
    use super::{EngineStatus, has_judged};

    #[test]
    fn only_a_verdict_shows_that_the_watcher_can_page() {
        let engine = |pipelines, unknown, not_judged| EngineStatus {
            name: "airflow".to_owned(),
            url: String::new(),
            read_at_ms: None,
            pipelines,
            unknown: Some(unknown),
            not_judged: Some(not_judged),
            vanished: Vec::new(),
        };
        assert!(has_judged(&engine(Some(3), 1, 1)));
        assert!(!has_judged(&engine(None, 0, 0)));
        assert!(!has_judged(&engine(Some(3), 3, 0)));
        assert!(!has_judged(&engine(Some(3), 2, 1)));
        assert!(!has_judged(&engine(Some(2), 0, 2)));
        assert!(!has_judged(&engine(Some(0), 0, 0)));
    }
}
