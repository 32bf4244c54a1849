//! Tests the task against a real HTTP server.

use axum::{
    Router,
    http::{StatusCode, Uri},
};
use serde_json::{Value, json, value::to_raw_value};
use std::{fs, path::Path};
use tokio::sync::mpsc;

use super::{Assessment, Millis, Pager, PagerSettings, Sender, SilenceError, StateFile, steady_clock};
use crate::{
    STATE_FILE,
    address::Address,
    own_incidents::hung_sender,
    settings::{Receiver, Service},
};
use quorate_paging::Incident;

/// A server that refuses every request to `/down`, and passes on the path and the body of the others.
struct Server {
    url: String,
    requests: mpsc::Receiver<(String, String)>,
}

impl Server {
    async fn start() -> Self {
        let (sender, requests) = mpsc::channel(64);
        let router = Router::new().fallback(async move |uri: Uri, body: String| {
            if uri.path() == "/down" {
                return (StatusCode::NOT_FOUND, "no_service");
            }
            drop(sender.send((uri.path().to_owned(), body)).await);
            (StatusCode::OK, "ok")
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, router).into_future());
        Self { url, requests }
    }

    fn start_pager(&self, chats: &[&str], directory: &Path, first: Assessment) -> Pager {
        let address = |name: &str| Address::parse(&format!("{}/{name}", self.url)).unwrap();
        let settings = PagerSettings {
            receivers: chats
                .iter()
                .map(|name| Receiver::new(name, Service::Slack, address(name), None))
                .collect(),
            heartbeat: Some(address("heartbeat")),
            ..PagerSettings::default()
        };
        Pager::start(settings, sender(), StateFile::read(directory), first)
    }

    async fn next(&mut self) -> (String, String) {
        self.requests.recv().await.unwrap()
    }
}

fn sender() -> Sender {
    Sender { id: "test".to_owned(), name: "a test".to_owned() }
}

fn broken() -> Assessment {
    let incident = Incident { key: "etl".to_owned(), ..hung_sender(&sender(), steady_clock()) };
    Assessment { incidents: vec![incident], state: to_raw_value("remembered").ok(), ..Assessment::default() }
}

#[tokio::test]
async fn a_page_is_stored_before_it_is_sent_and_its_silence_survives_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start().await;
    let pager = server.start_pager(&["chat"], directory.path(), broken());
    assert!(server.next().await.1.contains("*Needs a person now*"));
    assert_eq!(StateFile::read(directory.path()).sender_state(), Some("remembered".to_owned()));
    assert_eq!(pager.silence("*", Millis::from_secs(31 * 86_400), "x").await, Err(SilenceError::TooLong));
    drop(pager.silence("quorate", Millis::from_secs(3_600), "maintenance").await);
    assert!(server.next().await.1.contains("silenced, so its page has ended"));
    pager.stop.send_replace(true);
    pager.stop.closed().await;
    let pager = server.start_pager(&["chat"], directory.path(), broken());
    assert_eq!(pager.silences()[0].reason, "maintenance");
}

#[tokio::test]
async fn a_new_sender_gets_the_silences_of_another_and_nothing_else() {
    let directory = tempfile::tempdir().unwrap();
    let new = directory.path().join("new");
    let server = Server::start().await;
    StateFile::copy_silences(directory.path(), &new).unwrap();
    assert!(!new.exists());
    let first = server.start_pager(&["chat"], directory.path(), broken());
    first.silence("*", Millis::from_secs(3_600), "upgrade").await.unwrap();
    StateFile::copy_silences(directory.path(), &new).unwrap();
    assert_eq!(StateFile::read(&new).sender_state::<String>(), None);
    assert_eq!(server.start_pager(&["chat"], &new, broken()).silences(), first.silences());
}

#[tokio::test]
async fn a_page_is_sent_although_its_state_can_be_neither_read_nor_written() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join(STATE_FILE)).unwrap();
    let mut server = Server::start().await;
    let pager = server.start_pager(&["chat"], directory.path(), broken());
    assert_eq!(server.next().await.0, "/chat");
    assert_eq!(pager.silence("*", Millis::from_secs(60), "x").await, Err(SilenceError::NotStored));
    assert!(pager.save_error().is_some_and(|error| error.contains(STATE_FILE)));
}

#[tokio::test]
async fn an_exit_with_an_error_pages_until_another_process_works() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start().await;
    let pager = server.start_pager(&["chat"], directory.path(), Assessment::default());
    pager.stop_for_error("no space is left".to_owned()).await;
    assert!(server.next().await.1.contains("has exited with an error"));
    pager.stop.closed().await;
    let pager = server.start_pager(&["chat"], directory.path(), broken());
    assert!(server.next().await.1.contains("has stopped checking"));
    pager.publish(Assessment { is_working: true, ..broken() });
    let requests = [server.next().await.1, server.next().await.1];
    assert!(requests.iter().any(|body| body.contains("The page was") && body.contains("has exited")));
}

#[tokio::test]
async fn an_exit_that_joins_a_summary_is_sent_before_the_process_ends() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start().await;
    let incident = |key: &str| Incident { key: key.to_owned(), ..broken().incidents.remove(0) };
    let flood = Assessment { incidents: Vec::from(["a", "b", "c", "d"].map(incident)), ..broken() };
    let pager = server.start_pager(&["chat"], directory.path(), flood);
    for _ in 0..4 {
        server.next().await;
    }
    pager.stop_for_error("no space is left".to_owned()).await;
    pager.stop.closed().await;
    assert!(server.requests.try_recv().unwrap().1.contains("has exited with an error"));
}

#[tokio::test]
async fn a_removed_sender_ends_all_its_pages_although_that_takes_longer_than_a_stop() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start().await;
    let incident = |key: &str| Incident { key: key.to_owned(), ..broken().incidents.remove(0) };
    let flood = Assessment { incidents: Vec::from(["a", "b", "c", "d"].map(incident)), ..broken() };
    let pager = server.start_pager(&["chat"], directory.path(), flood);
    pager.send_test().await;
    for _ in 0..5 {
        server.next().await;
    }
    assert!(pager.stop_as_removed().await);
    let ends = Vec::from_iter(std::iter::from_fn(|| server.requests.try_recv().ok()));
    assert_eq!(ends.len(), 5, "{ends:?}");
    assert!(ends.iter().filter(|(_, body)| body.contains("removed")).count() >= 4, "{ends:?}");
    assert_eq!(StateFile::read(directory.path()).sender_state::<String>(), None);
}

#[tokio::test]
async fn the_heartbeat_is_called_only_while_the_sender_works() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start().await;
    let pager = server.start_pager(&["chat"], directory.path(), broken());
    assert_eq!(server.next().await.0, "/chat");
    pager.publish(Assessment { is_working: true, ..broken() });
    assert_eq!(server.next().await, ("/heartbeat".to_owned(), String::new()));
}

#[tokio::test]
async fn the_heartbeat_stops_while_another_sender_cannot_deliver() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start().await;
    let first = Assessment { is_working: true, is_other_sender_failing: true, ..broken() };
    let pager = server.start_pager(&["chat"], directory.path(), first);
    assert_eq!(server.next().await.0, "/chat");
    pager.send_test().await;
    assert_eq!(server.next().await.0, "/chat");
    pager.publish(Assessment { is_working: true, ..broken() });
    assert_eq!(server.next().await.0, "/heartbeat");
}

#[tokio::test]
async fn a_destination_that_keeps_failing_pages_through_the_others_and_stops_the_heartbeat() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start().await;
    let pager = server.start_pager(&["down", "chat"], directory.path(), Assessment::default());
    let errors = Vec::from_iter(pager.send_test().await.into_iter().map(|result| result.error));
    assert_eq!(errors, [Some("it responded with 404 Not Found: no_service".to_owned()), None]);
    assert!(server.next().await.1.contains("Test page"));
    assert!(!pager.is_delivery_failing());
    pager.stop.send_replace(true);
    pager.stop.closed().await;

    let path = directory.path().join(STATE_FILE);
    let text = fs::read_to_string(&path).unwrap();
    assert!(!text.contains(&server.url), "{text}");
    let mut stored: Value = serde_json::from_str(&text).unwrap();
    stored["delivery"]["outboxes"]["down"]["failure"]["is_lasting"] = json!(true);
    fs::write(&path, stored.to_string()).unwrap();
    let working = Assessment { is_working: true, ..Assessment::default() };
    let pager = server.start_pager(&["down", "chat"], directory.path(), working);
    assert!(pager.is_delivery_failing());
    assert!(server.next().await.1.contains("Delivery of pages to down keeps failing"));
    assert!(server.next().await.1.contains("The test page from quorate has ended"));
}
