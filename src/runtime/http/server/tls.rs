//! The server's certificate, loaded from PEM files and reloaded when they change.
//!
//! This is only for client connections. Links between replicas use separate keys and rules. Invariant: a
//! server configured for TLS never serves plain HTTP, and if a new certificate is unreadable or expired, the
//! previous one stays in use. An expired certificate is accepted only at startup, because a replica that
//! clients cannot reach can still vote.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject as _},
};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use webpki::{EndEntityCert, KeyUsage};

use crate::{clock::wall_clock, http::reload, secret_file::SecretFileError};
use quorate_types::{SecretKey, UnixMillis, Utc};

const LOG_TARGET: &str = "quorate::http::server::tls";

/// The paths of the server's certificate and private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The PEM file with the certificate chain.
    pub certificate: PathBuf,
    /// The PEM file with the private key. It must have secret-file permissions.
    pub key: PathBuf,
}

/// An error from loading the server's certificate or key.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("cannot read {}", path.display())]
    Unreadable {
        path: PathBuf,
        #[source]
        error: io::Error,
    },
    /// The key file is unreadable, or readable by other users.
    #[error(transparent)]
    Secret(#[from] SecretFileError),
    /// A file does not contain the expected PEM data.
    #[error("{} holds no {what} in PEM form: {why}", path.display())]
    Malformed {
        path: PathBuf,
        /// The expected content: `certificate` or `key`.
        what: &'static str,
        why: String,
    },
    /// The certificate has expired, so clients would reject it.
    #[error("{}: the certificate expired on {}", path.display(), Utc(*at))]
    Expired { path: PathBuf, at: UnixMillis },
    /// The TLS library rejected the certificate and key, for example because they do not match.
    #[error("{}: {why}", path.display())]
    Refused { path: PathBuf, why: rustls::Error },
}

/// A handle to the server's current certificate.
#[derive(Clone)]
pub struct Tls {
    newest: watch::Receiver<LoadedCertificate>,
}

struct LoadedCertificate {
    acceptor: TlsAcceptor,
    expires: Option<UnixMillis>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls(..)")
    }
}

impl Tls {
    /// Loads the certificate and key, and reloads them whenever they change.
    pub fn start(files: TlsFiles) -> Result<Self, TlsError> {
        let paths = vec![files.certificate.clone(), files.key.clone()];
        let has_loaded_before = AtomicBool::new(false);
        let load = move || {
            let loaded = read(&files)?;
            if let Some(expires) = loaded.expires
                && expires <= wall_clock()
            {
                let error = TlsError::Expired { path: files.certificate.clone(), at: expires };
                // A failed reload keeps the previous certificate.
                if has_loaded_before.load(Relaxed) {
                    return Err(error);
                }
                // At startup there is no other certificate, and a replica that clients cannot reach can still
                // vote, so the expiry is only logged.
                tracing::error!(
                    target: LOG_TARGET, "{error}: clients will reject it; replace it with a valid certificate"
                );
            }
            has_loaded_before.store(true, Relaxed);
            Ok(loaded)
        };
        reload::watch_files("certificate", paths, load).map(|newest| Self { newest })
    }

    /// Returns TLS in which the server presents this key instead of a certificate, and each client must present
    /// a key too.
    #[must_use]
    pub fn from_key(key: &SecretKey) -> Self {
        let acceptor = quorate_tls::build_acceptor_for_any_key(key).expect("the provider supports TLS 1.3");
        let (_, newest) = watch::channel(LoadedCertificate { acceptor, expires: None });
        Self { newest }
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.newest.borrow().acceptor.clone()
    }

    /// Returns when the current certificate expires.
    #[must_use]
    pub fn expiry_time(&self) -> Option<UnixMillis> {
        self.newest.borrow().expires
    }
}

/// A time after any date that a certificate can contain.
const YEAR_10000: Duration = Duration::from_secs(253_402_300_800);

/// Returns a certificate's expiry time. webpki reveals it only in an expiry error, so this verifies the
/// certificate at a time in the far future.
fn expiry_of(certificate: &CertificateDer<'_>) -> Option<UnixMillis> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    let at = UnixTime::since_unix_epoch(YEAR_10000);
    // The expiry is checked first, so no algorithms, trust anchors or intermediates are needed.
    match certificate.verify_for_usage(&[], &[], &[], at, KeyUsage::server_auth(), None, None) {
        Err(webpki::Error::CertExpired { not_after, .. }) => {
            Some(UnixMillis::new(not_after.as_secs() * 1000))
        }
        Ok(_) | Err(_) => None,
    }
}

/// Loads the certificate chain and its key, and builds a TLS acceptor from them.
fn read(files: &TlsFiles) -> Result<LoadedCertificate, TlsError> {
    let malformed = |path: &Path, what, why: &dyn fmt::Display| TlsError::Malformed {
        path: path.to_owned(),
        what,
        why: why.to_string(),
    };
    let path = &files.certificate;
    let pem = reload::read(path).map_err(|error| TlsError::Unreadable { path: path.clone(), error })?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let chain = chain.map_err(|why| malformed(path, "certificate", &why))?;
    if chain.is_empty() {
        return Err(malformed(path, "certificate", &"no certificate block was found"));
    }
    let path = &files.key;
    let pem = reload::read_secret(path)?;
    let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|why| malformed(path, "key", &why))?;
    let expires = chain.first().and_then(expiry_of);
    let refused = |why| TlsError::Refused { path: files.certificate.clone(), why };
    let mut config = ServerConfig::builder_with_provider(quorate_tls::crypto_provider())
        // Allow TLS 1.3, and 1.2 for engines with older runtimes. rustls supports only the 1.2 suites that
        // have forward secrecy.
        .with_safe_default_protocol_versions()
        .map_err(refused)?
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .map_err(refused)?;
    // The server's order decides, so only clients that offer nothing else get HTTP/2.
    config.alpn_protocols = vec![b"http/1.1".to_vec(), b"h2".to_vec()];
    Ok(LoadedCertificate { acceptor: TlsAcceptor::from(Arc::new(config)), expires })
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

    use super::{Tls, TlsFiles, read};
    use crate::clock::wall_clock;
    use quorate_types::UnixMillis;

    fn copy_test_certificate(directory: &Path, name: &str) -> TlsFiles {
        let files = TlsFiles { certificate: directory.join("server.pem"), key: directory.join("server.key") };
        let ours = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/tls");
        fs::copy(ours.join(name).with_extension("pem"), &files.certificate)
            .expect("the directory is writable");
        fs::copy(ours.join(name).with_extension("key"), &files.key).expect("the directory is writable");
        fs::set_permissions(&files.key, fs::Permissions::from_mode(0o600)).expect("the test owns the file");
        files
    }

    #[tokio::test]
    async fn the_expiry_is_reported_and_an_expired_certificate_is_accepted_only_at_startup() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let expires =
            read(&copy_test_certificate(directory.path(), "local")).expect("the files are valid").expires;
        assert!(expires.is_some_and(|expires| expires > wall_clock()), "{expires:?}");
        let expired = copy_test_certificate(directory.path(), "expired");
        let tls = Tls::start(expired).expect("an expired certificate is accepted at startup");
        assert_eq!(tls.expiry_time(), Some(UnixMillis::new(1_704_067_199_000)), "2023-12-31 23:59:59 UTC");
        copy_test_certificate(directory.path(), "local");
        let mut newest = tls.newest.clone();
        newest.changed().await.expect("the files are being watched");
        assert_eq!(tls.expiry_time(), expires);
        copy_test_certificate(directory.path(), "expired");
        // The reload error is only logged. After two more polls, the last valid certificate is still in use.
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        assert_eq!(tls.expiry_time(), expires);
    }
}
