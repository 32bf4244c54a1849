//! Decides which server certificates a client trusts, and explains TLS errors.
//!
//! Invariant: every accepted certificate is valid now and for the server's name, even one that is trusted exactly.

use std::{path::Path, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
    sign::{CertifiedKey, SingleCertAndKey},
};

use super::settings::ClientSettingsError;
use crate::text_file::to_utf8;

/// The advice for the connections that have no setting for a CA file, such as those to the destinations of pages.
const WITHOUT_CA_SETTING: &str = "If this connection has no such setting, add that certificate to the system's trust store, or to the bundle that SSL_CERT_FILE names";

#[derive(Clone, Debug)]
pub struct TrustStore {
    authorities: RootCertStore,
    /// The trusted certificates themselves. A server may present one of them as its own.
    listed: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl TrustStore {
    fn empty() -> Self {
        Self {
            authorities: RootCertStore::empty(),
            listed: Vec::new(),
            algorithms: quorate_tls::crypto_provider().signature_verification_algorithms,
        }
    }

    /// Loads the certificates in a PEM file.
    pub(super) fn from_file(path: &Path) -> Result<Self, ClientSettingsError> {
        let pem = std::fs::read(path)
            .map_err(|error| ClientSettingsError::Unreadable { path: path.to_owned(), error })?;
        Self::from_pem(&to_utf8(pem))
            .map_err(|why| ClientSettingsError::NoCertificate { path: path.to_owned(), why })
    }

    /// Loads the certificates in PEM text. The error is the parser's message, or `None` if there are none.
    pub fn from_pem(pem: &[u8]) -> Result<Self, Option<String>> {
        let mut store = Self::empty();
        for certificate in CertificateDer::pem_slice_iter(pem) {
            let certificate = certificate.map_err(|error| error.to_string())?;
            store.authorities.add(certificate.clone()).map_err(|error| error.to_string())?;
            store.listed.push(certificate);
        }
        if store.listed.is_empty() { Err(None) } else { Ok(store) }
    }

    /// Loads the system's CA certificates. If there are none, no server is trusted.
    #[must_use]
    pub fn from_system() -> Self {
        Self::from_bundle(rustls_native_certs::load_native_certs().certs)
    }

    /// Trusts a system's certificates, and skips those that cannot be parsed.
    fn from_bundle(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut store = Self::empty();
        store.authorities.add_parsable_certificates(certificates.iter().cloned());
        store.listed = certificates;
        store
    }

    pub(super) fn into_client_config(self, identity: Option<Arc<CertifiedKey>>) -> ClientConfig {
        client_config(Arc::new(self), identity)
    }

    /// Checks that a certificate is valid now, and is trusted or has a trusted issuer. It does not check the name.
    pub fn verify_issuer(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        match verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(end_entity)?,
            &self.authorities,
            intermediates,
            now,
            self.algorithms.all,
        ) {
            // A self-signed certificate is often marked as a CA, which webpki refuses for a server. Accept it
            // if the CA file or the system's trust store contains this very certificate.
            Err(error)
                if is_marked_as_ca(&error) && self.listed.iter().any(|listed| listed == end_entity) =>
            {
                Ok(())
            }
            verified => verified,
        }
    }
}

/// Builds a client configuration for TLS 1.3 or 1.2. `verifier` decides which servers to trust, and
/// `identity` is the client certificate, if any.
pub fn client_config(
    verifier: Arc<dyn ServerCertVerifier>,
    identity: Option<Arc<CertifiedKey>>,
) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(quorate_tls::crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has suites for both versions")
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    }
}

/// Parses a client certificate and its key from PEM text. Errors do not quote the text.
pub fn parse_client_certificate(certificate: &str, key: &str) -> Result<Arc<CertifiedKey>, String> {
    let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect::<Result<Vec<_>, _>>();
    let chain =
        chain.ok().filter(|chain| !chain.is_empty()).ok_or("the client certificate is not in PEM form")?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
        .map_err(|_| "the client key is not an unencrypted key in PEM form")?;
    let key = ring::sign::any_supported_type(&key)
        .map_err(|error| format!("cannot use the client key: {error}"))?;
    let identity = CertifiedKey::new(chain, key);
    // Other errors are for the server to judge. For example, it may accept a version 1 certificate.
    if identity.keys_match() == Err(rustls::InconsistentKeys::KeyMismatch.into()) {
        return Err("the client key does not belong to the client certificate".to_owned());
    }
    Ok(Arc::new(identity))
}

/// Returns whether a server's own certificate was refused because it is marked as a CA, as `openssl req -x509`
/// does by default. The dates are checked before this flag.
fn is_marked_as_ca(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return false };
    matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
}

impl ServerCertVerifier for TrustStore {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_issuer(end_entity, intermediates, now)?;
        verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)
            .map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns the cause of a TLS error, and its remedy.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors have no specific remedy")]
#[must_use]
pub fn explain(error: &Error) -> String {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
        NotValidYetContext, UnknownIssuer,
    };
    let remedy = match error {
        // The library's message would not help here, so it is left out.
        _ if is_marked_as_ca(error) => {
            return format!(
                "its certificate is self-signed or a CA's; pass exactly that certificate as the CA file, after getting it from the server's administrator. {WITHOUT_CA_SETTING}"
            );
        }
        Error::InvalidCertificate(UnknownIssuer | BadSignature) => &format!(
            "make the server send its intermediate certificates, and pass the issuing CA's certificate as the CA file. {WITHOUT_CA_SETTING}"
        ),
        Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
        ) => "renew the certificate, or correct this machine's clock",
        Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "use a name from the certificate's subjectAltName in the URL, or add this name there"
        }
        // A server key that differs from the pinned one is reported as a general error.
        Error::General(_) => "check the address; for a replica, also check that the root is current",
        Error::InvalidCertificate(_) => "issue an X.509 version 3 server certificate with a subjectAltName",
        Error::InvalidMessage(_) => "the server does not seem to speak TLS; check the scheme and the port",
        Error::AlertReceived(_) | Error::PeerIncompatible(_) => {
            "the server must offer TLS 1.2 or 1.3 with forward secrecy. If this is a replica's API address, pass --root and a key, or --profile"
        }
        _ => "check the URL, and any proxy in between",
    };
    format!("{error}; {remedy}")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::pem::PemObject as _;

    use super::{CertificateDer, CertificateError, TrustStore, UnixTime, explain};

    /// A certificate from `openssl req -x509`, which marks it as a CA. It is valid from 2027 to 2126.
    const SELF_SIGNED: &str = "-----BEGIN CERTIFICATE-----
MIIBLjCB4aADAgECAhQ52tTWe6dmtAG+ir5vkuUUcxfwcjAFBgMrZXAwDDEKMAgG
A1UEAwwBYTAgFw0yNzAxMDUyMDE5MDhaGA8yMTI2MTIxMjIwMTkwOFowDDEKMAgG
A1UEAwwBYTAqMAUGAytlcAMhAAjiN7AR2LRw/qbatj7PFZoQ0f4+fdmQPF++bpjK
99ZVo1MwUTAdBgNVHQ4EFgQUQWAuqXsh90vYqs7DTWOXEHhIWp0wHwYDVR0jBBgw
FoAUQWAuqXsh90vYqs7DTWOXEHhIWp0wDwYDVR0TAQH/BAUwAwEB/zAFBgMrZXAD
QQCHne4ekZcxpJbGh4bD1eadEjudByusPL6L6LiNNnv+po/94ITz562A4Wjb5EF3
DfgiEi4fK+4AhfAU1V+UJi8C
-----END CERTIFICATE-----
";

    #[test]
    fn a_self_signed_server_is_trusted_once_the_system_lists_it_as_the_error_advises() {
        let certificate = CertificateDer::from_pem_slice(SELF_SIGNED.as_bytes()).expect("it is PEM");
        let in_2033 = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));
        let verify = |bundle| TrustStore::from_bundle(bundle).verify_issuer(&certificate, &[], in_2033);
        assert_eq!(verify(vec![certificate.clone()]), Ok(()));
        let unlisted = verify(Vec::new()).expect_err("nothing is trusted");
        for error in [unlisted, CertificateError::UnknownIssuer.into()] {
            assert!(explain(&error).contains("SSL_CERT_FILE"), "{error}");
        }
    }

    #[test]
    fn a_ca_file_may_be_saved_by_a_windows_editor() {
        let text = format!("\u{feff}{}", SELF_SIGNED.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        for bytes in [text.into_bytes(), utf16] {
            std::fs::write(file.path(), bytes).expect("it is writable");
            TrustStore::from_file(file.path()).expect("it holds a certificate");
        }
    }
}
