//! The follower polls the replicas for heads and roots on behalf of all of an agent's targets.
//!
//! It never accesses a target. Invariant: workers see a head only after f + 1 replicas have responded and the
//! head has passed validation.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::time::Instant;

use crate::{
    context::{AgentContext, AgentScope, MIN_POLL_INTERVAL},
    error::AgentError,
    event::AgentEvent,
    fault::{ResponseFault, ResponseFaultKind},
    pull::{HeadPollRequest, HeadValidation, PendingHeadRequests, RequestRoundResult, RequestedShards},
    state_file::AgentStateDir,
    view::{AgentView, ShardRoster, ShardView},
};
use quorate_documents::{certified::Certified, head::Head};
use quorate_execute::agent::{
    Equivocation, HeadFreshnessTracker, HeadHighWaterMark, HeadRefusal, TrustConfig, admit_head,
    check_high_water_mark, find_head_entry, newest_head, verify_head,
};
use quorate_types::{Envelope, HeadNumber, Shard, TargetId};

/// The number of shards in a request for heads is rounded up to a multiple of this value (32 shards hold
/// 8,192 targets). The agent derives that number, and from it the response size limit, from certified heads,
/// so a single replica cannot raise the limit.
const SHARD_COUNT_GRANULARITY: usize = 32;

/// The shards whose heads the agent polls for.
#[derive(Clone, Debug)]
pub(crate) enum HeadSubscription {
    /// The shard of one target.
    Target { target: TargetId, shard: Shard, is_guess: bool },
    /// The agent polls all shards, until it finds the shard whose head lists this target.
    Search(TargetId),
    /// The agent polls all shards, because a new target may appear in any of them.
    All,
}

#[derive(Debug)]
pub(crate) struct HeadFollower {
    context: Arc<AgentContext>,
    state_dir: AgentStateDir,
    subscription: HeadSubscription,
    pending_requests: PendingHeadRequests,
    /// The number of replicas that responded in the last round.
    answered: Option<usize>,
    /// The earliest time at which the agent polls for heads again. Set only if the last poll returned nothing
    /// new.
    next_round_at: Option<Instant>,
}

/// Conclusions drawn from the heads that were rejected in one polling round, for example that a newer epoch
/// exists or that two certified heads conflict.
#[derive(Default)]
struct RejectedHeadSignals {
    contradiction: Option<Box<Equivocation>>,
    has_newer_epoch: bool,
    is_wrong_guess: bool,
}

type CertifiedHeads = Vec<Certified<Head>>;

impl HeadFollower {
    /// Creates the task that polls for heads. `marks` has the newest head of each shard that earlier runs of
    /// the agent accepted, and each shard's state is restored from it and from the saved roster.
    pub(crate) fn new(
        context: Arc<AgentContext>,
        state_dir: AgentStateDir,
        subscription: HeadSubscription,
        marks: impl IntoIterator<Item = HeadHighWaterMark>,
    ) -> Self {
        context.view.send_modify(|view| {
            for mark in marks {
                let roster = ShardRoster::load_saved(&context.paths, mark.shard);
                // `stale_after` is how long a head stays fresh. Until a new head arrives, the longest saved
                // value applies. `max` prefers any value to `None`.
                view.stale_after = view.stale_after.max(roster.stale_after());
                if let Some(head) = mark.head() {
                    update_target_shards(view, &head, context.scope);
                    view.stale_after = view.stale_after.max(head.stale_after);
                }
                let freshness = HeadFreshnessTracker::start(Some(&mark), context.stopwatch.elapsed());
                view.shards
                    .insert(mark.shard, ShardView { head: None, mark: Arc::new(mark), freshness, roster });
            }
        });
        let pending_requests = PendingHeadRequests::default();
        Self { context, state_dir, subscription, pending_requests, answered: None, next_round_at: None }
    }

    pub(crate) const fn context(&self) -> &Arc<AgentContext> {
        &self.context
    }

    /// For a single-target agent, switches to the shard in which an earlier run found the target. If no run
    /// has found it, marks the configured shard as a guess.
    pub(crate) fn restore_or_guess_shard(&mut self) {
        if let HeadSubscription::Target { target, shard, is_guess } = &mut self.subscription {
            let saved_shard = self.context.view.borrow().target_shards.get(target).copied();
            *shard = saved_shard.unwrap_or(*shard);
            *is_guess = saved_shard.is_none();
        }
    }

    /// Polls the replicas for heads once, then wakes the worker task of each target.
    pub(crate) async fn run_round(&mut self) -> Result<(), AgentError> {
        if let Some(until) = self.next_round_at {
            tokio::time::sleep_until(until).await;
        }
        let started = Instant::now();
        let has_news = self.poll_new_heads().await?;
        // A round without news may have returned at once, so wait before the next to avoid a busy loop.
        self.next_round_at = (!has_news).then_some(started + MIN_POLL_INTERVAL);
        // Wake the workers even if nothing changed, so that they detect stale heads.
        self.context.view.send_modify(|_| {});
        Ok(())
    }

    /// Builds the long-poll request for heads that are newer than those that the agent has.
    fn build_request(&self) -> HeadPollRequest {
        let view = self.context.view.borrow();
        // After a restart, only the number of each shard's head is known, so its current head is requested
        // again.
        let with_head = view.shards.iter().filter(|(_, shard_view)| shard_view.head.is_some());
        let shards = match &self.subscription {
            HeadSubscription::Target { target, shard, .. } => {
                RequestedShards::Of { target: target.clone(), shard: *shard }
            }
            HeadSubscription::Search(_) | HeadSubscription::All => {
                // Ask for more shards than are known, so that new ones are found.
                let count = (view.shards.len() + 1).next_multiple_of(SHARD_COUNT_GRANULARITY);
                RequestedShards::First {
                    agent: self.context.key.public().id(),
                    count: u16::try_from(count).unwrap_or(u16::MAX),
                }
            }
        };
        let known_head_numbers =
            with_head.map(|(shard, shard_view)| (*shard, shard_view.mark.number)).collect();
        let stale_after_seconds = self.context.stale_after(&view).as_millis() / 1_000;
        // Wait for a third of `stale_after`, so that two responses can be lost before heads become stale.
        // Wait at least 1 s, so that idle replicas are not polled in a busy loop.
        let wait_seconds = (stale_after_seconds / 3).max(1);
        HeadPollRequest { shards, after: known_head_numbers, wait_seconds }
    }

    /// Polls the replicas for new heads, and stores those that are valid. It may instead switch to the next
    /// epoch's root, widen the search to all shards, or halt the agent. Returns `true` if there is news, so
    /// that the next poll can start at once.
    async fn poll_new_heads(&mut self) -> Result<bool, AgentError> {
        let context = Arc::clone(&self.context);
        let request = Arc::new(self.build_request());
        let subscription = &self.subscription;
        // The validator notes here what rejected heads reveal: a newer epoch, a conflict or a wrong shard.
        let mut signals = RejectedHeadSignals::default();
        let round = context.replicas.poll_heads(
            &mut self.pending_requests,
            &request,
            |envelopes, original_request| {
                let view = context.view.borrow();
                let mut validator = HeadResponseValidator {
                    view: &view,
                    current_request: &request,
                    original_request,
                    signals: &mut signals,
                };
                match subscription {
                    HeadSubscription::Target { target, shard, is_guess } => validator.validate_for_target(
                        &context.trust_config(&view, target, *shard),
                        *is_guess,
                        envelopes,
                    ),
                    HeadSubscription::Search(_) | HeadSubscription::All => {
                        validator.validate_for_all_shards(envelopes)
                    }
                }
            },
        );
        let round = round.await;

        let have_enough_responded = round.answered >= context.replicas.required_responses();
        // Too few replicas serve this epoch, and one sent a head of a later one, so the cluster may have
        // moved on.
        let may_be_in_old_epoch = signals.has_newer_epoch && !have_enough_responded;
        if may_be_in_old_epoch && self.switch_to_next_root().await? {
            return Ok(true);
        }
        if context.replicas.is_key_refused(&round) {
            // The replicas refuse the key, so another agent may serve the targets by now (AGENT-13).
            self.forget_heads();
        }
        self.emit_round_events(&round).await?;
        if let Some(proof) = signals.contradiction {
            context.halt_on_contradiction(*proof)?;
            return Ok(false);
        }
        // A single-target agent has asked for a shard that does not list its target.
        if signals.is_wrong_guess && self.search_all_shards().await? {
            return Ok(true);
        }
        // Without f + 1 responses, all heads could come from faulty replicas that withhold a newer one.
        if have_enough_responded {
            self.store_newest_heads(round.accepted.into_iter().flatten())
        } else {
            Ok(false)
        }
    }

    /// Makes a single-target agent search all shards, after it has polled one that lacks its target. Returns whether
    /// the subscription has changed.
    async fn search_all_shards(&mut self) -> Result<bool, AgentError> {
        let HeadSubscription::Target { target, shard, .. } = &self.subscription else { return Ok(false) };
        let why = format!("shard {shard} does not contain target {target}: waiting for a head that lists it");
        self.subscription = HeadSubscription::Search(target.clone());
        self.context.emit(None, AgentEvent::Idle { why }).await?;
        Ok(true)
    }

    /// Drops every shard's head, so that no plan is applied. It also restarts the timers after which the
    /// heads count as stale, so that nothing is rolled back either.
    fn forget_heads(&self) {
        let now = self.context.stopwatch.elapsed();
        self.context.view.send_modify(|view| {
            for shard_view in view.shards.values_mut() {
                shard_view.head = None;
                shard_view.freshness = HeadFreshnessTracker::start(Some(&shard_view.mark), now);
            }
        });
    }

    /// Stores the newest of `heads` for each shard, and returns whether it stored any. If two heads conflict,
    /// it stores none and halts the agent.
    fn store_newest_heads(
        &mut self,
        heads: impl Iterator<Item = Certified<Head>>,
    ) -> Result<bool, AgentError> {
        let mut by_shard: BTreeMap<Shard, CertifiedHeads> = BTreeMap::new();
        for head in heads {
            by_shard.entry(head.document().shard).or_default().push(head);
        }
        let newest = match by_shard.into_values().map(newest_head).collect::<Result<Vec<_>, _>>() {
            Ok(newest) => newest,
            Err(proof) => {
                self.context.halt_on_contradiction(*proof)?;
                return Ok(false);
            }
        };

        let has_news = !newest.is_empty();
        for head in newest.into_iter().flatten() {
            self.store_head(head)?;
        }
        if has_news {
            self.subscribe_to_target_shard();
        }
        Ok(has_news)
    }

    /// Saves a verified head, and makes it its shard's current head in the view that the workers share.
    fn store_head(&mut self, head: Certified<Head>) -> Result<(), AgentError> {
        // The roots are saved only once a head verifies, because until then the pinned root may be a mistake.
        self.state_dir.save_roots()?;
        let mark = Arc::new(HeadHighWaterMark::from_head(&head));
        // In a single-target agent, the worker saves the mark in its state file.
        if self.context.scope == AgentScope::Many {
            self.context.paths.save_head(&mark)?;
        }
        let now = self.context.stopwatch.elapsed();
        self.context.view.send_if_modified(|view| {
            let have_targets_changed = update_target_shards(view, head.document(), self.context.scope);
            view.stale_after = head.document().stale_after.or(view.stale_after);
            let (mut roster, mut freshness) = match view.shards.get(&mark.shard) {
                Some(previous) => (previous.roster.clone(), previous.freshness),
                None => (ShardRoster::default(), HeadFreshnessTracker::start(None, now)),
            };
            // The roster lists each target's owner and agent keys, so it must be fetched again.
            if have_targets_changed {
                roster.is_current = false;
            }
            freshness.record_head(&head, now);
            view.shards.insert(mark.shard, ShardView { head: Some(Arc::new(head)), mark, freshness, roster });
            // Do not wake the workers yet. That happens once, at the end of the polling round.
            false
        });
        Ok(())
    }

    /// Makes a single-target agent poll only the shard whose head lists its target, or all shards if none
    /// does.
    fn subscribe_to_target_shard(&mut self) {
        let target = match &self.subscription {
            HeadSubscription::Search(target) | HeadSubscription::Target { target, .. } => target.clone(),
            HeadSubscription::All => return,
        };
        let view = self.context.view.borrow();
        self.subscription = if let Some(shard_view) = view.shard_of(&target)
            && let Some(head) = &shard_view.head
            && find_head_entry(head.document(), &target).is_some()
        {
            HeadSubscription::Target { target, shard: shard_view.mark.shard, is_guess: false }
        } else {
            // AGENT-12: a removed target may return in any shard.
            HeadSubscription::Search(target)
        };
    }

    /// Switches to the root of the next epoch if one exists, and returns whether it does (rule AGENT-10).
    async fn switch_to_next_root(&mut self) -> Result<bool, AgentError> {
        let newest = self.state_dir.roots().newest_root();
        let next = newest.committee().epoch().next();
        let Some(root) = self.context.replicas.fetch_next_root(newest).await else { return Ok(false) };
        self.state_dir.append_root(&root.envelope().to_json())?;
        let roots = self.state_dir.roots();
        self.context.replicas.follow_root(roots.newest_root());
        // Responses from replicas that have left must not count.
        self.pending_requests = PendingHeadRequests::default();
        self.context.view.send_modify(|view| view.roots = roots.clone());
        self.context.emit(None, AgentEvent::NextEpoch { epoch: next }).await?;
        Ok(true)
    }

    /// Emits the faults of a polling round, and an event if too few replicas respond or enough respond again.
    async fn emit_round_events(
        &mut self,
        round: &RequestRoundResult<CertifiedHeads>,
    ) -> Result<(), AgentError> {
        let malicious_responses = self.context.emit_faults(round).await?;
        self.context.add_rejected_head_count(malicious_responses);
        let answered = round.answered;
        let needed = self.context.replicas.required_responses();
        let previously_answered = self.answered.replace(answered);
        let is_enough = answered >= needed;
        let should_emit = if is_enough {
            // While enough replicas respond, a change in their number is not worth an event.
            previously_answered.is_some_and(|previous| previous < needed)
        } else {
            previously_answered != Some(answered)
        };
        if should_emit {
            self.context.emit(None, AgentEvent::Answers { answered, needed }).await?;
        }
        Ok(())
    }
}

/// Records in `view` which shard each target listed in `head` belongs to. Returns whether that shard's set of
/// targets changed. Call this function before `head` replaces the shard's previous head in `view`.
fn update_target_shards(view: &mut AgentView, head: &Head, scope: AgentScope) -> bool {
    fn listed_targets(head: &Head) -> impl Iterator<Item = &TargetId> {
        head.targets.iter().map(|entry| &entry.target)
    }
    let have_targets_changed =
        stored_head(view, head.shard).is_none_or(|before| !listed_targets(before).eq(listed_targets(head)));
    // A target can move here even if this head's list is unchanged, once its other shard has dropped it.
    let added: Vec<_> = listed_targets(head)
        .filter(|target| joins_shard(view, head, target))
        .map(|target| (target.clone(), head.shard))
        .collect();
    if have_targets_changed || !added.is_empty() {
        // A new revision makes the supervisor start workers for new targets.
        view.revision += 1;
    }
    view.target_shards.extend(added);
    // Forget removed targets. A single-target agent keeps the last shard of its target.
    if have_targets_changed && scope == AgentScope::Many {
        let listed: BTreeSet<&TargetId> = listed_targets(head).collect();
        view.target_shards.retain(|target, shard| *shard != head.shard || listed.contains(target));
    }
    have_targets_changed
}

/// Returns whether `target`, which `head` lists, is new or has moved to the head's shard from another one.
fn joins_shard(view: &AgentView, head: &Head, target: &TargetId) -> bool {
    let Some(&recorded_shard) = view.target_shards.get(target) else { return true };
    if recorded_shard == head.shard {
        return false;
    }
    // AGENT-12: a removed target may return in another shard, whose head can arrive first. The target
    // moves here unless its recorded shard has an equally recent or newer head that still lists it.
    let stays_in_recorded_shard = stored_head(view, recorded_shard)
        .is_some_and(|other| other.time >= head.time && find_head_entry(other, target).is_some());
    !stays_in_recorded_shard
}

fn stored_head(view: &AgentView, shard: Shard) -> Option<&Head> {
    Some(view.shards.get(&shard)?.head.as_ref()?.document())
}

struct HeadResponseValidator<'a> {
    view: &'a AgentView,
    /// The request for heads that the agent uses in the current polling round.
    current_request: &'a HeadPollRequest,
    /// The request for heads that this response answers. It may have been sent in an earlier polling round.
    original_request: &'a HeadPollRequest,
    signals: &'a mut RejectedHeadSignals,
}

impl HeadResponseValidator<'_> {
    fn high_water_mark(&self, shard: Shard) -> Option<&HeadHighWaterMark> {
        self.view.shards.get(&shard).map(|shard_view| &*shard_view.mark)
    }

    /// Validates a response to a single-target agent, which has at most one head. `is_guess` is whether the
    /// target may be in another shard than the one requested.
    fn validate_for_target(
        &mut self,
        trust: &TrustConfig,
        is_guess: bool,
        envelopes: &[Envelope],
    ) -> HeadValidation<CertifiedHeads> {
        let envelope = match envelopes {
            [] => return HeadValidation::NoNews,
            [envelope] => envelope.to_json(),
            _ => {
                return HeadValidation::Refused(ResponseFault::new(
                    ResponseFaultKind::Malformed,
                    "the response contains more than one head for one shard",
                ));
            }
        };
        match self.admit_target_head(trust, &envelope) {
            Ok(head) if head.document().number > self.current_request.known_head_number(trust.shard) => {
                HeadValidation::Admitted(vec![head])
            }
            // The head is the same as the agent's, or older.
            Ok(head) => self.classify_old_head(trust.shard, head.document().number),
            Err(HeadRefusal::GoneBack { got, .. }) => self.classify_old_head(trust.shard, got),
            // The target is in another shard, which is not the replica's fault.
            Err(HeadRefusal::NotNamed(_)) if is_guess => {
                self.signals.is_wrong_guess = true;
                HeadValidation::NoNews
            }
            Err(refusal) => self.reject_head(refusal),
        }
    }

    /// Verifies a head for a single-target agent. The head must list the target, unless an earlier head did.
    fn admit_target_head(
        &self,
        trust: &TrustConfig,
        envelope: &[u8],
    ) -> Result<Certified<Head>, HeadRefusal> {
        // The mark identifies the newest head of this shard that the agent has accepted.
        let mark = self.high_water_mark(trust.shard);
        match admit_head(trust, mark, envelope) {
            // AGENT-12: an earlier head listed the target, so it has been removed, and this head is still valid.
            Err(HeadRefusal::NotNamed(_)) if mark.is_some() => {
                check_high_water_mark(mark, verify_head(&trust.roots, envelope)?)
            }
            result => result,
        }
    }

    /// Classifies a head that is no newer than the agent's. It is a fault only if the agent already had it when it
    /// sent the request, which may have been in an earlier round.
    fn classify_old_head(&self, shard: Shard, received: HeadNumber) -> HeadValidation<CertifiedHeads> {
        let requested_after = self.original_request.known_head_number(shard);
        if received > requested_after {
            HeadValidation::NoNews
        } else {
            classify_as_outdated_head(received, requested_after)
        }
    }

    /// Validates a response with the heads of all shards, and returns those that are new to the agent. If
    /// there are none, the result shows whether the replica lags behind.
    ///
    /// One invalid head invalidates the whole response. Otherwise the replica would count as having responded
    /// for a shard for which it sent no valid head.
    fn validate_for_all_shards(&mut self, envelopes: &[Envelope]) -> HeadValidation<CertifiedHeads> {
        let mut new_heads = Vec::new();
        let mut result_without_news = HeadValidation::NoNews;
        let mut previous_shard = None;
        for envelope in envelopes {
            let head = match verify_head(&self.view.roots, &envelope.to_json()) {
                Ok(head) => head,
                Err(refusal) => return self.reject_head(refusal),
            };
            let Head { shard, number, .. } = *head.document();
            // Strict order also rules out two heads for one shard.
            if previous_shard.is_some_and(|previous| previous >= shard) {
                return HeadValidation::Refused(ResponseFault::new(
                    ResponseFaultKind::Malformed,
                    "heads are not sorted by shard",
                ));
            }
            previous_shard = Some(shard);
            // This shard and all later ones were not requested.
            if !self.original_request.shards.contains(shard) {
                break;
            }
            match check_high_water_mark(self.high_water_mark(shard), head) {
                Ok(head) if number > self.current_request.known_head_number(shard) => new_heads.push(head),
                // The agent already has this head or a newer one.
                Ok(_) | Err(HeadRefusal::GoneBack { .. }) => {}
                Err(refusal) => return self.reject_head(refusal),
            }
            // A head is outdated if the agent had a newer one when it sent the request, which may have been
            // in an earlier round. An equal one is no fault: replicas of the first release always send all
            // heads.
            let known_when_sent = self.original_request.known_head_number(shard);
            if number < known_when_sent {
                result_without_news = classify_as_outdated_head(number, known_when_sent);
            }
        }
        if new_heads.is_empty() { result_without_news } else { HeadValidation::Admitted(new_heads) }
    }

    /// Refuses a head, and notes if it shows a newer epoch or a contradiction.
    fn reject_head(&mut self, refusal: HeadRefusal) -> HeadValidation<CertifiedHeads> {
        self.signals.has_newer_epoch |=
            matches!(refusal, HeadRefusal::OtherEpoch { got, newest } if got > newest);
        let fault = fault_from_refusal(&refusal);
        if let HeadRefusal::Equivocation { proof, .. } = refusal {
            self.signals.contradiction = Some(proof);
        }
        HeadValidation::Refused(fault)
    }
}

fn classify_as_outdated_head(got: HeadNumber, asked: HeadNumber) -> HeadValidation<CertifiedHeads> {
    let why = format_args!("the replica sent head {got}, but the agent asked for a head newer than {asked}");
    HeadValidation::Old(ResponseFault::new(ResponseFaultKind::OldHead, why))
}

fn fault_from_refusal(refusal: &HeadRefusal) -> ResponseFault {
    let kind = match refusal {
        HeadRefusal::NotCertified(error) => ResponseFaultKind::from_certificate_error(error),
        HeadRefusal::OtherEpoch { .. } => ResponseFaultKind::OtherEpoch,
        HeadRefusal::OtherShard { .. } | HeadRefusal::NotNamed(_) => ResponseFaultKind::Foreign,
        HeadRefusal::GoneBack { .. } => ResponseFaultKind::OldHead,
        HeadRefusal::Equivocation { .. } => ResponseFaultKind::Contradiction,
    };
    ResponseFault::new(kind, refusal)
}
