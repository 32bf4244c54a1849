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
    common::{Common, REST, Scope, ShardView, View},
    error::AgentError,
    event::Event,
    fault::{Fault, FaultKind},
    pull::{Admission, HeadQuestion, HeadQuestions, Round, Shards},
    roster::ShardRoster,
    state_file::StateFolder,
};
use quorate_documents::{certified::Certified, head::Head, root::VerifiedRoot};
use quorate_execute::agent::{
    Equivocation, Freshness, HeadMark, HeadRefusal, Trust, admit_head, entry_of, keeps_mark, newest_head,
    verify_head,
};
use quorate_types::{Envelope, HeadNumber, Shard, TargetId};

/// The number of shards requested is rounded up to a multiple of this (8,192 targets). The response size
/// limit then depends on certified heads, and a single replica cannot raise it.
const SHARDS_STEP: usize = 32;

/// The shards whose heads the follower requests.
#[derive(Clone, Debug)]
pub(crate) enum Wanted {
    /// The shard of one target.
    Target { target: TargetId, shard: Shard, is_guess: bool },
    /// All shards, until a head lists this target.
    Search(TargetId),
    /// All shards, because a new target may appear in any of them.
    All,
}

#[derive(Debug)]
pub(crate) struct Follower {
    common: Arc<Common>,
    folder: StateFolder,
    wanted: Wanted,
    questions: HeadQuestions,
    /// The number of replicas that responded in the last round.
    answered: Option<usize>,
    /// The earliest start of the next round, if the last one returned nothing new.
    rests_until: Option<Instant>,
}

/// The conclusions drawn from the heads rejected in one round.
#[derive(Default)]
struct Signs {
    contradiction: Option<Box<Equivocation>>,
    is_ahead: bool,
    is_wrong_guess: bool,
}

type Heads = Vec<Certified<Head>>;

impl Follower {
    /// Creates a follower that starts from the high-water marks saved by earlier runs.
    pub(crate) fn new(
        common: Arc<Common>,
        folder: StateFolder,
        wanted: Wanted,
        marks: impl IntoIterator<Item = HeadMark>,
    ) -> Self {
        common.view.send_modify(|view| {
            for mark in marks {
                let roster = ShardRoster::saved(&common, mark.shard);
                view.stale_after = view.stale_after.max(roster.stale_after());
                if let Some(head) = mark.head() {
                    place(view, &head, common.scope);
                    view.stale_after = view.stale_after.max(head.stale_after);
                }
                let freshness = Freshness::start(Some(&mark), common.stopwatch.elapsed());
                view.shards
                    .insert(mark.shard, ShardView { head: None, mark: Arc::new(mark), freshness, roster });
            }
        });
        let questions = HeadQuestions::default();
        Self { common, folder, wanted, questions, answered: None, rests_until: None }
    }

    pub(crate) const fn common(&self) -> &Arc<Common> {
        &self.common
    }

    /// Uses the shard in which an earlier run found the single target. If there is none, marks the configured
    /// shard as a guess.
    pub(crate) fn doubt_shard(&mut self) {
        if let Wanted::Target { target, shard, is_guess } = &mut self.wanted {
            let known = self.common.view.borrow().places.get(target).copied();
            (*shard, *is_guess) = (known.unwrap_or(*shard), known.is_none());
        }
    }

    /// Runs one polling round and wakes the workers.
    pub(crate) async fn round(&mut self) -> Result<(), AgentError> {
        if let Some(until) = self.rests_until {
            tokio::time::sleep_until(until).await;
        }
        let began = Instant::now();
        let has_news = self.pull().await?;
        self.rests_until = (!has_news).then_some(began + REST);
        self.common.view.send_modify(|_| {});
        Ok(())
    }

    fn question(&self) -> HeadQuestion {
        let view = self.common.view.borrow();
        let numbers = view.shards.iter().filter(|(_, known)| known.head.is_some());
        let shards = match &self.wanted {
            Wanted::Target { target, shard, .. } => Shards::Of { target: target.clone(), shard: *shard },
            Wanted::Search(_) | Wanted::All => {
                let count = (view.shards.len() / SHARDS_STEP + 1) * SHARDS_STEP;
                Shards::First {
                    agent: self.common.key.public().id(),
                    count: u16::try_from(count).unwrap_or(u16::MAX),
                }
            }
        };
        HeadQuestion {
            shards,
            after: numbers.map(|(shard, known)| (*shard, known.mark.number)).collect(),
            // Wait for a third of `stale_after`, so that two responses can be lost before heads become stale.
            // Wait at least 1 s, so that idle replicas are not polled in a busy loop.
            wait_seconds: (self.common.stale_after(&view).as_millis() / 3000).max(1),
        }
    }

    /// Polls the replicas for new heads, and returns whether anything changed.
    async fn pull(&mut self) -> Result<bool, AgentError> {
        let (common, question) = (Arc::clone(&self.common), Arc::new(self.question()));
        let (wanted, mut signs) = (&self.wanted, Signs::default());
        let round = common.replicas.heads(&mut self.questions, &question, |envelopes, asked| {
            let view = common.view.borrow();
            let mut answer = Admitting { view: &view, question: &question, asked, signs: &mut signs };
            match wanted {
                Wanted::Target { target, shard, is_guess } => {
                    answer.of_target(&common.trust(&view, target, *shard), *is_guess, envelopes)
                }
                Wanted::Search(_) | Wanted::All => answer.of_all(envelopes),
            }
        });
        let round = round.await;
        let is_enough = round.answered >= common.replicas.needed();
        if signs.is_ahead && !is_enough && self.follow_root().await? {
            return Ok(true);
        }
        self.tell_answers(&round).await?;
        if let Some(proof) = signs.contradiction {
            return common.contradict(*proof).map(|()| false);
        }
        if let (true, Wanted::Target { target, shard, .. }) = (signs.is_wrong_guess, &self.wanted) {
            let why =
                format!("shard {shard} does not contain target {target}: waiting for a head that lists it");
            self.wanted = Wanted::Search(target.clone());
            return common.tell(None, Event::Idle { why }).await.map(|()| true);
        }
        if is_enough { self.take(round.accepted.into_iter().flatten()) } else { Ok(false) }
    }

    /// Stores the latest head of each shard, and returns whether there were any.
    fn take(&mut self, heads: impl Iterator<Item = Certified<Head>>) -> Result<bool, AgentError> {
        let mut by_shard: BTreeMap<Shard, Heads> = BTreeMap::new();
        heads.for_each(|head| by_shard.entry(head.document().shard).or_default().push(head));
        let newest = match by_shard.into_values().map(newest_head).collect::<Result<Vec<_>, _>>() {
            Ok(newest) => newest,
            Err(proof) => return self.common.contradict(*proof).map(|()| false),
        };
        let has_news = !newest.is_empty();
        for head in newest.into_iter().flatten() {
            let mark = Arc::new(HeadMark::of(&head));
            if self.common.scope == Scope::Many {
                self.common.paths.save_head(&mark)?;
            }
            let now = self.common.stopwatch.elapsed();
            // Workers are woken once, at the end of the round.
            self.common.view.send_if_modified(|view| {
                let has_other_targets = place(view, head.document(), self.common.scope);
                view.stale_after = head.document().stale_after.or(view.stale_after);
                let known = view.shards.get(&mark.shard);
                let mut roster = known.map(|known| known.roster.clone()).unwrap_or_default();
                roster.is_current &= !has_other_targets;
                let mut freshness = known.map_or(Freshness::start(None, now), |known| known.freshness);
                freshness.notice(&head, now);
                view.shards
                    .insert(mark.shard, ShardView { head: Some(Arc::new(head)), mark, freshness, roster });
                false
            });
        }
        if let (true, Wanted::Search(target) | Wanted::Target { target, .. }) = (has_news, &self.wanted) {
            let view = self.common.view.borrow();
            let names_it = |known: &&ShardView| {
                known.head.as_ref().is_some_and(|head| entry_of(head.document(), target).is_some())
            };
            // AGENT-12: a removed target may return in any shard.
            self.wanted = match view.of(target).filter(names_it) {
                Some(known) => {
                    Wanted::Target { target: target.clone(), shard: known.mark.shard, is_guess: false }
                }
                None => Wanted::Search(target.clone()),
            };
        }
        Ok(has_news)
    }

    /// Switches to the root of the next epoch if one exists, and returns whether it does (rule AGENT-10).
    async fn follow_root(&mut self) -> Result<bool, AgentError> {
        let newest = self.folder.roots().newest();
        let next = newest.committee().epoch().next();
        let verified = |envelope: &[u8]| {
            VerifiedRoot::following(newest.before(), envelope).ok().map(|root| root.committee().root())
        };
        let Some(envelope) = self.common.replicas.root(next, verified).await else { return Ok(false) };
        self.folder.follow(&envelope)?;
        let roots = self.folder.roots();
        self.common.replicas.require(roots.newest().committee().size());
        self.common.view.send_modify(|view| view.roots = roots.clone());
        self.common.tell(None, Event::NextEpoch { epoch: next }).await?;
        Ok(true)
    }

    async fn tell_answers(&mut self, round: &Round<Heads>) -> Result<(), AgentError> {
        self.common.count_refused_heads(self.common.tell_faults(round).await?);
        let (answered, needed) = (round.answered, self.common.replicas.needed());
        let before = self.answered.replace(answered);
        let (enough, was_enough) = (answered >= needed, before.is_none_or(|told| told >= needed));
        if enough != was_enough || (!enough && before != Some(answered)) {
            self.common.tell(None, Event::Answers { answered, needed }).await?;
        }
        Ok(())
    }
}

/// Records the shard of each target in the head. Call it before the head replaces the shard's previous head.
/// Returns whether the shard's set of targets changed.
fn place(view: &mut View, head: &Head, scope: Scope) -> bool {
    fn names(head: &Head) -> impl Iterator<Item = &TargetId> {
        head.targets.iter().map(|entry| &entry.target)
    }
    let newest = |shard: &Shard| Some(view.shards.get(shard)?.head.as_ref()?.document());
    let has_other_targets = newest(&head.shard).is_none_or(|before| !names(before).eq(names(head)));
    // AGENT-12: a removed target may return in another shard, whose head can arrive first.
    let belongs_here = |target: &&TargetId| match view.places.get(*target) {
        None => true,
        Some(shard) => {
            *shard != head.shard
                && newest(shard)
                    .is_none_or(|other| other.time < head.time || entry_of(other, target).is_none())
        }
    };
    let added: Vec<_> = names(head).filter(belongs_here).map(|target| (target.clone(), head.shard)).collect();
    view.revision += u64::from(has_other_targets || !added.is_empty());
    view.places.extend(added);
    if has_other_targets && scope == Scope::Many {
        let named: BTreeSet<&TargetId> = names(head).collect();
        view.places.retain(|target, shard| *shard != head.shard || named.contains(target));
    }
    has_other_targets
}

/// Validates the heads in one replica's response.
struct Admitting<'a> {
    view: &'a View,
    /// The request of the current round.
    question: &'a HeadQuestion,
    /// The request that the response belongs to, which may be from an earlier round.
    asked: &'a HeadQuestion,
    signs: &'a mut Signs,
}

impl Admitting<'_> {
    fn mark(&self, shard: Shard) -> Option<&HeadMark> {
        self.view.shards.get(&shard).map(|known| &*known.mark)
    }

    fn of_target(&mut self, trust: &Trust, is_guess: bool, envelopes: &[Envelope]) -> Admission<Heads> {
        let envelope = match envelopes {
            [] => return Admission::NoNews,
            [envelope] => envelope.to_json(),
            _ => {
                return Admission::Refused(Fault::new(
                    FaultKind::Malformed,
                    "more than one head for one shard",
                ));
            }
        };
        let mark = self.mark(trust.shard);
        let admitted = admit_head(trust, mark, &envelope).or_else(|refusal| {
            // AGENT-12: an earlier head of this shard listed the target, so it has been removed.
            let is_removed = matches!(refusal, HeadRefusal::NotNamed(_)) && mark.is_some();
            if is_removed { keeps_mark(mark, verify_head(&trust.roots, &envelope)?) } else { Err(refusal) }
        });
        let got = match admitted {
            Ok(head) if head.document().number > self.question.after(trust.shard) => {
                return Admission::Admitted(vec![head]);
            }
            Ok(head) => head.document().number,
            Err(HeadRefusal::GoneBack { got, .. }) => got,
            Err(HeadRefusal::NotNamed(_)) if is_guess => {
                self.signs.is_wrong_guess = true;
                return Admission::NoNews;
            }
            Err(refusal) => return self.refuse(refusal),
        };
        let asked = self.asked.after(trust.shard);
        if got > asked { Admission::NoNews } else { old(got, asked) }
    }

    /// Validates a response for all shards. One invalid head invalidates the whole response, which would
    /// otherwise count for a shard that it has no valid head for.
    fn of_all(&mut self, envelopes: &[Envelope]) -> Admission<Heads> {
        let (mut news, mut without_news, mut last) = (Vec::new(), Admission::NoNews, None);
        for envelope in envelopes {
            let head = match verify_head(&self.view.roots, &envelope.to_json()) {
                Ok(head) => head,
                Err(refusal) => return self.refuse(refusal),
            };
            let Head { shard, number, .. } = *head.document();
            if last.replace(shard) >= Some(shard) {
                return Admission::Refused(Fault::new(FaultKind::Malformed, "heads are not sorted by shard"));
            }
            if !self.asked.shards.has(shard) {
                break;
            }
            match keeps_mark(self.mark(shard), head) {
                Ok(head) if number > self.question.after(shard) => news.push(head),
                Ok(_) | Err(HeadRefusal::GoneBack { .. }) => {}
                Err(refusal) => return self.refuse(refusal),
            }
            // An equal number is not a fault, because replicas of the first release always send all heads.
            if number < self.asked.after(shard) {
                without_news = old(number, self.asked.after(shard));
            }
        }
        if news.is_empty() { without_news } else { Admission::Admitted(news) }
    }

    fn refuse(&mut self, refusal: HeadRefusal) -> Admission<Heads> {
        self.signs.is_ahead |= matches!(refusal, HeadRefusal::OtherEpoch { got, newest } if got > newest);
        let fault = fault_of(&refusal);
        if let HeadRefusal::Equivocation { proof, .. } = refusal {
            self.signs.contradiction = Some(proof);
        }
        Admission::Refused(fault)
    }
}

fn old(got: HeadNumber, asked: HeadNumber) -> Admission<Heads> {
    let why = format_args!("got head {got}, but asked for one above {asked}");
    Admission::Old(Fault::new(FaultKind::OldHead, why))
}

fn fault_of(refusal: &HeadRefusal) -> Fault {
    let kind = match refusal {
        HeadRefusal::NotCertified(error) => FaultKind::of_certificate(error),
        HeadRefusal::OtherEpoch { .. } => FaultKind::OtherEpoch,
        HeadRefusal::OtherShard { .. } | HeadRefusal::NotNamed(_) => FaultKind::Foreign,
        HeadRefusal::GoneBack { .. } => FaultKind::OldHead,
        HeadRefusal::Equivocation { .. } => FaultKind::Contradiction,
    };
    Fault::new(kind, refusal)
}
