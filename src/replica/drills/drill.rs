//! The local state of a drill (a fault injection exercise): whether this replica is injecting a fault, and
//! what it has measured.
//!
//! The fold normally ends a drill, but it cannot if the drill and a real failure together leave too few
//! replicas for a quorum.
//!
//! Invariant: a replica injects a fault only for the requested duration, measured by its own clock, and only
//! while it receives frames from all replicas outside the drill and the log advances. Once stopped, injection
//! never restarts.

use axum::{
    Json, Router,
    extract::Request,
    http::{StatusCode, header},
    middleware::{Next, from_fn},
    response::IntoResponse as _,
};
use std::{collections::BTreeMap, time::Duration};
use tokio::sync::watch;

use crate::drills::pace::{DRILL_BASELINE_PERIOD, PerformanceHistory};
use quorate_api::status::{DrillMeasurements, DrillReport};
use quorate_consensus_io::{task::InjectedFaults, transport::LinksStatus};
use quorate_knowledge::conduct::{DrillFault, DrillRecord};
use quorate_types::{CommitteeSize, Millis, ReplicaIndex, UnixMillis};

/// The margin added to the timeout for detecting a failed peer during a drill. A peer sends a report in every
/// window, so it counts as failed if nothing arrives from it for two windows plus this margin.
const SILENCE_MARGIN: Millis = Millis::from_secs(3);

/// The local state of a drill whose start this replica observed.
#[derive(Debug)]
pub(crate) struct LocalDrill {
    me: ReplicaIndex,
    record: DrillRecord,
    started_at: UnixMillis,
    /// For each peer outside the drill, the number of frames received and the time of the last one, relative
    /// to the start of the drill.
    peer_activity: BTreeMap<ReplicaIndex, (u64, Millis)>,
    /// The latest agreed time.
    agreed_time: Option<UnixMillis>,
    /// When the agreed time last changed, relative to the start of the drill.
    agreed_time_changed_at: Millis,
    report: DrillReport,
}

/// The facts that show whether the rest of the cluster still works during a drill.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterProgress<'a> {
    pub(crate) links: &'a LinksStatus,
    pub(crate) agreed_time: Option<UnixMillis>,
    /// The length of a window, which sets the timeouts.
    pub(crate) window: Millis,
}

impl LocalDrill {
    /// Starts tracking a drill that the log has just begun. The measurements from just before it are its
    /// baseline.
    pub(crate) fn start(
        me: ReplicaIndex,
        record: DrillRecord,
        pace: &PerformanceHistory,
        now: UnixMillis,
    ) -> Self {
        let before = pace.summarize(now.minus(DRILL_BASELINE_PERIOD)..now);
        let during = DrillMeasurements::default();
        let report = DrillReport { request: record.request, is_over: false, ended_for: None, before, during };
        Self {
            me,
            record,
            started_at: now,
            peer_activity: BTreeMap::new(),
            agreed_time: None,
            agreed_time_changed_at: Millis::ZERO,
            report,
        }
    }

    /// Updates the drill's measurements, and marks it as over if its time is up, the log no longer has it, or
    /// the rest of the cluster is failing. `elapsed` is the monotonic time since its start. `logged_drill` is
    /// the drill that is running according to the log.
    pub(crate) fn update(
        &mut self,
        elapsed: Millis,
        logged_drill: Option<&DrillRecord>,
        cluster: ClusterProgress<'_>,
        pace: &PerformanceHistory,
    ) {
        if self.report.is_over {
            return;
        }
        // A replica that injects the fault stops if the rest of the cluster fails too. There may then be no
        // quorum left to end the drill.
        if self.record.drill.replicas.contains(&self.me) {
            self.abort_if_peer_fails(elapsed, cluster);
            self.abort_if_consensus_stalls(elapsed, cluster);
        }

        let DrillRecord { request, drill, .. } = &self.record;
        let is_still_logged = logged_drill.is_some_and(|logged_drill| logged_drill.request == *request);
        self.report.is_over =
            !is_still_logged || elapsed >= drill.lasts_ms || self.report.ended_for.is_some();
        self.report.during =
            pace.summarize(self.started_at..self.started_at.plus(elapsed.min(drill.lasts_ms)));
    }

    /// Records a reason to end the drill if a peer outside the drill is disconnected or silent. `elapsed` is
    /// the time since the drill started.
    fn abort_if_peer_fails(&mut self, elapsed: Millis, cluster: ClusterProgress<'_>) {
        // A peer sends a report in every window, so two windows without a frame mean that it has failed.
        let silence_timeout = cluster.window.times(2).plus(SILENCE_MARGIN);
        let drilled = &self.record.drill.replicas;
        for link in cluster.links.peers.iter().filter(|link| !drilled.contains(&link.peer)) {
            let (frame_count, last_frame_at) =
                self.peer_activity.entry(link.peer).or_insert((link.received_frames, elapsed));
            if *frame_count != link.received_frames {
                *frame_count = link.received_frames;
                *last_frame_at = elapsed;
            }
            let is_silent = elapsed > last_frame_at.plus(silence_timeout);
            let is_disconnected = link.sending_since.is_none() || link.receiving_since.is_none();
            if is_silent || is_disconnected {
                self.report.ended_for = Some(format!("the replica lost contact with {}", link.peer));
            }
        }
    }

    /// Records a reason to end the drill if the agreed time has not advanced for three windows. It advances
    /// with every window while consensus works. `elapsed` is the time since the drill started.
    fn abort_if_consensus_stalls(&mut self, elapsed: Millis, cluster: ClusterProgress<'_>) {
        if cluster.agreed_time != self.agreed_time {
            self.agreed_time = cluster.agreed_time;
            self.agreed_time_changed_at = elapsed;
        }
        let stall_timeout = cluster.window.times(3).plus(SILENCE_MARGIN);
        if elapsed > self.agreed_time_changed_at.plus(stall_timeout) {
            self.report
                .ended_for
                .get_or_insert_with(|| "the cluster stopped closing telemetry windows".to_owned());
        }
    }

    pub(crate) fn active_fault(&self) -> Option<&DrillFault> {
        let drill = &self.record.drill;
        (!self.report.is_over && drill.replicas.contains(&self.me)).then_some(&drill.trouble)
    }

    /// Returns the faults that consensus must inject now. Database and relay outages are injected elsewhere.
    pub(crate) fn consensus_faults(&self, size: CommitteeSize) -> InjectedFaults {
        let none = InjectedFaults::default();
        let to_duration = |delay: &Millis| Duration::from_millis(delay.as_millis());
        match self.active_fault() {
            Some(DrillFault::StopLeader {}) => InjectedFaults { withholds_proposals: true, ..none },
            Some(DrillFault::DelayLinks { by_ms }) => {
                InjectedFaults { link_delay: to_duration(by_ms), ..none }
            }
            Some(DrillFault::CutLinks { peers }) => {
                // An empty list means all peers.
                let is_cut = |peer: &ReplicaIndex| peers.is_empty() || peers.contains(peer);
                // Incoming frames are dropped too, but only if a link to a replica outside the drill remains.
                // Otherwise the end of the drill would never arrive.
                let drops_incoming_frames =
                    size.indices().any(|peer| !is_cut(&peer) && !self.record.drill.replicas.contains(&peer));
                InjectedFaults {
                    cut: size.indices().filter(|peer| *peer != self.me && is_cut(peer)).collect(),
                    is_deaf: drops_incoming_frames,
                    ..none
                }
            }
            Some(DrillFault::SlowDisk { by_ms }) => InjectedFaults { sync_delay: to_duration(by_ms), ..none },
            Some(DrillFault::StopPostgres {} | DrillFault::StopRelay {}) | None => none,
        }
    }

    pub(crate) const fn report(&self) -> &DrillReport {
        &self.report
    }
}

/// Wraps the ingest endpoint so that it returns 503 during a drill that simulates a relay outage. A relay
/// keeps rejected requests and resends them later.
pub(crate) fn reject_during_drill(
    endpoint: Router,
    injected_fault: watch::Receiver<Option<DrillFault>>,
) -> Router {
    endpoint.route_layer(from_fn(move |request: Request, next: Next| {
        let simulates_relay_outage = matches!(*injected_fault.borrow(), Some(DrillFault::StopRelay {}));
        async move {
            if !simulates_relay_outage {
                return next.run(request).await;
            }
            let why =
                Json(serde_json::json!({"error": "a drill has stopped this replica's telemetry; try again"}));
            (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], why).into_response()
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::{ClusterProgress, LocalDrill};
    use crate::drills::pace::PerformanceHistory;
    use quorate_consensus_io::transport::{LinkStatus, LinksStatus};
    use quorate_knowledge::conduct::{Drill, DrillFault, DrillRecord};
    use quorate_types::{Digest, Millis, ReplicaIndex, UnixMillis};

    /// Returns the number of seconds for which replica `me` injects a fault during a one-minute drill of r0.
    fn seconds_of_fault_injection(
        me: u16,
        (ordered_for, moves_for): (u64, u64),
        r2: impl Fn(u64) -> (bool, u64),
    ) -> usize {
        let drill = Drill {
            replicas: [ReplicaIndex::new(0)].into(),
            trouble: DrillFault::StopLeader {},
            lasts_ms: Millis::from_secs(60),
        };
        let record = DrillRecord { request: Digest::ZERO, drill, began_ms: UnixMillis::ZERO, end: None };
        let pace = PerformanceHistory::default();
        let mut local = LocalDrill::start(ReplicaIndex::new(me), record.clone(), &pace, UnixMillis::ZERO);
        let troubled = (0..120).filter(|second| {
            let (is_up, received_frames) = r2(*second);
            let since = is_up.then_some(UnixMillis::ZERO);
            let link = LinkStatus {
                sending_since: since,
                receiving_since: since,
                received_frames,
                ..LinkStatus::new(ReplicaIndex::new(2), "r:1")
            };
            let links = LinksStatus { peers: vec![link], ..LinksStatus::default() };
            let ordered = (*second < ordered_for).then_some(&record);
            local.update(
                Millis::from_secs(*second),
                ordered,
                ClusterProgress {
                    links: &links,
                    agreed_time: Some(UnixMillis::new(moves_for.min(*second))),
                    window: Millis::from_secs(10),
                },
                &pace,
            );
            local.active_fault().is_some()
        });
        troubled.count()
    }

    #[test]
    fn fault_injection_stops_permanently_on_timeout_cancellation_or_a_real_failure() {
        let well = |second| (true, second);
        assert_eq!(seconds_of_fault_injection(0, (u64::MAX, 5), well), 39, "commits have stopped");
        assert_eq!(
            seconds_of_fault_injection(0, (u64::MAX, u64::MAX), well),
            60,
            "the drill times out even if the log never ends it"
        );
        assert_eq!(
            seconds_of_fault_injection(1, (u64::MAX, u64::MAX), well),
            0,
            "a replica outside the drill only measures"
        );
        assert_eq!(seconds_of_fault_injection(0, (20, u64::MAX), well), 20);
        assert_eq!(
            seconds_of_fault_injection(0, (u64::MAX, u64::MAX), |second| (second != 7, second)),
            7,
            "a link was down"
        );
        assert_eq!(
            seconds_of_fault_injection(0, (u64::MAX, u64::MAX), |second| (true, second.min(5))),
            29,
            "a peer hangs"
        );
    }
}
