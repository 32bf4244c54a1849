//! `quorate audit verify`. Invariant: it exits with 0 only if the plans hash to the log root in a certified head.

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::File,
    io::{BufRead as _, BufReader, Read as _},
    path::{Path, PathBuf},
};

use super::layout::{GAPS_FILE, HEAD_FILE, POLICIES_FILE, ROOTS_FILE};
use crate::{ExitCode, Failure, output::CliOutput};
use quorate_client::files::{read_envelope, read_root};
use quorate_config::{GenesisDefaults, PolicyFile};
use quorate_documents::{
    certified::Certified,
    governance::Governance,
    head::Head,
    plan::Plan,
    receipt::{ReceiptError, VerifiedReceipt, claimed_target},
    root::{Roots, VerifiedRoot},
    rules::Rules,
};
use quorate_explain::text::format_date;
use quorate_knowledge::{
    operator_request::{
        MAX_TARGET_CHANGE_BYTES, OperatorAction, OperatorRequest, OperatorRequestError,
        VerifiedOperatorRequest,
    },
    proposal::ProposalAction,
};
use quorate_types::{Digest, Envelope, EnvelopeError, Epoch, MerkleTree, PublicKey, TargetId, UnixMillis};

#[derive(Debug, clap::Args)]
pub(super) struct VerifyArgs {
    /// The directory that `quorate audit export` wrote
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The cluster's first root, from a source that you trust. A later root also works
    #[arg(long, env = "QUORATE_ROOT", value_name = "FILE")]
    root: PathBuf,
}

/// The agent keys that were ever bound to each target.
type AgentKeys = BTreeMap<TargetId, Vec<PublicKey>>;

pub(super) fn run(
    VerifyArgs { directory, root }: &VerifyArgs,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let (pinned, head) = (read_root(root)?, read_envelope(&directory.join(HEAD_FILE))?);
    let report = verify_export(directory, &pinned, &head).map_err(Failure::refusal_error)?;
    output.event(&report)?;
    Ok(if report.complete && report.receipts_of_unknown_keys + report.proposals_of_unknown_keys == 0 {
        ExitCode::Done
    } else {
        ExitCode::Degraded
    })
}

pub(super) fn verify_export(
    directory: &Path,
    pinned: &VerifiedRoot,
    head: &[u8],
) -> anyhow::Result<AuditReport> {
    let roots = read_roots(&directory.join(ROOTS_FILE), pinned)?;
    let head = Certified::<Head>::verify(head, roots.newest_root().committee()).context(HEAD_FILE)?;
    let Head { log_size, log_root, time, epoch, cluster, .. } = *head.document();
    let (mut log, mut digests) = (MerkleTree::default(), BTreeSet::new());
    for_each_line(&directory.join("plans.jsonl"), |line| {
        let plan = Certified::<Plan>::verify_with_any_committee(line, roots.committees())?;
        ensure!(digests.insert(plan.digest()), "this plan occurs twice");
        log.append(plan.envelope().unverified_body());
        Ok(())
    })?;
    let (plans, complete) = (log.size(), log.size() == log_size && log.root() == log_root);
    if !complete && (plans >= log_size || !directory.join(GAPS_FILE).exists()) {
        ensure!(plans == log_size, "the export has {plans} plans, but the certified head counts {log_size}");
        bail!("the plans do not hash to the log root in the certified head: one was replaced or moved");
    }
    let genesis = PolicyFile::read(&directory.join(POLICIES_FILE))?.genesis(&GenesisDefaults::default())?;
    let mut keys: AgentKeys = genesis.targets.iter().map(|it| (it.id.clone(), vec![it.agent])).collect();
    let (mut proposers, mut proposals_of_unknown_keys) = (genesis.governance, 0);
    let requests = for_each_line(&directory.join("requests.jsonl"), |line| {
        let verified = verify_request(line, &roots, &mut keys, &mut proposers);
        // A proposer from the genesis that was removed since is in neither the policies nor a request.
        let is_unknown = verified.as_ref().is_err_and(|error| {
            matches!(error.downcast_ref(), Some(OperatorRequestError::Envelope(EnvelopeError::UnknownKey(_))))
        });
        if is_unknown && is_proposal(line) {
            proposals_of_unknown_keys += 1;
            return Ok(());
        }
        verified
    })?;
    let mut receipts_of_unknown_keys = 0;
    let receipts = for_each_line(&directory.join("receipts.jsonl"), |line| {
        let bound = keys.get(&claimed_target(line)?).into_iter().flatten();
        match VerifiedReceipt::verify_with_any_key(line, bound, cluster) {
            Err(ReceiptError::Envelope(EnvelopeError::UnknownKey(_))) => receipts_of_unknown_keys += 1,
            verified => drop(verified?),
        }
        Ok(())
    })?;
    Ok(AuditReport {
        cluster,
        epoch,
        time_ms: time,
        complete,
        plans,
        logged: log_size,
        requests,
        receipts,
        receipts_of_unknown_keys,
        proposals_of_unknown_keys,
    })
}

/// Reads the chain of roots, and checks that the pinned root is one of them. That proves the others, because
/// each root has the digest of its predecessor and is signed by that root's owners.
fn read_roots(path: &Path, pinned: &VerifiedRoot) -> anyhow::Result<Roots> {
    let mut roots: Option<Roots> = None;
    for_each_line(path, |line| {
        match &mut roots {
            Some(roots) => roots.append_successor(line)?,
            None => roots = Some(Roots::new(VerifiedRoot::verify_first(line)?)),
        }
        Ok(())
    })?;
    let has_pinned = |roots: &Roots| roots.committees().any(|it| it.root() == pinned.committee().root());
    roots
        .filter(has_pinned)
        .ok_or_else(|| anyhow!("{} does not have the root given with --root", path.display()))
}

/// Verifies a request against the root of its epoch, and collects the agent and proposer keys that it names.
fn verify_request(
    line: &[u8],
    roots: &Roots,
    keys: &mut AgentKeys,
    proposers: &mut Governance,
) -> anyhow::Result<()> {
    let verify = |root: &VerifiedRoot| {
        let (cluster, epoch) = (root.committee().cluster(), root.committee().epoch());
        VerifiedOperatorRequest::verify_with_proposers(
            Rules::NEWEST,
            line,
            (root.operators(), proposers),
            cluster,
            epoch,
        )
    };
    let earlier = |error| roots.earlier_roots().iter().find_map(|root| verify(root).ok()).ok_or(error);
    let request = verify(roots.newest_root()).or_else(earlier)?;
    let mut bind =
        |target: &TargetId, key: Option<PublicKey>| keys.entry(target.clone()).or_default().extend(key);
    let parse = |raw: &Digest| PublicKey::from_bytes(raw.as_bytes()).ok();
    let action = &request.request().request;
    if let OperatorAction::ChangePolicies { policies, .. } = action {
        let named = policies.governance().into_iter().flat_map(|it| it.proposers.values());
        proposers.proposers.extend(named.map(|it| (it.ed25519.to_string(), it.clone())));
    }
    if let OperatorAction::BindAgent { target, ed25519, .. } = action {
        bind(target, parse(ed25519));
    } else if let OperatorAction::ChangeAgents { targets, bind: Some(raw), .. } = action {
        let key = parse(raw);
        targets.iter().for_each(|target| bind(target, key));
    } else if let OperatorAction::ChangePolicies { targets: Some(change), .. } = action {
        change.targets.iter().for_each(|target| bind(&target.id, Some(target.agent)));
    }
    Ok(())
}

fn is_proposal(line: &[u8]) -> bool {
    let request = Envelope::from_json(line)
        .ok()
        .and_then(|it| serde_json::from_slice::<OperatorRequest>(it.unverified_body()).ok());
    request.is_some_and(|it| {
        matches!(it.request, OperatorAction::Proposal { action: ProposalAction::Submit(_) })
    })
}

/// Calls `check` for each line that is not blank, and returns their number.
fn for_each_line(path: &Path, mut check: impl FnMut(&[u8]) -> anyhow::Result<()>) -> anyhow::Result<u64> {
    let unreadable = || format!("cannot read {}", path.display());
    let (mut file, mut line, mut count) =
        (BufReader::new(File::open(path).with_context(unreadable)?), Vec::new(), 0);
    for number in 1_u64.. {
        line.clear();
        // A longer line is cut, and then fails its check.
        if file
            .by_ref()
            .take(MAX_TARGET_CHANGE_BYTES as u64 + 2)
            .read_until(b'\n', &mut line)
            .with_context(unreadable)?
            == 0
        {
            break;
        }
        if !line.trim_ascii().is_empty() {
            check(line.trim_ascii()).with_context(|| format!("{}, line {number}", path.display()))?;
            count += 1;
        }
    }
    Ok(count)
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "audited")]
pub(super) struct AuditReport {
    cluster: Digest,
    epoch: Epoch,
    /// The time of the head.
    time_ms: UnixMillis,
    /// Whether the plans are exactly those in the log up to the head.
    complete: bool,
    plans: u64,
    logged: u64,
    requests: u64,
    receipts: u64,
    receipts_of_unknown_keys: u64,
    proposals_of_unknown_keys: u64,
}

impl fmt::Display for AuditReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            cluster,
            epoch,
            time_ms,
            complete,
            plans,
            logged,
            requests,
            receipts,
            receipts_of_unknown_keys,
            proposals_of_unknown_keys,
        } = self;
        writeln!(f, "cluster {cluster:?}, epochs 1 to {epoch}, up to {}", format_date(*time_ms))?;
        if *complete {
            writeln!(f, "  plans     {plans}: certified, and exactly the plans that were logged until then")?;
        } else {
            writeln!(
                f,
                "  plans     {plans} of {logged}: certified, but NOT proven to be complete or to have been logged"
            )?;
            writeln!(f, "            the export declares that its database continued from a checkpoint")?;
        }
        let verified = requests - proposals_of_unknown_keys;
        writeln!(
            f,
            "  requests  {verified}: signed by operators or proposers; nothing proves that they are complete or took effect"
        )?;
        if *proposals_of_unknown_keys > 0 {
            writeln!(
                f,
                "            {proposals_of_unknown_keys} more proposals are NOT verified, because the export lacks their keys"
            )?;
        }
        let verified = receipts - receipts_of_unknown_keys;
        write!(
            f,
            "  receipts  {verified}: signed by agent keys that the export names; nothing proves that they are complete"
        )?;
        if *receipts_of_unknown_keys > 0 {
            write!(
                f,
                "\n            {receipts_of_unknown_keys} more are NOT verified, because the export lacks their keys"
            )?;
        }
        Ok(())
    }
}
