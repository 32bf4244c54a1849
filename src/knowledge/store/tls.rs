//! Encrypts a connection to Postgres, and checks the server's certificate as libpq does.
//!
//! The TLS client of sqlx always trusts the system's CAs, refuses self-signed servers, and accepts no other verifier. So this module
//! makes the TLS connection, and sqlx reaches it through a Unix socket. Invariant: only this process can use that socket.

mod verifier;

use rustls::{ClientConfig, ProtocolVersion, pki_types::ServerName};
use sqlx::{
    ConnectOptions as _, PgConnection,
    postgres::{PgConnectOptions, PgSslMode},
};
use std::{env, fs, io, path::Path, process, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy, split},
    net::{TcpStream, UnixListener, UnixStream},
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use quorate_runtime::{
    http::client::trust::{TrustStore, client_config, explain, parse_client_certificate},
    text_file::to_utf8,
};
use verifier::Verifier;

/// The message `SSLRequest` of the Postgres protocol: its length, and its code.
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
/// Ends the forwarding if sqlx never connects, because its caller has given up.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);
const PEM_START: &str = "-----BEGIN";

/// The settings of a connection. Files are read for each connection, so they can be rotated.
#[derive(Clone)]
pub(crate) struct TlsSettings {
    pub(crate) mode: PgSslMode,
    pub(crate) server_name: String,
    /// `None` if the server's certificate is not checked.
    pub(crate) authorities: Option<Authorities>,
    pub(crate) certificate: Option<String>,
    pub(crate) key: Option<String>,
    pub(crate) needs_channel_binding: bool,
    pub(crate) needs_version_1_3: bool,
    pub(crate) sends_server_name: bool,
}

#[derive(Clone)]
pub(crate) enum Authorities {
    System,
    File(String),
}

/// Connects with TLS, or returns `None` if the server does not offer it. `plain` must not ask for TLS itself.
pub(crate) async fn connect(
    plain: &PgConnectOptions,
    settings: &TlsSettings,
) -> Result<Option<PgConnection>, sqlx::Error> {
    let mut socket = TcpStream::connect((without_brackets(plain.get_host()), plain.get_port())).await?;
    socket.set_nodelay(true)?;
    socket.write_all(&TLS_REQUEST).await?;
    // Postgres answers with one byte: `S` to start TLS, or `N` if it does not offer it.
    match socket.read_u8().await? {
        b'S' => {}
        b'N' => return Ok(None),
        _ => {
            return Err(sqlx::Error::Protocol(
                "the server is not Postgres, or cannot start a session".to_owned(),
            ));
        }
    }
    let name = ServerName::try_from(without_brackets(&settings.server_name).to_owned())
        .map_err(sqlx::Error::config)?;
    let config = settings.client_config().map_err(sqlx::Error::config)?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await.map_err(explain_failure)?;
    let (_, session) = stream.get_ref();
    if settings.needs_version_1_3 && session.protocol_version() != Some(ProtocolVersion::TLSv1_3) {
        return Err(refusal(
            "the server does not offer TLS 1.3, which ssl_min_protocol_version requires".to_owned(),
        ));
    }
    connect_through(stream, plain.clone()).await.map(Some)
}

pub(crate) fn is_missing(file: &str) -> bool {
    !file.trim_start().starts_with(PEM_START) && Path::new(file).try_exists().is_ok_and(|exists| !exists)
}

/// The reason that the TLS settings of a database URL cannot be used.
#[derive(Debug, thiserror::Error)]
enum TlsSettingsError {
    #[error("cannot read {setting} {file}: {error}")]
    Unreadable { setting: &'static str, file: String, error: io::Error },
    #[error("sslrootcert must contain valid certificates in PEM form")]
    InvalidAuthorities,
    #[error("{0}")]
    InvalidClientCertificate(String),
    #[error("sslcert needs sslkey")]
    MissingKey,
}

impl TlsSettings {
    /// Reads the CAs and the client certificate, and builds the TLS configuration for one connection.
    fn client_config(&self) -> Result<ClientConfig, TlsSettingsError> {
        let trusted = match &self.authorities {
            None => None,
            Some(Authorities::System) => Some(TrustStore::from_system()),
            Some(Authorities::File(file)) => {
                let store = TrustStore::from_pem(read_pem("sslrootcert", file)?.as_bytes());
                Some(store.map_err(|_| TlsSettingsError::InvalidAuthorities)?)
            }
        };
        let identity = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => {
                let certificate = read_pem("sslcert", certificate)?;
                let key = read_pem("sslkey", key)?;
                let identity = parse_client_certificate(&certificate, &key);
                Some(identity.map_err(TlsSettingsError::InvalidClientCertificate)?)
            }
            (Some(_), None) => return Err(TlsSettingsError::MissingKey),
            // As in libpq, a key without a certificate is ignored.
            (None, _) => None,
        };
        let verifier = Verifier { trusted, checks_name: matches!(self.mode, PgSslMode::VerifyFull) };
        let mut config = client_config(Arc::new(verifier), identity);
        config.enable_sni = self.sends_server_name;
        Ok(config)
    }
}

/// Returns the PEM text that a TLS `setting` names. As in sqlx, `file` is either a path or the text itself.
fn read_pem(setting: &'static str, file: &str) -> Result<String, TlsSettingsError> {
    if file.trim_start().starts_with(PEM_START) {
        return Ok(file.to_owned());
    }
    let bytes = fs::read(file).map_err(|error| TlsSettingsError::Unreadable {
        setting,
        file: file.to_owned(),
        error,
    })?;
    Ok(String::from_utf8_lossy(&to_utf8(bytes)).into_owned())
}

fn without_brackets(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

fn refusal(problem: String) -> sqlx::Error {
    sqlx::Error::Configuration(problem.into())
}

/// Turns a TLS error into a refusal that names the settings to check. Other I/O errors are passed on.
fn explain_failure(error: io::Error) -> sqlx::Error {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(cause @ rustls::Error::InvalidCertificate(_)) => {
            refusal(format!("the server fails the check of sslmode and sslrootcert: {}", explain(cause)))
        }
        Some(cause) => refusal(format!(
            "TLS failed: {cause}; check sslcert and sslkey, and that the server has TLS 1.2 or later with an RSA, P-256 or P-384 key"
        )),
        None => sqlx::Error::Io(error),
    }
}

/// Opens an sqlx connection over an established TLS stream. sqlx accepts no such stream, so it connects to a
/// private Unix socket that is forwarded to `server`.
async fn connect_through(
    server: TlsStream<TcpStream>,
    plain: PgConnectOptions,
) -> Result<PgConnection, sqlx::Error> {
    let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    // An abstract socket, whose path starts with a NUL byte, needs no writable directory. Only Linux has
    // them.
    let parent = if cfg!(target_os = "linux") { "\0".into() } else { env::temp_dir() };
    let directory = parent.join(format!("quorate-{random:x}"));
    if cfg!(not(target_os = "linux")) {
        fs::create_dir(&directory)?;
    }
    // sqlx derives this file name from the directory and the port.
    let listener = UnixListener::bind(directory.join(format!(".s.PGSQL.{}", plain.get_port())))?;
    let forwarding = tokio::spawn(forward(listener, server));
    let connected = plain.socket(&directory).connect().await;
    if cfg!(not(target_os = "linux")) {
        fs::remove_dir_all(&directory)?;
    }
    // Under TLS 1.3, a server refuses a client certificate only after the handshake. sqlx then sees just a
    // closed socket, and the forwarding task has the cause.
    if matches!(connected, Err(sqlx::Error::Io(_)))
        && let Ok(Err(cause)) = forwarding.await
    {
        return Err(explain_failure(cause));
    }
    connected
}

/// Forwards one connection until either side closes it.
async fn forward(listener: UnixListener, server: TlsStream<TcpStream>) -> io::Result<()> {
    let mut client = timeout(ACCEPT_TIMEOUT, accept_own_process(listener)).await??;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = split(server);
    tokio::select! {
        biased;
        copied = copy(&mut from_server, &mut to_client) => copied.map(drop),
        copied = copy(&mut from_client, &mut to_server) => copied.map(drop),
    }
}

/// Accepts the first connection from this process. Others are dropped, because they could use the TLS
/// session.
async fn accept_own_process(listener: UnixListener) -> io::Result<UnixStream> {
    loop {
        let (client, _) = listener.accept().await?;
        if client.peer_cred()?.pid().map(i32::cast_unsigned) == Some(process::id()) {
            return Ok(client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{env, fs, process, read_pem};

    #[test]
    fn a_pem_file_may_have_a_byte_order_mark_or_be_in_utf16() {
        let pem = "-----BEGIN CERTIFICATE-----\r\n";
        let marked = format!("\u{feff}{pem}");
        let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        let file = env::temp_dir().join(format!("quorate-test-{}.pem", process::id()));
        for bytes in [marked.into_bytes(), utf16] {
            fs::write(&file, bytes).unwrap();
            assert_eq!(read_pem("sslrootcert", file.to_str().unwrap()).unwrap(), pem);
        }
        fs::remove_file(file).unwrap();
    }
}
