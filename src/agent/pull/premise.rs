//! Asks the replicas what a plan assumes, and whether that still holds.
//!
//! Invariant: only f + 1 equal responses count. A replica that lacks the route, or does not respond, does not object.

use std::time::Duration;

use axum::http::StatusCode;

use super::AgentReplicaClient;
use quorate_api::{
    premise::{Premise, ServedPremise},
    routes,
};
use quorate_client::most_frequent;
use quorate_engines::percent_encode_value;
use quorate_runtime::http::client::ResponseLimits;
use quorate_types::{Digest, MAX_ENVELOPE_BYTES, TargetId};

/// Without a response, the write goes unchecked, so the timeout must outlast a stall of a replica's disk. A replica
/// that hangs delays the write only if the others' responses do not decide.
const LIMITS: ResponseLimits =
    ResponseLimits { timeout: Duration::from_secs(10), body_bytes: MAX_ENVELOPE_BYTES };

impl AgentReplicaClient {
    /// Asks the replicas what the plan assumes (its premise), and whether its symptom is over. Each part of
    /// the result needs f + 1 equal responses, and is empty or false otherwise.
    pub(crate) async fn fetch_premise(&self, target: &TargetId, plan: Digest) -> ServedPremise {
        let path =
            format!("{}?target={}&plan={plan}", routes::PREMISE, percent_encode_value(target.as_str()));
        let peers = &self.endpoints().background;
        let mut responses = self.ask(peers, &path, None, LIMITS);
        let needed = self.required_responses();
        let mut tally = Tally { needed, outstanding: peers.len(), premises: Vec::new(), gone: 0 };
        while !tally.is_decided()
            && let Some((_, answer)) = responses.next().await
        {
            let body = answer.as_ref().ok().filter(|answer| answer.status == StatusCode::OK);
            tally.record(body.and_then(|answer| serde_json::from_slice(&answer.body).ok()));
        }
        // Let the remaining requests finish in the background.
        responses.detach();
        tally.result()
    }
}

/// The replicas' responses so far to a request for a plan's premise.
struct Tally {
    /// The number of replicas that must agree, so that at least one of them is correct.
    needed: usize,
    /// The number of replicas whose request has neither been answered nor failed.
    outstanding: usize,
    premises: Vec<Premise>,
    /// The number of replicas that report that the premise no longer holds.
    gone: usize,
}

impl Tally {
    fn record(&mut self, response: Option<ServedPremise>) {
        self.outstanding = self.outstanding.saturating_sub(1);
        if let Some(ServedPremise { premise, has_gone }) = response {
            self.premises.push(premise);
            self.gone += usize::from(has_gone);
        }
    }

    /// Returns whether the outstanding responses can no longer change the result.
    fn is_decided(&self) -> bool {
        let is_settled = |count: usize| count >= self.needed || count + self.outstanding < self.needed;
        let agreeing = most_frequent(&self.premises, Clone::clone).map_or(0, |(_, count)| count);
        is_settled(self.gone) && is_settled(agreeing)
    }

    fn result(&self) -> ServedPremise {
        let agreed = most_frequent(&self.premises, Clone::clone).filter(|(_, count)| *count >= self.needed);
        ServedPremise {
            premise: agreed.map_or_default(|(premise, _)| premise.clone()),
            has_gone: self.gone >= self.needed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Premise, ServedPremise, Tally};

    /// Each letter is a response of one of four replicas: gone, holds, a lie about the premise, or none.
    fn tally(responses: &str) -> (usize, bool, bool) {
        let mut tally = Tally { needed: 2, outstanding: 4, premises: Vec::new(), gone: 0 };
        let mut awaited = 0;
        for letter in responses.chars() {
            if tally.is_decided() {
                break;
            }
            let premise = Premise { resumes_own_pause: letter != 'l', ..Premise::default() };
            tally.record(
                (letter != '-').then_some(ServedPremise { premise, has_gone: "gl".contains(letter) }),
            );
            awaited += 1;
        }
        let result = tally.result();
        (awaited, result.has_gone, result.premise.resumes_own_pause)
    }

    #[test]
    fn one_replica_can_neither_drop_a_plan_nor_save_it_nor_delay_it() {
        let rows = [
            ("gghh", (2, true, true)),
            ("hhgg", (4, true, true)),
            ("hhh-", (3, false, true)),
            ("lhhh", (4, false, true)),
            ("g---", (4, false, false)),
            ("---g", (3, false, false)),
            ("--gg", (4, true, true)),
        ];
        for (responses, expected) in rows {
            assert_eq!(tally(responses), expected, "{responses}");
        }
    }
}
