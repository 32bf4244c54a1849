//! The agent's persistent state. Files are checksummed and replaced atomically, and a lock prevents a second
//! agent from using the directory.
//!
//! A single-target agent uses the file `state`. A fleet agent has one such file per target in `targets/`,
//! each shard's high-water mark and roster (its targets' owners and agent keys) in `heads/`, and the file
//! `stopped` once the quorum has signed conflicting documents. Its file `retired` has the highest receipt counter of
//! the members whose files were deleted, and `missing` has those that its lists lack.
//! Both kinds of agent store the pinned owners in `owners`.
//!
//! Invariant: a corrupt file is an error. Starting with an empty state instead would lose the high-water
//! marks, which are the agent's only defense against replayed documents.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use serde::{Serialize, de::DeserializeOwned};

use crate::own_lists::MissingMembers;
use quorate_disk::FileLock;
use quorate_documents::{
    root::{Roots, VerifiedRoot},
    roster::Roster,
};
use quorate_execute::agent::{AgentState, Equivocation, HeadHighWaterMark, StateError};
use quorate_runtime::durable::replace_file;
use quorate_types::{Digest, Envelope, Shard, TargetId, from_strict_json};

const STATE_FILE_NAME: &str = "state";
/// The name of the file that stores the chain of roots, from the first pinned root to the latest. The file
/// is written once a head has been verified, because until then the pinned root may be a mistake.
const ROOTS_FILE_NAME: &str = "roots.json";
const TARGETS_DIR_NAME: &str = "targets";
const HEADS_DIR_NAME: &str = "heads";
const STOPPED_FILE_NAME: &str = "stopped";
const OWNERS_FILE_NAME: &str = "owners";
const RETIRED_FILE_NAME: &str = "retired";
const MISSING_FILE_NAME: &str = "missing";
const LOCK_FILE_NAME: &str = "lock";

/// An error from reading or writing the agent's persistent state.
#[derive(Debug, thiserror::Error)]
pub enum StateFileError {
    #[error("cannot use the state directory {}", path.display())]
    Folder {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("another agent is using the state directory {}", .0.display())]
    Taken(PathBuf),
    /// The state directory was written with `--target` and is opened with `--config`, or the other way round.
    #[error("{} is the state directory of an agent {belongs_to}", path.display())]
    OtherAgent { path: PathBuf, belongs_to: &'static str },
    #[error(
        "the agent's state in {} is damaged, so it is unknown which plans were applied; the agent will \
         not apply any plans",
        .0.display()
    )]
    Damaged(PathBuf),
    /// A state file is intact but is not valid for this agent.
    #[error("the agent's state in {} cannot be used: {error}", path.display())]
    Unusable { path: PathBuf, error: StateError },
    /// The saved chain of roots cannot be used.
    #[error("{}: {error}; delete this file, and the agent will fetch the roots again", path.display())]
    Roots { path: PathBuf, error: String },
    #[error("cannot write the agent's state to {}", path.display())]
    Write {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// The state file of a single-target agent. Its directory stays locked until this value is dropped.
#[derive(Debug)]
pub struct StateFile(AgentStateDir);

impl StateFile {
    /// Locks the directory, creating it if necessary, and reads the state. Returns a new state if there is
    /// none. The saved chain of roots is trusted in addition to the pinned root.
    ///
    /// # Errors
    /// Returns [`StateFileError`] if the directory is locked by another agent or the state cannot be used.
    pub fn open(
        directory: &Path,
        pinned: &VerifiedRoot,
        target: &TargetId,
    ) -> Result<(Self, AgentState), StateFileError> {
        refuse_fleet_directory(directory)?;
        let directory = AgentStateDir::lock(directory, pinned)?;
        let state = read_state(&directory.paths.single_target_state_path(), &directory.roots, target)?;
        Ok((Self(directory), state))
    }

    pub(crate) fn into_dir(self) -> AgentStateDir {
        self.0
    }

    /// Writes the state durably to disk.
    ///
    /// # Errors
    /// Returns [`StateFileError::Write`] if the write fails. The previous state is then still on disk.
    pub fn save(&self, state: &AgentState) -> Result<(), StateFileError> {
        write_checksummed(&self.0.paths.single_target_state_path(), &state.to_bytes())
    }
}

/// A state directory and its roots. The directory stays locked until this value is dropped.
#[derive(Debug)]
pub struct AgentStateDir {
    paths: StatePaths,
    roots: Roots,
    has_saved_roots: bool,
    _lock: FileLock,
}

impl AgentStateDir {
    /// Locks and opens the state directory of a fleet agent, creating it if necessary.
    ///
    /// # Errors
    /// Returns [`StateFileError`] if the directory is locked by another agent or cannot be used.
    pub fn open(directory: &Path, pinned: &VerifiedRoot) -> Result<Self, StateFileError> {
        refuse_single_target_directory(directory)?;
        let locked = Self::lock(directory, pinned)?;
        let failed = |source| locked.paths.dir_error(source);
        for name in [TARGETS_DIR_NAME, HEADS_DIR_NAME] {
            fs::create_dir_all(directory.join(name)).map_err(failed)?;
        }
        // Make the new subdirectories durable.
        locked.paths.sync_directory().map_err(failed)?;
        Ok(locked)
    }

    fn lock(directory: &Path, pinned: &VerifiedRoot) -> Result<Self, StateFileError> {
        let failed = |source| StateFileError::Folder { path: directory.to_owned(), source };
        fs::create_dir_all(directory).map_err(failed)?;
        let lock = File::create(directory.join(LOCK_FILE_NAME)).map_err(failed)?;
        let lock = FileLock::try_acquire(&lock).map_err(failed)?;
        let lock = lock.ok_or_else(|| StateFileError::Taken(directory.to_owned()))?;
        let roots = load_roots(directory, pinned)?;
        Ok(Self { paths: StatePaths(directory.to_owned()), roots, has_saved_roots: false, _lock: lock })
    }

    pub(crate) const fn paths(&self) -> &StatePaths {
        &self.paths
    }

    pub(crate) const fn roots(&self) -> &Roots {
        &self.roots
    }

    /// Appends the root of the next epoch to the chain, and writes the chain durably to disk.
    ///
    /// # Errors
    /// Returns [`StateFileError::Roots`] or [`StateFileError::Write`]. The roots are then unchanged.
    pub(crate) fn append_root(&mut self, envelope: &[u8]) -> Result<(), StateFileError> {
        let path = self.paths.0.join(ROOTS_FILE_NAME);
        let mut roots = self.roots.clone();
        roots
            .append_successor(envelope)
            .map_err(|error| StateFileError::Roots { path, error: error.to_string() })?;
        self.paths.write_roots(&roots)?;
        self.roots = roots;
        self.has_saved_roots = true;
        Ok(())
    }

    /// Writes the chain durably to disk, unless this run has done so. Stored plans can then still be verified after a
    /// later root is pinned.
    pub(crate) fn save_roots(&mut self) -> Result<(), StateFileError> {
        if !self.has_saved_roots {
            self.paths.write_roots(&self.roots)?;
            self.has_saved_roots = true;
        }
        Ok(())
    }

    /// Reads each shard's high-water mark, which identifies the newest head that the agent has accepted.
    pub(crate) fn read_high_water_marks(&self) -> Result<Vec<HeadHighWaterMark>, StateFileError> {
        let failed = |source| self.paths.dir_error(source);
        let mut marks: Vec<HeadHighWaterMark> = Vec::new();
        for entry in fs::read_dir(self.paths.0.join(HEADS_DIR_NAME)).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            // Skip other files, such as those left by a crash during a write.
            if entry.file_name().to_str().is_some_and(|name| name.parse::<u16>().is_ok()) {
                marks.extend(read_json::<HeadHighWaterMark>(&entry.path())?);
            }
        }
        let cluster = self.roots.newest_root().committee().cluster();
        if marks.iter().filter_map(HeadHighWaterMark::head).any(|head| head.cluster != cluster) {
            return Err(StateFileError::OtherAgent {
                path: self.paths.0.clone(),
                belongs_to: "in another cluster",
            });
        }
        Ok(marks)
    }

    /// Returns the saved proof that the quorum signed conflicting documents, if that has stopped the agent.
    pub fn read_equivocation_proof(&self) -> Result<Option<Equivocation>, StateFileError> {
        read_json(&self.paths.0.join(STOPPED_FILE_NAME))
    }

    /// Deletes the file `stopped`, which records that the quorum signed conflicting documents, so that the
    /// agent can run again. The separately saved copies of both documents are not deleted. The record of each
    /// shard's newest accepted head is kept.
    pub fn clear_equivocation_proof(&self) -> Result<(), StateFileError> {
        let removed =
            fs::remove_file(self.paths.0.join(STOPPED_FILE_NAME)).and_then(|()| self.paths.sync_directory());
        removed.map_err(|source| self.paths.dir_error(source))
    }
}

fn refuse_fleet_directory(directory: &Path) -> Result<(), StateFileError> {
    if directory.join(HEADS_DIR_NAME).is_dir() && directory.join(TARGETS_DIR_NAME).is_dir() {
        return Err(StateFileError::OtherAgent {
            path: directory.to_owned(),
            belongs_to: "with many targets",
        });
    }
    Ok(())
}

fn refuse_single_target_directory(directory: &Path) -> Result<(), StateFileError> {
    if directory.join(STATE_FILE_NAME).is_file() {
        return Err(StateFileError::OtherAgent {
            path: directory.to_owned(),
            belongs_to: "with a single target",
        });
    }
    Ok(())
}

/// The parts of a state directory that decide which documents and owners an agent trusts.
#[derive(Debug)]
pub(crate) struct SavedTrust {
    pub(crate) roots: Roots,
    pub(crate) owners: Option<BTreeSet<String>>,
    /// Whether the agent has saved a proof that the quorum signed conflicting documents.
    pub(crate) is_halted: bool,
}

impl SavedTrust {
    /// Reads a directory that may not exist. `target` is `None` for a fleet agent. No lock is needed, because
    /// a running agent replaces each file atomically.
    pub(crate) fn read(
        directory: &Path,
        pinned: &VerifiedRoot,
        target: Option<&TargetId>,
    ) -> Result<Self, StateFileError> {
        let paths = StatePaths(directory.to_owned());
        let roots = load_roots(directory, pinned)?;
        let is_halted = if let Some(target) = target {
            refuse_fleet_directory(directory)?;
            read_state(&paths.single_target_state_path(), &roots, target)?.equivocation().is_some()
        } else {
            refuse_single_target_directory(directory)?;
            read_json::<Equivocation>(&directory.join(STOPPED_FILE_NAME))?.is_some()
        };
        Ok(Self { roots, owners: paths.read_owners()?, is_halted })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct StatePaths(PathBuf);

impl StatePaths {
    pub(crate) fn dir(&self) -> &Path {
        &self.0
    }

    pub(crate) fn single_target_state_path(&self) -> PathBuf {
        self.0.join(STATE_FILE_NAME)
    }

    pub(crate) fn target_state_path(&self, target: &TargetId) -> PathBuf {
        target_file_path(&self.0, target, STATE_FILE_NAME)
    }

    /// Reads a target's saved state in a multi-target agent, or returns a new state if there is none.
    pub(crate) fn read_target_state(
        &self,
        roots: &Roots,
        target: &TargetId,
    ) -> Result<AgentState, StateFileError> {
        let mut state = read_state(&self.target_state_path(target), roots, target)?;
        let has_no_receipts = state.receipt_counter() == 0;
        // The target may be a pattern's member that was retired and has returned. The replicas may still have
        // its old receipt counter, so continue after the highest counter of any retired member.
        if has_no_receipts {
            state.skip_receipt_counters(self.read_retired_counter()?);
        }
        Ok(state)
    }

    /// Deletes the state file of a target that has left its pattern. That is safe: a member that returns has
    /// no plan (FOLD-F9), and the agent rejects the older heads that name its earlier plans.
    pub(crate) fn delete_member_state(&self, roots: &Roots, member: &TargetId) -> Result<(), StateFileError> {
        let path = self.target_state_path(member);
        let counter = read_state(&path, roots, member)?.receipt_counter();
        // Keep the highest receipt counter, so that a member that returns does not reuse one.
        if counter > self.read_retired_counter()? {
            write_json(&self.0.join(RETIRED_FILE_NAME), &counter)?;
        }
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.dir_error(error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn write_roots(&self, roots: &Roots) -> Result<(), StateFileError> {
        let path = self.0.join(ROOTS_FILE_NAME);
        let envelopes: Vec<&Envelope> =
            roots.earlier_roots().iter().chain([roots.newest_root()]).map(|root| root.envelope()).collect();
        let text = serde_json::to_vec(&envelopes).expect("envelopes are valid JSON");
        replace_file(&path, &text).map_err(|source| StateFileError::Write { path, source })
    }

    fn read_retired_counter(&self) -> Result<u64, StateFileError> {
        Ok(read_json(&self.0.join(RETIRED_FILE_NAME))?.unwrap_or(0))
    }

    pub(crate) fn save_missing_members(&self, missing: &MissingMembers) -> Result<(), StateFileError> {
        write_json(&self.0.join(MISSING_FILE_NAME), missing)
    }

    /// Reads the members that the agent's lists lack. A corrupt file is treated as empty, because the next list replaces it.
    pub(crate) fn read_missing_members(&self) -> MissingMembers {
        read_json(&self.0.join(MISSING_FILE_NAME)).ok().flatten().unwrap_or_default()
    }

    pub(crate) fn save_head(&self, mark: &HeadHighWaterMark) -> Result<(), StateFileError> {
        write_json(&self.0.join(HEADS_DIR_NAME).join(mark.shard.to_string()), mark)
    }

    fn roster_path(&self, shard: Shard) -> PathBuf {
        self.0.join(HEADS_DIR_NAME).join(format!("{shard}.roster"))
    }

    /// Saves a shard's roster, which lists its targets with their owners and agent keys. `None` records that
    /// the replicas are too old to serve rosters.
    pub(crate) fn save_roster(&self, shard: Shard, roster: Option<&Roster>) -> Result<(), StateFileError> {
        write_json(&self.roster_path(shard), &Vec::from_iter(roster))
    }

    /// Reads the shard's roster (its targets' owners and agent keys) that [`Self::save_roster`] wrote. A
    /// corrupt file is treated as missing, because the roster can be fetched again.
    pub(crate) fn read_roster(&self, shard: Shard) -> Option<Vec<Roster>> {
        read_json(&self.roster_path(shard)).ok().flatten()
    }

    pub(crate) fn read_owners(&self) -> Result<Option<BTreeSet<String>>, StateFileError> {
        read_json(&self.0.join(OWNERS_FILE_NAME))
    }

    pub(crate) fn save_owners(&self, owners: &BTreeSet<String>) -> Result<(), StateFileError> {
        write_json(&self.0.join(OWNERS_FILE_NAME), owners)
    }

    pub(crate) fn save_contradiction(&self, proof: &Equivocation) -> Result<(), StateFileError> {
        write_json(&self.0.join(STOPPED_FILE_NAME), proof)
    }

    fn sync_directory(&self) -> io::Result<()> {
        File::open(&self.0)?.sync_all()
    }

    fn dir_error(&self, source: io::Error) -> StateFileError {
        StateFileError::Folder { path: self.0.clone(), source }
    }
}

/// Returns the path of one of a target's files in the state directory of a fleet agent.
pub(crate) fn target_file_path(directory: &Path, target: &TargetId, extension: &str) -> PathBuf {
    directory.join(TARGETS_DIR_NAME).join(format!("{}.{extension}", target.file_name()))
}

/// Reads the state from `path`, or returns a new state if the file does not exist.
pub(crate) fn read_state(
    path: &Path,
    roots: &Roots,
    target: &TargetId,
) -> Result<AgentState, StateFileError> {
    match read_checksummed(path)? {
        Some(body) => AgentState::from_bytes(&body, roots, target)
            .map_err(|error| StateFileError::Unusable { path: path.to_owned(), error }),
        None => Ok(AgentState::new(roots.newest_root().committee().cluster(), target.clone())),
    }
}

pub(crate) fn read_json<T: DeserializeOwned + Serialize>(path: &Path) -> Result<Option<T>, StateFileError> {
    let read = read_checksummed(path)?.map(|body| from_strict_json(&body)).transpose();
    read.map_err(|error| StateFileError::Unusable { path: path.to_owned(), error: error.into() })
}

fn read_checksummed(path: &Path) -> Result<Option<Vec<u8>>, StateFileError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(
            verify_checksum(&bytes).ok_or_else(|| StateFileError::Damaged(path.to_owned()))?.to_vec(),
        )),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(StateFileError::Folder { path: path.parent().unwrap_or(path).to_owned(), source }),
    }
}

pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> Result<(), StateFileError> {
    write_checksummed(path, &serde_json::to_vec(value).expect("integers and strings are valid JSON"))
}

pub(crate) fn write_checksummed(path: &Path, body: &[u8]) -> Result<(), StateFileError> {
    let bytes = [Digest::of(body).to_string().as_bytes(), b"\n", body].concat();
    replace_file(path, &bytes).map_err(|source| StateFileError::Write { path: path.to_owned(), source })
}

/// Returns the chain of roots to trust: the saved chain, reconciled with `pinned`, the root that the operator
/// passed to the agent. Fails if the file is invalid, or the agent has followed a chain that contradicts
/// `pinned`.
fn load_roots(directory: &Path, pinned: &VerifiedRoot) -> Result<Roots, StateFileError> {
    let path = directory.join(ROOTS_FILE_NAME);
    let refused = |error: String| StateFileError::Roots { path: path.clone(), error };
    let text = match fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Roots::new(pinned.clone())),
        Err(error) => return Err(refused(error.to_string())),
    };
    let mut roots = parse_saved_roots(&text, pinned, refused)?;
    if contains_root(&roots, pinned) {
        return Ok(roots);
    }

    if is_later(pinned, &roots) {
        // Keep the earlier roots, so that plans applied in their epochs can still be verified.
        roots.push(pinned.clone());
        return Ok(roots);
    }
    if roots.earlier_roots().is_empty() {
        // The only saved root is an earlier pin, which the operator may replace.
        return Ok(Roots::new(pinned.clone()));
    }
    Err(refused("the pinned root (--root or `root_file`) is not among the roots in this file".to_owned()))
}

/// Parses and verifies the saved chain of roots. `refused` creates the error for an invalid file.
fn parse_saved_roots(
    text: &[u8],
    pinned: &VerifiedRoot,
    refused: impl Fn(String) -> StateFileError,
) -> Result<Roots, StateFileError> {
    let envelopes: Vec<Envelope> = from_strict_json(text).map_err(|error| refused(error.to_string()))?;
    let mut envelopes = envelopes.iter().map(Envelope::to_json);
    let first = envelopes.next().ok_or_else(|| refused("the file is empty".to_owned()))?;
    let mut roots =
        Roots::new(VerifiedRoot::verify_pinned(&first).map_err(|error| refused(error.to_string()))?);

    for next in envelopes {
        let Err(error) = roots.append_successor(&next) else { continue };
        // This root is not signed as the successor of the previous one. That is valid only if an operator
        // pinned it in an earlier run, and so skipped some epochs.
        let once_pinned = VerifiedRoot::verify_pinned(&next).ok().filter(|root| is_later(root, &roots));
        let once_pinned = once_pinned.ok_or_else(|| refused(error.to_string()))?;
        if contains_root(&roots, pinned) {
            // No signatures link the earlier pin to the chain, so it must not overrule the current pin.
            break;
        }
        roots.push(once_pinned);
    }
    Ok(roots)
}

fn contains_root(roots: &Roots, wanted: &VerifiedRoot) -> bool {
    roots.iter().any(|root| root.committee().root() == wanted.committee().root())
}

/// Returns whether `root` is of the same cluster as the chain, and of a later epoch.
fn is_later(root: &VerifiedRoot, roots: &Roots) -> bool {
    let newest = roots.newest_root().committee();
    newest.cluster() == root.committee().cluster() && newest.epoch() < root.committee().epoch()
}

fn verify_checksum(bytes: &[u8]) -> Option<&[u8]> {
    let (sum, rest) = bytes.split_at_checked(64)?;
    let body = rest.strip_prefix(b"\n")?;
    (Digest::of(body).to_string().as_bytes() == sum).then_some(body)
}

#[cfg(test)]
mod tests {
    use super::{StateFile, StateFileError};
    use quorate_documents::{
        fixtures::{
            certified_head, certified_plan, head, next_root, owner_keys, plan, signed_envelope, target,
            verified_root,
        },
        head::Mode,
        plan::DesiredState,
        root::{ROOT_TYPE, Root, VerifiedRoot},
    };
    use quorate_execute::agent::ApplyGoal;
    use quorate_types::{Digest, Epoch, TargetId};
    use std::{fs, path::Path};

    fn open(directory: &Path) -> Result<(StateFile, quorate_execute::agent::AgentState), StateFileError> {
        StateFile::open(directory, &verified_root(), &target())
    }

    #[test]
    fn saved_state_survives_a_restart() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let directory = directory.path().join("made/on/demand");
        let (file, mut state) = open(&directory).expect("it is new");
        state.store_head_if_newer(&certified_head(&head(7, Mode::Act)));
        state.start_applying(certified_plan(&plan()), DesiredState::Slots { slots: 3 }, ApplyGoal::Desired);
        file.save(&state).expect("the directory is writable");
        drop(file);
        assert_eq!(open(&directory).expect("it was saved").1, state);
    }

    #[test]
    fn saved_roots_survive_a_restart_and_work_with_any_pinned_root_of_the_cluster() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let signed = |root: &Root| signed_envelope(ROOT_TYPE, root.to_bytes(), &owner_keys());
        let second = signed(&next_root());
        let third = Root { epoch: Epoch::new(3), prev: Digest::of(&next_root().to_bytes()), ..next_root() };
        let epochs = |pinned: &VerifiedRoot| {
            let (file, _) = StateFile::open(directory.path(), pinned, &target())?;
            let epochs = file.0.roots().committees().map(|committee| committee.epoch().number());
            Ok::<Vec<u64>, StateFileError>(epochs.collect())
        };

        let (mut file, _) = open(directory.path()).expect("it is new");
        assert!(
            matches!(file.0.append_root(&signed(&third)), Err(StateFileError::Roots { .. })),
            "skipping an epoch must fail"
        );
        file.0.append_root(&second).expect("it follows the first");
        drop(file);
        let pinned =
            |envelope: &[u8]| VerifiedRoot::verify_pinned(envelope).expect("its owners have signed it");
        assert_eq!(epochs(&verified_root()).expect("it is known"), [2, 1]);
        assert_eq!(epochs(&pinned(&second)).expect("the second root is in the chain too"), [2, 1]);
        // A later root that is pinned manually works even if no replica serves the roots in between.
        assert_eq!(epochs(&pinned(&signed(&third))).expect("it is newer"), [3, 2, 1]);

        let other = Root { genesis: Digest::ZERO, ..verified_root().root().clone() };
        assert!(matches!(epochs(&pinned(&signed(&other))), Err(StateFileError::Roots { .. })));
    }

    #[test]
    fn a_stored_plan_stays_valid_after_a_later_root_is_pinned() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (mut file, mut state) = open(directory.path()).expect("it is new");
        file.0.save_roots().expect("the directory is writable");
        state.start_applying(certified_plan(&plan()), DesiredState::Slots { slots: 3 }, ApplyGoal::Desired);
        file.save(&state).expect("the directory is writable");
        drop(file);
        let third = Root { epoch: Epoch::new(3), prev: Digest::of(&next_root().to_bytes()), ..next_root() };
        let third = VerifiedRoot::verify_pinned(&signed_envelope(ROOT_TYPE, third.to_bytes(), &owner_keys()));
        let third = third.expect("its owners have signed it");
        for (pinned, newest) in [(&third, 3), (&third, 3), (&verified_root(), 1)] {
            let (mut file, read) =
                StateFile::open(directory.path(), pinned, &target()).expect("the plan verifies");
            assert_eq!((&read, file.0.roots().newest_root().committee().epoch().number()), (&state, newest));
            file.0.save_roots().expect("the directory is writable");
        }
    }

    #[test]
    fn a_second_agent_cannot_open_the_state_directory() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let first = open(directory.path()).expect("it is new");
        assert!(matches!(open(directory.path()), Err(StateFileError::Taken(_))));
        drop(first);
        assert!(open(directory.path()).is_ok());
    }

    #[test]
    fn a_state_file_is_rejected_whichever_byte_is_corrupted() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (file, state) = open(directory.path()).expect("it is new");
        file.save(&state).expect("the directory is writable");
        drop(file);
        let path = directory.path().join("state");
        let whole = fs::read(&path).expect("it was saved");
        for index in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[index] ^= 1;
            fs::write(&path, &damaged).expect("the directory is writable");
            assert!(matches!(open(directory.path()), Err(StateFileError::Damaged(_))), "byte {index}");
        }
        for length in 0..whole.len() {
            fs::write(&path, &whole[..length]).expect("the directory is writable");
            assert!(matches!(open(directory.path()), Err(StateFileError::Damaged(_))), "{length} bytes");
        }
    }

    #[test]
    fn a_state_file_that_belongs_to_another_target_is_rejected() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (file, state) = open(directory.path()).expect("it is new");
        file.save(&state).expect("the directory is writable");
        drop(file);
        let other = TargetId::new("other").expect("a valid name");
        let opened = StateFile::open(directory.path(), &verified_root(), &other);
        assert!(matches!(opened, Err(StateFileError::Unusable { .. })));
    }
}
