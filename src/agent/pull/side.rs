//! Fetches rosters and sends state reports.

use std::collections::{BTreeMap, BTreeSet};

use axum::{body::Bytes, http::StatusCode};
use tokio::task::JoinSet;

use super::{ANSWER_TIMEOUT, Asked, Replicas, next, reachable};
use crate::fault::Fault;
use quorate_api::StateNews;
use quorate_documents::roster::{MAX_ROSTER_BYTES, Roster};
use quorate_runtime::http::client::{Bounds, end_attempt};
use quorate_types::{Digest, Envelope, MAX_ENVELOPE_BYTES, Shard, TargetId};

/// The result of asking for a roster.
#[derive(Debug)]
pub(crate) enum FetchedRoster {
    /// It has the head's digest, or f + 1 replicas serve it.
    Confirmed(Roster),
    /// At least f + 1 replicas are of a release without rosters.
    Unsupported,
    /// Too few replicas agree.
    Unconfirmed,
}

impl Replicas {
    /// AGENT-11: asks for a shard's roster. `digest` is the one in its head, if that has one.
    pub(crate) async fn roster(&self, shard: Shard, digest: Option<Digest>) -> FetchedRoster {
        let bounds = Bounds { timeout: 5 * ANSWER_TIMEOUT, body_bytes: MAX_ROSTER_BYTES };
        let mut asked = self.ask(&self.side, &format!("/v1/rosters/{shard}"), bounds);
        let (mut served, mut unsupported) = (BTreeMap::<Digest, usize>::new(), 0);
        while let Some((_, answer)) = next(&mut asked).await {
            let Ok(answer) = answer else { continue };
            // An earlier release refuses an agent's token for every route that it does not know.
            unsupported +=
                usize::from(matches!(answer.status, StatusCode::NOT_FOUND | StatusCode::FORBIDDEN));
            let own = Digest::of(&answer.body);
            let replicas = served.entry(own).or_default();
            *replicas += 1;
            if digest.map_or(*replicas >= self.needed(), |digest| digest == own)
                && let Ok(roster) = serde_json::from_slice(&answer.body)
            {
                asked.detach_all();
                return FetchedRoster::Confirmed(roster);
            }
        }
        if digest.is_none() && unsupported >= self.needed() {
            FetchedRoster::Unsupported
        } else {
            FetchedRoster::Unconfirmed
        }
    }

    /// Sends a state report to all replicas. Returns what f + 1 of them call news, or `None` if fewer took it.
    ///
    /// The lists stay apart: a replica orders only a report of nothing but news, so one false name in a union would block it.
    pub(crate) async fn send_state_report(&self, report: &Envelope) -> Option<Vec<BTreeSet<TargetId>>> {
        let (mut asked, body) = (JoinSet::<Asked>::new(), Bytes::from(report.to_json()));
        for (address, attempt) in reachable(&self.side) {
            let (client, body) = (self.client.clone(), body.clone());
            asked.spawn(async move {
                let bounds = Bounds { timeout: ANSWER_TIMEOUT, body_bytes: MAX_ENVELOPE_BYTES };
                let answer = client
                    .post(&format!("{address}/v1/state-reports"), "application/json", body, bounds)
                    .await;
                end_attempt(attempt, &answer);
                (address, answer.map_err(|error| Fault::of_http(&error)))
            });
        }
        let mut news = Vec::new();
        while news.len() < self.needed() {
            let (_, answer) = next(&mut asked).await?;
            let answer = answer.ok().filter(|answer| answer.status.is_success());
            if let Some(answer) =
                answer.and_then(|answer| serde_json::from_slice::<StateNews>(&answer.body).ok())
            {
                news.push(BTreeSet::from_iter(answer.news));
            }
        }
        // Every replica needs the report to see that the agent is alive.
        asked.detach_all();
        Some(news)
    }
}
