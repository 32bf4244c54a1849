//! `quorate agent keygen`: generates an agent's key on the agent's machine, so that the secret key never
//! leaves it.
//!
//! It does not bind the key to any target. Invariant: it never overwrites a file.

use std::path::PathBuf;

use crate::{ExitCode, Failure, output::Output, setup::key};

const EXAMPLES: &str = "\
Examples:
  quorate agent keygen --out agent.key

Writes the secret key to FILE, which only you can read, and the public key to FILE.pub. Send only the public key to \
the operators of the target's owner, who bind it to the target with `quorate agent enroll`.";

/// Generate a new key for an agent
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    /// The file to create for the secret key
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

/// Generates the key pair and writes it to two files.
///
/// # Errors
/// Returns a [`Failure`] if a file already exists or cannot be written.
pub(super) fn run(arguments: &Arguments, output: Output) -> Result<ExitCode, Failure> {
    key::make(&arguments.out, output)
}

#[cfg(test)]
mod tests {
    use super::{Arguments, run};
    use crate::output::{Format, Output};
    use quorate_config::key_file::{read_public_key, read_secret_key};

    #[test]
    fn a_made_key_reads_back_and_a_second_one_never_takes_its_place() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let out = folder.path().join("agent.key");
        let arguments = Arguments { out: out.clone() };
        run(&arguments, Output::new(Format::Jsonl)).expect("the directory is writable");
        let secret = read_secret_key(&out).expect("it was written");
        let public = read_public_key(&folder.path().join("agent.key.pub")).expect("it was written");
        assert_eq!(secret.public(), public);
        assert!(run(&arguments, Output::new(Format::Jsonl)).is_err());
        assert_eq!(read_secret_key(&out).expect("it is still there").public(), public);
    }
}
