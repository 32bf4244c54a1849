//! `quorate key`: generates keys on the machine that uses them, and prints public keys.
//!
//! All keys have the same format. A root, a draft or an operator's request assigns a key's role. Invariant:
//! it never overwrites a file.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use serde::Serialize;

use crate::{ExitCode, Failure, output::CliOutput};
use quorate_config::{
    key_file::{generate_secret_key, read_public_key, write_public_key},
    signer::Signer,
};
use quorate_types::Digest;

const EXAMPLES: &str = "\
Examples:
  quorate key new owner.key
      write the secret key to owner.key (readable only by you) and the public key to owner.key.pub
  quorate key show owner.key
      print the public key, for example to compare it with another owner's copy

Each replica, owner, operator, agent and relay has a separate key, generated on the machine that uses it. An owner's \
key signs only roots and suspensions, so keep it offline. Owners and operators can use an Ed25519 key in ssh-agent or a KMS \
instead: see docs/security.md.";

/// Generate a key pair, or show a public key
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct KeyArgs {
    #[command(subcommand)]
    what: KeySubcommand,
}

#[derive(Debug, clap::Subcommand)]
enum KeySubcommand {
    /// Generate one or more key pairs
    New {
        /// The file to create for each secret key; the public key is written to FILE.pub
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Show the public key for a public key, secret key or signer file
    Show {
        /// The key file
        file: PathBuf,
    },
}

/// Runs `quorate key`.
pub fn run(arguments: &KeyArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    match &arguments.what {
        KeySubcommand::New { files } => {
            for file in files {
                generate_key_pair(file, output)?;
            }
            Ok(ExitCode::Done)
        }
        KeySubcommand::Show { file } => {
            let is_public = file.extension().is_some_and(|extension| extension == "pub");
            let public = if is_public {
                read_public_key(file).map_err(Failure::operation_error)?
            } else {
                Signer::open(file).map_err(Failure::operation_error)?.public()
            };
            output.event(&PublicKeyReport {
                keyid: public.id(),
                ed25519: Digest::from_bytes(public.to_bytes()),
            })?;
            Ok(ExitCode::Done)
        }
    }
}

/// Generates a key pair. Writes the secret key to `file`, and the public key to the same path with `.pub`
/// appended.
pub(crate) fn generate_key_pair(file: &Path, output: CliOutput) -> Result<ExitCode, Failure> {
    let public = generate_secret_key(file).map_err(Failure::operation_error)?.public();
    let public_file = PathBuf::from(format!("{}.pub", file.display()));
    write_public_key(&public_file, &public).map_err(Failure::operation_error)?;
    output.event(&KeyGeneratedEvent {
        keyid: public.id(),
        ed25519: Digest::from_bytes(public.to_bytes()),
        secret_key_file: file.to_owned(),
        public_key_file: public_file,
    })?;
    Ok(ExitCode::Done)
}

#[derive(Debug, Serialize)]
struct KeyGeneratedEvent {
    keyid: Digest,
    ed25519: Digest,
    secret_key_file: PathBuf,
    public_key_file: PathBuf,
}

impl fmt::Display for KeyGeneratedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keyid, ed25519, secret_key_file, public_key_file } = self;
        writeln!(f, "{ed25519}")?;
        writeln!(f, "  keyid   {keyid}")?;
        writeln!(f, "  secret  {} (keep it on this machine)", secret_key_file.display())?;
        write!(f, "  public  {}", public_key_file.display())
    }
}

#[derive(Debug, Serialize)]
struct PublicKeyReport {
    keyid: Digest,
    ed25519: Digest,
}

impl fmt::Display for PublicKeyReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n  keyid   {}", self.ed25519, self.keyid)
    }
}
