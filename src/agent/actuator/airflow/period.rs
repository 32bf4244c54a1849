//! The period that a retry plan covers, and the formatting of its start for Airflow's filters.

use quorate_types::{UnixMillis, Utc};

/// The period in which tasks failed, from `after` (exclusive) to `until` (inclusive).
#[derive(Clone, Copy, Debug)]
pub(super) struct TaskFailurePeriod {
    pub(super) after: UnixMillis,
    pub(super) until: UnixMillis,
}

/// Formats the timestamp one microsecond after `moment`. Airflow stores times with microsecond precision.
pub(super) fn format_time_just_after(moment: UnixMillis) -> String {
    Utc(moment).to_rfc_3339().replace('Z', "001Z")
}
