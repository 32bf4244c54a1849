//! Generates and checks docs/metrics.md, which lists every metric that replicas, relays and agents serve.
//!
//! Invariant: that page, the dashboards and the manual mention only metrics that are served.

use std::{collections::BTreeMap, fmt::Write as _, fs, path::Path};

use axum::{body::Body, http::Request};
use http_body_util::BodyExt as _;
use tower::ServiceExt as _;

use super::scrape;
use quorate_agent::insight::testing as agent;
use quorate_api::listener::ListenerMetrics;
use quorate_relay::{Relay, RelayConfig, RelayDestination};
use quorate_runtime::http::client::HttpClient;
use quorate_types::Millis;

/// The path of the generated page. `just references` regenerates it.
const METRICS_PAGE_PATH: &str = "docs/metrics.md";

const PAGE_INTRODUCTION: &str = "\
<!-- `just references` writes this page. -->
# Metrics

`/metrics` serves these metrics in the OpenMetrics text format. See [On call](on-call.md#set-up-alerts) for what to alert on. Counters
start at zero in each process. A replica's counters include the blocks that it replays from its journal. A watcher has [gauges of pipelines](watch.md#gauges).
";

/// The page's table rows, keyed by metric name.
type MetricRows = BTreeMap<String, String>;

/// Converts `/metrics` output into table rows.
fn parse_metric_rows(text: &str) -> MetricRows {
    let of =
        |word: &'static str| text.lines().filter_map(move |line| line.strip_prefix(word)?.split_once(' '));
    let kinds: BTreeMap<&str, &str> = of("# TYPE ").collect();
    let row = |(family, help): (&str, &str)| {
        let kind = kinds[family];
        let (name, sample) = match kind {
            "counter" => (format!("{family}_total"), format!("{family}_total")),
            "histogram" => (family.to_owned(), format!("{family}_count")),
            _ => (family.to_owned(), family.to_owned()),
        };
        let mut samples = text.lines().filter_map(|line| line.strip_prefix(&sample));
        let labels = samples.find(|rest| rest.starts_with(['{', ' ']));
        let labels = labels.unwrap_or_else(|| panic!("{name} has no sample: its labels are not known"));
        let labels =
            labels.strip_prefix('{').and_then(|rest| rest.split_once('}')).map_or("", |(labels, _)| labels);
        let labels = labels.split(',').filter_map(|label| label.split_once('='));
        let labels: Vec<String> = labels.map(|(label, _)| format!("`{label}`")).collect();
        let row = format!("| `{name}` | {kind} | {} | {} |", labels.join(", "), help.trim_end_matches('.'));
        (name, row)
    };
    of("# HELP ").map(row).collect()
}

async fn relay_metric_rows() -> MetricRows {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let replica =
        RelayDestination { name: "r0".to_owned(), address: "http://127.0.0.1:1/v1/metrics".to_owned() };
    let config = RelayConfig {
        replicas: vec![replica],
        folder: directory.path().to_owned(),
        queue_bytes: 1 << 30,
        max_age: Millis::from_secs(600),
    };
    let relay = Relay::start(config, &HttpClient::new()).expect("the directory is not in use");
    let request = Request::get("/metrics").body(Body::empty()).expect("a valid request");
    let answer = relay.routes(ListenerMetrics::default()).oneshot(request).await;
    let body = answer.expect("a router does not fail").into_body().collect().await;
    let text = String::from_utf8(body.expect("it is in memory").to_bytes().to_vec()).expect("it is text");
    relay.stop().await;
    parse_metric_rows(&text)
}

#[tokio::test]
async fn the_page_lists_every_metric_and_the_docs_mention_no_others() {
    let mut of_replicas = parse_metric_rows(&scrape().await);
    let mut of_relays = relay_metric_rows().await;
    let mut of_agents =
        parse_metric_rows(&agent::get_response(&agent::sample_status_handle(), "/metrics").await.1);
    let mut is_shared = |name: &String| of_relays.remove(name).is_some() & of_agents.remove(name).is_some();
    let of_all: MetricRows = of_replicas.extract_if(.., |name, _| is_shared(name)).collect();
    let mut page = PAGE_INTRODUCTION.to_owned();
    let sections =
        [("Replicas", &of_replicas), ("Relays", &of_relays), ("Agents", &of_agents), ("All", &of_all)];
    for (whose, rows) in sections {
        assert!(!rows.is_empty(), "{whose} have no metrics");
        let rows: Vec<&str> = rows.values().map(String::as_str).collect();
        write!(
            page,
            "\n## {whose}\n\n| metric | type | labels | meaning |\n|---|---|---|---|\n{}\n",
            rows.join("\n")
        )
        .expect("writing to memory does not fail");
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    if std::env::var_os("QUORATE_WRITE_REFERENCES").is_some() {
        fs::write(root.join(METRICS_PAGE_PATH), &page).expect("the directory is writable");
    }
    let committed = fs::read_to_string(root.join(METRICS_PAGE_PATH)).expect("it is committed");
    assert!(committed == page, "{METRICS_PAGE_PATH} is out of date: run `just references` to regenerate it");

    let watch_guide = fs::read_to_string(root.join("docs/watch.md")).expect("it is committed");
    for name in quorate_watch::gauge_names().map(|name| format!("`{name}`")) {
        assert!(watch_guide.contains(&name), "docs/watch.md does not list {name}");
        page.push_str(&name);
    }

    let manual =
        fs::read_dir(root.join("docs")).expect("it is there").map(|page| page.expect("it is listed").path());
    let mut named = 0;
    for file in manual.filter(|path| path.is_file()).chain([root.join("dashboards/cluster.json")]) {
        let text = fs::read_to_string(&file).expect("it is text");
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        // Tokens and one lineage facet also start with `quorate_`.
        let words = words.filter(|word| *word != "quorate_pools");
        for name in words.filter(|word| word.starts_with("quorate_") && !word.ends_with('_')) {
            let name = name.trim_end_matches("_bucket");
            assert!(page.contains(&format!("`{name}`")), "{}: there is no metric {name}", file.display());
            named += 1;
        }
    }
    assert!(named > 40, "only {named} names were found");
}
