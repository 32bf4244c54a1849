//! Tests how credentials are found and renewed.

use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Json, Router,
    http::{HeaderMap, StatusCode},
};
use serde_json::{Value, json};

use super::{KubernetesApi, KubernetesSettings, kubeconfig::ClusterAccess};
use quorate_runtime::durable::replace_private_file;

fn write_kubeconfig(directory: &Path, cluster: &Value, user: &Value) -> KubernetesSettings {
    let text = format!(
        "current-context: c\ncontexts:\n- name: c\n  context: {{cluster: c, user: u}}\nclusters:\n- name: c\n  cluster: {cluster}\n\
         users:\n- name: u\n  user: {user}\n"
    );
    let path = directory.join("kubeconfig");
    replace_private_file(&path, text.as_bytes()).expect("the directory is writable");
    KubernetesSettings {
        kubeconfig: Some(path),
        context: None,
        ca_file: None,
        timeout: Duration::from_secs(60),
    }
}

/// Starts a server that accepts only the token in the returned cell.
async fn serve_with_token(token: &str) -> (String, Arc<Mutex<String>>) {
    let accepted = Arc::new(Mutex::new(token.to_owned()));
    let current = Arc::clone(&accepted);
    let router = Router::new().fallback(async move |headers: HeaderMap| {
        let sent = headers["authorization"].to_str().expect("it is text").replace("Bearer ", "");
        let is_valid = sent == *current.lock().expect("the lock is not poisoned");
        if is_valid { Ok(Json(json!({}))) } else { Err((StatusCode::UNAUTHORIZED, sent)) }
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(axum::serve(listener, router).into_future());
    (url, accepted)
}

#[tokio::test]
async fn a_rotated_token_file_is_read_again_and_a_rejected_token_is_not_shown() {
    let (url, accepted) = serve_with_token("first-token").await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let write =
        |token: &str| replace_private_file(&directory.path().join("token"), token.as_bytes()).expect(token);
    write("first-token\n");
    let settings =
        write_kubeconfig(directory.path(), &json!({ "server": url }), &json!({"tokenFile": "token"}));
    let api = KubernetesApi::open(&settings).expect("the kubeconfig is valid");
    api.call::<Value>("read", "/", None).await.expect("the token is valid");

    *accepted.lock().expect("the lock is not poisoned") = "second-token".to_owned();
    let error = api.call::<Value>("read", "/", None).await.expect_err("the file is outdated").to_string();
    assert!(error.contains("renew the token") && !error.contains("first-token"), "{error}");
    write("second-token");
    api.call::<Value>("read", "/", None).await.expect("the file has the new token");
}

#[tokio::test]
async fn an_exec_plugin_runs_again_only_when_its_token_expires() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let runs = directory.path().join("runs");
    let script = r#"echo "$KUBERNETES_EXEC_INFO" >>"$RUNS"; printf '{"status": {"token": "t", "expirationTimestamp": "%s"}}' "$0""#;
    for (expiry, expected_runs) in [("2999-01-01T00:00:00Z", 1), ("2001-01-01T00:00:00Z", 2)] {
        fs::write(&runs, "").expect("the directory is writable");
        let exec = json!({"apiVersion": "v", "command": "sh", "args": ["-c", script, expiry], "env": [{"name": "RUNS", "value": runs}]});
        let settings =
            write_kubeconfig(directory.path(), &json!({"server": "https://a"}), &json!({ "exec": exec }));
        let credentials = settings.open_credentials().expect("the kubeconfig is valid");
        let session = credentials.current(None).await.expect("the plugin succeeds");
        assert_eq!(session.headers["authorization"], "Bearer t");
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(60)).await;
        tokio::time::resume();
        credentials.current(None).await.expect("the plugin succeeds");
        let runs = fs::read_to_string(&runs).expect("it exists");
        assert_eq!(runs.matches(r#""interactive":false"#).count(), expected_runs, "{runs}");
    }
    let exec = json!({"apiVersion": "v", "command": "cat", "args": [runs]});
    let settings =
        write_kubeconfig(directory.path(), &json!({"server": "https://a"}), &json!({ "exec": exec }));
    let credentials = settings.open_credentials().expect("the kubeconfig is valid");
    for output in [r#"{"status": {"token": "t"}}"#, "the identity provider is down"] {
        fs::write(&runs, output).expect("the directory is writable");
        credentials.current(None).await.expect("a failed renewal keeps the token");
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(3600)).await;
        tokio::time::resume();
    }
}

#[test]
fn a_kubeconfig_that_cannot_be_followed_exactly_is_refused_without_showing_secrets() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (secure, tls) =
        (json!({"server": "https://a"}), concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/tls"));
    let key = |name: &str| {
        base64::Engine::encode(
            &base64::engine::general_purpose::STANDARD,
            fs::read(format!("{tls}/{name}")).expect(name),
        )
    };
    let certificate = |key| json!({"client-certificate": format!("{tls}/local.pem"), "client-key-data": key});
    for (cluster, user, problem) in [
        (&json!({"server": "https://a", "insecure-skip-tls-verify": true}), json!({}), "is not supported"),
        (&json!({"server": "http://10.0.0.1"}), json!({"token": "sesame"}), "http://10.0.0.1"),
        (&json!({}), json!({}), "has no `server`"),
        (&secure, json!({"as": "admin"}), "`as` is not supported"),
        (&secure, json!({"token": 123}), "put it in quotes"),
        (&secure, json!({"token": ["sesame"]}), "must be text"),
        (&secure, json!([{"token": "sesame"}]), "keys and their values"),
        (&secure, json!({"as-uid": "1"}), "`as-uid` is not supported"),
        (&secure, json!({"Token": "sesame"}), "the user has the unknown key \"Token\""),
        (&secure, json!({"token:sesame": null}), "put a space after each colon"),
        (&json!({"server": "https://a", "<<": "base"}), json!({}), "the cluster has the unknown key"),
        (&secure, json!({"client-key-data": "sesame!"}), "is not PEM text"),
        (&secure, json!({"client-key-data": key("local.key")}), "needs both"),
        (&secure, certificate(key("elsewhere.key")), "does not belong"),
        (
            &secure,
            json!({"exec": {"apiVersion": "v", "command": "c", "interactiveMode": "Always"}}),
            "needs a terminal",
        ),
    ] {
        let error = KubernetesApi::open(&write_kubeconfig(directory.path(), cluster, &user))
            .expect_err(problem)
            .to_string();
        assert!(error.contains(problem) && !error.contains("sesame"), "{error}");
    }
    KubernetesApi::open(&write_kubeconfig(directory.path(), &secure, &certificate(key("local.key"))))
        .expect("they match");
}

#[test]
fn the_first_kubeconfig_that_defines_a_name_is_used() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let second =
        write_kubeconfig(directory.path(), &json!({"server": "https://second"}), &json!({})).kubeconfig;
    let first = directory.path().join("first");
    fs::write(
        &first,
        "\u{feff}clusters:\r\n- name: c\r\n  cluster:\r\n    server: https://first/\r\nusers: null\r\n",
    )
    .expect("it is writable");
    let paths = [first, second.expect("it was written")];
    assert_eq!(ClusterAccess::from_files(&paths, None).expect("both are valid").server, "https://first");
    assert!(
        ClusterAccess::from_files(&paths, Some("other"))
            .is_err_and(|error| error.to_string().contains("no context \"other\""))
    );
}

#[test]
fn merge_keys_are_followed_and_an_empty_document_is_ignored() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let token = |user: &str, end: &str| {
        let text = format!(
            "current-context: x\ncontexts: [{{name: x, context: {{cluster: c, user: u}}}}]\nclusters: [{{name: c, cluster: {{server: s}}}}]\n\
             users:\n- {{name: a, user: &plain {{token: first}}}}\n- {{name: b, user: &limited {{as: read-only, unknown: 1}}}}\n\
             - {{name: u, user: {user}}}\n{end}"
        );
        let path = directory.path().join("kubeconfig");
        replace_private_file(&path, text.as_bytes()).expect("the directory is writable");
        let access = ClusterAccess::from_files(&[path], None).map_err(|error| error.to_string())?;
        Ok::<_, String>(
            access.token.expect("there is one").read_secret().expect("it is inline").expose().to_owned(),
        )
    };
    assert_eq!(token("{<<: *plain}", "---\n").as_deref(), Ok("first"));
    assert_eq!(token("{<<: *plain, token: own}", "--- # end\n").as_deref(), Ok("own"));
    assert_eq!(token("{<<: [{<<: *plain}, {token: second}]}", "").as_deref(), Ok("first"));
    assert_eq!(token("{token: own, <<: *plain}", "").as_deref(), Ok("first"));
    for user in [
        "{<<: *limited, token: admin}",
        "{<<: [{<<: *plain}, {<<: *limited}]}",
        "{<<: *limited, <<: *plain}",
        "{as: '', <<: *limited}",
    ] {
        assert!(token(user, "").is_err_and(|error| error.contains("`as` is not supported")), "{user}");
    }
    assert!(token("*plain", "---\nusers: []\n").is_err_and(|error| error.contains("only one YAML document")));
    assert!(token("*plain, as: read-only", "").is_err_and(|error| error.contains("indent it under `user:`")));
}

#[tokio::test]
async fn a_user_with_a_token_runs_no_plugin() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let user = json!({"token": "sesame", "exec": {"apiVersion": "v", "command": "false"}});
    let settings = write_kubeconfig(directory.path(), &json!({"server": "https://a"}), &user);
    let credentials = settings.open_credentials().expect("the kubeconfig is valid");
    credentials.current(None).await.expect("the failing plugin does not run");
}

#[tokio::test]
async fn oversized_output_of_an_exec_plugin_is_named() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let exec = json!({"apiVersion": "v", "command": "head", "args": ["-c", "200000", "/dev/zero"]});
    let settings =
        write_kubeconfig(directory.path(), &json!({"server": "https://a"}), &json!({ "exec": exec }));
    let credentials = settings.open_credentials().expect("the kubeconfig is valid");
    let error = credentials.current(None).await.expect_err("the output is too long").to_string();
    assert!(error.contains("printed more than 131072 bytes"), "{error}");
}

#[test]
fn the_origin_of_a_login_names_the_current_context() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("kubeconfig");
    let text = "current-context: x\ncontexts: [{name: x, context: {cluster: c}}]\nclusters: [{name: c, cluster: {server: s}}]";
    replace_private_file(&path, text.as_bytes()).expect("the directory is writable");
    let origin = ClusterAccess::find(Some(&path), None).expect("the file is valid").origin;
    assert_eq!((origin.file, origin.context.as_deref()), (Some(path), Some("x")));
}
