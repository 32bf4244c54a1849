//! Key files. A key file has one line of 64 lower-case hexadecimal characters: the 32-byte seed of a secret
//! key, or a raw public key. A public key may also be in the form that OpenSSH or a KMS writes.
//!
//! Invariant: secret keys are read with the permission checks of
//! [`secret_file`](quorate_runtime::secret_file), and a key is never overwritten.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use quorate_runtime::{
    durable::{ReadPermission, create_file},
    secret_file::{SecretFileError, open_secret},
    text_file,
};
use quorate_types::{Digest, KeyError, PublicKey, SecretKey};

/// The size limit of a public key file, which allows for long comments.
const MAX_PUBLIC_FILE_BYTES: u64 = 65_536;

/// The reason why a key file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    #[error("cannot use the key file {}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} does not contain a key: expected 64 lower-case hexadecimal characters", .0.display())]
    Malformed(PathBuf),
    /// The secret key file is missing, or other users can read it.
    #[error(transparent)]
    Secret(#[from] SecretFileError),
    /// The file contains 32 bytes that are not an acceptable public key.
    #[error("{}: {error}", path.display())]
    NotAdmissible { path: PathBuf, error: KeyError },
    /// The file contains a public key of another kind.
    #[error("{}: {why}", path.display())]
    Unsupported { path: PathBuf, why: String },
    #[error("cannot get random numbers from the operating system: {0}")]
    Random(String),
}

/// Generates a random secret key and writes it to a new file with [`write_secret_key`].
///
/// # Errors
/// Returns [`KeyFileError`] if the random number generator fails, or if the file exists or cannot be written.
pub fn generate_secret_key(path: &Path) -> Result<SecretKey, KeyFileError> {
    let key = random_secret_key()?;
    write_secret_key(path, &key)?;
    Ok(key)
}

/// Generates a random secret key.
///
/// # Errors
/// Returns [`KeyFileError::Random`] if the random number generator fails.
pub fn random_secret_key() -> Result<SecretKey, KeyFileError> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|error| KeyFileError::Random(error.to_string()))?;
    Ok(SecretKey::from_seed(&seed))
}

/// Reads a secret key.
///
/// # Errors
/// Returns [`KeyFileError`] if the file is missing, malformed or readable by other users.
pub fn read_secret_key(path: &Path) -> Result<SecretKey, KeyFileError> {
    Ok(SecretKey::from_seed(read_key_bytes(open_secret(path)?, path)?.as_bytes()))
}

/// Reads a public key.
///
/// # Errors
/// Returns [`KeyFileError`] if the file is missing or malformed, or the key is not an acceptable public key.
pub fn read_public_key(path: &Path) -> Result<PublicKey, KeyFileError> {
    let text = File::open(path).and_then(|file| text_file::read_from(file.take(MAX_PUBLIC_FILE_BYTES + 1)));
    let text = text.map_err(|source| KeyFileError::Io { path: path.to_owned(), source })?;
    if path.metadata().is_ok_and(|file| file.len() > MAX_PUBLIC_FILE_BYTES) {
        let why = format!("a public key file has at most {MAX_PUBLIC_FILE_BYTES} bytes");
        return Err(KeyFileError::Unsupported { path: path.to_owned(), why });
    }
    let raw = parse_raw_public_key(&text).map_err(|why| {
        // These characters suggest an OpenSSH or PEM key, for which the detailed reason helps. Anything else
        // is most likely mistyped hexadecimal.
        if text.trim().contains([' ', '-', '\n']) {
            KeyFileError::Unsupported { path: path.to_owned(), why }
        } else {
            KeyFileError::Malformed(path.to_owned())
        }
    })?;
    PublicKey::from_bytes(raw.as_bytes())
        .map_err(|error| KeyFileError::NotAdmissible { path: path.to_owned(), error })
}

pub(crate) const SSH_ED25519: &str = "ssh-ed25519";

/// Encodes bytes as a string of the SSH wire format.
pub(crate) fn ssh_string(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes(), bytes].concat()
}

/// Encodes an Ed25519 public key or signature as SSH does (RFC 8709).
pub(crate) fn ssh_blob(bytes: &[u8]) -> Vec<u8> {
    [ssh_string(SSH_ED25519.as_bytes()), ssh_string(bytes)].concat()
}

/// Parses a public key like [`parse_raw_public_key`], and checks that it is acceptable.
pub fn parse_public_key(text: &str) -> Result<PublicKey, String> {
    PublicKey::from_bytes(parse_raw_public_key(text)?.as_bytes()).map_err(|error| error.to_string())
}

/// Parses the 32 bytes of an Ed25519 public key: from hexadecimal, an OpenSSH line, base64 as Vault prints it,
/// or a SubjectPublicKeyInfo in base64 or PEM as cloud services do. Lines that start with `#` are comments.
pub fn parse_raw_public_key(text: &str) -> Result<Digest, String> {
    let lines = Vec::from_iter(lines_without_comments(text));
    match lines.iter().copied().map(count_keys).sum() {
        0..=1 => parse_one_key(&lines).map_err(|error| error.to_string()),
        count => Err(format!("expected one public key, but found {count}; keep only the one that you mean")),
    }
}

/// Counts the keys on one line: its OpenSSH keys, whose base64 text starts with `AAAA`, or one in another form.
fn count_keys(line: &str) -> usize {
    let openssh_keys = line.matches(" AAAA").count();
    openssh_keys.max(usize::from(parse_one_key(&[line]).is_ok()))
}

pub(crate) fn lines_without_comments(text: &str) -> impl Iterator<Item = &str> {
    // OpenSSH's export format has its own frame, and a header with the comment.
    let is_comment = |line: &str| ["#", "---- ", "Comment:"].iter().any(|start| line.starts_with(start));
    text.lines().map(str::trim).filter(move |line| !line.is_empty() && !is_comment(line))
}

/// The reason why a text is not an Ed25519 public key.
#[derive(Debug, thiserror::Error)]
enum KeyTextError {
    #[error("only {SSH_ED25519} keys are supported, not {kind}; create one with `ssh-keygen -t ed25519`")]
    OtherAlgorithm { kind: String },
    #[error(
        "expected an Ed25519 public key: 64 lower-case hexadecimal characters, or \"{SSH_ED25519} AAAA...\""
    )]
    Malformed,
}

/// Parses lines that hold a single Ed25519 public key, in any form that [`parse_raw_public_key`] accepts.
fn parse_one_key(lines: &[&str]) -> Result<Digest, KeyTextError> {
    // The DER header of an Ed25519 SubjectPublicKeyInfo (RFC 8410).
    const SPKI_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
    let mut words = lines.iter().flat_map(|line| line.split_whitespace());
    let kind = words.next().unwrap_or_default();
    let encoded = match kind {
        SSH_ED25519 => words.next().unwrap_or_default().to_owned(),
        _ if ["ssh-", "sk-", "ecdsa-"].iter().any(|start| kind.starts_with(start)) => {
            return Err(KeyTextError::OtherAlgorithm { kind: kind.to_owned() });
        }
        // Anything else is hexadecimal or base64. Join its lines, without the BEGIN and END lines of PEM.
        _ => lines.iter().copied().filter(|line| !line.ends_with(" PUBLIC KEY-----")).collect(),
    };
    if let Ok(from_hex) = encoded.parse() {
        return Ok(from_hex);
    }
    // In every base64 form, the key is the last 32 bytes.
    let decoded = STANDARD.decode(&encoded).unwrap_or_default();
    let key: &[u8; 32] = decoded.last_chunk().ok_or(KeyTextError::Malformed)?;
    // Accept only the bare key, or the key with the header of OpenSSH or of PEM.
    let is_known_form = decoded == *key || decoded == ssh_blob(key) || decoded == [SPKI_PREFIX, key].concat();
    if is_known_form { Ok(Digest::from_bytes(*key)) } else { Err(KeyTextError::Malformed) }
}

fn read_key_bytes(file: File, path: &Path) -> Result<Digest, KeyFileError> {
    // A key takes fewer than 256 bytes even in UTF-16, so the rest of a longer file is not read.
    let text = text_file::read_from(file.take(256));
    let text = text.map_err(|source| KeyFileError::Io { path: path.to_owned(), source })?;
    text.trim().parse().map_err(|_| KeyFileError::Malformed(path.to_owned()))
}

/// Atomically writes a secret key to a new file that only its owner can read.
///
/// # Errors
/// Returns [`KeyFileError::Io`] if the file already exists or cannot be written.
pub fn write_secret_key(path: &Path, key: &SecretKey) -> Result<(), KeyFileError> {
    create_key_file(path, ReadPermission::Owner, Digest::from_bytes(key.to_seed()))
}

/// Atomically writes a public key to a new, world-readable file.
///
/// # Errors
/// Returns [`KeyFileError::Io`] if the file already exists or cannot be written.
pub fn write_public_key(path: &Path, key: &PublicKey) -> Result<(), KeyFileError> {
    create_key_file(path, ReadPermission::All, Digest::from_bytes(key.to_bytes()))
}

fn create_key_file(path: &Path, readers: ReadPermission, line: Digest) -> Result<(), KeyFileError> {
    create_file(path, format!("{line}\n").as_bytes(), readers)
        .map_err(|source| KeyFileError::Io { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::{
        Digest, KeyFileError, STANDARD, read_public_key, read_secret_key, ssh_blob, write_secret_key,
    };
    use base64::Engine as _;
    use quorate_runtime::secret_file::SecretFileError;
    use quorate_types::SecretKey;
    use std::{fs, os::unix::fs::PermissionsExt as _};

    #[test]
    fn a_key_round_trips_through_its_file_and_is_never_overwritten() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("key");
        let key = SecretKey::from_seed(&[7; 32]);
        write_secret_key(&path, &key).expect("the directory is writable");
        assert_eq!(read_secret_key(&path).expect("it was written").public(), key.public());
        assert!(matches!(write_secret_key(&path, &key), Err(KeyFileError::Io { .. })));
    }

    #[test]
    fn a_public_key_file_may_have_comments_but_only_one_key() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let read = |text: String| {
            let path = directory.path().join("key.pub");
            fs::write(&path, text).expect("the directory is writable");
            read_public_key(&path).map_err(|error| error.to_string())
        };
        let key = SecretKey::from_seed(&[7; 32]).public();
        let blob = STANDARD.encode(ssh_blob(&key.to_bytes()));
        let forms = [
            Digest::from_bytes(key.to_bytes()).to_string(),
            format!("ssh-ed25519 {blob} the team's laptop"),
            format!(
                "---- BEGIN SSH2 PUBLIC KEY ----\nComment: \"laptop\"\n{blob}\n---- END SSH2 PUBLIC KEY ----"
            ),
        ];
        for form in &forms {
            assert_eq!(read(format!("# Replaces ssh-ed25519 {blob}\r\n\r\n{form}\r\n")), Ok(key), "{form}");
            let signer = crate::signer::Signer::open(&directory.path().join("key.pub"));
            assert_eq!(signer.is_ok(), form.contains("AAAAC3"), "ssh-agent signs for {form}");
            for second in forms.iter().chain([&"ssh-rsa AAAAB3".to_owned()]) {
                let refused = read(format!("{form}\n#{}\n{second}\n", "-".repeat(5_000))).expect_err(second);
                assert!(refused.contains("but found 2"), "{refused}");
            }
        }
        assert!(read(forms[1].repeat(2)).is_err_and(|refused| refused.contains("but found 2")));
        assert!(
            read(forms[0].clone() + &"\n".repeat(70_000)).is_err_and(|refused| refused.contains("at most"))
        );
    }

    #[test]
    fn malformed_and_world_readable_key_files_are_rejected() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("key");
        let missing = read_secret_key(&path);
        assert!(
            matches!(missing, Err(KeyFileError::Secret(SecretFileError::Unreadable { .. }))),
            "{missing:?}"
        );
        let [private, open] = [0o600, 0o755].map(fs::Permissions::from_mode);
        let hex = "07".repeat(32);
        for text in
            [String::new(), hex[1..].to_owned(), format!("{hex}0"), hex.replace('7', "G"), "x".repeat(200)]
        {
            fs::write(&path, &text).expect("the directory is writable");
            fs::set_permissions(&path, private.clone()).expect("the test owns the file");
            assert!(matches!(read_secret_key(&path), Err(KeyFileError::Malformed(_))), "{text:?}");
        }
        fs::write(&path, hex).expect("the directory is writable");
        assert!(read_secret_key(&path).is_ok());
        for path in [directory.path(), &path] {
            fs::set_permissions(path, open.clone()).expect("the test owns the path");
        }
        assert!(matches!(read_secret_key(&path), Err(KeyFileError::Secret(SecretFileError::Exposed(_)))));
    }
}
