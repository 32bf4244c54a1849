//! Checks as much of a Postgres server's certificate as `sslmode` asks for.

use rustls::{
    CertificateError, DigitallySignedStruct, Error, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use webpki::EndEntityCert;

use quorate_runtime::http::client::trust::TrustStore;

/// The DER encoding of the object identifier of a common name, 2.5.4.3.
const COMMON_NAME: [u8; 5] = [6, 3, 0x55, 4, 3];

#[derive(Debug)]
pub(super) struct Verifier {
    /// `None` accepts any certificate, also one of version 1. The handshake's signature then proves nothing, and is not checked.
    pub(super) trusted: Option<TrustStore>,
    pub(super) checks_name: bool,
}

impl ServerCertVerifier for Verifier {
    /// Checks the issuer and the name, each only if `sslmode` asks for it.
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trusted) = &self.trusted {
            trusted.verify_issuer(end_entity, intermediates, now)?;
        }
        if self.checks_name {
            match verify_server_name(&ParsedCertificate::try_from(end_entity)?, name) {
                // Like libpq, accept a matching common name if the certificate has no alternative names of
                // the host's kind.
                Err(error)
                    if lacks_names_like(name, &error) && has_common_name(end_entity, &name.to_str()) => {}
                verified => verified?,
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(trusted) = &self.trusted else { return Ok(HandshakeSignatureValid::assertion()) };
        trusted.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(trusted) = &self.trusted else { return Ok(HandshakeSignatureValid::assertion()) };
        trusted.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        quorate_tls::crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Returns whether a certificate was refused that has no alternative name of the host's kind. libpq then reads its common name, which
/// is all that the certificates in the manual of Postgres have.
fn lacks_names_like(host: &ServerName<'_>, error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }) = error else {
        return false;
    };
    let kind = if matches!(host, ServerName::IpAddress(_)) { "IpAddress(" } else { "DnsName(" };
    !presented.iter().any(|name| name.starts_with(kind))
}

fn has_common_name(certificate: &CertificateDer<'_>, host: &str) -> bool {
    EndEntityCert::try_from(certificate).is_ok_and(|certificate| {
        common_name(certificate.subject()).is_some_and(|name| name.eq_ignore_ascii_case(host.as_bytes()))
    })
}

/// Returns the first common name in a certificate's DER-encoded subject.
fn common_name(mut subject: &[u8]) -> Option<&[u8]> {
    loop {
        // The subject is a list of sets, each with an attribute that consists of an identifier and a value.
        // `split_der_value` returns the contents of the first element and the bytes after it, or `None` at
        // the end.
        let (set, rest) = split_der_value(subject)?;
        // Only a set's first attribute is examined.
        let (attribute, _) = split_der_value(set)?;
        if let Some(value) = attribute.strip_prefix(&COMMON_NAME) {
            let (name, _) = split_der_value(value)?;
            return Some(name);
        }
        subject = rest;
    }
}

/// Returns the contents of the first value, if it has fewer than 256 bytes, and the bytes after it.
fn split_der_value(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    // A value starts with a tag, followed by its length: one byte below 0x80, or 0x81 and one byte.
    match bytes {
        [_, length @ ..=0x7f, rest @ ..] | [_, 0x81, length, rest @ ..] => {
            rest.split_at_checked(usize::from(*length))
        }
        _ => None,
    }
}
