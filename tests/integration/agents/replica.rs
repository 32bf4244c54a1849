//! Mock replicas that serve either the documents that the quorum certified or one of many faulty responses.
//!
//! They use threads and plain sockets, because no HTTP server would send such responses. Invariant: honest
//! replicas of the same [`MockQuorum`] serve the same head for a given head number.

use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use crate::harness::fixture::{
    head_with_plan, plan, replica_keys, sign_envelope, signed_head, signed_plan, slots_state, target,
};
use quorate_documents::{
    head::{HEAD_TYPE, Head, HeadEntry, Mode},
    plan::{PLAN_TYPE, Plan},
};
use quorate_runtime::clock::wall_clock;
use quorate_types::{CycleNumber, Digest, HeadNumber, Millis, Shard, TargetId};

/// The interval at which a new head is certified. An agent's `stale_after` is much longer.
const HEAD_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the test fixture's example plan, with an issue time of one second ago.
pub(crate) fn recent_plan() -> Plan {
    let now = wall_clock();
    Plan {
        issued_at: now.minus(Millis::from_secs(1)),
        not_before: now.minus(Millis::from_secs(1)),
        expires_at: now.plus(Millis::from_secs(900)),
        ..plan()
    }
}

/// A handle to the agreed state that all honest mock replicas share.
#[derive(Clone, Debug)]
pub(crate) struct MockQuorum(Arc<MockQuorumInner>);

#[derive(Debug)]
struct MockQuorumInner {
    agreed: Mutex<MockQuorumState>,
    changed: Condvar,
}

#[derive(Debug)]
struct MockQuorumState {
    head: Head,
    envelope: Vec<u8>,
    plan: Option<Plan>,
    /// Whether honest replicas serve the plan that the head names, or lag behind.
    serves_plan: bool,
    receipts: Vec<Vec<u8>>,
}

impl MockQuorum {
    /// Starts a quorum with no certified plan. It keeps certifying new heads until it is dropped.
    pub(crate) fn start() -> Self {
        let mut head = head_with_plan(1, Mode::Act, &plan());
        head.time = wall_clock();
        head.targets =
            vec![HeadEntry { target: target(), seq: CycleNumber::ZERO, plan: Digest::ZERO, mode: Mode::Act }];
        let envelope = signed_head(&head);
        let agreed = MockQuorumState { head, envelope, plan: None, serves_plan: true, receipts: Vec::new() };
        let shared = Arc::new(MockQuorumInner { agreed: Mutex::new(agreed), changed: Condvar::new() });
        let weak = Arc::downgrade(&shared);
        thread::spawn(move || {
            while let Some(shared) = weak.upgrade() {
                Self(shared).update_and_certify(|_| {});
                thread::sleep(HEAD_INTERVAL);
            }
        });
        Self(shared)
    }

    fn lock_state(&self) -> MutexGuard<'_, MockQuorumState> {
        self.0.agreed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `change` to the mock quorum's state, and certifies a new head.
    fn update_and_certify(&self, change: impl FnOnce(&mut MockQuorumState)) {
        let mut agreed = self.lock_state();
        change(&mut agreed);
        agreed.head.number = HeadNumber::new(agreed.head.number.number() + 1);
        agreed.head.time = wall_clock();
        agreed.envelope = signed_head(&agreed.head);
        self.0.changed.notify_all();
    }

    /// Certifies a plan.
    pub(crate) fn publish(&self, plan: &Plan) {
        self.update_and_certify(|agreed| {
            agreed.head.targets = head_with_plan(0, Mode::Act, plan).targets;
            agreed.plan = Some(plan.clone());
        });
    }

    /// Sets whether honest replicas serve the plan itself, or only the head that references it.
    pub(crate) fn set_serves_plan(&self, serves: bool) {
        self.update_and_certify(|agreed| agreed.serves_plan = serves);
    }

    /// Returns the receipts that honest replicas accepted.
    pub(crate) fn receipts(&self) -> Vec<Vec<u8>> {
        self.lock_state().receipts.clone()
    }

    /// Waits up to `wait` for a head numbered higher than `after`, and returns its envelope.
    fn wait_for_newer_head(&self, after: u64, wait: Duration) -> Option<Vec<u8>> {
        let is_old = |agreed: &mut MockQuorumState| agreed.head.number.number() <= after;
        let waited = self.0.changed.wait_timeout_while(self.lock_state(), wait, is_old);
        let (agreed, _) = waited.unwrap_or_else(PoisonError::into_inner);
        (agreed.head.number.number() > after).then(|| agreed.envelope.clone())
    }

    fn plan_envelope(&self) -> Option<Vec<u8>> {
        let agreed = self.lock_state();
        agreed.plan.as_ref().filter(|_| agreed.serves_plan).map(signed_plan)
    }
}

/// The behaviour of a mock replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MockReplicaBehaviour {
    Honest,
    /// Accepts connections but never responds.
    Silent,
    /// Drops every connection immediately.
    Down,
    /// Always serves the very first head.
    OldHead,
    /// Serves a head with a very high number, signed by only one replica.
    ForgedHead,
    /// Serves a certified head of another shard.
    OtherShard,
    /// Serves a certified head that lists only other targets.
    OtherTargets,
    /// Serves two heads although one was requested.
    TwoHeads,
    /// Serves a different certified plan for the same target.
    OldPlan,
    /// Serves a certified plan for another target.
    OtherTargetsPlan,
    /// Serves the correct plan, signed by only one replica.
    UnsignedPlan,
    /// Serves no plan, although the head references one.
    NoPlan,
    /// Sends an endless response body at full speed.
    EndlessBody,
    /// Sends an endless response body, one byte at a time.
    SlowBody,
    /// Sends `100 Continue` responses forever.
    EndlessInterim,
    /// Sends the status line one byte at a time.
    SlowHead,
    /// Sends response headers forever.
    EndlessHeaders,
    /// Sends bytes that are not HTTP.
    Garbage,
    /// Responds with HTML and status 200.
    Html,
    /// Responds with JSON that does not match the schema.
    OtherJson,
    /// Closes the connection in the middle of the response.
    ClosesMidway,
    /// Closes the connection without responding.
    ClosesAtOnce,
    /// Responds with status 500 and a long body.
    Error,
    /// Responds with status 204.
    NoContent,
    /// Responds with an HTTP redirect.
    Redirect,
}

/// A mock replica that runs until the test exits.
#[derive(Debug)]
pub(crate) struct MockReplica {
    address: SocketAddr,
    down: Arc<AtomicBool>,
    /// The number of requests received at the location that [`MockReplicaBehaviour::Redirect`] points to.
    pub(crate) followed: Arc<AtomicU64>,
    /// The peak number of concurrent requests for heads.
    pub(crate) most_at_once: Arc<AtomicU64>,
}

#[derive(Clone)]
struct MockReplicaHandler {
    behaviour: MockReplicaBehaviour,
    quorum: MockQuorum,
    first_head: Vec<u8>,
    followed: Arc<AtomicU64>,
    open: Arc<AtomicU64>,
    most_at_once: Arc<AtomicU64>,
}

impl MockReplica {
    pub(crate) fn start(behaviour: MockReplicaBehaviour, quorum: &MockQuorum) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let down = Arc::new(AtomicBool::new(behaviour == MockReplicaBehaviour::Down));
        let first_head = quorum.lock_state().envelope.clone();
        let followed = Arc::new(AtomicU64::new(0));
        let most_at_once = Arc::new(AtomicU64::new(0));
        let served = MockReplicaHandler {
            behaviour,
            quorum: quorum.clone(),
            first_head,
            followed: Arc::clone(&followed),
            open: Arc::default(),
            most_at_once: Arc::clone(&most_at_once),
        };
        let is_down = Arc::clone(&down);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (Ok(stream), served) = (stream, served.clone()) else { return };
                if is_down.load(Ordering::SeqCst) {
                    continue;
                }
                // The thread exits when the client disconnects. It is never joined.
                thread::spawn(move || served.serve_connection(stream));
            }
        });
        Self { address, down, followed, most_at_once }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Brings the replica up if it was down. It then behaves honestly.
    pub(crate) fn bring_up(&self) {
        self.down.store(false, Ordering::SeqCst);
    }
}

/// An HTTP request received by a mock replica.
pub(crate) struct MockHttpRequest {
    pub(crate) path: String,
    body: Vec<u8>,
}

impl MockReplicaHandler {
    fn serve_connection(&self, mut stream: TcpStream) -> io::Result<()> {
        while let Some(asked) = read_request(&mut stream)? {
            let is_heads = asked.path.starts_with("/v1/heads");
            if is_heads {
                let open = self.open.fetch_add(1, Ordering::SeqCst) + 1;
                self.most_at_once.fetch_max(open, Ordering::SeqCst);
            }
            let answered = self.answer_request(&mut stream, &asked);
            if is_heads {
                self.open.fetch_sub(1, Ordering::SeqCst);
            }
            answered?;
        }
        Ok(())
    }

    fn answer_request(&self, stream: &mut TcpStream, asked: &MockHttpRequest) -> io::Result<()> {
        let path = asked.path.as_str();
        if path.starts_with("/elsewhere") {
            self.followed.fetch_add(1, Ordering::SeqCst);
        }
        if path.starts_with("/v1/receipts") {
            if self.behaviour == MockReplicaBehaviour::Honest || self.behaviour == MockReplicaBehaviour::Down
            {
                self.quorum.lock_state().receipts.push(asked.body.clone());
            }
            return write_json_response(stream, "202 Accepted", r#"{"status":"queued"}"#);
        }
        let is_heads = path.starts_with("/v1/heads");
        if let Some(transport) = self.inject_transport_fault(stream) {
            return transport;
        }
        let documents = if is_heads { self.heads_to_serve(path) } else { self.plans_to_serve() };
        let documents: Vec<_> =
            documents.into_iter().map(|bytes| String::from_utf8(bytes).expect("JSON is UTF-8")).collect();
        let name = if is_heads { "heads" } else { "plans" };
        write_json_response(stream, "200 OK", &format!("{{\"{name}\":[{}]}}", documents.join(",")))
    }

    fn honest_head(&self, path: &str) -> Vec<Vec<u8>> {
        let (after, wait) = (parse_number_after(path, "after="), parse_number_after(path, "wait="));
        self.quorum.wait_for_newer_head(after, Duration::from_secs(wait)).into_iter().collect()
    }

    /// Returns the documents to send in response to a request for heads.
    fn heads_to_serve(&self, path: &str) -> Vec<Vec<u8>> {
        let mut head = self.quorum.lock_state().head.clone();
        match self.behaviour {
            MockReplicaBehaviour::OldHead => vec![self.first_head.clone()],
            MockReplicaBehaviour::ForgedHead => {
                head.number = HeadNumber::new(1_000_000);
                vec![sign_envelope(HEAD_TYPE, head.to_bytes(), &replica_keys()[..1])]
            }
            MockReplicaBehaviour::OtherShard => {
                head.shard = Shard::new(1);
                vec![signed_head(&head)]
            }
            MockReplicaBehaviour::OtherTargets => {
                head.targets[0].target = TargetId::new("other").expect("a valid name");
                // With a higher number than the agent's newest head, this would be a valid removal of the
                // target (AGENT-12).
                head.number = HeadNumber::new(1);
                vec![signed_head(&head)]
            }
            MockReplicaBehaviour::TwoHeads => vec![self.first_head.clone(), signed_head(&head)],
            MockReplicaBehaviour::Honest
            | MockReplicaBehaviour::Down
            | MockReplicaBehaviour::OldPlan
            | MockReplicaBehaviour::OtherTargetsPlan
            | MockReplicaBehaviour::UnsignedPlan
            | MockReplicaBehaviour::NoPlan => self.honest_head(path),
            MockReplicaBehaviour::Silent
            | MockReplicaBehaviour::EndlessBody
            | MockReplicaBehaviour::SlowBody
            | MockReplicaBehaviour::EndlessInterim
            | MockReplicaBehaviour::SlowHead
            | MockReplicaBehaviour::EndlessHeaders
            | MockReplicaBehaviour::Garbage
            | MockReplicaBehaviour::Html
            | MockReplicaBehaviour::OtherJson
            | MockReplicaBehaviour::ClosesMidway
            | MockReplicaBehaviour::ClosesAtOnce
            | MockReplicaBehaviour::Error
            | MockReplicaBehaviour::NoContent
            | MockReplicaBehaviour::Redirect => unreachable!("these behaviours never serve a document"),
        }
    }

    /// Returns the documents to send in response to a request for plans.
    fn plans_to_serve(&self) -> Vec<Vec<u8>> {
        let plan = self.quorum.lock_state().plan.clone();
        let certified = |plan: &Plan| vec![signed_plan(plan)];
        match (self.behaviour, plan) {
            (MockReplicaBehaviour::NoPlan, _) | (_, None) => Vec::new(),
            (MockReplicaBehaviour::OldPlan, Some(plan)) => {
                certified(&Plan { seq: CycleNumber::new(36), desired: slots_state(9), ..plan })
            }
            (MockReplicaBehaviour::OtherTargetsPlan, Some(plan)) => {
                certified(&Plan { target: TargetId::new("other").expect("a valid name"), ..plan })
            }
            (MockReplicaBehaviour::UnsignedPlan, Some(plan)) => {
                vec![sign_envelope(PLAN_TYPE, plan.to_bytes(), &replica_keys()[..1])]
            }
            (_, Some(_)) => self.quorum.plan_envelope().into_iter().collect(),
        }
    }

    /// Sends a faulty response if this mock replica misbehaves at the HTTP or TCP level, whatever the
    /// request. Returns `None` if it does not.
    fn inject_transport_fault(&self, stream: &mut TcpStream) -> Option<io::Result<()>> {
        let chunked =
            "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ntransfer-encoding: chunked\r\n\r\n";
        Some(match self.behaviour {
            MockReplicaBehaviour::EndlessBody => {
                let chunk = format!("1000\r\n{}\r\n", " ".repeat(0x1000));
                write_forever(stream, chunked, &chunk, Duration::ZERO)
            }
            MockReplicaBehaviour::SlowBody => {
                write_forever(stream, chunked, "1\r\n \r\n", Duration::from_millis(100))
            }
            MockReplicaBehaviour::EndlessInterim => {
                write_forever(stream, "", "HTTP/1.1 100 Continue\r\n\r\n", Duration::from_millis(1))
            }
            MockReplicaBehaviour::SlowHead => {
                write_forever(stream, "HTTP/1.1 200 ", "O", Duration::from_millis(200))
            }
            MockReplicaBehaviour::EndlessHeaders => write_forever(
                stream,
                "HTTP/1.1 200 OK\r\n",
                &format!("x: {}\r\n", "x".repeat(4096)),
                Duration::ZERO,
            ),
            MockReplicaBehaviour::Silent => write_forever(stream, "", "", HEAD_INTERVAL),
            MockReplicaBehaviour::Garbage => {
                write_and_close(stream, "\u{1}\u{2}\u{3} this is not HTTP\r\n\r\n")
            }
            MockReplicaBehaviour::ClosesMidway => write_and_close(
                stream,
                "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 1000\r\n\r\n{\"heads\":[",
            ),
            MockReplicaBehaviour::ClosesAtOnce => write_and_close(stream, ""),
            MockReplicaBehaviour::Html => write_json_response(stream, "200 OK", "<html>\u{1b}[2J</html>"),
            MockReplicaBehaviour::OtherJson => {
                write_json_response(stream, "200 OK", r#"{"heads":[],"more":1.5}"#)
            }
            MockReplicaBehaviour::Error => {
                write_json_response(stream, "500 Internal Server Error", &"x".repeat(10_000))
            }
            MockReplicaBehaviour::NoContent => write_and_close(stream, "HTTP/1.1 204 No Content\r\n\r\n"),
            MockReplicaBehaviour::Redirect => write_and_close(
                stream,
                "HTTP/1.1 307 Temporary Redirect\r\nlocation: /elsewhere\r\ncontent-length: 0\r\n\r\n",
            ),
            MockReplicaBehaviour::Honest
            | MockReplicaBehaviour::Down
            | MockReplicaBehaviour::OldHead
            | MockReplicaBehaviour::ForgedHead
            | MockReplicaBehaviour::OtherShard
            | MockReplicaBehaviour::OtherTargets
            | MockReplicaBehaviour::TwoHeads
            | MockReplicaBehaviour::OldPlan
            | MockReplicaBehaviour::OtherTargetsPlan
            | MockReplicaBehaviour::UnsignedPlan
            | MockReplicaBehaviour::NoPlan => return None,
        })
    }
}

fn parse_number_after(path: &str, name: &str) -> u64 {
    let text = path.split(name).nth(1).unwrap_or_default();
    let digits: String = text.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().unwrap_or_default()
}

/// Writes an HTTP response with a JSON body.
pub(crate) fn write_json_response(stream: &mut TcpStream, status: &str, body: &str) -> io::Result<()> {
    let length = body.len();
    let head =
        format!("HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n");
    stream.write_all(&[head.as_bytes(), body.as_bytes()].concat())
}

/// Writes `text` and closes the connection.
fn write_and_close(stream: &mut TcpStream, text: &str) -> io::Result<()> {
    stream.write_all(text.as_bytes())?;
    stream.shutdown(std::net::Shutdown::Both)
}

/// Writes `first`, then repeats `again` until the client disconnects.
fn write_forever(stream: &mut TcpStream, first: &str, again: &str, pause: Duration) -> io::Result<()> {
    stream.write_all(first.as_bytes())?;
    stream.set_read_timeout(Some(Duration::from_millis(1)))?;
    loop {
        stream.write_all(again.as_bytes())?;
        thread::sleep(pause);
        // Read to detect a disconnect, even when there is nothing to write.
        match stream.read(&mut [0]) {
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {}
            Err(error) => return Err(error),
        }
    }
}

/// Reads the next request from a connection. Returns `None` if the connection is closed.
pub(crate) fn read_request(stream: &mut TcpStream) -> io::Result<Option<MockHttpRequest>> {
    let mut bytes = Vec::new();
    let end = loop {
        if let Some(at) = bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            break at + 4;
        }
        let mut some = [0; 4096];
        let count = stream.read(&mut some)?;
        if count == 0 {
            return Ok(None);
        }
        bytes.extend_from_slice(&some[..count]);
    };
    let head = String::from_utf8_lossy(&bytes[..end]).to_ascii_lowercase();
    let length = usize::try_from(parse_number_after(&head, "content-length: ")).unwrap_or_default();
    let mut body = bytes.split_off(end);
    let already = body.len();
    body.resize(length.max(already), 0);
    stream.read_exact(&mut body[already..])?;
    let path = head.split(' ').nth(1).unwrap_or_default().to_owned();
    Ok(Some(MockHttpRequest { path, body }))
}
