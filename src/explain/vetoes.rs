//! Translates a replica's vetoes into links of the chain.

use crate::explanation::{
    Link, Obstacle,
    StepState::{Blocked, Waiting},
};
use quorate_cycle::Veto;

/// Returns the obstacle that `quorate why` shows for a veto: its reason code, its summary and the next step.
pub(crate) fn obstacle(veto: &Veto) -> Box<Obstacle> {
    let new = |link, state, reason, summary: &str| {
        Obstacle::new(link, state, reason, summary, format!("vetoed, because {veto}"))
    };
    match veto {
        Veto::StaleSample { .. } => new(
            Link::Reading,
            Waiting,
            "veto_stale_sample",
            "it waits for a sample from after the last change or receipt",
        ),
        Veto::ResumedByPerson { .. } => new(
            Link::Target,
            Blocked,
            "veto_resumed_by_person",
            "a person resumed the target during this symptom",
        )
        .next("if it is still broken, pause it in the engine"),
        Veto::ResumedInPeriod { .. } => {
            new(Link::Target, Blocked, "veto_resumed_in_period", "a person resumed the target during this period")
                .next("pause it in the engine, or stop the target if it should keep running")
        }
        Veto::MissingCompletions => {
            new(Link::Series, Blocked, "veto_missing_completions", "no finished jobs are reported")
                .next("if jobs do finish, repair the export of `completions`; if they are only long, resize the pool by hand")
        }
        Veto::TooManyChanging { .. } => new(
            Link::BlastRadius,
            Waiting,
            "veto_too_many_changing",
            "too many members change or wait for approval",
        )
        .next("see `quorate review`"),
        Veto::PauseCap { .. } => {
            new(Link::BlastRadius, Blocked, "veto_pause_cap", "too many targets are paused already")
                .next("look for a common cause, then resume the paused targets in the engine")
        }
        Veto::ResumedAtCap { .. } => {
            new(Link::BlastRadius, Blocked, "veto_resumed_at_cap", "other targets were resumed during this symptom")
                .next("if it is still broken, pause it in the engine")
        }
        Veto::PagedPause { .. } => {
            new(Link::Target, Blocked, "veto_paged_pause", "the target is paused until a person resumes it")
                .next("fix the cause, then resume it in the engine")
        }
        Veto::PauseFromBeforeRestore => new(
            Link::Target,
            Blocked,
            "veto_pause_from_before_restore",
            "the target was paused before a restore",
        )
        .next("resume it in the engine, unless a person wants it paused"),
        Veto::PauseFromBeforeReturn => new(
            Link::Target,
            Blocked,
            "veto_pause_from_before_return",
            "the target was paused before it left its pattern",
        )
        .next("resume it in the engine, unless a person wants it paused"),
        Veto::ScheduledPause { .. } => {
            new(Link::Calendar, Waiting, "veto_scheduled_pause", "a calendar keeps the target paused")
        }
        Veto::OwnName { .. } => {
            new(Link::Target, Blocked, "veto_own_name", "an exception or a freeze covers the target")
                .next("check the target's state in the engine, and add its full name to that list")
        }
    }
}
