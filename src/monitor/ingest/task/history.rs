//! Connects the monitor's task to the telemetry log: a replay before the first request, and a record of each input.
//!
//! Invariant: the log has the requests and the closed windows in the order in which the monitor processed them.

use axum::body::Bytes;

use super::{handle::MonitorHandle, queue::Start, warnings::LOG_TARGET, worker::MonitorTask};
use crate::telemetry_log::{Event, Replay, TelemetryLog};
use quorate_monitor::WindowResult;
use quorate_types::UnixMillis;

impl MonitorHandle {
    /// Lets a monitor with a log replay it, and then process requests. Call it once the policies in force are set.
    /// `reported_until` is the end of the newest window that the replica has reported. Later calls have no effect.
    #[doc(hidden)]
    pub fn replay_log(&self, reported_until: Option<UnixMillis>) {
        self.start.send_replace(Some(Start { reported_until }));
    }
}

impl MonitorTask {
    /// Waits for [`MonitorHandle::replay_log`], restores the monitor from the log if it is usable, and then
    /// processes requests.
    pub(super) fn run_after_replay(
        mut self,
        log: TelemetryLog,
        handle: &MonitorHandle,
    ) -> impl Future<Output = ()> + use<> {
        let started_at = (self.clock)();
        let mut start = handle.start.subscribe();
        let hints = handle.type_hints.subscribe();
        let types = handle.metric_types.clone();
        async move {
            let signal = start.wait_for(Option::is_some).await.map(|start| *start);
            let Ok(Some(Start { reported_until })) = signal else {
                return; // All handles were dropped.
            };
            self.apply_policy_updates();
            let empty_monitor = self.monitor.to_empty(self.monitor.window_length(), started_at);
            let hints = hints.borrow().clone();
            if let Some(replayed) =
                log.replay(Replay { empty_monitor, started_at, reported_until, types, hints }).await
            {
                self.monitor = replayed.monitor;
                // The monitor's lookback is the setting `longest_hold`.
                let downtime = reported_until.map(|until| started_at.since(until));
                if downtime.is_some_and(|downtime| downtime > *self.lookback.borrow()) {
                    tracing::warn!(
                        target: LOG_TARGET,
                        "this replica was down for longer than `longest_hold`; it may not count the first \
                         value of a counter that appeared meanwhile, so check the engines for failures in that time"
                    );
                }
                // These sources have partitions of their own, so their dropped requests are tracked
                // separately.
                for source in replayed.tenants {
                    self.dropped.track_separately(source);
                }
            }
            self.telemetry_log = Some(log);
            self.log_event(Event::Started, Bytes::new(), started_at);
            self.run().await;
        }
    }

    pub(super) fn log_event(&self, event: Event, body: Bytes, at: UnixMillis) {
        if let Some(log) = &self.telemetry_log {
            log.append(event, body, at, self.monitor.window_length(), *self.lookback.borrow());
        }
    }

    pub(super) fn log_closed_window(&self, WindowResult { window, unseen, .. }: &WindowResult) {
        let event = Event::Closed {
            until: window.end_time(self.monitor.window_length()),
            lossy_sources: unseen.sources.union(&unseen.unheard).cloned().collect(),
            is_any_lossy: unseen.anything || unseen.others || unseen.unheard_others,
        };
        self.log_event(event, Bytes::new(), (self.clock)());
    }
}
