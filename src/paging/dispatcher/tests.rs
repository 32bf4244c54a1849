//! Tests delivery on virtual time, against models of the destinations.

use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Audience, Channel, DeliveryState, Destination, Dispatcher, Ending, Event, Incident, Labels, Message,
    Notification, Outcome, Page, Route, Silence, Urgency,
};
use quorate_types::{Millis, UnixMillis};

const CHAT: usize = 0;
const PAGER: usize = 1;
const ALERTMANAGER: usize = 2;

struct World {
    destinations: Vec<Destination>,
    routes: Vec<Route>,
    dispatcher: Dispatcher,
    incidents: BTreeMap<String, Incident>,
    now: UnixMillis,
    outcomes: [Outcome; 3],
    /// The requests that each destination has processed.
    received: [Vec<Notification>; 3],
}

fn failed() -> Outcome {
    Outcome::Failed("timed out".to_owned())
}

impl World {
    fn new(routes: Vec<Route>) -> Self {
        let kinds = [("chat", Channel::Chat), ("pager", Channel::Pager), ("am", Channel::Alertmanager)];
        let destinations = Vec::from(kinds.map(|(name, channel)| Destination {
            name: name.to_owned(),
            channel,
            fingerprint: "first".to_owned(),
        }));
        let now = UnixMillis::new(1_800_000_000_000);
        let dispatcher = Dispatcher::new(destinations.clone(), routes.clone(), DeliveryState::default(), now);
        let outcomes = [const { Outcome::Delivered }; 3];
        Self {
            destinations,
            routes,
            dispatcher,
            incidents: [].into(),
            now,
            outcomes,
            received: <_>::default(),
        }
    }

    fn open(&mut self, name: &str) -> &mut Incident {
        self.incidents.entry(name.to_owned()).or_insert(Incident {
            key: name.to_owned(),
            urgency: Urgency::Page,
            audience: Audience::Routed,
            subjects: vec![Labels::named(name)],
            message: Message { title: name.to_owned(), since: self.now, ..Message::default() },
            is_confirmed: true,
        })
    }

    fn restart(&mut self) {
        let state = serde_json::from_str(&serde_json::to_string(self.dispatcher.state()).unwrap()).unwrap();
        self.dispatcher = Dispatcher::new(self.destinations.clone(), self.routes.clone(), state, self.now);
    }

    fn tick(&mut self) {
        self.now = self.now.plus(Millis::from_secs(1));
        self.dispatcher.update(self.incidents.values(), |_| Ending::Recovered, self.now);
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.tick();
            for (index, destination) in self.destinations.iter().enumerate() {
                let Some(request) = self.dispatcher.next(destination, self.now) else { continue };
                if self.outcomes[index] == Outcome::Delivered {
                    self.received[index].push(request.clone());
                }
                self.dispatcher.finish(destination, request, self.outcomes[index].clone(), self.now);
            }
        }
    }

    fn pages(&self, index: usize) -> impl Iterator<Item = &Page> {
        self.received[index].iter().filter_map(|request| {
            let Notification::Page(page) = request else { return None };
            Some(page)
        })
    }

    /// Returns the pages that a destination has open, each with the incidents that it lists.
    fn open_at(&self, index: usize) -> Vec<String> {
        let newest = BTreeMap::from_iter(self.pages(index).map(|page| (&page.key, page)));
        let list = |page: &Page| {
            let open = page.members.iter().filter(|(_, member)| member.ending.is_none());
            Vec::from_iter(open.map(|(key, _)| key.as_str())).join(" ")
        };
        newest.into_values().filter(|page| page.ended.is_none()).map(list).collect()
    }

    fn silence(&mut self, name: &str, seconds: u64) {
        let until = self.now.plus(Millis::from_secs(seconds));
        self.dispatcher
            .set_silence(Silence { name: name.to_owned(), until, reason: String::new() }, self.now);
    }
}

#[test]
fn a_page_and_its_end_are_each_sent_once_across_restarts() {
    let mut world = World::new(Vec::new());
    world.open("a");
    for step in 0..40 {
        if step == 20 {
            world.incidents.clear();
        }
        world.run(30);
        world.restart();
    }
    for index in [CHAT, PAGER] {
        assert_eq!(Vec::from_iter(world.pages(index).map(|page| page.ended.is_some())), [false, true]);
    }
    let ends = world.pages(ALERTMANAGER).filter(|page| page.ended.is_some()).count();
    assert_eq!((world.pages(ALERTMANAGER).count() - ends, ends), (10, 6));
    assert!(
        world.destinations.iter().all(|destination| world.dispatcher.page(&destination.name, "a").is_none())
    );
}

#[test]
fn further_pages_share_a_summary_that_ends_with_the_last_of_them() {
    let mut world = World::new(Vec::new());
    for name in ["a", "b", "c", "d", "e"] {
        world.open(name);
        world.run(70);
        world.restart();
    }
    assert_eq!(world.open_at(PAGER), ["a", "b", "c", "d e"]);
    world.incidents.remove("d");
    world.run(70);
    assert_eq!(world.open_at(PAGER), ["a", "b", "c", "e"]);
    world.incidents.remove("e");
    world.run(1);
    assert_eq!(world.open_at(PAGER), ["a", "b", "c"]);
}

#[test]
fn an_old_summary_does_not_hide_a_later_incident() {
    let mut world = World::new(Vec::new());
    for names in [["a", "b", "c", "d"], ["e", "f", "g", "h"]] {
        names.iter().for_each(|name| _ = world.open(name));
        world.run(910);
    }
    assert_eq!(world.open_at(PAGER), ["a", "b", "c", "e", "f", "g", "d", "h"]);
}

#[test]
fn the_end_of_an_outage_causes_no_flood() {
    let mut world = World::new(Vec::new());
    world.outcomes[PAGER] = failed();
    for name in ["a", "b", "c", "d", "e", "f"] {
        world.open(name);
        world.run(1_000);
    }
    assert!(world.dispatcher.failure("pager").is_some_and(|failure| failure.is_lasting));
    world.outcomes[PAGER] = Outcome::Delivered;
    world.run(10);
    assert_eq!(world.open_at(PAGER), ["a", "b", "c", "d e f"]);
    assert_eq!(world.dispatcher.failure("pager"), None);
}

#[test]
fn a_failure_does_not_last_while_the_sender_is_down() {
    let mut world = World::new(Vec::new());
    world.outcomes[PAGER] = failed();
    world.open("a");
    world.run(290);
    world.now = world.now.plus(Millis::from_secs(3_600));
    world.restart();
    world.tick();
    assert!(world.dispatcher.failure("pager").is_some_and(|failure| !failure.is_lasting));
}

#[test]
fn the_first_matching_route_decides_and_warnings_always_reach_a_chat() {
    let route = |to: &str| Route { to: vec![to.to_owned()], ..Route::default() };
    let mut world = World::new(vec![
        Route { name: Some("a*".to_owned()), tag: Some("gold".to_owned()), ..route("pager") },
        Route { owner: Some("data".to_owned()), ..route("am") },
    ]);
    world.open("a1").subjects[0].tags.push("gold".to_owned());
    world.open("a1").subjects[0].owners.push("data".to_owned());
    world.open("a2").subjects[0].owners.push("data".to_owned());
    world.open("b");
    world.open("w").subjects[0].owners.push("data".to_owned());
    world.open("w").urgency = Urgency::Warning;
    world.run(40);
    assert_eq!(
        [CHAT, PAGER, ALERTMANAGER].map(|index| world.open_at(index).join(" ")),
        ["b", "a1 b", "a2 b"]
    );
    assert!(
        matches!(world.received[CHAT].last(), Some(Notification::Warnings(list)) if list.contains_key("w"))
    );
    assert_eq!(world.received[ALERTMANAGER].len(), 2);
}

#[test]
fn a_silence_ends_a_page_and_what_is_still_wrong_pages_afterwards() {
    let mut world = World::new(Vec::new());
    world.open("etl");
    world.run(5);
    world.silence("et*", 100);
    world.open("test").audience = Audience::Test;
    world.silence("test", 100);
    world.restart();
    world.run(95);
    assert_eq!(world.open_at(PAGER), ["test"]);
    let ended = world.pages(CHAT).find(|page| page.ended.is_some()).unwrap();
    assert_eq!(ended.members["etl"].ending, Some(Ending::Silenced));
    world.run(10);
    assert_eq!(world.open_at(PAGER), ["etl", "test"]);
    assert_eq!(world.dispatcher.silences(), []);
}

#[test]
fn a_failing_destination_is_silenced_by_its_exact_name_and_not_by_a_pattern() {
    for (name, is_silenced) in [("ch*", false), ("chat", true), ("quorate", true), ("*", true)] {
        let mut world = World::new(Vec::new());
        world.open("quorate").audience = Audience::AllExcept("chat".to_owned());
        world.silence(name, 100);
        world.run(5);
        assert_eq!(world.open_at(PAGER).is_empty(), is_silenced, "{name}");
    }
}

#[test]
fn each_destination_gets_one_page_with_its_own_part_of_a_first_start() {
    let to_chat = Route { name: Some("sales*".to_owned()), to: vec!["chat".to_owned()], ..Route::default() };
    let mut world = World::new(vec![to_chat]);
    for name in ["a", "b", "c", "d", "sales", "late"] {
        world.open(name).audience = Audience::FirstStart("first".to_owned());
    }
    world.open("late").urgency = Urgency::Warning;
    world.silence("d", 1_000);
    world.run(400);
    assert_eq!(world.open_at(PAGER), ["a b c"]);
    assert_eq!(world.open_at(CHAT), ["a b c sales"]);
    assert!(
        matches!(&world.received[CHAT][..], [Notification::Page(page)] if page.warnings[0].title == "late")
    );

    world.restart();
    world.open("new");
    world.incidents.remove("a");
    world.run(400);
    assert_eq!(world.open_at(PAGER), ["b c", "new"]);
    assert_eq!(world.received[CHAT].len(), 3);
    world.run(300);
    assert_eq!(world.open_at(PAGER), ["d", "b c", "new"]);
    world.incidents.clear();
    world.run(5);
    assert_eq!(world.open_at(CHAT), [""; 0]);
}

#[test]
fn a_restored_page_is_neither_sent_nor_ended_until_it_is_confirmed() {
    let mut world = World::new(Vec::new());
    world.open("a");
    world.run(5);
    world.open("a").is_confirmed = false;
    world.open("b").is_confirmed = false;
    world.run(600);
    assert_eq!(world.received.each_ref().map(Vec::len), [1, 1, 1]);
    world.open("a").is_confirmed = true;
    world.run(5);
    assert_eq!(world.received.each_ref().map(Vec::len), [2, 2, 2]);
}

#[test]
fn a_new_address_gets_the_open_pages() {
    let mut world = World::new(Vec::new());
    world.open("a");
    world.run(5);
    "second".clone_into(&mut world.destinations[PAGER].fingerprint);
    world.restart();
    world.run(5);
    assert_eq!(world.received.each_ref().map(Vec::len), [1, 2, 1]);
}

#[test]
fn a_rejected_page_waits_and_keeps_its_destination_failing() {
    let mut world = World::new(Vec::new());
    world.outcomes[PAGER] = Outcome::Rejected("400".to_owned());
    world.open("a");
    world.run(1);
    world.outcomes[PAGER] = Outcome::Delivered;
    world.open("b");
    world.run(890);
    assert_eq!(world.open_at(PAGER), ["b"]);
    assert!(world.dispatcher.failure("pager").is_some());
    world.run(20);
    assert_eq!(world.open_at(PAGER), ["a", "b"]);
}

#[test]
fn warnings_are_batched_and_posted_once_while_they_last() {
    let mut world = World::new(Vec::new());
    for name in ["a", "b", "c", "d", "e", "f"] {
        world.open(name).urgency = Urgency::Warning;
        world.run(12);
    }
    world.incidents.remove("f");
    for _ in 0..25 {
        world.restart();
        world.run(3_600);
    }
    let batches = world.received[CHAT].iter().map(|request| {
        let Notification::Warnings(list) = request else { panic!("{request:?}") };
        String::from_iter(list.keys().cloned())
    });
    assert_eq!(Vec::from_iter(batches), ["abc", "de"]);
    assert_eq!(world.received[PAGER], []);
}

#[test]
fn events_outlast_an_outage_and_a_burst_drops_routine_ones_first() {
    let mut world = World::new(Vec::new());
    world.outcomes[CHAT] = failed();
    for number in 0..30 {
        world.dispatcher.push_event(&Event {
            subject: Labels::default(),
            is_routine: number > 0,
            time: world.now,
            title: "Applied",
            text: number.to_string(),
            command: String::new(),
        });
        world.run(1);
    }
    world.outcomes[CHAT] = Outcome::Delivered;
    world.run(5);
    let [Notification::Events { listed, unlisted: 10 }] = &world.received[CHAT][..] else {
        panic!("{:?}", world.received[CHAT]);
    };
    assert_eq!([&listed[0].text, &listed[1].text, &listed[19].text], ["0", "11", "29"]);
}

#[derive(Clone, Debug)]
enum Step {
    Toggle(u8),
    Run(u64),
    SetWorking(usize, bool),
    Silence(u8, u64),
    /// A request times out, and the destination processes it after the next step.
    LateRequest(usize),
    /// The destination processes a request, and the sender is killed before it sees the answer.
    Kill(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (0..8_u8).prop_map(Step::Toggle),
        3 => prop_oneof![1..5_u64, 1..400_u64].prop_map(Step::Run),
        2 => (0..3_usize, any::<bool>()).prop_map(|(index, works)| Step::SetWorking(index, works)),
        1 => (0..8_u8, 0..500_u64).prop_map(|(name, seconds)| Step::Silence(name, seconds)),
        2 => (PAGER..3).prop_map(Step::LateRequest),
        2 => (0..3_usize).prop_map(Step::Kill),
    ];
    prop::collection::vec(step, 1..60)
}

proptest! {
    #[test]
    fn every_destination_ends_with_exactly_the_open_pages(steps in steps()) {
        let mut world = World::new(Vec::new());
        let mut late = Vec::new();
        for step in steps {
            world.tick();
            match step {
                Step::Toggle(name) if world.incidents.remove(&name.to_string()).is_some() => {}
                Step::Toggle(name) => _ = world.open(&name.to_string()),
                Step::SetWorking(index, true) => world.outcomes[index] = Outcome::Delivered,
                Step::SetWorking(index, false) => world.outcomes[index] = failed(),
                Step::Silence(name, seconds) => world.silence(&name.to_string(), seconds),
                Step::Run(seconds) => {
                    world.run(seconds.min(30));
                    late.drain(..).for_each(|(index, request): (usize, _)| world.received[index].push(request));
                    world.run(seconds.saturating_sub(30));
                }
                Step::LateRequest(index) => {
                    if let Some(request) = world.dispatcher.next(&world.destinations[index], world.now) {
                        late.push((index, request.clone()));
                        world.dispatcher.finish(&world.destinations[index], request, failed(), world.now);
                    }
                }
                Step::Kill(index) => {
                    world.received[index].extend(world.dispatcher.next(&world.destinations[index], world.now));
                    world.restart();
                }
            }
        }
        late.into_iter().for_each(|(index, request)| world.received[index].push(request));
        world.outcomes = [const { Outcome::Delivered }; 3];
        world.run(700);
        let open = BTreeSet::from_iter(world.incidents.keys().map(String::as_str));
        let newest_in_chat = BTreeMap::from_iter(world.pages(CHAT).flat_map(|page| &page.members));
        prop_assert!(open.iter().all(|name| newest_in_chat[&(*name).to_owned()].ending.is_none()));
        for index in [CHAT, PAGER, ALERTMANAGER] {
            let pages = world.open_at(index);
            let listed = BTreeSet::from_iter(pages.iter().flat_map(|page| page.split(' ')));
            prop_assert_eq!(&listed, &open, "{}", index);
        }
    }
}
