//! A worker: the task of one target. It lets the rules decide, acts, and sends receipts.
//!
//! It decides nothing itself, and waits for no other target but through its engine's turns. Invariant: a step's state is on disk
//! before the step touches the target or the network.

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

/// One judgement asks for at most a plan and a state before it is final; one more change may follow.
const STEPS_PER_ROUND: usize = 6;
/// How soon a target is read again that could not be. What it asks for itself is heeded up to a minute.
const ENGINE_LIMITS: EdgeLimits = EdgeLimits {
    at_once: 1,
    first: Millis::new(500),
    longest: Millis::from_secs(5),
    longest_asked: Millis::from_secs(60),
};
/// How often the last receipt is sent before an agent ends that has seen a contradiction. A later start goes on.
const LAST_ATTEMPTS: usize = 5;

#[derive(Debug)]
pub(crate) struct Worker<A> {
    common: Arc<Common>,
    /// Changes with each of the follower's rounds.
    rounds: watch::Receiver<View>,
    trust: Trust,
    state: AgentState,
    head: Option<Arc<Certified<Head>>>,
    freshness: Freshness,
    actuator: A,
    engine: Engine,
    /// Held from the first reading to the last, so that no queue lies between comparing and setting.
    turn: Option<Turn>,
    /// Whether this target can be read.
    edge: SharedEdge,
    envelopes_folder: Option<PathBuf>,
    grant: Grant,
    /// Whether the target no longer qualifies, so that the worker ends.
    is_dismissed: bool,
    /// When the next routine read is due. `None` means at once.
    next_look: Option<Instant>,
    /// When the newest receipt was made. Older lists do not show the target's state.
    changed_at: UnixMillis,
    /// How many of the follower's refused heads are in the state's count.
    refused_heads: u64,
    /// When to try again without waiting for a round.
    retry_at: Option<Instant>,
    fetching: Backoff,
    sending: Backoff,
    /// Whether an earlier run has accounted for the contradiction.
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
        // Of many targets, only those with a plan get a folder.
        if worker.common.scope == Scope::One {
            worker.keep_root()?;
        }
        if let Some(newest) = worker.state.outbox().last() {
            worker.keep("receipt.json", newest)?;
        }
        Ok(Box::new(worker))
    }

    /// Works until the agent halts or the target no longer qualifies, and returns the target. It and its steps are boxed, so that an idle target costs little memory.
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
        // A stop that the follower has just admitted must outlast this process.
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

    /// Takes what the follower has admitted. Returns whether the head's mark rose.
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
            // The cluster works, and one target's receipts are no load.
            self.sending = Backoff::default();
        }
        // AGENT-2: a state that was moved here from the agent of one target may know a newer head than the follower.
        self.head = head.filter(|head| self.state.head().is_some_and(|own| own.digest == head.digest()));
        (self.trust.shard, self.freshness) = (mark.shard, freshness);
        Ok(has_risen)
    }

    /// What a judgement rests on: the target's line in the head, and whether heads are stale.
    fn premises(&self, head: Option<&Certified<Head>>, freshness: Freshness) -> (Option<HeadEntry>, bool) {
        let entry = head.and_then(|head| entry_of(head.document(), &self.trust.target)).cloned();
        (entry, freshness.is_stale(self.trust.stale_after, self.common.stopwatch.elapsed()))
    }

    /// Follows the rules' steps until there is nothing more to do. Each is judged by the newest head: operators may stop the
    /// target while it is read or waits for its turn.
    async fn act(&mut self) -> Result<(), AgentError> {
        let (mut plan, mut observed, mut judged_by) = (None, None, None);
        for _ in 0..STEPS_PER_ROUND {
            let has_risen = self.catch_up().await?;
            let premises = self.premises(self.head.as_deref(), self.freshness);
            let permission = self.permission().await?;
            self.is_dismissed = permission == Permission::End;
            match permission {
                Permission::Act => {}
                // Stale heads allow only the rollback of a plan that was applied under a confirmed roster.
                Permission::AwaitRoster if premises.1 => {}
                Permission::AwaitRoster | Permission::Wait | Permission::End => {
                    self.common.observations.forget(&self.trust.target);
                    self.next_look = None;
                    return Ok(());
                }
            }
            // Only a new head ends this, and judging it again means parsing the old one.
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

    /// Waits for a turn at the engine.
    async fn wait_for_turn(&self, priority: Priority) -> Option<Turn> {
        self.unless_interrupted(self.engine.turn(if self.edge.is_away() { Priority::Low } else { priority }))
            .await
    }

    /// Runs `work`, but gives up when the agent ends, or when the step that wanted it may no longer be the right one.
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

    /// The target's state, unless it cannot be read now.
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
            // Nobody can read what people know. An agent that was killed while it told them tells them again.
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

    /// Accounts for a contradiction, and gives the replicas the receipts that are due.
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

    /// The receipt that tells the quorum of the stop. What the target has been given stays noted as it was.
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
