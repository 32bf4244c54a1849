//! Brings the only replica of a cluster back from a backup, in a recovery epoch (rule FOLD-N8).
//!
//! The replica has signed more than its backup shows. Invariant: the archived epoch is closed before the directory appears,
//! so the key never signs in it again.

use std::{
    fs::{self, File},
    io::{self, IsTerminal as _},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};
use toml::{Table, toml};

use crate::{
    TeamDirectory, TeamError,
    backup::{DUMP, read_membership},
    create::peer_keys,
    database,
    directory::{AGENT_CONFIG, DATABASE_URL, OWNER_KEY, PROFILE, REPLICA_CONFIG, REPLICA_DATA, Staging},
    edit::set_keys,
    error::at,
    unpacking::unpack_in_background,
};
use quorate_client::{access::roots_cache_file, files::read_root};
use quorate_config::{
    draft::{Draft, ROOT_LIFETIME},
    signer::Signer,
};
use quorate_documents::root::{Root, RootReplica, Roots, VerifiedRoot};
use quorate_engines::SecretSource;
use quorate_pager::StateFile;
use quorate_replica::Membership;
use quorate_runtime::{clock::wall_clock, config_file::ConfigText, durable::replace_file, text_file};
use quorate_types::{Envelope, Epoch, UnixMillis};

/// Under another name than that of a new dump, later backups keep it.
const UNLOADED_DUMP: &str = "unloaded-history.dump";

#[derive(Debug)]
pub struct RestoreSettings {
    /// The path `-` means standard input.
    pub archive: PathBuf,
    pub owner_keys: Vec<PathBuf>,
    /// Files with a root or a list of roots that may be newer than the backup.
    pub after: Vec<PathBuf>,
    pub database_url_file: Option<PathBuf>,
    /// The name or address of the new machine, if it differs.
    pub host: Option<String>,
}

#[derive(Debug)]
pub struct RestoreOutcome {
    pub backup_time: UnixMillis,
    pub epoch: Epoch,
    /// The address at which clients now reach the replica.
    pub api: Option<String>,
    /// The file that lists the recovery roots of this archive, or why it could not be written.
    pub record: io::Result<PathBuf>,
    /// The dump of a history that could not be loaded, and the reason.
    pub unloaded: Option<(PathBuf, TeamError)>,
}

/// Unpacks a backup of a cluster's only replica, moves it into a new recovery epoch, and loads its database.
/// The result appears at `destination` only when it is complete.
pub async fn restore(
    destination: &TeamDirectory,
    settings: &RestoreSettings,
) -> Result<RestoreOutcome, TeamError> {
    let path = &settings.archive;
    let archive = open_archive(path)?;
    let is_pipe = means_stdin(path) || path == Path::new("/dev/stdin") || !path.is_file();
    let staging = Staging::new(destination.path())?;
    let copy = &staging.directory;
    let unpacked = unpack_in_background(archive, copy.path().to_owned()).await;
    let backup_time = unpacked.map_err(|cause| unpack_error(cause, path, destination))?;

    let mut membership = read_membership(copy)?;
    let replicas = membership.root.committee().size().replicas();
    // A member of a committee may have cast votes that the backup lacks, so its key must not sign again.
    if replicas > 1 {
        return Err(TeamError::CommitteeMember(replicas));
    }
    if let Some(file) = &settings.database_url_file {
        copy.write(DATABASE_URL, SecretSource::File(file.clone()).read()?.expose())?;
        edit_file(copy, REPLICA_CONFIG, &toml! { database_url_file = DATABASE_URL })?;
    }
    let config = read_table(&copy.join(REPLICA_CONFIG))?;

    // Earlier restores of this archive have recorded their recovery roots beside it.
    let roots_file = path.with_added_extension("roots");
    let known_roots = collect_known_roots(settings, &roots_file, &membership.root)?;
    let peer = config.get("peers").and_then(|peers| peers.get(0)?.as_str());
    let addresses = NewAddresses { peer, host: settings.host.as_deref() };
    let archived = membership.root.root().replicas[0].clone();
    let archived_address = archived.address.or(peer.map(str::to_owned));
    let roots = recover(&mut membership, addresses, &known_roots, &owners(copy, settings)?)?;
    let epoch = membership.root.committee().epoch();
    // Documents of an earlier epoch can only be verified with the roots in between.
    let chain = membership.epochs.roots();
    for root in chain.iter() {
        copy.write(&root_file_name(root), root.envelope().to_json())?;
    }

    let replica = membership.root.root().replicas[0].clone();
    // The address changes with `--host`, or if an earlier restore of this archive used that flag.
    let has_moved = replica.address != archived_address || replica.api != archived.api;
    if has_moved && let Some(address) = replica.address {
        edit_file(copy, REPLICA_CONFIG, &peer_keys(&address, port_of(&address).parse().unwrap_or_default()))?;
    }
    // Otherwise the clients keep their root, so that commands still verify earlier documents without flags.
    if has_moved || known_roots.iter().any(|(root, _)| is_on_another_branch(root, chain)) {
        repin_clients(copy, &membership.root)?;
    }
    // The backup's open pages are then not sent again until fresh data confirms them.
    for directory in [copy.join(REPLICA_DATA), copy.watch_state()] {
        StateFile::mark_as_restored(&directory).map_err(at(&directory))?;
    }

    let is_database_external = config.contains_key("database_url_file");
    let unloaded = load_or_keep_dump(copy, is_database_external, destination).await?;

    // Record the roots beside the archive for a later restore. A failure is only reported.
    let roots_json = serde_json::to_vec(&roots).expect("envelopes are valid JSON");
    let record = if is_pipe {
        Err(io::Error::other("it is a pipe"))
    } else {
        replace_file(&roots_file, &roots_json).map(|()| roots_file)
    };
    staging.publish()?;
    Ok(RestoreOutcome { backup_time, epoch, api: replica.api, record, unloaded })
}

/// Loads the database from its dump, and returns `None` if that works or there is no dump. The replica also
/// works without its history, so after most errors the dump is kept instead. The result is then the path that
/// the dump will have in `destination`, with the error.
async fn load_or_keep_dump(
    copy: &TeamDirectory,
    is_database_external: bool,
    destination: &TeamDirectory,
) -> Result<Option<(PathBuf, TeamError)>, TeamError> {
    match load_database(copy, is_database_external).await {
        Ok(()) => Ok(None),
        // With these settings, the replica would not start.
        Err(error @ (TeamError::DatabaseInUse | TeamError::DatabaseUrl(_))) => Err(error),
        Err(error) => {
            fs::rename(copy.join(DUMP), copy.join(UNLOADED_DUMP)).map_err(at(destination.path()))?;
            Ok(Some((destination.join(UNLOADED_DUMP), error)))
        }
    }
}

fn root_file_name(root: &VerifiedRoot) -> String {
    format!("root-{}.json", root.committee().epoch())
}

/// Returns whether `root` is of the same cluster as `chain`, but not in it. The restore of another backup
/// signs such a root.
fn is_on_another_branch(root: &VerifiedRoot, chain: &Roots) -> bool {
    let committee = root.committee();
    committee.cluster() == chain.newest_root().committee().cluster()
        && chain.committees().all(|own| own.root() != committee.root())
}

/// Makes the profile and the agent start from `root`. An earlier root could lead them to the lost machine, or
/// to a cached successor from the restore of another backup.
fn repin_clients(copy: &TeamDirectory, root: &VerifiedRoot) -> Result<(), TeamError> {
    let root_json = String::from_utf8_lossy(&root.envelope().to_json()).into_owned();
    let root_file = root_file_name(root);
    edit_file(copy, PROFILE, &toml! { root = root_json })?;
    edit_file(copy, AGENT_CONFIG, &toml! { root_file = root_file })
}

fn means_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Opens the archive at `path`, or standard input for `-`. Refuses a terminal.
fn open_archive(path: &Path) -> Result<File, TeamError> {
    let archive = if means_stdin(path) {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::open(path)
    };
    let archive = archive.map_err(at(path))?;
    if archive.is_terminal() {
        return Err(at(path)(io::Error::other("it is a terminal; redirect the archive to standard input")));
    }
    Ok(archive)
}

/// Converts an error in unpacking `archive` into one that names the path at fault.
fn unpack_error(cause: io::Error, archive: &Path, destination: &TeamDirectory) -> TeamError {
    if cause.raw_os_error().is_some() {
        at(destination.path())(cause) // Writing failed, for example on a full disk.
    } else if cause.kind() == io::ErrorKind::NotFound {
        at(archive)(cause) // The program that decompresses its format is missing.
    } else {
        TeamError::Damaged { path: archive.to_owned(), cause }
    }
}

/// Returns the roots that may be newer than the `archived` one, each with its file. They come from `--after`,
/// from `roots_file` if it exists, and from this machine's cache.
fn collect_known_roots(
    settings: &RestoreSettings,
    roots_file: &PathBuf,
    archived: &VerifiedRoot,
) -> Result<Vec<(VerifiedRoot, PathBuf)>, TeamError> {
    let mut known = Vec::new();
    for file in settings.after.iter().chain(roots_file.exists().then_some(roots_file)) {
        known.extend(read_roots(file)?.into_iter().map(|root| (root, file.clone())));
    }
    known.extend(cached_roots(archived));
    Ok(known)
}

pub(crate) fn read_table(file: &Path) -> Result<Table, TeamError> {
    let text = fs::read_to_string(file).map_err(at(file))?;
    Ok(ConfigText { file: &file.display().to_string(), text: &text }.parse()?)
}

/// Sets top-level keys in a file, if the archive has that file and a value differs.
fn edit_file(copy: &TeamDirectory, name: &str, keys: &Table) -> Result<(), TeamError> {
    let file = copy.join(name);
    if !file.exists() {
        return Ok(());
    }
    let text = text_file::read(&file).map_err(at(&file))?;
    let edited = set_keys(ConfigText { file: &file.display().to_string(), text: &text }, keys)?;
    if edited == text { Ok(()) } else { copy.write(name, edited) }
}

/// Saves the root of a running deployment's profile for later restores. Commands save only its successors, and after a
/// restore the profile may have the newest root itself.
pub fn remember_root(directory: &TeamDirectory) {
    if let Ok(pinned) = read_root(&directory.profile())
        && let Some(file) = roots_cache_file(&pinned).map(|file| file.with_extension("pinned.roots"))
    {
        // The cache is optional, and a service's user may have none.
        drop(replace_file(&file, &pinned.envelope().to_json()));
    }
}

/// Returns the roots that this user's commands have seen, each with its file. A file is named after the root that a profile
/// pins, which a restore can change, so all are read.
fn cached_roots(any_root: &VerifiedRoot) -> impl Iterator<Item = (VerifiedRoot, PathBuf)> + use<> {
    let entries = roots_cache_file(any_root).and_then(|file| fs::read_dir(file.parent()?).ok());
    let files = entries.into_iter().flatten().flatten().map(|entry| entry.path());
    files.filter(|file| file.extension().is_some_and(|kind| kind == "roots")).flat_map(|file| {
        read_roots(&file).unwrap_or_default().into_iter().map(move |root| (root, file.clone()))
    })
}

/// Reads one root, a JSON list of them as an agent keeps it, or one on each line as commands do.
fn read_roots(file: &Path) -> Result<Vec<VerifiedRoot>, TeamError> {
    let bytes = fs::read(file).map_err(at(file))?;
    let in_lines = || serde_json::Deserializer::from_slice(&bytes).into_iter().collect();
    let Ok(listed) = serde_json::from_slice::<Vec<Envelope>>(&bytes).or_else(|_| in_lines()) else {
        return Ok(vec![read_root(file)?]);
    };
    Ok(listed.iter().map(|root| VerifiedRoot::verify_pinned(&root.to_json())).collect::<Result<_, _>>()?)
}

/// Opens the owner keys that sign the recovery: those given, or else the one in the archive.
fn owners(copy: &TeamDirectory, settings: &RestoreSettings) -> Result<Vec<Signer>, TeamError> {
    let archived = copy.join(OWNER_KEY);
    if settings.owner_keys.is_empty() && archived.exists() {
        return Ok(vec![Signer::open(&archived)?]);
    }
    settings.owner_keys.iter().map(|key| Ok(Signer::open(key)?)).collect()
}

#[derive(Clone, Copy)]
struct NewAddresses<'a> {
    /// The peer address in the replica's configuration, for a first root that has none.
    peer: Option<&'a str>,
    host: Option<&'a str>,
}

/// Moves the replica into an epoch that is later than every `known` root, so that its key has not signed
/// anything there. It enters and closes the epochs in between. Returns the roots of all epochs that it entered.
/// Fails if a known root shows a change since the backup that was not a restore.
fn recover(
    member: &mut Membership,
    addresses: NewAddresses<'_>,
    known: &[(VerifiedRoot, PathBuf)],
    owners: &[Signer],
) -> Result<Vec<Envelope>, TeamError> {
    let cluster = member.root.committee().cluster();
    let mut later = Vec::from_iter(known.iter().filter(|(root, _)| root.committee().cluster() == cluster));

    let mut roots = Vec::new();
    loop {
        let next = close_epoch(member, addresses)?;
        later.retain(|(root, _)| root.committee().epoch() >= next.epoch);
        if let Some((root, file)) = later.iter().find(|(root, _)| !is_from_restore(root.root(), &next)) {
            return Err(TeamError::OlderThanRoot { epoch: root.committee().epoch(), file: file.clone() });
        }
        // Clients may already trust the root of an earlier restore of this backup, so reuse it.
        let continues_from_backup = |root: &Root| root.prev == next.prev && root.recovery == next.recovery;
        let signed = match later.iter().find(|(root, _)| continues_from_backup(root.root())) {
            Some((existing, _)) => existing.envelope().clone(),
            None => sign(&next, &member.root, owners)?,
        };
        member.enter_recovery_epoch(&signed.to_json())?;
        roots.push(signed);
        if later.is_empty() {
            return Ok(roots);
        }
    }
}

/// Returns whether a restore can have signed `root`: it is a recovery root with the same keys as `own`.
fn is_from_restore(root: &Root, own: &Root) -> bool {
    let key = |replica: &RootReplica| replica.keyid;
    root.recovery.is_some()
        && root.replicas.iter().map(key).eq(own.replicas.iter().map(key))
        && root.owners == own.owners
        && root.operators == own.operators
}

/// Closes the replica's epoch, and returns the unsigned root that continues from its state. `peer` is the
/// replica's configured address, for a first root that has none, and `host` replaces the host in its
/// addresses.
fn close_epoch(
    member: &mut Membership,
    NewAddresses { peer, host }: NewAddresses<'_>,
) -> Result<Root, TeamError> {
    let closing = member.close(member.root.committee().epoch())?;
    let previous = &member.root;
    let address = previous.root().replicas[0].address.as_deref().or(peer).map(str::to_owned);
    let mut draft = Draft::from_root(previous.root(), address.as_slice(), wall_clock().plus(ROOT_LIFETIME));
    let rules = previous.root().rules.unwrap_or(member.genesis.rules.number());
    draft.set_rules_version(Draft::default_rules_version(Some(rules)));
    draft.add_closing_statement(&closing, previous);
    let mut next = draft.build_next_root(previous)?;
    // The replica has moved to another machine, and keeps its ports.
    if let Some(host) = host {
        let RootReplica { address, api, .. } = &mut next.replicas[0];
        for address in address.iter_mut().chain(api) {
            *address = format!("{host}:{}", port_of(address));
        }
    }
    Ok(next)
}

fn port_of(address: &str) -> &str {
    address.rsplit_once(':').map_or("", |(_, port)| port)
}

/// Signs the `next` root with each owner's key, and checks that it is a valid successor of `previous`.
fn sign(next: &Root, previous: &VerifiedRoot, owners: &[Signer]) -> Result<Envelope, TeamError> {
    let mut signed = None;
    for owner in owners {
        let sign = |message: &[u8]| owner.sign(message);
        signed = Some(next.sign_with(
            Some(previous.as_predecessor()),
            signed.as_ref(),
            owner.public(),
            sign,
        )??);
    }
    let signed = signed.ok_or(TeamError::NoOwnerKey)?;
    VerifiedRoot::verify_successor(previous.as_predecessor(), &signed.to_json())?;
    Ok(signed)
}

/// Loads the archive's dump, if it has one, into the external or the private Postgres, and then deletes the
/// dump.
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
        let loaded = database::load(&url, &dump).await;
        server.stop().await?;
        loaded?;
    }
    fs::remove_file(&dump).map_err(at(&dump))
}
