//! Gives the same URLs to psql and to the store, against PgBouncer with the certificates that people create with OpenSSL.

use std::{env, process::Command};

use super::{pooler::Pooler, *};
use quorate_dev::postgres::program_path;
use quorate_runtime::causes::error_chain;
use quorate_store::DatabaseAddress;

const CERTIFICATES_VARIABLE: &str = "QUORATE_TEST_CERTIFICATES";
const CERTIFICATES: &str = "
    new='openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    for name in ca other; do $new -x509 -subj /CN=$name -keyout $name.key -out $name.crt; done
    $new -x509 -subj /O=team/CN=localhost -keyout self.key -out self.crt
    for name in localhost elsewhere; do
        $new -x509 -subj /CN=localhost -addext subjectAltName=DNS:$name -addext basicConstraints=CA:false \
            -CA ca.crt -CAkey ca.key -keyout $name.key -out $name.crt
    done
    for name in IP:10.9.9.9 DNS:elsewhere; do
        $new -x509 -subj /CN=127.0.0.1 -addext subjectAltName=$name -keyout ${name%:*}.key -out ${name%:*}.crt
    done
    $new -new -subj /CN=localhost -keyout plain.key | openssl x509 -req -CA ca.crt -CAkey ca.key -out plain.crt
    install -m 600 localhost.key client.key
    install -m 600 other.key stranger.key
    chmod a+r ca.key self.key localhost.key elsewhere.key plain.key IP.key DNS.key
    chmod a+rx .";

/// The server's certificate, its `client_tls_sslmode`, and for each URL's parameters a part of the refusal, if there is one.
type Server = (&'static str, &'static str, &'static [(&'static str, Option<&'static str>)]);

const SERVERS: [Server; 8] = [
    (
        "localhost",
        "require",
        &[
            ("", None),
            ("sslmode=allow", None),
            ("sslcert=DIR/missing.crt&sslkey=DIR/missing.key", None),
            ("sslmode=require", None),
            ("sslmode=verify-full&sslrootcert=DIR/ca.crt&ssl_min_protocol_version=TLSv1.3", None),
            ("sslmode=verify-full&sslrootcert=DIR/ca.crt&hostaddr=127.0.0.1", None),
            ("sslmode=require&host=db.invalid&hostaddr=127.0.0.1", None),
            ("sslrootcert=DIR/ca.crt", None),
            ("sslrootcert=DIR/other.crt", Some("UnknownIssuer")),
            ("sslmode=allow&sslrootcert=DIR/other.crt", Some("UnknownIssuer")),
            ("sslmode=require&sslrootcert=DIR/other.crt", Some("UnknownIssuer")),
            ("sslmode=verify-ca&sslrootcert=DIR/other.crt", Some("UnknownIssuer")),
            ("sslmode=verify-full&sslrootcert=DIR/missing.crt", Some("cannot read sslrootcert")),
            ("sslmode=disable&channel_binding=require", Some("needs TLS")),
        ],
    ),
    (
        "elsewhere",
        "require",
        &[
            ("sslmode=verify-ca&sslrootcert=DIR/ca.crt", None),
            ("sslmode=verify-full&sslrootcert=DIR/ca.crt", Some("not valid for name")),
        ],
    ),
    (
        "self",
        "require",
        &[
            ("sslmode=verify-full&sslrootcert=DIR/self.crt", None),
            ("sslmode=verify-full&sslrootcert=DIR/self.crt&host=127.0.0.1", Some("not valid for name")),
            ("sslmode=verify-full&sslrootcert=DIR/other.crt", Some("self-signed")),
        ],
    ),
    (
        "IP",
        "require",
        &[("sslmode=verify-full&sslrootcert=DIR/IP.crt&host=127.0.0.1", Some("not valid for name"))],
    ),
    ("DNS", "require", &[("sslmode=verify-full&sslrootcert=DIR/DNS.crt&host=127.0.0.1", None)]),
    ("plain", "require", &[("", None), ("sslmode=require", None)]),
    (
        "localhost",
        "verify-ca",
        &[
            ("sslmode=require&sslcert=DIR/localhost.crt&sslkey=DIR/client.key", None),
            ("sslmode=require&sslcert=DIR/other.crt&sslkey=DIR/stranger.key", Some("check sslcert")),
        ],
    ),
    (
        "localhost",
        "disable",
        &[
            ("", None),
            ("sslmode=require", Some("does not offer it")),
            ("channel_binding=require", Some("does not offer it")),
        ],
    ),
];

async fn start_server(database: &str, directory: &str, certificate: &str, mode: &str) -> Pooler {
    let settings = format!(
        "client_tls_sslmode = {mode}\nclient_tls_ca_file = {directory}/ca.crt\n\
         client_tls_cert_file = {directory}/{certificate}.crt\nclient_tls_key_file = {directory}/{certificate}.key"
    );
    Pooler::start(database, &settings).await
}

/// Runs the test in a process whose system trusts `ca.crt`, to show that `sslrootcert` replaces the system's CAs.
fn run_with_system_ca() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let created =
        Command::new("sh").args(["-ec", CERTIFICATES]).current_dir(&directory).output().expect("sh starts");
    assert!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));
    let test = Command::new(env::current_exe().expect("the test has a path"))
        .arg("the_store_connects_where_psql_does")
        .env(CERTIFICATES_VARIABLE, directory.path())
        .env("SSL_CERT_FILE", directory.path().join("ca.crt"))
        .output();
    let output = String::from_utf8(test.expect("the test starts").stdout).expect("it prints text");
    assert!(output.contains("ok. 1 passed"), "{output}");
}

#[tokio::test]
async fn the_store_connects_where_psql_does_and_names_the_cause_where_it_does_not() {
    let Ok(directory) = env::var(CERTIFICATES_VARIABLE) else { return run_with_system_ca() };
    let database = fresh_database().await;
    let version = Command::new(program_path("psql")).arg("--version").output().expect("psql starts");
    for (certificate, mode, cases) in SERVERS {
        let server = start_server(&database, &directory, certificate, mode).await;
        for (parameters, refusal) in cases {
            let parameters = parameters.replace("DIR", &directory);
            let url = format!("postgres://quorate@localhost:{}/postgres?{parameters}", server.port);
            let psql =
                Command::new(program_path("psql")).args([&url, "--no-psqlrc", "-c", "SELECT"]).output();
            // psql 14 treats an IP address as a DNS name, which reverses its answer for these two certificates.
            let is_reversed =
                matches!(certificate, "IP" | "DNS") && version.stdout.starts_with(b"psql (PostgreSQL) 14.");
            assert_eq!(
                psql.expect("psql starts").status.success(),
                refusal.is_none() != is_reversed,
                "psql, {certificate}: {url}"
            );
            match (DatabaseAddress::parse(&url).expect("it is a URL").connect().await, refusal) {
                (Ok(mut connection), None) => {
                    let echo = sqlx::query_scalar::<_, String>("SELECT $1").bind("x".repeat(3_000_000));
                    assert_eq!(
                        echo.fetch_one(&mut connection).await.expect("the server answers").len(),
                        3_000_000
                    );
                }
                (Err(error), Some(cause)) => {
                    assert!(error_chain(&error).contains(cause), "{certificate}: {url}: {error}");
                    let refused = connect_writer(&url, identity()).await.expect_err("it is the same URL");
                    assert_eq!(refused.failure_kind(), StoreFailureKind::Refused, "{certificate}: {url}");
                }
                (connected, _) => panic!("{certificate}: {url}: {connected:?}"),
            }
        }
    }
}
