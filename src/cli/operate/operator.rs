//! `quorate operator`: lists the operators with their scopes, and suspends a stolen key.

use serde::Serialize;
use std::{
    fmt,
    path::{Path, PathBuf},
};

use crate::{
    ExitCode, Failure,
    common::{operator::ReplicaQueryArgs, signing::invalid_file_failure},
    output::CliOutput,
};
use quorate_client::{
    ClusterConnection,
    access::open_follower,
    files::{read_envelope, read_root},
};
use quorate_config::signer::Signer;
use quorate_documents::root::{OperatorScope, VerifiedRoot};
use quorate_knowledge::operator_request::OperatorRequest;
use quorate_runtime::{
    config_file::suggestion_suffix,
    durable::{ReadPermission, create_file},
    http::client::HttpClient,
};
use quorate_types::{Envelope, KeyId};

const EXAMPLES: &str = "\
Examples:
  quorate operator list
  quorate operator suspend ada
      suspend your own key, after it was stolen
  quorate operator suspend ada --owner-key owner.key
      suspend the key of one of your party's operators
  quorate operator suspend ada --owner-key owner.key --root root.json --out ada.suspension
  quorate operator suspend ada --signed ada.suspension
      sign offline, even in advance; any operator can then submit the file

A suspension cannot be undone. The key's pending approvals and signatures stop counting. Its stops stay until an \
operator of the target's owner resumes the target. To give the person a new key, start a new epoch.

Exit codes: 0 done, 1 the replicas do not confirm it in time, 2 usage, 4 refused.";

/// List the operators, or suspend a stolen key
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct OperatorCommandArgs {
    #[command(subcommand)]
    command: OperatorCommand,
}

#[derive(Debug, clap::Subcommand)]
enum OperatorCommand {
    /// List the operators with their scopes, and show which are suspended
    List(ReplicaQueryArgs),
    /// Suspend an operator's key at once and permanently
    #[command(after_help = EXAMPLES)]
    Suspend(SuspendArgs),
}

#[derive(Debug, clap::Args)]
struct SuspendArgs {
    /// The operator's name
    name: String,
    /// Sign with the key of the operator's owner, instead of the operator's own key
    #[arg(long, value_name = "FILE")]
    owner_key: Option<PathBuf>,
    /// Write the signed request to this file, and send nothing. Anyone with the file can suspend the key
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Submit the request that --out wrote
    #[arg(long, value_name = "FILE", conflicts_with_all = ["owner_key", "out"])]
    signed: Option<PathBuf>,
    #[command(flatten)]
    replicas: ReplicaQueryArgs,
}

pub(crate) async fn run(arguments: OperatorCommandArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match arguments.command {
        OperatorCommand::List(replicas) => {
            let ClusterConnection { client, root, .. } = replicas.connect(output).await?;
            let suspended = client.fetch_suspended(&root, output.progress().of_responses()).await?;
            for operator in &root.root().operators {
                let name = &operator.name;
                let owner = &operator.owner;
                let scope = &operator.scope;
                let keyid = KeyId::of(operator.ed25519.as_bytes());
                output.event(&OperatorLine {
                    name,
                    owner,
                    keyid,
                    scope,
                    suspended: suspended.contains(name),
                })?;
            }
        }
        OperatorCommand::Suspend(arguments) => suspend(arguments, output).await?,
    }
    Ok(ExitCode::Done)
}

/// Suspends an operator's key. With `--out` it only signs the request, offline, and with `--signed` it
/// submits a request that was signed earlier.
async fn suspend(arguments: SuspendArgs, output: CliOutput) -> Result<(), Failure> {
    let SuspendArgs { name, owner_key, out, signed, mut replicas } = arguments;
    let access = &mut replicas.cluster.access;
    // The owner connects with its own key, because the operator's may be the suspended one.
    access.operator_key = owner_key.or(access.operator_key.take());
    let no_key = || Failure::usage_error(anyhow::anyhow!("pass --operator-key or --owner-key"));
    if let Some(out) = out {
        let no_root = || Failure::usage_error(anyhow::anyhow!("--out needs --root"));
        let pinned = read_root(access.root.as_deref().ok_or_else(no_root)?)?;
        // This reads the later roots that are cached on this machine, and sends no request.
        let root = VerifiedRoot::clone(open_follower(HttpClient::new(), pinned).roots().newest_root());
        let signer = Signer::open(access.operator_key.as_deref().ok_or_else(no_key)?)?;
        let request = sign_suspension(&root, find_operator(&root, &name)?, &signer)?;
        create_file(&out, &request.to_json(), ReadPermission::Owner).map_err(|error| {
            Failure::operation_error(anyhow::anyhow!("cannot write {}: {error}", out.display()))
        })?;
        let next = format!("`quorate operator suspend {name} --signed {}`", out.display());
        return Ok(output.human_line(format_args!("signed, but not yet in effect\n  next: {next}"))?);
    }

    let ClusterConnection { client, root, signer, .. } = replicas.connect(output).await?;
    let keyid = find_operator(&root, &name)?;
    let request = match signed {
        Some(file) => read_suspension(&file, &root, keyid)?,
        None => sign_suspension(&root, keyid, &signer.ok_or_else(no_key)?)?,
    };
    let confirmed_by =
        client.submit_suspension(&request, keyid, &root, output.progress().of_responses()).await?;
    Ok(output.event(&SuspendedEvent { operator: &name, keyid, confirmed_by })?)
}

fn find_operator(root: &VerifiedRoot, name: &str) -> Result<KeyId, Failure> {
    let found = root.operators().iter().find(|(_, operator)| operator.name == name);
    found.map(|(keyid, _)| keyid).ok_or_else(|| {
        let near =
            suggestion_suffix(name, root.operators().iter().map(|(_, operator)| operator.name.as_str()));
        Failure::refusal_error(anyhow::anyhow!("the root has no operator named {name}{near}"))
    })
}

/// Signs the suspension of the operator key `keyid`. Only that key or its owner's key may sign.
fn sign_suspension(root: &VerifiedRoot, keyid: KeyId, signer: &Signer) -> Result<Envelope, Failure> {
    let operators = root.operators();
    let signer_id = signer.public().id();
    let owner = operators.find_by_key(keyid).map_or("", |operator| &operator.owner);
    let is_own_key = signer_id == keyid;
    let is_owner_key = operators.find_owner(signer_id).is_some_and(|(name, _)| name == owner);
    if !is_own_key && !is_owner_key {
        let error =
            anyhow::anyhow!("only that operator's own key, or the owner key of {owner}, can suspend it");
        return Err(Failure::refusal_error(error).with_hint("pass --owner-key"));
    }
    let request = OperatorRequest::suspension(root.committee().cluster(), keyid);
    let by_digest = false; // The request is short enough to be signed in full.
    request.sign_with(signer_id, by_digest, |message| signer.sign(message)).map_err(Failure::refusal_error)
}

fn read_suspension(file: &Path, root: &VerifiedRoot, keyid: KeyId) -> Result<Envelope, Failure> {
    let request =
        Envelope::from_json(&read_envelope(file)?).map_err(|error| invalid_file_failure(file, error))?;
    if request.unverified_body() != OperatorRequest::suspension(root.committee().cluster(), keyid).to_bytes()
    {
        return Err(invalid_file_failure(file, "it does not suspend this operator's key in this cluster"));
    }
    Ok(request)
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "operator")]
struct OperatorLine<'a> {
    name: &'a str,
    owner: &'a str,
    keyid: KeyId,
    scope: &'a OperatorScope,
    suspended: bool,
}

impl fmt::Display for OperatorLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, owner, keyid, scope, suspended } = self;
        write!(f, "{name} ({owner}), key {:.8}: ", keyid.to_string())?;
        if *suspended { f.write_str("SUSPENDED") } else { write!(f, "{scope}") }
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "suspended")]
struct SuspendedEvent<'a> {
    operator: &'a str,
    keyid: KeyId,
    confirmed_by: usize,
}

impl fmt::Display for SuspendedEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the key of {} is suspended, confirmed by {} replicas\n  next: see what it did with `quorate history`; \
             its stops, its silences and the agent keys that it bound remain",
            self.operator, self.confirmed_by
        )
    }
}
