//! `quorate agent keygen`: generates an agent's key on the agent's machine, so that the secret key never
//! leaves it.
//!
//! It does not bind the key to any target. Invariant: it never overwrites a file.

use std::path::PathBuf;

use crate::{ExitCode, Failure, output::CliOutput, setup::key};

const EXAMPLES: &str = "\
Examples:
  quorate agent keygen --out agent.key

Writes the secret key to FILE, which only you can read, and the public key to FILE.pub. Send only the public key to \
the operators of the target's owner, who bind it to the target with `quorate agent enroll`.";

/// Generate a new key for an agent
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct AgentKeygenArgs {
    /// The file to create for the secret key
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

/// Generates the key pair and writes it to two files.
pub(super) fn run(arguments: &AgentKeygenArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    key::generate_key_pair(&arguments.out, output)
}

#[cfg(test)]
mod tests {
    use super::{AgentKeygenArgs, run};
    use crate::output::{CliOutput, OutputFormat};
    use quorate_config::key_file::{read_public_key, read_secret_key};

    #[test]
    fn a_generated_key_can_be_read_and_is_never_overwritten() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let out = directory.path().join("agent.key");
        let arguments = AgentKeygenArgs { out: out.clone() };
        run(&arguments, CliOutput::new(OutputFormat::Jsonl)).expect("the directory is writable");
        let secret = read_secret_key(&out).expect("it was written");
        let public = read_public_key(&directory.path().join("agent.key.pub")).expect("it was written");
        assert_eq!(secret.public(), public);
        assert!(run(&arguments, CliOutput::new(OutputFormat::Jsonl)).is_err());
        assert_eq!(read_secret_key(&out).expect("it is still there").public(), public);
    }
}
