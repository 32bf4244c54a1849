//! `quorate cluster show|propose|remove|replace|sign|submit`: who takes part, and the root that changes it.
//!
//! What will change is said before anything is signed. Invariant: an owner signs only what has the fingerprint that it was given by
//! hand, and follows the root in force.

use std::{
    collections::BTreeSet,
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Serialize;

use super::{
    close,
    draft::{failure, new_draft},
};
use crate::{
    ExitCode, Failure,
    common::{
        cluster::{read_envelope, read_root},
        operator::{self, ReplicaArguments, Replicas, progress},
        protocol,
        runtime::wait_for,
    },
    output::Output,
    setup::root::{digits, read_draft, refused, sign_into, spaced},
};
use quorate_api::client::Surroundings;
use quorate_config::{Completion, PolicyFile, ReplicaFlags, draft::Draft, key_file::read_secret_key};
use quorate_documents::{
    genesis::some_names,
    root::{EpochParameters, Root, RootReplica, VerifiedRoot},
    rules::Rules,
};
use quorate_knowledge::{conduct::Standby, fold::is_standby};
use quorate_types::{
    CommitteeSize, Digest, Envelope, Epoch, Height, Protocol, PublicKey, TargetId, Utc, span_text,
};

/// Extra time to read the rules in force, because a replica that is down can use up `--timeout` first.
const RULES_TIMEOUT: Duration = Duration::from_secs(5);

const PROPOSE: &str = "\
Examples:
  quorate cluster propose next.toml
      writes who takes part now into next.toml; from then on, says what would change
  quorate cluster draft next.toml --party acme --replica 10.0.0.5:7100=replica.key
      adds a replica, on its machine
  quorate cluster remove next.toml r3
  quorate cluster replace next.toml r3 --with 10.0.0.9:7100=replica.key
      a new key in the place of a lost one
  quorate cluster propose next.toml --protocol chained-hotstuff
      has the next committee agree by another protocol
  quorate cluster propose next.toml --protocol pbft --standby
      the same, but only once the threat level recommends it
  quorate cluster propose next.toml --rules 3
      moves the cluster to newer rules; upgrade all replicas and agents first
  quorate cluster sign next.toml --after root.json --owner-key owner.key --root root-2.json --fingerprint ...
  quorate cluster submit root-2.json
      once enough owners have signed: the next epoch begins

A root also ends: propose and sign one that changes nothing in good time.

Exit codes: 0 done, 1 the replicas do not agree, 2 usage, 4 refused, 78 the draft is not complete.";

/// What can be done with the committee of a running cluster.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum NextCommand {
    /// Say who takes part
    Show {
        #[command(flatten)]
        replicas: ReplicaArguments,
    },
    /// Write down who takes part now, or say what a draft would change
    #[command(after_help = PROPOSE)]
    Propose {
        /// The draft; it is made when it is not there
        file: PathBuf,
        /// Have the next committee agree by this protocol
        #[arg(long, value_name = "NAME", value_parser = protocol::by_name())]
        protocol: Option<Protocol>,
        /// Let the root wait until the threat level recommends that protocol
        #[arg(long, requires = "protocol")]
        standby: bool,
        /// Move the cluster to these rules [default: the rules in force, or 2 under rules 1]
        #[arg(long, value_name = "N", conflicts_with = "standby")]
        rules: Option<u32>,
        /// The root in force, to ask nobody [default: what the replicas say]
        #[arg(long, value_name = "FILE")]
        after: Option<PathBuf>,
        #[command(flatten)]
        replicas: ReplicaArguments,
    },
    /// Take a replica out
    Remove {
        /// The draft; it is made when it is not there
        file: PathBuf,
        /// The replica, such as r3
        #[arg(value_name = "REPLICA")]
        old: String,
        /// The root in force, to ask nobody [default: what the replicas say]
        #[arg(long, value_name = "FILE")]
        after: Option<PathBuf>,
        #[command(flatten)]
        replicas: ReplicaArguments,
    },
    /// Give the place of a replica to a new key
    Replace {
        /// The draft
        file: PathBuf,
        /// The replica, such as r3
        #[arg(value_name = "REPLICA")]
        old: String,
        /// Where the others will reach the new one, and its secret key
        #[arg(long, value_name = "HOST:PORT=KEY", value_parser = named)]
        with: (String, PathBuf),
        /// The root in force, to ask nobody [default: what the replicas say]
        #[arg(long, value_name = "FILE")]
        after: Option<PathBuf>,
        #[command(flatten)]
        replicas: ReplicaArguments,
    },
    /// Sign the root that a draft gives, as an owner of this epoch or the next; it asks nobody
    Sign {
        /// The draft
        draft: PathBuf,
        /// The root in force
        #[arg(long, value_name = "FILE")]
        after: PathBuf,
        /// The owner's secret key
        #[arg(long, value_name = "KEY")]
        owner_key: PathBuf,
        /// The next root with the signatures so far; it is made when it is not there
        #[arg(long, value_name = "FILE")]
        root: PathBuf,
        /// The fingerprint that `propose` prints, as compared with the other owners
        #[arg(long, value_name = "DIGITS", value_parser = digits)]
        fingerprint: String,
    },
    /// Close an epoch that has lost its quorum, as a replica that is left
    #[command(after_help = close::EXAMPLES)]
    Close {
        /// The draft of the next root; it is made when it is not there
        file: PathBuf,
        /// The epoch that has lost its quorum, as `quorate cluster show` says
        #[arg(long, value_name = "N")]
        epoch: u64,
        #[command(flatten, next_help_heading = "The replica, as `quorate run` has it")]
        replica: Box<ReplicaFlags>,
    },
    /// Hand a signed root to the replicas, and wait until its epoch has begun
    Submit {
        /// The next root
        file: PathBuf,
        /// Move to newer rules even if active agents are too old for them; such agents may roll their plans back
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        replicas: ReplicaArguments,
    },
}

/// The epoch that a draft follows.
struct CurrentEpoch {
    root: VerifiedRoot,
    around: Surroundings,
    /// The rules in force. A first root does not state them, so they are unknown if no replicas were reached.
    rules: Option<u32>,
}

/// The draft in a file, or a new one by which everything stays as it is.
fn draft_after(file: &Path, current: &CurrentEpoch) -> Result<Draft, Failure> {
    let draft = Draft::read(file).map_err(Failure::configuration)?;
    Ok(draft.unwrap_or_else(|| new_draft(&current.root, &current.around.addresses, current.rules)))
}

fn key_of(replica: &str, root: &VerifiedRoot) -> Result<Digest, Failure> {
    let (place, replicas) =
        (replica.strip_prefix('r').and_then(|it| it.parse::<usize>().ok()), &root.root().replicas);
    let unknown =
        || Failure::usage(anyhow::anyhow!("{replica}: the replicas are r0 to r{}", replicas.len() - 1));
    Ok(place.and_then(|place| replicas.get(place)).ok_or_else(unknown)?.ed25519)
}

fn named(text: &str) -> Result<(String, PathBuf), String> {
    let (address, file) = text.split_once('=').ok_or("expected HOST:PORT=KEY")?;
    Ok((address.to_owned(), PathBuf::from(file)))
}

/// Runs the command.
///
/// # Errors
/// [`Failure`] when a file cannot be used, a root is refused, or the replicas do not agree.
pub(crate) fn run(command: NextCommand, output: Output) -> Result<ExitCode, Failure> {
    match command {
        NextCommand::Show { replicas } => {
            let (root, around) = wait_for(in_force(replicas, output))?;
            output.event(&Shown {
                committee: Committee::of(root.root(), &around.addresses),
                unheard: around.unheard,
            })?;
            Ok(ExitCode::Done)
        }
        NextCommand::Propose { file, protocol, standby, rules, after, replicas } => {
            let current = before(after.as_deref(), replicas, output)?;
            if protocol.is_some() || rules.is_some() {
                let mut draft = draft_after(&file, &current)?;
                if let Some(protocol) = protocol {
                    draft.agree_by(protocol, standby);
                }
                if let Some(rules) = rules {
                    check_rules(rules, current.rules).map_err(Failure::usage)?;
                    draft.set_rules(rules);
                }
                draft.write(&file).map_err(failure)?;
            }
            propose(&file, current, output)
        }
        NextCommand::Remove { file, old, after, replicas } => {
            let current = before(after.as_deref(), replicas, output)?;
            let mut draft = draft_after(&file, &current)?;
            draft.remove(key_of(&old, &current.root)?).map_err(failure)?;
            draft.write(&file).map_err(failure)?;
            propose(&file, current, output)
        }
        NextCommand::Replace { file, old, with: (address, key), after, replicas } => {
            let current = before(after.as_deref(), replicas, output)?;
            let lost = key_of(&old, &current.root)?;
            let mut draft = draft_after(&file, &current)?;
            let key = read_secret_key(&key).map_err(Failure::refused)?;
            draft.replace(lost, &address, &key).map_err(failure)?;
            draft.write(&file).map_err(failure)?;
            propose(&file, current, output)
        }
        NextCommand::Sign { draft, after, owner_key, root, fingerprint } => {
            let before = read_root(&after)?;
            let next = read_draft(&draft)?.next(&before).map_err(failure)?;
            let envelope = sign_into(&root, &next, &fingerprint, |earlier| {
                let key = read_secret_key(&owner_key).map_err(Failure::refused)?;
                next.sign_after(before.before(), earlier, &key).map_err(|error| refused(&root, error))
            })?;
            output.event(&Signed::of(&root, &before, &next, &envelope))?;
            Ok(ExitCode::Done)
        }
        NextCommand::Close { file, epoch, replica } => {
            close::close(&file, Epoch::new(epoch), *replica, output)
        }
        NextCommand::Submit { file, force, replicas } => wait_for(submit(&file, force, replicas, output)),
    }
}

/// The root in force, and what replicas know of each other and of agents.
async fn in_force(
    arguments: ReplicaArguments,
    output: Output,
) -> Result<(VerifiedRoot, Surroundings), Failure> {
    let Replicas { client, root, .. } = Replicas::open(arguments, output).await?;
    let around = client.surroundings(&root, progress(output)).await;
    Ok((root, around))
}

/// Reads the current epoch from the replicas.
async fn fetch_current(arguments: ReplicaArguments, output: Output) -> Result<CurrentEpoch, Failure> {
    let Replicas { client, root, .. } = Replicas::open(arguments, output).await?;
    let around = client.surroundings(&root, progress(output)).await;
    let mut rules = root.root().rules;
    if rules.is_none() {
        // A failure is not fatal: a cluster that has lost most of its replicas needs a next root most of all.
        let served = client.extended(RULES_TIMEOUT).policies(&root, |_| true, |_, _| {}).await.ok();
        let file = served.and_then(|served| PolicyFile::parse("the policies in force", &served.text).ok());
        let genesis = file.and_then(|file| file.genesis(&Completion::default()).ok());
        rules = genesis.map(|genesis| genesis.rules.number());
    }
    Ok(CurrentEpoch { root, around, rules })
}

fn before(after: Option<&Path>, replicas: ReplicaArguments, output: Output) -> Result<CurrentEpoch, Failure> {
    let Some(after) = after else { return wait_for(fetch_current(replicas, output)) };
    let root = read_root(after)?;
    let addresses = root.root().replicas.iter().map(|it| it.address.clone().unwrap_or_default()).collect();
    // A first root does not state its rules, but it has the digest of the genesis, which `init` writes beside it.
    let beside = || {
        let genesis = PolicyFile::read(&after.with_file_name("genesis.toml"))
            .ok()?
            .genesis(&Completion::default())
            .ok()?;
        (genesis.digest() == root.root().genesis).then(|| genesis.rules.number())
    };
    let rules = root.root().rules.or_else(beside);
    Ok(CurrentEpoch { root, around: Surroundings { addresses, unheard: Vec::new() }, rules })
}

/// Checks that a cluster can move from the rules in force, if they are known, to the requested ones.
fn check_rules(requested: u32, in_force: Option<u32>) -> anyhow::Result<()> {
    let (oldest, newest) = (Rules::OLDEST.number(), Rules::NEWEST.number());
    anyhow::ensure!(
        Rules::numbered(requested).is_some(),
        "rules {requested} are unknown: this version of quorate supports rules {oldest} to {newest}"
    );
    let in_force = in_force.unwrap_or(oldest);
    anyhow::ensure!(
        requested >= in_force,
        "the cluster runs rules {in_force} and cannot return to rules {requested}: use `--rules {in_force}`"
    );
    Ok(())
}

fn propose(file: &Path, current: CurrentEpoch, output: Output) -> Result<ExitCode, Failure> {
    let CurrentEpoch { root, around: Surroundings { addresses, unheard }, rules } = current;
    let mut draft = match Draft::read(file).map_err(Failure::configuration)? {
        Some(draft) => draft,
        None => {
            let draft = new_draft(&root, &addresses, rules);
            draft.write(file).map_err(failure)?;
            draft
        }
    };
    // `cluster sign` works offline, so the draft must state a default that the root in force does not imply.
    let default = Draft::default_rules(rules);
    if draft.rules().is_none() && default != Draft::default_rules(root.root().rules) {
        draft.set_rules(default);
        draft.write(file).map_err(failure)?;
    }
    let next = draft.next(&root).map_err(failure)?;
    check_rules(next.rules.unwrap_or(default), rules).map_err(Failure::configuration)?;
    output.event(&Proposal { unheard, ..Proposal::of(file, root.root(), rules, &next) })?;
    Ok(ExitCode::Done)
}

async fn submit(
    file: &Path,
    force: bool,
    arguments: ReplicaArguments,
    output: Output,
) -> Result<ExitCode, Failure> {
    let bytes = read_envelope(file)?;
    let replicas = Replicas::open(arguments, output).await?;
    if let Some(envelope) = Envelope::from_json(&bytes).ok().filter(|_| is_standby(&bytes)) {
        return stand_by(&envelope, &replicas, output).await;
    }
    let Replicas { client, root, .. } = replicas;
    let next = if Envelope::from_json(&bytes)
        .is_ok_and(|it| Digest::of(it.unverified_body()) == root.committee().root())
    {
        root.clone()
    } else {
        VerifiedRoot::following(root.before(), &bytes).map_err(|error| {
            Failure::refused(anyhow::anyhow!("{}: {error}", file.display()))
                .next("`quorate cluster propose` says who must sign, and what is in force")
        })?
    };
    let served_by = if force {
        client.force_root(&root, &next, progress(output)).await
    } else {
        client.submit_root(&root, &next, progress(output)).await
    };
    let served_by = served_by.map_err(operator::failure)?;
    output.event(&Begun { epoch: next.committee().epoch(), served_by, asked: client.given() })?;
    Ok(ExitCode::Done)
}

/// Hands over a standby root, and waits until it stands by or has begun its epoch.
async fn stand_by(envelope: &Envelope, replicas: &Replicas, output: Output) -> Result<ExitCode, Failure> {
    let digest = Digest::of(envelope.unverified_body());
    let root = serde_json::from_slice::<Root>(envelope.unverified_body()).map_err(Failure::refused)?;
    let standby = Standby { epoch: root.epoch, protocol: root.protocol, digest };
    replicas.client.submit_standby(envelope, progress(output)).await.map_err(operator::failure)?;
    let (overview, _) =
        replicas.conduct(|it| it.standby.contains(&standby) || it.epoch >= standby.epoch).await?;
    output.event(&StandsBy { standby, has_begun: overview.epoch >= standby.epoch })?;
    Ok(ExitCode::Done)
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "standby")]
struct StandsBy {
    #[serde(flatten)]
    standby: Standby,
    has_begun: bool,
}

impl fmt::Display for StandsBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_begun { write!(f, "epoch {} has begun", self.standby.epoch) } else { self.standby.fmt(f) }
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "epoch_begun")]
struct Begun {
    epoch: Epoch,
    served_by: usize,
    asked: usize,
}

impl fmt::Display for Begun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { epoch, served_by, asked } = self;
        write!(
            f,
            "epoch {epoch} has begun, as {served_by} of {asked} replicas say\n  next: if the root adds replicas, start them: `quorate join --help`"
        )
    }
}

/// A replica in words.
#[derive(Clone, Serialize, PartialEq, Eq, PartialOrd, Ord)]
struct Replica {
    name: String,
    owner: String,
    address: String,
    keyid: String,
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, owner, address, keyid } = self;
        write!(f, "{name} at {address}, run by {owner}, key {}", keyid.get(..8).unwrap_or(keyid))
    }
}

/// Who takes part.
#[derive(Serialize)]
#[serde(tag = "event", rename = "committee")]
struct Committee {
    epoch: Epoch,
    #[serde(skip_serializing_if = "Option::is_none")]
    rules: Option<u32>,
    replicas: Vec<Replica>,
    decide: usize,
    may_fail: usize,
    owners: Vec<String>,
    owners_needed: u32,
    operators: Vec<String>,
    protocol: Protocol,
    #[serde(skip_serializing_if = "EpochParameters::is_empty")]
    parameters: EpochParameters,
    until: String,
}

impl Committee {
    fn of(root: &Root, addresses: &[String]) -> Self {
        let replica = |(place, replica): (usize, &RootReplica)| Replica {
            name: format!("r{place}"),
            owner: replica.owner.clone(),
            address: match (&replica.address, addresses.get(place)) {
                (Some(address), _) => address.clone(),
                (None, Some(known)) if !known.is_empty() => known.clone(),
                (None, _) => "an unknown address".to_owned(),
            },
            keyid: replica.keyid.to_string(),
        };
        let size = CommitteeSize::new(root.replicas.len());
        Self {
            epoch: root.epoch,
            rules: root.rules,
            replicas: root.replicas.iter().enumerate().map(replica).collect(),
            decide: size.map_or(0, CommitteeSize::quorum),
            may_fail: size.map_or(0, CommitteeSize::faults),
            owners: root.owners.iter().map(|owner| owner.name.clone()).collect(),
            owners_needed: root.owner_threshold,
            operators: root.operators.iter().map(|it| format!("{} ({})", it.name, it.owner)).collect(),
            protocol: root.protocol,
            parameters: root.parameters,
            until: Utc(root.not_after).to_string(),
        }
    }
}

impl fmt::Display for Committee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            epoch,
            rules: _,
            replicas,
            decide,
            may_fail,
            owners,
            owners_needed,
            operators,
            protocol,
            parameters: _,
            until,
        } = self;
        writeln!(
            f,
            "epoch {epoch}: {} replicas agree by {}; {decide} decide, {may_fail} may fail or lie",
            replicas.len(),
            protocol.name()
        )?;
        replicas.iter().try_for_each(|replica| writeln!(f, "  {replica}"))?;
        writeln!(f, "{owners_needed} of these owners sign the next root: {}", owners.join(", "))?;
        writeln!(f, "operators: {}", operators.join(", "))?;
        write!(f, "trusted until {until}")
    }
}

/// Who takes part now.
#[derive(Serialize)]
struct Shown {
    #[serde(flatten)]
    committee: Committee,
    /// The targets whose agents could not follow the next root.
    unheard: Vec<TargetId>,
}

impl fmt::Display for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.committee)?;
        match without_agent(&self.unheard) {
            Some(line) => write!(f, "\n{line}"),
            None => Ok(()),
        }
    }
}

/// Agents of the first release tell no replica their name, and know one root only.
fn without_agent(unheard: &[TargetId]) -> Option<String> {
    (!unheard.is_empty()).then(|| {
        format!(
            "agents that are away, or too old for another root: {}; upgrade them first",
            some_names(unheard)
        )
    })
}

/// What a draft would change.
#[derive(Serialize)]
#[serde(tag = "event", rename = "proposal")]
struct Proposal {
    file: String,
    fingerprint: String,
    before: Committee,
    after: Committee,
    /// The newest height that is left, when the epoch before has lost its quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    begins_at: Option<Height>,
    /// Each change in words.
    changes: Vec<String>,
    /// The rules in force, if they are known.
    #[serde(skip_serializing_if = "Option::is_none")]
    rules_in_force: Option<u32>,
    /// The newest rules, if this root could move to them and does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    newer_rules: Option<u32>,
    /// The targets whose agents could not follow it.
    unheard: Vec<TargetId>,
}

impl Proposal {
    fn of(file: &Path, before: &Root, rules_in_force: Option<u32>, next: &Root) -> Self {
        let fingerprint = spaced(&Digest::of(&next.to_bytes()).to_string());
        // Who stays is reached where the draft says.
        let address = |old: &RootReplica| {
            let same = next.replicas.iter().find(|new| new.ed25519 == old.ed25519);
            same.or(Some(old)).and_then(|it| it.address.clone()).unwrap_or_default()
        };
        let addresses: Vec<String> = before.replicas.iter().map(address).collect();
        let (before, after) = (Committee::of(before, &addresses), Committee::of(next, &[]));
        let mut changes = changes(&before, &after);
        if let Some((old, new)) = rules_in_force.zip(next.rules).filter(|(old, new)| old != new) {
            changes.insert(0, format!("rules: {old}, then {new}"));
        }
        let newest = Rules::NEWEST.number();
        let newer_rules = (!next.standby && next.rules < Some(newest)).then_some(newest);
        changes.extend(
            next.standby.then(|| "stands by until the threat level recommends its protocol".to_owned()),
        );
        let begins_at = next.recovery.map(|recovery| recovery.height);
        let (file, unheard) = (file.display().to_string(), Vec::new());
        Self { file, fingerprint, before, after, begins_at, changes, rules_in_force, newer_rules, unheard }
    }
}

fn changes(before: &Committee, after: &Committee) -> Vec<String> {
    let mut changes = Vec::new();
    let mut compare = |what: &str, before: BTreeSet<String>, after: BTreeSet<String>| {
        changes.extend(before.difference(&after).map(|gone| format!("- {what}{gone}")));
        changes.extend(after.difference(&before).map(|new| format!("+ {what}{new}")));
    };
    let lines = |of: &Committee| of.replicas.iter().map(ToString::to_string).collect();
    compare("", lines(before), lines(after));
    let names = |names: &[String]| names.iter().cloned().collect();
    compare("owner ", names(&before.owners), names(&after.owners));
    compare("operator ", names(&before.operators), names(&after.operators));
    if after.may_fail < before.may_fail {
        changes.push(format!(
            "replicas that may fail or lie: {}, then only {}",
            before.may_fail, after.may_fail
        ));
    }
    if before.owners_needed != after.owners_needed {
        changes.push(format!("owners who must sign: {}, then {}", before.owners_needed, after.owners_needed));
    }
    if before.protocol != after.protocol {
        let [before, after] = [before, after].map(|committee| committee.protocol.name());
        changes.push(format!("agrees by {before}, then by {after}"));
    }
    let EpochParameters { window, series_limit, checkpoint_interval } = after.parameters;
    if let Some(window) = window.filter(|window| before.parameters.window != Some(*window)) {
        changes.push(format!("windows of {}, with the usual times for them", span_text(window)));
    }
    if let Some(limit) = series_limit.filter(|limit| before.parameters.series_limit != Some(*limit)) {
        changes.push(format!("reports of at most {limit} series"));
    }
    if let Some(interval) =
        checkpoint_interval.filter(|interval| before.parameters.checkpoint_interval != Some(*interval))
    {
        changes.push(format!("a checkpoint every {interval} heights"));
    }
    if before.until != after.until {
        changes.push(format!("trusted until {}, then {}", before.until, after.until));
    }
    changes
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            file,
            fingerprint,
            before,
            after,
            begins_at,
            changes,
            rules_in_force,
            newer_rules,
            unheard,
        } = self;
        let rules = after.rules.unwrap_or(1);
        writeln!(f, "{file}: epoch {}, by rules {rules}, would follow epoch {}", after.epoch, before.epoch)?;
        if let Some(height) = begins_at {
            writeln!(
                f,
                "epoch {} has lost its quorum: what it decided after height {height} is lost, and every target is on hold until its \
                 owner's operator resumes it",
                before.epoch
            )?;
        }
        changes.iter().try_for_each(|change| writeln!(f, "  {change}"))?;
        writeln!(
            f,
            "replicas that may fail or lie: {} of {} now, {} of {} then",
            before.may_fail,
            before.replicas.len(),
            after.may_fail,
            after.replicas.len()
        )?;
        writeln!(
            f,
            "to be signed by {} of the present owners ({}) and {} of the next ({})",
            before.owners_needed,
            before.owners.join(", "),
            after.owners_needed,
            after.owners.join(", ")
        )?;
        if let Some(line) = without_agent(unheard) {
            writeln!(f, "{line}")?;
        }
        if rules_in_force.is_none() {
            writeln!(
                f,
                "the rules in force are unknown, because a first root does not state them: if `rules` in genesis.toml is above \
                 {rules}, pass it as --rules"
            )?;
        }
        if let Some(newer) = newer_rules {
            writeln!(
                f,
                "rules {newer} are available: upgrade all replicas and agents, then run `quorate cluster propose {file} --rules {newer}`"
            )?;
        }
        write!(f, "fingerprint: {fingerprint}")
    }
}

/// Who has signed the next root.
#[derive(Serialize)]
#[serde(tag = "event", rename = "next_root_signed")]
struct Signed {
    file: String,
    signed_by: Vec<String>,
    /// How many of the present owners are missing.
    missing: usize,
    /// How many of the next root's are.
    missing_next: usize,
}

impl Signed {
    fn of(file: &Path, before: &VerifiedRoot, next: &Root, envelope: &Envelope) -> Self {
        let signed = |root: &Root| -> Vec<String> {
            let owners = root.owners.iter().filter(|owner| {
                PublicKey::from_bytes(owner.ed25519.as_bytes())
                    .is_ok_and(|key| envelope.signatures().iter().any(|(signer, _)| *signer == key.id()))
            });
            owners.map(|owner| owner.name.clone()).collect()
        };
        let (present, coming) = (signed(before.root()), signed(next));
        let missing =
            |root: &Root, signed: &[String]| (root.owner_threshold as usize).saturating_sub(signed.len());
        let (missing, missing_next) = (missing(before.root(), &present), missing(next, &coming));
        let signed_by: BTreeSet<String> = present.into_iter().chain(coming).collect();
        Self {
            file: file.display().to_string(),
            signed_by: signed_by.into_iter().collect(),
            missing,
            missing_next,
        }
    }
}

impl fmt::Display for Signed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, signed_by, missing, missing_next } = self;
        write!(f, "{file}: signed by {}", signed_by.join(", "))?;
        if *missing == 0 && *missing_next == 0 {
            return write!(f, ": enough\n  next: quorate cluster submit {file}");
        }
        write!(
            f,
            "; still missing: {missing} of the present owners, {missing_next} of the next\n  next: pass it on"
        )
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{Proposal, Root, check_rules};
    use quorate_documents::fixtures::{next_root, root};

    #[test]
    fn older_and_unknown_rules_are_refused() {
        for (requested, in_force) in [(2, Some(2)), (3, Some(2)), (1, None)] {
            check_rules(requested, in_force).expect("the move is possible");
        }
        for (requested, expected) in
            [(1, "cannot return to rules 1"), (0, "are unknown"), (99, "are unknown")]
        {
            let error = check_rules(requested, Some(2)).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_proposal_lists_a_change_of_rules_and_offers_newer_ones() {
        let text = |in_force: Option<u32>, rules: u32| {
            let next = Root { rules: Some(rules), ..next_root() };
            Proposal::of(Path::new("next.toml"), &root(), in_force, &next).to_string()
        };
        let (kept, moved) = (text(Some(2), 2), text(Some(2), 3));
        assert!(kept.contains("propose next.toml --rules 3") && !kept.contains("  rules: "), "{kept}");
        assert!(moved.contains("  rules: 2, then 3") && !moved.contains("--rules"), "{moved}");
        assert!(text(None, 2).contains("the rules in force are unknown"));
    }
}
