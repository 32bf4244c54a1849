//! TLS 1.3 with Ed25519 keys as raw public keys (RFC 7250), for the links between replicas (TRANSPORT-2) and
//! for clients of their API.
//!
//! There are no certificates, certificate authorities or session resumption. Signatures are created and
//! verified by [`quorate_types`], which uses strict verification. Invariant: a handshake succeeds only if
//! both sides prove that they hold the key that they present.

use std::sync::Arc;
use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    rustls::{
        self, CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, PeerIncompatible,
        ServerConfig, SignatureAlgorithm, SignatureScheme,
        client::{
            AlwaysResolvesClientRawPublicKeys, Resumption,
            danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        },
        crypto::{CryptoProvider, ring},
        pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
        server::{
            AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage,
            danger::{ClientCertVerified, ClientCertVerifier},
        },
        sign::{CertifiedKey, Signer, SigningKey},
        version::TLS13,
    },
};

use quorate_types::{PublicKey, SecretKey, Signature};

/// The DER prefix of an Ed25519 SubjectPublicKeyInfo (RFC 8410). The 32 key bytes follow it.
const SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// Builds a TLS acceptor that admits only the keys in `peers`.
///
/// # Errors
/// Fails only if the crypto provider lacks TLS 1.3.
pub fn build_acceptor(secret: &SecretKey, peers: Vec<PublicKey>) -> Result<TlsAcceptor, rustls::Error> {
    acceptor(secret, PinnedKeys(Some(peers)))
}

/// Builds a TLS acceptor that admits any key. The caller must authorize the result of [`peer_key`].
///
/// # Errors
/// Fails only if the crypto provider lacks TLS 1.3.
pub fn build_acceptor_for_any_key(secret: &SecretKey) -> Result<TlsAcceptor, rustls::Error> {
    acceptor(secret, PinnedKeys(None))
}

/// Builds the server side of a connection, which presents the key of `secret` and admits only clients with a
/// key that `peers` accepts.
fn acceptor(secret: &SecretKey, peers: PinnedKeys) -> Result<TlsAcceptor, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(peers))
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(build_certified_key(secret))));
    // Sessions are never resumed, so each connection proves its key again.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Builds a TLS connector that accepts only the key `peer`.
///
/// # Errors
/// Fails only if the crypto provider lacks TLS 1.3.
pub fn build_connector(secret: &SecretKey, peer: PublicKey) -> Result<TlsConnector, rustls::Error> {
    client_config(secret, peer).map(|config| TlsConnector::from(Arc::new(config)))
}

/// Builds the configuration of a client that accepts only the key `peer`.
///
/// # Errors
/// Fails only if the crypto provider lacks TLS 1.3.
pub fn client_config(secret: &SecretKey, peer: PublicKey) -> Result<ClientConfig, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinnedKeys(Some(vec![peer]))))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(build_certified_key(
            secret,
        ))));
    // Each connection proves its key again, and the server's name is only a placeholder.
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(config)
}

/// Returns a placeholder server name. rustls requires one, but peers are identified only by their keys.
#[must_use]
pub fn server_name() -> ServerName<'static> {
    ServerName::try_from("replica").expect("it is a valid name")
}

#[must_use]
pub fn peer_key(certificates: Option<&[CertificateDer<'_>]>) -> Option<PublicKey> {
    parse_public_key(certificates?.first()?).ok()
}

/// Returns the algorithms for all of quorate's TLS connections. They have no post-quantum key exchange.
#[must_use]
#[expect(
    deprecated,
    reason = "the alternative, AWS-LC, is a large C library, and the digests use ring anyway"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn build_certified_key(secret: &SecretKey) -> Arc<CertifiedKey> {
    let key = TlsSigningKey(secret.clone());
    let certificate = CertificateDer::from(encode_spki(&secret.public()));
    Arc::new(CertifiedKey::new(vec![certificate], Arc::new(key)))
}

fn encode_spki(key: &PublicKey) -> Vec<u8> {
    [SPKI_PREFIX.as_slice(), &key.to_bytes()].concat()
}

fn parse_public_key(certificate: &CertificateDer<'_>) -> Result<PublicKey, rustls::Error> {
    certificate
        .strip_prefix(&SPKI_PREFIX)
        .and_then(|key| PublicKey::from_bytes(key.try_into().ok()?).ok())
        .ok_or_else(|| CertificateError::BadEncoding.into())
}

/// A secret key, adapted to the signing traits of rustls.
#[derive(Clone, Debug)]
struct TlsSigningKey(SecretKey);

impl SigningKey for TlsSigningKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SignatureScheme::ED25519).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(encode_spki(&self.0.public()).into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ED25519
    }
}

impl Signer for TlsSigningKey {
    /// Signs a handshake message. TLS 1.3 prefixes the transcript hash with 64 spaces and a context string,
    /// so the signed bytes can never be mistaken for a consensus statement or a document.
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        Ok(self.0.sign(message).as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ED25519
    }
}

/// A certificate verifier that accepts only the listed keys, or any key if there is no list.
#[derive(Debug)]
struct PinnedKeys(Option<Vec<PublicKey>>);

impl PinnedKeys {
    /// Checks that the presented raw public key is one of the pinned keys. rustls passes it as a certificate.
    fn check_key(&self, certificate: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        let key = parse_public_key(certificate)?;
        let Self(Some(pinned)) = self else { return Ok(()) }; // Without a list, any key is accepted.
        if pinned.contains(&key) {
            Ok(())
        } else {
            Err(rustls::Error::General(format!(
                "the remote key {} is not an expected key for this link",
                key.id()
            )))
        }
    }

    /// Verifies the handshake signature, which proves that the remote side holds the key that it presented.
    fn check_signature(
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if signed.scheme != SignatureScheme::ED25519 {
            return Err(CertificateError::BadSignature.into());
        }
        let bytes = signed.signature().try_into().map_err(|_| CertificateError::BadSignature)?;
        let key = parse_public_key(certificate)?;
        key.verify(message, &Signature::from_bytes(bytes)).map_err(|_| CertificateError::BadSignature)?;
        Ok(HandshakeSignatureValid::assertion())
    }
}

fn tls12_unsupported_error() -> rustls::Error {
    PeerIncompatible::Tls12NotOfferedOrEnabled.into()
}

impl ServerCertVerifier for PinnedKeys {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check_key(certificate).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(tls12_unsupported_error())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Self::check_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for PinnedKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check_key(certificate).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(tls12_unsupported_error())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Self::check_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
