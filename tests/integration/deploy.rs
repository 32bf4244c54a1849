//! Tests docs/deploy.md with parties that exchange no secrets: going live, signers, scopes, suspensions, and
//! the replacement of a machine.

mod parties;

use std::{fmt::Write as _, fs, time::Duration};

use axum::{body::Bytes, http::HeaderMap};
use serde_json::Value;

use self::parties::{Parties, WITH_COMMAND, WITH_SSH_AGENT, text};
use crate::harness::{
    cluster::EXAMPLE_TARGET_ID, manual_cluster::whole_guide_commands, network::Network,
    telemetry::MockTelemetryEngine,
};
use quorate_config::key_file::{read_public_key, read_secret_key};
use quorate_runtime::http::client::{ClientSettings, HttpClient, ResponseLimits};
use quorate_types::{PublicKey, SecretKey};

#[test]
fn four_parties_go_live_and_replace_a_machine_without_exchanging_a_secret() {
    Network::with(5, |network| {
        let mut parties = Parties::deploy(network);
        let engine =
            MockTelemetryEngine::start(vec![parties.network.address(0, 4318).parse().expect("an address")]);
        engine.set_backlog(30);
        parties.wait_for("an applied plan", |it| applied_plans(it) > 0);
        engine.set_backlog(0);
        assert!(parties.commands.iter().all(|count| *count <= 12), "{:?}", parties.commands);

        check_roles(&parties);
        check_signers(&mut parties);
        check_scopes_and_suspension(&mut parties);
        replace_a_machine(&mut parties);

        // With r2 down, a plan needs the new replica, and its report needs telemetry from the relay.
        parties.lose(2);
        let before = applied_plans(&parties);
        engine.set_backlog(30);
        parties.wait_for("a plan of the new committee", |it| applied_plans(it) > before);
        parties.assert_fails(0, "doctor", 1, "its peers cannot connect to r2");
        parties.assert_secrets_stayed();
    });
}

fn applied_plans(parties: &Parties) -> usize {
    let log = fs::read_to_string(parties.home(0).join("log")).unwrap_or_default();
    log.lines().filter(|line| line.contains(r#""event":"applied""#)).count()
}

fn secret(parties: &Parties, machine: usize, name: &str) -> SecretKey {
    read_secret_key(&parties.home(machine).join(name)).expect("the key was generated")
}

/// Requests every documented route of r0 with `key`, expecting the server to have the key `server`. Returns
/// each route with its status, which is 0 if there was no response.
fn try_routes(parties: &Parties, key: SecretKey, server: PublicKey) -> Vec<(String, u16)> {
    let api: Value = serde_json::from_str(include_str!("../../docs/openapi.json")).expect("valid JSON");
    let base = format!("https://{}", parties.network.address(0, 7200));
    let client = HttpClient::with_key(&ClientSettings::default(), key, None).expect("the settings are valid");
    client.pin(&base, server);
    let limits = ResponseLimits { timeout: Duration::from_secs(60), body_bytes: 1 << 24 };
    let (runtime, mut statuses) = (tokio::runtime::Runtime::new().expect("a runtime"), Vec::new());
    for (path, methods) in api["paths"].as_object().expect("there are paths") {
        for method in methods.as_object().expect("a path has methods").keys().map(|it| it.to_uppercase()) {
            let address = format!("{base}{}", path.replace(['{', '}'], ""));
            let request = client.send(
                method.parse().expect("a method"),
                &address,
                HeaderMap::new(),
                Bytes::new(),
                limits,
            );
            statuses.push((
                format!("{method} {path}"),
                runtime.block_on(request).map_or(0, |it| it.status.as_u16()),
            ));
        }
    }
    assert!(statuses.len() > 30);
    statuses
}

fn replica_key(parties: &Parties, machine: usize) -> PublicKey {
    read_public_key(&parties.home(machine).join("replica.key.pub")).expect("the key was generated")
}

#[track_caller]
fn assert_refused_everywhere(parties: &Parties, key: &SecretKey) {
    let is_refused = |it: &Parties| {
        try_routes(it, key.clone(), replica_key(it, 0)).iter().all(|(_, status)| *status == 401)
    };
    // A replica that is catching up responds with 503 instead.
    parties.wait_for("status 401 on every route", is_refused);
}

fn check_roles(parties: &Parties) {
    assert_refused_everywhere(parties, &SecretKey::from_seed(&[7; 32]));
    let impostor = try_routes(parties, secret(parties, 0, "operator.key"), replica_key(parties, 1));
    assert!(impostor.iter().all(|(_, status)| *status == 0), "r0 does not have r1's key: {impostor:?}");
    let routes = [
        "POST /v1/metrics",
        "POST /v1/receipts",
        "POST /v1/operator-requests",
        "GET /v1/heads",
        "GET /v1/history",
    ];
    for (key, allowed) in
        [("relay.key", &routes[..1]), ("agent.key", &[routes[1], routes[3]]), ("operator.key", &routes[2..])]
    {
        let statuses = try_routes(parties, secret(parties, 0, key), replica_key(parties, 0));
        for (route, status) in statuses.iter().filter(|(route, _)| routes.contains(&route.as_str())) {
            assert_eq!(
                ![0, 401, 403].contains(status),
                allowed.contains(&route.as_str()),
                "{key}, {route}: {status}"
            );
        }
    }
}

fn check_signers(parties: &mut Parties) {
    let mut policies = parties.run(0, "policy show");
    for index in 0..100 {
        write!(
            policies,
            "\n[[policy]]\nname = \"p{index}\"\nseries = {{ source = \"airflow\", name = \"m{index}\" }}\n\
            statistic = \"last\"\nwhen = {{ above = 2, until = 1, for = \"0s\" }}\n"
        )
        .expect("text");
    }
    for party in [WITH_COMMAND, WITH_SSH_AGENT, 0] {
        fs::write(parties.home(party).join("large.toml"), &policies).expect("the directory is writable");
        let output = parties.attempt(party, "policy apply large.toml");
        assert!(matches!(output.status.code(), Some(0 | 3)), "{}", text(&output));
    }
    parties.wait_for("the large change", |it| text(&it.attempt(1, "policy show")).contains("p99"));

    parties.shell(WITH_SSH_AGENT, "ssh-add -d ssh-operator.pub");
    parties.run(WITH_SSH_AGENT, "operator list");
    parties.assert_fails(WITH_SSH_AGENT, "stop --all", 4, "ssh-add");
    parties.shell(WITH_COMMAND, "openssl genpkey -algorithm ed25519 -out kms.pem");
    parties.assert_fails(WITH_COMMAND, "stop --all", 4, "does not verify with the public key");
}

fn check_scopes_and_suspension(parties: &mut Parties) {
    let resume = format!("resume --target {EXAMPLE_TARGET_ID}");
    parties.run(1, "stop --all --operator-key bot.key");
    parties.assert_fails(1, &format!("{resume} --operator-key bot.key"), 4, "scope");
    for words in ["silence --all --for 1h --reason upgrade", "silence --all --end", "test-page"] {
        parties.assert_fails(1, &format!("{words} --operator-key bot.key"), 4, "this key's scope");
    }
    parties.run(1, "silence --all --for 1s --reason upgrade");
    parties.assert_fails(0, "operator suspend bot --owner-key owner.key", 4, "p1");
    parties.run(1, "operator suspend bot --operator-key bot.key");
    assert_refused_everywhere(parties, &secret(parties, 1, "bot.key"));
    parties.assert_fails(1, "stop --all --operator-key bot.key", 4, "suspended");
    assert!(parties.run(0, &resume).contains("bot"), "the stop outlasts the suspension");
}

fn replace_a_machine(parties: &mut Parties) {
    parties.run(0, "cluster propose next.toml");
    for party in 0..3 {
        let [peer, api] = [7100, 8100].map(|port| parties.network.address(party, port));
        let api = format!(
            "{}:{}",
            peer.split_once(':').map_or("", |it| it.0),
            api.split_once(':').map_or("", |it| it.1)
        );
        parties.run(
            party,
            &format!("cluster draft next.toml --party p{party} --replica {peer}=replica.key --api {api}"),
        );
    }
    let proposal = text(&parties.attempt(0, "cluster propose next.toml"));
    assert!(
        proposal.contains("must keep their key and API address, but the draft keeps only 1"),
        "{proposal}"
    );
    parties.shell(0, "rm ../next.toml ../*/next.toml");

    parties.lose(3);
    // The new machine belongs to the party of the lost one, and receives only public files.
    parties.shell(4, "cp ../root.json ../0/genesis.toml .");
    let commands = whole_guide_commands("9. A lost machine", &[]);
    commands.iter().for_each(|command| drop(parties.run(4, &parties.localize(4, command))));
    parties.shell(4, "sed -i '/^operator.*\"o1\"/d; /name = \"o1\"/d' ../next.toml");
    let fingerprint = parties.fingerprint(0, "cluster propose next.toml");
    let commands = whole_guide_commands("7. The next root", &[("FINGERPRINT", &fingerprint)]);
    (0..3).for_each(|party| drop(parties.run(party, &parties.localize(party, &commands[0]))));
    parties.run(0, &commands[1]);
    parties.follow(4, "8. Start the new replica", &[]);

    assert_refused_everywhere(parties, &secret(parties, 1, "operator.key"));
    assert_refused_everywhere(parties, &secret(parties, 1, "bot.key"));
    parties.wait_for("doctor to find no failure", |it| {
        let checks = it.records(0, "doctor");
        checks.len() > 8 && checks.iter().all(|check| check["outcome"] != "failed")
    });
    parties.shell(0, "chmod 644 operator.key; chmod 755 .");
    parties.assert_fails(0, "doctor", 1, "chmod");
    parties.shell(0, "chmod 600 operator.key");
}
