//! Finds the time after which a schedule repeats, from its text.
//!
//! It does not evaluate cron expressions. Invariant: if a schedule is due at some time, it was also due one cycle
//! earlier, apart from a change to or from daylight saving time.

use quorate_types::Millis;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Returns the cycle of a cron expression or a fixed interval. Months differ in length, so dates have none.
pub(super) fn find_cycle(schedule: &str) -> Option<Millis> {
    let seconds = match Vec::from_iter(schedule.split_whitespace())[..] {
        ["@hourly"] => HOUR,
        ["@daily"] => DAY,
        ["@weekly"] => 7 * DAY,
        [minutes, "*", "*", "*", "*"] => even_step(minutes, 60) * MINUTE,
        [_, hours, "*", "*", "*"] => even_step(hours, 24) * HOUR,
        [_, _, "*", "*", weekdays] if !weekdays.contains(['#', 'L', 'l']) => 7 * DAY,
        // Python's notation for a length of time.
        [time] => parse_clock(time)?,
        [days, "day," | "days,", time] => days.parse::<u32>().ok().map(u64::from)? * DAY + parse_clock(time)?,
        _ => return None,
    };
    (seconds > 0).then_some(Millis::from_secs(seconds))
}

/// Writes an interval of Airflow 2 as Airflow 3 does.
pub(super) fn format_interval(days: i64, seconds: i64) -> String {
    let clock = format!("{}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60);
    match days {
        0 => clock,
        1 => format!("1 day, {clock}"),
        _ => format!("{days} days, {clock}"),
    }
}

/// Returns the step of a field such as `*/5` if it divides `range` evenly, and otherwise the whole range.
fn even_step(field: &str, range: u64) -> u64 {
    let step =
        if field == "*" { Some(1) } else { field.strip_prefix("*/").and_then(|step| step.parse().ok()) };
    step.filter(|step| range.is_multiple_of(*step)).unwrap_or(range)
}

fn parse_clock(text: &str) -> Option<u64> {
    let parts = Vec::from_iter(text.split(':').map(|part| part.parse::<u8>().ok().map(u64::from)));
    let [hours, minutes, seconds] = parts[..] else { return None };
    Some(hours? * HOUR + minutes? * MINUTE + seconds?)
}

#[cfg(test)]
mod tests {
    use super::{DAY, HOUR, MINUTE, Millis, find_cycle, format_interval};

    #[test]
    fn a_cycle_is_given_only_where_the_schedule_proves_it() {
        for (schedule, seconds) in [
            ("* * * * *", Some(MINUTE)),
            ("*/5 * * * *", Some(5 * MINUTE)),
            ("*/7 * * * *", Some(HOUR)),
            ("*/0 * * * *", Some(HOUR)),
            ("10,20 */6 * * *", Some(6 * HOUR)),
            ("*/15 9-17 * * *", Some(DAY)),
            ("0 9 * * MON-FRI", Some(7 * DAY)),
            ("@daily", Some(DAY)),
            (&format_interval(0, 5_400), Some(90 * MINUTE)),
            (&format_interval(2, 60), Some(2 * DAY + MINUTE)),
            ("0 9 * * 1#2", None),
            ("0 0 1 * *", None),
            ("0:00:00", None),
            ("@once", None),
            ("Asset", None),
        ] {
            assert_eq!(find_cycle(schedule), seconds.map(Millis::from_secs), "{schedule}");
        }
    }
}
