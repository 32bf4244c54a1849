//! Provides the key with which a command connects, so that `ssh-agent` or a KMS is asked at most twice a day for
//! reading.
//!
//! Invariant: a cached session can connect, but cannot sign a request. An owner's session is never cached.

use axum::http::HeaderValue;
use serde::{Deserialize, Serialize};
use std::{
    env,
    fs::DirBuilder,
    io::Read as _,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use crate::ClientError;
use quorate_api::keys::SessionGrant;
use quorate_config::{key_file::random_secret_key, signer::Signer};
use quorate_documents::root::VerifiedRoot;
use quorate_runtime::{clock::wall_clock, durable::replace_private_file, secret_file::open_secret};
use quorate_types::{Digest, Millis, SecretKey, UnixMillis};

/// About half of what replicas accept, which leaves the rest for clock skew.
const SESSION_LIFETIME: Millis = Millis::from_secs(13 * 3_600);

/// The time that a cached session must still be valid, so that it does not expire during a command.
const MIN_REMAINING: Millis = Millis::from_secs(3_600);

#[derive(Serialize, Deserialize)]
struct CachedSession {
    seed: Digest,
    authorization: String,
}

/// Returns the key for TLS. For an external signer, that is a temporary session key, which comes with a
/// header that proves that the signer has authorized it.
pub(crate) fn connection_key(
    signer: &Signer,
    root: &VerifiedRoot,
) -> Result<(SecretKey, Option<HeaderValue>), ClientError> {
    if let Some(key) = signer.secret_key() {
        return Ok((key.clone(), None));
    }
    let cluster = root.committee().cluster();
    let holder = signer.public();
    let now = wall_clock();
    let file = cache_file(&format!("{:.16}-{:.16}.session", cluster.to_string(), holder.id().to_string()));
    // Only an operator's session is cached. One for an owner's key is never written to disk.
    let is_operator = root.operators().find_by_key(holder.id()).is_some();
    let file = if is_operator { file } else { None };
    if let Some((key, header)) = file.as_deref().and_then(read_session) {
        let is_valid_at =
            |time: UnixMillis| SessionGrant::verify(&header, cluster, key.public(), time) == Ok(holder);
        if is_valid_at(now) && is_valid_at(now.plus(MIN_REMAINING)) {
            return Ok((key, Some(header)));
        }
    }

    let key = random_secret_key().map_err(ClientError::SessionKey)?;
    let grant = SessionGrant {
        cluster,
        holder: Digest::from_bytes(holder.to_bytes()),
        session: key.public().id(),
        expires_at: now.plus(SESSION_LIFETIME),
    };
    let authorization = grant.sign_with(|message| signer.sign(message))?;
    let header = HeaderValue::try_from(&authorization).expect("base64 is a valid header value");
    if let Some(file) = file {
        let session = CachedSession { seed: Digest::from_bytes(key.to_seed()), authorization };
        // Without the cache, the signer is only asked more often.
        drop(serde_json::to_vec(&session).map(|bytes| replace_private_file(&file, &bytes)));
    }
    Ok((key, Some(header)))
}

fn read_session(file: &Path) -> Option<(SecretKey, HeaderValue)> {
    let session: CachedSession = serde_json::from_reader(open_secret(file).ok()?.take(4_096)).ok()?;
    Some((SecretKey::from_seed(session.seed.as_bytes()), session.authorization.try_into().ok()?))
}

/// Returns the path of a file in this user's cache directory, or `None` if that cannot be created.
pub(crate) fn cache_file(name: &str) -> Option<PathBuf> {
    let directory = user_directory("XDG_CACHE_HOME", ".cache")?;
    DirBuilder::new().recursive(true).mode(0o700).create(&directory).ok()?;
    Some(directory.join(name))
}

/// Returns quorate's directory under the one that `variable` names, or else under `in_home`.
pub fn user_directory(variable: &str, in_home: &str) -> Option<PathBuf> {
    let absolute = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    absolute(variable).or_else(|| Some(absolute("HOME")?.join(in_home))).map(|base| base.join("quorate"))
}
