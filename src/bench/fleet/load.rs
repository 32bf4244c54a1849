//! The benchmark fleet's policy file and the telemetry that its engine posts.
//!
//! Invariant: each instance of the first policy reads the backlog of its own pool, and no other posted series
//! is selected.

use opentelemetry_proto::tonic::metrics::v1::{
    Gauge, Metric, NumberDataPoint, metric::Data, number_data_point::Value,
};

use crate::ingest::{POINTS_PER_REQUEST, RequestBodies, TIME_PLACEHOLDER, attribute, build_airflow_request};
use quorate_types::{Digest, PublicKey};

/// A backlog value that is too low to trigger any policy.
pub(super) const LOW_BACKLOG: i64 = 1;

/// A backlog that makes the policy add a slot to the pool.
pub(crate) const HIGH_BACKLOG: i64 = 100;

/// The numbers of targets and policies in a fleet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FleetSize {
    /// The number of pool targets, to each of which every policy template applies. They are named
    /// `bench/pool/p00000` and so on.
    pub(super) pools: usize,
    /// The number of targets without any policy.
    pub(super) spare: usize,
    pub(super) policies: usize,
}

impl FleetSize {
    pub(crate) const fn with_pool_count(pools: usize) -> Self {
        Self { pools, spare: 0, policies: 1 }
    }

    /// Returns the fleet's policy file, with default timings and one agent for all targets.
    pub(crate) fn policy_file(self, agent: &PublicKey) -> String {
        let agent = Digest::from_bytes(agent.to_bytes());
        let targets = |kind: &str, count: usize| {
            let each: Vec<String> =
                (0..count).map(|pool| format!("{{ pool = {:?} }}", pool_name(pool))).collect();
            let each = each.join(",\n");
            format!(
                r#"
[[target]]
id = "bench/{kind}/{{pool}}"
pool = {{ initial = 1, min = 1, max = 10000, max_step = 1 }}
cooldown = "10m"
plans_per_hour = 4
agent = "{agent}"
each = [{each}]
"#
            )
        };
        let policy = |nth| {
            format!(
                r#"
[[policy]]
name = "backlog-{nth}"
for_each = {{ target = "bench/pool/*" }}
series = {{ source = "airflow", name = "airflow.pool.backlog_{nth}", attributes = {{ pool = "{{target.pool}}" }} }}
statistic = "last"
when = {{ above = 20, until = 5, for = "0s" }}
[policy.then]
add_slots = 1
cooldown = "10m"
risk = "low"
mode = "act"
"#
            )
        };
        let mut file = String::new();
        for (kind, count) in [("pool", self.pools), ("spare", self.spare)] {
            if count > 0 {
                file += &targets(kind, count);
            }
        }
        file.extend((0..self.policies).map(policy));
        file
    }
}

pub(super) fn pool_name(pool: usize) -> String {
    format!("p{pool:05}")
}

/// Returns OTLP requests that contain `queues` backlog series for each of these pools. Every series has the
/// value `backlog`.
pub(crate) fn backlog_requests(
    pools: impl Iterator<Item = usize>,
    queues: usize,
    backlog: i64,
) -> RequestBodies {
    gauge_requests(pools, queues, || Value::AsInt(backlog))
}

/// Returns OTLP requests with one backlog gauge for each of the `queues` queues of each pool. Calls `value` for
/// each point's value.
pub(super) fn gauge_requests(
    pools: impl Iterator<Item = usize>,
    queues: usize,
    mut value: impl FnMut() -> Value,
) -> RequestBodies {
    let mut point = |pool: usize, queue: usize| NumberDataPoint {
        attributes: vec![attribute("pool", pool_name(pool)), attribute("queue", format!("queue_{queue}"))],
        time_unix_nano: TIME_PLACEHOLDER,
        value: Some(value()),
        ..Default::default()
    };
    let mut points = Vec::new();
    for pool in pools {
        points.extend((0..queues).map(|queue| point(pool, queue)));
    }
    RequestBodies::from_requests(points.chunks(POINTS_PER_REQUEST).map(|points| {
        let data = Some(Data::Gauge(Gauge { data_points: points.to_vec() }));
        build_airflow_request(vec![Metric {
            name: "airflow.pool.backlog_0".to_owned(),
            data,
            ..Default::default()
        }])
    }))
}

#[cfg(test)]
mod tests {
    use super::{FleetSize, LOW_BACKLOG, POINTS_PER_REQUEST, RequestBodies, backlog_requests};
    use crate::ingest::PROTOBUF_CONTENT_TYPE;
    use quorate_config::{GenesisDefaults, PolicyFile};
    use quorate_documents::{fixtures::agent_key, rules::Rules};
    use quorate_ingest::otlp;
    use quorate_knowledge::windows::selection::SeriesSelection;
    use quorate_types::UnixMillis;

    #[test]
    fn the_policies_select_only_the_backlog_series() {
        let text = FleetSize { pools: 3, spare: 2, policies: 2 }.policy_file(&agent_key().public());
        let completion = GenesisDefaults {
            rules: Rules::NEWEST,
            owner: Some("owner".to_owned()),
            ..GenesisDefaults::default()
        };
        let genesis = PolicyFile::parse("fleet.toml", &text)
            .expect("it is valid")
            .genesis(&completion)
            .expect("it is complete");
        assert_eq!((genesis.targets.len(), genesis.policies.len()), (5, 6));
        let (selection, mut bodies) = (
            SeriesSelection::from_genesis(&genesis),
            backlog_requests(0..3, 2, LOW_BACKLOG).concat(RequestBodies::with_request_count(1)),
        );
        let counts = [0, 1].map(|request| {
            let batch = otlp::decode(
                bodies.body_at(request, UnixMillis::new(1_800_000_000_000)),
                Some(PROTOBUF_CONTENT_TYPE),
                None,
            )
            .expect("it is OTLP");
            (
                batch.len(),
                batch.points().filter(|point| selection.includes_series(&point.series_key())).count(),
            )
        });
        assert_eq!(counts, [(6, 6), (POINTS_PER_REQUEST, 0)]);
    }
}
