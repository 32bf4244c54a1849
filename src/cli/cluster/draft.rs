//! `quorate cluster draft`: adds a party's public keys and addresses to a shared draft file.
//!
//! Each party runs the command on the machines that hold its secret keys. It does not sign a root. Invariant:
//! secret keys are never copied out of their files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
};

use clap::builder::PossibleValuesParser;
use serde::Serialize;

use crate::{ExitCode, Failure, common::roots::expiry_warning, output::CliOutput};
use quorate_config::{
    GenesisDefaults, IncompleteTarget, PolicyFile,
    bootstrap::check_parameters,
    coverage::uncarried_sources_warning,
    draft::{Draft, DraftError, DraftMember, KeyRole, ROOT_LIFETIME},
    key_file::{read_public_key, read_secret_key},
    resolve_target_name,
    signer::Signer,
};
use quorate_documents::{
    genesis::{RegisteredRelay, format_truncated_names},
    policy::matches_glob,
    root::{OperatorScope, RequestKind, VerifiedRoot},
    rules::Rules,
};
use quorate_runtime::{clock::wall_clock, config_file::suggestion_suffix};
use quorate_types::{Digest, PublicKey, SourceId, TargetId};

const HELP_EXAMPLES: &str = "\
Examples:
  quorate cluster draft draft.toml --party acme --replica 10.0.0.1:7100=replica.key --api 10.0.0.1:7200
      add a replica; run this on the replica's machine
  quorate cluster draft draft.toml --party acme --operator bot=bot.key --may stop --on 'airflow/*'
      add an operator who may only stop some targets
  quorate cluster draft draft.toml --party acme --relay airflow,temporal=relay.key.pub
      let a relay carry these sources; the policy file must have been added
  quorate cluster draft draft.toml --party acme --owner owner.key --operator ada=ada.key
      add an owner and an operator; run this on the owner's machine
  quorate cluster draft draft.toml --policy policy.toml --agent airflow/pool=agent.key.pub
      set the initial policies, which can be changed later
  quorate root show draft.toml
      show a summary of what the owners will sign

Pass the file from party to party until all have added their keys. It contains no secrets, and each key in it is signed by its \
holder. Then create the root with `quorate root`, and each replica's directory with `quorate join`.

Exit codes: 0 written, 2 usage, 4 a key is refused, 78 the draft or the policy file is invalid.";

/// The most replaced entries that are named.
const MAX_LISTED: usize = 10;

/// Add keys, addresses and policies to the draft that the parties share
#[derive(Debug, clap::Args)]
#[command(after_help = HELP_EXAMPLES)]
pub struct DraftArgs {
    /// The draft file; it is created if it does not exist
    file: PathBuf,
    /// The party that owns the keys; targets refer to this name in `owner`
    #[arg(long, value_name = "NAME")]
    party: Option<String>,
    /// The key with which the party signs roots: a secret key file, an OpenSSH public key whose key is in
    /// ssh-agent, or a signer file
    #[arg(long, value_name = "KEY", requires = "party")]
    owner: Option<PathBuf>,
    /// A replica's peer address and secret key file; repeat for each replica
    #[arg(long, value_name = "HOST:PORT=KEY", requires = "party", value_parser = parse_name_and_file)]
    replica: Vec<(String, PathBuf)>,
    /// The address at which clients reach that replica with their keys; repeat in the order of --replica
    #[arg(long, value_name = "HOST:PORT", requires = "replica")]
    api: Vec<String>,
    /// An operator's name and key, in the same forms as for --owner; repeat for each operator
    #[arg(long, value_name = "NAME=KEY", requires = "party", value_parser = parse_name_and_file)]
    operator: Vec<(String, PathBuf)>,
    /// Limit these operators to some kinds of request, or to reading with `none` [default: all]
    #[arg(long, value_name = "KIND", requires = "operator", value_delimiter = ',', value_parser = PossibleValuesParser::new(RequestKind::ALL.iter().map(|kind| kind.as_str()).chain(["none"])))]
    may: Vec<String>,
    /// Limit these operators to the targets that match this pattern; repeat for each pattern [default: all]
    #[arg(long, value_name = "PATTERN", requires = "operator")]
    on: Vec<String>,
    /// The sources that a relay may carry, separated by commas, and its public key; repeat for each relay
    #[arg(long, value_name = "SOURCES=KEY.pub", requires = "party", value_parser = parse_name_and_file)]
    relay: Vec<(String, PathBuf)>,
    /// The policy file with the timing parameters, targets and initial policies; see `quorate config example`
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// The agent's public key for a target that has no agent key in the policy file; repeat for each target,
    /// or match several targets with `*`
    #[arg(long, value_name = "TARGET=KEY.pub", requires = "policy", value_parser = parse_name_and_file)]
    agent: Vec<(String, PathBuf)>,
}

fn parse_name_and_file(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (name, file) = text.split_once('=').ok_or("expected NAME=FILE")?;
    Ok((name.to_owned(), PathBuf::from(file)))
}

/// Runs `quorate cluster draft`: adds the keys, policies and relays of one party (an owner) to the draft of a
/// root, and creates the draft if needed. It warns about each entry that this replaces.
///
/// # Errors
/// Returns [`Failure`] if a key cannot be used or a file is invalid.
pub fn run(arguments: &DraftArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let existing = Draft::read(&arguments.file).map_err(Failure::config_error)?;
    let mut draft = existing.unwrap_or_else(|| Draft::new(wall_clock().plus(ROOT_LIFETIME)));
    // Every flag that needs a party requires `--party`, so the empty default is never used.
    let party = arguments.party.as_deref().unwrap_or_default();
    let mut earlier_entries = draft.describe_entries();
    add_members(&mut draft, party, arguments, &mut earlier_entries)?;
    if let Some(file) = &arguments.policy {
        let policies = PolicyFile::read(file).map_err(Failure::config_error)?;
        check_parameters(policies.parameters()).map_err(Failure::config_error)?;
        let agents = read_agent_keys(&arguments.agent, &policies, output)?;
        let defaults = GenesisDefaults { agents, owner: arguments.party.clone(), rules: Rules::NEWEST };
        draft.set_policies(&policies, &defaults).map_err(draft_failure)?;
    }
    add_relays(&mut draft, party, &arguments.relay)?;
    draft.write(&arguments.file).map_err(draft_failure)?;

    warn_of_dropped_entries(&earlier_entries, &draft, output)?;
    // The draft may have no policies yet. The event below reports what is missing.
    if let Ok(genesis) = draft.parse_genesis()
        && let Some(warning) = uncarried_sources_warning(&genesis)
    {
        output.warn(warning)?;
    }
    output.event(&DraftWrittenEvent::from_draft(&arguments.file, &draft))?;
    Ok(ExitCode::Done)
}

/// Adds the relays of the `--relay` flags, each given as a comma-separated list of sources and a public key
/// file. Only the draft of a first root can have relays.
fn add_relays(draft: &mut Draft, party: &str, relays: &[(String, PathBuf)]) -> Result<(), Failure> {
    const MAX_PARTY_CHARS: usize = 55; // With a dash and the key's prefix, a name has at most 64.
    let mut sources_by_key: BTreeMap<Digest, BTreeSet<SourceId>> = BTreeMap::new();
    for (sources, file) in relays {
        if draft.is_for_next_root() {
            let error = anyhow::anyhow!("the relays of a running cluster are not part of its root");
            return Err(
                Failure::usage_error(error).with_hint("add a [[relay]] table with `quorate policy apply`")
            );
        }
        let mut sources: BTreeSet<SourceId> =
            sources.split(',').map(SourceId::new).collect::<Result<_, _>>().map_err(Failure::usage_error)?;
        let ed25519 = Digest::from_bytes(read_public_key_only(file)?.to_bytes());
        // Adding a relay replaces its entry, which must not drop the sources of an earlier flag.
        sources.extend(sources_by_key.remove(&ed25519).unwrap_or_default());
        sources_by_key.insert(ed25519, sources.clone());
        // The key's prefix distinguishes the relays of one party.
        let key_prefix = format!("{:.8}", ed25519.to_string());
        let name = format!("{party:.MAX_PARTY_CHARS$}-{key_prefix}");
        draft.add_relay(party, RegisteredRelay { name, ed25519, sources }).map_err(draft_failure)?;
    }
    Ok(())
}

/// Warns about the `earlier` entries that the draft no longer has.
fn warn_of_dropped_entries(
    earlier: &BTreeSet<String>,
    draft: &Draft,
    output: CliOutput,
) -> Result<(), Failure> {
    let remaining = draft.describe_entries();
    let dropped = Vec::from_iter(earlier.difference(&remaining));
    for entry in dropped.iter().take(MAX_LISTED) {
        output.warn(format_args!("the draft no longer has {entry}"))?;
    }
    let more = dropped.len().saturating_sub(MAX_LISTED);
    if more > 0 {
        output.warn(format_args!("it has lost {more} more such entries"))?;
    }
    Ok(())
}

/// Adds the owner, replicas and operators that the flags name, each signed with its own key. Each is also
/// recorded in `entries`, so that the caller can warn if a later flag replaces it.
fn add_members(
    draft: &mut Draft,
    party: &str,
    arguments: &DraftArgs,
    entries: &mut BTreeSet<String>,
) -> Result<(), Failure> {
    let DraftArgs { owner, replica, api, operator, may, on, .. } = arguments;
    if !api.is_empty() && api.len() != replica.len() {
        return Err(Failure::usage_error(anyhow::anyhow!("give --api once for each --replica")));
    }
    let kinds = RequestKind::ALL.iter().copied().filter(|kind| may.iter().any(|name| name == kind.as_str()));
    // Without `--on` or `--may`, that part of the scope is `None`, which means unlimited.
    let scope = OperatorScope {
        targets: (!on.is_empty()).then(|| on.iter().map(|name| resolve_target_name(name)).collect()),
        requests: (!may.is_empty()).then(|| kinds.collect()),
    };

    let no_api = None; // Only a replica has an API address.
    let mut add = |role, name: &str, key: Signer, api: Option<&String>| {
        let scope = if role == KeyRole::Operator { scope.clone() } else { OperatorScope::UNLIMITED };
        let member =
            DraftMember { party, role, name, key: key.public(), api: api.map(String::as_str), scope };
        draft.add_member(member, |message| key.sign(message).map_err(Failure::refusal_error))?;
        entries.extend(draft.describe_entries());
        Ok::<_, Failure>(())
    };

    if let Some(file) = owner {
        let no_name = ""; // An owner has its party's name.
        add(KeyRole::Owner, no_name, Signer::open(file)?, no_api)?;
    }
    for (index, (address, file)) in replica.iter().enumerate() {
        let key = read_secret_key(file).map_err(Failure::refusal_error)?;
        add(KeyRole::Replica, address, key.into(), api.get(index))?;
    }
    for (name, file) in operator {
        add(KeyRole::Operator, name, Signer::open(file)?, no_api)?;
    }
    Ok(())
}

/// Reads a public key, and refuses a secret key that has its `.pub` file beside it. The two have the same
/// form, so a secret key would otherwise be published in the draft.
fn read_public_key_only(file: &Path) -> Result<PublicKey, Failure> {
    // A secret key is recognized by the matching public key in the `.pub` file beside it.
    if let Ok(public) = read_public_key(Path::new(&format!("{}.pub", file.display())))
        && read_secret_key(file).is_ok_and(|secret| secret.public() == public)
    {
        let error = anyhow::anyhow!("{} is a secret key", file.display());
        return Err(
            Failure::refusal_error(error).with_hint("give the public key, the file that ends in .pub")
        );
    }
    read_public_key(file).map_err(Failure::refusal_error)
}

impl From<DraftError> for Failure {
    fn from(error: DraftError) -> Self {
        draft_failure(error)
    }
}

/// Resolves the `--agent PATTERN=FILE` flags to a key for each matching target that has none in the policy
/// file. If several flags match a target, the last one applies.
fn read_agent_keys(
    agent_flags: &[(String, PathBuf)],
    policies: &PolicyFile,
    output: CliOutput,
) -> Result<BTreeMap<TargetId, PublicKey>, Failure> {
    let without_agent: Vec<&TargetId> = policies.targets_without_agent().collect();
    let mut agents = BTreeMap::new();
    for (name, file) in agent_flags {
        let matching: Vec<&TargetId> =
            without_agent.iter().copied().filter(|target| matches_glob(name, target)).collect();
        if matching.is_empty() {
            let near = suggestion_suffix(name, without_agent.iter().map(|target| target.as_str()));
            let error = anyhow::anyhow!(
                "--agent {name}: this name matches none of the policy file's targets that still need \
                     an agent key{near}"
            );
            return Err(Failure::usage_error(error));
        }
        let key = read_public_key_only(file)?;
        let replaced =
            matching.iter().filter(|target| agents.get(**target).is_some_and(|earlier| *earlier != key));
        let replaced = format_truncated_names(replaced);
        if !replaced.is_empty() {
            output.warn(format_args!(
                "--agent {name} replaces the key that an earlier --agent gave to {replaced}"
            ))?;
        }
        agents.extend(matching.into_iter().map(|target| (target.clone(), key)));
    }
    Ok(agents)
}

/// Creates a draft of the next root with the same members as `root`. `rules` is the current rules version,
/// which a cluster's first root does not record.
pub(crate) fn new_draft(root: &VerifiedRoot, addresses: &[String], rules: Option<u32>) -> Draft {
    let mut draft = Draft::from_root(root.root(), addresses, wall_clock().plus(ROOT_LIFETIME));
    draft.set_rules_version(Draft::default_rules_version(rules));
    draft
}

/// Converts a [`DraftError`] into a [`Failure`] with the matching exit code.
pub(crate) fn draft_failure(error: DraftError) -> Failure {
    match &error {
        DraftError::Io { .. } => Failure::operation_error(error),
        DraftError::Name(_) | DraftError::Address(_) => Failure::usage_error(error),
        DraftError::Incomplete(IncompleteTarget::Agent(target)) => {
            let next = format!(
                "pass --agent {target}=KEY.pub; create the key with `quorate key new` on the agent's \
                     machine"
            );
            Failure::config_error(error).with_hint(next)
        }
        DraftError::Incomplete(IncompleteTarget::Owner(_)) => Failure::config_error(error)
            .with_hint("pass --party NAME to make that party the owner of all targets that have no owner"),
        DraftError::File(_)
        | DraftError::Quotes
        | DraftError::Interval(_)
        | DraftError::Missing(_)
        | DraftError::Rules(_)
        | DraftError::SharedAddress(_)
        | DraftError::Size(_) => Failure::config_error(error),
        DraftError::Key { .. }
        | DraftError::Unproven { .. }
        | DraftError::NotClosed { .. }
        | DraftError::NoRecovery(_)
        | DraftError::Root(_) => Failure::refusal_error(error),
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "drafted")]
struct DraftWrittenEvent {
    file: String,
    replicas: usize,
    /// Whether this is a draft of the next root for a cluster that is already running.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_next: bool,
    /// The reason why the draft root cannot be signed yet. Absent if it is ready to sign.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<String>,
}

impl DraftWrittenEvent {
    /// Describes the written draft. For a first root, that includes whether it is ready to be signed.
    fn from_draft(file: &Path, draft: &Draft) -> Self {
        let is_next = draft.is_for_next_root();
        // `quorate cluster propose` checks the draft of a later root.
        let why_not_ready = if is_next { None } else { why_first_root_is_not_ready(draft) };
        Self {
            file: file.display().to_string(),
            replicas: draft.addresses().count(),
            is_next,
            missing: why_not_ready,
        }
    }
}

/// Returns why the draft of a first root should not be signed: it is incomplete or invalid, or has expired.
fn why_first_root_is_not_ready(draft: &Draft) -> Option<String> {
    match draft.build_first_root() {
        Ok(root) => expiry_warning(&root),
        Err(error) => Some(error.to_string()),
    }
}

impl fmt::Display for DraftWrittenEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, replicas, is_next, missing } = self;
        write!(f, "{file}: replicas: {replicas}; ")?;
        if *is_next {
            return write!(f, "written\n  next: run `quorate cluster propose {file}` to list the changes");
        }
        match missing {
            Some(missing) => write!(f, "not ready to be signed: {missing}"),
            None => write!(
                f,
                "ready to be signed\n  next: `quorate root show {file}`, and compare the fingerprint with all parties"
            ),
        }
    }
}
