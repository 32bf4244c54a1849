//! The application side of simplex: building, sending, verifying and storing blocks.
//!
//! It implements the minimum that a fault-free run needs: no mempool, no duplicate check and no block
//! fetching. Invariant: a replica votes for a block, including one that it proposed, only after hashing it
//! and, unless `--no-sync` is set, syncing it to disk.

use std::{collections::BTreeMap, mem, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use commonware_actor::Feedback;
use commonware_consensus::{
    Automaton, CertifiableAutomaton, Handoff, Relay, Reporter,
    simplex::{
        Plan,
        scheme::ed25519::Scheme,
        types::{Activity, Context},
    },
};
use commonware_cryptography::{Hasher as _, Sha256, ed25519::PublicKey, sha256::Digest};
use commonware_p2p::{Receiver, Recipients, Sender};
use quorate_disk::DiskError;
use tokio::sync::{mpsc, oneshot};

use crate::{
    Arguments, Leaders,
    block::{COMMAND_BYTES, GENESIS, Header, now},
    meter::Meter,
    store,
};

/// A piece of work that the application defers until its input, either blocks or a command, has arrived.
enum Job {
    Propose { parent: Digest, answer: Box<dyn FnOnce(Digest) + Send> },
    Vote { block: Digest, answer: Box<dyn FnOnce(Header) + Send> },
    Finalise(Digest),
}

enum Event {
    Job(Job),
    Synced(Result<usize, DiskError>),
    Nullified,
}

pub struct Application<S> {
    events: mpsc::UnboundedReceiver<Event>,
    waiting: Vec<Job>,
    block_sender: S,
    command_sender: S,
    peers: usize,
    store: Option<std::sync::mpsc::Sender<Bytes>>,
    /// Every block of the run, with its position in the store.
    blocks: BTreeMap<Digest, (Header, usize)>,
    synced: usize,
    finalised_height: u64,
    /// The number of commands that a leader generates per block, or `None` if it waits for a submitted
    /// command.
    commands_per_block: Option<usize>,
    /// The last submitted command. Only one is in flight at a time, so the n-th command belongs at height n.
    submitted: Submitted,
    random: fastrand::Rng,
    /// The throughput and latency meter. Only replica 0 has one.
    meter: Option<Meter>,
}

#[derive(Default)]
struct Submitted {
    height: u64,
    command: Bytes,
    at: Duration,
}

impl<S: Sender> Application<S> {
    pub fn new(arguments: &Arguments, block_sender: S, command_sender: S) -> Result<(Self, Mailbox)> {
        // The channel is bounded in practice, because the engine runs only a few views ahead of the
        // application's responses.
        let (sender, events) = mpsc::unbounded_channel();
        let mailbox = Mailbox { events: sender.clone(), leaders: arguments.leaders };
        let report = move |synced| _ = sender.send(Event::Synced(synced));
        let store = (!arguments.no_sync).then(|| store::start(&arguments.dir.join("blocks"), report));
        let genesis = Header { parent: GENESIS, height: 0, created: now(), commands: 0 };
        let application = Self {
            events,
            waiting: Vec::new(),
            block_sender,
            command_sender,
            peers: arguments.ports.len() - 1,
            store: store.transpose().context("cannot create the file for blocks")?,
            blocks: BTreeMap::from([(GENESIS, (genesis, 0))]),
            synced: 0,
            finalised_height: 0,
            commands_per_block: arguments.commands.map(usize::from),
            submitted: Submitted::default(),
            random: fastrand::Rng::with_seed(arguments.place.into()),
            meter: (arguments.place == 0).then(|| Meter::new(Duration::from_secs(arguments.seconds.into()))),
        };
        Ok((application, mailbox))
    }

    pub async fn run(mut self, mut blocks: impl Receiver, mut commands: impl Receiver) -> Result<()> {
        loop {
            if self.is_client() && self.submitted.height == self.finalised_height {
                self.submit()?;
            } else {
                tokio::select! {
                    Ok((_, block)) = blocks.recv() => self.keep(&block.into()).map(drop)?,
                    Ok((_, command)) = commands.recv() => self.note_submitted(command.into()),
                    event = self.events.recv() => match event.context("the engine stopped")? {
                        Event::Job(job) => self.waiting.push(job),
                        Event::Synced(count) => self.synced += count.context("cannot store a block")?,
                        Event::Nullified => bail!("a view timed out, so the figures would understate simplex"),
                    },
                }
            }
            for job in mem::take(&mut self.waiting) {
                self.attempt(job)?;
            }
        }
    }

    /// Runs a job, or requeues it if its inputs have not arrived.
    fn attempt(&mut self, job: Job) -> Result<()> {
        match job {
            Job::Propose { parent, answer } if let Some(bytes) = self.build(parent) => {
                broadcast(&mut self.block_sender, &bytes, self.peers)?;
                let block = self.keep(&bytes)?;
                self.attempt(Job::Vote { block, answer: Box::new(move |_| answer(block)) })?;
            }
            Job::Vote { block, answer } if let Some(header) = self.durable(block) => answer(header),
            Job::Finalise(tip) if let Some(chain) = self.unfinalised_chain(tip) => {
                for header in chain.iter().rev() {
                    self.finalised_height = header.height;
                    let began = if self.is_client() { self.submitted.at } else { header.created };
                    if let Some(meter) = &mut self.meter {
                        meter.finalised(header.commands, began);
                    }
                }
            }
            job => self.waiting.push(job),
        }
        Ok(())
    }

    fn build(&mut self, parent: Digest) -> Option<Bytes> {
        let height = self.blocks.get(&parent)?.0.height + 1;
        let header =
            Header { parent, height, created: now(), commands: self.commands_per_block.unwrap_or(1) };
        if self.commands_per_block.is_some() {
            return Some(header.encode(|commands| self.random.fill(commands)));
        }
        (self.submitted.height == height)
            .then(|| header.encode(|command| command.copy_from_slice(&self.submitted.command)))
    }

    /// Hashes a block while the store writes it.
    fn keep(&mut self, block: &Bytes) -> Result<Digest> {
        let header = Header::decode(block).context("a block has no header")?;
        match &self.store {
            Some(store) => store.send(block.clone())?,
            None => self.synced += 1,
        }
        let digest = Sha256::hash(&[&block[..]]);
        self.blocks.insert(digest, (header, self.blocks.len()));
        Ok(digest)
    }

    fn durable(&self, block: Digest) -> Option<Header> {
        let (header, position) = *self.blocks.get(&block)?;
        (position <= self.synced).then_some(header)
    }

    /// Returns the block `tip` and its ancestors that are not final yet, newest first. Returns `None` until
    /// all of them have arrived.
    fn unfinalised_chain(&self, mut tip: Digest) -> Option<Vec<Header>> {
        let mut chain = Vec::new();
        loop {
            let (header, _) = *self.blocks.get(&tip)?;
            if header.height <= self.finalised_height {
                return Some(chain);
            }
            chain.push(header);
            tip = header.parent;
        }
    }

    fn is_client(&self) -> bool {
        self.meter.is_some() && self.commands_per_block.is_none()
    }

    fn submit(&mut self) -> Result<()> {
        let mut command = vec![0; COMMAND_BYTES];
        self.random.fill(&mut command);
        self.note_submitted(command.into());
        broadcast(&mut self.command_sender, &self.submitted.command, self.peers)
    }

    fn note_submitted(&mut self, command: Bytes) {
        self.submitted = Submitted { height: self.submitted.height + 1, command, at: now() };
    }
}

fn broadcast(sender: &mut impl Sender, message: &Bytes, peers: usize) -> Result<()> {
    let reached = sender.send(Recipients::All, message.clone(), false).len();
    ensure!(reached == peers, "a message reached only {reached} of {peers} peers");
    Ok(())
}

/// The handle through which the consensus engine calls the application. A response is dropped if the engine
/// no longer waits for it.
#[derive(Clone)]
pub struct Mailbox {
    events: mpsc::UnboundedSender<Event>,
    leaders: Leaders,
}

impl Mailbox {
    fn send(&self, event: Event) -> Feedback {
        self.events.send(event).map_or(Feedback::Closed, |()| Feedback::Ok)
    }

    fn propose_on<T: Send + 'static>(&self, parent: Digest, wrap: fn(Digest) -> T) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        let answer = Box::new(move |block| _ = sender.send(wrap(block)));
        self.send(Event::Job(Job::Propose { parent, answer }));
        receiver
    }
}

impl Automaton for Mailbox {
    type Context = Context<Digest, PublicKey>;
    type Digest = Digest;

    async fn propose(&mut self, context: Self::Context) -> oneshot::Receiver<Digest> {
        self.propose_on(context.parent.1, |block| block)
    }

    async fn verify(&mut self, context: Self::Context, block: Digest) -> oneshot::Receiver<bool> {
        let (sender, receiver) = oneshot::channel();
        let answer = Box::new(move |header: Header| _ = sender.send(header.parent == context.parent.1));
        self.send(Event::Job(Job::Vote { block, answer }));
        receiver
    }
}

impl CertifiableAutomaton for Mailbox {
    async fn prepare(&mut self, context: Self::Context) -> oneshot::Receiver<Handoff<Digest>> {
        if self.leaders != Leaders::Rotating {
            return self.propose_on(context.parent.1, Handoff::Vote);
        }
        let (sender, receiver) = oneshot::channel();
        _ = sender.send(Handoff::Wait);
        receiver
    }
}

impl Relay for Mailbox {
    type Digest = Digest;
    type PublicKey = PublicKey;
    type Plan = Plan<PublicKey>;

    /// Does nothing, because each block is broadcast as soon as it is built. That lets the leader's disk sync
    /// overlap with those of the other replicas.
    fn broadcast(&mut self, _: Digest, _: Self::Plan) -> Feedback {
        Feedback::Ok
    }
}

impl Reporter for Mailbox {
    type Activity = Activity<Scheme, Digest>;

    fn report(&mut self, activity: Self::Activity) -> Feedback {
        match activity {
            Activity::Finalization(proof) => self.send(Event::Job(Job::Finalise(proof.proposal.payload))),
            Activity::Nullification(_) => self.send(Event::Nullified),
            _ => Feedback::Ok,
        }
    }
}
