//! `quorate plan list`: lists the logged plans that a replica serves, and each target's mode.
//!
//! The command is read-only. Invariant: with `--root`, only plans and modes certified by the root's replicas
//! are shown.

use std::fmt;

use serde::Serialize;

use crate::{
    ExitCode, Failure,
    common::{
        cluster::{parse_first_address, parse_target},
        connection::AccessFlags,
    },
    output::CliOutput,
};
use quorate_api::status::{AwaitedApprovals, StopStatus, TargetStatus};
use quorate_client::{
    PlanHistory, ReplicaClient,
    files::read_root,
    history::fetch_newest,
    text::{ApprovalProgress, describe_reason, mode_name},
};
use quorate_documents::{
    certified::Certified,
    head::{Head, Mode},
    plan::{DesiredState, Plan},
    root::Roots,
};
use quorate_execute::feed::PLANS_KEPT_PER_TARGET;
use quorate_explain::{HistoryEntry, HistoryKind};
use quorate_types::{CycleNumber, Digest, Envelope, HeadNumber, TargetId, UnixMillis, Utc, from_strict_json};

/// The number of targets above which the human-readable output leaves out those without a plan.
const MAX_IDLE_TARGETS: usize = 40;

const HELP_EXAMPLES: &str = "\
Examples:
  quorate plan list
  quorate plan list --replica http://10.0.0.1:8100 --target extract_pool --limit 5 --root root.json
  quorate plan list -o jsonl | jq 'select(.event == \"target\") | {target, mode}'
  quorate plan list -o jsonl | jq 'select(.event == \"plan\") | .desired'

For each target, the output shows its mode from the newest head, then its plans, oldest first. The mode is active (`act` in JSON; agents may apply the \
newest plan), hold (agents apply nothing new) or revoked (the newest plan is withdrawn). The operators who stopped a target are \
reported by this replica alone; `quorate status` queries all replicas.

Older plans come from the replica's database. If it cannot serve them, a line reports that they are unavailable (the \
event plans_unavailable with -o jsonl).

Without --root nothing is verified, so a faulty replica could return anything. `quorate verify` checks one plan.

Exit codes: 0 done, 1 the replica does not respond, 4 with --root: a plan or a head is not certified.";

/// List the logged plans that a replica serves
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct PlanListArgs {
    /// The replica's address [default: one in the root, or else the first of `quorate dev`]
    #[arg(long, env = "QUORATE_REPLICAS", hide_env_values = true, value_name = "URL", value_parser = parse_first_address)]
    replica: Option<String>,
    /// List only this target's plans [default: all targets]
    #[arg(long, value_name = "NAME", value_parser = parse_target)]
    target: Option<TargetId>,
    /// The maximum number of plans per target; the newest are shown
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    #[command(flatten)]
    access: AccessFlags,
}

/// Prints each target's mode, followed by its newest `--limit` plans, oldest first.
///
/// # Errors
/// Returns [`Failure`] with code 1 if the replica does not respond, and 4 if a plan fails verification.
pub async fn run(arguments: PlanListArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let root = arguments.access.root.as_deref().map(read_root).transpose()?;
    let replica = arguments.access.access_to(arguments.replica.as_deref()).connect_to_one().await?;
    let url = replica.url();
    let targets = fetch_targets(&replica, arguments.target.as_ref()).await?;

    let heads = replica.fetch_heads().await?;
    let roots = match root {
        Some(pinned) => {
            Some(replica.fetch_root_chain(pinned).await.map_err(quorate_client::ClientError::from)?)
        }
        None => None,
    };
    let heads = parse_heads(url, heads, roots.as_ref())?;

    let has_plan = |status: &TargetStatus| status.seq != CycleNumber::ZERO;
    // In a large fleet, targets with neither a plan nor a stop appear only in the JSON output.
    let is_large_fleet = targets.len() > MAX_IDLE_TARGETS;
    let is_left_out =
        |status: &TargetStatus| is_large_fleet && !has_plan(status) && status.stopped_by.is_empty();
    let left_out = targets.iter().filter(|status| is_left_out(status)).count();
    if left_out > 0 {
        output.human_line(format_args!("targets without a plan: {left_out}; `-o jsonl` lists them"))?;
    }
    let mut plans_shown = 0;
    for status in &targets {
        let are_heads_verified = roots.is_some();
        let summary = TargetSummaryLine::new(status, &heads, are_heads_verified);
        if is_left_out(status) {
            output.record(&summary)?;
        } else {
            output.event(&summary)?;
        }
        // Each request costs a round trip, so a list skips the targets without a plan.
        let is_only_target = targets.len() == 1;
        if has_plan(status) || is_only_target {
            plans_shown +=
                print_plans(&replica, &status.target, arguments.limit.into(), roots.as_ref(), output).await?;
        }
    }
    if plans_shown == 0 {
        output.human_line("no plans yet")?;
    }
    Ok(ExitCode::Done)
}

/// Fetches the status of the `wanted` target, or else of all targets.
async fn fetch_targets(
    replica: &ReplicaClient,
    wanted: Option<&TargetId>,
) -> Result<Vec<TargetStatus>, Failure> {
    let mut targets = replica.status().await?.targets;
    if let Some(wanted) = wanted {
        targets.retain(|status| status.target == *wanted);
        if targets.is_empty() {
            let url = replica.url();
            return Err(Failure::operation_error(anyhow::anyhow!("{url} has no target named {wanted}")));
        }
    }
    Ok(targets)
}

/// Prints a target's newest plans with their results, and returns the number of plans.
async fn print_plans(
    replica: &ReplicaClient,
    target: &TargetId,
    limit: usize,
    roots: Option<&Roots>,
    output: CliOutput,
) -> Result<usize, Failure> {
    let url = replica.url();
    let PlanHistory { plans, unavailable } = replica.fetch_plans(target, limit).await?;
    if let Some(reason) = unavailable {
        output.event(&UnavailableLine { target, reason })?;
    }
    let count = plans.len();
    // The history provides each plan's outcome and effect. A plan has about four entries there, so asking for
    // eight per plan leaves a margin.
    let max_entries = 8 * count;
    let query = vec![("target", Some(target.to_string())), ("plans", Some("true".to_owned()))];
    let page = fetch_newest(replica.clone(), query, max_entries).await;
    // Errors are ignored, because a replica of an earlier release serves no history.
    let history = page.map_or_default(|page| page.entries);
    for envelope in plans {
        let mut line = LoggedPlanLine::from_envelope(envelope, roots)?;
        line.results = PlanResults::from_history(&history, line.digest);
        if line.plan.target != *target {
            return Err(Failure::refusal_error(anyhow::anyhow!(
                "{url} returned a plan for {} when asked for the plans of {target}",
                line.plan.target
            )));
        }
        output.event(&line)?;
    }
    Ok(count)
}

/// Parses the newest head of every shard, and verifies it if roots are given.
fn parse_heads(url: &str, heads: Vec<Envelope>, roots: Option<&Roots>) -> Result<Vec<Head>, Failure> {
    let head = |envelope: Envelope| match roots {
        Some(roots) => Certified::<Head>::verify_with_any_committee(&envelope.to_json(), roots.committees())
            .map(|certified| certified.document().clone())
            .map_err(Failure::refusal_error),
        None => from_strict_json(envelope.unverified_body()).map_err(|error| {
            Failure::operation_error(anyhow::anyhow!(
                "{url}/v1/heads: the response is not a valid head: {error}"
            ))
        }),
    };
    heads.into_iter().map(head).collect()
}

/// Fetches the newest [`PLANS_KEPT_PER_TARGET`] plans of every target.
pub(crate) async fn fetch_recent_plans(replica: &ReplicaClient) -> Result<Vec<Envelope>, Failure> {
    let mut all = Vec::new();
    for status in replica.status().await?.targets.iter().filter(|status| status.seq > CycleNumber::ZERO) {
        all.extend(replica.fetch_plans(&status.target, PLANS_KEPT_PER_TARGET).await?.plans);
    }
    Ok(all)
}

/// A target's mode and the operators who stopped it.
#[derive(Serialize)]
#[serde(tag = "event", rename = "target")]
struct TargetSummaryLine<'a> {
    target: &'a TargetId,
    /// The target's mode. Absent until a head includes the target.
    mode: Option<Mode>,
    head: Option<HeadNumber>,
    time_ms: Option<UnixMillis>,
    verified: bool,
    stopped_by: &'a [StopStatus],
    awaits: Option<&'a AwaitedApprovals>,
}

impl<'a> TargetSummaryLine<'a> {
    /// Combines a target's status with its entry in `heads`. `verified` is whether their certificates were
    /// checked. The mode, head and time are `None` if no head lists the target yet.
    fn new(status: &'a TargetStatus, heads: &[Head], verified: bool) -> Self {
        let head_and_mode = heads.iter().find_map(|head| {
            let entry = head.targets.iter().find(|entry| entry.target == status.target)?;
            Some((head, entry.mode))
        });
        Self {
            target: &status.target,
            mode: head_and_mode.map(|(_, mode)| mode),
            head: head_and_mode.map(|(head, _)| head.number),
            time_ms: head_and_mode.map(|(head, _)| head.time),
            verified: verified && head_and_mode.is_some(),
            stopped_by: &status.stopped_by,
            awaits: status.awaits.as_ref(),
        }
    }
}

impl fmt::Display for TargetSummaryLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { target, mode, head, time_ms, verified, stopped_by, awaits } = self;
        let (Some(mode), Some(head), Some(time)) = (mode, head, time_ms) else {
            return write!(f, "{target}: no head yet, so agents apply nothing");
        };
        let verified = if *verified { "verified" } else { "not verified" };
        write!(f, "{target}: {} (head {head} from {}, {verified})", mode_name(*mode), Utc(*time))?;
        let stops: Vec<&str> = stopped_by.iter().map(|stop| stop.operator.as_str()).collect();
        if !stops.is_empty() {
            write!(f, ", stopped by {}", stops.join(" and by "))?;
        }
        if let Some(awaits) = awaits {
            write!(f, ", its newest plan waits for approvals: {}", ApprovalProgress(awaits))?;
        }
        Ok(())
    }
}

/// An output line which states that a target's older plans could not be fetched.
#[derive(Serialize)]
#[serde(tag = "event", rename = "plans_unavailable")]
struct UnavailableLine<'a> {
    target: &'a TargetId,
    reason: String,
}

impl fmt::Display for UnavailableLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  {}: older plans are unavailable: {}", self.target, self.reason)
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "plan")]
struct LoggedPlanLine {
    #[serde(flatten)]
    plan: Plan,
    digest: Digest,
    /// The signers: replica names if a root was given, otherwise key IDs.
    signers: Vec<String>,
    verified: bool,
    envelope: Envelope,
    #[serde(flatten)]
    results: PlanResults,
    /// Whether the plan is from an earlier epoch. Replica names such as `r0` may then refer to other replicas
    /// today.
    #[serde(skip)]
    is_of_earlier_epoch: bool,
}

/// A plan's results according to one replica's history. They are never verified.
#[derive(Default, Serialize)]
struct PlanResults {
    #[serde(skip_serializing_if = "Option::is_none")]
    policy_name: Option<String>,
    /// The outcome in the newest receipt.
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    effect: Option<String>,
}

impl PlanResults {
    /// Collects the results from entries that are sorted newest first.
    fn from_history(history: &[HistoryEntry], plan: Digest) -> Self {
        let entries = || history.iter().filter(|entry| entry.digest == Some(plan));
        let outcome = |kind| entries().find(|entry| entry.kind == kind)?.outcome.clone();
        let policy_name = entries().find_map(|entry| entry.policies.first().cloned());
        Self { policy_name, outcome: outcome(HistoryKind::Receipt), effect: outcome(HistoryKind::Effect) }
    }
}

impl LoggedPlanLine {
    /// Parses a plan. With `roots`, it also verifies the certificate and names the signers as replicas.
    fn from_envelope(envelope: Envelope, roots: Option<&Roots>) -> Result<Self, Failure> {
        if let Some(roots) = roots {
            let certified =
                Certified::<Plan>::verify_with_any_committee(&envelope.to_json(), roots.committees());
            let certified = certified.map_err(Failure::refusal_error)?;
            let committee = roots
                .root_for_epoch(certified.document().epoch)
                .unwrap_or_else(|| roots.newest_root())
                .committee();
            let mut indices: Vec<_> =
                certified.signers().iter().filter_map(|key| committee.index_of_key_id(*key)).collect();
            indices.sort_unstable();
            return Ok(Self {
                plan: certified.document().clone(),
                digest: certified.digest(),
                signers: indices.into_iter().map(|index| index.to_string()).collect(),
                verified: true,
                envelope: certified.envelope().clone(),
                results: PlanResults::default(),
                is_of_earlier_epoch: committee.epoch() < roots.newest_root().committee().epoch(),
            });
        }
        let plan = from_strict_json(envelope.unverified_body()).map_err(|error| {
            Failure::operation_error(anyhow::anyhow!("the replica returned an invalid plan: {error}"))
        })?;
        Ok(Self {
            plan,
            digest: Digest::of(envelope.unverified_body()),
            signers: envelope.signatures().iter().map(|(key, _)| key.to_string()).collect(),
            verified: false,
            envelope,
            results: PlanResults::default(),
            is_of_earlier_epoch: false,
        })
    }
}

impl fmt::Display for LoggedPlanLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plan = &self.plan;
        let from: DesiredState = plan.preconditions.state;
        let PlanResults { policy_name, outcome, effect } = &self.results;
        let mut why = describe_reason(plan.reason).to_owned();
        for (label, value) in [("policy", policy_name), ("outcome", outcome), ("effect", effect)] {
            if let Some(value) = value {
                why += &format!(", {label} {value}");
            }
        }
        let issued: UnixMillis = plan.issued_at;
        write!(
            f,
            "  {} {}: {from} -> {}, issued {}, because of {why}, ",
            plan.target,
            plan.seq,
            plan.desired,
            Utc(issued)
        )?;
        // A name such as `r0` needs its epoch if that is over. Without a root, only a count is printed,
        // because the key IDs are unverified and too long to read.
        if self.is_of_earlier_epoch {
            write!(f, "signed by {} of epoch {}", self.signers.join(", "), plan.epoch)
        } else if self.verified {
            write!(f, "signed by {}", self.signers.join(", "))
        } else {
            write!(f, "{} signatures, not verified", self.signers.len())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{LoggedPlanLine, PlanListArgs, TargetSummaryLine, run};
    use crate::{ExitCode, output::CliOutput};
    use axum::{Json, Router, extract::RawQuery, http::StatusCode, routing::get};
    use quorate_api::{
        status::{StatusSnapshot, StopStatus, TargetStatus},
        testing::snapshot,
    };
    use quorate_documents::{
        fixtures::{
            certified_head, certified_plan, head, plan, replica_keys, signed_envelope, target, verified_root,
        },
        head::{HEAD_TYPE, Mode},
        plan::{PLAN_TYPE, Plan},
    };
    use quorate_types::{CycleNumber, Digest, Envelope};

    #[test]
    fn a_plan_verified_against_a_root_lists_its_signers() {
        let envelope = certified_plan(&plan()).envelope().clone();
        let verified =
            LoggedPlanLine::from_envelope(envelope.clone(), Some(&super::Roots::new(verified_root())))
                .expect("it is certified");
        let line = verified.to_string();
        for part in ["extract_pool 37: 3 slots -> 6 slots", "signed by r0, r1, r2"] {
            assert!(line.contains(part), "{part} is missing in {line}");
        }
        let unverified = LoggedPlanLine::from_envelope(envelope, None).expect("it is a plan").to_string();
        assert!(unverified.ends_with("3 signatures, not verified"), "{unverified}");
    }

    #[test]
    fn a_plan_without_a_quorum_fails_verification_against_a_root() {
        let few = signed_envelope(PLAN_TYPE, plan().to_bytes(), &replica_keys()[..2]);
        let few = Envelope::from_json(&few).expect("it is an envelope");
        let refused = LoggedPlanLine::from_envelope(few, Some(&super::Roots::new(verified_root())))
            .err()
            .expect("two of four signatures are not a quorum");
        assert_eq!(refused.code(), ExitCode::Refused);
    }

    fn pool_target_status() -> TargetStatus {
        let mut status = snapshot().targets.remove(0);
        status.target = target();
        status
    }

    #[test]
    fn a_target_line_shows_the_newest_mode_and_who_stopped_the_target() {
        let mut status = pool_target_status();
        for (mode, word) in [(Mode::Act, "active"), (Mode::Hold, "hold"), (Mode::Revoked, "revoked")] {
            let line = TargetSummaryLine::new(&status, &[head(7, mode)], true).to_string();
            assert_eq!(
                line,
                format!("extract_pool: {word} (head 7 from 1970-01-01 00:16:41.000 UTC, verified)")
            );
        }
        status.stopped_by = vec![StopStatus {
            until_ms: None,
            reason: None,
            operator: "bea".to_owned(),
            mode: Mode::Hold,
            keyid: Digest::ZERO,
            counter: 1,
            since_ms: None,
        }];
        let line = TargetSummaryLine::new(&status, &[head(7, Mode::Hold)], false).to_string();
        assert!(line.ends_with("not verified), stopped by bea"), "{line}");
        let line = TargetSummaryLine::new(&status, &[], true);
        assert_eq!((line.mode, line.verified), (None, false));
        assert!(line.to_string().contains("no head yet"), "{line}");
    }

    /// Returns the routes of a mock replica that serves a status and these heads, but no plans.
    fn mock_routes(heads: Vec<serde_json::Value>) -> Router {
        let status = StatusSnapshot { targets: vec![pool_target_status()], ..snapshot() };
        Router::new()
            .route("/v1/status", get(async move || Json(status)))
            .route("/v1/heads", get(async move || Json(serde_json::json!({"heads": heads}))))
    }

    #[tokio::test]
    async fn a_head_without_a_quorum_fails_verification_against_a_root() {
        let few = signed_envelope(HEAD_TYPE, head(7, Mode::Act).to_bytes(), &replica_keys()[..2]);
        let root = tempfile::NamedTempFile::new().expect("a file for the test");
        std::fs::write(root.path(), verified_root().envelope().to_json()).expect("it is writable");
        let replica = serve(mock_routes(vec![serde_json::from_slice(&few).expect("it is JSON")])).await;
        let root = Some(root.path().to_owned());
        let arguments = PlanListArgs {
            replica: Some(replica),
            target: None,
            limit: 2,
            access: super::AccessFlags { root, ..Default::default() },
        };
        let refused =
            run(arguments, CliOutput::default()).await.expect_err("two of four signatures are not a quorum");
        assert_eq!(refused.code(), ExitCode::Refused);
    }

    async fn serve(routes: Router) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let replica = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(axum::serve(listener, routes).into_future());
        replica
    }

    /// The mock replica uses an earlier release's API, and returns one more plan for every `after` value.
    #[tokio::test]
    async fn listing_terminates_if_a_replica_serves_endless_pages() {
        let serve_plans = |RawQuery(query): RawQuery| async move {
            let after =
                query.unwrap_or_default().rsplit_once("after=").and_then(|(_, n)| n.parse::<u64>().ok());
            let next = Plan { seq: CycleNumber::new(after.ok_or(StatusCode::BAD_REQUEST)? + 1), ..plan() };
            Ok::<_, StatusCode>(Json(serde_json::json!({"plans": [certified_plan(&next).envelope()]})))
        };
        let newest =
            serde_json::to_value(certified_head(&head(7, Mode::Act)).envelope()).expect("it is JSON");
        let replica = serve(mock_routes(vec![newest]).route("/v1/plans", get(serve_plans))).await;
        let target = plan().target;
        let arguments = PlanListArgs {
            replica: Some(replica),
            target: Some(target),
            limit: 2,
            access: super::AccessFlags::default(),
        };
        let code = run(arguments, CliOutput::default()).await.expect("the plans are listed");
        assert_eq!(code, ExitCode::Done);
    }
}
