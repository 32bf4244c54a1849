//! `quorate plan replay`: recomputes the plans from an evidence bundle and compares them with a certified
//! plan, byte for byte.
//!
//! Invariant: if a plan is given for comparison, exit code 0 means that the planner produces exactly its
//! bytes.

use std::fmt;

use serde::Serialize;

use super::source::LoadedBundle;
use crate::{ExitCode, Failure, output::CliOutput};
use quorate_documents::{
    advice::Advice,
    plan::{DesiredState, Plan},
};
use quorate_types::{CycleNumber, Digest, TargetId, from_strict_json};

/// Recomputes a cycle's plans from its evidence bundle, including those of shadow mode (advice).
///
/// Given a certified plan, it prints the corresponding one, and fails unless their bytes are the same. Given
/// only a name, it prints the plans that match. Otherwise it prints all.
pub(super) fn run(loaded: &LoadedBundle, output: CliOutput) -> Result<ExitCode, Failure> {
    let planned = loaded.bundle.replay();
    let advised = planned.advice.values().map(Advice::plan);
    let plans = planned.plans.iter().chain(advised).map(|plan| (plan, plan.to_bytes()));
    let chosen: Vec<(&Plan, Vec<u8>)> = match (&loaded.certified, &loaded.name) {
        (Some(certified), _) => {
            let certified = parse_plan(certified)?;
            // One target may have both a plan and shadow-mode advice, so the policy must match too.
            let is_same = |plan: &Plan| (&plan.target, plan.policy) == (&certified.target, certified.policy);
            plans.filter(|(plan, _)| is_same(plan)).collect()
        }
        (None, Some(name)) => {
            plans.filter(|(plan, body)| name.matches_plan(plan.seq, Digest::of(body))).collect()
        }
        (None, None) => plans.collect(),
    };
    if chosen.is_empty() {
        let evidence = loaded.bundle.digest();
        return Err(Failure::refusal_error(anyhow::anyhow!(
            "replaying the evidence bundle {evidence} does not produce this plan"
        )));
    }
    if let Some(certified) = &loaded.certified {
        // A policy has one action, so it produces at most one plan per cycle.
        for (_, body) in &chosen {
            check_plans_identical(body, certified)?;
        }
    }
    let is_compared = loaded.certified.is_some();
    for (plan, body) in &chosen {
        output.event(&ReplayedPlan::from_plan(plan, body, is_compared))?;
    }
    Ok(ExitCode::Done)
}

fn parse_plan(body: &[u8]) -> Result<Plan, Failure> {
    from_strict_json(body).map_err(|error| Failure::refusal_error(anyhow::anyhow!("not a plan: {error}")))
}

/// Checks that the two plans are byte-identical. The error names the first field that differs.
fn check_plans_identical(replayed: &[u8], certified: &[u8]) -> Result<(), Failure> {
    if replayed == certified {
        return Ok(());
    }
    let fields = |body: &[u8]| serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(body);
    let replayed = fields(replayed).map_err(Failure::refusal_error)?;
    let certified = fields(certified).map_err(Failure::refusal_error)?;
    let first_difference = certified.iter().find(|(field, value)| replayed.get(*field) != Some(value));
    let message = match first_difference {
        Some((field, value)) => {
            let replayed_value = replayed.get(field).cloned().unwrap_or_default();
            format!("the plan has {field} {value}, but the bundle yields {replayed_value}")
        }
        // All of the certified plan's fields match, so the two differ in their encoding.
        None => "the plan's bytes are not the canonical encoding".to_owned(),
    };
    Err(Failure::refusal_error(anyhow::anyhow!(message)).with_hint(
        "check the plan's `evidence` field first: a plan can be replayed only from its own bundle",
    ))
}

/// A plan recomputed from an evidence bundle.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "replayed")]
struct ReplayedPlan {
    target: TargetId,
    seq: CycleNumber,
    before: DesiredState,
    desired: DesiredState,
    digest: Digest,
    evidence: Digest,
    /// Whether the recomputed plan was compared with a certified plan. If true, their bytes were equal.
    compared: bool,
    /// The plan's exact bytes.
    body: String,
}

impl ReplayedPlan {
    /// Describes a recomputed plan, whose bytes are `body`. `compared` is whether they were found to equal
    /// those of a certified plan.
    fn from_plan(plan: &Plan, body: &[u8], compared: bool) -> Self {
        Self {
            target: plan.target.clone(),
            seq: plan.seq,
            before: plan.preconditions.state,
            desired: plan.desired,
            digest: Digest::of(body),
            evidence: plan.evidence,
            compared,
            body: String::from_utf8_lossy(body).into_owned(),
        }
    }
}

impl fmt::Display for ReplayedPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { target, seq, before, desired, digest, evidence, compared, .. } = self;
        writeln!(f, "replayed: plan {seq} for {target}, {before} -> {desired}")?;
        writeln!(f, "  digest     {digest}")?;
        writeln!(f, "  evidence   {evidence}")?;
        f.write_str(if *compared {
            "  the certified plan has exactly these bytes"
        } else {
            "  not compared with a certified plan: pass --plan FILE, or compare the digest yourself"
        })
    }
}
