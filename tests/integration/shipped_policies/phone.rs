//! A scenario's replica with one chat, which shows what a person on call would read.

use opentelemetry_proto::tonic::metrics::v1::Metric;

use super::{
    bodies::EngineRequest,
    replica::ScenarioReplica,
    timeline::{START_TIME, ScenarioWindow, WINDOW},
};
use quorate_explain::problems::{Fault, Incidents, Problem};
use quorate_pager::{PageLinks, Sender, Text};
use quorate_paging::{
    Channel, DeliveryState, Destination, Dispatcher, Ending, Incident, Notification, Outcome,
};
use quorate_types::{UnixMillis, WindowIndex};

pub(super) struct Phone {
    pub(super) replica: ScenarioReplica,
    pub(super) dispatcher: Dispatcher,
    /// The sender of the next exports.
    pub(super) source: &'static str,
    /// What the replica's components show, and what delivery raises by itself.
    pub(super) faults: Vec<Fault>,
    pub(super) own_incidents: Vec<Incident>,
    pub(super) problems: Vec<Problem>,
    /// The number of windows so far.
    pub(super) window: u32,
    /// Each message, with the window after which it was sent.
    pub(super) messages: Vec<(u32, Notification, String)>,
}

pub(super) fn sender() -> Sender {
    Sender { id: String::new(), name: "server r0 on ops-1, in cluster c2d4fef9".to_owned() }
}

fn chat() -> Destination {
    Destination { name: "chat".to_owned(), channel: Channel::Chat, fingerprint: String::new() }
}

impl Phone {
    pub(super) fn new(policy: &str) -> Self {
        Self {
            replica: ScenarioReplica::new("policy.toml", policy, START_TIME),
            dispatcher: Dispatcher::new(vec![chat()], Vec::new(), DeliveryState::default(), START_TIME),
            source: "engine",
            faults: Vec::new(),
            own_incidents: Vec::new(),
            problems: Vec::new(),
            window: 0,
            messages: Vec::new(),
        }
    }

    pub(super) const fn at(&self) -> ScenarioWindow {
        ScenarioWindow { window: self.window, incident_start: 0, incident_end: 0 }
    }

    /// Sends an export in each of the next windows, unless it is empty.
    pub(super) fn run(&mut self, windows: u32, export: impl Fn(ScenarioWindow) -> Vec<Metric>) -> &mut Self {
        for _ in 0..windows {
            let at = self.at();
            let metrics = export(at);
            if !metrics.is_empty() {
                let resource = [("service.name", self.source), ("service.instance.id", "one")];
                assert_eq!(
                    self.replica.receive(&EngineRequest::otlp(&resource, "test", metrics), at.time()),
                    None
                );
            }
            self.replica.close_window(WindowIndex::from_time(at.time(), WINDOW));
            self.deliver();
            self.window += 1;
        }
        self
    }

    pub(super) fn restart(&mut self) -> &mut Self {
        let now = self.at().time();
        self.replica.restart(now);
        let first = self.replica.first_incidents(now);
        self.send(first, now);
        self
    }

    fn deliver(&mut self) {
        let now = self.at().time().plus(WINDOW);
        self.problems = self.replica.problems_with(self.faults.clone(), now);
        let incidents = self.replica.incidents(&self.problems, now);
        self.send(incidents, now);
    }

    fn send(&mut self, Incidents { mut open, endings }: Incidents, now: UnixMillis) {
        let links = [
            ("airflow/dag/*", "https://airflow.example/dags/{name}"),
            ("airflow*", "https://airflow.example"),
            ("prefect*", "https://prefect.example"),
        ];
        let links =
            PageLinks::try_from(Vec::from(links.map(|(name, url)| (name.to_owned(), url.to_owned()))));
        let links = links.expect("the links are valid");
        open.iter_mut().for_each(|incident| incident.message.link = links.find(&incident.subjects));
        let ending = |key: &str| endings.get(key).copied().unwrap_or(Ending::Removed);
        self.dispatcher.update(open.iter().chain(&self.own_incidents), ending, now);
        while let Some(notification) = self.dispatcher.next(&chat(), now) {
            let text = Text::new(&notification, &sender(), false, now).to_string();
            self.messages.push((self.window, notification.clone(), text));
            self.dispatcher.finish(&chat(), notification, Outcome::Delivered, now);
        }
    }

    /// Returns the window and the first line of each message about a page.
    pub(super) fn pages(&self) -> Vec<(u32, &str)> {
        let pages =
            self.messages.iter().filter(|(_, notification, _)| matches!(notification, Notification::Page(_)));
        pages.map(|(window, _, text)| (*window, text.lines().next().unwrap_or_default())).collect()
    }
}
