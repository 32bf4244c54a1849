//! Runs a command that reads a message on standard input and prints its signature.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use std::{
    io::{self, Read as _, Write as _},
    path::Path,
    process::{Command, ExitStatus, Stdio},
};

use quorate_types::Signature;

/// The limit for the output. A signature has at most 128 characters.
const MAX_OUTPUT_BYTES: usize = 4_096;

/// The reason why the command returned no signature.
#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error("cannot run the signer's command: {0}")]
    Io(io::Error),
    #[error(
        "the signer's command printed more than {MAX_OUTPUT_BYTES} bytes; it must print only the signature, and \
         anything else to standard error"
    )]
    TooMuchOutput,
    #[error("the signer's command failed with {0}")]
    Failed(ExitStatus),
    #[error("the signer's command must print only the signature: 64 raw bytes, hexadecimal or base64")]
    NotASignature,
}

/// Runs `command` with `sh -c` in `directory`, writes `message` to it, and returns the signature that it
/// prints. It has no timeout, because it may wait for a login.
pub(super) fn sign(
    command: &str,
    directory: Option<&Path>,
    message: &[u8],
) -> Result<Signature, CommandError> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdin(Stdio::piped()).stdout(Stdio::piped());
    // The parent of a bare file name is an empty path, which is not a valid working directory.
    if let Some(directory) = directory.filter(|directory| !directory.as_os_str().is_empty()) {
        shell.current_dir(directory);
    }
    let mut child = shell.spawn().map_err(CommandError::Io)?;
    let (Some(mut input), Some(printed)) = (child.stdin.take(), child.stdout.take()) else {
        unreachable!("both streams are piped")
    };
    let mut output = Vec::new();
    // Write and read concurrently, so that a full pipe cannot cause a deadlock.
    let read = std::thread::scope(|scope| {
        // A command that exits early closes the pipe, and its exit status is the more useful error.
        scope.spawn(move || drop(input.write_all(message)));
        printed.take(MAX_OUTPUT_BYTES as u64 + 1).read_to_end(&mut output)
    });
    let status = child.wait().map_err(CommandError::Io)?;
    read.map_err(CommandError::Io)?;
    // Check the size first. Reading stopped at the limit, which may have killed the command with SIGPIPE.
    if output.len() > MAX_OUTPUT_BYTES {
        return Err(CommandError::TooMuchOutput);
    }
    if !status.success() {
        return Err(CommandError::Failed(status));
    }
    decode_signature(&output).ok_or(CommandError::NotASignature)
}

fn decode_signature(output: &[u8]) -> Option<Signature> {
    let decode = || {
        // Vault puts `vault:v1:` in front.
        let text = std::str::from_utf8(output).ok()?.rsplit(':').next()?;
        let text: String = text.split_whitespace().collect();
        base16ct::mixed::decode_vec(&text).ok().or_else(|| STANDARD.decode(&text).ok())?.try_into().ok()
    };
    output.try_into().ok().or_else(decode).map(Signature::from_bytes)
}

#[cfg(test)]
mod tests {
    #[test]
    fn oversized_output_is_named() {
        for command in ["yes", "head -c 5000 /dev/zero"] {
            let refused = super::sign(command, None, b"message").expect_err(command).to_string();
            assert!(refused.contains("printed more than 4096 bytes"), "{refused}");
        }
    }
}
