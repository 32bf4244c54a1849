//! A simulated operator that stops and resumes a target in a loop, through any replica that responds. It
//! records the requests that are acknowledged as committed.
//!
//! Invariant: ending the client joins its thread and returns the acknowledged requests.

use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
};

use serde_json::Value;

use crate::harness::{cluster::EXAMPLE_TARGET_ID, http};
use quorate_config::{bootstrap::ClusterLayout, key_file::read_secret_key};
use quorate_documents::root::VerifiedRoot;
use quorate_knowledge::operator_request::{OperatorAction, OperatorRequest, StopMode, TargetSelection};
use quorate_runtime::clock::wall_clock;
use quorate_types::{Digest, SecretKey, TargetId, UnixMillis};

/// A request that a replica acknowledged as committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AcknowledgedRequest {
    pub(crate) digest: Digest,
    pub(crate) height: u64,
}

/// A handle to the thread that sends the operator requests.
#[derive(Debug)]
pub(crate) struct OperatorLoop {
    ended: Arc<AtomicBool>,
    thread: JoinHandle<Vec<AcknowledgedRequest>>,
}

impl OperatorLoop {
    /// Starts sending requests to `replicas`, which belong to the cluster in `directory`.
    pub(crate) fn start(directory: &Path, replicas: Vec<SocketAddr>) -> Self {
        let layout = ClusterLayout::new(directory.to_owned());
        let key = read_secret_key(&layout.operator_key_path(0)).expect("it was written");
        let root = crate::harness::journal::read_membership(&layout.replica_config_path(0)).root;
        let ended = Arc::new(AtomicBool::new(false));
        let end = Arc::clone(&ended);
        let thread = std::thread::spawn(move || {
            let (mut acknowledged, mut stopped) = (Vec::new(), 0);
            for (counter, index) in (1..).zip((0..replicas.len()).cycle()) {
                if end.load(Ordering::Relaxed) {
                    break;
                }
                let what = if counter % 2 == 1 {
                    stopped = counter;
                    stop_action()
                } else {
                    resume_action(&key, stopped)
                };
                let request = request(&root, counter, what);
                acknowledged.extend(submit_and_wait(&request, &key, replicas[index]));
            }
            acknowledged
        });
        Self { ended, thread }
    }

    /// Stops the thread and returns all acknowledged requests.
    pub(crate) fn stop_and_join(self) -> Vec<AcknowledgedRequest> {
        self.ended.store(true, Ordering::Relaxed);
        self.thread.join().expect("the client thread does not panic")
    }
}

fn target_selection() -> TargetSelection {
    TargetSelection::These([TargetId::new(EXAMPLE_TARGET_ID).expect("a valid name")].into())
}

fn stop_action() -> OperatorAction {
    OperatorAction::Stop { targets: target_selection(), mode: StopMode::Hold }
}

/// Returns a resume action that lifts the operator's own stop requests, up to and including the one with
/// counter `stopped`.
fn resume_action(key: &SecretKey, stopped: u64) -> OperatorAction {
    OperatorAction::Resume { targets: target_selection(), seen: [(key.public().id(), stopped)].into() }
}

fn request(root: &VerifiedRoot, counter: u64, request: OperatorAction) -> OperatorRequest {
    OperatorRequest {
        v: 1,
        cluster: root.committee().cluster(),
        epoch: root.committee().epoch(),
        counter,
        expires_at: UnixMillis::new(wall_clock().as_millis() + 240_000),
        request,
    }
}

/// Submits the request to one replica and waits for the outcome. Returns `None` if it is not acknowledged,
/// for example because the replica is killed.
fn submit_and_wait(
    request: &OperatorRequest,
    key: &SecretKey,
    replica: SocketAddr,
) -> Option<AcknowledgedRequest> {
    let Some((202, _)) = http::post(replica, "/v1/operator-requests", &request.sign(key).to_json()) else {
        // The replica is down or its queue is full. The caller tries the next one.
        std::thread::sleep(std::time::Duration::from_millis(20));
        return None;
    };
    let digest = Digest::of(&request.to_bytes());
    let answer = http::get(replica, &format!("/v1/operator-requests/{digest}?wait=1"))?;
    let answer: Value = serde_json::from_slice(&answer).ok()?;
    (answer["status"] == "committed").then_some(())?;
    Some(AcknowledgedRequest { digest, height: answer["height"].as_u64()? })
}
