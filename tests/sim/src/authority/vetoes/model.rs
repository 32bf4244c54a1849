//! The reference model: what docs/vetoes.md promises. It uses no production code or type.
//!
//! Times are seconds. The agents are alive, so a plan stays open only while it waits for an approval.

use std::collections::{BTreeMap, BTreeSet};

use super::script::{Configuration, DAGS, Gauge, PoolFault};
use crate::authority::{
    model::{HOLD, PAUSED, RUNNING, State},
    script::Target,
};

/// The number of windows within which a plan that nothing excuses must be logged.
const PATIENCE: u32 = 8;
/// The seconds within which a stall must grow the pool.
const STALL_PATIENCE: u64 = 120;
/// The seconds for which a plan waits for its approval.
pub(super) const APPROVE_WITHIN: u64 = 60;
/// The age of a window's earliest sample when the window closes.
const SAMPLE_AGE: u64 = 12;

type Check = Result<(), &'static str>;

const fn require(holds: bool, otherwise: &'static str) -> Check {
    if holds { Ok(()) } else { Err(otherwise) }
}

/// Nights and days last three minutes each.
pub(super) const fn is_night(second: u64) -> bool {
    second / 180 % 2 == 1
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Author {
    Template(Gauge),
    Calendar,
    Goal,
    Proposer,
    /// An operator's proposal, or a change in the engine.
    Person,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) author: Author,
    pub(super) from: State,
    pub(super) to: State,
    pub(super) is_rollback: bool,
    pub(super) starts_hold: bool,
}

impl Plan {
    const fn is_capped_pause(&self) -> bool {
        self.to == PAUSED
            && !self.is_rollback
            && matches!(self.author, Author::Template(_) | Author::Proposer)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Window,
    Logged(Target, Plan),
    Applied(Target),
    /// The newest plan can no longer be applied.
    Ended(Target),
    ChangedByHand(Target, State),
    Restored,
}

#[derive(Debug, Default)]
struct Dag {
    paused_by: Option<Author>,
    is_pause_from_before_restore: bool,
    changed_at: u64,
    resumed_by_person_at: u64,
    changes_by_hand: u32,
    open_plan: Option<Plan>,
    held_until: Option<u64>,
    windows_owed: u32,
}

#[derive(Debug)]
pub(super) struct Model {
    configuration: Configuration,
    /// The gauges that are 1.
    pub(super) gauges: BTreeSet<(Gauge, Target)>,
    pub(super) is_exporting: bool,
    pub(super) pool_fault: Option<PoolFault>,
    /// Since when a stall has gone without a plan.
    pub(super) stalled_since: Option<u64>,
    now: u64,
    sampled_at: u64,
    /// The first sample of each symptom that lasts.
    symptoms: BTreeMap<(Gauge, Target), u64>,
    dags: BTreeMap<Target, Dag>,
}

const fn other_than(dag: Target) -> Target {
    if matches!(dag, Target::DagA) { Target::DagB } else { Target::DagA }
}

impl Model {
    pub(super) fn new(configuration: Configuration) -> Self {
        Self {
            configuration,
            gauges: BTreeSet::new(),
            is_exporting: true,
            pool_fault: None,
            stalled_since: None,
            now: 0,
            sampled_at: 0,
            symptoms: BTreeMap::new(),
            dags: DAGS.map(|dag| (dag, Dag::default())).into(),
        }
    }

    /// Checks an event against the promises, and records it.
    pub(super) fn observe(&mut self, now: u64, event: Event) -> Check {
        self.now = now;
        match event {
            Event::Window => {
                self.sample();
                self.check_progress()?;
            }
            Event::Logged(Target::Pool, plan) => {
                let is_blind = self.pool_fault == Some(PoolFault::LostExports);
                require(!is_blind || plan.to <= plan.from, "a pool grew without a count of its completions")?;
                self.stalled_since = None;
            }
            Event::Logged(target, plan) => {
                self.check_evidence(target, plan)?;
                self.check_limits(target, plan)?;
                self.check_resume(target, plan)?;
                self.dag(target).open_plan = Some(plan);
                self.dag(target).windows_owed = 0;
            }
            Event::Applied(Target::Pool) | Event::Ended(Target::Pool) => {}
            Event::Applied(target) => {
                let plan = self.dag(target).open_plan.take().ok_or("a plan was applied after its end")?;
                self.record_change(target, plan);
            }
            Event::Ended(target) => self.dag(target).open_plan = None,
            Event::ChangedByHand(target, to) => {
                self.dag(target).changes_by_hand += 1;
                let change =
                    Plan { author: Author::Person, from: to, to, is_rollback: false, starts_hold: false };
                self.record_change(target, change);
            }
            Event::Restored => self.restore(),
        }
        Ok(())
    }

    fn dag(&mut self, target: Target) -> &mut Dag {
        self.dags.entry(target).or_default()
    }

    fn sample(&mut self) {
        if !self.is_exporting {
            self.symptoms.clear();
            return;
        }
        self.sampled_at = self.now - SAMPLE_AGE;
        self.symptoms.retain(|gauge, _| self.gauges.contains(gauge));
        for gauge in &self.gauges {
            self.symptoms.entry(*gauge).or_insert(self.now);
        }
    }

    fn record_change(&mut self, target: Target, plan: Plan) {
        let now = self.now;
        let dag = self.dag(target);
        dag.changed_at = now;
        dag.paused_by =
            (plan.to == PAUSED).then_some(if plan.is_rollback { Author::Person } else { plan.author });
        dag.is_pause_from_before_restore = false;
        dag.held_until = plan.starts_hold.then_some(now + HOLD);
        if plan.to == RUNNING && plan.author == Author::Person && !plan.is_rollback {
            dag.resumed_by_person_at = now;
        }
    }

    fn restore(&mut self) {
        self.stalled_since = None;
        for dag in self.dags.values_mut() {
            dag.is_pause_from_before_restore = dag.paused_by.is_some();
            dag.windows_owed = 0;
        }
    }

    fn check_evidence(&self, target: Target, plan: Plan) -> Check {
        let dag = &self.dags[&target];
        if plan.author == Author::Calendar && plan.to == PAUSED {
            let mut since_resume = dag.resumed_by_person_at..=self.now;
            return require(
                !since_resume.all(is_night),
                "a calendar undid a person's resume in the same night",
            );
        }
        let Author::Template(gauge) = plan.author else { return Ok(()) };
        require(self.sampled_at > dag.changed_at, "a plan rests on a sample from before the last change")?;
        let since = self.symptoms.get(&(gauge, target)).ok_or("a plan has no symptom")?;
        let is_new = *since > dag.resumed_by_person_at;
        require(plan.to != PAUSED || is_new, "a DAG was paused for a symptom that a person had answered")
    }

    fn check_limits(&self, target: Target, plan: Plan) -> Check {
        let other = &self.dags[&other_than(target)];
        let is_other_changing = other.open_plan.is_some_and(|open| !open.is_rollback);
        let has_room = self.configuration.max_changing > 1 || !is_other_changing;
        require(plan.is_rollback || has_room, "more members change than `max_changing` allows")?;
        require(
            !plan.is_capped_pause() || !self.is_cap_used_by(other),
            "more DAGs are paused than the cap allows",
        )
    }

    fn is_cap_used_by(&self, dag: &Dag) -> bool {
        let is_paused = matches!(dag.paused_by, Some(Author::Template(_) | Author::Proposer));
        self.configuration.max_paused == 1
            && (is_paused || dag.open_plan.is_some_and(|open| open.is_capped_pause()))
    }

    fn check_resume(&self, target: Target, plan: Plan) -> Check {
        let dag = &self.dags[&target];
        if plan.to != RUNNING {
            return Ok(());
        }
        let has_paged = dag.paused_by == Some(Author::Template(Gauge::Failing));
        require(plan.author != Author::Calendar || !has_paged, "a calendar resumed a pause that pages")?;
        // The proposer needs no approval, and gets none.
        if plan.author == Author::Proposer && !plan.is_rollback {
            require(!has_paged, "a proposer resumed a pause that pages")?;
            require(!dag.is_pause_from_before_restore, "a proposer resumed a pause from before a restore")?;
        }
        let is_by_policy = matches!(plan.author, Author::Template(_) | Author::Calendar);
        require(
            !is_by_policy || !dag.is_pause_from_before_restore,
            "a policy resumed a pause from before a restore",
        )?;
        require(!plan.is_rollback || !self.is_scheduled_pause(), "a hold ended inside a scheduled pause")
    }

    /// The control cycle judges the window that has just ended.
    const fn is_scheduled_pause(&self) -> bool {
        self.configuration.has_nights && is_night(self.now) && is_night(self.now - 10)
    }

    fn check_progress(&mut self) -> Check {
        let is_in_time = self.stalled_since.is_none_or(|since| self.now < since + STALL_PATIENCE);
        require(is_in_time, "a stall that the counter shows did not grow the pool")?;
        for target in DAGS {
            let is_owed = self.is_pause_owed(target) || self.is_resume_owed(target);
            let dag = self.dag(target);
            dag.windows_owed = if is_owed { dag.windows_owed + 1 } else { 0 };
            require(dag.windows_owed <= PATIENCE, "a plan that no veto applies to was never made")?;
        }
        Ok(())
    }

    /// Returns whether the versioned rules have no reason to hold back a policy's plan.
    fn is_free(&self, target: Target) -> bool {
        let dag = &self.dags[&target];
        let other = &self.dags[&other_than(target)];
        // Repeated changes by hand make a target contested.
        dag.changes_by_hand < 2
            && dag.held_until.is_none()
            && dag.open_plan.is_none()
            && other.open_plan.is_none()
            && other.changed_at + 20 < self.now
    }

    fn is_pause_owed(&self, target: Target) -> bool {
        let dag = &self.dags[&target];
        let other = &self.dags[&other_than(target)];
        let since = self.symptoms.get(&(Gauge::Failing, target));
        self.is_free(target)
            && self.is_exporting
            && dag.paused_by.is_none()
            // The first window after a resume may hold samples from before it.
            && since.is_some_and(|since| *since > dag.resumed_by_person_at + 10)
            && (self.configuration.max_paused > 1 || other.paused_by.is_none())
    }

    fn is_resume_owed(&self, target: Target) -> bool {
        let dag = &self.dags[&target];
        let is_day = !self.configuration.has_nights || !is_night(self.now);
        let is_hold_over = dag.paused_by.is_some() && dag.held_until.is_some_and(|until| self.now > until);
        let is_night_over = dag.paused_by == Some(Author::Calendar) && self.is_free(target);
        is_day && !dag.is_pause_from_before_restore && (is_hold_over || is_night_over)
    }
}
