//! `quorate policy list`: one line for each active policy.

use std::fmt;

use serde::Serialize;

use crate::{
    ExitCode, Failure,
    common::{connection::accept_any, operator::ReplicaQueryArgs},
    output::CliOutput,
};
use quorate_client::served_genesis;
use quorate_documents::policy::{ActionKind, PolicyMode};

#[derive(Serialize)]
#[serde(tag = "event", rename = "policy")]
struct PolicyLine<'a> {
    name: &'a str,
    /// `act` or `shadow`. A policy without an action has none.
    mode: Option<&'static str>,
    action: &'static str,
    pages: bool,
    /// The target, or a template's pattern.
    target: Option<&'a str>,
    instances: usize,
    #[serde(skip)]
    width: usize,
}

/// Prints a table of the policies in force. A template gets one row, with the number of its instances.
pub(super) async fn run(replicas: ReplicaQueryArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let cluster = replicas.connect(output).await?;
    let genesis = cluster.with_members(served_genesis(&cluster.await_policies(accept_any).await?)?).await?;
    let longest_name = genesis.declarations().map(|(policy, _)| policy.name.len()).max().unwrap_or(0);
    let width = longest_name.max("POLICY".len());
    output.human_line(format_args!("{:<width$}  {:<6}  {:<16}  TARGETS", "POLICY", "MODE", "ACTION"))?;
    let mut has_shadow = false;
    for (policy, instances) in genesis.declarations() {
        let action = policy.action.as_ref();
        let is_shadow = action.is_some_and(|action| action.controls.mode == PolicyMode::Shadow);
        has_shadow |= is_shadow;
        let pattern = policy.for_each.as_ref().map(|each| each.target.as_str());
        output.event(&PolicyLine {
            name: &policy.name,
            mode: action.map(|_| if is_shadow { "shadow" } else { "act" }),
            action: action.map_or("none", |action| describe(action.change)),
            pages: genesis.governance.asks_for_page(&policy.name),
            target: pattern.or(action.map(|action| action.target.as_str())),
            instances: instances.len(),
            width,
        })?;
    }
    if has_shadow {
        output.human_line(
            "  next: a policy in shadow mode only reports; `quorate policy enable NAME` lets it act",
        )?;
    }
    Ok(ExitCode::Done)
}

/// Returns the word for an action in the ACTION column. Adding a negative number of slots shrinks a pool.
const fn describe(change: ActionKind) -> &'static str {
    match change {
        ActionKind::AddSlots(..0) => "shrink",
        ActionKind::AddSlots(_) => "grow",
        ActionKind::SetSlots(_) | ActionKind::Scale => "resize",
        ActionKind::Pause => "pause",
        ActionKind::Resume | ActionKind::ResumeManualPause => "resume",
        ActionKind::Retry => "retry",
        ActionKind::Choose(_) => "choose",
        ActionKind::Notify => "notify",
    }
}

impl fmt::Display for PolicyLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, mode, action, pages, target, instances, width } = self;
        // Only a policy with an action has a mode.
        let action = match (mode, pages) {
            (None, true) => "page".to_owned(),
            (Some(_), true) => format!("{action}, and page"),
            (_, false) => (*action).to_owned(),
        };
        write!(f, "{name:<width$}  {:<6}  {action:<16}  {}", mode.unwrap_or("-"), target.unwrap_or("-"))?;
        // A template's pattern is followed by the number of targets that it matches.
        if target.is_some_and(|target| target.contains('*')) {
            write!(f, " ({instances})")?;
        }
        Ok(())
    }
}
