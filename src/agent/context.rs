//! State shared by an agent's tasks: the signing key, the replica client, the latest heads and the halt
//! signal.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::sync::{Semaphore, watch};

use crate::{
    error::AgentError,
    event::AgentEvent,
    event_sink::AgentEventSink,
    fault::{ResponseFault, ResponseFaultCounts},
    insight::AgentStatusHandle,
    lister::EngineLister,
    observations::Observations,
    own_lists::OwnLists,
    pull::{AgentReplicaClient, RequestRoundResult},
    state_file::{AgentStateDir, StatePaths, write_checksummed},
    view::AgentView,
};
use quorate_execute::agent::{AgentState, Equivocation, TrustConfig, effective_stale_timeout};
use quorate_runtime::{clock::Stopwatch, durable::replace_file};
use quorate_types::{Envelope, Millis, SecretKey, Shard, TargetId};

/// The minimum interval between two polling rounds that return nothing new. It prevents a busy loop if the
/// cluster is down or the replicas immediately return empty responses.
pub(crate) const MIN_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum interval between two reads of a target, and between two reports of its state. Replicas
/// consider an agent silent after one minute.
const MAX_OBSERVATION_INTERVAL: Millis = Millis::from_secs(20);

/// The maximum number of concurrent state file writes. Each uses a thread, and file systems flush concurrent
/// writes together.
const MAX_CONCURRENT_WRITES: usize = 16;

/// Whether an agent serves one target or many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentScope {
    /// The agent serves one target. That target's state file also stores the newest accepted head (the
    /// high-water mark), and any proof that the quorum signed conflicting documents.
    One,
    /// The agent serves many targets. Each shard's newest accepted head (its high-water mark) has its own
    /// file, and so does any proof that the quorum signed conflicting documents. A new head therefore costs
    /// one write, instead of one for each of the shard's 256 targets.
    Many,
}

/// The conditions that prevent the agent from starting new work.
#[derive(Clone, Debug, Default)]
pub(crate) struct AgentHaltState {
    /// Whether the agent is shutting down, on request or after an error.
    pub(crate) is_shutting_down: bool,
    pub(crate) contradiction: Option<Arc<Equivocation>>,
}

impl AgentHaltState {
    pub(crate) const fn is_halted(&self) -> bool {
        self.is_shutting_down || self.contradiction.is_some()
    }
}

pub(crate) struct AgentContextSettings {
    pub(crate) scope: AgentScope,
    pub(crate) key: SecretKey,
    pub(crate) replicas: AgentReplicaClient,
    pub(crate) stale_after: Millis,
    pub(crate) clock_tolerance: Millis,
    pub(crate) envelopes_dir: Option<PathBuf>,
    pub(crate) event_sink: AgentEventSink,
    pub(crate) status: AgentStatusHandle,
    /// The proof that the quorum signed conflicting documents, if that stopped an earlier run.
    pub(crate) contradiction: Option<Equivocation>,
}

#[derive(Debug)]
pub(crate) struct AgentContext {
    pub(crate) scope: AgentScope,
    pub(crate) key: SecretKey,
    pub(crate) replicas: AgentReplicaClient,
    /// The agent's own setting for the time without a new head after which heads are stale.
    own_stale_after: Millis,
    /// Whether `own_stale_after` is a default that the operator did not set. If so, the agent uses the
    /// cluster's `stale_after`, even if that is shorter than the default.
    pub(crate) is_stale_after_default: AtomicBool,
    /// Whether the agent only simulates an engine, for `quorate dev`.
    pub(crate) is_simulated: AtomicBool,
    pub(crate) own_lists: OwnLists,
    /// The engines that an agent with a configuration file can read.
    pub(crate) listers: OnceLock<Vec<EngineLister>>,
    pub(crate) clock_tolerance: Millis,
    pub(crate) envelopes_dir: Option<PathBuf>,
    pub(crate) status: AgentStatusHandle,
    pub(crate) observations: Observations,
    pub(crate) paths: StatePaths,
    pub(crate) stopwatch: Stopwatch,
    pub(crate) view: watch::Sender<AgentView>,
    pub(crate) halt: watch::Sender<AgentHaltState>,
    /// The number of heads that the agent has rejected since it started, counting only those that no honest
    /// replica would send. Each target's next receipt includes them in its count of rejected documents.
    refused_heads: AtomicU64,
    event_sink: AgentEventSink,
    fault_counts: Mutex<ResponseFaultCounts>,
    write_permits: Semaphore,
}

impl AgentContext {
    pub(crate) fn new(settings: AgentContextSettings, directory: &AgentStateDir) -> Self {
        let roots = directory.roots().clone();
        settings.replicas.follow_root(roots.newest_root());
        Self {
            scope: settings.scope,
            key: settings.key,
            replicas: settings.replicas,
            own_stale_after: settings.stale_after,
            is_stale_after_default: AtomicBool::new(false),
            is_simulated: AtomicBool::new(false),
            own_lists: OwnLists::default(),
            listers: OnceLock::new(),
            observations: Observations::default(),
            clock_tolerance: settings.clock_tolerance,
            envelopes_dir: settings.envelopes_dir,
            status: settings.status,
            paths: directory.paths().clone(),
            stopwatch: Stopwatch::start(),
            view: watch::Sender::new(AgentView {
                roots,
                shards: BTreeMap::new(),
                target_shards: BTreeMap::new(),
                revision: 0,
                stale_after: None,
            }),
            halt: watch::Sender::new(AgentHaltState {
                is_shutting_down: false,
                contradiction: settings.contradiction.map(Arc::new),
            }),
            refused_heads: AtomicU64::new(0),
            event_sink: settings.event_sink,
            fault_counts: Mutex::default(),
            write_permits: Semaphore::new(MAX_CONCURRENT_WRITES),
        }
    }

    pub(crate) fn trust_config(&self, view: &AgentView, target: &TargetId, shard: Shard) -> TrustConfig {
        TrustConfig {
            roots: view.roots.clone(),
            target: target.clone(),
            shard,
            stale_after: self.stale_after(view),
            clock_tolerance: self.clock_tolerance,
        }
    }

    /// Returns the agent's own `stale_after` setting if its operator set it explicitly, or `None` if it is
    /// only the default.
    pub(crate) fn explicit_stale_after(&self) -> Option<Millis> {
        (!self.is_stale_after_default.load(Relaxed)).then_some(self.own_stale_after)
    }

    /// Returns the time without a new head after which heads are stale, based on the agent's and the
    /// cluster's `stale_after` settings (rule AGENT-3).
    pub(crate) fn stale_after(&self, view: &AgentView) -> Millis {
        effective_stale_timeout(self.explicit_stale_after(), view.stale_after).unwrap_or(self.own_stale_after)
    }

    /// Returns the interval at which targets are read and their states reported.
    pub(crate) fn observation_interval(&self, view: &AgentView) -> Millis {
        self.stale_after(view).min(MAX_OBSERVATION_INTERVAL)
    }

    pub(crate) async fn emit(&self, target: Option<&TargetId>, event: AgentEvent) -> Result<(), AgentError> {
        if let Some(target) = target {
            self.status.record_event(target, &event);
        }
        self.event_sink.emit(target, event).await
    }

    /// Emits events for the faulty responses in one round of requests to the replicas, but not for every
    /// repeat of a fault. Returns the number of those responses that no honest replica would send.
    pub(crate) async fn emit_faults<T>(&self, round: &RequestRoundResult<T>) -> Result<u64, AgentError> {
        let mut attacks = 0;
        for (replica, ResponseFault { kind, why }) in &round.faults {
            attacks += u64::from(kind.is_sign_of_attack());
            let count =
                self.fault_counts.lock().unwrap_or_else(PoisonError::into_inner).record_fault(replica, *kind);
            // Only the 1st, 2nd, 4th, 8th (and so on) occurrence has a count, so that a replica cannot flood
            // the log.
            if let Some(count) = count {
                let event = AgentEvent::ReplicaFault {
                    replica: replica.to_string(),
                    kind: *kind,
                    count,
                    why: why.clone(),
                };
                self.emit(None, event).await?;
            }
        }
        Ok(attacks)
    }

    pub(crate) fn add_rejected_head_count(&self, count: u64) {
        self.refused_heads.fetch_add(count, Relaxed);
    }

    pub(crate) fn rejected_head_count(&self) -> u64 {
        self.refused_heads.load(Relaxed)
    }

    /// Writes a target's state durably to disk. Do not cancel this future: the write would continue and race
    /// with the next one.
    pub(crate) async fn save_target_state(
        &self,
        target: &TargetId,
        state: &AgentState,
    ) -> Result<(), AgentError> {
        let _write = self.write_permits.acquire().await;
        let (path, bytes) = match self.scope {
            AgentScope::One => (self.paths.single_target_state_path(), state.to_bytes()),
            // A fleet agent saves each shard's head once, and not in every target's file.
            AgentScope::Many => (self.paths.target_state_path(target), state.to_bytes_without_head()),
        };
        let written = tokio::task::spawn_blocking(move || write_checksummed(&path, &bytes)).await;
        Ok(written.expect("writing a file does not panic")?)
    }

    /// Halts every target, and saves `proof`: two conflicting documents that a quorum has signed. Such a
    /// quorum cannot be trusted for any target. Fails if the proof cannot be saved, but halts even then.
    pub(crate) fn halt_on_contradiction(&self, proof: Equivocation) -> Result<(), AgentError> {
        let mut saved = Ok(());
        self.halt.send_if_modified(|halt| {
            if halt.contradiction.is_some() {
                return false; // Only the first proof is kept.
            }
            saved = self.save_contradiction(&proof);
            halt.contradiction = Some(Arc::new(proof));
            true
        });
        saved
    }

    /// Saves the proof that halts the agent, and a copy of each conflicting document for the operator.
    fn save_contradiction(&self, proof: &Equivocation) -> Result<(), AgentError> {
        // A single-target agent keeps the proof in its state file instead.
        if self.scope == AgentScope::Many {
            self.paths.save_contradiction(proof)?;
        }
        for (number, envelope) in [(1, &proof.kept), (2, &proof.other)] {
            let name = format!("contradiction-{}-{number}.json", proof.digest());
            save_envelope_in(self.paths.dir(), &name, envelope)?;
        }
        Ok(())
    }

    pub(crate) async fn emit_contradiction(&self, proof: &Equivocation) -> Result<(), AgentError> {
        let event =
            AgentEvent::Equivocation { contradiction: proof.digest(), folder: self.paths.dir().to_owned() };
        self.emit(None, event).await
    }

    pub(crate) fn equivocation_proof(&self) -> Option<Arc<Equivocation>> {
        self.halt.borrow().contradiction.clone()
    }

    /// Waits until the halt state satisfies the predicate.
    pub(crate) async fn wait_for_halt(&self, holds: fn(&AgentHaltState) -> bool) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.halt.subscribe().wait_for(holds).await;
    }
}

pub(crate) fn save_envelope_in(directory: &Path, name: &str, envelope: &Envelope) -> Result<(), AgentError> {
    let path = directory.join(name);
    replace_file(&path, &envelope.to_json()).map_err(|source| AgentError::Envelopes { path, source })
}
