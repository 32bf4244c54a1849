//! Copies time zone offsets from this machine's database into a policy file, compares them with it, and lists
//! a calendar's next periods.
//!
//! Invariant: only the text of the file is signed, so replicas never read a time zone database.

use jiff::{Timestamp, tz::TimeZone};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::governance::{Calendar, Governance, ZoneOffsets};
use quorate_runtime::config_file::{ConfigError, ConfigText};
use quorate_types::{Millis, UnixMillis};

const DAY: Millis = Millis::from_secs(86_400);
/// How long before offsets run out a warning appears. It leaves time for several parties to sign.
const WARNING_PERIOD: Millis = DAY.times(180);
/// How far into the past offsets are written, for backtests.
const PAST_COVERED: Millis = DAY.times(400);
/// How far ahead to look for a calendar's next period.
const HORIZON: Millis = DAY.times(400);

/// Returns the text of a policy file with new `[[time_zone]]` tables for its calendars' zones other than UTC,
/// and the names of those zones. The rest of the text is unchanged.
///
/// # Errors
/// Returns [`ConfigError`] if the text is not TOML, or one of the time zones is unknown on this machine.
pub fn write_time_zones(
    source: ConfigText<'_>,
    now: UnixMillis,
    until: UnixMillis,
) -> Result<(String, Vec<String>), ConfigError> {
    #[derive(Deserialize)]
    struct File {
        #[serde(default)]
        calendar: Vec<CalendarZone>,
    }
    #[derive(Deserialize)]
    struct CalendarZone {
        time_zone: toml::Spanned<String>,
    }

    let mut text = without_zone_tables(source.text);
    let mut names = BTreeSet::new();
    let newline = if source.text.contains("\r\n") { "\r\n" } else { "\n" };
    // The offsets start `PAST_COVERED` before now, rounded down to midnight UTC.
    let start = UnixMillis::new(now.minus(PAST_COVERED).as_millis() / DAY.as_millis() * DAY.as_millis());
    for CalendarZone { time_zone: name } in source.parse::<File>()?.calendar {
        // UTC needs no table, and any other zone needs only one.
        if name.get_ref() != "UTC" && names.insert(name.get_ref().clone()) {
            let unknown = || {
                source.error(
                    name.span(),
                    "this time zone is unknown on this machine; use an IANA name such as Europe/Berlin",
                )
            };
            let zone = local_offsets(name.get_ref(), start, until).ok_or_else(unknown)?;
            let table = format!("\n{}\n", zone_table(&zone)).replace('\n', newline);
            text = format!("{}{table}", text.trim_end());
        }
    }
    Ok((text, names.into_iter().collect()))
}

/// Removes each `[[time_zone]]` table, but keeps the comments that precede the next table.
fn without_zone_tables(text: &str) -> String {
    let mut kept = String::new();
    // Comments and blank lines in a zone table are held back. If a key follows, they belong to the table and
    // are dropped. If a header follows, they are kept.
    let mut pending_comments = String::new();
    let mut is_in_zone = false;
    for line in text.split_inclusive('\n') {
        let content = line.split('#').next().unwrap_or_default().trim();
        if content.starts_with('[') {
            is_in_zone = content.replace(' ', "") == "[[time_zone]]";
            kept += &std::mem::take(&mut pending_comments);
        }
        if !is_in_zone {
            kept += line;
        } else if content.is_empty() {
            pending_comments += line;
        } else {
            pending_comments.clear();
        }
    }
    kept + &pending_comments
}

/// Returns a zone's UTC offsets in minutes from `start` to `until`, according to this machine's database.
/// Returns `None` if the zone is unknown.
fn local_offsets(name: &str, start: UnixMillis, until: UnixMillis) -> Option<ZoneOffsets> {
    let zone = TimeZone::get(name).ok()?;
    let first = timestamp(start);
    let later = zone
        .following(first)
        .map(|transition| (transition.timestamp(), transition.offset()))
        .take_while(|(at, _)| *at < timestamp(until));
    let mut offsets = Vec::new();
    let initial = (first, zone.to_offset(first));
    for (at, offset) in std::iter::once(initial).chain(later) {
        let valid_from = UnixMillis::new(at.as_millisecond().try_into().ok()?);
        let offset_minutes = (offset.seconds() / 60).try_into().ok()?;
        offsets.push((valid_from, offset_minutes));
    }
    // A transition may leave the offset unchanged, for example if it only renames the zone.
    offsets.dedup_by_key(|(_, offset)| *offset);
    Some(ZoneOffsets { name: name.to_owned(), offsets, until })
}

fn timestamp(time: UnixMillis) -> Timestamp {
    Timestamp::from_millisecond(time.as_millis().cast_signed()).unwrap_or(Timestamp::MAX)
}

pub(crate) fn format_minutes(minutes: u16) -> String {
    format!("{:02}:{:02}", minutes / 60, minutes % 60)
}

fn format_offset(minutes: i16) -> String {
    format!("{}{}", if minutes < 0 { '-' } else { '+' }, format_minutes(minutes.unsigned_abs()))
}

/// Formats a local time that is given in minutes since 1970.
pub(crate) fn format_local_minute(minute: u64) -> String {
    timestamp(UnixMillis::new(minute.saturating_mul(60_000))).strftime("%Y-%m-%d %H:%M").to_string()
}

/// Returns the `[[time_zone]]` table for a zone, after an empty line.
pub(crate) fn zone_table(ZoneOffsets { name, offsets, until }: &ZoneOffsets) -> String {
    let rows = offsets
        .iter()
        .map(|(from, offset)| format!("  \"{} {}\",", timestamp(*from), format_offset(*offset)));
    format!(
        "\n[[time_zone]]\nname = {name:?}\nuntil = \"{}\"\noffsets = [\n{}\n]",
        timestamp(*until),
        Vec::from_iter(rows).join("\n")
    )
}

/// Returns a warning for each time zone whose offsets run out soon, differ from this machine's from `now` on,
/// or cannot be checked because this machine lacks the zone.
#[must_use]
pub fn time_zone_warnings(governance: &Governance, now: UnixMillis) -> Vec<String> {
    let mut warnings = Vec::new();
    let ends_soon = |until: UnixMillis| until < now.plus(WARNING_PERIOD);
    for (name, until) in time_zone_ends(governance).into_iter().filter(|(_, until)| ends_soon(*until)) {
        warnings.push(format!(
            "the offsets of time zone {name} end on {}; from then on, its freezes apply at all times, and its scheduled policies do not act; \
             extend them with `quorate policy zones FILE`",
            timestamp(until).strftime("%Y-%m-%d")
        ));
    }

    let zones: BTreeMap<_, _> =
        governance.calendars.values().map(|calendar| (&calendar.zone.name, &calendar.zone)).collect();
    // UTC has no offsets to compare, and neither has a zone whose offsets have already ended.
    for (name, in_file) in zones.into_iter().filter(|(name, zone)| *name != "UTC" && now < zone.until) {
        let Some(local) = local_offsets(name, now, in_file.until) else {
            warnings.push(format!(
                "time zone {name} is unknown on this machine, so its offsets were not checked"
            ));
            continue;
        };
        // The first difference can only be now, or at a later transition of either side.
        let changes = local.offsets.iter().chain(&in_file.offsets).map(|(from, _)| now.max(*from));
        let first_difference = changes.filter(|at| local.offset_at(*at) != in_file.offset_at(*at)).min();
        if let Some(at) = first_difference {
            let [file_offset, local_offset] = [in_file, &local]
                .map(|zone| zone.offset_at(at).map_or_else(|| "none".to_owned(), format_offset));
            warnings.push(format!(
                "time zone {name} has the offset {file_offset} on {} in the policy file, but {local_offset} \
                 on this machine; find out which is right before you sign",
                timestamp(at).strftime("%Y-%m-%d")
            ));
        }
    }
    warnings
}

/// Returns the time at which each time zone's offsets run out, if a calendar needs them after that.
#[must_use]
pub fn time_zone_ends(governance: &Governance) -> BTreeMap<&str, UnixMillis> {
    governance
        .calendars
        .values()
        .filter_map(|calendar| Some((calendar.zone.name.as_str(), calendar.known_until()?)))
        .collect()
}

/// Describes the current or next `count` periods of a calendar, in its local time.
#[must_use]
pub fn next_periods(calendar: &Calendar, now: UnixMillis, count: usize) -> Vec<String> {
    let format_local = |time: UnixMillis| {
        let Some(offset) = calendar.zone.offset_at(time) else { return "the end of its offsets".to_owned() };
        let offset_ms = i64::from(offset) * 60_000; // The offset is in minutes.
        let shifted = UnixMillis::new(time.as_millis().saturating_add_signed(offset_ms));
        format!("{} {}", timestamp(shifted).strftime("%a %Y-%m-%d %H:%M"), format_offset(offset))
    };
    let format_start = |start| if start == now { "now".to_owned() } else { format_local(start) };
    // These are `now` and each later start or end of a period. Those inside the calendar are the starts.
    let changes = std::iter::successors(Some(now), |time| calendar.next_change(*time, HORIZON));
    let starts = changes.filter(|time| calendar.contains(*time) == Some(true)).take(count);
    let describe = |start| {
        let end = calendar
            .next_change(start, HORIZON)
            .map_or_else(|| "more than a year later".to_owned(), format_local);
        format!("{} to {end}", format_start(start))
    };
    starts.map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{GenesisDefaults, PolicyFile, policy_text};
    use quorate_documents::{fixtures::agent_key, genesis::Genesis, rules::Rules};

    const FILE: &str = "
# The pool.
[[target]]
id = 'pool'
pool = { initial = 3, min = 1, max = 12, max_step = 4 }
cooldown = '30s'
plans_per_hour = 20

[[policy]]
name = 'at-night'
when.during = 'night'
then = { target = 'pool', set_slots = 6, cooldown = '1m', risk = 'low', outside = 'audit' }

[[calendar]]
name = 'night'
time_zone = 'Europe/Berlin'
weekly = [{ days = ['sun'], from = '02:15', to = '02:45' }]

[[calendar]]
name = 'audit'
time_zone = 'UTC'
once = [{ from = '2024-12-20', to = '2024-12-31 18:00' }]
freezes = ['po*']

[proposals]
max_hold = '2h'

[[proposer]]
name = 'bot'
key = 'ae26aaa6ca7ee2385feaece257c8d5ceafc02be97ebd4c0dc8cb77b10bb1ca24'
targets = ['*']
changes = ['increase', 'hold']
per_hour = 4
only_when = 'at-night'
";

    fn time(day: &str) -> UnixMillis {
        let time: Timestamp = format!("{day}T00:00:00Z").parse().expect("a date");
        UnixMillis::new(time.as_millisecond().try_into().expect("after 1970"))
    }

    fn with_zones(text: &str) -> String {
        let source = ConfigText { file: "policy.toml", text };
        write_time_zones(source, time("2024-01-01"), time("2025-06-01")).expect("the zone is known").0
    }

    fn genesis(text: &str) -> Genesis {
        let file = PolicyFile::parse("policy.toml", text).expect("it is valid");
        let agents = file.targets().map(|target| (target.clone(), agent_key().public())).collect();
        let defaults = GenesisDefaults { agents, owner: Some("acme".to_owned()), rules: Rules::NEWEST };
        file.genesis(&defaults).expect("it is complete")
    }

    #[test]
    fn offsets_are_written_once_and_survive_an_export() {
        let error = PolicyFile::parse("policy.toml", FILE).expect_err("the offsets are missing").to_string();
        assert!(error.contains("quorate policy zones"), "{error}");
        for file in [FILE.to_owned(), FILE.replace('\n', "\r\n")] {
            let text = with_zones(&file);
            assert!(text.starts_with(&file));
            assert_eq!(with_zones(&text), text);
            assert_eq!(genesis(&policy_text(&genesis(&text))), genesis(&text));
        }
    }

    #[test]
    fn a_freeze_that_matches_no_target_gets_a_note() {
        let notes = |text: &str| {
            PolicyFile::parse("policy.toml", &with_zones(text))
                .expect("it is valid")
                .advisory_notes()
                .concat()
        };
        assert!(!notes(FILE).contains("matches no target"));
        assert!(
            notes(&FILE.replace("po*", "pl*"))
                .contains(r#"calendar audit: the pattern "pl*" matches no target"#)
        );
    }

    #[test]
    fn a_period_is_skipped_in_spring_and_repeated_in_autumn() {
        let night = &genesis(&with_zones(FILE)).governance.calendars["night"];
        assert_eq!(
            next_periods(night, time("2024-03-30"), 1),
            ["Sun 2024-04-07 02:15 +02:00 to Sun 2024-04-07 02:45 +02:00"]
        );
        assert_eq!(
            next_periods(night, time("2024-10-26"), 2),
            [
                "Sun 2024-10-27 02:15 +02:00 to Sun 2024-10-27 02:45 +02:00",
                "Sun 2024-10-27 02:15 +01:00 to Sun 2024-10-27 02:45 +01:00"
            ]
        );
    }

    #[test]
    fn a_signer_is_warned_about_offsets_that_differ_or_end_soon() {
        let (text, now) = (with_zones(FILE), time("2024-01-01"));
        let warnings = |text: &str, now| time_zone_warnings(&genesis(text).governance, now).concat();
        assert_eq!(warnings(&text, now), "");
        assert!(warnings(&text, time("2025-01-01")).contains("end on 2025-06-01"));
        let edited = warnings(&text.replace("2024-10-27T", "2024-10-20T"), now);
        assert!(
            edited.contains("+01:00 on 2024-10-20 in the policy file, but +02:00 on this machine"),
            "{edited}"
        );
    }
}
