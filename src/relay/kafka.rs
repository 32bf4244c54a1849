//! Reads a Kafka topic, and passes each record to the relay's ingest endpoint as if it had been posted.
//!
//! The reader joins no consumer group and commits no offsets. Every owner's relay needs all partitions, which
//! a group would split. Stored offsets are unnecessary: replicas accept only samples of open windows and
//! count duplicates once, so starting slightly in the past has the same effect.
//!
//! Invariant: the relay confirms delivery up to a time only after it has ingested every record that the topic
//! held at that time. A broker outage or a backlog is therefore never mistaken for a silent engine.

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

use crate::{endpoint::RelayEndpoint, heartbeats::SharedDeliveryState};
use quorate_runtime::{
    circuit_breaker::CircuitBreakerLimits,
    clock::{Stopwatch, wall_clock},
    dependencies::{InFlightAttempt, SharedCircuitBreaker},
};
use quorate_types::{Millis, UnixMillis};

const LOG_TARGET: &str = "quorate::relay::kafka";

/// The timeout for metadata and offset requests to the brokers.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for records that are known to exist before the read counts as stalled.
const STALLED_AFTER: Millis = Millis::from_secs(30);
/// The interval between requests for the partitions' end offsets. It is well within the grace period after
/// which replicas report on a window.
const END_OFFSETS_INTERVAL: Millis = Millis::new(200);
const PARTITION_CHECK_INTERVAL: Millis = Millis::from_secs(5);
/// The timeout of one poll for a record, and the retry delay when the ingest endpoint is overloaded.
const POLL: Duration = Duration::from_millis(50);
/// The maximum number of records being ingested at once, so that they share disk syncs. It matches the
/// endpoint's permits for large bodies.
const MAX_IN_FLIGHT: usize = 8;
/// The maximum number of bytes to read from an error response of the ingest endpoint. Such a response is a
/// single line.
const REFUSAL_BYTES: usize = 4_096;
const LIMITS: CircuitBreakerLimits = CircuitBreakerLimits {
    at_once: 1,
    first: Millis::new(500),
    longest: Millis::from_secs(5),
    longest_asked: Millis::ZERO,
};

/// The default client properties, which the operator may override.
const DEFAULTS: [(&str, &str); 5] = [
    ("client.id", "quorate-relay"),
    // librdkafka requires a group ID, although the group is never joined.
    ("group.id", "quorate-relay"),
    // Metadata and offset requests queue behind a fetch on the same connection.
    ("fetch.wait.max.ms", "100"),
    ("fetch.queue.backoff.ms", "100"),
    ("queued.max.messages.kbytes", "16384"),
];
/// The Kafka client properties that the operator cannot override, because the relay's delivery confirmations
/// depend on them.
const FIXED: [(&str, &str); 3] =
    [("enable.auto.commit", "false"), ("auto.offset.reset", "error"), ("enable.partition.eof", "false")];

/// The Kafka topic to read, and how to ingest its records.
#[derive(Clone, Debug)]
pub struct TopicSettings {
    /// The bootstrap brokers, separated by commas.
    pub brokers: String,
    pub name: String,
    /// The ingest path to which the records are posted.
    pub path: &'static str,
    pub content_type: &'static str,
    /// How far in the past reading starts, at startup and after a failure.
    pub rewind: Millis,
}

/// A Kafka topic to read, together with client properties that librdkafka has validated.
pub struct Topic {
    settings: TopicSettings,
    client: ClientConfig,
}

#[derive(Debug, thiserror::Error)]
#[error("invalid Kafka client properties: {0}")]
pub struct PropertiesError(String);

/// An error that makes the reader restart.
#[derive(Debug, thiserror::Error)]
enum TopicReadError {
    #[error(transparent)]
    Kafka(#[from] KafkaError),
    #[error("the topic's partition count has changed")]
    Repartitioned,
    #[error("the read stalled: the brokers have newer records but do not send them")]
    Stalled,
}

/// An offset for each partition.
type Offsets = BTreeMap<i32, i64>;

impl Topic {
    /// Validates librdkafka properties, given as `key=value` lines. Does not connect to a broker.
    ///
    /// # Errors
    /// Returns [`PropertiesError`] if a line is malformed, sets a fixed property, or is rejected by
    /// librdkafka.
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
        // Creating a consumer validates the properties. Without brokers, it connects to nothing.
        client.remove("bootstrap.servers").create::<BaseConsumer>().map_err(|error| {
            // The full error includes the value, which may be a password under a misspelled key.
            PropertiesError(if let KafkaError::ClientConfig(_, why, ..) = error {
                why
            } else {
                error.to_string()
            })
        })?;
        client.set("bootstrap.servers", &settings.brokers);
        Ok(Self { settings, client })
    }

    /// Starts the reader thread. Returns the brokers' circuit breaker, and a receiver that completes when the
    /// thread exits.
    pub(crate) fn read_into(
        self,
        endpoint: &RelayEndpoint,
        max_age: Millis,
        shutdown: watch::Receiver<bool>,
    ) -> io::Result<(SharedCircuitBreaker, oneshot::Receiver<()>)> {
        let breaker = SharedCircuitBreaker::new("kafka", LIMITS);
        // The reader owns `running`, so `ended` completes when the reader is dropped.
        let (running, ended) = oneshot::channel();
        // From now on, heartbeats confirm only as far as the topic has been read.
        endpoint.delivery_state().with_sources(|relayed| relayed.record_topic_position(wall_clock()));
        let reader = TopicReader {
            topic: self,
            endpoint: endpoint.routes(),
            delivery: endpoint.delivery_state(),
            breaker: breaker.clone(),
            max_age,
            shutdown,
            runtime: Handle::current(),
            in_flight: JoinSet::new(),
            skipped: 0,
            _running: running,
        };
        std::thread::Builder::new().name("kafka".to_owned()).spawn(|| reader.run())?;
        Ok((breaker, ended))
    }

    fn partitions(&self, consumer: &BaseConsumer) -> Result<Vec<i32>, KafkaError> {
        let metadata = consumer.fetch_metadata(Some(&self.settings.name), TIMEOUT)?;
        if let Some(error) = metadata.topics().iter().find_map(MetadataTopic::error) {
            return Err(KafkaError::MetadataFetch(error.into()));
        }
        let partitions = metadata.topics().iter().flat_map(MetadataTopic::partitions);
        Ok(partitions.map(MetadataPartition::id).collect())
    }

    /// Returns an offset for each partition, as selected by `at`: the end offset, or the offset of the first
    /// record since a given time.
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

/// Returns the numeric offset of each partition that has one. Symbolic offsets, such as `End`, are skipped.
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

struct TopicReader {
    topic: Topic,
    endpoint: Router,
    delivery: SharedDeliveryState,
    breaker: SharedCircuitBreaker,
    max_age: Millis,
    shutdown: watch::Receiver<bool>,
    runtime: Handle,
    /// The tasks that are ingesting records, one each. A task whose record is skipped returns the reason.
    in_flight: JoinSet<Option<String>>,
    skipped: u64,
    _running: oneshot::Sender<()>,
}

impl TopicReader {
    /// Reads the topic until the relay stops. After a failure, it backs off and starts a new consumer.
    fn run(mut self) {
        while !is_stopping(&self.shutdown) {
            let mut attempt = self.breaker.try_start();
            // While the circuit breaker backs off, sleep only briefly, to notice a shutdown.
            if attempt.is_none() {
                std::thread::sleep(POLL);
                continue;
            }
            let failure = match self.topic.client.create::<BaseConsumer>() {
                Ok(consumer) => match self.read(&consumer, &mut attempt) {
                    Ok(()) => return,
                    // An authentication failure only shows up in a poll. The request itself just times out.
                    Err(error) => match consumer.poll(POLL) {
                        Some(Err(cause)) => format!("{error}; {cause}"),
                        Some(Ok(_)) | None => error.to_string(),
                    },
                },
                Err(error) => error.to_string(),
            };
            // Log only the first failure of an outage.
            if !self.breaker.is_down() {
                tracing::warn!(
                    target: LOG_TARGET,
                    topic = self.topic.settings.name,
                    trouble = failure,
                    "cannot read the Kafka topic; trying again"
                );
            }
            // `read` has used up the attempt if it ever caught up, so a later failure needs a new one.
            if let Some(attempt) = attempt.or_else(|| self.breaker.try_start()) {
                attempt.record_failure(failure, None);
            }
        }
    }

    /// Reads the topic until the relay stops or an error occurs. Reports `attempt` to the circuit breaker as
    /// successful when the reader first reaches the end of the topic.
    fn read(
        &mut self,
        consumer: &BaseConsumer,
        attempt: &mut Option<InFlightAttempt>,
    ) -> Result<(), TopicReadError> {
        let partitions = self.topic.partitions(consumer)?;
        let since = wall_clock().minus(self.topic.settings.rewind).as_millis().cast_signed();
        // `next` is the offset of the next record to read in each partition. It starts at the first record
        // after the rewind time, or at the end of a partition that has none. This offset lookup takes a
        // timestamp in milliseconds in place of an offset.
        let mut next = self.topic.offsets(consumer, &partitions, Offset::End)?;
        next.extend(self.topic.offsets(consumer, &partitions, Offset::Offset(since))?);
        consumer.assign(
            &self.topic.list(next.iter().map(|(partition, at)| (*partition, Offset::Offset(*at))))?,
        )?;
        // Producers may have lost records that they could not send while the brokers were down.
        self.delivery.with_sources(|relayed| relayed.record_loss_for_sender(None, wall_clock()));
        let mut since_partition_check = Stopwatch::start();
        loop {
            if since_partition_check.elapsed() >= PARTITION_CHECK_INTERVAL {
                since_partition_check = Stopwatch::start();
                // The consumer reads only the partitions assigned above, so a new one needs a restart.
                if self.topic.partitions(consumer)?.len() != partitions.len() {
                    return Err(TopicReadError::Repartitioned);
                }
            }
            let asked_at = wall_clock();
            let ends = self.topic.offsets(consumer, &partitions, Offset::End)?;
            self.read_to(consumer, &mut next, &ends)?;
            // Every record must be durable before the position is confirmed.
            self.wait_for_in_flight(0);
            // A shutdown interrupts `read_to`, so the position may not have been reached.
            if is_stopping(&self.shutdown) {
                return Ok(());
            }
            self.delivery.with_sources(|relayed| relayed.record_topic_position(asked_at));
            if let Some(attempt) = attempt.take() {
                attempt.record_success();
                tracing::info!(
                    target: LOG_TARGET,
                    topic = self.topic.settings.name,
                    partitions = partitions.len(),
                    "reading the Kafka topic"
                );
            }
        }
    }

    /// Reads for at least [`END_OFFSETS_INTERVAL`], and until the offsets in `ends` are reached. Returns
    /// early at a shutdown, and fails if no record arrives for `STALLED_AFTER`. Updates `next`, the offset of
    /// the next record to read in each partition.
    fn read_to(
        &mut self,
        consumer: &BaseConsumer,
        next: &mut Offsets,
        ends: &Offsets,
    ) -> Result<(), TopicReadError> {
        let round = Stopwatch::start();
        let mut since_last_record = Stopwatch::start();
        while !is_stopping(&self.shutdown) {
            match consumer.poll(POLL) {
                Some(Ok(record)) => {
                    self.ingest_record(&record);
                    since_last_record = Stopwatch::start();
                }
                // The client reconnects to a single broker by itself. It also looks up its group, which it does not
                // need, so a login with rights only on the topic gets one error and then its records.
                None
                | Some(Err(KafkaError::MessageConsumption(
                    RDKafkaErrorCode::BrokerTransportFailure
                    | RDKafkaErrorCode::Resolve
                    | RDKafkaErrorCode::GroupAuthorizationFailed,
                ))) => {}
                Some(Err(error)) => return Err(error.into()),
            }
            if round.elapsed() >= END_OFFSETS_INTERVAL {
                // Unlike record offsets, consumer positions also advance past transaction markers.
                next.extend(known_offsets(&consumer.position()?)?);
                // A partition without a position compares as `None`, which is before every end.
                if ends.iter().all(|(partition, end)| next.get(partition) >= Some(end)) {
                    break;
                }
            }
            if since_last_record.elapsed() >= STALLED_AFTER {
                return Err(TopicReadError::Stalled);
            }
        }
        Ok(())
    }

    /// Starts a task that posts a record to the ingest endpoint, and retries while that is overloaded or
    /// unavailable. The task returns the reason if the record is refused. No task is started for a record
    /// without a payload, or for one older than `max_age`, which counts as lost.
    fn ingest_record(&mut self, record: &BorrowedMessage<'_>) {
        // A record without a payload is a tombstone, which holds no telemetry.
        let Some(body) = record.payload() else { return };
        let location = format!("partition {}, offset {}", record.partition(), record.offset());
        let written =
            record.timestamp().to_millis().and_then(|at| u64::try_from(at).ok()).map(UnixMillis::new);
        if written.is_some_and(|at| wall_clock().since(at) > self.max_age) {
            return self.skip(&format!("{location}: the record is older than --max-age"));
        }
        // Wait until there is capacity for one more task.
        self.wait_for_in_flight(MAX_IN_FLIGHT - 1);
        let endpoint = self.endpoint.clone();
        let shutdown = self.shutdown.clone();
        let body = Bytes::copy_from_slice(body);
        let TopicSettings { path, content_type, .. } = self.topic.settings;
        let posting = async move {
            while !is_stopping(&shutdown) {
                let request = Request::post(path)
                    .header(header::CONTENT_TYPE, content_type)
                    .body(Body::from(body.clone()));
                let Ok(answer) =
                    endpoint.clone().oneshot(request.expect("path and type are constants")).await;
                match answer.status() {
                    status if status.is_success() => break,
                    StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                        tokio::time::sleep(POLL).await;
                    }
                    status => {
                        let response = to_bytes(answer.into_body(), REFUSAL_BYTES).await.unwrap_or_default();
                        return Some(format!("{location}: {status}: {}", response.escape_ascii()));
                    }
                }
            }
            None
        };
        self.in_flight.spawn_on(posting, &self.runtime);
    }

    /// Waits until at most `most` records are in flight.
    fn wait_for_in_flight(&mut self, most: usize) {
        while self.in_flight.len() > most {
            if let Some(Ok(Some(why))) = self.runtime.block_on(self.in_flight.join_next()) {
                self.skip(&why);
            }
        }
    }

    /// Counts a skipped Kafka record as lost telemetry. The producer gets no error, unlike an HTTP client, so
    /// replicas must not mistake the missing data for a silent engine.
    fn skip(&mut self, why: &str) {
        self.delivery.with_sources(|relayed| relayed.record_loss_for_sender(None, wall_clock()));
        self.skipped += 1;
        // Log ever less often, so that a topic full of bad records does not flood the log.
        if self.skipped.is_power_of_two() {
            tracing::warn!(
                target: LOG_TARGET, so_far = self.skipped, why, "skipped a record of the Kafka topic"
            );
        }
    }
}

/// Returns whether the relay is stopping or has been dropped.
fn is_stopping(shutdown: &watch::Receiver<bool>) -> bool {
    *shutdown.borrow() || shutdown.has_changed().is_err()
}
