//! The worker task of one target. It calls the decision logic, performs the resulting steps and sends
//! receipts.
//!
//! It makes no decisions itself, and waits for other targets only through its engine's concurrency limit.
//! Invariant: the state for a step is written to disk before the step accesses the target or the network.

use std::{path::PathBuf, sync::Arc};

use tokio::{sync::watch, time::Instant};

mod applying;
mod grant;
mod observing;
mod receipts;
mod telling;

pub(crate) use self::grant::Grant;
use self::{applying::When, grant::Permission, receipts::Backoff, telling::Told};
use crate::{
    actuator::{Actuator, ActuatorError},
    common::{Common, Halt, REST, Scope, ShardView, View},
    engine::{Engine, Priority, Turn},
    error::AgentError,
    event::Event,
    fault::{Fault, FaultKind},
};
use quorate_documents::{
    certified::Certified,
    head::{Head, HeadEntry},
    plan::{DesiredState, Limits, Plan},
    receipt::{Outcome, Refusal},
    state_report::Found,
};
use quorate_execute::agent::{
    AgentState, Equivocation, Freshness, Idle, Progress, Situation, Step, Trust, entry_of, judge,
};
use quorate_runtime::{causes::with_causes, clock::wall_clock, edge::EdgeLimits, edges::SharedEdge};
use quorate_types::{CycleNumber, Digest, Millis, Shard, TargetId, UnixMillis};

/// The maximum number of steps per round. A decision needs at most one plan fetch and one read before it is
/// final, and one more change may follow.
const STEPS_PER_ROUND: usize = 6;
/// The backoff for retrying a target that could not be read. A `Retry-After` delay from the engine is honored
/// for up to one minute.
const ENGINE_LIMITS: EdgeLimits = EdgeLimits {
    at_once: 1,
    first: Millis::new(500),
    longest: Millis::from_secs(5),
    longest_asked: Millis::from_secs(60),
};
/// The number of attempts to send the final receipt before the agent exits because of a contradiction. The
/// next start resumes sending.
const LAST_ATTEMPTS: usize = 5;

#[derive(Debug)]
pub(crate) struct Worker<A> {
    common: Arc<Common>,
    /// The agent's view of the cluster. It is marked as changed after each of the follower's rounds.
    rounds: watch::Receiver<View>,
    trust: Trust,
    state: AgentState,
    head: Option<Arc<Certified<Head>>>,
    freshness: Freshness,
    actuator: A,
    engine: Engine,
    /// The engine permit. It is held from the first read to the last, so that the worker never queues between
    /// comparing and setting the state.
    turn: Option<Turn>,
    /// The circuit breaker for reads of this target.
    edge: SharedEdge,
    envelopes_folder: Option<PathBuf>,
    grant: Grant,
    /// Whether the target no longer qualifies, in which case the worker exits.
    is_dismissed: bool,
    /// The time when the next routine read is due. `None` means immediately.
    next_look: Option<Instant>,
    /// The time when the latest receipt was created. A target list read before then is out of date.
    changed_at: UnixMillis,
    /// The number of heads rejected by the follower that have already been added to this target's count.
    refused_heads: u64,
    /// The time to retry without waiting for the follower's next round.
    retry_at: Option<Instant>,
    fetching: Backoff,
    sending: Backoff,
    /// Whether the contradiction was already recorded at startup, in which case an earlier run has reported
    /// it.
    began_stopped: bool,
    told: Told,
}

impl<A: Actuator> Worker<A> {
    pub(crate) fn new(
        common: Arc<Common>,
        (target, grant): (TargetId, Grant),
        mut state: AgentState,
        actuator: A,
        engine: Engine,
    ) -> Result<Box<Self>, AgentError> {
        state.sign_outbox(&common.key);
        let envelopes_folder = common.envelopes_folder.as_ref().map(|folder| match common.scope {
            Scope::One => folder.clone(),
            Scope::Many => folder.join(target.file_name()),
        });
        let mut rounds = common.view.subscribe();
        if rounds.borrow().of(&target).is_some_and(|shard| shard.head.is_some()) {
            rounds.mark_changed();
        }
        let trust = common.trust(&rounds.borrow(), &target, Shard::new(0));
        let edge = SharedEdge::new(engine.name(), ENGINE_LIMITS);
        common.insight.add(target, edge.clone());
        let worker = Self {
            rounds,
            trust,
            head: None,
            freshness: Freshness::start(state.head(), Millis::ZERO),
            state,
            actuator,
            engine,
            turn: None,
            edge,
            envelopes_folder,
            grant,
            is_dismissed: false,
            next_look: None,
            changed_at: UnixMillis::ZERO,
            refused_heads: 0,
            retry_at: None,
            fetching: Backoff::default(),
            sending: Backoff::default(),
            began_stopped: common.contradiction().is_some(),
            told: Told::default(),
            common,
        };
        // In a fleet agent, only targets that have a plan get a directory.
        if worker.common.scope == Scope::One {
            worker.keep_root()?;
        }
        if let Some(newest) = worker.state.outbox().last() {
            worker.keep("receipt.json", newest)?;
        }
        Ok(Box::new(worker))
    }

    /// Runs until the agent halts or the target no longer qualifies, and returns the target. The worker and
    /// its steps are boxed so that an idle target uses little memory.
    pub(crate) async fn run(mut self: Box<Self>) -> Result<TargetId, AgentError> {
        while !self.common.halt.borrow().holds() {
            Box::pin(self.settle(When::Later)).await?;
            self.turn = None;
            let retry_at = self.retry_at.take();
            tokio::select! {
                biased;
                () = self.common.until(Halt::holds) => break,
                _ = self.rounds.changed() => {}
                () = tokio::time::sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
            }
            Box::pin(self.act()).await?;
            self.turn = None;
            if self.is_dismissed {
                self.common.observations.forget(&self.trust.target);
                return Ok(self.trust.target);
            }
            // Replicas refuse receipts for a removed target.
            if self.told.idle != Some(Idle::Removed) {
                Box::pin(self.send_receipts()).await?;
            }
        }
        // Persist a stop that the follower has just accepted, so that it survives a restart.
        self.catch_up().await?;
        if let Some(proof) = self.common.contradiction() {
            Box::pin(self.stop(&proof)).await?;
        }
        Ok(self.trust.target)
    }

    fn retry_by(&mut self, at: Instant) {
        self.retry_at = Some(self.retry_at.map_or(at, |earlier| earlier.min(at)));
    }

    async fn save(&self) -> Result<(), AgentError> {
        self.common.save(&self.trust.target, &self.state).await
    }

    /// Copies the follower's latest roots and head into the worker. Returns whether the head's high-water
    /// mark advanced.
    async fn catch_up(&mut self) -> Result<bool, AgentError> {
        let (roots, shard) = {
            let view = self.rounds.borrow();
            self.trust.stale_after = self.common.stale_after(&view);
            let is_new = !Arc::ptr_eq(view.roots.newest(), self.trust.roots.newest());
            (is_new.then(|| view.roots.clone()), view.of(&self.trust.target).cloned())
        };
        if let Some(roots) = roots {
            self.trust.roots = roots;
            self.keep_root()?;
        }
        let refused = self.common.refused_heads();
        self.state.count_refused_documents(refused - std::mem::replace(&mut self.refused_heads, refused));
        let Some(ShardView { head, mark, freshness, .. }) = shard else { return Ok(false) };
        let has_risen = self.state.raise_mark(&mark);
        if has_risen && self.common.scope == Scope::One {
            self.save().await?;
            // A new head shows that the cluster is up, and one target's receipts add little load, so reset
            // the backoff.
            self.sending = Backoff::default();
        }
        // AGENT-2: a state file moved here from a single-target agent may have a newer head than the
        // follower.
        self.head = head.filter(|head| self.state.head().is_some_and(|own| own.digest == head.digest()));
        (self.trust.shard, self.freshness) = (mark.shard, freshness);
        Ok(has_risen)
    }

    /// Returns the inputs that a decision depends on: the target's entry in the head, and whether heads are
    /// stale.
    fn premises(&self, head: Option<&Certified<Head>>, freshness: Freshness) -> (Option<HeadEntry>, bool) {
        let entry = head.and_then(|head| entry_of(head.document(), &self.trust.target)).cloned();
        (entry, freshness.is_stale(self.trust.stale_after, self.common.stopwatch.elapsed()))
    }

    /// Performs the steps returned by the decision logic until none are left. Each step is decided against
    /// the latest head, because an operator may stop the target during a read or while it waits for a permit.
    async fn act(&mut self) -> Result<(), AgentError> {
        let (mut plan, mut observed, mut judged_by) = (None, None, None);
        for _ in 0..STEPS_PER_ROUND {
            let has_risen = self.catch_up().await?;
            let premises = self.premises(self.head.as_deref(), self.freshness);
            let permission = self.permission().await?;
            self.is_dismissed = permission == Permission::End;
            match permission {
                Permission::Act => {}
                // With stale heads, the only possible action is to roll back a plan that was applied under a
                // confirmed roster.
                Permission::AwaitRoster if premises.1 => {}
                Permission::AwaitRoster | Permission::Wait | Permission::End => {
                    self.common.observations.forget(&self.trust.target);
                    self.next_look = None;
                    return Ok(());
                }
            }
            // Only a new head can end the hold, and deciding again would mean re-parsing the old head.
            let stays_held = premises.1 && !has_risen && self.told.idle == Some(Idle::StaleOnHold);
            if stays_held || self.common.halt.borrow().holds() {
                return Ok(());
            }
            if has_risen && self.told.idle == Some(Idle::StaleOnHold) {
                self.told.idle = None;
            }
            if judged_by.as_ref() != Some(&premises) {
                (plan, observed, judged_by) = (None, None, Some(premises));
            }
            let now = Situation {
                head: self.head.as_deref(),
                plan: plan.as_deref(),
                observed,
                freshness: self.freshness,
                monotonic: self.common.stopwatch.elapsed(),
                wall: wall_clock(),
            };
            match judge(&self.trust, &self.state, &now) {
                Step::Fetch { seq, digest } => {
                    plan = Box::pin(self.fetch(seq, digest)).await?;
                    if plan.is_none() {
                        return Ok(());
                    }
                }
                Step::Read(of) => {
                    observed = self.read(&of, Priority::Normal).await?;
                    if observed.is_none() {
                        return Ok(());
                    }
                }
                Step::Wait(idle) => {
                    self.tell_idle(idle).await?;
                    return Box::pin(self.look(idle)).await;
                }
                Step::Discard(refusal) => {
                    self.state.count_refused_documents(1);
                    return self.trouble(refusal.to_string()).await;
                }
                Step::Stop(proof) => return self.common.contradict(*proof),
                Step::Apply { plan, before, aim } => return Box::pin(self.apply(*plan, before, aim)).await,
                Step::AlreadyThere { plan, state } => {
                    self.tell_verified(&plan).await?;
                    self.tell(Event::AlreadyThere { seq: plan.document().seq, state }).await?;
                    return Box::pin(self.conclude(*plan, Outcome::Noop {}, state, state)).await;
                }
                Step::AlreadyBack { plan, state } => {
                    return Box::pin(self.conclude_taken_back(*plan, state, state)).await;
                }
                Step::Refuse { plan, why } => return Box::pin(self.refuse(*plan, why, observed)).await,
            }
        }
        Ok(())
    }

    async fn fetch(&mut self, seq: CycleNumber, digest: Digest) -> Result<Option<Vec<u8>>, AgentError> {
        self.turn = None;
        let roots = &self.trust.roots;
        let fetched = self.common.replicas.plan(&self.trust.target, seq, digest, |envelope| {
            Certified::<Plan>::verify_of_any(envelope, roots.committees())
                .map(|_| envelope.to_vec())
                .map_err(|error| Fault::new(FaultKind::of_certificate(&error), format_args!("plan: {error}")))
        });
        let mut fetched = tokio::select! {
            () = self.common.until(Halt::holds) => return Ok(None),
            fetched = fetched => fetched,
        };
        self.state.count_refused_documents(self.common.tell_faults(&fetched).await?);
        if fetched.accepted.is_empty() {
            let at = self.fetching.fail();
            self.retry_by(at);
        } else {
            self.fetching = Backoff::default();
        }
        Ok(fetched.accepted.pop())
    }

    /// Waits for an engine permit. Returns `None` if the wait is interrupted.
    async fn wait_for_turn(&self, priority: Priority) -> Option<Turn> {
        self.unless_interrupted(self.engine.turn(if self.edge.is_away() { Priority::Low } else { priority }))
            .await
    }

    /// Runs `work`, but cancels it if the agent shuts down or the inputs to the current decision change.
    async fn unless_interrupted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let premises = |view: &View| {
            view.of(&self.trust.target).map(|shard| self.premises(shard.head.as_deref(), shard.freshness))
        };
        let mut rounds = self.rounds.clone();
        let before = premises(&rounds.borrow());
        tokio::select! {
            biased;
            () = self.common.until(|halt| halt.is_ending) => None,
            done = work => Some(done),
            _ = rounds.wait_for(|view| premises(view) != before) => None,
        }
    }

    /// Reads the target's state. Returns `None` if it cannot be read right now.
    async fn read(
        &mut self,
        plan: &Certified<Plan>,
        priority: Priority,
    ) -> Result<Option<DesiredState>, AgentError> {
        let Some(attempt) = self.edge.begin() else { return Ok(None) };
        if self.turn.is_none() {
            let Some(turn) = self.wait_for_turn(priority).await else { return Ok(None) };
            self.turn = Some(turn);
        }
        if let (Limits::Notice {}, document) = (&plan.document().limits, plan.document()) {
            // A notification has no state to read. If the agent is killed while sending one, it sends it
            // again after a restart.
            let was_taken = self.told.notice == Some(plan.digest());
            return Ok(Some(if was_taken { document.desired } else { document.preconditions.state }));
        }
        match Box::pin(self.actuator.read(plan.document())).await {
            Ok(state) => {
                attempt.answered();
                Ok(Some(state))
            }
            Err(error) => {
                attempt.failed(&error, error.retry_after());
                self.read_failed(plan.document().seq, &error).await.map(|()| None)
            }
        }
    }

    async fn read_failed(&mut self, seq: CycleNumber, error: &ActuatorError) -> Result<(), AgentError> {
        self.engine.heed(error);
        self.report(Found::Unreadable, wall_clock());
        let error = with_causes(error);
        if self.told.trouble.as_ref() == Some(&error) {
            return Ok(());
        }
        self.told.trouble = Some(error.clone());
        self.tell(Event::TargetFailed { seq, error }).await
    }

    /// Records a contradiction and sends the pending receipts to the replicas.
    async fn stop(&mut self, proof: &Equivocation) -> Result<(), AgentError> {
        if self.common.scope == Scope::One {
            self.state.stop(proof.clone());
            self.save().await?;
            self.common.tell_contradiction(proof).await?;
        }
        if !self.began_stopped {
            self.account_for_stop().await?;
            self.turn = None;
        }
        for _ in 0..LAST_ATTEMPTS {
            self.sending = Backoff::default();
            self.send_receipts().await?;
            if self.state.outbox().is_empty() || self.common.halt.borrow().is_ending {
                break;
            }
            tokio::time::sleep(REST).await;
        }
        Ok(())
    }

    /// Creates the receipt that reports the contradiction to the quorum. The recorded progress of the current
    /// plan is unchanged.
    async fn account_for_stop(&mut self) -> Result<(), AgentError> {
        let Some(mark) = self.state.plan().cloned() else { return Ok(()) };
        if let Progress::Applying { .. } = mark.progress {
            return Ok(());
        }
        let Some(state) = self.read(&mark.plan, Priority::Normal).await? else { return Ok(()) };
        let outcome = Outcome::Refused { why: Refusal::Contradiction };
        self.conclude_with(mark.plan, mark.progress, outcome, state, state).await
    }
}
