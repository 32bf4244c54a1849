//! Translates the planner's reasons for holding a policy back into links of the chain.

use crate::{
    chain::Verdict,
    explanation::{
        Link, Obstacle,
        StepState::{Blocked, Quiet, Waiting},
    },
    remedies::{is_remedy, only_shrinks},
    text::{format_elapsed, format_time},
};
use quorate_documents::policy::{Policy, PolicyAction};
use quorate_plan::HoldReason as Hold;

/// The limits that the planner checks, in its order, each with the text for a passed check.
pub(crate) const LIMIT_CHECKS: [(Link, &str); 3] = [
    (Link::Cooldown, "the cooldowns after the last plan have passed"),
    (Link::Budget, "within the hourly limits on plans"),
    (Link::BlastRadius, "within `changing_at_once`"),
];

pub(crate) const EXTEND_OFFSETS: &str = "run `quorate policy zones FILE`, then `quorate policy apply FILE`";

/// Returns how many of the planner's three limit checks have certainly passed when it holds back for the
/// reason `why`. It checks the cooldowns, then the hourly budgets, then the blast radius, and only then the
/// change itself.
pub(crate) fn passed_limit_checks(why: &Hold) -> usize {
    if matches!(why, Hold::PlansPerHour { .. } | Hold::PolicyPlansPerHour { .. }) {
        1 // Only the cooldowns have passed.
    } else if matches!(why, Hold::TooManyChanging { .. } | Hold::PauseCap { .. }) {
        2 // The cooldowns and the budgets have passed.
    } else if matches!(
        why,
        Hold::Noop
            | Hold::NeededByLoad { .. }
            | Hold::Told
            | Hold::DeadBand { .. }
            | Hold::UpPaused
            | Hold::DownPaused
            | Hold::OutOfBounds
            | Hold::SlotsPerHour { .. }
            | Hold::TargetTaken { .. }
    ) {
        LIMIT_CHECKS.len()
    } else {
        0
    }
}

/// Classifies the planner's reason for not acting on a symptom:
///
/// - `Unchanged`: the data is too uncertain for a new verdict.
/// - `Held`: people have chosen this, so it does not page.
/// - `InProgress`: the loop is responding, or the hold soon ends by itself.
/// - `Exhausted`: the loop can do no more until a limit resets.
/// - `Unanswered`: a person must step in.
pub(crate) const fn verdict(why: &Hold) -> Verdict {
    match why {
        Hold::Disputed | Hold::Unconfirmed => Verdict::Unchanged,
        Hold::Unwitnessed { .. }
        | Hold::UpPaused
        | Hold::DownPaused
        | Hold::PausedByHand
        | Hold::Proposal { .. }
        | Hold::Frozen { .. }
        // The cap itself pages, once for all the targets that it holds back.
        | Hold::PauseCap { .. }
        | Hold::NotScheduled { .. } => Verdict::Held,
        // Stops are read from the current state, so this one has been lifted since the last cycle.
        Hold::Stopped { .. }
        // Pending approvals are also read from the current state, so this plan waits for its agent.
        | Hold::Awaiting { .. }
        | Hold::Judging { .. }
        | Hold::PolicyCooldown { .. }
        | Hold::TargetCooldown { .. }
        | Hold::ChangedByHand { .. }
        | Hold::Reversal { .. }
        | Hold::FellBack { .. }
        | Hold::TargetTaken { .. }
        | Hold::Noop
        | Hold::DeadBand { .. }
        | Hold::NeededByLoad { .. }
        | Hold::Told
        | Hold::Answered
        // One plan that did not help is normal, because a surge often outgrows the first plan.
        | Hold::BackedOff { times: ..=1, .. } => Verdict::InProgress,
        Hold::Withheld
        | Hold::BackedOff { .. }
        | Hold::PlansPerHour { .. }
        | Hold::PolicyPlansPerHour { .. }
        | Hold::SlotsPerHour { .. } => Verdict::Exhausted,
        Hold::KeepsFailing { .. }
        | Hold::Unapplied { .. }
        | Hold::TooManyChanging { .. }
        | Hold::Halted { .. }
        | Hold::Contradicted { .. }
        | Hold::Contested { .. }
        | Hold::OutOfBounds
        | Hold::UnknownTarget
        | Hold::WrongKind
        | Hold::Unrepresentable
        | Hold::Rejected { .. }
        | Hold::CalendarUnknown { .. } => Verdict::Unanswered,
    }
}

/// Returns whether `why` means that a person has turned a remedy off, by setting a size outside its target's limits.
/// The watcher pages if the backlog delays a pipeline. A remedy that shrinks still reports a pool above its `max`.
pub(crate) fn turns_off(why: &Hold, policy: &Policy) -> bool {
    *why == Hold::OutOfBounds && is_remedy(policy) && !only_shrinks(policy)
}

/// Returns the link, the summary and the next step for one of the planner's reasons.
#[expect(clippy::too_many_lines, reason = "one arm for each reason")]
pub(crate) fn obstacle(why: &Hold, policy: &Policy, action: &PolicyAction) -> Box<Obstacle> {
    let target = &action.target;
    let new =
        |link, state, reason, summary: &str| Obstacle::new(link, state, reason, summary, why.to_string());
    let change = |key: &str| format!("change {key} with `quorate policy apply`");
    let resume = || format!("fix the cause, then run `quorate resume --target {target}`");
    match why {
        Hold::Disputed => new(Link::Reading, Blocked, "undecided", "its metric value is too imprecise"),
        Hold::Unconfirmed => new(Link::Telemetry, Blocked, "unconfirmed", "too few replicas report"),
        Hold::Withheld => new(Link::Condition, Waiting, "withheld", "its detector has reported too often"),
        Hold::Unwitnessed { by } => {
            new(Link::Witness, Waiting, "witness", &format!("its witness {by} does not confirm the symptom"))
                .next(format!("see `quorate why {by}`"))
        }
        Hold::Stopped { .. } => new(Link::Stop, Blocked, "stopped", "its target is stopped").next(resume()),
        Hold::Awaiting { until } => {
            new(Link::Approval, Waiting, "other_approval", "another plan waits for approval or for its agent")
                .until(Some(*until))
                .next("see `quorate review`")
        }
        Hold::Judging { by } => {
            let detail = format!("the effect of the last plan is evaluated at {}", format_time(*by));
            Obstacle::new(Link::Effect, Waiting, "evaluating", "the last plan is being evaluated", detail)
                .until(Some(*by))
        }
        Hold::PolicyCooldown { until } => {
            let detail = format!(
                "{} plus up to 25% after each plan of {}",
                format_elapsed(action.cooldown),
                policy.name
            );
            Obstacle::new(Link::Cooldown, Waiting, "cooldown", "cooldown", detail).until(Some(*until))
        }
        Hold::TargetCooldown { until } => {
            let detail = format!("the target's cooldown follows every plan for {target}");
            Obstacle::new(Link::Cooldown, Waiting, "target_cooldown", "the target's cooldown", detail)
                .until(Some(*until))
        }
        Hold::ChangedByHand { until } => {
            new(Link::Cooldown, Waiting, "changed_by_hand", "cooldown after a manual change")
                .until(Some(*until))
        }
        Hold::Reversal { until } => {
            new(Link::Cooldown, Waiting, "reversal", "it may not reverse the last change").until(Some(*until))
        }
        Hold::FellBack { until } => {
            new(Link::Cooldown, Waiting, "fell_back", "it has already fallen back").until(Some(*until))
        }
        Hold::BackedOff { until, times } => {
            let detail = format!("the cooldown doubles with each plan that does not help ({times} in a row)");
            Obstacle::new(Link::Cooldown, Waiting, "backoff", "backoff after plans that did not help", detail)
                .until(Some(*until))
        }
        Hold::KeepsFailing { .. } => {
            new(Link::Effect, Blocked, "keeps_failing", "it is suspended after plans that did not help").next(
                format!(
                    "fix the cause, then run `quorate stop` and `quorate resume` with `--target {target}`"
                ),
            )
        }
        Hold::Unapplied { until, .. } => {
            new(Link::Agent, Blocked, "unapplied", "backoff after plans that were not applied")
                .until(Some(*until))
                .next(format!("`quorate history --target {target}` shows what the agent reported"))
        }
        Hold::PlansPerHour { until } => {
            new(Link::Budget, Waiting, "target_budget", "the target's hourly budget is used up")
                .until(*until)
                .next(change("the target's `plans_per_hour`"))
        }
        Hold::PolicyPlansPerHour { until } => {
            new(Link::Budget, Waiting, "budget", "its hourly budget is used up")
                .until(*until)
                .next(change("the policy's `plans_per_hour`"))
        }
        Hold::SlotsPerHour { until } => {
            new(Link::Budget, Waiting, "slot_budget", "its hourly budget of slots is used up")
                .until(*until)
                .next(change("`up_per_hour` or `down_per_hour`"))
        }
        Hold::TooManyChanging { .. } if action.controls.approvals.needed > 0 => new(
            Link::BlastRadius,
            Waiting,
            "blast_radius",
            "too many targets are changing or wait for approval",
        )
        .next("see `quorate review`, or wait for the changes to be evaluated"),
        Hold::TooManyChanging { .. } => {
            new(Link::BlastRadius, Waiting, "blast_radius", "too many targets are changing")
                .next(format!("wait for those changes to be evaluated, or {}", change("`changing_at_once`")))
        }
        Hold::PauseCap { .. } => new(Link::BlastRadius, Blocked, "pause_cap", "too many targets are paused")
            .next("look for a common cause, then resume the paused targets in the engine"),
        Hold::Halted { .. } => new(Link::BlastRadius, Blocked, "halted", "it is halted for all its targets"),
        Hold::Contradicted { .. } => {
            new(Link::Target, Blocked, "contradicted", "the metrics contradict the target's state")
                .next("check that the agent and the target's `seen` series refer to the same thing")
        }
        Hold::Contested { .. } => {
            new(Link::Target, Blocked, "contested", "something else keeps resetting the target")
                .next(resume())
        }
        Hold::PausedByHand => new(Link::Target, Blocked, "paused_by_hand", "the target was paused manually")
            .next("resume it in the engine"),
        Hold::OutOfBounds => new(Link::Target, Blocked, "out_of_bounds", "the target is outside its limits")
            .next(format!("correct it in the engine, or {}", change("its `min` or `max`"))),
        Hold::UnknownTarget | Hold::WrongKind | Hold::Unrepresentable | Hold::Rejected { .. } => {
            new(Link::Change, Blocked, "invalid_plan", "its plan would be invalid").next(change("the policy"))
        }
        Hold::UpPaused | Hold::DownPaused => {
            new(Link::Change, Blocked, "direction_paused", "changes in that direction are off")
                .next(change("`up` or `down`"))
        }
        Hold::TargetTaken { by, .. } => {
            new(Link::Change, Waiting, "target_taken", &format!("{by} took precedence"))
        }
        // One reason for both, because a capacity model alternates between them.
        Hold::Noop | Hold::DeadBand { .. } => {
            let detail = if *why == Hold::Noop {
                "the target is already in the state that the policy asks for, or at its `min`".to_owned()
            } else {
                why.to_string()
            };
            Obstacle::new(Link::Change, Quiet, "no_change", "there is nothing to change", detail)
        }
        Hold::NeededByLoad { by } => new(Link::Change, Quiet, "needed_by_load", "the load needs the slots")
            .next(format!("see `quorate why {by}`")),
        Hold::Proposal { .. } => new(Link::Target, Waiting, "proposal", "a proposal holds its target")
            .next(format!("see `quorate proposal list --target {target}`")),
        Hold::Frozen { until, .. } => {
            new(Link::Calendar, Waiting, "frozen", "its target is frozen").until(*until)
        }
        Hold::NotScheduled { until, .. } => {
            new(Link::Calendar, Waiting, "not_scheduled", "it may not act at this time").until(*until)
        }
        Hold::CalendarUnknown { .. } => {
            new(Link::Calendar, Blocked, "calendar_unknown", "its calendar is out of date")
                .next(EXTEND_OFFSETS)
        }
        Hold::Told | Hold::Answered => {
            new(Link::Change, Quiet, "answered", "it has already responded to this symptom")
        }
    }
}

pub(crate) fn leaving() -> Box<Obstacle> {
    let detail = "the last complete list of its engine lacks it, so it was deleted, has lost its limit, shares its \
                  name in metrics, or has an autoscaler now; \
                  it is retired once the lists have lacked it for five minutes";
    Obstacle::new(Link::Stop, Blocked, "leaving", "its target is leaving its pattern", detail)
}

pub(crate) fn at_maximum(detail: String) -> Box<Obstacle> {
    Obstacle::new(Link::Change, Blocked, "at_maximum", "the target is at its `max`", detail)
        .next("find the source of the load, or raise `max` with `quorate policy apply`")
}

pub(crate) fn at_set_size(detail: String) -> Box<Obstacle> {
    Obstacle::new(Link::Change, Blocked, "at_set_size", "its change has not ended the symptom", detail)
        .next("find the cause, or set `judged = false` if the symptom is expected to last")
}

pub(crate) fn contradictory_series(contradiction: quorate_cycle::Contradiction) -> Box<Obstacle> {
    let summary = "its series contradict each other";
    Obstacle::new(Link::Learned, Blocked, "contradictory_series", summary, contradiction.to_string())
        .next("correct the goal's series with `quorate policy apply`; until then the pool does not shrink")
}

pub(crate) fn missed_goal() -> Box<Obstacle> {
    let detail =
        "jobs wait longer than `wait`, and have done so for more time than new workers take to start";
    Obstacle::new(Link::Learned, Blocked, "goal_missed", "its goal keeps being missed", detail)
        .next("check that new workers start, that no other limit of the engine holds the jobs back, and that no two series are swapped")
}

/// Explains why a pool stays below the size that its load needs.
pub(crate) fn bottleneck(limit: quorate_cycle::ScalingLimit, action: &PolicyAction) -> Box<Obstacle> {
    let quorate_cycle::ScalingLimit { best, size, .. } = limit;
    let target = &action.target;
    // `best` is the largest size that has helped. The pool is above it only during a trial.
    let probe = if size > best {
        format!("{size} are being tried now")
    } else {
        format!("a few more are tried at {}", format_time(limit.probe_at))
    };
    let (cause, check) = if limit.have_started {
        ("did not raise the throughput", "check what the workers share, such as a database")
    } else {
        ("never began to work", "check the pool's nodes and quota, and the policy's `startup`")
    };
    let detail = format!("workers beyond {best} {cause}; {probe}");
    Obstacle::new(Link::Learned, Blocked, "bottleneck", "the bottleneck is elsewhere", detail).next(format!(
        "{check}; after the fix the pool grows step by step, or at once with `quorate relearn --target {target}`"
    ))
}
