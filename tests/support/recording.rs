//! An HTTP server that replays the responses of a real engine from `tests/data/recorded/`.
//!
//! If `QUORATE_RECORD_FROM` is an engine's URL, the server forwards the requests to it instead, and saves the
//! exchanges in the directory `QUORATE_RECORD_TO`. `tests/engines/external/record-engines` does that. A path that
//! starts with `/as/USER` is forwarded as that Kubernetes user.
//!
//! Invariant: a replay succeeds only if the test sends exactly the recorded requests, in order.

use std::{
    collections::VecDeque,
    env, fs,
    io::{Read as _, Write as _},
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, Method, StatusCode, Uri, header},
};
use serde::{Deserialize, Serialize};

use quorate_runtime::http::client::{HttpClient, ResponseLimits};

#[derive(Debug, Deserialize, Serialize)]
struct Exchange {
    request: String,
    status: u16,
    response: String,
}

type Exchanges = Arc<Mutex<VecDeque<Exchange>>>;

pub(crate) struct RecordedEngine {
    pub(crate) url: String,
    file_name: String,
    exchanges: Exchanges,
}

impl RecordedEngine {
    pub(crate) async fn start(name: &str) -> Self {
        let (file_name, exchanges) = (format!("{name}.jsonl.gz"), Exchanges::default());
        if real_engine().is_none() {
            let package = env::var("CARGO_MANIFEST_DIR").expect("cargo sets it");
            let mut paths =
                Path::new(&package).ancestors().map(|it| it.join("tests/data/recorded").join(&file_name));
            let file = paths.find_map(|path| fs::File::open(path).ok()).expect("the recording exists");
            let mut text = String::new();
            flate2::read::GzDecoder::new(file).read_to_string(&mut text).expect("it is gzip");
            let recorded = text.lines().map(|line| serde_json::from_str::<Exchange>(line).expect(line));
            exchanges.lock().expect("the lock is not poisoned").extend(recorded);
        }
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        tokio::spawn(
            axum::serve(listener, Router::new().fallback(respond).with_state(Arc::clone(&exchanges)))
                .into_future(),
        );
        Self { url, file_name, exchanges }
    }

    /// Saves a new recording, or checks that the replay is complete.
    pub(crate) fn finish(self) {
        let exchanges = self.exchanges.lock().expect("no request differed from the recording");
        if real_engine().is_none() {
            return assert!(exchanges.is_empty(), "not sent: {}", exchanges[0].request);
        }
        let path =
            Path::new(&env::var("QUORATE_RECORD_TO").expect("it is set for recording")).join(self.file_name);
        let file = fs::File::create(path).expect("the directory is writable");
        let mut file = flate2::write::GzEncoder::new(file, flate2::Compression::best());
        for exchange in &*exchanges {
            writeln!(file, "{}", serde_json::json!(exchange)).expect("the file is writable");
        }
        file.finish().expect("the file is writable");
    }
}

fn real_engine() -> Option<String> {
    env::var("QUORATE_RECORD_FROM").ok()
}

async fn respond(
    State(exchanges): State<Exchanges>,
    method: Method,
    uri: Uri,
    mut headers: HeaderMap,
    body: String,
) -> (StatusCode, String) {
    let request = format!("{method} {uri} {body}");
    let Some(engine) = real_engine() else {
        let mut exchanges = exchanges.lock().expect("no earlier request differed from the recording");
        let next = exchanges.pop_front().unwrap_or_else(|| panic!("not recorded: {request}"));
        assert_eq!(
            request, next.request,
            "to record again, run `just kubernetes --save` or `just temporal --save`"
        );
        return (StatusCode::from_u16(next.status).expect("it is a status"), next.response);
    };
    headers.remove(header::HOST);
    let mut path = uri.to_string();
    if let Some((user, rest)) = path.strip_prefix("/as/").and_then(|rest| rest.split_once('/')) {
        headers.insert("impersonate-user", user.parse().expect("it is a name"));
        path = format!("/{rest}");
    }
    let limits = ResponseLimits { timeout: Duration::from_secs(60), body_bytes: 1 << 24 };
    let answer =
        HttpClient::new().send(method, &format!("{engine}{path}"), headers, body.into(), limits).await;
    let answer = answer.expect("the engine responds");
    let response = String::from_utf8_lossy(&answer.body).into_owned();
    let exchange = Exchange { request, status: answer.status.as_u16(), response: response.clone() };
    exchanges.lock().expect("the lock is not poisoned").push_back(exchange);
    (answer.status, response)
}
