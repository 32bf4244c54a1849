//! The virtual clock of a scenario, in windows.

use quorate_types::{Millis, UnixMillis};

/// When the replica starts. It is the start of a window.
pub(super) const START_TIME: UnixMillis = UnixMillis::new(1_800_000_000_000);
/// The default window length, and the export interval that docs/engines.md recommends.
pub(super) const WINDOW: Millis = Millis::from_secs(10);
const WINDOWS_PER_MINUTE: u32 = 6;
/// The time within a window at which the engines export. It is after the previous window's grace period has
/// ended, so the monitor's clock never goes backwards.
const EXPORT_OFFSET: Millis = Millis::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScenarioPhase {
    Healthy,
    Incident,
    Recovery,
}

/// One window of a test scenario. It alone determines what a scripted engine exports in that window.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScenarioWindow {
    pub(super) window: u32,
    /// The first window of the incident.
    pub(super) incident_start: u32,
    /// The first window of the recovery.
    pub(super) incident_end: u32,
}

impl ScenarioWindow {
    /// Returns all windows of a scenario whose three phases last these numbers of minutes.
    pub(super) fn all_windows(minutes: [u32; 3]) -> impl Iterator<Item = Self> {
        let [healthy, incident, recovery] = minutes.map(|length| length * WINDOWS_PER_MINUTE);
        let incident_end = healthy + incident;
        (0..incident_end + recovery).map(move |window| Self { window, incident_start: healthy, incident_end })
    }

    pub(super) fn phase(self) -> ScenarioPhase {
        if self.window < self.incident_start {
            ScenarioPhase::Healthy
        } else if self.window < self.incident_end {
            ScenarioPhase::Incident
        } else {
            ScenarioPhase::Recovery
        }
    }

    /// Returns the time of this window's export.
    pub(super) fn time(self) -> UnixMillis {
        START_TIME.plus(WINDOW.times(u64::from(self.window))).plus(EXPORT_OFFSET)
    }

    pub(super) fn incident_start_time(self) -> UnixMillis {
        START_TIME.plus(WINDOW.times(u64::from(self.incident_start)))
    }

    /// Returns `incident` if this window is part of the incident, and `normal` otherwise.
    pub(super) fn value_for_phase<T>(self, normal: T, incident: T) -> T {
        if self.phase() == ScenarioPhase::Incident { incident } else { normal }
    }

    /// Returns a running total, including this window, given the increase per window outside the incident and
    /// during it.
    pub(super) fn running_total(self, normal: u32, incident: u32) -> u32 {
        let elapsed = self.window + 1;
        let in_incident = elapsed.clamp(self.incident_start, self.incident_end) - self.incident_start;
        (elapsed - in_incident) * normal + in_incident * incident
    }
}
