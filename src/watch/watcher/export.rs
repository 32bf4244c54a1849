//! Gives the gauges to Prometheus, and posts them to a replica or a relay.
//!
//! Invariant: gauges that could not be posted are not posted later, because they may no longer be true.

use std::{fmt, sync::Arc, time::Duration};

use axum::http::StatusCode;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, gauge::ConstGauge},
};
use serde_json::{Map, Value, json};

use super::shared::SharedState;
use crate::gauges::Gauge;
use quorate_engines::response_excerpt;
use quorate_runtime::{
    clock::wall_clock,
    http::client::{HttpClient, HttpError, ResponseLimits, split_login},
};

/// The number of gauges in one request, which then has about 200 KB.
const GAUGES_PER_REQUEST: usize = 1_000;
const LIMITS: ResponseLimits = ResponseLimits { timeout: Duration::from_secs(5), body_bytes: 64 * 1024 };

/// The ingest endpoint of a replica or a relay.
#[derive(Debug)]
pub struct MetricsTarget {
    pub client: HttpClient,
    pub url: String,
    /// The source under which replicas file the gauges.
    pub source: String,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("{url} returned {status}: {excerpt}")]
    Refused { url: String, status: StatusCode, excerpt: String },
}

impl MetricsTarget {
    pub(super) async fn post(&self, gauges: &[Gauge]) -> Result<(), ExportError> {
        let now = wall_clock();
        let to_sample = |Gauge { metric, labels, value }: &Gauge| {
            let attributes =
                Map::from_iter(labels.iter().map(|(key, value)| ((*key).to_owned(), json!(value))));
            let name = metric.full_name();
            json!({ "name": name, "kind": "gauge", "value": value, "at_ms": now, "attributes": attributes })
        };
        self.post_samples(&Vec::from_iter(gauges.iter().map(to_sample))).await
    }

    /// Posts samples in batches, and stops at the first batch that is refused in whole or in part.
    pub(super) async fn post_samples(&self, samples: &[Value]) -> Result<(), ExportError> {
        // The configured URL may end with the path already.
        let url = format!("{}/v1/samples", self.url.trim_end_matches('/').trim_end_matches("/v1/samples"));
        for part in samples.chunks(GAUGES_PER_REQUEST) {
            let body = json!({ "source": self.source, "samples": part });
            let response = self.client.post(&url, "application/json", body.to_string(), LIMITS).await?;
            let answer: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            let has_rejected = answer["rejected"].as_object().is_some_and(|reasons| !reasons.is_empty());
            if has_rejected || !response.status.is_success() {
                let excerpt = response_excerpt(&response, []);
                let (public_url, _login) = split_login(&url);
                let url = public_url.into_owned();
                return Err(ExportError::Refused { url, status: response.status, excerpt });
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct GaugeCollector(pub(super) Arc<SharedState>);

impl Collector for GaugeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut gauges = Vec::from_iter(self.0.engines().iter().flat_map(|engine| engine.gauges()));
        gauges.sort_unstable();
        for family in gauges.chunk_by(|one, other| one.metric == other.metric) {
            let metric = family[0].metric;
            let mut encoder = encoder.encode_descriptor(metric.name, metric.help, None, MetricType::Gauge)?;
            for Gauge { labels, value, .. } in family {
                ConstGauge::new(*value).encode(encoder.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}
