//! The flags that make the relay consume a Kafka topic. Every build accepts them, so that a build without the
//! `kafka` feature can report a helpful error.
//!
//! Invariant: passwords are never passed as arguments.

use std::path::PathBuf;

use crate::Failure;
use quorate_relay::Relay;

/// Flags for a Kafka topic
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Reading Kafka (in builds with the feature `kafka`)")]
pub(super) struct KafkaFlags {
    /// Also consume all partitions of this topic; each record is treated as one request body
    #[arg(long, value_name = "NAME", requires = "kafka_brokers")]
    kafka_topic: Option<String>,
    /// Bootstrap brokers, separated by commas
    #[arg(long, value_name = "HOST:PORT", requires = "kafka_topic")]
    kafka_brokers: Option<String>,
    /// Format of the records
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "otlp-proto", requires = "kafka_topic")]
    kafka_format: RecordFormat,
    /// File of librdkafka properties, such as TLS and SASL settings, as key=value lines; must be readable
    /// only by its owner
    #[arg(long, value_name = "FILE", requires = "kafka_topic")]
    kafka_properties: Option<PathBuf>,
    /// How many seconds in the past to start reading; use at least one window plus its grace period
    #[arg(long, value_name = "SECONDS", default_value_t = 30, requires = "kafka_topic")]
    kafka_rewind: u32,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum RecordFormat {
    /// OTLP metrics in protobuf
    OtlpProto,
    /// OTLP metrics in JSON
    OtlpJson,
    /// Plain samples in JSON
    Samples,
}

impl KafkaFlags {
    /// Makes the relay consume the Kafka topic, if one is configured.
    #[cfg(feature = "kafka")]
    pub(super) fn attach(self, relay: &mut Relay) -> Result<(), Failure> {
        use quorate_relay::kafka::{Topic, TopicSettings};
        use quorate_runtime::secret_file::open_secret;
        use quorate_types::Millis;
        let Some((name, brokers)) = self.kafka_topic.zip(self.kafka_brokers) else { return Ok(()) };
        let (path, content_type) = match self.kafka_format {
            RecordFormat::OtlpProto => ("/v1/metrics", "application/x-protobuf"),
            RecordFormat::OtlpJson => ("/v1/metrics", "application/json"),
            RecordFormat::Samples => ("/v1/samples", "application/json"),
        };
        let file =
            self.kafka_properties.as_deref().map(open_secret).transpose().map_err(Failure::config_error)?;
        let properties =
            file.map(quorate_runtime::text_file::read_from).transpose().map_err(Failure::config_error)?;
        let settings = TopicSettings {
            brokers,
            name,
            path,
            content_type,
            rewind: Millis::from_secs(self.kafka_rewind.into()),
        };
        let topic = Topic::new(settings, &properties.unwrap_or_default()).map_err(Failure::config_error)?;
        relay.start_reading_topic(topic).map_err(Failure::operation_error)
    }

    #[cfg(not(feature = "kafka"))]
    pub(super) fn attach(self, _: &mut Relay) -> Result<(), Failure> {
        self.kafka_topic.map_or(Ok(()), |_| {
            let error = anyhow::anyhow!("this quorate was built without Kafka");
            Err(Failure::usage_error(error).next("build it with `cargo build --release --features kafka`"))
        })
    }
}
