//! Reads a Kafka topic, and hands each record to the relay's door as if it had been posted.
//!
//! It joins no consumer group and commits no offsets. Every owner's relay needs all partitions, which a group would split. And
//! replicas take only samples of open windows and count a repeated one once, so starting a little in the past does all that stored
//! offsets could. Invariant: the relay vouches for a time only when every record that the topic had then has passed the door, so a
//! broker that is away or a backlog is never taken for an engine's silence.

use std::{collections::BTreeMap, fmt, io, time::Duration};

use axum::{
    Router,
    body::{Body, Bytes, to_bytes},
    http::{Request, StatusCode, header},
};
use rdkafka::{
    ClientConfig, Message as _, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer as _},
    error::{KafkaError, RDKafkaErrorCode},
    message::BorrowedMessage,
    metadata::{MetadataPartition, MetadataTopic},
};
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    task::JoinSet,
};
use tower::ServiceExt as _;

use crate::{door::Door, heartbeats::Carried};
use quorate_runtime::{
    clock::{Stopwatch, wall_clock},
    edge::EdgeLimits,
    edges::{SharedEdge, UnderWay},
};
use quorate_types::{Millis, UnixMillis};

const LOG_TARGET: &str = "quorate::relay::kafka";

/// How long brokers may take to answer a question.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long records that are known to be there may take.
const STALLED_AFTER: Millis = Millis::from_secs(30);
/// How often the ends of the partitions are asked for: well within the grace after which replicas report on a window.
const ROUND: Millis = Millis::new(200);
/// How often new partitions are looked for.
const PARTITIONS_EVERY: Millis = Millis::from_secs(5);
/// How long one wait for a record, or for room at the door, lasts.
const POLL: Duration = Duration::from_millis(50);
/// How many records are at the door at once, sharing the queue's flushes. It has so many places for large bodies.
const AT_ONCE: usize = 8;
/// The door's refusals are a line.
const REFUSAL_BYTES: usize = 4_096;
const LIMITS: EdgeLimits = EdgeLimits {
    at_once: 1,
    first: Millis::new(500),
    longest: Millis::from_secs(5),
    longest_asked: Millis::ZERO,
};

/// Properties that may be overridden.
const DEFAULTS: [(&str, &str); 5] = [
    ("client.id", "quorate-relay"),
    // librdkafka wants one, though it is never joined.
    ("group.id", "quorate-relay"),
    // Questions wait behind a fetch on its connection.
    ("fetch.wait.max.ms", "100"),
    ("fetch.queue.backoff.ms", "100"),
    ("queued.max.messages.kbytes", "16384"),
];
/// Those that the invariant needs.
const FIXED: [(&str, &str); 3] =
    [("enable.auto.commit", "false"), ("auto.offset.reset", "error"), ("enable.partition.eof", "false")];

/// Which topic is read, and how.
#[derive(Clone, Debug)]
pub struct TopicSettings {
    /// Brokers to begin with, separated by commas.
    pub brokers: String,
    /// The topic.
    pub name: String,
    /// The door's path for its records.
    pub path: &'static str,
    /// Their media type.
    pub content_type: &'static str,
    /// How far in the past reading begins, at the start and after a failure.
    pub rewind: Millis,
}

/// A topic, with properties that librdkafka accepts.
pub struct Topic {
    settings: TopicSettings,
    client: ClientConfig,
}

/// Why the client's properties are refused.
#[derive(Debug, thiserror::Error)]
#[error("the Kafka client's properties: {0}")]
pub struct PropertiesError(String);

/// Why reading begins anew.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Kafka(#[from] KafkaError),
    #[error("the topic has other partitions now")]
    Repartitioned,
    #[error("the brokers do not send records that they have")]
    Stalled,
}

/// An offset for each partition.
type Offsets = BTreeMap<i32, i64>;

impl Topic {
    /// Checks librdkafka's properties, given as lines of `key=value`. It connects to nobody.
    ///
    /// # Errors
    /// [`PropertiesError`].
    pub fn new(settings: TopicSettings, properties: &str) -> Result<Self, PropertiesError> {
        let mut client = ClientConfig::new();
        for (key, value) in DEFAULTS.into_iter().chain(FIXED) {
            client.set(key, value);
        }
        for (line, number) in properties.lines().map(str::trim).zip(1..) {
            match line.split_once('=').map(|(key, value)| (key.trim(), value.trim())) {
                _ if line.is_empty() || line.starts_with('#') => {}
                Some((key, _)) if FIXED.iter().any(|(fixed, _)| *fixed == key) => {
                    return Err(PropertiesError(format!("line {number}: the relay sets {key} itself")));
                }
                Some((key, value)) => _ = client.set(key, value),
                None => return Err(PropertiesError(format!("line {number} is not key=value"))),
            }
        }
        client.remove("bootstrap.servers").create::<BaseConsumer>().map_err(|error| {
            // The whole error repeats the value, which may be a password under a misspelt key.
            PropertiesError(if let KafkaError::ClientConfig(_, why, ..) = error {
                why
            } else {
                error.to_string()
            })
        })?;
        client.set("bootstrap.servers", &settings.brokers);
        Ok(Self { settings, client })
    }

    /// Starts the thread that reads. Returns whether the brokers answer, and what is ready once the thread has ended.
    pub(crate) fn read_into(
        self,
        door: &Door,
        max_age: Millis,
        ending: watch::Receiver<bool>,
    ) -> io::Result<(SharedEdge, oneshot::Receiver<()>)> {
        let (edge, (running, ended)) = (SharedEdge::new("kafka", LIMITS), oneshot::channel());
        door.carried().with(|carried| carried.topic_read_until(wall_clock()));
        let reader = Reader {
            topic: self,
            door: door.routes(),
            carried: door.carried(),
            edge: edge.clone(),
            max_age,
            ending,
            runtime: Handle::current(),
            at_door: JoinSet::new(),
            skipped: 0,
            _running: running,
        };
        std::thread::Builder::new().name("kafka".to_owned()).spawn(|| reader.run())?;
        Ok((edge, ended))
    }

    fn partitions(&self, consumer: &BaseConsumer) -> Result<Vec<i32>, KafkaError> {
        let metadata = consumer.fetch_metadata(Some(&self.settings.name), TIMEOUT)?;
        if let Some(error) = metadata.topics().iter().find_map(MetadataTopic::error) {
            return Err(KafkaError::MetadataFetch(error.into()));
        }
        let partitions = metadata.topics().iter().flat_map(MetadataTopic::partitions);
        Ok(partitions.map(MetadataPartition::id).collect())
    }

    /// The partitions' ends, or their first records since a time.
    fn offsets(
        &self,
        consumer: &BaseConsumer,
        partitions: &[i32],
        at: Offset,
    ) -> Result<Offsets, KafkaError> {
        let asked = self.list(partitions.iter().map(|partition| (*partition, at)))?;
        known_offsets(&consumer.offsets_for_times(asked, TIMEOUT)?)
    }

    fn list(&self, offsets: impl Iterator<Item = (i32, Offset)>) -> Result<TopicPartitionList, KafkaError> {
        let mut list = TopicPartitionList::new();
        for (partition, offset) in offsets {
            list.add_partition_offset(&self.settings.name, partition, offset)?;
        }
        Ok(list)
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topic").field("settings", &self.settings).finish_non_exhaustive()
    }
}

fn known_offsets(list: &TopicPartitionList) -> Result<Offsets, KafkaError> {
    let mut offsets = Offsets::new();
    for element in list.elements() {
        element.error()?;
        if let Offset::Offset(offset) = element.offset() {
            offsets.insert(element.partition(), offset);
        }
    }
    Ok(offsets)
}

struct Reader {
    topic: Topic,
    door: Router,
    carried: Carried,
    edge: SharedEdge,
    max_age: Millis,
    ending: watch::Receiver<bool>,
    runtime: Handle,
    /// Each ends with the reason why its record is skipped, if it is.
    at_door: JoinSet<Option<String>>,
    skipped: u64,
    _running: oneshot::Sender<()>,
}

impl Reader {
    fn run(mut self) {
        while !is_ending(&self.ending) {
            let mut attempt = self.edge.begin();
            if attempt.is_none() {
                std::thread::sleep(POLL);
                continue;
            }
            let trouble = match self.topic.client.create::<BaseConsumer>() {
                Ok(consumer) => match self.read(&consumer, &mut attempt) {
                    Ok(()) => return,
                    // A refused login shows only here; the question itself just times out.
                    Err(error) => match consumer.poll(POLL) {
                        Some(Err(cause)) => format!("{error}; {cause}"),
                        Some(Ok(_)) | None => error.to_string(),
                    },
                },
                Err(error) => error.to_string(),
            };
            if !self.edge.is_away() {
                tracing::warn!(
                    target: LOG_TARGET,
                    topic = self.topic.settings.name,
                    trouble,
                    "cannot read the Kafka topic; trying again"
                );
            }
            if let Some(attempt) = attempt.or_else(|| self.edge.begin()) {
                attempt.failed(trouble, None);
            }
        }
    }

    /// Reads until the relay ends or something fails. The attempt has succeeded with the first round.
    fn read(&mut self, consumer: &BaseConsumer, attempt: &mut Option<UnderWay>) -> Result<(), ReadError> {
        let partitions = self.topic.partitions(consumer)?;
        let since = wall_clock().minus(self.topic.settings.rewind).as_millis().cast_signed();
        let mut next = self.topic.offsets(consumer, &partitions, Offset::End)?;
        next.extend(self.topic.offsets(consumer, &partitions, Offset::Offset(since))?);
        consumer.assign(
            &self.topic.list(next.iter().map(|(partition, at)| (*partition, Offset::Offset(*at))))?,
        )?;
        // Producers may have lost what they could not send while the brokers were away.
        self.carried.with(|carried| carried.miss(None, wall_clock()));
        let mut listed = Stopwatch::start();
        loop {
            if listed.elapsed() >= PARTITIONS_EVERY {
                listed = Stopwatch::start();
                if self.topic.partitions(consumer)?.len() != partitions.len() {
                    return Err(ReadError::Repartitioned);
                }
            }
            let asked_at = wall_clock();
            let ends = self.topic.offsets(consumer, &partitions, Offset::End)?;
            self.read_to(consumer, &mut next, &ends)?;
            self.wait_for_door(0);
            if is_ending(&self.ending) {
                return Ok(());
            }
            self.carried.with(|carried| carried.topic_read_until(asked_at));
            if let Some(attempt) = attempt.take() {
                attempt.answered();
                tracing::info!(
                    target: LOG_TARGET,
                    topic = self.topic.settings.name,
                    partitions = partitions.len(),
                    "reading the Kafka topic"
                );
            }
        }
    }

    /// Reads for at least a round, and until these offsets are reached.
    fn read_to(
        &mut self,
        consumer: &BaseConsumer,
        next: &mut Offsets,
        ends: &Offsets,
    ) -> Result<(), ReadError> {
        let (round, mut quiet) = (Stopwatch::start(), Stopwatch::start());
        while !is_ending(&self.ending) {
            match consumer.poll(POLL) {
                Some(Ok(record)) => {
                    self.hand_over(&record);
                    quiet = Stopwatch::start();
                }
                // The client reconnects to a single broker by itself.
                None
                | Some(Err(KafkaError::MessageConsumption(
                    RDKafkaErrorCode::BrokerTransportFailure | RDKafkaErrorCode::Resolve,
                ))) => {}
                Some(Err(error)) => return Err(error.into()),
            }
            if round.elapsed() >= ROUND {
                // Unlike records' offsets, positions also pass the markers of transactions.
                next.extend(known_offsets(&consumer.position()?)?);
                if ends.iter().all(|(partition, end)| next.get(partition) >= Some(end)) {
                    break;
                }
            }
            if quiet.elapsed() >= STALLED_AFTER {
                return Err(ReadError::Stalled);
            }
        }
        Ok(())
    }

    fn hand_over(&mut self, record: &BorrowedMessage<'_>) {
        let Some(body) = record.payload() else { return };
        let place = format!("partition {}, offset {}", record.partition(), record.offset());
        let written =
            record.timestamp().to_millis().and_then(|at| u64::try_from(at).ok()).map(UnixMillis::new);
        if written.is_some_and(|at| wall_clock().since(at) > self.max_age) {
            return self.skip(&format!("{place}: it is older than --max-age"));
        }
        self.wait_for_door(AT_ONCE - 1);
        let (door, ending, body) = (self.door.clone(), self.ending.clone(), Bytes::copy_from_slice(body));
        let TopicSettings { path, content_type, .. } = self.topic.settings;
        let posting = async move {
            while !is_ending(&ending) {
                let request = Request::post(path)
                    .header(header::CONTENT_TYPE, content_type)
                    .body(Body::from(body.clone()));
                let Ok(answer) = door.clone().oneshot(request.expect("path and type are constants")).await;
                match answer.status() {
                    status if status.is_success() => break,
                    StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                        tokio::time::sleep(POLL).await;
                    }
                    status => {
                        let said = to_bytes(answer.into_body(), REFUSAL_BYTES).await.unwrap_or_default();
                        return Some(format!("{place}: {status}: {}", said.escape_ascii()));
                    }
                }
            }
            None
        };
        self.at_door.spawn_on(posting, &self.runtime);
    }

    /// Waits until at most so many records are at the door.
    fn wait_for_door(&mut self, most: usize) {
        while self.at_door.len() > most {
            if let Some(Ok(Some(why))) = self.runtime.block_on(self.at_door.join_next()) {
                self.skip(&why);
            }
        }
    }

    /// Unlike a client that posts, a producer never hears of this. So its engine must not look silent.
    fn skip(&mut self, why: &str) {
        self.carried.with(|carried| carried.miss(None, wall_clock()));
        self.skipped += 1;
        if self.skipped.is_power_of_two() {
            tracing::warn!(
                target: LOG_TARGET, so_far = self.skipped, why, "skipped a record of the Kafka topic"
            );
        }
    }
}

/// A relay that was dropped has ended too.
fn is_ending(ending: &watch::Receiver<bool>) -> bool {
    *ending.borrow() || ending.has_changed().is_err()
}
