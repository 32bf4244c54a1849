//! Runs an actuator's command or a kubeconfig's exec plugin.
//!
//! Invariant: on a timeout, the command's whole process group is killed. A command that exits in time keeps its
//! background processes.

use std::{process::Stdio, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    process::{Child, Command},
    time::Instant,
};

use crate::ActuatorError;

/// The maximum number of bytes kept from standard error for the error message.
const MAX_STDERR_BYTES: u64 = 4 * 1024;

/// How long output is awaited after the command has exited. A filter such as `tee` may still be writing, but a background
/// worker never closes the pipes.
const OUTPUT_GRACE: Duration = Duration::from_secs(1);

/// Runs a command with `input`, and returns its output. `name` identifies it in errors. More than
/// `max_output` bytes are an error, and with `None` the output is discarded.
pub async fn run_command(
    mut command: Command,
    name: &str,
    input: &[u8],
    timeout: Duration,
    max_output: Option<u64>,
) -> Result<Vec<u8>, ActuatorError> {
    // One extra byte reveals that the limit was exceeded.
    let bytes_to_capture = max_output.map_or(0, |limit| limit + 1);
    let failed = |source| ActuatorError::Command { command: name.to_owned(), source };
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.process_group(0).kill_on_drop(true).spawn().map_err(failed)?;
    let group = child.id();
    let started = Instant::now();
    let (output, complaint) =
        communicate(&mut child, input, bytes_to_capture, timeout).await.map_err(failed)?;
    // `communicate` also returns if the command is still running, so wait for the rest of the timeout.
    let Ok(status) = tokio::time::timeout(timeout.saturating_sub(started.elapsed()), child.wait()).await
    else {
        kill_process_group(group);
        child.wait().await.map_err(failed)?;
        return Err(ActuatorError::Timeout { command: name.to_owned(), seconds: timeout.as_secs() });
    };
    let status = status.map_err(failed)?;
    if !status.success() {
        let complaint = String::from_utf8_lossy(&complaint).trim().to_owned();
        return Err(ActuatorError::Failed { command: name.to_owned(), status, complaint });
    }
    if let Some(limit) = max_output
        && output.len() as u64 > limit
    {
        return Err(ActuatorError::WrongAnswer {
            doing: format!("use the output of {name}"),
            problem: format!("it printed more than {limit} bytes; print anything else to standard error"),
        });
    }
    Ok(output)
}

/// Writes the input, and returns standard output and standard error, once the pipes close, the process exits
/// or `timeout` passes. All three transfers run concurrently, so that a full pipe cannot block.
async fn communicate(
    child: &mut Child,
    input: &[u8],
    max_output: u64,
    timeout: Duration,
) -> std::io::Result<(Vec<u8>, Vec<u8>)> {
    let mut stdout = child.stdout.take().expect("it is piped");
    let mut stderr = child.stderr.take().expect("it is piped");
    let stdin = child.stdin.take();
    let write = async {
        if let Some(mut stdin) = stdin {
            // Ignore a broken pipe: the command is not required to read its input.
            let _ = stdin.write_all(input).await;
        }
    };
    let mut output = Vec::new();
    let mut error_output = Vec::new();
    let transfer = async {
        let ((), read_output, read_error_output) = tokio::join!(
            write,
            read_truncated(&mut stdout, max_output, &mut output),
            read_truncated(&mut stderr, MAX_STDERR_BYTES, &mut error_output)
        );
        read_output.and(read_error_output)
    };
    let exit = async {
        if tokio::time::timeout(timeout, child.wait()).await.is_ok() {
            // A filter may still be writing, but a background process may never close the pipes.
            tokio::time::sleep(OUTPUT_GRACE).await;
        }
    };
    tokio::select! {
        biased;
        result = transfer => result?,
        () = exit => {}
    }
    // Keep draining the pipes: a background process that wrote to a closed one would die of SIGPIPE.
    tokio::spawn(discard(stdout));
    tokio::spawn(discard(stderr));
    Ok((output, error_output))
}

/// Reads the pipe to the end and appends the first `keep` bytes to `kept`.
async fn read_truncated(
    mut pipe: impl AsyncRead + Unpin,
    keep: u64,
    kept: &mut Vec<u8>,
) -> std::io::Result<()> {
    (&mut pipe).take(keep).read_to_end(kept).await?;
    discard(pipe).await
}

async fn discard(mut pipe: impl AsyncRead + Unpin) -> std::io::Result<()> {
    tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await?;
    Ok(())
}

fn kill_process_group(group: Option<u32>) {
    let pid = group.and_then(|id| i32::try_from(id).ok()).and_then(rustix::process::Pid::from_raw);
    if let Some(pid) = pid {
        // This fails only if the whole group has already exited, which is the goal.
        let _ = rustix::process::kill_process_group(pid, rustix::process::Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::{Command, Duration, run_command};

    #[tokio::test]
    async fn a_background_worker_outlives_its_command_and_can_still_write() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let hold = directory.path().join("hold");
        std::fs::write(&hold, "").expect("it is writable");
        let script =
            "(while [ -e hold ]; do sleep 0.05; done; echo a && echo b >&2 && touch alive) & echo started";
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(directory.path());
        let timeout = Duration::from_secs(30);
        let output = run_command(command, "start", b"", timeout, Some(64)).await;
        assert_eq!(output.expect("it succeeds"), b"started\n");

        std::fs::remove_file(hold).expect("it exists");
        let alive = async {
            while !directory.path().join("alive").exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(timeout, alive).await.expect("the worker survives its writes");
    }
}
