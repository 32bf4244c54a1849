//! `quorate root`: summarizes a root, adds an owner's signature to it, and reports which owners have signed.
//!
//! It works offline. Invariant: a root is signed only if it matches the fingerprint that the owner entered.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use serde::Serialize;

use crate::{
    ExitCode, Failure,
    cluster::{draft::draft_failure, next_root},
    common::{
        roots::{describe_access, expiry_warning},
        signing::{
            add_signature_to_file, format_fingerprint, invalid_file_failure, parse_fingerprint, read_draft,
        },
    },
    output::CliOutput,
};
use quorate_client::files::read_envelope;
use quorate_documents::{
    genesis::Genesis,
    policy::Target,
    root::{Root, VerifiedRoot},
};
use quorate_explain::text::format_count;
use quorate_types::{CommitteeSize, Digest, Envelope, Utc, from_strict_json};

const EXAMPLES: &str = "\
Examples:
  quorate root show draft.toml
      show the participants and a fingerprint, which all owners should compare, for example by phone
  quorate root sign draft.toml --owner-key owner.key --root root.json --fingerprint 9f86d081884c7d659a2feaa0c55ad015
      add this owner's signature to root.json, creating it if needed; then send it to the next owner
  quorate root check root.json
      check whether enough owners have signed

Exit codes: 0 success, 2 usage error, 3 `check` found too few signatures, 4 refused, 78 the draft is incomplete.";

/// Show, sign and check a root, the document that defines a cluster
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct RootArgs {
    #[command(subcommand)]
    what: RootSubcommand,
}

#[derive(Debug, clap::Subcommand)]
enum RootSubcommand {
    /// Show a summary of a draft or a root, with its fingerprint
    Show {
        /// The draft or root file
        file: PathBuf,
    },
    /// Sign the root that is built from a draft
    Sign {
        /// The draft file
        draft: PathBuf,
        /// The current root, if the draft is for the next epoch of a running cluster
        #[arg(long, value_name = "FILE")]
        after: Option<PathBuf>,
        /// The owner's key: a secret key file, an OpenSSH public key whose key is in ssh-agent, or a signer file
        #[arg(long, value_name = "KEY")]
        owner_key: PathBuf,
        /// The root file to add the signature to; created if it does not exist
        #[arg(long, value_name = "FILE")]
        root: PathBuf,
        /// The fingerprint printed by `root show` or `cluster propose`; compare it with the other owners
        /// first
        #[arg(long, value_name = "DIGITS", value_parser = parse_fingerprint)]
        fingerprint: String,
    },
    /// Check whether enough owners have signed a root
    Check {
        /// The root file
        root: PathBuf,
    },
}

/// Runs `quorate root`.
pub fn run(arguments: RootArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.what {
        RootSubcommand::Show { file } => {
            output.event(&read_root_summary(&file)?)?;
            Ok(ExitCode::Done)
        }
        RootSubcommand::Sign { draft, after: Some(after), owner_key, root, fingerprint } => {
            next_root::sign_next_root(&draft, &after, &owner_key, &root, &fingerprint, output)
        }
        RootSubcommand::Sign { draft, after: None, owner_key, root, fingerprint } => {
            sign_root(&draft, &owner_key, &root, &fingerprint, output)
        }
        RootSubcommand::Check { root } => check_root_signatures(&root, output),
    }
}

/// Summarizes a signed root (a `.json` file) or a draft. Only a draft has the genesis, and only a root has
/// signatures.
fn read_root_summary(file: &Path) -> Result<RootSummary, Failure> {
    let is_root = file.extension().is_some_and(|extension| extension == "json");
    if is_root {
        let (root, envelope) = read_unverified_root(file)?;
        return Ok(RootSummary::new(
            &root,
            None,
            root.signing_owners(&envelope).map(str::to_owned).collect(),
        ));
    }
    let draft = read_draft(file)?;
    let root = draft.build_first_root().map_err(draft_failure)?;
    let genesis = draft.parse_genesis().map_err(draft_failure)?;
    let addresses = draft.addresses().map(str::to_owned).collect();
    Ok(RootSummary::new(&root, Some((addresses, &genesis)), Vec::new()))
}

/// Adds an owner's signature to a cluster's first root in `file`, and prints who must still sign.
fn sign_root(
    draft: &Path,
    owner_key: &Path,
    file: &Path,
    fingerprint: &str,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let draft = read_draft(draft)?;
    let root = draft.build_first_root().map_err(draft_failure)?;
    let genesis = draft.parse_genesis().map_err(draft_failure)?;
    let predecessor = None;
    let envelope = add_signature_to_file(file, &root, fingerprint, predecessor, owner_key)?;

    let mut status = RootSignatureStatus::new(file, &root, &envelope);
    for owner in genesis.owners_of_relayed_sources() {
        if status.signed_by.iter().any(|signer| signer == owner) {
            continue;
        }
        output.human_line(format_args!("{owner} must sign too, because a relay carries its source"))?;
        status.is_enough = false;
    }
    output.event(&status)?;

    Ok(ExitCode::Done)
}

/// Prints who has signed a root. The root is verified in full only once it has enough signatures.
fn check_root_signatures(file: &Path, output: CliOutput) -> Result<ExitCode, Failure> {
    let (root, envelope) = read_unverified_root(file)?;
    let signed = RootSignatureStatus::new(file, &root, &envelope);
    if let Some(warning) = expiry_warning(&root) {
        output.warn(warning)?;
    }
    if !signed.is_enough {
        output.event(&signed)?;
        return Ok(ExitCode::Degraded);
    }
    VerifiedRoot::verify_pinned(&envelope.to_json()).map_err(|error| invalid_file_failure(file, error))?;
    output.event(&signed)?;
    Ok(ExitCode::Done)
}

fn read_unverified_root(file: &Path) -> Result<(Root, Envelope), Failure> {
    let bytes = read_envelope(file)?;
    let envelope = Envelope::from_json(&bytes).map_err(|error| invalid_file_failure(file, error))?;
    let root =
        from_strict_json(envelope.unverified_body()).map_err(|error| invalid_file_failure(file, error))?;
    Ok((root, envelope))
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "root_signed")]
struct RootSignatureStatus {
    file: String,
    signed_by: Vec<String>,
    needed: u32,
    is_enough: bool,
    #[serde(skip)]
    is_first: bool,
}

impl RootSignatureStatus {
    fn new(file: &Path, root: &Root, envelope: &Envelope) -> Self {
        let signed_by: Vec<String> = root.signing_owners(envelope).map(str::to_owned).collect();
        let needed = root.owner_threshold;
        let is_enough = signed_by.len() >= needed as usize;
        Self { file: file.display().to_string(), signed_by, needed, is_enough, is_first: root.v == 1 }
    }
}

impl fmt::Display for RootSignatureStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, signed_by, needed, is_enough, is_first } = self;
        let owners = format_count(signed_by.len(), "owner");
        let by = signed_by.join(", ");
        write!(f, "{file}: signed by {owners} ({by}); the root needs signatures from {needed}")?;
        match (is_enough, is_first) {
            (false, _) => f.write_str("\n  next: send the file to the next owner to sign"),
            (true, true) => f.write_str("\n  next: run `quorate join` on each replica's machine; it also checks that the owners of relayed sources have signed"),
            (true, false) => {
                write!(
                    f,
                    "\n  next: `quorate cluster submit {file}`, unless this root's epoch has already \
                         started. That command also checks the signatures of the previous epoch's owners"
                )
            }
        }
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "root")]
struct RootSummary {
    fingerprint: String,
    replicas: Vec<RootSummaryEntry>,
    owners: Vec<String>,
    owners_needed: u32,
    operators: Vec<RootSummaryEntry>,
    targets: Vec<RootSummaryEntry>,
    policies: Vec<String>,
    /// The API addresses, the limits on operators, and the relays.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    access: Vec<String>,
    genesis: Digest,
    until: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
    signed_by: Vec<String>,
}

#[derive(Serialize)]
struct RootSummaryEntry {
    name: String,
    owner: String,
}

impl RootSummary {
    /// Summarizes a root. `draft` has the peer addresses and the genesis, if the root was built from a draft.
    fn new(root: &Root, draft: Option<(Vec<String>, &Genesis)>, signed_by: Vec<String>) -> Self {
        let (addresses, genesis) = draft.unzip();
        let addresses: Vec<String> = addresses
            .unwrap_or_else(|| root.replicas.iter().filter_map(|replica| replica.address.clone()).collect());
        let member =
            |name: &str, owner: &str| RootSummaryEntry { name: name.to_owned(), owner: owner.to_owned() };
        let replica_entry = |index: usize, owner: &str| match addresses.get(index) {
            Some(address) => member(&format!("r{index} at {address}"), owner),
            None => member(&format!("r{index}"), owner),
        };
        let target = |target: &Target| member(target.id.as_str(), &target.owner);
        Self {
            fingerprint: format_fingerprint(&Digest::of(&root.to_bytes()).to_string()),
            replicas: root
                .replicas
                .iter()
                .enumerate()
                .map(|(index, replica)| replica_entry(index, &replica.owner))
                .collect(),
            owners: root.owners.iter().map(|owner| owner.name.clone()).collect(),
            owners_needed: root.owner_threshold,
            operators: root
                .operators
                .iter()
                .map(|operator| member(&operator.name, &operator.owner))
                .collect(),
            targets: genesis.map_or_else(Vec::new, |genesis| genesis.targets.iter().map(target).collect()),
            policies: genesis.map_or_else(Vec::new, |genesis| {
                genesis.declarations().map(|(policy, _)| policy.name.clone()).collect()
            }),
            access: describe_access(root)
                .into_iter()
                .chain(genesis.into_iter().flat_map(describe_relays_and_proposers))
                .collect(),
            genesis: root.genesis,
            until: Utc(root.not_after).to_string(),
            warning: expiry_warning(root),
            signed_by,
        }
    }

    /// Returns the owners that run more replicas than the committee can tolerate losing.
    fn owners_above_fault_limit(&self) -> impl Iterator<Item = &str> {
        let faulty = CommitteeSize::new(self.replicas.len()).map_or(0, CommitteeSize::max_faults);
        let runs = |owner: &str| self.replicas.iter().filter(|replica| replica.owner == owner).count();
        self.owners.iter().map(String::as_str).filter(move |owner| runs(owner) > faulty)
    }
}

/// Returns a line for each relay, with the sources that it may carry and their owners, followed by the lines
/// of [`describe_proposers`].
fn describe_relays_and_proposers(genesis: &Genesis) -> impl Iterator<Item = String> {
    let relays = genesis.relays.iter().map(|relay| {
        let sources: Vec<String> = relay
            .sources
            .iter()
            .map(|source| format!("{source} ({})", genesis.source_owner(source).unwrap_or_default()))
            .collect();
        format!(
            "relay {}, key {:.8}, may carry: {}",
            relay.name,
            relay.ed25519.to_string(),
            sources.join(", ")
        )
    });
    relays.chain(describe_proposers(genesis))
}

/// Describes who may propose changes without an operator's key, and warns about the calendars' time zones.
fn describe_proposers(genesis: &Genesis) -> impl Iterator<Item = String> {
    let proposers = genesis.governance.proposers.iter().map(|(name, proposer)| {
        format!(
            "proposer {name}, key {:.8}, may propose changes to {:?} with {} approvals",
            proposer.ed25519.to_string(),
            proposer.targets,
            proposer.approvals
        )
    });
    let warnings = quorate_config::time_zones::time_zone_warnings(
        &genesis.governance,
        quorate_runtime::clock::wall_clock(),
    );
    proposers.chain(warnings.into_iter().map(|warning| format!("warning: {warning}")))
}

impl fmt::Display for RootSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Ok(size) = CommitteeSize::new(self.replicas.len()) {
            let quorum = size.quorum();
            let faulty = size.max_faults();
            writeln!(f, "{} replicas; quorum {quorum}, tolerates {faulty} faulty", self.replicas.len())?;
        }
        for RootSummaryEntry { name, owner } in &self.replicas {
            writeln!(f, "  {name}, run by {owner}")?;
        }
        writeln!(
            f,
            "{} of these owners must sign each root: {}",
            self.owners_needed,
            self.owners.join(", ")
        )?;
        for owner in self.owners_above_fault_limit() {
            writeln!(f, "  {owner} runs enough replicas to stop the cluster alone")?;
        }
        let list = |members: &[RootSummaryEntry]| {
            members
                .iter()
                .map(|member| format!("{} ({})", member.name, member.owner))
                .collect::<Vec<_>>()
                .join(", ")
        };
        writeln!(f, "operators: {}", list(&self.operators))?;
        self.access.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        // A root file has only the digest of its genesis, so targets are known only for a draft.
        if !self.targets.is_empty() {
            writeln!(f, "targets: {}", list(&self.targets))?;
            writeln!(f, "initial policies: {}", self.policies.join(", "))?;
        }
        writeln!(f, "trusted until {}", self.until)?;
        if let Some(warning) = &self.warning {
            writeln!(f, "warning: {warning}")?;
        }
        if !self.signed_by.is_empty() {
            writeln!(f, "signed by {}", self.signed_by.join(", "))?;
        }
        write!(f, "fingerprint: {}", self.fingerprint)
    }
}
