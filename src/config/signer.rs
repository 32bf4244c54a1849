//! Signs with an owner's or operator's key, wherever that key is kept.
//!
//! The file that names the key selects the method: a secret key signs directly, an OpenSSH public key signs
//! through `ssh-agent`, and a signer file runs a command. Invariant: every signature is verified before it is
//! returned.

mod command;
mod ssh_agent;

use serde::Deserialize;
use std::{
    fs::{self, File},
    io::Read as _,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use crate::key_file::{
    KeyFileError, lines_without_comments, parse_public_key, read_public_key, read_secret_key,
};
use quorate_runtime::{config_file::ConfigText, secret_file::SecretFileError, text_file};
use quorate_types::{PublicKey, SecretKey, Signature};

/// The size of the longest message that every known signer accepts. It is the limit of AWS KMS.
pub const PORTABLE_MESSAGE_BYTES: usize = 4_096;

const MAX_FILE_BYTES: u64 = 16 * 1024;
/// The permission bit that lets any user write a file.
const WORLD_WRITABLE: u32 = 0o002;

/// A key that can sign.
#[derive(Clone, Debug)]
pub struct Signer {
    file: PathBuf,
    public: PublicKey,
    method: Method,
}

#[derive(Clone, Debug)]
enum Method {
    Secret(Box<SecretKey>),
    SshAgent,
    Command(String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SignerFile {
    public_key: String,
    command: String,
}

#[derive(Debug, thiserror::Error)]
pub enum SignerError {
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// The signer file is invalid, or `ssh-agent` or the command returned no valid signature.
    #[error("{}: {why}", file.display())]
    Failed {
        file: PathBuf,
        /// The cause, and what to do.
        why: String,
    },
}

/// The reason why an external signer returned no valid signature.
#[derive(Debug, thiserror::Error)]
enum SigningError {
    #[error(transparent)]
    SshAgent(ssh_agent::SshAgentError),
    #[error(transparent)]
    Command(command::CommandError),
    #[error(
        "the signer returned a signature that does not verify with the public key; it must use that key, \
         and sign the message itself with plain Ed25519"
    )]
    InvalidSignature,
}

impl From<SecretKey> for Signer {
    fn from(key: SecretKey) -> Self {
        Self { file: PathBuf::new(), public: key.public(), method: Method::Secret(Box::new(key)) }
    }
}

impl Signer {
    /// Reads a secret key, an OpenSSH public key or a signer file. It signs nothing yet.
    ///
    /// # Errors
    /// Returns [`SignerError`] if the file is none of these.
    pub fn open(file: &Path) -> Result<Self, SignerError> {
        let failed = |why: String| SignerError::Failed { file: file.to_owned(), why };
        // Only a regular file is inspected. A pipe can be read only once, so its text stays empty here, and
        // it is read as a secret key below.
        let metadata = fs::metadata(file).ok().filter(fs::Metadata::is_file);
        let is_regular_file = metadata.is_some();
        let read_text = || text_file::read_from(File::open(file).ok()?.take(MAX_FILE_BYTES)).ok();
        let text = if is_regular_file { read_text().unwrap_or_default() } else { String::new() };
        let first_line = lines_without_comments(&text).next().unwrap_or_default();

        if let Some(why) = pem_refusal(&text, first_line) {
            return Err(failed(why.to_owned()));
        }

        // An OpenSSH public key starts with its algorithm's name, or with `AAAA` if it is only the base64
        // part.
        let is_openssh_public_key =
            ["ssh-", "sk-", "ecdsa-", "AAAA"].iter().any(|start| first_line.starts_with(start));
        if is_openssh_public_key {
            // The secret half of the key is in `ssh-agent`.
            return Ok(Self {
                file: file.to_owned(),
                public: read_public_key(file)?,
                method: Method::SshAgent,
            });
        }

        // A signer file is TOML with a public key and the command that signs for it.
        let is_signer_file = first_line.contains('=') || first_line.starts_with('[');
        if is_signer_file {
            if metadata.as_ref().is_some_and(|metadata| metadata.len() > MAX_FILE_BYTES) {
                return Err(failed("the signer file is larger than 16 KiB".to_owned()));
            }
            if metadata.is_some_and(|metadata| metadata.mode() & WORLD_WRITABLE != 0) {
                let why = "any user can change this signer's command; run `chmod o-w` on the file";
                return Err(failed(why.to_owned()));
            }
            return Self::from_signer_file(file, &text);
        }

        if is_regular_file && file.extension().is_some_and(|extension| extension == "pub") {
            let why = "this is a public key, which cannot sign; name the file without .pub";
            return Err(failed(why.to_owned()));
        }
        Self::from_secret_key_file(file)
    }

    /// Parses the `text` of a signer file, which names a public key and the command that signs for it.
    fn from_signer_file(file: &Path, text: &str) -> Result<Self, SignerError> {
        let failed = |why: String| SignerError::Failed { file: file.to_owned(), why };
        let source = ConfigText { file: "signer file", text };
        let SignerFile { public_key, command } = source.parse().map_err(|error| failed(error.to_string()))?;
        let public = parse_public_key(&public_key).map_err(failed)?;
        Ok(Self { file: file.to_owned(), public, method: Method::Command(command) })
    }

    /// Creates a signer that holds the secret key from `file` in memory.
    fn from_secret_key_file(file: &Path) -> Result<Self, SignerError> {
        let failed = |why: String| SignerError::Failed { file: file.to_owned(), why };
        match read_secret_key(file) {
            // A public key in hexadecimal looks like a secret key. If the user only followed the advice to
            // run `chmod`, it would be used as one.
            Err(error @ KeyFileError::Secret(SecretFileError::Exposed(_))) => {
                Err(failed(format!("{error}; but if this is a public key, end its name in .pub instead")))
            }
            key => Ok(key?.into()),
        }
    }

    #[must_use]
    pub const fn public(&self) -> PublicKey {
        self.public
    }

    /// Returns the secret key, if it is in a file.
    #[must_use]
    pub fn secret_key(&self) -> Option<&SecretKey> {
        if let Method::Secret(key) = &self.method { Some(key) } else { None }
    }

    /// Signs a message. This may block while a person confirms it.
    ///
    /// # Errors
    /// Returns [`SignerError`] if the signer fails, or returns a signature that does not verify.
    pub fn sign(&self, message: &[u8]) -> Result<Signature, SignerError> {
        let signed = match &self.method {
            Method::Secret(key) => return Ok(key.sign(message)),
            Method::SshAgent => ssh_agent::sign(&self.public, message).map_err(SigningError::SshAgent),
            Method::Command(command) => {
                command::sign(command, self.file.parent(), message).map_err(SigningError::Command)
            }
        };
        let error = match signed {
            Ok(signature) if self.public.verify(message, &signature).is_ok() => return Ok(signature),
            Ok(_) => SigningError::InvalidSignature,
            Err(error) => error,
        };
        let mut why = error.to_string();
        if message.len() > PORTABLE_MESSAGE_BYTES {
            why +=
                &format!(" (the message has {} bytes, which may exceed the signer's limit)", message.len());
        }
        Err(SignerError::Failed { file: self.file.clone(), why })
    }
}

/// Returns why a key file cannot sign, if it is in PEM form.
fn pem_refusal(text: &str, first_line: &str) -> Option<&'static str> {
    if text.contains("PRIVATE KEY-----") {
        Some("this is a private key in PEM form; add it with `ssh-add`, and name its .pub file instead")
    } else if first_line.ends_with(" PUBLIC KEY-----") {
        Some("this is a public key, which cannot sign; where one is enough, end its name in .pub")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::Signer;

    #[test]
    fn an_oversized_signer_file_is_rejected() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = directory.path().join("signer.toml");
        let text = format!("command = ['sign']\n{}", "#".repeat(16 * 1024));
        std::fs::write(&file, text).expect("the directory is writable");
        let error = Signer::open(&file).expect_err("the file is too large").to_string();
        assert!(error.ends_with("larger than 16 KiB"), "{error}");
    }
}
