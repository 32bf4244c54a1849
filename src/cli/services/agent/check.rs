//! `quorate agent check`: checks an agent's setup with the flags and configuration file of `agent run`.
//!
//! Invariant: the length of the human-readable output does not grow with the number of targets.

use std::{collections::BTreeMap, num::NonZeroU16};

use super::run::AgentRunArgs;
use crate::{ExitCode, Failure, output::CliOutput};
use quorate_agent::{
    EngineLimiter, TargetProvider,
    actuator::{AirflowActuator, AnyActuator},
    check::{CheckKind, CheckOutcome, CheckResult, CheckScope, check_agent},
    config::{AgentFile, ConfiguredTargets},
};
use quorate_documents::pattern::ObjectKind;
use quorate_engines::discovery::{EngineKind, Permission};
use quorate_explain::text::{escape_line, format_count};
use quorate_runtime::causes::error_chain;
use quorate_types::{Shard, TargetId};

pub(super) const EXAMPLES: &str = "\
Examples:
  quorate agent check --config agent.toml
  quorate agent check --target extract_pool --key agent.key --state-dir state \\
      --actuator exec --command /usr/local/bin/set-pool

The check takes the same flags and configuration file as `quorate agent run`. It changes nothing, so it is safe to run \
next to a running agent. With -o jsonl, it prints one line for each check of each replica and target.

Exit codes: 0 no check failed, 1 a check failed, 2 usage error, 4 the root or the key was refused, 78 the agent's \
configuration file, an engine's file or an engine's secret is unusable.";

/// The number of problems shown among those that have the same next step.
const MAX_EXAMPLES: usize = 3;

/// Runs the checks and prints their results.
pub(super) async fn run(arguments: AgentRunArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let file = arguments.config.as_deref().map(AgentFile::read).transpose();
    let file = file.map_err(Failure::config_error)?.unwrap_or_default();
    let settings = arguments.resolve_settings(&file)?;
    // Either the flags configure one target, or the file configures all of them.
    let mut results = Vec::new();
    if let Some(target) = arguments.target {
        let actuator = arguments.actuator.build_for_check(&target, &settings.state_folder)?;
        if let AnyActuator::Airflow(airflow) = &actuator {
            results.extend(check_airflow(airflow).await);
        }
        // A check cannot run the user's own commands or requests, because they could change the target.
        if matches!(actuator, AnyActuator::Exec(_) | AnyActuator::Http(_)) {
            results.push(untried_requests());
        }
        let scope = CheckScope::Target(target.clone(), arguments.shard.map(Shard::new));
        results
            .extend(check_agent(&settings, &scope, SingleTarget { target, actuator: Some(actuator) }).await);
    } else {
        let targets =
            ConfiguredTargets::open(&file, &settings.state_folder).map_err(Failure::config_error)?;
        let targets = targets.for_check();
        results.extend(check_engines(&targets).await);
        results.extend(check_agent(&settings, &CheckScope::Fleet, targets).await);
    }

    results.sort_by_key(|result| result.check);
    results.iter().try_for_each(|result| output.record(result))?;
    summarize(&results).iter().try_for_each(|line| output.human_line(line))?;
    let failed = results.iter().filter(|result| result.outcome == CheckOutcome::Failed).count();
    if failed == 0 {
        output.human_line("All checks passed.")?;
        Ok(ExitCode::Done)
    } else {
        output.human_line(format_args!("{} failed.", format_count(failed, "check")))?;
        Ok(ExitCode::Failed)
    }
}

/// Checks the logins to Airflow, Prefect and Dagster in an agent's file, and returns each distinct result
/// once. If the file has the user's own commands or requests, a result states that those were not tried.
async fn check_engines(targets: &ConfiguredTargets) -> Vec<CheckResult> {
    let mut results = Vec::new();
    for airflow in targets.airflow_actuators() {
        results.extend(check_airflow(airflow).await);
    }
    for lister in targets.listers() {
        let (subject, objects) = match lister.engine() {
            EngineKind::Prefect => ("Prefect's work pools", ObjectKind::PrefectWorkPool),
            EngineKind::Dagster => ("Dagster's pools", ObjectKind::DagsterPool),
            // The actuators of these engines check their own permissions.
            EngineKind::Airflow | EngineKind::Kubernetes => continue,
        };
        let no_namespace = None;
        results
            .push(permission_result(subject, &lister.client().check_permission(objects, no_namespace).await));
    }
    if targets.has_own_requests() {
        results.push(untried_requests());
    }
    // An Airflow was checked once for each kind of target, so remove the repeated results.
    results.sort_by(|one, other| one.subject.cmp(&other.subject));
    results.dedup();
    results
}

/// Checks Airflow's version and the login's permission. If the first request fails, the second is skipped.
async fn check_airflow(airflow: &AirflowActuator) -> Vec<CheckResult> {
    let next = "check Airflow's URL and version, and the agent's login";
    let failed = |detail| CheckResult::failed(CheckKind::Engine, "Airflow", detail, next);
    let mut results = Vec::new();
    match airflow.find_version_warning().await {
        Ok(None) => {}
        Ok(Some(detail)) => results.push(CheckResult { outcome: CheckOutcome::Warning, ..failed(detail) }),
        Err(error) => return vec![failed(error_chain(&error))],
    }
    let (subject, permission) = airflow.find_permission().await;
    results.push(permission_result(subject, &permission));
    results
}

fn untried_requests() -> CheckResult {
    permission_result("commands and HTTP requests", &Permission::Unknown("they have no dry run".to_owned()))
}

/// Converts the login's permission into a check result.
fn permission_result(subject: &str, permission: &Permission) -> CheckResult {
    // The other outcomes take their subject and detail from this result.
    let failed = CheckResult::failed(CheckKind::Engine, subject, permission, Permission::ADVICE);
    match permission {
        Permission::Granted => CheckResult { outcome: CheckOutcome::Ok, next: None, ..failed },
        Permission::Unknown(_) => CheckResult { outcome: CheckOutcome::Skipped, next: None, ..failed },
        // The engine may still grant the permission for single objects, so this is only a warning.
        Permission::DeniedForAll => CheckResult { outcome: CheckOutcome::Warning, ..failed },
        Permission::Denied => failed,
    }
}

/// Returns the lines to print. Results that passed in the same way share one line. Problems with the same
/// next step get up to [`MAX_EXAMPLES`] lines, followed by that step.
fn summarize(results: &[CheckResult]) -> Vec<String> {
    let mut groups: BTreeMap<_, Vec<&CheckResult>> = BTreeMap::new();
    for result in results {
        // Problems are grouped by their next step. Other results have none, and are grouped by their detail.
        let key = (result.check, result.outcome, result.next.as_ref().unwrap_or(&result.detail));
        groups.entry(key).or_default().push(result);
    }
    let indent = " ".repeat(18); // The width of the verdict and kind columns.
    let mut lines = Vec::new();
    // `text` is the group's next step if it is a problem, and otherwise its detail.
    for ((check, outcome, text), group) in groups {
        let kind = format!("{check:?}").to_lowercase();
        let verdict = format!("{outcome:?}").to_lowercase();
        let line = |subject: &str, detail: &str| format!("{verdict:<8} {kind:<8} {subject}: {detail}");
        let noun = if check == CheckKind::Replica { "replica" } else { "target" };
        let is_problem = matches!(outcome, CheckOutcome::Warning | CheckOutcome::Failed);
        // Checks of engines are always listed, because their subjects are not replicas or targets.
        let is_only_counted = !is_problem && group.len() > 1 && check != CheckKind::Engine;
        if is_only_counted {
            lines.push(line(&format_count(group.len(), noun), text));
            continue;
        }
        lines.extend(group.iter().take(MAX_EXAMPLES).map(|result| line(&result.subject, &result.detail)));
        if group.len() > MAX_EXAMPLES {
            lines.push(format!("{indent}and {} more; -o jsonl lists them", group.len() - MAX_EXAMPLES));
        }
        if is_problem {
            lines.push(format!("{indent}next: {text}"));
        }
    }
    lines.iter().map(|line| escape_line(line.trim_end()).into_owned()).collect()
}

/// The one target that flags name.
struct SingleTarget {
    target: TargetId,
    actuator: Option<AnyActuator>,
}

impl TargetProvider for SingleTarget {
    type Actuator = AnyActuator;

    fn actuator(&mut self, target: &TargetId) -> Option<Result<(AnyActuator, EngineLimiter), String>> {
        if *target != self.target {
            return None;
        }
        let actuator = self.actuator.take()?;
        Some(Ok((actuator, EngineLimiter::new("its actuator", NonZeroU16::MIN))))
    }

    fn unmatched(&self) -> Vec<String> {
        Vec::new()
    }
}
