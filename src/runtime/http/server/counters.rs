//! A server's counters for `/metrics`: connections, requests, and terminations by reason.
//!
//! No per-client data is stored. Invariant: each terminated connection or request is counted once, under one
//! reason.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};
use strum::{IntoStaticStr, VariantArray};

/// The reason the server terminated a connection or a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum TerminationReason {
    /// The server has reached its connection limit.
    Full,
    /// The client's address has reached its connection limit.
    AddressFull,
    /// The TLS handshake took too long.
    HandshakeTimeout,
    HandshakeFailed,
    /// The request head did not arrive in time.
    HeaderTimeout,
    /// The connection was idle for too long.
    IdleTimeout,
    /// The request body stopped making progress.
    BodyStalled,
    /// The whole request body did not arrive in time.
    BodyTimeout,
    /// The handler did not produce a response in time.
    RequestTimeout,
    /// The client did not read the response in time.
    AnswerNotTaken,
    /// The request head is too large or has too many fields.
    HeadTooLarge,
    TargetTooLong,
    BodyTooLarge,
    /// The request is not valid HTTP/1.
    Malformed,
    /// The connection was still active when the server stopped.
    Stopped,
}

impl TerminationReason {
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("the lengths are equal");

    /// Returns the reason as a metric label value.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

#[derive(Debug, Default)]
pub struct HttpCounters {
    accepted: AtomicU64,
    open: AtomicU64,
    requests: AtomicU64,
    cut: [AtomicU64; TerminationReason::ALL.len()],
}

impl HttpCounters {
    /// Counts a connection or request that was terminated for this reason.
    pub(super) fn record_termination(&self, cut: TerminationReason) {
        self.cut[cut as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn record_accept(&self) {
        self.accepted.fetch_add(1, Relaxed);
    }

    pub(super) fn record_open(&self) {
        self.open.fetch_add(1, Relaxed);
    }

    pub(super) fn record_close(&self) {
        self.open.fetch_sub(1, Relaxed);
    }

    pub(super) fn record_request(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    #[must_use]
    pub fn terminations(&self, cut: TerminationReason) -> u64 {
        self.cut[cut as usize].load(Relaxed)
    }

    #[must_use]
    pub fn open_connections(&self) -> u64 {
        self.open.load(Relaxed)
    }
}

/// A collector that exposes a server's counters to a metrics registry.
#[derive(Clone, Debug)]
pub struct HttpMetrics(pub Arc<HttpCounters>);

impl Collector for HttpMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let counters = &self.0;
        let mut counter = |name: &str, help: &str, value: &AtomicU64| {
            let counter = ConstCounter::new(value.load(Relaxed));
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)
        };
        counter(
            "http_connections_accepted",
            "Connections accepted, including those then rejected by a connection limit",
            &counters.accepted,
        )?;
        counter("http_requests", "Requests whose headers were fully received", &counters.requests)?;
        let open = ConstGauge::new(counters.open_connections());
        let help = "Open connections";
        open.encode(encoder.encode_descriptor("http_connections", help, None, MetricType::Gauge)?)?;
        let help = "Connections and requests terminated by the server, by reason";
        let mut terminations = encoder.encode_descriptor("http_cut", help, None, MetricType::Counter)?;
        for reason in TerminationReason::ALL {
            let labels = [("kind", reason.as_str())];
            ConstCounter::new(counters.terminations(reason)).encode(terminations.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{HttpCounters, TerminationReason};

    #[test]
    fn every_reason_has_a_separate_counter_and_a_unique_label() {
        let counters = HttpCounters::default();
        for cut in TerminationReason::ALL {
            counters.record_termination(cut);
        }
        let mut names: Vec<_> = TerminationReason::ALL.iter().map(|cut| cut.as_str()).collect();
        assert!(TerminationReason::ALL.iter().all(|cut| counters.terminations(*cut) == 1));
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), TerminationReason::ALL.len());
    }
}
