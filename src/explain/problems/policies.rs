//! Turns the verdicts on one policy, window after window, into its fault.
//!
//! Invariant: neither a further attempt, nor a brief gap in the data or pause of the symptom, restarts the delay of a
//! page.

use std::collections::BTreeSet;

use super::{Fault, ProblemKind, Subject, progress_limit, watch::time_between};
use crate::{
    chain::{Judgement, Verdict, repeated_gaps},
    explanation::Link,
    text::escape_line,
};
use quorate_documents::genesis::Parameters;
use quorate_types::{Millis, UnixMillis};

/// The number of windows for which a policy must lack data before that is listed. A restart causes up to two.
const MIN_WINDOWS_WITHOUT_DATA: u64 = 3;

/// The number of gaps from which a condition is unlikely ever to hold for its `for` time.
const REPEATED_GAPS: u32 = 3;

/// The time and the settings of one review of the policies.
#[derive(Clone, Copy, Debug)]
pub(super) struct Review<'a> {
    /// The time on the monotonic clock.
    pub(super) now: Millis,
    pub(super) agreed: UnixMillis,
    /// Whether the process is so new that its predecessor may have been paging for what it finds.
    pub(super) follows_restart: bool,
    /// The policies for whose lost data its predecessor was paging.
    pub(super) blind_before_restart: &'a BTreeSet<String>,
    pub(super) page_after: Millis,
    pub(super) parameters: &'a Parameters,
}

/// What is remembered of a policy that has a symptom or lacks data.
#[derive(Debug, Default)]
pub(super) struct PolicyState {
    pub(super) fault: Option<Fault>,
    /// Whether the fault lasts while the loop tries again.
    pub(super) outlasts_attempts: bool,
    /// Whether the fault is that gaps keep restarting the condition's `for`.
    pub(super) blames_gaps: bool,
    incident: Option<Incident>,
    without_data_since: Option<Millis>,
    /// Since when the policy would have acted, and has lacked data that it once had.
    blind_since: Option<Millis>,
    last_blind: Millis,
    /// How long it had already been blind when this process started.
    blind_before: Millis,
    pending_since: Option<Millis>,
    /// The number of gaps in a row that have restarted the condition's `for`.
    gaps: u32,
    /// Since when the policy has derived plans, none of which was logged.
    uncertified_since: Option<Millis>,
}

/// An unanswered symptom, with its brief pauses.
#[derive(Clone, Copy, Debug)]
struct Incident {
    since: UnixMillis,
    last_seen: Millis,
    /// Whether it may be older than its current fault, because of a restart or a loss of data.
    may_predate_fault: bool,
    has_paused: bool,
    has_recurred: bool,
}

impl Incident {
    const fn new(since: UnixMillis, review: Review<'_>) -> Self {
        Self {
            since,
            last_seen: review.now,
            may_predate_fault: review.follows_restart,
            has_paused: false,
            has_recurred: false,
        }
    }
}

/// Returns for how long a condition has applied.
fn track(since: &mut Option<Millis>, applies: bool, now: Millis) -> Millis {
    *since = applies.then(|| since.unwrap_or(now));
    time_between(since.unwrap_or(now), now)
}

/// Returns for how long a healthy policy may lack data in the way that `judgement` describes.
const fn usual_gap(judgement: &Judgement, review: Review<'_>) -> Millis {
    let restart = review.parameters.window.times(MIN_WINDOWS_WITHOUT_DATA);
    if judgement.has_rare_samples {
        review.page_after
    } else if judgement.may_be_warming_up {
        review.parameters.longest_hold.plus(restart)
    } else {
        restart
    }
}

fn lacks_witness(judgement: &Judgement) -> bool {
    judgement.verdict == Verdict::Held
        && judgement.obstacle.as_ref().is_some_and(|obstacle| obstacle.step.link == Link::Witness)
}

impl PolicyState {
    pub(super) const fn has_incident(&self) -> bool {
        self.incident.is_some()
    }

    fn is(&self, kind: ProblemKind) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.problem.kind == kind)
    }

    pub(super) fn update(&mut self, mut judgement: Judgement, policy: &str, review: Review<'_>) {
        let Review { now, page_after, parameters, .. } = review;
        let was_unanswered = self.is(ProblemKind::Unanswered);
        let gap = review.agreed.since(judgement.since.unwrap_or(review.agreed));
        let is_counter_gap = judgement.verdict == Verdict::CounterGap;
        judgement.verdict = self.in_context(&judgement, gap < page_after);
        let verdict = judgement.verdict;
        self.follow_incident(verdict, review);
        let follows_gap = self.track_gaps(verdict, review);
        let interrupts_loss = self.follow_blind_model(&judgement, review);
        let is_pending = verdict == Verdict::Pending && (was_unanswered || follows_gap);
        if verdict == Verdict::NotEvaluated || is_pending || interrupts_loss {
            // The data may be complete in this window, so a page for its gaps must not start now.
            if verdict != Verdict::NotEvaluated && !was_unanswered {
                self.fault.iter_mut().for_each(|fault| fault.may_page &= fault.lasted >= page_after);
            }
            return;
        }
        let (without_data, blind) = self.track_missing_data(&judgement, policy, review);
        let uncertified = track(&mut self.uncertified_since, verdict == Verdict::Uncertified, now);
        let usual_gap = usual_gap(&judgement, review);
        let kind = match verdict {
            // Lost data is no recovery, so the symptom stays listed until the loss itself pages.
            Verdict::Blind { would_act: true } if was_unanswered && blind < page_after => return,
            Verdict::Blind { .. } | Verdict::NoData if without_data < usual_gap.min(page_after) => None,
            Verdict::Blind { .. } if is_counter_gap && self.gaps < REPEATED_GAPS => None,
            Verdict::Unchanged if was_unanswered || self.is(ProblemKind::Held) => return,
            // A symptom that keeps returning stays listed, but does not start to page in a pause.
            Verdict::Clear
                if was_unanswered && self.incident.is_some_and(|incident| incident.has_recurred) =>
            {
                self.outlasts_attempts = false;
                self.fault.iter_mut().for_each(|fault| fault.may_page = fault.lasted >= page_after);
                return;
            }
            Verdict::Blind { .. } => Some(ProblemKind::PolicyBlind),
            Verdict::NoData => Some(ProblemKind::NoData),
            Verdict::Uncertified if uncertified > progress_limit(parameters) => Some(ProblemKind::Unanswered),
            Verdict::InProgress | Verdict::Uncertified if self.outlasts_attempts => return,
            Verdict::Unanswered | Verdict::Exhausted => Some(ProblemKind::Unanswered),
            Verdict::Held => Some(ProblemKind::Held),
            Verdict::Clear
            | Verdict::Pending
            | Verdict::CounterGap
            | Verdict::InProgress
            | Verdict::Uncertified
            | Verdict::Unchanged
            | Verdict::NotEvaluated => None,
        };
        self.outlasts_attempts = verdict == Verdict::Exhausted;
        self.blames_gaps = kind == Some(ProblemKind::PolicyBlind)
            && self.gaps >= REPEATED_GAPS
            && (is_counter_gap || judgement.since.is_some() && gap <= parameters.longest_hold.times(2));
        if self.blames_gaps {
            judgement.obstacle = Some(repeated_gaps());
        }
        let hold = judgement.hold;
        self.fault = kind.map(|kind| {
            let mut fault = policy_fault(kind, judgement, policy);
            if kind == ProblemKind::Unanswered {
                self.join_incident(&mut fault, review);
            } else {
                fault.lasted = blind;
                fault.may_page &= blind >= hold;
                fault.is_settled = true;
            }
            fault
        });
    }

    /// Keeps the delay of a page running while a blind model decides on its other series. Returns whether it is
    /// making a plan.
    fn follow_blind_model(&mut self, judgement: &Judgement, review: Review<'_>) -> bool {
        // Only a model's symptom has no start.
        let is_blind_model = self.is(ProblemKind::PolicyBlind) && judgement.since.is_none();
        let Some(blind_since) = self.blind_since.filter(|_| is_blind_model) else { return false };
        if matches!(judgement.verdict, Verdict::Unanswered | Verdict::Exhausted) {
            let since = review.agreed.minus(time_between(blind_since, review.now).plus(self.blind_before));
            self.incident.get_or_insert(Incident::new(since, review)).may_predate_fault = true;
        }
        // A longer time without a loss shows that the data is back.
        matches!(judgement.verdict, Verdict::InProgress | Verdict::Uncertified)
            && time_between(self.last_blind, review.now) <= review.parameters.longest_hold
    }

    /// Returns what a verdict means after the earlier ones.
    fn in_context(&self, judgement: &Judgement, is_recent: bool) -> Verdict {
        if judgement.verdict == Verdict::CounterGap {
            // Such a gap is usual, and matters only if it interrupts a condition.
            let interrupts = if self.is(ProblemKind::Unanswered) {
                !judgement.lacks_events
            } else {
                self.pending_since.is_some() || self.gaps > 0
            };
            if interrupts && is_recent { Verdict::Blind { would_act: true } } else { Verdict::Clear }
        } else if lacks_witness(judgement) && self.has_incident() {
            // A full pool has a free slot for a moment between two jobs, so its witness comes and goes.
            Verdict::Clear
        } else {
            judgement.verdict
        }
    }

    /// Returns whether a pending condition continues a loss of data. A gap restarts the condition's `for`, so samples
    /// that are too rare for it alternate between missing and pending.
    fn track_gaps(&mut self, verdict: Verdict, review: Review<'_>) -> bool {
        if verdict.lacks_data() {
            self.gaps += u32::from(self.pending_since.is_some());
        } else if !matches!(verdict, Verdict::Pending | Verdict::NotEvaluated) {
            self.gaps = 0;
        }
        let pending = track(&mut self.pending_since, verdict == Verdict::Pending, review.now);
        self.without_data_since.is_some()
            && (pending <= review.parameters.longest_hold || self.gaps >= REPEATED_GAPS)
    }

    /// Returns for how long the policy has lacked data, and for how long that has kept it from acting.
    fn track_missing_data(
        &mut self,
        judgement: &Judgement,
        policy: &str,
        review: Review<'_>,
    ) -> (Millis, Millis) {
        let is_blind = judgement.verdict == Verdict::Blind { would_act: true };
        if !is_blind {
            self.blind_before = Millis::ZERO;
        } else if review.blind_before_restart.contains(policy) {
            self.blind_before = review.page_after.max(judgement.hold);
        } else if self.blind_since.is_none() && review.follows_restart {
            self.blind_before = review.agreed.since(judgement.since.unwrap_or(review.agreed));
        }
        let without_data = track(&mut self.without_data_since, judgement.verdict.lacks_data(), review.now);
        let blind = track(&mut self.blind_since, is_blind, review.now);
        if is_blind {
            self.last_blind = review.now;
        }
        (without_data.plus(self.blind_before), blind.plus(self.blind_before))
    }

    /// Ends the incident after a pause that is longer than the time between two exports.
    fn follow_incident(&mut self, verdict: Verdict, review: Review<'_>) {
        let was_unanswered = self.is(ProblemKind::Unanswered);
        let has_recovered_unseen = verdict == Verdict::Clear && self.is(ProblemKind::PolicyBlind);
        let Some(incident) = &mut self.incident else { return };
        incident.has_paused |= verdict == Verdict::Clear;
        // Lost data is no recovery, even if a plan was in flight.
        let is_hidden = verdict == Verdict::Blind { would_act: true } && !incident.has_paused;
        incident.may_predate_fault |= is_hidden && !was_unanswered;
        if let Some(fault) = self.fault.as_mut().filter(|_| is_hidden && was_unanswered) {
            fault.lasted = review.agreed.since(incident.since);
        }
        if verdict == Verdict::Pending || is_hidden || was_unanswered && verdict != Verdict::Clear {
            incident.last_seen = review.now;
        }
        let longest_pause = review.parameters.longest_hold.min(review.page_after);
        // A condition that ends before its `for` time is no symptom.
        let was_spike = verdict == Verdict::Clear && self.pending_since.is_some();
        if verdict == Verdict::Held
            || was_spike
            || has_recovered_unseen
            || time_between(incident.last_seen, review.now) > longest_pause
        {
            self.incident = None;
        }
    }

    /// Makes the fault of an unanswered symptom count from the start of its incident.
    fn join_incident(&mut self, fault: &mut Fault, review: Review<'_>) {
        let since = fault.problem.since_ms.unwrap_or(review.agreed);
        let incident = self.incident.get_or_insert(Incident::new(since, review));
        incident.last_seen = review.now;
        incident.has_recurred |= std::mem::take(&mut incident.has_paused);
        fault.problem.since_ms = Some(incident.since);
        fault.lasted = review.agreed.since(incident.since);
        fault.is_settled = incident.may_predate_fault || incident.has_recurred;
    }
}

fn policy_fault(kind: ProblemKind, judgement: Judgement, policy: &str) -> Fault {
    let Judgement { verdict, since, obstacle, causes, consequences, .. } = judgement;
    let mut fault = Fault::new(kind, Subject::Policy(policy.to_owned()), "")
        .since(since)
        .paging_only_if(verdict != Verdict::Blind { would_act: false })
        .caused_by(causes);
    fault.consequences = consequences;
    if let Some(obstacle) = obstacle {
        fault.problem.cause = obstacle.summary;
        fault.problem.details.push(escape_line(&obstacle.step.detail).into_owned());
        if let Some(next) = obstacle.next {
            fault.problem.next = format!("{next}; for details, run {}", fault.problem.next);
        }
    }
    fault
}

#[cfg(test)]
mod tests {
    use super::{Judgement, Millis, Parameters, PolicyState, Review, UnixMillis, Verdict};
    use crate::explanation::{Link, Obstacle, StepState};
    use quorate_documents::rules::Rules;

    const PAGE_AFTER: Millis = Millis::from_secs(600);
    const START: UnixMillis = UnixMillis::new(1_800_000_000_000);

    /// Returns the windows, of the first 120, in which the policy pages. The verdicts repeat, one letter for each window.
    /// If `age` is given, the process has just restarted, and the first verdict's state is that many seconds old.
    /// Capital letters are the verdicts of a model.
    fn paging_windows(verdicts: &str, age: Option<u64>) -> Vec<u64> {
        let parameters = Parameters::defaults_for_rules(Rules::Three, Millis::from_secs(10));
        let mut state = PolicyState::default();
        let mut before = verdicts.chars().next();
        let mut since = START.minus(Millis::from_secs(age.unwrap_or(0)));
        let mut pages = Vec::new();
        let mut pageable = Millis::ZERO;
        for (window, letter) in (0..120).zip(verdicts.chars().cycle()) {
            let now = Millis::from_secs(10 * window);
            let agreed = START.plus(now);
            if before.replace(letter) != Some(letter) {
                since = agreed;
            }
            let verdict = match letter.to_ascii_lowercase() {
                'u' => Verdict::Unanswered,
                'b' => Verdict::Blind { would_act: true },
                'p' => Verdict::Pending,
                'g' => Verdict::CounterGap,
                'x' => Verdict::Exhausted,
                'i' => Verdict::InProgress,
                'w' => Verdict::Held,
                _ => Verdict::Clear,
            };
            let obstacle = (letter == 'w').then(|| {
                Obstacle::new((Link::Witness, StepState::Blocked), "unwitnessed", "", String::new())
            });
            let follows_restart = age.is_some() && window < 6;
            let review = Review {
                now,
                agreed,
                follows_restart,
                blind_before_restart: &[].into(),
                page_after: PAGE_AFTER,
                parameters: &parameters,
            };
            state.update(
                Judgement {
                    since: (!letter.is_uppercase()).then_some(since),
                    ..Judgement::new(verdict, obstacle)
                },
                "backlog",
                review,
            );
            if let Some(mut fault) = state.fault.clone() {
                pageable = if fault.may_page { pageable } else { now };
                fault.observed_for = super::time_between(pageable, now);
                pages.extend(fault.pages(PAGE_AFTER).then_some(window));
            } else {
                pageable = now;
            }
        }
        pages
    }

    #[test]
    fn a_page_starts_after_its_delay_and_lasts_unless_a_recovery_is_observed() {
        for (name, verdicts, age, first) in [
            ("a lasting symptom", "u", None, Some(60)),
            ("gaps that restart `for`", "uuuuuuuuuuubbbpppppp", None, Some(60)),
            ("a witness that comes and goes", "uuuuuuuuuw", None, Some(60)),
            ("a witness that no longer confirms", &format!("uwu{}", "w".repeat(117)), None, None),
            (
                "lost data after an attempt",
                &format!("uuiii{}{}", "b".repeat(54), "u".repeat(61)),
                None,
                Some(60),
            ),
            ("the same after a pause", &format!("u.uii{}{}", "b".repeat(54), "u".repeat(61)), None, Some(60)),
            (
                "a recovery after lost data",
                &format!("uuiii{}..u{}", "b".repeat(54), ".".repeat(58)),
                None,
                None,
            ),
            ("further attempts", "xxxxxi", None, Some(60)),
            ("events in every third window", "u..", None, Some(60)),
            ("samples that are too rare for `for`", "bbbppppppppp", None, Some(60)),
            ("a symptom that paged before a restart", "u", Some(900), Some(0)),
            ("a policy that was blind before a restart", "b", Some(900), Some(0)),
            ("gaps in a counter that restart `for`", "pppggg", None, Some(63)),
            ("gaps in a counter that interrupt a symptom", "uuuuuuuuuuugggpppppp", None, Some(60)),
            ("a counter that ends with its process", &format!("p{}", "g".repeat(119)), None, None),
            ("gaps in a counter without a symptom", "ggg.", None, None),
            ("bursts of events between exports without any", "ppgg.", None, None),
            ("separate short symptoms", "uuuuuu............", None, None),
            ("short gaps", "bb......", None, None),
            ("gaps that always precede the end of `for`", "ppppppppppppppppppbb", None, Some(118)),
            ("one gap in a long `for`", "ppppppppppppppppppbbppppppppppppppppppiiii", None, None),
            ("spikes after a symptom that had returned", &format!("u.u{}", "p.".repeat(60)), None, None),
            ("one minute with gaps in a long `for`", &format!("pbppbppb{}", "p".repeat(112)), None, None),
            ("plans that are being applied", "i", None, None),
            (
                "one missed goal while blind",
                &format!("{}U{}", "b".repeat(45), "b".repeat(74)),
                None,
                Some(60),
            ),
            ("a model in a cooldown between two gaps", &format!("bbbbb{}", "I".repeat(60)), None, None),
            ("a blind model that makes plans", "bbbbbbbbII", None, Some(60)),
            (
                "a blind model that misses its goal",
                &format!("{}{}", "b".repeat(50), "U".repeat(70)),
                None,
                Some(60),
            ),
            (
                "a model whose data returns",
                &format!("{}{}", "b".repeat(55), "IIIIIIIIII.".repeat(6)),
                None,
                None,
            ),
        ] {
            assert_eq!(paging_windows(verdicts, age), Vec::from_iter(first.unwrap_or(120)..120), "{name}");
        }
    }

    #[test]
    fn a_page_ends_with_its_symptom_or_one_pause_after_a_symptom_that_had_returned() {
        let recovery = ".".repeat(50);
        assert_eq!(paging_windows(&format!("{}{recovery}", "u".repeat(70)), None), Vec::from_iter(60..70));
        assert_eq!(paging_windows(&format!("u.{}{recovery}", "u".repeat(68)), None), Vec::from_iter(60..79));
    }
}
