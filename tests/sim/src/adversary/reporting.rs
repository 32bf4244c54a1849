//! A wrapper that makes an adversary submit reports. It copies the first report it receives for each window,
//! so the adversary does not appear to lag.
//!
//! Invariant: it signs at most one report per window.

use super::Adversary;
use crate::wire::{SimMessage, WirePayload};
use quorate_consensus::{Command, Config, Message};
use quorate_documents::observation::ReportHeader;
use quorate_knowledge::log::command::{ControlCommand, SharedBody};
use quorate_types::{ReplicaIndex, WindowIndex};

#[derive(Debug)]
struct ReportingAdversary {
    inner: Box<dyn Adversary>,
    config: Config,
    newest: Option<WindowIndex>,
}

/// Wraps an adversary so that it also submits reports.
#[must_use]
pub fn with_reports(inner: Box<dyn Adversary>, config: Config) -> Box<dyn Adversary> {
    Box::new(ReportingAdversary { inner, config, newest: None })
}

impl ReportingAdversary {
    fn copy_report(&mut self, received: &Command) -> Option<Command> {
        let ControlCommand::Report { report, summary } =
            ControlCommand::decode(received.head(), &SharedBody::new(received.body())).ok()?
        else {
            return None;
        };
        let window = Some(report.header.window).filter(|window| Some(*window) > self.newest)?;
        self.newest = Some(window);
        let Config { committee, me, key, .. } = &self.config;
        let report = ReportHeader { replica: *me, ..report.header }.sign(&committee.domain(0), key);
        let encoded = ControlCommand::Report { report, summary }.encode();
        Command::new(encoded.head, encoded.body).ok()
    }
}

impl Adversary for ReportingAdversary {
    fn receive(&mut self, now_ms: u64, letter: SimMessage) {
        if let WirePayload::Consensus(Message::Commands(commands)) = &letter.words {
            for command in commands {
                self.copy_report(command).inspect(|copy| self.inner.submit(now_ms, copy));
            }
        }
        self.inner.receive(now_ms, letter);
    }

    fn submit(&mut self, now_ms: u64, command: &Command) {
        self.inner.submit(now_ms, command);
    }

    fn connected(&mut self, now_ms: u64, peer: ReplicaIndex) {
        self.inner.connected(now_ms, peer);
    }

    fn timer(&mut self, now_ms: u64) {
        self.inner.timer(now_ms);
    }

    fn next_wake_ms(&self) -> Option<u64> {
        self.inner.next_wake_ms()
    }

    fn take_outgoing_messages(&mut self) -> Vec<SimMessage> {
        self.inner.take_outgoing_messages()
    }
}
