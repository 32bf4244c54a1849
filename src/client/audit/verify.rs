//! Verifies an export. Invariant: it is complete only if its plans hash to the log root in a certified head.

use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{
        BufRead as _, BufReader, Read as _, {self},
    },
    path::{Path, PathBuf},
};

use super::{GAPS_FILE, HEAD_FILE, POLICIES_FILE, ROOTS_FILE};
use quorate_config::{GenesisDefaults, IncompleteTarget, PolicyFile};
use quorate_documents::{
    certified::{CertificateError, Certified},
    genesis::Genesis,
    governance::Governance,
    head::Head,
    pattern::{display_name, is_stand_in, prefix_of},
    plan::Plan,
    receipt::{ReceiptError, VerifiedReceipt, claimed_target},
    root::{RootError, Roots, VerifiedRoot},
    rules::Rules,
};
use quorate_knowledge::{
    operator_request::{
        MAX_TARGET_CHANGE_BYTES, OperatorAction, OperatorRequest, OperatorRequestError,
        VerifiedOperatorRequest,
    },
    proposal::ProposalAction,
};
use quorate_runtime::config_file::ConfigError;
use quorate_types::{Digest, Envelope, EnvelopeError, Epoch, MerkleTree, PublicKey, TargetId, UnixMillis};

#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    #[error("cannot read {}", .0.display())]
    Unreadable(PathBuf, #[source] io::Error),
    #[error("{}, line {number}", path.display())]
    Line { path: PathBuf, number: u64, source: Box<LineError> },
    #[error("{} does not have the root given with --root", .0.display())]
    OtherRoots(PathBuf),
    #[error("{HEAD_FILE}")]
    Head(#[source] CertificateError),
    #[error("the export has {plans} plans, but the certified head counts {logged}")]
    PlanCount { plans: u64, logged: u64 },
    #[error("the plans do not hash to the log root in the certified head: one was replaced or moved")]
    LogRoot,
    #[error(transparent)]
    Policies(#[from] ConfigError),
    #[error(transparent)]
    IncompletePolicies(#[from] IncompleteTarget),
}

/// The reason why one document of an export is invalid.
#[derive(Debug, thiserror::Error)]
pub enum LineError {
    #[error(transparent)]
    Root(#[from] RootError),
    #[error(transparent)]
    Plan(#[from] CertificateError),
    #[error("this plan occurs twice")]
    RepeatedPlan,
    #[error(transparent)]
    Request(#[from] OperatorRequestError),
    #[error(transparent)]
    Receipt(#[from] ReceiptError),
}

/// The agent keys that were ever bound to each target, or to each pattern under its stand-in's name.
type AgentKeys = BTreeMap<TargetId, Vec<PublicKey>>;

/// Verifies the roots, the head, and every plan, request and receipt of an export. Receipts and proposals
/// that unknown keys have signed are counted instead of rejected.
pub fn verify_export(
    directory: &Path,
    pinned: &VerifiedRoot,
    head: &[u8],
) -> Result<AuditReport, VerifyError> {
    let roots = read_roots(&directory.join(ROOTS_FILE), pinned)?;
    let head = Certified::<Head>::verify(head, roots.newest_root().committee()).map_err(VerifyError::Head)?;
    let Head { log_size, time, epoch, cluster, .. } = *head.document();

    let log = read_plan_log(&directory.join("plans.jsonl"), &roots)?;
    let complete = check_log_against_head(&log, head.document(), directory)?;

    // Start with the agent and proposer keys in the policies. The requests add those used at other times.
    let genesis = PolicyFile::read(&directory.join(POLICIES_FILE))?.genesis(&GenesisDefaults::default())?;
    let mut keys = agent_keys_in(&genesis);
    let mut proposers = genesis.governance; // Only its list of proposers is used.
    let mut proposals_of_unknown_keys = 0;
    let requests = for_each_line(&directory.join("requests.jsonl"), |line| {
        let verified = verify_request(line, &roots, &mut keys, &mut proposers);
        // The export may lack a proposer's key: one from the genesis that was removed since is in neither the
        // policies nor a request. Such a proposal cannot be verified, so it is only counted.
        let is_unknown =
            matches!(verified, Err(OperatorRequestError::Envelope(EnvelopeError::UnknownKey(_))));
        if is_unknown && is_proposal(line) {
            proposals_of_unknown_keys += 1;
            return Ok(());
        }
        Ok(verified?)
    })?;

    let ReceiptCounts { receipts, receipts_of_unknown_keys } =
        verify_receipts(&directory.join("receipts.jsonl"), &keys, cluster)?;
    Ok(AuditReport {
        cluster,
        epoch,
        time_ms: time,
        complete,
        plans: log.size(),
        logged: log_size,
        requests,
        receipts,
        receipts_of_unknown_keys,
        proposals_of_unknown_keys,
    })
}

/// Returns the agent key that the policies name for each target and pattern.
fn agent_keys_in(genesis: &Genesis) -> AgentKeys {
    let mut keys = AgentKeys::new();
    for target in &genesis.targets {
        keys.insert(target.id.clone(), vec![target.agent]);
    }
    for pattern in genesis.patterns() {
        keys.insert(pattern.stand_in_id(), vec![pattern.agent]);
    }
    keys
}

/// Returns whether `log` is the whole log that `head` certifies. Any other log is an error, unless it is
/// shorter and the export in `directory` declares that it has gaps.
fn check_log_against_head(log: &MerkleTree, head: &Head, directory: &Path) -> Result<bool, VerifyError> {
    let plans = log.size();
    let logged = head.log_size;
    if plans == logged {
        return if log.root() == head.log_root { Ok(true) } else { Err(VerifyError::LogRoot) };
    }
    let has_declared_gaps = plans < logged && directory.join(GAPS_FILE).exists();
    if has_declared_gaps { Ok(false) } else { Err(VerifyError::PlanCount { plans, logged }) }
}

/// Verifies the certificate of each plan in the file, and returns the log that the plans form.
fn read_plan_log(path: &Path, roots: &Roots) -> Result<MerkleTree, VerifyError> {
    let mut log = MerkleTree::default();
    let mut digests = BTreeSet::new();
    for_each_line(path, |line| {
        let plan = Certified::<Plan>::verify_with_any_committee(line, roots.committees())?;
        if !digests.insert(plan.digest()) {
            return Err(LineError::RepeatedPlan);
        }
        log.append(plan.envelope().unverified_body());
        Ok(())
    })?;
    Ok(log)
}

struct ReceiptCounts {
    receipts: u64,
    receipts_of_unknown_keys: u64,
}

/// Verifies each receipt in a file against the agent keys of its target, and counts the receipts. `keys`
/// lists the keys of a pattern under the pattern's placeholder ID.
fn verify_receipts(path: &Path, keys: &AgentKeys, cluster: Digest) -> Result<ReceiptCounts, VerifyError> {
    let keys_by_pattern = Vec::from_iter(
        keys.iter().filter(|(id, _)| is_stand_in(id)).map(|(id, keys)| (display_name(id), keys)),
    );
    let mut receipts_of_unknown_keys = 0;
    let receipts = for_each_line(path, |line| {
        let target = claimed_target(line)?;
        let own_keys = keys.get(&target).into_iter().flatten();
        // The target may have been a member of a pattern, whose keys then count too.
        let pattern_keys = keys_by_pattern
            .iter()
            .filter(|(pattern, _)| target.as_str().starts_with(prefix_of(pattern)))
            .flat_map(|(_, keys)| *keys);
        match VerifiedReceipt::verify_with_any_key(line, own_keys.chain(pattern_keys), cluster) {
            Ok(_) => {}
            // A key from the genesis that has since been replaced may appear nowhere in the export.
            Err(ReceiptError::Envelope(EnvelopeError::UnknownKey(_))) => receipts_of_unknown_keys += 1,
            Err(error) => return Err(error.into()),
        }
        Ok(())
    })?;
    Ok(ReceiptCounts { receipts, receipts_of_unknown_keys })
}

/// Reads the chain of roots, and checks that the pinned root is one of them. That proves the others, because
/// each root has the digest of its predecessor and is signed by that root's owners.
fn read_roots(path: &Path, pinned: &VerifiedRoot) -> Result<Roots, VerifyError> {
    let mut roots: Option<Roots> = None;
    for_each_line(path, |line| {
        match &mut roots {
            Some(roots) => roots.append_successor(line)?,
            None => roots = Some(Roots::new(VerifiedRoot::verify_first(line)?)),
        }
        Ok(())
    })?;
    let has_pinned =
        |roots: &Roots| roots.committees().any(|committee| committee.root() == pinned.committee().root());
    roots.filter(has_pinned).ok_or_else(|| VerifyError::OtherRoots(path.to_owned()))
}

/// Verifies a request against each root, the newest first, until one accepts it. Adds the agent keys that it
/// names to `keys`, and its proposers to `proposers`.
fn verify_request(
    line: &[u8],
    roots: &Roots,
    keys: &mut AgentKeys,
    proposers: &mut Governance,
) -> Result<(), OperatorRequestError> {
    let verify = |root: &VerifiedRoot| {
        let cluster = root.committee().cluster();
        let epoch = root.committee().epoch();
        VerifiedOperatorRequest::verify_with_proposers(
            Rules::NEWEST,
            line,
            (root.operators(), proposers),
            cluster,
            epoch,
        )
    };
    let try_earlier_roots =
        |error| roots.earlier_roots().iter().find_map(|root| verify(root).ok()).ok_or(error);
    let request = verify(roots.newest_root()).or_else(try_earlier_roots)?;
    collect_keys(&request.request().request, keys, proposers);
    Ok(())
}

/// Adds the agent keys that a request binds to `keys`, and the proposers that it defines to `proposers`.
#[expect(clippy::wildcard_enum_match_arm, reason = "other requests name no keys")]
fn collect_keys(action: &OperatorAction, keys: &mut AgentKeys, proposers: &mut Governance) {
    let mut bind =
        |target: &TargetId, key: Option<PublicKey>| keys.entry(target.clone()).or_default().extend(key);
    let parse = |raw: &Digest| PublicKey::from_bytes(raw.as_bytes()).ok();
    if let OperatorAction::ChangePolicies { policies, .. } = action
        && let Some(governance) = policies.governance()
    {
        for proposer in governance.proposers.values() {
            // Index by key, so that a proposer's new key does not replace its earlier one.
            proposers.proposers.insert(proposer.ed25519.to_string(), proposer.clone());
        }
        for pattern in &governance.patterns {
            bind(&pattern.stand_in_id(), Some(pattern.agent));
        }
    }
    match action {
        OperatorAction::BindAgent { target, ed25519, .. } => bind(target, parse(ed25519)),
        OperatorAction::ChangeAgents { targets, bind: Some(raw), .. } => {
            let key = parse(raw);
            targets.iter().for_each(|target| bind(target, key));
        }
        OperatorAction::ChangePolicies { targets: Some(change), .. } => {
            change.targets.iter().for_each(|target| bind(&target.id, Some(target.agent)));
        }
        _ => {}
    }
}

fn is_proposal(line: &[u8]) -> bool {
    let request = Envelope::from_json(line)
        .ok()
        .and_then(|envelope| serde_json::from_slice::<OperatorRequest>(envelope.unverified_body()).ok());
    request.is_some_and(|signed| {
        matches!(signed.request, OperatorAction::Proposal { action: ProposalAction::Submit(_) })
    })
}

/// Calls `check` for each line that is not blank, and returns their number.
fn for_each_line(
    path: &Path,
    mut check: impl FnMut(&[u8]) -> Result<(), LineError>,
) -> Result<u64, VerifyError> {
    let unreadable = |error| VerifyError::Unreadable(path.to_owned(), error);
    let mut file = BufReader::new(File::open(path).map_err(unreadable)?);
    let mut line = Vec::new();
    let mut count = 0;
    for number in 1_u64.. {
        line.clear();
        // Allow for the largest request and a CRLF. A longer line is truncated, and then fails its check.
        let mut limited = file.by_ref().take(MAX_TARGET_CHANGE_BYTES as u64 + 2);
        if limited.read_until(b'\n', &mut line).map_err(unreadable)? == 0 {
            break;
        }
        if !line.trim_ascii().is_empty() {
            check(line.trim_ascii()).map_err(|error| VerifyError::Line {
                path: path.to_owned(),
                number,
                source: error.into(),
            })?;
            count += 1;
        }
    }
    Ok(count)
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "audited")]
pub struct AuditReport {
    pub cluster: Digest,
    pub epoch: Epoch,
    /// The time of the head.
    pub time_ms: UnixMillis,
    /// Whether the plans are exactly those in the log up to the head.
    pub complete: bool,
    pub plans: u64,
    pub logged: u64,
    pub requests: u64,
    pub receipts: u64,
    pub receipts_of_unknown_keys: u64,
    pub proposals_of_unknown_keys: u64,
}
