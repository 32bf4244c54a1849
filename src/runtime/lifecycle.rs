//! Detects when the process should shut down: on a signal, or when its parent process exits.
//!
//! Invariant: the first request starts a graceful, time-bounded shutdown, and the second exits immediately. A
//! process that is configured to exit with its parent is never left running as an orphan.

use sd_notify::NotifyState;
use std::{
    io::{self, ErrorKind, IsTerminal as _, Read as _},
    process::exit,
    sync::OnceLock,
    time::Duration,
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
};

const LOG_TARGET: &str = "quorate::process::lifecycle";

/// The environment variable that `quorate dev` sets for its child processes. They shut down when their
/// standard input closes, so none is left running no matter how the parent exits.
pub const EXIT_WITH_PARENT_ENV: &str = "QUORATE_END_WITH_PARENT";

/// The time that a process has to shut down after its parent exits. It is longer than every graceful shutdown
/// timeout, the longest of which is that of `quorate dev` in a test.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(60);

/// The exit code after a forced exit, which counts as a failure.
const FORCED_EXIT_CODE: i32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShutdownRequests {
    /// No shutdown has been requested.
    Never,
    /// One request: shut down gracefully.
    Once,
    /// A second request: exit immediately.
    Twice,
}

/// Starts counting shutdown requests: SIGINT, SIGTERM and, if [`EXIT_WITH_PARENT_ENV`] is set, the closing of
/// standard input.
#[must_use]
pub fn watch_shutdown_requests() -> watch::Receiver<ShutdownRequests> {
    let (requests, receiver) = watch::channel(ShutdownRequests::Never);
    let parent = watch_parent_exit();
    // If a handler cannot be installed, the default action terminates the process, which also honours the
    // request.
    let mut interrupt = signal(SignalKind::interrupt()).ok();
    let mut terminate = signal(SignalKind::terminate()).ok();
    // A supervisor sends SIGHUP to request a reload, which must not terminate the process.
    let mut hangups = listen_for_sighup();
    tokio::spawn(async move {
        loop {
            wait_for_reload_request(&mut hangups).await;
            tracing::info!(
                target: LOG_TARGET,
                "received SIGHUP: certificates and tokens are reloaded automatically within a second \
                 of a change; all other settings need a restart"
            );
        }
    });
    tokio::spawn(async move {
        let by_signal = tokio::select! {
            () = next_signal(&mut interrupt) => true,
            () = next_signal(&mut terminate) => true,
            () = wait_for_parent_exit(parent) => false,
        };
        requests.send_replace(ShutdownRequests::Once);
        notify_supervisor(NotifyState::Stopping);
        // The signal that stopped the parent, such as Ctrl-C in a shared terminal, usually reaches this
        // process too. Count the signal and the parent's exit as one request, in either order.
        let signals_to_force_exit = if by_signal { 1 } else { 2 };
        for _ in 0..signals_to_force_exit {
            tokio::select! {
                () = next_signal(&mut interrupt) => {}
                () = next_signal(&mut terminate) => {}
            }
        }
        requests.send_replace(ShutdownRequests::Twice);
        // Keep the sender alive, so that receivers do not see a closed channel.
        std::future::pending::<()>().await;
    });
    receiver
}

/// Notifies the supervisor, such as systemd, that this process is ready, so that dependent services can
/// start.
pub fn notify_ready() {
    notify_supervisor(NotifyState::Ready);
}

fn notify_supervisor(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(
            target: LOG_TARGET, %error, "cannot send this process's state to the supervisor; check NOTIFY_SOCKET"
        );
    }
}

/// Waits for the next SIGHUP, which supervisors send to request a reload. A closing terminal also sends
/// SIGHUP to stop the process, so the signal keeps its default action when running in a terminal.
pub async fn wait_for_reload_request(hangups: &mut Option<Signal>) {
    next_signal(hangups).await;
}

/// Installs a SIGHUP handler, so that the signal no longer terminates the process. Returns `None` when
/// running in a terminal.
#[must_use]
pub fn listen_for_sighup() -> Option<Signal> {
    if io::stdin().is_terminal() { None } else { signal(SignalKind::hangup()).ok() }
}

/// Waits for the first shutdown request. A second request exits the process immediately.
pub async fn wait_for_shutdown_request() {
    let mut asked = watch_shutdown_requests();
    wait_for_request_count(&mut asked, ShutdownRequests::Once).await;
    tokio::spawn(async move {
        wait_for_request_count(&mut asked, ShutdownRequests::Twice).await;
        exit(FORCED_EXIT_CODE);
    });
}

/// Waits until at least `times` shutdown requests have been received.
pub async fn wait_for_request_count(asked: &mut watch::Receiver<ShutdownRequests>, times: ShutdownRequests) {
    if asked.wait_for(|asked| *asked >= times).await.is_err() {
        // The runtime is shutting down and will cancel this task.
        std::future::pending::<()>().await;
    }
}

async fn next_signal(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => {
            signal.recv().await;
        }
        None => std::future::pending().await,
    }
}

async fn wait_for_parent_exit(parent: Option<watch::Receiver<bool>>) {
    if let Some(mut parent) = parent
        && parent.wait_for(|ended| *ended).await.is_ok()
    {
        return;
    }
    std::future::pending::<()>().await;
}

/// Starts watching for the parent process to exit, if [`EXIT_WITH_PARENT_ENV`] is set. This process then
/// exits within a bounded time after its parent, regardless of what it is doing. The returned receiver
/// becomes `true` when the parent exits, and is `None` if the variable is not set.
pub fn watch_parent_exit() -> Option<watch::Receiver<bool>> {
    static PARENT_EXIT_RECEIVER: OnceLock<Option<watch::Receiver<bool>>> = OnceLock::new();
    let watched = PARENT_EXIT_RECEIVER.get_or_init(|| {
        std::env::var_os(EXIT_WITH_PARENT_ENV)?;
        let (exit_sender, exit_receiver) = watch::channel(false);
        std::thread::spawn(move || {
            // The parent holds the other end of standard input, so the input ends when the parent exits.
            let mut bytes = [0; 64];
            loop {
                match io::stdin().read(&mut bytes) {
                    Ok(0) => break,
                    Ok(_) => {}
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(_) => break,
                }
            }
            exit_sender.send_replace(true);
            // Force the exit if the graceful shutdown hangs.
            std::thread::sleep(ORPHAN_TIMEOUT);
            exit(FORCED_EXIT_CODE);
        });
        Some(exit_receiver)
    });
    watched.clone()
}
