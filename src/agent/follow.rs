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
            let known = self.context.view.borrow().target_shards.get(target).copied();
            *shard = known.unwrap_or(*shard);
            *is_guess = known.is_none();
        }
    }

    /// Polls the replicas for heads once, then wakes the worker task of each target.
    pub(crate) async fn run_round(&mut self) -> Result<(), AgentError> {
        if let Some(until) = self.next_round_at {
            tokio::time::sleep_until(until).await;
        }
        let began = Instant::now();
        let has_news = self.poll_new_heads().await?;
        self.next_round_at = (!has_news).then_some(began + MIN_POLL_INTERVAL);
        // Wake the workers even if nothing changed, so that they detect stale heads.
        self.context.view.send_modify(|_| {});
        Ok(())
    }

    fn build_request(&self) -> HeadPollRequest {
        let view = self.context.view.borrow();
        let numbers = view.shards.iter().filter(|(_, known)| known.head.is_some());
        let shards = match &self.subscription {
            HeadSubscription::Target { target, shard, .. } => {
                RequestedShards::Of { target: target.clone(), shard: *shard }
            }
            HeadSubscription::Search(_) | HeadSubscription::All => {
                let count = (view.shards.len() / SHARD_COUNT_GRANULARITY + 1) * SHARD_COUNT_GRANULARITY;
                RequestedShards::First {
                    agent: self.context.key.public().id(),
                    count: u16::try_from(count).unwrap_or(u16::MAX),
                }
            }
        };
        HeadPollRequest {
            shards,
            after: numbers.map(|(shard, known)| (*shard, known.mark.number)).collect(),
            // Wait for a third of `stale_after`, so that two responses can be lost before heads become stale.
            // Wait at least 1 s, so that idle replicas are not polled in a busy loop.
            wait_seconds: (self.context.stale_after(&view).as_millis() / 3000).max(1),
        }
    }

    /// Polls the replicas for new heads, and returns whether anything changed.
    async fn poll_new_heads(&mut self) -> Result<bool, AgentError> {
        let common = Arc::clone(&self.context);
        let question = Arc::new(self.build_request());
        let wanted = &self.subscription;
        let mut signs = RejectedHeadSignals::default();
        let round = common.replicas.poll_heads(
            &mut self.pending_requests,
            &question,
            |envelopes, original_request| {
                let view = common.view.borrow();
                let mut answer = HeadResponseValidator {
                    view: &view,
                    current_request: &question,
                    original_request,
                    signals: &mut signs,
                };
                match wanted {
                    HeadSubscription::Target { target, shard, is_guess } => answer.validate_for_target(
                        &common.trust_config(&view, target, *shard),
                        *is_guess,
                        envelopes,
                    ),
                    HeadSubscription::Search(_) | HeadSubscription::All => {
                        answer.validate_for_all_shards(envelopes)
                    }
                }
            },
        );
        let round = round.await;
        let is_enough = round.answered >= common.replicas.required_responses();
        if signs.has_newer_epoch && !is_enough && self.switch_to_next_root().await? {
            return Ok(true);
        }
        if common.replicas.is_key_refused(&round) {
            // AGENT-13: another agent may serve the targets by now, so this one must not roll anything back.
            let now = common.stopwatch.elapsed();
            common.view.send_modify(|view| {
                for known in view.shards.values_mut() {
                    known.head = None;
                    known.freshness = HeadFreshnessTracker::start(Some(&known.mark), now);
                }
            });
        }
        self.emit_round_events(&round).await?;
        if let Some(proof) = signs.contradiction {
            common.halt_on_contradiction(*proof)?;
            return Ok(false);
        }
        if signs.is_wrong_guess
            && let HeadSubscription::Target { target, shard, .. } = &self.subscription
        {
            let why =
                format!("shard {shard} does not contain target {target}: waiting for a head that lists it");
            self.subscription = HeadSubscription::Search(target.clone());
            common.emit(None, AgentEvent::Idle { why }).await?;
            return Ok(true);
        }
        if is_enough { self.store_newest_heads(round.accepted.into_iter().flatten()) } else { Ok(false) }
    }

    /// Stores the latest head of each shard, and returns whether there were any.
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
            self.state_dir.save_roots()?;
            let mark = Arc::new(HeadHighWaterMark::from_head(&head));
            if self.context.scope == AgentScope::Many {
                self.context.paths.save_head(&mark)?;
            }
            let now = self.context.stopwatch.elapsed();
            // Workers are woken once, at the end of the round.
            self.context.view.send_if_modified(|view| {
                let has_other_targets = update_target_shards(view, head.document(), self.context.scope);
                view.stale_after = head.document().stale_after.or(view.stale_after);
                let known = view.shards.get(&mark.shard);
                let mut roster = known.map(|known| known.roster.clone()).unwrap_or_default();
                roster.is_current &= !has_other_targets;
                let mut freshness =
                    known.map_or(HeadFreshnessTracker::start(None, now), |known| known.freshness);
                freshness.record_head(&head, now);
                view.shards
                    .insert(mark.shard, ShardView { head: Some(Arc::new(head)), mark, freshness, roster });
                false
            });
        }
        if has_news
            && let HeadSubscription::Search(target) | HeadSubscription::Target { target, .. } =
                &self.subscription
        {
            let view = self.context.view.borrow();
            let names_it = |known: &&ShardView| {
                known.head.as_ref().is_some_and(|head| find_head_entry(head.document(), target).is_some())
            };
            // AGENT-12: a removed target may return in any shard.
            self.subscription = match view.shard_of(target).filter(names_it) {
                Some(known) => HeadSubscription::Target {
                    target: target.clone(),
                    shard: known.mark.shard,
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

    async fn emit_round_events(
        &mut self,
        round: &RequestRoundResult<CertifiedHeads>,
    ) -> Result<(), AgentError> {
        self.context.add_rejected_head_count(self.context.emit_faults(round).await?);
        let answered = round.answered;
        let needed = self.context.replicas.required_responses();
        let before = self.answered.replace(answered);
        let enough = answered >= needed;
        let was_enough = before.is_none_or(|reported| reported >= needed);
        // While enough replicas respond, a change in their number is not worth an event.
        if enough != was_enough || (!enough && before != Some(answered)) {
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
    let newest = |shard: &Shard| Some(view.shards.get(shard)?.head.as_ref()?.document());
    let has_other_targets =
        newest(&head.shard).is_none_or(|before| !listed_targets(before).eq(listed_targets(head)));
    // AGENT-12: a removed target may return in another shard, whose head can arrive first.
    let belongs_here = |target: &&TargetId| match view.target_shards.get(*target) {
        None => true,
        Some(shard) => {
            *shard != head.shard
                && newest(shard)
                    .is_none_or(|other| other.time < head.time || find_head_entry(other, target).is_none())
        }
    };
    let added: Vec<_> =
        listed_targets(head).filter(belongs_here).map(|target| (target.clone(), head.shard)).collect();
    if has_other_targets || !added.is_empty() {
        view.revision += 1;
    }
    view.target_shards.extend(added);
    if has_other_targets && scope == AgentScope::Many {
        let named: BTreeSet<&TargetId> = listed_targets(head).collect();
        view.target_shards.retain(|target, shard| *shard != head.shard || named.contains(target));
    }
    has_other_targets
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
        self.view.shards.get(&shard).map(|known| &*known.mark)
    }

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
            // AGENT-12: an earlier head of this shard listed the target, so it has been removed.
            let is_removed = matches!(refusal, HeadRefusal::NotNamed(_)) && mark.is_some();
            if is_removed {
                check_high_water_mark(mark, verify_head(&trust.roots, &envelope)?)
            } else {
                Err(refusal)
            }
        });
        let got = match admitted {
            Ok(head) if head.document().number > self.current_request.known_head_number(trust.shard) => {
                return HeadValidation::Admitted(vec![head]);
            }
            Ok(head) => head.document().number,
            Err(HeadRefusal::GoneBack { got, .. }) => got,
            Err(HeadRefusal::NotNamed(_)) if is_guess => {
                self.signals.is_wrong_guess = true;
                return HeadValidation::NoNews;
            }
            Err(refusal) => return self.reject_head(refusal),
        };
        let asked = self.original_request.known_head_number(trust.shard);
        if got > asked { HeadValidation::NoNews } else { classify_as_outdated_head(got, asked) }
    }

    /// Validates a response with the heads of all shards. One invalid head invalidates the whole response.
    /// Otherwise the replica would count as having responded for a shard for which it sent no valid head.
    fn validate_for_all_shards(&mut self, envelopes: &[Envelope]) -> HeadValidation<CertifiedHeads> {
        let mut news = Vec::new();
        let mut without_news = HeadValidation::NoNews;
        let mut previous_shard = None;
        for envelope in envelopes {
            let head = match verify_head(&self.view.roots, &envelope.to_json()) {
                Ok(head) => head,
                Err(refusal) => return self.reject_head(refusal),
            };
            let Head { shard, number, .. } = *head.document();
            if previous_shard.is_some_and(|previous| previous >= shard) {
                return HeadValidation::Refused(ResponseFault::new(
                    ResponseFaultKind::Malformed,
                    "heads are not sorted by shard",
                ));
            }
            previous_shard = Some(shard);
            if !self.original_request.shards.contains(shard) {
                break;
            }
            match check_high_water_mark(self.high_water_mark(shard), head) {
                Ok(head) if number > self.current_request.known_head_number(shard) => news.push(head),
                Ok(_) | Err(HeadRefusal::GoneBack { .. }) => {}
                Err(refusal) => return self.reject_head(refusal),
            }
            // An equal number is not a fault, because replicas of the first release always send all heads.
            if number < self.original_request.known_head_number(shard) {
                without_news =
                    classify_as_outdated_head(number, self.original_request.known_head_number(shard));
            }
        }
        if news.is_empty() { without_news } else { HeadValidation::Admitted(news) }
    }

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
