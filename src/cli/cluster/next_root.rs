//! `quorate cluster show|propose|remove|replace|sign|submit`: shows the membership and changes it with a new
//! root.
//!
//! The changes are printed before anything is signed. Invariant: an owner signs a root only if it follows the
//! current root and matches the fingerprint that the owner entered manually.

mod committee;
mod current;
mod proposal;
mod signing_progress;
mod submit;

use std::path::{Path, PathBuf};

use self::{
    committee::{CommitteeSummary, MembershipReport},
    current::{CurrentEpoch, fetch_root_and_peers, load_current_epoch},
    proposal::{check_rules, propose},
    signing_progress::RootSigningProgress,
    submit::submit,
};
use super::{
    close,
    draft::{draft_failure, new_draft},
};
use crate::{
    ExitCode, Failure,
    common::{
        operator::ReplicaQueryArgs,
        protocol,
        roots::predict_rejection_reason,
        runtime::run_async,
        signing::{add_signature_to_file, invalid_file_failure, parse_fingerprint, read_draft},
    },
    output::CliOutput,
};
use quorate_client::{access::has_api_addresses, files::read_root};
use quorate_config::{
    ReplicaFlags,
    draft::{Draft, DraftMember, KeyRole},
    key_file::read_secret_key,
};
use quorate_documents::root::{OperatorScope, VerifiedRoot};
use quorate_types::{Digest, Epoch, Protocol};

const PROPOSE_HELP: &str = "\
Examples:
  quorate cluster propose next.toml
      write the current membership to next.toml; if the file exists, list its changes
  quorate cluster draft next.toml --party acme --replica 10.0.0.5:7100=replica.key
      add a replica; run this on the new replica's machine
  quorate cluster remove next.toml r3
  quorate cluster replace next.toml r3 --with 10.0.0.9:7100=replica.key --api 10.0.0.9:7200
      replace a replica whose key is lost
  quorate cluster propose next.toml --protocol chained-hotstuff
      switch the consensus protocol in the next epoch
  quorate cluster propose next.toml --protocol pbft --standby
      switch the protocol only when the threat level recommends it
  quorate cluster propose next.toml --rules 4
      move the cluster to newer rules; upgrade all replicas and agents first
  quorate root sign next.toml --after root.json --owner-key owner.key --root root-2.json --fingerprint ...
  quorate cluster submit root-2.json
      start the next epoch, after enough owners have signed

Roots expire. To renew one, propose and sign a root without changes before the expiry date.

Exit codes: 0 done, 1 the replicas do not agree, 2 usage, 4 refused, 78 the draft is incomplete.";

/// The subcommands that show or change the committee of a running cluster.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum MembershipCommand {
    /// Show the current replicas, owners and operators
    Show {
        #[command(flatten)]
        replicas: ReplicaQueryArgs,
    },
    /// Write the current membership to a draft, or list the changes in a draft
    #[command(after_help = PROPOSE_HELP)]
    Propose {
        /// The draft file; it is created if it does not exist
        file: PathBuf,
        /// The consensus protocol for the next epoch
        #[arg(long, value_name = "NAME", value_parser = protocol::protocol_name_parser())]
        protocol: Option<Protocol>,
        /// Pre-sign the next root without activating it; it takes effect only when the cluster-wide threat
        /// level, which rises and falls with replica misbehaviour, recommends the protocol given with
        /// --protocol
        #[arg(long, requires = "protocol")]
        standby: bool,
        /// Move the cluster to this rules version [default: keep the current version, except that version 1
        /// is upgraded to 2]
        #[arg(long, value_name = "N", conflicts_with = "standby")]
        rules: Option<u32>,
        /// Read the current root from this file and work offline [default: fetch it from the replicas]
        #[arg(long, value_name = "FILE")]
        after: Option<PathBuf>,
        #[command(flatten)]
        replicas: ReplicaQueryArgs,
    },
    /// Remove a replica from the draft
    Remove {
        /// The draft file; it is created if it does not exist
        file: PathBuf,
        /// The replica to remove, such as r3
        #[arg(value_name = "REPLICA")]
        old: String,
        /// Read the current root from this file and work offline [default: fetch it from the replicas]
        #[arg(long, value_name = "FILE")]
        after: Option<PathBuf>,
        #[command(flatten)]
        replicas: ReplicaQueryArgs,
    },
    /// Replace a replica with one that has a new key
    Replace {
        /// The draft file
        file: PathBuf,
        /// The replica to replace, such as r3
        #[arg(value_name = "REPLICA")]
        old: String,
        /// The new replica's peer address and secret key file
        #[arg(long, value_name = "HOST:PORT=KEY", value_parser = parse_address_and_key)]
        with: (String, PathBuf),
        /// The new replica's API address; required if the root has API addresses
        #[arg(long, value_name = "HOST:PORT")]
        api: Option<String>,

        /// Read the current root from this file and work offline [default: fetch it from the replicas]
        #[arg(long, value_name = "FILE")]
        after: Option<PathBuf>,
        #[command(flatten)]
        replicas: ReplicaQueryArgs,
    },
    /// Sign the next root from a draft, offline, as an owner in the current or the next epoch
    #[command(hide = true)]
    Sign {
        /// The draft file
        draft: PathBuf,
        /// The file with the current root
        #[arg(long, value_name = "FILE")]
        after: PathBuf,
        /// The owner's secret key file
        #[arg(long, value_name = "KEY")]
        owner_key: PathBuf,
        /// The file that collects the signatures for the next root; it is created if it does not exist
        #[arg(long, value_name = "FILE")]
        root: PathBuf,
        /// The fingerprint that `propose` prints; compare it with the other owners first
        #[arg(long, value_name = "DIGITS", value_parser = parse_fingerprint)]
        fingerprint: String,
    },
    /// Permanently stop a surviving replica from voting in an epoch that has lost its quorum
    #[command(after_help = close::HELP_EXAMPLES)]
    Close {
        /// The draft of the next root; it is created if it does not exist
        file: PathBuf,
        /// The epoch that has lost its quorum, as printed by `quorate cluster show`
        #[arg(long, value_name = "N")]
        epoch: u64,
        #[command(flatten, next_help_heading = "Replica options (the same as for `quorate run`)")]
        replica: Box<ReplicaFlags>,
    },
    /// Send a signed root to the replicas and wait for its epoch to start
    Submit {
        /// The file with the signed next root
        file: PathBuf,
        /// Upgrade the rules version even if some active agents do not support it; those agents might then
        /// roll back their plans
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        replicas: ReplicaQueryArgs,
    },
}

/// Reads the draft of the next root from `file`. If the file does not exist, creates a draft with the same
/// membership as the current epoch.
fn read_or_create_draft(file: &Path, current: &CurrentEpoch) -> Result<Draft, Failure> {
    let draft = Draft::read(file).map_err(Failure::config_error)?;
    Ok(draft.unwrap_or_else(|| new_draft(&current.root, &current.around.addresses, current.rules)))
}

/// Returns the rules version in the draft file. Read errors are ignored here and reported when the draft is
/// used.
fn read_draft_rules_version(file: &Path) -> Option<u32> {
    Draft::read(file).ok()??.rules_version()
}

/// Returns the public key of the replica with a name such as `r3`.
fn replica_key(replica: &str, root: &VerifiedRoot) -> Result<Digest, Failure> {
    let index = replica.strip_prefix('r').and_then(|number| number.parse::<usize>().ok());
    let replicas = &root.root().replicas;
    let Some(found) = index.and_then(|index| replicas.get(index)) else {
        let last = replicas.len() - 1;
        let error = anyhow::anyhow!("unknown replica {replica}: the replicas are r0 to r{last}");
        return Err(Failure::usage_error(error));
    };
    Ok(found.ed25519)
}

fn parse_address_and_key(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (address, file) = text.split_once('=').ok_or("expected HOST:PORT=KEY")?;
    Ok((address.to_owned(), PathBuf::from(file)))
}

/// Runs a membership subcommand. Those that edit the draft end with `propose`, which lists its changes.
pub(crate) fn run(command: MembershipCommand, output: CliOutput) -> Result<ExitCode, Failure> {
    match command {
        MembershipCommand::Show { replicas } => {
            let (root, around) = run_async(fetch_root_and_peers(replicas, output))?;
            output.event(&MembershipReport {
                committee: CommitteeSummary::from_root(root.root(), &around.addresses),
                unheard: around.unheard,
            })?;
            Ok(ExitCode::Done)
        }
        MembershipCommand::Propose { file, protocol, standby, rules, after, replicas } => {
            // `--rules` overrides the version in the draft.
            let current = load_current_epoch(
                rules.or_else(|| read_draft_rules_version(&file)),
                after.as_deref(),
                replicas,
                output,
            )?;
            if protocol.is_some() || rules.is_some() {
                let mut draft = read_or_create_draft(&file, &current)?;
                if let Some(protocol) = protocol {
                    draft.set_protocol(protocol, standby);
                }
                if let Some(rules) = rules {
                    check_rules(rules, current.rules).map_err(Failure::usage_error)?;
                    draft.set_rules_version(rules);
                }
                draft.write(&file).map_err(draft_failure)?;
            }
            propose(&file, current, output)
        }
        MembershipCommand::Remove { file, old, after, replicas } => {
            let current =
                load_current_epoch(read_draft_rules_version(&file), after.as_deref(), replicas, output)?;
            let mut draft = read_or_create_draft(&file, &current)?;
            draft.remove_replica(replica_key(&old, &current.root)?).map_err(draft_failure)?;
            draft.write(&file).map_err(draft_failure)?;
            propose(&file, current, output)
        }
        MembershipCommand::Replace { file, old, with: (address, key), api, after, replicas } => {
            let current =
                load_current_epoch(read_draft_rules_version(&file), after.as_deref(), replicas, output)?;
            replace_replica(&file, &current, &old, &address, &key, api.as_deref())?;
            propose(&file, current, output)
        }
        MembershipCommand::Sign { draft, after, owner_key, root, fingerprint } => {
            sign_next_root(&draft, &after, &owner_key, &root, &fingerprint, output)
        }
        MembershipCommand::Close { file, epoch, replica } => {
            close::close_epoch(&file, Epoch::new(epoch), *replica, output)
        }
        MembershipCommand::Submit { file, force, replicas } => {
            run_async(submit(&file, force, replicas, output))
        }
    }
}

/// Replaces the replica `old` in the draft by one with this peer `address`, key and API address.
fn replace_replica(
    file: &Path,
    current: &CurrentEpoch,
    old: &str,
    address: &str,
    key_file: &Path,
    api: Option<&str>,
) -> Result<(), Failure> {
    let lost = replica_key(old, &current.root)?;
    let mut draft = read_or_create_draft(file, current)?;
    let key = read_secret_key(key_file).map_err(Failure::refusal_error)?;
    if api.is_none() && has_api_addresses(&current.root) {
        let error = anyhow::anyhow!("the new replica needs --api HOST:PORT, as the others have one");
        return Err(Failure::usage_error(error));
    }
    // The new replica belongs to the same party as the one that it replaces.
    let party = draft.remove_replica(lost).map_err(draft_failure)?;
    let member = DraftMember {
        party: &party,
        role: KeyRole::Replica,
        name: address,
        key: key.public(),
        api,
        scope: OperatorScope::UNLIMITED,
    };
    draft.add_member(member, |message| Ok(key.sign(message))).map_err(draft_failure)?;
    draft.write(file).map_err(draft_failure)
}

/// Builds the next root from the file `draft`, and adds an owner's signature to the file `root`, which the
/// owners pass around. `after` is the file with the current root.
pub(crate) fn sign_next_root(
    draft: &Path,
    after: &Path,
    owner_key: &Path,
    root: &Path,
    fingerprint: &str,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let before = read_root(after)?;
    let next = read_draft(draft)?.build_next_root(&before).map_err(draft_failure)?;
    if let Some(why) = predict_rejection_reason(&before, &next) {
        return Err(invalid_file_failure(draft, why)
            .with_hint("change the draft, and run `quorate cluster propose` again"));
    }
    let envelope = add_signature_to_file(root, &next, fingerprint, Some(before.as_predecessor()), owner_key)?;
    output.event(&RootSigningProgress::new(root, &before, &next, &envelope))?;
    Ok(ExitCode::Done)
}
