//! Brings the only replica of a cluster back from a backup, in a recovery epoch (rule FOLD-N8).
//!
//! The replica has signed more than its backup shows. Invariant: the archived epoch is closed before the directory appears,
//! so the key never signs in it again.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};
use toml::Table;

use crate::{
    TeamDirectory, TeamError,
    archive::unpack,
    backup::{DUMP, read_membership},
    database,
    directory::{DATABASE_URL, OWNER_KEY, REPLICA_CONFIG, Staging},
    error::at,
};
use quorate_client::files::read_root;
use quorate_config::{
    draft::{Draft, ROOT_LIFETIME},
    signer::Signer,
};
use quorate_documents::root::{Root, VerifiedRoot};
use quorate_engines::SecretSource;
use quorate_replica::Membership;
use quorate_runtime::{clock::wall_clock, config_file::ConfigText, durable::replace_file};
use quorate_types::{Envelope, Epoch, UnixMillis};

#[derive(Debug)]
pub struct RestoreSettings {
    pub archive: PathBuf,
    pub owner_keys: Vec<PathBuf>,
    /// Files with a root or a list of roots that may be newer than the backup.
    pub after: Vec<PathBuf>,
    pub database_url_file: Option<PathBuf>,
}

#[derive(Debug)]
pub struct Restored {
    pub backup_time: UnixMillis,
    pub epoch: Epoch,
    /// The file that lists the recovery roots of this archive, or why it could not be written.
    pub record: io::Result<PathBuf>,
}

pub async fn restore(destination: &TeamDirectory, settings: &RestoreSettings) -> Result<Restored, TeamError> {
    let path = &settings.archive;
    let archive = File::open(path).map_err(at(path))?;
    let staging = Staging::beside(destination.path())?;
    let copy = &staging.directory;
    let backup_time = unpack(archive, copy.path()).map_err(|cause| match cause.raw_os_error() {
        Some(_) => at(destination.path())(cause),
        None => TeamError::Damaged { path: path.clone(), cause },
    })?;
    let mut member = read_membership(copy)?;
    if let replicas @ 2.. = member.root.committee().size().replicas() {
        return Err(TeamError::CommitteeMember(replicas));
    }
    let mut keys: Table = {
        let text = fs::read_to_string(copy.join(REPLICA_CONFIG)).map_err(at(path))?;
        ConfigText { file: REPLICA_CONFIG, text: &text }.parse()?
    };
    if let Some(file) = &settings.database_url_file {
        copy.write(DATABASE_URL, SecretSource::File(file.clone()).read()?.expose())?;
        keys.insert("database_url_file".to_owned(), DATABASE_URL.into());
        copy.write(REPLICA_CONFIG, keys.to_string())?;
    }
    let record = path.with_added_extension("roots");
    let mut known = Vec::new();
    for file in settings.after.iter().chain(record.exists().then_some(&record)) {
        known.extend(read_roots(file)?);
    }
    let peers: Vec<String> = keys.remove("peers").and_then(|peers| peers.try_into().ok()).unwrap_or_default();
    let roots = recover(&mut member, &peers, &known, &owners(copy, settings)?)?;
    let epoch = member.root.committee().epoch();
    copy.write(&format!("root-{epoch}.json"), member.root.envelope().to_json())?;
    load_database(copy, keys.contains_key("database_url_file")).await?;
    let listed = serde_json::to_vec(&roots).expect("envelopes are valid JSON");
    let record = replace_file(&record, &listed).map(|()| record);
    staging.publish(copy.path())?;
    Ok(Restored { backup_time, epoch, record })
}

/// Reads a root, or a list of them such as an agent keeps.
fn read_roots(file: &Path) -> Result<Vec<VerifiedRoot>, TeamError> {
    let Ok(listed) = serde_json::from_slice::<Vec<Envelope>>(&fs::read(file).map_err(at(file))?) else {
        return Ok(vec![read_root(file)?]);
    };
    Ok(listed.iter().map(|root| VerifiedRoot::verify_pinned(&root.to_json())).collect::<Result<_, _>>()?)
}

fn owners(copy: &TeamDirectory, settings: &RestoreSettings) -> Result<Vec<Signer>, TeamError> {
    let archived = Some(copy.join(OWNER_KEY)).filter(|key| key.exists() && settings.owner_keys.is_empty());
    settings.owner_keys.iter().chain(&archived).map(|key| Ok(Signer::open(key)?)).collect()
}

/// Passes through the recovery epochs of earlier restores, and enters a new one. Returns their roots.
fn recover(
    member: &mut Membership,
    peers: &[String],
    known: &[VerifiedRoot],
    owners: &[Signer],
) -> Result<Vec<Envelope>, TeamError> {
    let cluster = member.root.committee().cluster();
    let epoch_of = |root: &VerifiedRoot| root.committee().epoch();
    let mut roots = Vec::new();
    loop {
        let before = member.root.clone();
        let next = close_epoch(member, peers)?;
        let later =
            known.iter().filter(|root| root.committee().cluster() == cluster && epoch_of(root) >= next.epoch);
        let Some(earlier) = later.min_by_key(|root| epoch_of(root)) else {
            let signed = sign(&next, &before, owners)?;
            member.enter_recovery_epoch(&signed.to_json())?;
            roots.push(signed);
            return Ok(roots);
        };
        if (Root { not_after: next.not_after, ..earlier.root().clone() }) != next {
            return Err(TeamError::OlderThanRoot(epoch_of(earlier)));
        }
        member.enter_recovery_epoch(&earlier.envelope().to_json())?;
        roots.push(earlier.envelope().clone());
    }
}

/// Closes the replica's epoch, and returns the root that continues from its state.
fn close_epoch(member: &mut Membership, peers: &[String]) -> Result<Root, TeamError> {
    let closing = member.close(member.root.committee().epoch())?;
    let before = &member.root;
    let address = before.root().replicas[0].address.iter().chain(peers).next().cloned();
    let not_after = wall_clock().plus(ROOT_LIFETIME);
    let mut draft = Draft::from_root(before.root(), address.as_slice(), not_after);
    let rules = before.root().rules.unwrap_or(member.genesis.rules.number());
    draft.set_rules_version(Draft::default_rules_version(Some(rules)));
    draft.add_closing_statement(&closing, before);
    // Two restores that know nothing of each other must not get the same root, or their plans would share numbers.
    Ok(Root { not_after, ..draft.build_next_root(before)? })
}

fn sign(next: &Root, before: &VerifiedRoot, owners: &[Signer]) -> Result<Envelope, TeamError> {
    let mut signed = None;
    for owner in owners {
        let sign = |message: &[u8]| owner.sign(message);
        signed =
            Some(next.sign_with(Some(before.as_predecessor()), signed.as_ref(), owner.public(), sign)??);
    }
    let signed = signed.ok_or(TeamError::NoOwnerKey)?;
    VerifiedRoot::verify_successor(before.as_predecessor(), &signed.to_json())?;
    Ok(signed)
}

async fn load_database(copy: &TeamDirectory, is_external: bool) -> Result<(), TeamError> {
    let dump = copy.join(DUMP);
    if !dump.exists() {
        return Ok(());
    }
    if is_external {
        let url = SecretSource::File(copy.join(DATABASE_URL)).read()?;
        database::require_unused(url.expose()).await?;
        database::load(url.expose(), &dump).await?;
    } else {
        let (server, url) = database::start_private(copy).await?;
        database::load(&url, &dump).await?;
        server.stop().await?;
    }
    fs::remove_file(&dump).map_err(at(&dump))
}
