//! Fuzzes the inputs that carry keys and secrets: token files, session grants, public keys, kubeconfig files
//! and cluster drafts.
//!
//! Invariant: an error about a file names that file.

use std::path::Path;

use axum::http::HeaderValue;
use serde_json::json;

use crate::{
    seeds::{Seed, seed},
    telemetry::NOW,
    world::CLUSTER,
};
use quorate_api::{
    keys::SessionGrant,
    tokens::{TokenScope, parse_tokens, required_scopes},
};
use quorate_config::{
    GenesisDefaults, PolicyFile,
    draft::{Draft, KeyRole},
    key_file::parse_public_key,
};
use quorate_engines::kubernetes::check_kubeconfig;
use quorate_runtime::{config_file::ConfigText, text_file::to_utf8};
use quorate_types::{Digest, Millis};

const FILE_NAME: &str = "fuzz.file";

/// The maximum number of YAML aliases in an input. The YAML parser copies the aliased value for each of them,
/// so more would exceed a memory limit that is linear in the input.
const MAX_ALIASES: usize = 4;

/// Parses a file or a header value. The first byte selects the format.
pub fn fuzz_credentials(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let bytes = to_utf8(bytes.to_vec());
    let (path, text) = (Path::new(FILE_NAME), String::from_utf8_lossy(&bytes));
    let result = match kind % 5 {
        0 => parse_tokens(path, &bytes).map_err(|error| error.to_string()).map(|tokens| {
            if let Ok(token) = tokens.authorize("secret", required_scopes("/v1/status"), NOW) {
                assert_eq!(token.sha256, Digest::of(b"secret"), "only the listed token is accepted");
            }
        }),
        1 => return check_session_grant(&bytes),
        2 => return check_public_key(&text),
        // `provideClusterInfo` makes the parser read the certificate file that the input names.
        3 if text.contains("provideClusterInfo") || text.matches('*').count() > MAX_ALIASES => return,
        3 => check_kubeconfig(path, &text).map_err(|error| error.to_string()),
        _ => parse_draft(&text).map(|draft| check_draft(&draft)),
    };
    if let Err(error) = result {
        assert!(error.starts_with(FILE_NAME), "an error names its file: {error}");
    }
}

fn check_session_grant(bytes: &[u8]) {
    let Ok(header) = HeaderValue::from_bytes(bytes) else { return };
    if let Ok(holder) =
        SessionGrant::verify(&header, CLUSTER.committee().cluster(), CLUSTER.agents[0].public(), NOW)
    {
        assert_eq!(holder, CLUSTER.operators[0].public(), "only the seed's signer can grant a session");
    }
}

fn check_public_key(text: &str) {
    let Ok(key) = parse_public_key(text) else { return };
    assert_eq!(
        parse_public_key(&Digest::from_bytes(key.to_bytes()).to_string()),
        Ok(key),
        "a key round-trips"
    );
}

fn parse_draft(text: &str) -> Result<Draft, String> {
    ConfigText { file: FILE_NAME, text }.parse().map_err(|error| error.to_string())
}

/// Checks that a complete draft yields the same root after it is written out and read again.
fn check_draft(draft: &Draft) {
    let roots = |draft: &Draft| (draft.build_first_root().ok(), draft.build_next_root(&CLUSTER.root).ok());
    let built = roots(draft);
    if built != (None, None) {
        let again = parse_draft(&draft.to_string()).expect("a written draft parses");
        assert_eq!(roots(&again), built, "a draft round-trips");
    }
}

const KUBECONFIG: &str = "\
current-context: c
contexts: [{name: c, context: {cluster: k, user: u}}]
clusters:
- name: k
  cluster: {server: 'https://k.example/', certificate-authority-data: UEVN, insecure-skip-tls-verify: false}
users:
- name: u
  user:
    token: secret
    client-key: client.key
    exec: {apiVersion: v1, command: bin/login, args: [a], env: [{name: A, value: b}], interactiveMode: Never}
";

/// Returns a valid input of each format.
pub(crate) fn seeds() -> Vec<Seed> {
    let token = json!({"name": "reader", "scopes": [TokenScope::Read], "sha256": Digest::of(b"secret"),
        "created_ms": 1, "sources": ["engine"], "expires_ms": u64::MAX});
    let holder = &CLUSTER.operators[0];
    let grant = SessionGrant {
        cluster: CLUSTER.committee().cluster(),
        holder: Digest::from_bytes(holder.public().to_bytes()),
        session: CLUSTER.agents[0].public().id(),
        expires_at: NOW.plus(Millis::from_secs(60)),
    };
    let Ok(header) = grant.sign_with(|message| Ok::<_, std::convert::Infallible>(holder.sign(message)));
    let addresses = Vec::from_iter(CLUSTER.next_root().replicas.into_iter().filter_map(|it| it.address));
    let next = Draft::from_root(CLUSTER.root.root(), &addresses, NOW);
    next.build_next_root(&CLUSTER.root).expect("the draft is complete");
    let inputs = [
        (0, "tokens", json!({"version": 1, "tokens": [token]}).to_string()),
        (1, "session", header),
        (2, "hex-key", grant.holder.to_string()),
        (
            2,
            "ssh-key",
            "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPpINBR/bmkMNpPv9hM2BGQDzYrioU8xs8QHNYVpI5Vl operator"
                .to_owned(),
        ),
        (
            2,
            "pem-key",
            "-----BEGIN PUBLIC KEY-----\n\
            MCowBQYDK2VwAyEA+kg0FH9uaQw2k+/2EzYEZAPNiuKhTzGzxAc1hWkjlWU=\
            \n-----END PUBLIC KEY-----"
                .to_owned(),
        ),
        (3, "kubeconfig", KUBECONFIG.to_owned()),
        (4, "first-draft", first_draft(&addresses).to_string()),
        (4, "next-draft", next.to_string()),
    ];
    inputs.map(|(kind, name, text)| seed("credentials", name, [&[kind], text.as_bytes()].concat())).into()
}

fn first_draft(addresses: &[String]) -> Draft {
    let mut draft = Draft::new(NOW);
    for (index, address) in addresses.iter().enumerate() {
        let party = format!("owner-{index}");
        let keys = [
            (KeyRole::Owner, "", &CLUSTER.owners),
            (KeyRole::Replica, address, &CLUSTER.replicas),
            (KeyRole::Operator, &party, &CLUSTER.operators),
        ];
        for (role, name, keys) in keys {
            draft.add_key(&party, role, name, &keys[index]).expect("the names are valid");
        }
    }
    let file = PolicyFile::parse("seed.toml", include_str!("../../../examples/policies/scaling.toml"));
    let file = file.expect("the example is valid");
    let agents = file.targets().map(|target| (target.clone(), CLUSTER.agents[0].public())).collect();
    let defaults =
        GenesisDefaults { rules: CLUSTER.genesis.rules, agents, owner: Some("owner-0".to_owned()) };
    draft.set_policies(&file, &defaults).expect("the policies are complete");
    draft.build_first_root().expect("the draft is complete");
    draft
}
