//! A session grant: an operator's or owner's signed statement that another key may connect on its behalf.
//!
//! Invariant: a grant counts only on a connection whose client has proven that it holds the session key.

use axum::http::HeaderValue;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};

use quorate_types::{
    Digest, Envelope, KeyId, Millis, PublicKey, Signature, UnixMillis, encode_pae, from_strict_json,
};

const SESSION_TYPE: &str = "application/vnd.quorate.session.v1+json";

/// The scheme of the `Authorization` header that carries a grant.
const SCHEME: &str = "Quorate-Session ";

/// The longest time for which a replica accepts a grant, which limits the use of a stolen session key.
pub const MAX_SESSION_LIFETIME: Millis = Millis::from_secs(86_400);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SessionGrant {
    pub cluster: Digest,
    /// The raw public key that signs the grant.
    pub holder: Digest,
    pub session: KeyId,
    pub expires_at: UnixMillis,
}

impl SessionGrant {
    pub fn sign_with<E>(&self, sign: impl FnOnce(&[u8]) -> Result<Signature, E>) -> Result<String, E> {
        let body = serde_json::to_vec(self).expect("integers and strings are valid JSON");
        let signature = sign(&encode_pae(SESSION_TYPE, &body))?;
        let envelope =
            Envelope::new(SESSION_TYPE, body, vec![(Digest::of(self.holder.as_bytes()), signature)]);
        Ok(format!("{SCHEME}{}", STANDARD.encode(envelope.to_json())))
    }

    /// Verifies the session grant in an `Authorization` header. A grant is a short-lived document in which a
    /// key (the holder) lets a connection's key, `peer`, act on its behalf. Returns the holder's key.
    pub fn verify(
        header: &HeaderValue,
        cluster: Digest,
        peer: PublicKey,
        now: UnixMillis,
    ) -> Result<PublicKey, &'static str> {
        let decode = || {
            let encoded = header.to_str().ok()?.strip_prefix(SCHEME)?;
            let json = STANDARD.decode(encoded).ok()?;
            let envelope = Envelope::from_json(&json).ok()?;
            let grant: Self = from_strict_json(envelope.unverified_body()).ok()?;
            let holder = PublicKey::from_bytes(grant.holder.as_bytes()).ok()?;
            let signatures_needed = 1;
            envelope.verify(SESSION_TYPE, [&holder], signatures_needed).ok()?;
            Some((grant, holder))
        };
        let (grant, holder) = decode().ok_or("the Authorization header is not a signed session grant")?;
        let has_expired = grant.expires_at < now;
        let lasts_too_long = now.plus(MAX_SESSION_LIFETIME) < grant.expires_at;
        if grant.cluster != cluster || grant.session != peer.id() {
            Err("the session grant is for another cluster or another connection's key")
        } else if has_expired || lasts_too_long {
            Err("the session grant has expired or lasts too long; check this machine's clock")
        } else {
            Ok(holder)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Digest, HeaderValue, MAX_SESSION_LIFETIME, Millis, SessionGrant, UnixMillis};
    use quorate_types::SecretKey;

    #[test]
    fn a_grant_counts_only_for_its_key_its_cluster_and_its_time() {
        let [holder, session, other] = [1, 2, 3].map(|seed| SecretKey::from_seed(&[seed; 32]));
        let (cluster, expires_at) = (Digest::of(b"cluster"), UnixMillis::new(1_000_000_000));
        let grant = SessionGrant {
            cluster,
            holder: Digest::from_bytes(holder.public().to_bytes()),
            session: session.public().id(),
            expires_at,
        };
        let signed_by = |key: &SecretKey| {
            let header = grant.sign_with(|message| Ok::<_, ()>(key.sign(message))).expect("a key can sign");
            HeaderValue::try_from(header).expect("it is ASCII")
        };
        let verify = |cluster, peer: &SecretKey, now| {
            SessionGrant::verify(&signed_by(&holder), cluster, peer.public(), now).ok()
        };
        let (earliest, tick) = (expires_at.minus(MAX_SESSION_LIFETIME), Millis::new(1));
        assert_eq!(verify(cluster, &session, expires_at), Some(holder.public()));
        assert_eq!(verify(cluster, &session, earliest), Some(holder.public()));
        assert_eq!(verify(cluster, &other, expires_at), None, "a replica cannot reuse the header");
        assert_eq!(verify(Digest::ZERO, &session, expires_at), None);
        assert_eq!(verify(cluster, &session, expires_at.plus(tick)), None);
        assert_eq!(verify(cluster, &session, earliest.minus(tick)), None);
        assert!(SessionGrant::verify(&signed_by(&other), cluster, session.public(), expires_at).is_err());
    }
}
