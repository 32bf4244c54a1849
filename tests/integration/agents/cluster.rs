//! Tests agents of a real cluster when one replica address keeps replaying an outdated response, and when KEDA does not ask.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    thread,
    time::UNIX_EPOCH,
};

use serde_json::Value;

use super::{
    processes::AgentSandbox,
    replica::{read_request, write_json_response},
};
use crate::harness::{
    cluster::{ClusterOptions, DevTestCluster, EXAMPLE_TARGET_ID, REPLICAS, free_ports},
    http,
};
use quorate_config::{bootstrap::ClusterLayout, key_file::read_secret_key};
use quorate_documents::receipt::ReceiptOutcome;
use quorate_explain::problems::{Problem, ProblemKind};
use quorate_types::TargetId;

/// Starts a server that answers every request for heads with `heads` and serves no plans. Returns its URL.
fn start_replay_server(heads: String) -> String {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    thread::spawn(move || {
        for stream in listener.incoming() {
            let (Ok(mut stream), heads) = (stream, heads.clone()) else { return };
            thread::spawn(move || -> io::Result<()> {
                while let Some(asked) = read_request(&mut stream)? {
                    let is_heads = asked.path.starts_with("/v1/heads");
                    write_json_response(
                        &mut stream,
                        "200 OK",
                        if is_heads { &heads } else { r#"{"plans":[]}"# },
                    )?;
                }
                Ok(())
            });
        }
    });
    format!("http://{address}")
}

fn sandbox_for(cluster: &DevTestCluster) -> AgentSandbox {
    let layout = ClusterLayout::new(cluster.directory().to_owned());
    let target = TargetId::new(EXAMPLE_TARGET_ID).expect("a valid name");
    let root = fs::read(layout.root_path()).expect("the cluster was created");
    let key = read_secret_key(&layout.agent_key_path(&target)).expect("the cluster was created");
    AgentSandbox::for_cluster(EXAMPLE_TARGET_ID, &root, &key)
}

#[test]
fn two_agents_apply_a_change_once_although_one_address_replays_an_old_head() {
    let cluster = DevTestCluster::start(&ClusterOptions::default());
    let engine = cluster.start_engine();
    cluster.wait_for_event("r0", "window_final", |reported| {
        reported["series"] != 0 && reported["reports"] == REPLICAS
    });
    let first = cluster.wait_for("a first head", || {
        let answer = http::get(cluster.http_address(0), "/v1/heads?shard=0&after=0&wait=1")?;
        let text = String::from_utf8(answer).ok()?;
        let heads: Value = serde_json::from_str(&text).ok()?;
        heads["heads"].as_array().filter(|heads| !heads.is_empty()).map(|_| text)
    });
    let site = sandbox_for(&cluster);
    let mut addresses = vec![start_replay_server(first)];
    addresses.extend((0..3).map(|index| format!("http://{}", cluster.http_address(index))));
    let agents = ["one", "two"].map(|name| site.start_agent(name, &addresses));
    engine.set_backlog(30);

    for agent in &agents {
        let receipt = site.poll_until("a receipt", || site.newest_receipt(agent));
        assert!(
            matches!(receipt.outcome, ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {}),
            "{receipt:?}"
        );
        site.poll_until("the replay to be counted", || {
            site.find_event(agent, "replica_fault", |reported| {
                reported["replica"] == addresses[0].as_str() && reported["kind"] == "old_head"
            })
        });
    }
    let mut once = site.applied_changes();
    once.dedup();
    assert_eq!(once, site.applied_changes(), "no change was made twice");
    assert!(!once.is_empty());
    for agent in agents {
        agent.stop(&site);
    }
}

#[test]
fn a_size_that_keda_has_not_fetched_gets_no_receipt_and_becomes_a_problem() {
    let cluster = DevTestCluster::start(&ClusterOptions::default());
    let engine = cluster.start_engine();
    let site = sandbox_for(&cluster);
    let replicas =
        Vec::from_iter((0..REPLICAS).map(|index| format!("http://{}", cluster.http_address(index))));
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(1)));
    let start = || {
        site.start_with_actuator("keda", &replicas, &["--actuator", "keda", "--http", &address.to_string()])
    };
    let agent = start();
    engine.set_backlog(30);
    site.poll_until("a new size", || site.find_event(&agent, "applied", |_| true));
    agent.stop(&site);

    let target = TargetId::new(EXAMPLE_TARGET_ID).expect("a valid name");
    let size = fs::File::open(site.path(&format!("keda.state/{}.keda", target.file_name())));
    size.and_then(|size| size.set_modified(UNIX_EPOCH)).expect("the agent has stored the size");
    let agent = start();
    let problem = || {
        let status: Value =
            serde_json::from_slice(&http::get(cluster.http_address(0), "/v1/status")?).ok()?;
        let problems: Vec<Problem> = serde_json::from_value(status["problems"].clone()).ok()?;
        Some(problems.into_iter().find(|problem| problem.kind == ProblemKind::TargetUnreadable))
    };
    cluster.wait_for("the problem", || {
        problem()?.filter(|problem| problem.details.concat().contains("KEDA has not fetched"))
    });
    assert_eq!(site.newest_receipt(&agent), None);
    let mut check = site.agent_command();
    check.args(["check", "--root=root.json", "--key=agent.key", "--state-dir=keda.state", "--actuator=keda"]);
    check.args(["--target", EXAMPLE_TARGET_ID, "--http", &address.to_string(), "--clock-tolerance=300"]);
    let checked =
        check.args(replicas.iter().flat_map(|url| ["--replica", url])).output().expect("the binary starts");
    assert!(String::from_utf8_lossy(&checked.stdout).contains("KEDA has not fetched"), "{checked:?}");

    http::get(address, &format!("/v1/keda?target={target}")).expect("the agent serves the size");
    let receipt = site.poll_until("a receipt", || site.newest_receipt(&agent));
    assert_eq!(receipt.outcome, ReceiptOutcome::Applied {});
    cluster.wait_for("the problem to end", || problem()?.is_none().then_some(()));
    agent.stop(&site);
}
