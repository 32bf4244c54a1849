//! Fuzzes the state file `pages`: a watcher or a replica continues from its part, and the pager from its own.
//!
//! Invariant: the delivery state that follows from any file can be stored and read again.

use serde_json::{Value, json};

use crate::{
    commands::new_cycle,
    seeds::{Seed, seed},
};
use quorate_explain::problems::{Moment, PagingMemory, ProblemWatch};
use quorate_pager::{Sender, Text, parse_state_file};
use quorate_paging::{Channel, DeliveryState, Destination, Dispatcher, Ending, Incident, Outcome};
use quorate_types::{Millis, UnixMillis};
use quorate_watch::resume_without_engines;

/// Shortly after the times in the corpus, which has files that watchers wrote.
const NOW: UnixMillis = UnixMillis::new(1_799_445_100_000);

pub fn fuzz_state_file(bytes: &[u8]) {
    let Ok((sender, delivery)) = parse_state_file(bytes) else { return };
    let open = resume_without_engines(&sender, NOW).unwrap_or_else(|| resume_replica(sender).1);
    let open = deliver(delivery, &open, NOW);
    let ended = deliver(open, &[], NOW.plus(Millis::from_secs(3_600)));
    assert!(serde_json::from_value::<DeliveryState>(json!(ended)).is_ok(), "the state can be read again");
}

/// Starts a replica from its stored memory, and returns its memory and incidents after one assessment.
fn resume_replica(stored: Value) -> (Value, Vec<Incident>) {
    let memory: PagingMemory = serde_json::from_value(stored).unwrap_or_default();
    let now = Moment { wall: NOW, elapsed: Millis::ZERO };
    let mut watch = ProblemWatch::new("r0", Millis::from_secs(60), memory, now);
    let cycle = new_cycle(0);
    let problems = watch.assess(Vec::new(), cycle.state(), now);
    let open = watch.incidents(&problems, Some(cycle.state()), now).open;
    (json!(watch.memory()), open)
}

/// Gives each kind of destination a request that fails, and then two that arrive.
fn deliver(state: DeliveryState, open: &[Incident], now: UnixMillis) -> DeliveryState {
    let channels =
        [("chat", Channel::Chat), ("pager", Channel::Pager), ("alertmanager", Channel::Alertmanager)];
    let destinations = channels.map(|(name, channel)| Destination {
        name: name.to_owned(),
        channel,
        fingerprint: String::new(),
    });
    let sender = Sender { id: "fuzz".to_owned(), name: "fuzz".to_owned() };
    let mut dispatcher = Dispatcher::new(destinations.to_vec(), Vec::new(), state, now);
    dispatcher.update(open, |_| Ending::Recovered, now);
    for destination in &destinations {
        for outcome in [Outcome::Failed("timed out".to_owned()), Outcome::Delivered, Outcome::Delivered] {
            let Some(request) = dispatcher.next(destination, now) else { break };
            drop(Text::new(&request, &sender, false, now));
            dispatcher.finish(destination, request, outcome, now);
        }
    }
    dispatcher.state().clone()
}

/// Returns the file of a replica that keeps restarting, and the same with the largest times.
pub(crate) fn seeds() -> Vec<Seed> {
    let started = NOW.minus(Millis::from_secs(600));
    let (sender, open) = resume_replica(json!({"starts": vec![started; 5], "steady_sources": ["engine"]}));
    let silence = json!({"name": "etl*", "until": NOW.plus(Millis::from_secs(60)), "reason": "repair"});
    let silenced = serde_json::from_value(json!({"silences": [silence]})).expect("the state is valid");
    let file = json!({"version": 1, "sender": sender, "delivery": deliver(silenced, &open, NOW)}).to_string();
    let latest =
        |file: String, time: UnixMillis| file.replace(&json!(time).to_string(), &u64::MAX.to_string());
    vec![
        seed("pages", "replica-latest", [started, NOW].into_iter().fold(file.clone(), latest)),
        seed("pages", "replica", file),
    ]
}
