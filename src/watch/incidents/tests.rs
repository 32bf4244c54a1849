//! Tests the incidents on real verdicts, with a restart after every read.

use std::collections::BTreeMap;

use super::{Endings, EngineName, EngineState, Finding, Incidents, Observation};
use crate::history::{IncidentChange, list_changes};
use quorate_engines::reader::EngineType;
use quorate_paging::{Audience, Ending, Incident, Labels, Message, Urgency};
use quorate_pipelines::{Interval, Pause, Pipeline, Run, RunState, Settings, Trigger, judge};
use quorate_types::UnixMillis;

const DOWN: &str = "engine/airflow/down";
const ETL: &str = "pipeline/airflow/etl";

/// Pipelines whose runs are five minutes apart, and so page after 25 minutes.
#[derive(Default)]
struct World {
    incidents: Incidents,
    pipelines: BTreeMap<&'static str, Pipeline>,
    unreadable: Vec<&'static str>,
    endings: Endings,
}

const fn at(minute: u64) -> UnixMillis {
    UnixMillis::new(1_800_000_000_000 + minute * 60_000)
}

impl World {
    fn with(names: &[&'static str]) -> Self {
        let mut world = Self::default();
        for name in names {
            (0..6).for_each(|index| world.run(name, index * 5, true));
        }
        world
    }

    fn run(&mut self, name: &'static str, minute: u64, succeeds: bool) {
        let ended = at(minute);
        let state = if succeeds { RunState::Succeeded { ended } } else { RunState::Failed { ended } };
        let run =
            Run { id: minute.to_string(), trigger: Trigger::Schedule, due: ended, queued: ended, state };
        let pipeline = self.pipelines.entry(name).or_default();
        pipeline.has_own_trigger = true;
        pipeline.runs.insert(run);
    }

    /// Reads the pipelines, and returns the keys to deliver. A warning's key ends in `?`, and one of the first start begins with `+`.
    fn read(&mut self, minute: u64) -> Vec<String> {
        let judged = |pipeline| judge(pipeline, &Settings::default(), &[], at(minute));
        let verdicts =
            BTreeMap::from_iter(self.pipelines.iter().map(|(name, pipeline)| (*name, judged(pipeline))));
        let observations = verdicts.iter().map(|(name, verdict)| Observation {
            key: EngineName::default().pipeline_key(name),
            finding: if self.unreadable.contains(name) {
                Finding::Unreadable
            } else {
                Finding::Judged(verdict)
            },
            subject: Labels::named(*name),
            message: message(name, verdict.debt.as_ref().map_or(at(minute), |debt| debt.clock_start)),
        });
        self.endings = self.incidents.observe_subjects(observations.collect(), |_| false, at(minute));
        self.restart()
    }

    fn read_engine(&mut self, minute: u64, state: EngineState) -> Vec<String> {
        self.endings = self.incidents.observe_engine(&EngineName::default(), state, at(minute));
        self.restart()
    }

    fn restart(&mut self) -> Vec<String> {
        self.incidents = serde_json::from_str(&serde_json::to_string(&self.incidents).unwrap()).unwrap();
        let incidents = self.incidents.to_deliver(&EngineName::default()).into_iter();
        let describe = |incident: Incident| {
            let first_start = if incident.audience == Audience::Routed { "" } else { "+" };
            let warning = if incident.urgency == Urgency::Page { "" } else { "?" };
            format!("{first_start}{}{warning}", incident.key.split('@').next().unwrap())
        };
        incidents.map(describe).collect()
    }

    /// Returns the keys of the incidents that may be sent.
    fn confirmed(&self) -> Vec<String> {
        let incidents = self.incidents.to_deliver(&EngineName::default()).into_iter();
        incidents.filter(|incident| incident.is_confirmed).map(|incident| incident.key).collect()
    }

    fn first_message(&self) -> Message {
        self.incidents.to_deliver(&EngineName::default()).remove(0).message
    }

    fn listed(&self) -> Vec<(String, Urgency)> {
        self.incidents
            .list(&EngineName::default())
            .into_iter()
            .map(|incident| (incident.key, incident.urgency))
            .collect()
    }

    /// Returns a world in which `etl` has paged at minute 55.
    fn paging() -> Self {
        let mut world = Self::with(&["etl"]);
        assert_eq!(world.read(26), NONE);
        world.run("etl", 30, false);
        assert_eq!(world.read(54), [format!("{ETL}?")]);
        assert_eq!(world.read(55), [ETL]);
        world
    }
}

const NONE: [&str; 0] = [];

fn message(title: &str, since: UnixMillis) -> Message {
    Message { title: title.to_owned(), since, ..Message::default() }
}

#[test]
fn a_warning_becomes_a_page_with_the_same_key_and_start_and_ends_with_a_success() {
    let mut world = World::paging();
    assert_eq!(world.listed(), [(ETL.to_owned(), Urgency::Page)]);
    assert_eq!(world.first_message().since, at(30));
    world.run("etl", 60, true);
    assert_eq!(world.read(60), NONE);
    assert_eq!(world.endings[ETL], Ending::Recovered);
    // The second warning of a day is listed, and not sent.
    world.run("etl", 65, false);
    assert_eq!(world.read(66), NONE);
    assert_eq!(world.listed(), [(ETL.to_owned(), Urgency::Warning)]);
    assert_eq!(world.read(90), [ETL]);
}

#[test]
fn a_pause_ends_the_page_and_leaves_a_warning_that_is_not_sent() {
    let mut world = World::paging();
    let pause = Pause { during: Interval { start: at(56), end: None }, is_by_quorate: false };
    world.pipelines.get_mut("etl").unwrap().pauses.push(pause);
    assert_eq!(world.read(57), NONE);
    assert_eq!(world.endings[ETL], Ending::Paused);
    assert_eq!(world.listed(), [(ETL.to_owned(), Urgency::Warning)]);
}

#[test]
fn clearing_the_failed_run_changes_neither_the_page_nor_its_start() {
    let mut world = World::paging();
    let cleared = Run {
        id: "30".to_owned(),
        trigger: Trigger::Schedule,
        due: at(30),
        queued: at(56),
        state: RunState::Open,
    };
    world.pipelines.get_mut("etl").unwrap().runs.insert(cleared);
    for minute in [57, 70, 90] {
        assert_eq!(world.read(minute), [ETL]);
        assert_eq!(world.first_message().since, at(30));
    }
}

#[test]
fn a_page_outlasts_unreadable_records_and_a_brief_absence_but_not_a_removal() {
    let mut world = World::paging();
    world.unreadable.push("etl");
    assert_eq!(world.read(100), [ETL]);
    let records = world.pipelines.remove("etl").unwrap();
    assert_eq!(world.read(101), [ETL]);
    world.pipelines.insert("etl", records);
    assert_eq!(world.read(105), [ETL]);
    world.pipelines.clear();
    // The engine is down in between, which counts for two minutes.
    for minute in [106, 120, 122] {
        assert_eq!(world.read(minute), [ETL]);
    }
    assert_eq!(world.read(123), NONE);
    assert_eq!(world.endings[ETL], Ending::Removed);
    assert!(!world.incidents.is_tracked(ETL));
}

#[test]
fn one_unreadable_pipeline_pages_after_ten_minutes_and_no_other_does() {
    let mut world = World::with(&["etl", "other"]);
    world.unreadable.push("etl");
    for minute in 26..36 {
        assert_eq!(world.read(minute), NONE);
    }
    assert_eq!(world.read(36), [ETL]);
    world.unreadable.clear();
    assert_eq!(world.read(37), NONE);
    assert_eq!(world.endings[ETL], Ending::Recovered);
}

#[test]
fn only_what_was_broken_at_the_first_start_shares_its_summary() {
    let mut world = World::with(&["a", "etl", "well"]);
    world.run("a", 30, false);
    world.run("etl", 60, false);
    assert_eq!(world.read(61), ["+pipeline/airflow/a", "+pipeline/airflow/etl?"]);
    assert_eq!(world.read(85), ["+pipeline/airflow/a", ETL]);
    world.run("a", 86, true);
    world.run("a", 87, false);
    assert_eq!(world.read(87), [ETL]);
    assert_eq!(world.read(112), ["pipeline/airflow/a", ETL]);
}

#[test]
fn a_pipeline_that_was_broken_a_month_before_the_first_start_is_only_listed() {
    let month = 30 * 24 * 60;
    let mut world = World::with(&["etl"]);
    world.run("etl", 30, false);
    assert_eq!(
        World { pipelines: world.pipelines.clone(), ..World::default() }.read(month + 30),
        [format!("+{ETL}")]
    );
    for minute in [month + 31, month + 5_000] {
        assert_eq!(world.read(minute), [format!("+{ETL}?")]);
        assert_eq!(world.listed(), [(ETL.to_owned(), Urgency::Warning)]);
    }
    world.run("etl", month + 5_005, true);
    assert_eq!(world.read(month + 5_005), NONE);
    world.run("etl", month + 5_010, false);
    assert_eq!(world.read(month + 5_010), [format!("{ETL}?")]);
    assert_eq!(world.read(month + 5_035), [ETL]);
}

#[test]
fn an_engine_pages_once_after_three_minutes_whatever_is_down() {
    let mut world = World::default();
    let unreadable = |minute| EngineState::Unreadable(message("API", at(minute)));
    assert_eq!(world.read_engine(10, unreadable(10)), NONE);
    // One good read among failed ones lets no clock advance, so it is no recovery.
    assert_eq!(world.read_engine(11, EngineState::Working), NONE);
    assert_eq!(world.read_engine(12, unreadable(12)), NONE);
    assert_eq!(world.read_engine(13, unreadable(13)), [DOWN]);
    assert_eq!(world.read_engine(14, EngineState::SchedulerDown(message("scheduler", at(9)))), [DOWN]);
    for minute in [15, 16] {
        assert_eq!(world.read_engine(minute, EngineState::SchedulerUnknown), [DOWN]);
    }
    assert_eq!(world.read_engine(17, EngineState::Working), [DOWN]);
    assert_eq!(world.read_engine(18, EngineState::Working), NONE);
    assert_eq!(world.endings[DOWN], Ending::Recovered);
    // Two failed reads with the watcher's own downtime between them are no outage of three minutes.
    for (minute, state) in
        [(20, unreadable(20)), (25, unreadable(25)), (26, EngineState::Working), (27, EngineState::Working)]
    {
        assert_eq!(world.read_engine(minute, state), NONE);
    }
    // A scheduler's outage counts from its last heartbeat.
    assert_eq!(world.read_engine(30, EngineState::SchedulerDown(message("scheduler", at(27)))), [DOWN]);
}

#[test]
fn an_old_failure_does_not_page_because_it_could_not_be_read_at_the_first_start() {
    let later = 40 * 24 * 60;
    let mut world = World::with(&["etl"]);
    world.run("etl", 30, false);
    world.unreadable.push("etl");
    assert_eq!(world.read(later), NONE);
    world.unreadable.clear();
    assert_eq!(world.read(later + 1), [format!("+{ETL}?")]);
}

#[test]
fn only_a_verdict_confirms_a_restored_page() {
    let mut world = World::paging();
    world.incidents.mark_as_restored();
    for minute in 60..=63 {
        world.read_engine(minute, EngineState::Unreadable(message("down", at(minute))));
    }
    assert_eq!(world.confirmed(), [DOWN]);

    // The outage is now in a backup too, and a good read does not confirm it.
    world.incidents.mark_as_restored();
    assert_eq!(world.read_engine(64, EngineState::Working), [DOWN, ETL]);
    world.unreadable.push("etl");
    world.read(64);
    assert_eq!(world.confirmed(), NONE);
    world.unreadable.clear();
    world.read(65);
    assert_eq!(world.confirmed(), [ETL]);
}

#[test]
fn a_restored_page_does_not_hide_that_its_pipeline_cannot_be_read() {
    let mut world = World::paging();
    world.incidents.mark_as_restored();
    world.unreadable.push("etl");
    for minute in 56..66 {
        world.read(minute);
        assert_eq!(world.confirmed(), NONE);
    }
    world.read(66);
    assert_eq!(world.confirmed(), [ETL]);
}

#[test]
fn the_history_shows_the_end_of_a_page_that_becomes_a_warning() {
    let page = World::paging().incidents.list(&EngineName::default());
    let warning = [Incident { urgency: Urgency::Warning, ..page[0].clone() }];
    let changes =
        |before, after| Vec::from_iter(list_changes(before, after, at(60)).iter().map(|event| event.change));
    assert_eq!(changes(&page[..], &warning[..]), [IncidentChange::Ended, IncidentChange::Warning]);
    assert_eq!(changes(&warning[..], &page[..]), [IncidentChange::Page]);
}

#[test]
fn a_pattern_selects_by_the_default_name_of_an_engine_only_if_it_starts_with_all_of_it() {
    let incidents = World::paging().incidents;
    for (engine, pattern, is_selected) in [
        (EngineType::Temporal, "temporal*", true),
        (EngineType::Temporal, "temporal/*", true),
        (EngineType::Temporal, "temporal/etl", true),
        (EngineType::Temporal, "e*", true),
        (EngineType::Temporal, "temporal/sales*", false),
        (EngineType::Temporal, "temporal", false),
        (EngineType::Airflow, "a*", false),
        (EngineType::Airflow, "*flow*", false),
        (EngineType::Airflow, "airflow_*", false),
        (EngineType::Argo, "argo/*", false),
    ] {
        let name = EngineName::of_type(engine);
        for pages in [incidents.to_deliver(&name), incidents.list(&name)] {
            assert_eq!(pages[0].subjects[0].has_name(pattern), is_selected, "{pattern}");
        }
    }
}
