//! Tests operator requests against a cluster of real processes: a stop during an incident, a resume, replayed
//! requests, and agent keys.
//!
//! Invariant: the tests wait for conditions, never for a fixed time.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Output, Stdio},
};

use crate::harness::{
    cluster::{
        AGENT_PROCESS_NAME, ClusterOptions, DevTestCluster, EXAMPLE_TARGET_ID, REPLICAS, quorate_command,
    },
    http,
};
use quorate_api::status::{StatusSnapshot, TargetStatus};
use quorate_config::{
    bootstrap::ClusterLayout,
    key_file::{read_secret_key, write_secret_key},
};
use quorate_documents::{head::Mode, root::VerifiedRoot};
use quorate_knowledge::operator_request::{OperatorAction, OperatorRequest, TargetSelection};
use quorate_replica::api::OPENAPI_JSON;
use quorate_runtime::{http::openapi_check as openapi, lifecycle::EXIT_WITH_PARENT_ENV};
use quorate_types::{Digest, SecretKey, TargetId, UnixMillis};
use serde_json::Value;

/// A backlog that breaks the example policy's threshold of 20.
const BACKLOG_ABOVE_THRESHOLD: i64 = 30;

/// Returns options with short cooldowns, so that plans can follow each other within seconds.
fn short_cooldown_options() -> ClusterOptions {
    let policy = vec![
        (r#"cooldown = "5m""#, r#"cooldown = "20s""#),
        (r#"cooldown = "2m""#, r#"cooldown = "20s""#),
        ("plans_per_hour = 6", "plans_per_hour = 600"),
    ];
    ClusterOptions { policy, ..ClusterOptions::default() }
}

/// Runs an operator's command against all replicas.
fn run_as_operator(cluster: &DevTestCluster, operator: usize, words: &[&str]) -> Output {
    cluster.command(Some(operator), words).output().expect("the command runs")
}

/// Asserts that a command succeeded, and returns its last line of output as JSON.
fn success_json(status: &Output) -> Value {
    assert_eq!(status.status.code(), Some(0), "{}", String::from_utf8_lossy(&status.stderr));
    let lines = String::from_utf8_lossy(&status.stdout);
    serde_json::from_str(lines.lines().last().unwrap_or_default()).expect("the command prints JSON objects")
}

/// Asserts that the command was refused, and that its error contains `words`.
fn assert_refused(status: &Output, words: &str) {
    let text = String::from_utf8_lossy(&status.stderr);
    assert_eq!(status.status.code(), Some(4), "{text}");
    assert!(text.contains(words), "{words:?} is not in {text}");
}

/// Returns a replica's view of the target: its mode, the sequence number of its newest plan, and the
/// operators who stopped it.
fn target_summary(cluster: &DevTestCluster, index: usize) -> Option<(Mode, u64, Vec<String>)> {
    let line = target_status(cluster.status(index)?);
    let stops = line.stopped_by.into_iter().map(|stop| stop.operator).collect();
    Some((line.mode, line.seq.number(), stops))
}

/// Waits until every replica's status satisfies `is_shown`. When an operator's command returns, only f + 1
/// replicas are sure to have applied it, and the others may lag.
fn wait_on_all_replicas(cluster: &DevTestCluster, what: &str, is_shown: impl Fn(StatusSnapshot) -> bool) {
    cluster.wait_for(&format!("every replica to show {what}"), || {
        (0..REPLICAS).all(|index| cluster.status(index).is_some_and(&is_shown)).then_some(())
    });
}

/// Returns the target's entry in a replica's status.
fn target_status(status: StatusSnapshot) -> TargetStatus {
    let line = status.targets.into_iter().find(|line| line.target.as_str() == EXAMPLE_TARGET_ID);
    line.expect("the cluster has the target")
}

/// An agent process that the test starts itself, with a pool of three slots.
struct ManualAgent {
    process: Child,
    events: PathBuf,
}

impl ManualAgent {
    fn start(cluster: &DevTestCluster, key: &Path) -> Self {
        let events = cluster.directory().join("own-agent.jsonl");
        let mut command = quorate_command();
        command.args(["-o", "jsonl", "agent", "run", "--target", EXAMPLE_TARGET_ID]);
        command.args(["--actuator", "worker-pool", "--slots", "3", "--key"]).arg(key);
        command.arg("--root").arg(ClusterLayout::new(cluster.directory().to_owned()).root_path());
        command.arg("--state-dir").arg(cluster.directory().join("own-agent"));
        for index in 0..REPLICAS {
            command.args(["--replica", &format!("http://{}", cluster.http_address(index))]);
        }
        command.env(EXIT_WITH_PARENT_ENV, "1").stdin(Stdio::piped());
        command.stdout(File::create(&events).expect("the test directory is writable"));
        Self { process: command.spawn().expect("the agent starts"), events }
    }

    fn events(&self, event: &str) -> Vec<Value> {
        let text = fs::read_to_string(&self.events).unwrap_or_default();
        let all = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        all.filter(|line| line["event"] == event).collect()
    }
}

impl Drop for ManualAgent {
    fn drop(&mut self) {
        // The process may already have exited, so errors are ignored.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn a_stop_blocks_a_plan_that_is_not_yet_applied_and_after_a_resume_only_a_new_plan_applies() {
    // The test starts the target's agent itself, so that the plan is logged before any agent can apply it.
    let key = SecretKey::from_seed(&[77; 32]);
    let agent_line =
        format!("plans_per_hour = 600\nagent = \"{}\"", Digest::from_bytes(key.public().to_bytes()));
    let mut options = short_cooldown_options();
    options.policy[2].1 = agent_line.leak();
    let mut cluster = DevTestCluster::start(&options);
    let engine = cluster.start_engine();
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    cluster.wait_for_event("r0", "plan_logged", |_| true);

    // An operator of another owner stops the target. The head that records the stop is certified before the
    // command exits.
    let stopped = success_json(&run_as_operator(&cluster, 1, &["stop", "--target", EXAMPLE_TARGET_ID]));
    let line = &stopped["targets"][0];
    assert_eq!((&line["target"], &line["mode"]), (&EXAMPLE_TARGET_ID.into(), &"hold".into()));
    assert!(line["head"].as_u64() > Some(0) && line["signers"].as_u64() >= Some(3), "{line}");
    wait_on_all_replicas(&cluster, "the stop", |status| target_status(status).mode == Mode::Hold);
    let (mode, held, stops) = target_summary(&cluster, 0).expect("the request gets a response");
    assert_eq!((mode, stops), (Mode::Hold, vec!["operator-1".to_owned()]));
    assert!(held > 0);
    let key_file = cluster.directory().join("own-agent.key");
    write_secret_key(&key_file, &key).expect("the test directory is writable");
    let agent = ManualAgent::start(&cluster, &key_file);
    cluster.wait_for("the agent to report that it is on hold", || {
        let idle = agent.events("idle");
        idle.iter().any(|idle| idle["why"].as_str().is_some_and(|why| why.contains("on hold"))).then_some(())
    });

    // The stop survives a replica's restart. Meanwhile windows close with the symptom, but no plan is made.
    cluster.kill(&[3]);
    cluster.restart(3);
    cluster.wait_for("the restarted replica to show the stop", || {
        let (mode, seq, stops) = target_summary(&cluster, 3)?;
        (mode == Mode::Hold && seq == held && stops == ["operator-1"]).then_some(())
    });
    let closed = cluster.events("r0", "window_final").len();
    cluster.wait_for("more windows with the symptom", || {
        (cluster.events("r0", "window_final").len() > closed + 4).then_some(())
    });
    assert_eq!(
        target_summary(&cluster, 0).expect("the request gets a response").1,
        held,
        "nothing was logged"
    );

    // Only an operator of the target's owner may resume it. The earlier plan stays on hold.
    assert_refused(
        &run_as_operator(&cluster, 2, &["resume", "--target", EXAMPLE_TARGET_ID]),
        "belongs to owner-0",
    );
    let resumed = success_json(&run_as_operator(&cluster, 0, &["resume", "--target", EXAMPLE_TARGET_ID]));
    assert_eq!(resumed["request"]["kind"], "resume");
    cluster.wait_for_event("r0", "plan_logged", |logged| logged["cycle"].as_u64() > Some(held));
    let applied =
        cluster.wait_for("the next plan to be applied", || agent.events("applied").first().cloned());
    assert!(
        applied["seq"].as_u64() > Some(held),
        "the plan from before the stop is never applied: {applied}"
    );
    assert_eq!(target_summary(&cluster, 0).map(|(mode, ..)| mode), Some(Mode::Act));
}

/// Returns options under which each plan needs approval from operators of two owners.
fn two_approvals_options() -> ClusterOptions {
    let mut options = short_cooldown_options();
    options.policy.push((
        r#"risk = "low""#,
        "risk = \"low\"\napprovals = { needed = 2, within = \"10m\", owner = true }",
    ));
    options
}

#[test]
fn a_plan_reaches_its_agent_only_when_operators_of_two_owners_have_approved_it() {
    let cluster = DevTestCluster::start(&two_approvals_options());
    let engine = cluster.start_engine();
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    let logged = cluster.wait_for_event("r0", "plan_logged", |_| true);
    let digest = logged["digest"].as_str().expect("it names the plan").to_owned();
    let awaits = |status: StatusSnapshot, logged: &Value| {
        let line = target_status(status);
        logged["digest"] == line.plan.to_string() && line.awaits.is_some()
    };
    wait_on_all_replicas(&cluster, "that the plan waits", |status| awaits(status, &logged));
    cluster.wait_for_event(AGENT_PROCESS_NAME, "idle", |idle| {
        idle["why"].as_str().is_some_and(|why| why.contains("not approved"))
    });

    assert_refused(
        &run_as_operator(&cluster, 2, &["plan", "approve", "ffffffff"]),
        "no plan with the digest prefix",
    );
    let name = &digest[..12];
    let first = run_as_operator(&cluster, 2, &["plan", "approve", name]);
    let shown: Value =
        serde_json::from_slice(first.stdout.split(|byte| *byte == b'\n').next().unwrap_or_default())
            .expect("it shows the plan first");
    assert_eq!((&shown["event"], &shown["plan"]["target"]), (&"awaiting".into(), &EXAMPLE_TARGET_ID.into()));
    assert_eq!(success_json(&first)["targets"][0]["mode"], "waiting", "the target's owner is missing");
    assert_refused(
        &run_as_operator(&cluster, 2, &["plan", "approve", name]),
        "must come from operators of other owners",
    );
    assert!(cluster.events(AGENT_PROCESS_NAME, "applied").is_empty(), "one owner's approval is not enough");
    assert_eq!(
        success_json(&run_as_operator(&cluster, 0, &["plan", "approve", name]))["targets"][0]["mode"],
        "act"
    );
    let applied = cluster.wait_for_event(AGENT_PROCESS_NAME, "applied", |_| true);
    assert_eq!(applied["seq"], logged["cycle"]);

    // A single operator rejects the next plan.
    let next =
        cluster.wait_for_event("r0", "plan_logged", |next| next["cycle"].as_u64() > logged["cycle"].as_u64());
    wait_on_all_replicas(&cluster, "that the next plan waits", |status| awaits(status, &next));
    let name = next["digest"].as_str().expect("it names the plan");
    assert_eq!(
        success_json(&run_as_operator(&cluster, 1, &["plan", "reject", name]))["targets"][0]["mode"],
        "waiting"
    );
    assert_refused(
        &run_as_operator(&cluster, 0, &["plan", "approve", name]),
        "no plan with the digest prefix",
    );
    assert_eq!(cluster.events(AGENT_PROCESS_NAME, "applied").len(), 1);
    assert_responses_match_openapi(&cluster);
}

/// Asserts that the responses of a replica with some history match the OpenAPI document.
fn assert_responses_match_openapi(cluster: &DevTestCluster) {
    let document: Value = serde_json::from_str(OPENAPI_JSON).expect("it is JSON");
    let paths = document["paths"].as_object().expect("the document lists paths").iter();
    let fetched = paths.filter(|(path, methods)| methods.get("get").is_some() && !path.contains('{'));
    let plans = format!("/v1/plans?target={EXAMPLE_TARGET_ID}");
    let targets = fetched.map(|(path, _)| if path == "/v1/plans" { plans.as_str() } else { path });
    for target in targets.chain(["/v1/roots/1", "/v1/roots/9"]) {
        let (status, body) =
            http::get_with_status(cluster.http_address(0), target).expect("the request gets a response");
        assert_eq!(openapi::find_mismatch(&document, ("GET", target), (status, None), &body), None);
    }
}

#[test]
fn a_replayed_resume_lifts_no_later_stop() {
    let cluster = DevTestCluster::start(&ClusterOptions::default());
    let _engine = cluster.start_engine();
    cluster.wait_for_event("r0", "window_final", |reported| {
        reported["series"] != 0 && reported["reports"] == REPLICAS
    });
    success_json(&run_as_operator(&cluster, 0, &["stop", "--all", "--revoke"]));
    // Build the resume request as an eavesdropper would capture it.
    let layout = ClusterLayout::new(cluster.directory().to_owned());
    let root = fs::read(layout.root_path()).expect("the cluster was created");
    let root = VerifiedRoot::verify_first(&root).expect("the root is valid");
    let counter = quorate_runtime::clock::wall_clock().as_millis();
    let target_id = TargetId::new(EXAMPLE_TARGET_ID).expect("a valid name");
    let stop = cluster.wait_for("r0 to show who stopped the target", || {
        target_status(cluster.status(0)?).stopped_by.into_iter().next()
    });
    let resume = OperatorRequest {
        v: 1,
        cluster: root.committee().cluster(),
        epoch: root.committee().epoch(),
        counter,
        expires_at: UnixMillis::new(counter + 60_000),
        request: OperatorAction::Resume {
            targets: TargetSelection::These([target_id].into()),
            seen: [(stop.keyid, stop.counter)].into(),
        },
    };
    let key = read_secret_key(&layout.operator_key_path(0)).expect("it was written");
    let envelope = resume.sign(&key).to_json();
    let send = |index| http::post(cluster.http_address(index), "/v1/operator-requests", &envelope);
    assert_eq!(send(0).map(|(status, _)| status), Some(202));
    let digest = Digest::of(&resume.to_bytes());
    cluster.wait_for("the resume to be committed", || {
        let answer = http::get(cluster.http_address(2), &format!("/v1/operator-requests/{digest}"))?;
        let outcome: Value = serde_json::from_slice(&answer).ok()?;
        (outcome["status"] == "committed").then_some(())
    });
    assert_eq!(target_summary(&cluster, 2).expect("the request gets a response").2, [""; 0]);

    success_json(&run_as_operator(&cluster, 0, &["stop", "--target", EXAMPLE_TARGET_ID]));
    wait_on_all_replicas(&cluster, "the later stop", |status| target_status(status).mode == Mode::Hold);
    for index in 0..REPLICAS {
        // The replay gets the outcome of the first submission, and is not ordered again.
        assert_eq!(send(index).map(|(status, _)| status), Some(200), "r{index}");
    }
    // A resume that was signed before this stop and submitted after it has no effect, although it has not
    // expired.
    let counter_now = quorate_runtime::clock::wall_clock().as_millis();
    let withheld = OperatorRequest { counter: counter_now, ..resume.clone() };
    let late = http::post(cluster.http_address(0), "/v1/operator-requests", &withheld.sign(&key).to_json());
    let (status, answer) = late.expect("the request gets a response");
    assert_eq!(status, 409);
    assert!(String::from_utf8_lossy(&answer).contains("after the stops that this resume request would lift"));
    let older = OperatorRequest { counter: counter - 1, ..resume };
    let replayed = http::post(cluster.http_address(1), "/v1/operator-requests", &older.sign(&key).to_json());
    let (status, answer) = replayed.expect("the request gets a response");
    assert_eq!(status, 409);
    assert!(String::from_utf8_lossy(&answer).contains("is not above"), "the error explains what to do");
    assert_eq!(target_summary(&cluster, 1).expect("the request gets a response").2, ["operator-0"]);
    assert_refused(&run_as_operator(&cluster, 0, &["stop", "--all", "--counter", "5"]), "--counter");
    // A request signed on a machine whose clock is a year ahead does not lock the operator out.
    let ahead = (quorate_runtime::clock::wall_clock().as_millis() + 31_536_000_000).to_string();
    success_json(&run_as_operator(&cluster, 1, &["stop", "--all", "--counter", &ahead]));
    success_json(&run_as_operator(&cluster, 1, &["stop", "--all"]));
}

#[test]
fn receipts_are_accepted_only_from_enrolled_agent_keys() {
    let cluster = DevTestCluster::start(&ClusterOptions::default());
    let engine = cluster.start_engine();
    let key_file = cluster.directory().join("spare.key");
    let key_name = key_file.display().to_string();
    let made = quorate_command().args(["-o", "jsonl", "agent", "keygen", "--out", &key_name]).output();
    let made = success_json(&made.expect("the command runs"));
    let public_key = format!("{key_name}.pub");
    let enroll = ["agent", "enroll", "--target", EXAMPLE_TARGET_ID, "--agent-key", &public_key];
    assert_refused(&run_as_operator(&cluster, 1, &enroll), "belongs to owner-0");
    let secret_given = ["agent", "enroll", "--target", EXAMPLE_TARGET_ID, "--agent-key", &key_name];
    assert_refused(&run_as_operator(&cluster, 0, &secret_given), "secret");
    success_json(&run_as_operator(&cluster, 0, &enroll));
    let bound = |index: usize| {
        let line = cluster
            .status(index)?
            .targets
            .into_iter()
            .find(|line| line.target.as_str() == EXAMPLE_TARGET_ID)?;
        Some(line.agents.iter().map(Digest::to_string).collect::<Vec<_>>())
    };
    let spare = made["keyid"].as_str().expect("the output has the key ID").to_owned();
    let both = cluster.wait_for("all replicas to list the key", || {
        (0..REPLICAS).all(|index| bound(index).is_some_and(|keys| keys.contains(&spare))).then(|| bound(0))
    });
    let genesis_key = both.into_iter().flatten().find(|keyid| *keyid != spare).expect("the first is bound");

    // Unbind the running agent's key. The agent still acts, but its receipts are refused.
    success_json(&run_as_operator(
        &cluster,
        0,
        &["agent", "enroll", "--target", EXAMPLE_TARGET_ID, "--unbind", &genesis_key],
    ));
    assert_refused(
        &run_as_operator(
            &cluster,
            0,
            &["agent", "enroll", "--target", EXAMPLE_TARGET_ID, "--unbind", &spare],
        ),
        "only agent key",
    );
    // The simulated agent yields to the new key, so a real one takes over the unbound key.
    let target = TargetId::new(EXAMPLE_TARGET_ID).expect("a valid name");
    let agent = ManualAgent::start(
        &cluster,
        &ClusterLayout::new(cluster.directory().to_owned()).agent_key_path(&target),
    );
    engine.set_backlog(BACKLOG_ABOVE_THRESHOLD);
    cluster.wait_for("the agent to apply a plan", || agent.events("applied").pop());
    cluster.wait_for("its receipts to be refused and counted", || {
        let refused =
            (0..REPLICAS).filter_map(|index| cluster.status(index)).flat_map(|status| status.refused);
        refused.into_iter().find(|line| line.document == "receipt" && line.reason == "unbound_key")
    });
    assert!(cluster.events("r0", "receipt_logged").is_empty());
}

/// A text replacement that lowers the example policy's backlog threshold from 20 to 8 tasks.
const LOWER_THRESHOLD: (&str, &str) = ("above = \"20\"", "above = \"8\"");

#[test]
fn policies_change_when_operators_of_enough_owners_have_signed_and_plans_follow_from_them() {
    let mut cluster = DevTestCluster::start(&short_cooldown_options());
    let engine = cluster.start_engine();
    engine.set_backlog(10);
    cluster.wait_for_event("r0", "window_final", |reported| {
        reported["series"] != 0 && reported["reports"] == REPLICAS
    });
    let ask = |words: &[&str]| {
        let mut command = quorate_command();
        command.args(["-o", "jsonl", "policy"]).args(words);
        for index in 0..REPLICAS {
            command.args(["--replica", &format!("http://{}", cluster.http_address(index))]);
        }
        command.output().expect("the command runs")
    };
    let shown = ask(&["show"]);
    assert_eq!(shown.status.code(), Some(0), "{}", String::from_utf8_lossy(&shown.stderr));
    let in_force = String::from_utf8(shown.stdout).expect("it is a text");
    assert!(in_force.contains(LOWER_THRESHOLD.0), "{in_force}");
    let file = cluster.directory().join("wanted.toml");
    fs::write(&file, in_force.replace(LOWER_THRESHOLD.0, LOWER_THRESHOLD.1))
        .expect("the test directory is writable");
    let file = file.display().to_string();

    // One owner's signature changes nothing yet, but it is stored on every replica.
    let first = success_json(&run_as_operator(&cluster, 0, &["policy", "apply", &file]));
    assert_eq!((&first["in_force"], &first["owners_missing"]), (&false.into(), &2.into()), "{first}");
    let again = success_json(&run_as_operator(&cluster, 0, &["policy", "apply", &file]));
    assert_eq!(again["owners_missing"], 2, "a repeated signature counts once: {again}");
    wait_on_all_replicas(&cluster, "the signature", |status| status.policies.waiting.len() == 1);
    let diff = success_json(&ask(&["diff", &file]));
    let changed = &diff["changes"]["policies"][0];
    assert_eq!(changed["keys"]["when.above"], serde_json::json!(["\"20\"", "\"8\""]), "{diff}");
    assert_eq!(diff["signed_by"], serde_json::json!(["operator-0"]));
    let wanted = diff["policies"].clone();

    // Some genesis parameters can never change.
    let moved = cluster.directory().join("moved.toml");
    fs::write(&moved, in_force.replace("series_limit = 10000", "series_limit = 9999"))
        .expect("the test owns this file or process");
    let moved = moved.display().to_string();
    assert_refused(
        &run_as_operator(&cluster, 1, &["policy", "apply", &moved]),
        "series_limit: 10000 -> 9999",
    );
    // Some fields of a target cannot change while the target exists.
    let agent = in_force.lines().find(|line| line.starts_with("agent = ")).expect("a target has an agent");
    let other = Digest::from_bytes(SecretKey::from_seed(&[9; 32]).public().to_bytes());
    fs::write(&moved, in_force.replace(agent, &format!("agent = \"{other}\"")))
        .expect("the test owns this file or process");
    assert_refused(&ask(&["diff", &moved]), "not the kind, unit, owner or initial agent");

    success_json(&run_as_operator(&cluster, 1, &["policy", "apply", &file]));
    assert!(cluster.events("r0", "policies_changed").is_empty());
    let last = success_json(&run_as_operator(&cluster, 3, &["policy", "apply", &file]));
    assert_eq!((&last["in_force"], &last["policies"]), (&true.into(), &wanted), "{last}");
    assert_eq!(last["signed_by"].as_array().map(Vec::len), Some(3), "{last}");
    let logged = cluster.wait_for_event("r0", "plan_logged", |_| true);

    cluster.kill(&[2]);
    cluster.restart(2);
    for index in 0..REPLICAS {
        let policies = cluster.wait_for("every replica to use the new policies", || {
            let policies = cluster.status(index)?.policies;
            (wanted == policies.in_force.to_string()).then_some(policies)
        });
        assert_eq!((policies.signed_by.len(), policies.waiting.len()), (3, 0), "r{index}");
    }
    // The plan can be replayed from the bundle alone, because the bundle contains the policies that were in
    // force.
    let cycle = logged["cycle"].to_string();
    let replica = format!("http://{}", cluster.http_address(1));
    let replayed = quorate_command().args(["plan", "replay", &cycle, "--replica", &replica]).output();
    let replayed = replayed.expect("the command runs");
    assert_eq!(replayed.status.code(), Some(0), "{}", String::from_utf8_lossy(&replayed.stderr));
}

#[test]
fn an_owner_can_restrict_its_target_alone_but_adding_a_target_also_needs_other_owners() {
    let mut cluster = DevTestCluster::start(&short_cooldown_options());
    let in_force = || {
        let mut command = quorate_command();
        command.args([
            "-o",
            "jsonl",
            "policy",
            "show",
            "--replica",
            &format!("http://{}", cluster.http_address(0)),
        ]);
        let shown = command.output().expect("the command runs");
        assert_eq!(shown.status.code(), Some(0), "{}", String::from_utf8_lossy(&shown.stderr));
        String::from_utf8(shown.stdout).expect("it is a text")
    };
    let file = cluster.directory().join("wanted.toml");
    let apply = |operator, text: &str| {
        fs::write(&file, text).expect("the test directory is writable");
        run_as_operator(&cluster, operator, &["policy", "apply", &file.display().to_string()])
    };
    let first = in_force();
    let less = success_json(&apply(0, &first.replace("max = 12", "max = 11")));
    assert_eq!((&less["in_force"], &less["signed_by"]), (&true.into(), &serde_json::json!([])), "{less}");
    let narrowed = in_force();
    assert!(narrowed.contains("max = 11"), "{narrowed}");

    let target = narrowed.split("\n\n").find(|table| table.starts_with("[[target]]"));
    let added = target.expect("there is a target").replace(EXAMPLE_TARGET_ID, "airflow/added");
    let wanted = format!("{narrowed}\n{added}\n");
    for operator in [1, 3] {
        let reported = success_json(&apply(operator, &wanted));
        assert_eq!(
            (&reported["in_force"], &reported["must_sign"]),
            (&false.into(), &serde_json::json!(["owner-0"]))
        );
    }
    assert_eq!(success_json(&apply(0, &wanted))["in_force"], true);

    cluster.kill(&[2]);
    cluster.restart(2);
    wait_on_all_replicas(&cluster, "the new target", |status| {
        status.targets.iter().any(|line| line.target.as_str() == "airflow/added")
    });

    // The target is removed and added again. Only the third signature puts each change in force.
    for (text, is_there) in [(&narrowed, false), (&wanted, true)] {
        fs::write(&file, text).expect("the test directory is writable");
        for (operator, missing) in [(1, 2), (3, 1), (0, 0)] {
            let progress = success_json(&run_as_operator(
                &cluster,
                operator,
                &["policy", "apply", &file.display().to_string()],
            ));
            assert_eq!(progress["owners_missing"], missing, "{progress}");
        }
        wait_on_all_replicas(&cluster, "the change", |status| {
            status.targets.iter().any(|line| line.target.as_str() == "airflow/added") == is_there
        });
    }
}
