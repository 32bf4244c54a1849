//! State shared by an agent's follower and workers: the signing key, the replica client, the latest heads and
//! the halt signal.
//!
//! Invariant: only the follower and the roster task modify the [`View`].

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::sync::{Semaphore, watch};

use crate::{
    error::AgentError,
    event::Event,
    fault::{Fault, Tally},
    insight::Insight,
    listener::Listener,
    pull::{Replicas, Round},
    reporter::Observations,
    roster::ShardRoster,
    state_file::{StateFolder, StatePaths, write_checked},
};
use quorate_documents::{certified::Certified, head::Head, root::Roots};
use quorate_execute::agent::{AgentState, Equivocation, Freshness, HeadMark, Trust, stale_after};
use quorate_runtime::{clock::Stopwatch, durable::replace_file};
use quorate_types::{Envelope, Millis, SecretKey, Shard, TargetId};

/// The minimum interval between two polling rounds that return nothing new. It prevents a busy loop if the
/// cluster is down or the replicas immediately return empty responses.
pub(crate) const REST: Duration = Duration::from_millis(500);

/// The maximum interval between two reads of a target, and between two reports of its state. Replicas
/// consider an agent silent after one minute.
const LONGEST_OBSERVATION_GAP: Millis = Millis::from_secs(20);

/// The maximum number of concurrent state file writes. Each uses a thread, and file systems flush concurrent
/// writes together.
const WRITES_AT_ONCE: usize = 16;

/// Whether an agent serves one target or many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// One target. The head's high-water mark and any contradiction are stored in the target's state file.
    One,
    /// Many targets. High-water marks and contradictions are stored in separate files, so that a head costs
    /// one write instead of 256.
    Many,
}

/// The roots, heads and rosters that the agent has accepted. Watchers are notified after every polling round,
/// even if nothing changed.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) roots: Roots,
    pub(crate) shards: BTreeMap<Shard, ShardView>,
    /// The shard of every target in the latest heads. A single-target agent also keeps the last shard of a
    /// removed target.
    pub(crate) places: BTreeMap<TargetId, Shard>,
    /// A counter that is incremented whenever `places` or a roster changes.
    pub(crate) revision: u64,
    /// The cluster's `stale_after`, once it is known.
    pub(crate) stale_after: Option<Millis>,
}

#[derive(Clone, Debug)]
pub(crate) struct ShardView {
    /// The latest head accepted since this process started.
    pub(crate) head: Option<Arc<Certified<Head>>>,
    /// The high-water mark: the latest head accepted, including before a restart.
    pub(crate) mark: Arc<HeadMark>,
    pub(crate) freshness: Freshness,
    pub(crate) roster: ShardRoster,
}

impl ShardView {
    /// Returns whether the roster is confirmed to match the latest head.
    pub(crate) fn is_confirmed(&self) -> bool {
        match self.head.as_ref().and_then(|head| head.document().roster) {
            Some(digest) => self.roster.digest == Some(digest),
            None => self.roster.is_current,
        }
    }
}

impl View {
    pub(crate) fn of(&self, target: &TargetId) -> Option<&ShardView> {
        self.shards.get(self.places.get(target)?)
    }
}

/// The conditions that prevent the agent from starting new work.
#[derive(Clone, Debug, Default)]
pub(crate) struct Halt {
    /// Whether the agent is shutting down, on request or after an error.
    pub(crate) is_ending: bool,
    pub(crate) contradiction: Option<Arc<Equivocation>>,
}

impl Halt {
    pub(crate) const fn holds(&self) -> bool {
        self.is_ending || self.contradiction.is_some()
    }
}

pub(crate) struct CommonSettings {
    pub(crate) scope: Scope,
    pub(crate) key: SecretKey,
    pub(crate) replicas: Replicas,
    pub(crate) stale_after: Millis,
    pub(crate) clock_tolerance: Millis,
    pub(crate) envelopes_folder: Option<PathBuf>,
    pub(crate) listener: Listener,
    pub(crate) insight: Insight,
    /// The contradiction that stopped an earlier run, if any.
    pub(crate) contradiction: Option<Equivocation>,
}

#[derive(Debug)]
pub(crate) struct Common {
    pub(crate) scope: Scope,
    pub(crate) key: SecretKey,
    pub(crate) replicas: Replicas,
    /// The `stale_after` from the agent's settings.
    own_stale_after: Millis,
    /// Whether `own_stale_after` is only a default. If so, the cluster's value replaces it even when it is
    /// shorter.
    pub(crate) is_stale_after_default: AtomicBool,
    pub(crate) clock_tolerance: Millis,
    pub(crate) envelopes_folder: Option<PathBuf>,
    pub(crate) insight: Insight,
    pub(crate) observations: Observations,
    pub(crate) paths: StatePaths,
    pub(crate) stopwatch: Stopwatch,
    pub(crate) view: watch::Sender<View>,
    pub(crate) halt: watch::Sender<Halt>,
    /// The number of heads rejected as signs of an attack since this process started. Each target's next
    /// receipt includes them in its count.
    refused_heads: AtomicU64,
    listener: Listener,
    tally: Mutex<Tally>,
    writes: Semaphore,
}

impl Common {
    pub(crate) fn new(settings: CommonSettings, folder: &StateFolder) -> Self {
        let roots = folder.roots().clone();
        settings.replicas.require(roots.newest().committee().size());
        Self {
            scope: settings.scope,
            key: settings.key,
            replicas: settings.replicas,
            own_stale_after: settings.stale_after,
            is_stale_after_default: AtomicBool::new(false),
            observations: Observations::default(),
            clock_tolerance: settings.clock_tolerance,
            envelopes_folder: settings.envelopes_folder,
            insight: settings.insight,
            paths: folder.paths().clone(),
            stopwatch: Stopwatch::start(),
            view: watch::Sender::new(View {
                roots,
                shards: BTreeMap::new(),
                places: BTreeMap::new(),
                revision: 0,
                stale_after: None,
            }),
            halt: watch::Sender::new(Halt {
                is_ending: false,
                contradiction: settings.contradiction.map(Arc::new),
            }),
            refused_heads: AtomicU64::new(0),
            listener: settings.listener,
            tally: Mutex::default(),
            writes: Semaphore::new(WRITES_AT_ONCE),
        }
    }

    pub(crate) fn trust(&self, view: &View, target: &TargetId, shard: Shard) -> Trust {
        let (stale_after, clock_tolerance) = (self.stale_after(view), self.clock_tolerance);
        Trust { roots: view.roots.clone(), target: target.clone(), shard, stale_after, clock_tolerance }
    }

    /// Returns the `stale_after` that the agent's operator has set.
    pub(crate) fn explicit_stale_after(&self) -> Option<Millis> {
        (!self.is_stale_after_default.load(Relaxed)).then_some(self.own_stale_after)
    }

    /// Returns the effective `stale_after` (rule AGENT-3).
    pub(crate) fn stale_after(&self, view: &View) -> Millis {
        stale_after(self.explicit_stale_after(), view.stale_after).unwrap_or(self.own_stale_after)
    }

    /// Returns the interval at which targets are read and their states reported.
    pub(crate) fn observe_every(&self, view: &View) -> Millis {
        self.stale_after(view).min(LONGEST_OBSERVATION_GAP)
    }

    pub(crate) async fn tell(&self, target: Option<&TargetId>, event: Event) -> Result<(), AgentError> {
        if let Some(target) = target {
            self.insight.note(target, &event);
        }
        self.listener.tell(target, event).await
    }

    /// Emits events for the faulty replica responses in a round. Returns how many of them are signs of an
    /// attack.
    pub(crate) async fn tell_faults<T>(&self, round: &Round<T>) -> Result<u64, AgentError> {
        let mut attacks = 0;
        for (replica, Fault { kind, why }) in &round.faults {
            attacks += u64::from(kind.is_sign_of_attack());
            let count = self.tally.lock().unwrap_or_else(PoisonError::into_inner).count(replica, *kind);
            if let Some(count) = count {
                let (replica, why) = (replica.to_string(), why.clone());
                self.tell(None, Event::ReplicaFault { replica, kind: *kind, count, why }).await?;
            }
        }
        Ok(attacks)
    }

    pub(crate) fn count_refused_heads(&self, count: u64) {
        self.refused_heads.fetch_add(count, Relaxed);
    }

    pub(crate) fn refused_heads(&self) -> u64 {
        self.refused_heads.load(Relaxed)
    }

    /// Writes a target's state durably to disk. Do not cancel this future: the write would continue and race
    /// with the next one.
    pub(crate) async fn save(&self, target: &TargetId, state: &AgentState) -> Result<(), AgentError> {
        let _write = self.writes.acquire().await;
        let (path, bytes) = match self.scope {
            Scope::One => (self.paths.only_state(), state.to_bytes()),
            Scope::Many => (self.paths.state_of(target), state.to_bytes_without_head()),
        };
        let written = tokio::task::spawn_blocking(move || write_checked(&path, &bytes)).await;
        Ok(written.expect("writing a file does not panic")?)
    }

    /// Saves both conflicting documents and halts every target. A quorum that equivocates about one target
    /// cannot be trusted for any other.
    pub(crate) fn contradict(&self, proof: Equivocation) -> Result<(), AgentError> {
        let mut kept = Ok(());
        self.halt.send_if_modified(|halt| {
            let is_first = halt.contradiction.is_none();
            if is_first {
                kept = self.keep_contradiction(&proof);
                halt.contradiction = Some(Arc::new(proof));
            }
            is_first
        });
        kept
    }

    fn keep_contradiction(&self, proof: &Equivocation) -> Result<(), AgentError> {
        if self.scope == Scope::Many {
            self.paths.save_contradiction(proof)?;
        }
        for (number, envelope) in [(1, &proof.kept), (2, &proof.other)] {
            let name = format!("contradiction-{}-{number}.json", proof.digest());
            keep_in(self.paths.folder(), &name, envelope)?;
        }
        Ok(())
    }

    pub(crate) async fn tell_contradiction(&self, proof: &Equivocation) -> Result<(), AgentError> {
        let (contradiction, folder) = (proof.digest(), self.paths.folder().to_owned());
        self.tell(None, Event::Equivocation { contradiction, folder }).await
    }

    pub(crate) fn contradiction(&self) -> Option<Arc<Equivocation>> {
        self.halt.borrow().contradiction.clone()
    }

    /// Waits until the halt state satisfies the predicate.
    pub(crate) async fn until(&self, holds: fn(&Halt) -> bool) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.halt.subscribe().wait_for(holds).await;
    }
}

pub(crate) fn keep_in(folder: &Path, name: &str, envelope: &Envelope) -> Result<(), AgentError> {
    let path = folder.join(name);
    replace_file(&path, &envelope.to_json()).map_err(|source| AgentError::Envelopes { path, source })
}
