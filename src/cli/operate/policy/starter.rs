//! `quorate policy starter`: moves a team from the starter that reads pushed metrics to the watcher and its remedies.
//!
//! Invariant: it signs only a file that it has rewritten, and only after the watcher has judged a pipeline of the engine.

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

/// Shows how a team's policies would change with the newest starter, which is the set of policies that
/// `quorate init` writes. In that starter, the watcher (`quorate watch`) pages and the policies only act.
/// If `should_apply` is set, it adds the watcher if the team has none. Otherwise it checks the watcher, signs
/// the change and saves the file.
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
    let policies = PolicyFile::parse("the new policies", &text).map_err(|error| {
        Failure::config_error(error)
            .with_hint("first remove your own policies' references to the old starter, and list pools that have their own [[target]] in `except` of pool-size")
    })?;
    // Try the change first. If it cannot be made, a new watcher would page in addition to the old policies.
    let (session, wanted) = prepare_change(policies, &arguments, output).await?;
    let is_watcher_new = team.watch_config().is_none();
    let has_old_policies = text != before;
    if !should_apply {
        output.record(&wanted.diff)?;
        if has_old_policies {
            output.human_line(&wanted.diff)?;
            output.human_line("Nothing was changed. The watcher would page in place of the removed policies, and the new ones start in shadow mode.")?;
        } else {
            output.human_line(format_args!("{file} has no policy of the old starter"))?;
        }
        if has_old_policies || is_watcher_new {
            output.human_line("  next: `quorate policy starter --apply`")?;
        }
        return Ok(ExitCode::Done);
    }

    team.refuse_root_beside_service()?;
    let engine = add_watcher(&team)?;
    if is_watcher_new {
        output.warn(format_args!(
            "added a watcher for {engine}, which `quorate up` of this release starts; nothing is signed yet, so run this again once `quorate status` counts the engine's pipelines"
        ))?;
        return Ok(ExitCode::Degraded);
    }
    let access = AccessFlags { root: Some(team.profile()), ..arguments.operator.cluster().access.clone() };
    check_watcher(&access, engine).await?;
    if !has_old_policies {
        output.warn(format_args!(
            "the watcher works, but nothing was signed, because {file} has no policy of the old starter; `quorate policy apply` signs your own edits"
        ))?;
        return Ok(ExitCode::Done);
    }
    let code = apply(wanted, &arguments, &session, output).await?;
    let copy = arguments.file.with_added_extension("before");
    // The file is read again to keep an edit that was made while `apply` asked for confirmation.
    replace_private_file(&copy, read().unwrap_or(before).as_bytes())
        .map_err(Failure::operation_error)
        .and_then(|()| rewrite_file(&arguments.file, &text))
        .map_err(|failure| {
            failure.with_hint("the change is signed; fix the cause and run this again, or the next `policy apply` undoes it")
        })?;
    output.human_line(format_args!("{} has the earlier policies", copy.display()))?;
    output.human_line("  next: `quorate policy list`, and `quorate backup FILE` to keep the change")?;
    Ok(code)
}

/// Fails unless the team's watcher has judged a pipeline of `engine`.
async fn check_watcher(access: &AccessFlags, engine: &str) -> Result<(), Failure> {
    let refusal = |reason: &str, hint: &'static str| {
        Err(Failure::operation_error(anyhow!("nothing was signed, because the watcher {reason}"))
            .with_hint(hint))
    };
    let engines = match WatcherClient::ask_team::<WatchStatus>(access, quorate_api::routes::INCIDENTS).await {
        Some(Ok(status)) => status.engines,
        Some(Err(failure)) if failure.code() == ExitCode::Refused => return Err(failure),
        Some(Err(failure)) => {
            return Err(failure.with_hint(
                "nothing was signed; check that `quorate up` runs this release, and that `quorate doctor` accepts watch.toml, then run this again",
            ));
        }
        None => Vec::new(),
    };
    match engines.iter().find(|watched| watched.name == engine) {
        Some(watched) if has_judged(watched) => Ok(()),
        Some(watched) if watched.read_at_ms.is_none() => refusal(
            &format!("has not read {engine} yet"),
            "run this again once `quorate status` counts the engine's pipelines, which takes longer in a large fleet",
        ),
        Some(_) => refusal(
            &format!("has judged no pipeline of {engine}"),
            "the login must be able to read runs, and docs/remedies.md says what to do if no pipeline has a schedule",
        ),
        None => refusal(
            &format!("has no engine named {engine}"),
            "give watch.toml an [[engine]] whose name is its type, restart `quorate up`, and run this again",
        ),
    }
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
