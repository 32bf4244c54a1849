//! Asks all replicas the same question at once, and compares their answers.
//!
//! The caller supplies the requests and names the [`Agreement`] that it needs. Invariant: each replica has one
//! answer at most, its newest, so no replica counts twice and a slow one cannot delay what the others agree on.

use std::time::Duration;

use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, timeout_at},
};

use quorate_documents::root::VerifiedRoot;
use quorate_types::CommitteeSize;

/// How many replicas must give the same answer.
#[derive(Clone, Copy, Debug)]
pub enum Agreement {
    /// f + 1, which includes an honest replica. If the user lists fewer replicas, all of them.
    OneHonest(CommitteeSize),
    /// A quorum, or all listed replicas if there are fewer.
    Quorum(CommitteeSize),
    /// More than half of the listed replicas, for use when the current committee's size is not known.
    Majority,
}

impl Agreement {
    /// Returns [`Self::OneHonest`] for the committee of `root`.
    #[must_use]
    pub fn one_honest(root: &VerifiedRoot) -> Self {
        Self::OneHonest(root.committee().size())
    }

    /// Returns the number of equal answers that are needed from `listed` replicas. It is never zero.
    #[must_use]
    pub fn needed(self, listed: usize) -> usize {
        match self {
            Self::OneHonest(size) => size.weak_quorum().min(listed.max(1)),
            Self::Quorum(size) => size.quorum().min(listed.max(1)),
            Self::Majority => listed / 2 + 1,
        }
    }
}

/// The result of comparing the answers so far.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Tally<V> {
    /// The agreed value, and the number of replicas that gave it.
    Agreed(V, usize),
    Open,
    /// Too few answers can still arrive or change.
    Impossible,
}

/// The requests in flight, and each replica's newest answer. Dropping it cancels the requests.
#[derive(Debug)]
pub struct Round<T> {
    tasks: JoinSet<()>,
    receiver: mpsc::Receiver<(usize, Reply<T>)>,
    replies: Vec<Reply<T>>,
    deadline: Option<Instant>,
}

#[derive(Debug)]
pub(crate) struct Reply<T> {
    pub(crate) answer: Option<T>,
    /// Whether it is pointless to wait for another answer from this replica.
    pub(crate) is_final: bool,
}

/// The handle with which one replica's task delivers its answers.
pub(crate) struct ReplySender<T> {
    index: usize,
    sender: mpsc::Sender<(usize, Reply<T>)>,
}

impl<T> ReplySender<T> {
    pub(crate) async fn send(&self, reply: Reply<T>) {
        // This fails only after the round has ended, when the answer is no longer needed.
        drop(self.sender.send((self.index, reply)).await);
    }
}

impl<T: Send + 'static> Round<T> {
    /// Sends one request to each replica.
    pub fn ask(requests: impl IntoIterator<Item = impl Future<Output = T> + Send + 'static>) -> Self {
        Self::ask_some(requests.into_iter().map(Some))
    }

    /// Runs one request for each replica concurrently. A replica whose request is `None` never answers, but
    /// still counts towards the number of replicas.
    pub fn ask_some(
        requests: impl IntoIterator<Item = Option<impl Future<Output = T> + Send + 'static>>,
    ) -> Self {
        Self::start(requests, |request, replies| async move {
            let answer = match request {
                Some(request) => Some(request.await),
                None => None,
            };
            replies.send(Reply { answer, is_final: true }).await;
        })
    }

    /// Runs `task` for each replica. A task may answer any number of times.
    pub(crate) fn start<R, F: Future<Output = ()> + Send + 'static>(
        replicas: impl IntoIterator<Item = R>,
        task: impl Fn(R, ReplySender<T>) -> F,
    ) -> Self {
        let replicas = Vec::from_iter(replicas);
        let (sender, receiver) = mpsc::channel(replicas.len().max(1));
        let mut round = Self { tasks: JoinSet::new(), receiver, replies: Vec::new(), deadline: None };
        for (index, replica) in replicas.into_iter().enumerate() {
            round.tasks.spawn(task(replica, ReplySender { index, sender: sender.clone() }));
            round.replies.push(Reply { answer: None, is_final: false });
        }
        round
    }
}

impl<T> Round<T> {
    /// Ends the round at `deadline`, unless it already ends earlier.
    pub(crate) fn end_by(&mut self, deadline: Instant) {
        self.deadline = Some(self.deadline.map_or(deadline, |earlier| earlier.min(deadline)));
    }

    /// Waits for the next answer, and returns it with its replica's index. Returns `None` at the deadline, or
    /// when no request is left.
    pub async fn next(&mut self) -> Option<(usize, &T)> {
        loop {
            let index = self.receive().await?;
            // A skipped replica sends a reply without an answer.
            if self.replies[index].answer.is_some() {
                return self.answer(index).map(|answer| (index, answer));
            }
        }
    }

    async fn receive(&mut self) -> Option<usize> {
        let (index, reply) = match self.deadline {
            Some(deadline) => timeout_at(deadline, self.receiver.recv()).await.ok()??,
            None => self.receiver.recv().await?,
        };
        self.replies[index] = reply;
        Some(index)
    }

    /// Waits until `part` extracts the same value from enough answers. Returns `None` as soon as that has
    /// become impossible, or at the round's deadline.
    pub(crate) async fn agree<V: PartialEq>(
        &mut self,
        agreement: Agreement,
        part: impl Fn(&T) -> Option<V>,
    ) -> Option<V> {
        loop {
            match self.tally(agreement, |_, answer| part(answer)) {
                Tally::Agreed(value, _) => return Some(value),
                Tally::Impossible => return None,
                Tally::Open => self.receive().await?,
            };
        }
    }

    /// Collects the answers in the order of the replicas. After each answer, `patience` may limit how long to
    /// wait for the rest.
    pub async fn gather(mut self, patience: impl Fn(&Self) -> Option<Duration>) -> Vec<Option<T>> {
        while self.receive().await.is_some() {
            if let Some(wait) = patience(&self) {
                self.end_by(Instant::now() + wait);
            }
        }
        self.into_answers().collect()
    }

    /// Lets the requests in flight finish in the background. Cancelling one would close its connection.
    pub fn detach(mut self) {
        self.tasks.detach_all();
    }

    /// Compares the values that `part` extracts from each replica's index and answer. Returns a value that
    /// enough replicas share, or else whether agreement is still possible.
    pub(crate) fn tally<'a, V: PartialEq>(
        &'a self,
        agreement: Agreement,
        part: impl Fn(usize, &'a T) -> Option<V>,
    ) -> Tally<V> {
        let needed = agreement.needed(self.listed());
        let mut values = Vec::new();
        // The positions in `values` of the answers that are not expected to change.
        let mut final_positions = Vec::new();
        for (index, reply) in self.replies.iter().enumerate() {
            let Some(value) = reply.answer.as_ref().and_then(|answer| part(index, answer)) else { continue };
            if reply.is_final {
                final_positions.push(values.len());
            }
            values.push(value);
        }
        if let Some((index, count)) = find_agreed(&values, needed) {
            return Tally::Agreed(values.swap_remove(index), count);
        }
        let largest_final_group =
            most_frequent(&final_positions, |position| &values[*position]).map_or(0, |(_, count)| count);
        // At best, every replica without a final answer joins the most frequent final value.
        let reachable = largest_final_group + self.listed() - self.final_count();
        if reachable < needed { Tally::Impossible } else { Tally::Open }
    }

    pub(crate) const fn listed(&self) -> usize {
        self.replies.len()
    }

    pub(crate) fn final_count(&self) -> usize {
        self.replies.iter().filter(|reply| reply.is_final).count()
    }

    pub(crate) fn have_all_answered(&self) -> bool {
        self.replies.iter().all(|reply| reply.answer.is_some())
    }

    pub(crate) fn answer(&self, index: usize) -> Option<&T> {
        self.replies[index].answer.as_ref()
    }

    pub(crate) fn answers(&self) -> impl Iterator<Item = &T> {
        self.replies.iter().filter_map(|reply| reply.answer.as_ref())
    }

    pub(crate) fn into_answers(self) -> impl Iterator<Item = Option<T>> {
        self.replies.into_iter().map(|reply| reply.answer)
    }
}

/// Returns the index of the first value that occurs at least `needed` times, and its count.
fn find_agreed<V: PartialEq>(values: &[V], needed: usize) -> Option<(usize, usize)> {
    let counts = values.iter().map(|value| values.iter().filter(|other| *other == value).count());
    counts.enumerate().find(|(_, count)| *count >= needed)
}

/// Returns the most frequent of `values` by `key`, with its count. Among equal counts the last one wins.
pub fn most_frequent<T, K: PartialEq>(values: &[T], key: impl Fn(&T) -> K) -> Option<(&T, usize)> {
    let keys: Vec<K> = values.iter().map(key).collect();
    let counts = keys.iter().map(|key| keys.iter().filter(|other| *other == key).count());
    values.iter().zip(counts).max_by_key(|(_, count)| *count)
}

#[cfg(test)]
mod tests {
    use super::{Agreement, CommitteeSize, Duration, Reply, Round};

    fn one_honest_of(replicas: usize) -> Agreement {
        Agreement::OneHonest(CommitteeSize::new(replicas).expect("a valid size"))
    }

    /// Starts a round in which a replica without an answer never responds.
    fn round_of(answers: [Option<char>; 4]) -> Round<char> {
        Round::ask(answers.map(|answer| async move {
            match answer {
                Some(answer) => answer,
                None => std::future::pending().await,
            }
        }))
    }

    #[test]
    fn an_agreement_is_capped_by_the_listed_replicas_but_never_zero() {
        let needed = |listed| one_honest_of(7).needed(listed);
        assert_eq!([0, 1, 2, 3, 7].map(needed), [1, 1, 2, 3, 3]);
        assert_eq!([1, 3, 4].map(|listed| Agreement::Majority.needed(listed)), [1, 2, 3]);
    }

    #[tokio::test]
    async fn a_silent_replica_delays_neither_an_agreement_nor_its_failure() {
        for (answers, agreement, expected) in [
            ([None, Some('a'), Some('b'), Some('a')], one_honest_of(4), Some('a')),
            ([None, Some('a'), Some('b'), Some('c')], Agreement::Majority, None),
        ] {
            assert_eq!(round_of(answers).agree(agreement, |answer| Some(*answer)).await, expected);
        }
    }

    #[tokio::test]
    async fn a_replica_that_repeats_its_answer_counts_once() {
        let mut round = Round::start([3, 0, 0, 0], |times, replies| async move {
            for _ in 0..times {
                replies.send(Reply { answer: Some('a'), is_final: false }).await;
            }
        });
        assert_eq!(round.agree(one_honest_of(4), |answer| Some(*answer)).await, None);
    }

    #[tokio::test]
    async fn skipping_replicas_does_not_lower_the_agreement() {
        let mut round = Round::ask_some([Some(std::future::ready('a')), None, None, None]);
        assert_eq!(round.agree(one_honest_of(4), |answer| Some(*answer)).await, None);
    }

    #[tokio::test]
    async fn gathering_stops_waiting_when_the_callers_patience_ends() {
        let answers = [Some('a'), None, Some('b'), Some('c')];
        let patience = |round: &Round<char>| (round.answers().count() == 3).then_some(Duration::ZERO);
        assert_eq!(round_of(answers).gather(patience).await, answers);
    }
}
