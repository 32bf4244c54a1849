//! The server's certificate: read from PEM files, and read again when they change.
//!
//! Links between replicas have keys and rules of their own; this is for clients. Invariant: a server that was
//! told to use TLS never serves without it, and a certificate that cannot be read or has expired leaves the last one in use. Only at
//! the start an expired one is taken: a replica without clients still votes.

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
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject as _},
};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use webpki::{EndEntityCert, KeyUsage};

use crate::{clock::wall_clock, http::reload, secret_file::SecretFileError};
use quorate_types::{UnixMillis, Utc};

const LOG_TARGET: &str = "quorate::http::server::tls";

/// Where certificate and key are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate and what leads to its authority (PEM).
    pub certificate: PathBuf,
    /// Its key (PEM), kept as a secret.
    pub key: PathBuf,
}

/// Why there is no TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {}", path.display())]
    Unreadable {
        /// Which.
        path: PathBuf,
        /// Why.
        #[source]
        error: io::Error,
    },
    /// The key cannot be read, or others can read it.
    #[error(transparent)]
    Secret(#[from] SecretFileError),
    /// A file holds no PEM of the kind.
    #[error("{} holds no {what} in PEM form: {why}", path.display())]
    Malformed {
        /// Which.
        path: PathBuf,
        /// What it should hold.
        what: &'static str,
        /// What the parser says.
        why: String,
    },
    /// Clients would refuse it.
    #[error("{}: the certificate has expired on {}", path.display(), Utc(*at))]
    Expired {
        /// The certificate.
        path: PathBuf,
        /// When.
        at: UnixMillis,
    },
    /// The two do not fit.
    #[error("{}: {why}", path.display())]
    Refused {
        /// The certificate.
        path: PathBuf,
        /// What is wrong.
        why: rustls::Error,
    },
}

/// A certificate in use.
#[derive(Clone)]
pub struct Tls {
    newest: watch::Receiver<Loaded>,
}

struct Loaded {
    acceptor: TlsAcceptor,
    expires: Option<UnixMillis>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls(..)")
    }
}

impl Tls {
    /// Reads certificate and key, and follows their changes.
    ///
    /// # Errors
    /// [`TlsError`] says which file is wrong, and how.
    pub fn start(files: TlsFiles) -> Result<Self, TlsError> {
        let paths = vec![files.certificate.clone(), files.key.clone()];
        let has_one = AtomicBool::new(false);
        let load = move || {
            let loaded = read(&files)?;
            let expired = loaded.expires.filter(|expires| *expires <= wall_clock());
            let expired = expired.map(|at| TlsError::Expired { path: files.certificate.clone(), at });
            match expired {
                Some(error) if has_one.load(Relaxed) => return Err(error),
                Some(error) => tracing::error!(
                    target: LOG_TARGET, "{error}: clients will refuse it; put a new one in its place"
                ),
                None => {}
            }
            has_one.store(true, Relaxed);
            Ok(loaded)
        };
        reload::follow("certificate", paths, load).map(|newest| Self { newest })
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.newest.borrow().acceptor.clone()
    }

    /// When the certificate in use expires.
    #[must_use]
    pub fn expires(&self) -> Option<UnixMillis> {
        self.newest.borrow().expires
    }
}

/// After every date that a certificate can name.
const YEAR_10000: Duration = Duration::from_secs(253_402_300_800);

/// When a certificate expires: the library tells it to whoever asks for a time at which it has.
fn end_of(certificate: &CertificateDer<'_>) -> Option<UnixMillis> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    let at = UnixTime::since_unix_epoch(YEAR_10000);
    match certificate.verify_for_usage(&[], &[], &[], at, KeyUsage::server_auth(), None, None) {
        Err(webpki::Error::CertExpired { not_after, .. }) => {
            Some(UnixMillis::new(not_after.as_secs() * 1000))
        }
        Ok(_) | Err(_) => None,
    }
}

fn read(files: &TlsFiles) -> Result<Loaded, TlsError> {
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
        return Err(malformed(path, "certificate", &"there is none"));
    }
    let path = &files.key;
    let pem = reload::read_secret(path)?;
    let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|why| malformed(path, "key", &why))?;
    let expires = chain.first().and_then(end_of);
    let refused = |why| TlsError::Refused { path: files.certificate.clone(), why };
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        // TLS 1.3, and 1.2 for engines whose runtimes are older; rustls has only its suites with forward secrecy.
        .with_safe_default_protocol_versions()
        .map_err(refused)?
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .map_err(refused)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Loaded { acceptor: TlsAcceptor::from(Arc::new(config)), expires })
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

    use super::{Tls, TlsFiles, read};
    use crate::clock::wall_clock;
    use quorate_types::UnixMillis;

    fn files(folder: &Path, name: &str) -> TlsFiles {
        let files = TlsFiles { certificate: folder.join("server.pem"), key: folder.join("server.key") };
        let ours = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/tls");
        fs::copy(ours.join(name).with_extension("pem"), &files.certificate).expect("the folder is ours");
        fs::copy(ours.join(name).with_extension("key"), &files.key).expect("the folder is ours");
        fs::set_permissions(&files.key, fs::Permissions::from_mode(0o600)).expect("it is ours");
        files
    }

    #[tokio::test]
    async fn a_certificate_tells_when_it_expires_and_an_expired_one_is_taken_only_for_want_of_another() {
        let folder = tempfile::tempdir().expect("a folder for the test");
        let expires = read(&files(folder.path(), "local")).expect("the files are right").expires;
        assert!(expires.is_some_and(|expires| expires > wall_clock()), "{expires:?}");
        let expired = files(folder.path(), "expired");
        let tls = Tls::start(expired).expect("there is no other");
        assert_eq!(tls.expires(), Some(UnixMillis::new(1_704_067_199_000)), "2023-12-31 23:59:59 UTC");
        files(folder.path(), "local");
        let mut newest = tls.newest.clone();
        newest.changed().await.expect("it is followed");
        assert_eq!(tls.expires(), expires);
        files(folder.path(), "expired");
        // The log tells why; two looks at the files later it is still the last good one.
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        assert_eq!(tls.expires(), expires);
    }
}
