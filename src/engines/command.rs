//! Runs an actuator's command or a kubeconfig's exec plugin.
//!
//! Invariant: on a timeout, the command's whole process group is killed.

use std::{process::Stdio, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, Command},
};

use crate::ActuatorError;

/// The maximum number of bytes kept from standard error for the error message.
const MAX_STDERR_BYTES: u64 = 4 * 1024;

/// Runs a command, which is called `name` in errors, and returns its output. That may have up to `max_output` bytes, or is
/// discarded if there is no such limit.
pub async fn run_command(
    mut command: Command,
    name: &str,
    input: &[u8],
    timeout: Duration,
    max_output: Option<u64>,
) -> Result<Vec<u8>, ActuatorError> {
    let keep = max_output.map_or(0, |most| most + 1);
    let failed = |source| ActuatorError::Command { command: name.to_owned(), source };
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.process_group(0).kill_on_drop(true).spawn().map_err(failed)?;
    let group = child.id();
    let Ok(ended) = tokio::time::timeout(timeout, write_input_and_wait(&mut child, input, keep)).await else {
        kill_process_group(group);
        child.wait().await.map_err(failed)?;
        return Err(ActuatorError::Timeout { command: name.to_owned(), seconds: timeout.as_secs() });
    };
    let (status, output, complaint) = ended.map_err(failed)?;
    if !status.success() {
        let complaint = String::from_utf8_lossy(&complaint).trim().to_owned();
        return Err(ActuatorError::Failed { command: name.to_owned(), status, complaint });
    }
    match max_output.filter(|most| output.len() as u64 > *most) {
        None => Ok(output),
        Some(most) => Err(ActuatorError::WrongAnswer {
            doing: format!("use the output of {name}"),
            problem: format!("it printed more than {most} bytes; print anything else to standard error"),
        }),
    }
}

/// Writes the input, reads both outputs and waits for the process to exit. These run concurrently so that a
/// full pipe cannot block.
async fn write_input_and_wait(
    child: &mut Child,
    input: &[u8],
    max_output: u64,
) -> std::io::Result<(std::process::ExitStatus, Vec<u8>, Vec<u8>)> {
    let stdin = child.stdin.take();
    let write = async {
        if let Some(mut stdin) = stdin {
            // Ignore a broken pipe: the command is not required to read its input.
            let _ = stdin.write_all(input).await;
        }
    };
    let ((), output, complaint, status) = tokio::join!(
        write,
        read_truncated(child.stdout.take(), max_output),
        read_truncated(child.stderr.take(), MAX_STDERR_BYTES),
        child.wait()
    );
    Ok((status?, output?, complaint?))
}

/// Reads the pipe to the end and returns the first `keep` bytes.
async fn read_truncated(pipe: Option<impl AsyncRead + Unpin>, keep: u64) -> std::io::Result<Vec<u8>> {
    let mut kept = Vec::new();
    if let Some(mut pipe) = pipe {
        (&mut pipe).take(keep).read_to_end(&mut kept).await?;
        tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await?;
    }
    Ok(kept)
}

fn kill_process_group(group: Option<u32>) {
    let pid = group.and_then(|id| i32::try_from(id).ok()).and_then(rustix::process::Pid::from_raw);
    if let Some(pid) = pid {
        // This fails only if the whole group has already exited, which is the goal.
        let _ = rustix::process::kill_process_group(pid, rustix::process::Signal::KILL);
    }
}
