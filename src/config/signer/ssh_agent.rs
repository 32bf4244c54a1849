//! Requests one signature from the `ssh-agent` at `SSH_AUTH_SOCK`.

use std::{
    io::{self, Read as _, Write as _},
    os::unix::net::UnixStream,
    path::PathBuf,
    time::Duration,
};

use crate::key_file::{SSH_ED25519, ssh_blob, ssh_string};
use quorate_types::{PublicKey, Signature};

const SIGN_REQUEST: u8 = 13;
const SIGN_RESPONSE: u8 = 14;

/// Long enough for a person to confirm the signature.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A response with an Ed25519 signature has 88 bytes.
const MAX_RESPONSE_BYTES: u32 = 1_024;

/// The reason why `ssh-agent` returned no signature.
#[derive(Debug, thiserror::Error)]
pub(super) enum SshAgentError {
    #[error("an OpenSSH public key signs through ssh-agent, but SSH_AUTH_SOCK is not set")]
    NoSocket,
    #[error("ssh-agent at {} does not answer: {error}", socket.display())]
    Unreachable { socket: PathBuf, error: io::Error },
    #[error(
        "ssh-agent returned no {SSH_ED25519} signature: it does not hold this key (see `ssh-add -L`), or the \
         request was declined"
    )]
    NoSignature,
}

/// Sends one signing request to `ssh-agent`. In its protocol, each message is prefixed with its length.
pub(super) fn sign(key: &PublicKey, message: &[u8]) -> Result<Signature, SshAgentError> {
    let socket = std::env::var_os("SSH_AUTH_SOCK").filter(|socket| !socket.is_empty());
    let socket = socket.ok_or(SshAgentError::NoSocket)?;
    let no_flags = [0; 4];
    let request =
        [&[SIGN_REQUEST][..], &ssh_string(&ssh_blob(&key.to_bytes())), &ssh_string(message), &no_flags]
            .concat();
    let exchange = || -> io::Result<Vec<u8>> {
        let mut agent = UnixStream::connect(&socket)?;
        agent.set_read_timeout(Some(TIMEOUT))?;
        agent.set_write_timeout(Some(TIMEOUT))?;
        agent.write_all(&ssh_string(&request))?;
        let mut length = [0; 4];
        let mut response = Vec::new();
        agent.read_exact(&mut length)?;
        agent.take(u32::from_be_bytes(length).min(MAX_RESPONSE_BYTES).into()).read_to_end(&mut response)?;
        Ok(response)
    };
    let response = exchange().map_err(|error| SshAgentError::Unreachable { socket: socket.into(), error })?;
    // An Ed25519 signature is the last 64 bytes. Instead of parsing the rest, encode it again and compare.
    let signature: &[u8; 64] = response.last_chunk().ok_or(SshAgentError::NoSignature)?;
    let expected_response = [&[SIGN_RESPONSE][..], &ssh_string(&ssh_blob(signature))].concat();
    if response != expected_response {
        return Err(SshAgentError::NoSignature);
    }
    Ok(Signature::from_bytes(*signature))
}
