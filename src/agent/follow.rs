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
    /// Creates the task that polls for heads. It resumes from the newest head of each shard that earlier runs
    /// of the agent saved.
    pub(crate) fn new(
        context: Arc<AgentContext>,
        state_dir: AgentStateDir,
        subscription: HeadSubscription,
        marks: impl IntoIterator<Item = HeadHighWaterMark>,
    ) -> Self {
        context.view.send_modify(|view| {
            for mark in marks {
                let roster = ShardRoster::load_saved(&context.paths, mark.shard);
                // Until a new head arrives, the longest saved `stale_after` applies.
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
        // After a restart, a shard has a high-water mark but no head, so its current head is requested again.
        let with_head = view.shards.iter().filter(|(_, shard_view)| shard_view.head.is_some());
        let shards = match &self.subscription {
            HeadSubscription::Target { target, shard, .. } => {
                RequestedShards::Of { target: target.clone(), shard: *shard }
            }
            HeadSubscription::Search(_) | HeadSubscription::All => {
                // Ask for more shards than are known, so that new ones are found.
                let count = (view.shards.len() / SHARD_COUNT_GRANULARITY + 1) * SHARD_COUNT_GRANULARITY;
                RequestedShards::First {
                    agent: self.context.key.public().id(),
                    count: u16::try_from(count).unwrap_or(u16::MAX),
                }
            }
        };
        HeadPollRequest {
            shards,
            after: with_head.map(|(shard, shard_view)| (*shard, shard_view.mark.number)).collect(),
            // Wait for a third of `stale_after`, so that two responses can be lost before heads become stale.
            // Wait at least 1 s, so that idle replicas are not polled in a busy loop.
            wait_seconds: (self.context.stale_after(&view).as_millis() / 3000).max(1),
        }
    }

    /// Polls the replicas for new heads, and returns whether anything changed.
    async fn poll_new_heads(&mut self) -> Result<bool, AgentError> {
        let context = Arc::clone(&self.context);
        let request = Arc::new(self.build_request());
        let subscription = &self.subscription;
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
        if signals.has_newer_epoch && !have_enough_responded && self.switch_to_next_root().await? {
            return Ok(true);
        }
        if context.replicas.is_key_refused(&round) {
            // AGENT-13: the key is no longer bound, and another agent may serve the targets by now. Drop the
            // heads and restart their timers, so that this agent does not roll anything back.
            let now = context.stopwatch.elapsed();
            context.view.send_modify(|view| {
                for shard_view in view.shards.values_mut() {
                    shard_view.head = None;
                    shard_view.freshness = HeadFreshnessTracker::start(Some(&shard_view.mark), now);
                }
            });
        }
        self.emit_round_events(&round).await?;
        if let Some(proof) = signals.contradiction {
            context.halt_on_contradiction(*proof)?;
            return Ok(false);
        }
        if signals.is_wrong_guess
            && let HeadSubscription::Target { target, shard, .. } = &self.subscription
        {
            let why =
                format!("shard {shard} does not contain target {target}: waiting for a head that lists it");
            self.subscription = HeadSubscription::Search(target.clone());
            context.emit(None, AgentEvent::Idle { why }).await?;
            return Ok(true);
        }
        // Without f + 1 responses, all heads could come from faulty replicas that withhold a newer one.
        if have_enough_responded {
            self.store_newest_heads(round.accepted.into_iter().flatten())
        } else {
            Ok(false)
        }
    }

    /// Stores the latest head of each shard, and returns whether there were any. Halts the agent if two heads
    /// conflict.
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
            // The roots are saved only once a head verifies, because until then the pinned root may be a
            // mistake.
            self.state_dir.save_roots()?;
            let mark = Arc::new(HeadHighWaterMark::from_head(&head));
            // In a single-target agent, the worker saves the mark in its state file.
            if self.context.scope == AgentScope::Many {
                self.context.paths.save_head(&mark)?;
            }
            let now = self.context.stopwatch.elapsed();
            // Workers are woken once, at the end of the round.
            self.context.view.send_if_modified(|view| {
                let have_targets_changed = update_target_shards(view, head.document(), self.context.scope);
                view.stale_after = head.document().stale_after.or(view.stale_after);
                let shard_view = view.shards.get(&mark.shard);
                let mut roster = shard_view.map(|shard_view| shard_view.roster.clone()).unwrap_or_default();
                // A roster from before the targets changed must be fetched again.
                roster.is_current &= !have_targets_changed;
                let mut freshness = shard_view
                    .map_or(HeadFreshnessTracker::start(None, now), |shard_view| shard_view.freshness);
                freshness.record_head(&head, now);
                view.shards
                    .insert(mark.shard, ShardView { head: Some(Arc::new(head)), mark, freshness, roster });
                false
            });
        }

        // A single-target agent polls only the shard that lists its target.
        if has_news
            && let HeadSubscription::Search(target) | HeadSubscription::Target { target, .. } =
                &self.subscription
        {
            let view = self.context.view.borrow();
            let lists_target = |shard_view: &&ShardView| {
                shard_view
                    .head
                    .as_ref()
                    .is_some_and(|head| find_head_entry(head.document(), target).is_some())
            };
            // AGENT-12: a removed target may return in any shard, so then all shards are searched.
            self.subscription = match view.shard_of(target).filter(lists_target) {
                Some(shard_view) => HeadSubscription::Target {
                    target: target.clone(),
                    shard: shard_view.mark.shard,
                    is_guess: false,
                },
                None => HeadSubscription::Search(target.clone()),
            };
        }
        Ok(has_news)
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
        self.context.add_rejected_head_count(self.context.emit_faults(round).await?);
        let answered = round.answered;
        let needed = self.context.replicas.required_responses();
        let previously_answered = self.answered.replace(answered);
        let is_enough = answered >= needed;
        let was_enough = previously_answered.is_none_or(|reported| reported >= needed);
        // While enough replicas respond, a change in their number is not worth an event.
        if is_enough != was_enough || (!is_enough && previously_answered != Some(answered)) {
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
    let stored_head = |shard: &Shard| Some(view.shards.get(shard)?.head.as_ref()?.document());
    let have_targets_changed =
        stored_head(&head.shard).is_none_or(|before| !listed_targets(before).eq(listed_targets(head)));
    // AGENT-12: a removed target may return in another shard, whose head can arrive first. It moves here
    // unless its previous shard has a head that is at least as recent and still lists it.
    let is_new_in_shard = |target: &&TargetId| match view.target_shards.get(*target) {
        None => true,
        Some(shard) => {
            *shard != head.shard
                && stored_head(shard)
                    .is_none_or(|other| other.time < head.time || find_head_entry(other, target).is_none())
        }
    };
    let added: Vec<_> =
        listed_targets(head).filter(is_new_in_shard).map(|target| (target.clone(), head.shard)).collect();
    if have_targets_changed || !added.is_empty() {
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
        let mark = self.high_water_mark(trust.shard);
        let admitted = admit_head(trust, mark, &envelope).or_else(|refusal| {
            // AGENT-12: an earlier head of this shard listed the target, so it has been removed. The head is
            // still valid.
            let is_removed = matches!(refusal, HeadRefusal::NotNamed(_)) && mark.is_some();
            if is_removed {
                check_high_water_mark(mark, verify_head(&trust.roots, &envelope)?)
            } else {
                Err(refusal)
            }
        });
        let received = match admitted {
            Ok(head) if head.document().number > self.current_request.known_head_number(trust.shard) => {
                return HeadValidation::Admitted(vec![head]);
            }
            Ok(head) => head.document().number,
            Err(HeadRefusal::GoneBack { got: received, .. }) => received,
            Err(HeadRefusal::NotNamed(_)) if is_guess => {
                self.signals.is_wrong_guess = true;
                return HeadValidation::NoNews;
            }
            Err(refusal) => return self.reject_head(refusal),
        };
        // The head is not new to the agent. That is a fault only if it was already old when the request was
        // sent.
        let requested_after = self.original_request.known_head_number(trust.shard);
        if received > requested_after {
            HeadValidation::NoNews
        } else {
            classify_as_outdated_head(received, requested_after)
        }
    }

    /// Validates a response with the heads of all shards. One invalid head invalidates the whole response.
    /// Otherwise the replica would count as having responded for a shard for which it sent no valid head.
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
            // An equal number is not a fault, because replicas of the first release always send all heads.
            if number < self.original_request.known_head_number(shard) {
                result_without_news =
                    classify_as_outdated_head(number, self.original_request.known_head_number(shard));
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
