//! Runs a user-written plant (the simulated system in a backtest) as a child process. It writes one request
//! (an order) per step to the plant's standard input, and reads the answer from its standard output.
//!
//! [`quorate_backtest::protocol`] defines the meaning of the lines. Invariant: the wait for an answer never
//! exceeds the timeout, regardless of what the plant reads or writes, and none of the plant's processes are
//! left running.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    os::unix::process::CommandExt,
    process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc::{self, Receiver, RecvTimeoutError, SyncSender, TrySendError},
    },
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

use quorate_backtest::{
    BacktestPlant, PlantFailure,
    protocol::{MAX_LINE_BYTES, PlantAnswer, PlantOrder, StepRange},
};
use quorate_types::Millis;

/// How long the plant (the simulated system in a backtest) may take to exit after its standard input is
/// closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often to check whether the plant (the simulated system in a backtest) has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The maximum number of requests queued for a plant (the simulated system in a backtest) that answers
/// without reading them.
const MAX_UNREAD_REQUESTS: usize = 1_024;

/// A plant (the simulated system in a backtest) that runs as a child process.
#[derive(Debug)]
pub struct ProcessPlant {
    child: Child,
    orders: Option<SyncSender<Vec<u8>>>,
    answers: Receiver<io::Result<Vec<u8>>>,
    time_out: Duration,
    line: u64,
    stopped: Arc<AtomicBool>,
    /// Whether the process has been reaped. After that, its ID may belong to another process.
    is_reaped: bool,
}

/// A handle for killing a plant (the simulated system in a backtest) from another thread.
#[derive(Clone, Debug)]
pub struct PlantStopHandle {
    group: Option<Pid>,
    stopped: Arc<AtomicBool>,
}

impl PlantStopHandle {
    /// Kills the simulated system's process and all its child processes immediately.
    pub fn stop(&self) {
        self.stopped.store(true, Relaxed);
        kill_group(self.group);
    }
}

impl ProcessPlant {
    /// Starts the plant, a program that simulates the controlled system, by running `command` in a shell. The
    /// plant reads orders from standard input and writes one answer to each, within `time_out`. It inherits this
    /// process's standard error.
    pub fn start(command: &str, time_out: Millis) -> io::Result<Self> {
        let mut child = Command::new("sh")
            .args(["-c", command])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()?;
        // Each stream has a separate thread, so that the caller can time out on a plant that neither reads
        // nor writes.
        let (orders, order_receiver) = mpsc::sync_channel::<Vec<u8>>(MAX_UNREAD_REQUESTS);
        if let Some(stdin) = child.stdin.take() {
            thread::spawn(move || write_orders(&order_receiver, stdin));
        }
        // The channel buffers one line, so a plant that writes more than it was asked for blocks on its pipe.
        let (answer_sender, answers) = mpsc::sync_channel(1);
        if let Some(stdout) = child.stdout.take() {
            thread::spawn(move || forward_answers(stdout, &answer_sender));
        }
        let time_out = Duration::from_millis(time_out.as_millis());
        Ok(Self {
            child,
            orders: Some(orders),
            answers,
            time_out,
            line: 0,
            stopped: Arc::default(),
            is_reaped: false,
        })
    }

    /// Returns a handle with which another thread can kill the processes of the system that the backtest
    /// simulates. The backtest then reports that this system has stopped.
    #[must_use]
    pub fn stop_handle(&self) -> PlantStopHandle {
        PlantStopHandle { group: self.process_group_id(), stopped: Arc::clone(&self.stopped) }
    }

    fn process_group_id(&self) -> Option<Pid> {
        i32::try_from(self.child.id()).ok().and_then(Pid::from_raw)
    }

    /// Waits for the plant's next line of output, and returns it without its terminator.
    fn receive_answer(&self) -> Result<Vec<u8>, PlantReadError> {
        match self.answers.recv_timeout(self.time_out) {
            Ok(Ok(line)) if line.len() > MAX_LINE_BYTES => Err(PlantReadError::TooLong),
            // The last line may have no terminator.
            Ok(Ok(line)) if !line.is_empty() => Ok(line.trim_ascii_end().to_vec()),
            // An empty read is the end of the output.
            Ok(Ok(_) | Err(_)) | Err(RecvTimeoutError::Disconnected) => Err(PlantReadError::Closed),
            Err(RecvTimeoutError::Timeout) => Err(PlantReadError::TimedOut),
        }
    }

    /// Waits until the shell that runs the simulated system exits or `EXIT_TIMEOUT` expires, then kills the
    /// rest of its process group. Returns the exit status if the shell exited in time.
    fn shut_down(&mut self) -> Option<ExitStatus> {
        // Closing its standard input signals the plant to exit.
        self.orders = None;
        let mut waited = Duration::ZERO;
        // `NOWAIT` keeps the process ID reserved until the `wait` below, so the kill cannot hit an unrelated
        // process.
        let is_running = |shell: Option<Pid>| {
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
            // `Ok(None)` means that the process has no exit status yet.
            shell.is_some_and(|pid| matches!(waitid(WaitId::Pid(pid), options), Ok(None)))
        };
        while waited < EXIT_TIMEOUT && is_running(self.process_group_id()) {
            thread::sleep(EXIT_POLL_INTERVAL);
            waited += EXIT_POLL_INTERVAL;
        }
        let has_exited_by_itself = waited < EXIT_TIMEOUT;
        kill_group(self.process_group_id());
        self.is_reaped = true;
        let status = self.child.wait().ok();
        if has_exited_by_itself { status } else { None }
    }
}

fn kill_group(group: Option<Pid>) {
    if let Some(group) = group {
        // The process group may already be empty.
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// The reason why no answer was received from the plant (the simulated system in a backtest).
enum PlantReadError {
    Closed,
    TimedOut,
    TooLong,
}

/// Writes each order to the plant, until the channel closes or a write fails. A failure is not reported,
/// because the thread that reads the answers detects that the plant has exited.
fn write_orders(orders: &Receiver<Vec<u8>>, mut stdin: ChildStdin) {
    for order in orders {
        if stdin.write_all(&order).and_then(|()| stdin.flush()).is_err() {
            return;
        }
    }
}

/// Sends each line that the plant writes to `answers`, except for blank ones, until its output ends.
fn forward_answers(stdout: ChildStdout, answers: &SyncSender<io::Result<Vec<u8>>>) {
    let mut reader = BufReader::new(stdout);
    loop {
        match read_line(&mut reader) {
            Ok(line) if line.ends_with(b"\n") => {
                if line.trim_ascii().is_empty() {
                    continue;
                }
                let is_receiver_closed = answers.send(Ok(line)).is_err();
                if is_receiver_closed {
                    return;
                }
            }
            // This is the end of the output, an overlong line or a read error. Nothing follows it.
            last => {
                drop(answers.send(last));
                return;
            }
        }
    }
}

fn read_line(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    reader.take(MAX_LINE_BYTES as u64 + 1).read_until(b'\n', &mut line)?;
    Ok(line)
}

impl BacktestPlant for ProcessPlant {
    /// Sends one order to the plant, and waits for its answer.
    fn step(&mut self, order: &PlantOrder, span: StepRange) -> Result<PlantAnswer, PlantFailure> {
        self.line += 1;
        let line_number = self.line;
        let time_out = self.time_out.as_millis();
        let sent = self.orders.as_ref().map_or(Ok(()), |orders| orders.try_send(order.to_line()));
        // A closed channel is not reported here. The read below finds that the plant has exited.
        if let Err(TrySendError::Full(_)) = sent {
            let why = format!(
                "the plant (the --plant command) does not read its standard input: {MAX_UNREAD_REQUESTS} \
                     input lines are waiting"
            );
            return Err(PlantFailure(why));
        }
        match self.receive_answer() {
            Ok(line) => {
                PlantAnswer::read(line_number, &line, span).map_err(|error| PlantFailure(error.to_string()))
            }
            Err(PlantReadError::TooLong) => Err(PlantFailure(format!(
                "output line {line_number} of the plant (the --plant command) is longer than \
                     {MAX_LINE_BYTES} bytes, the limit for one answer"
            ))),
            Err(PlantReadError::TimedOut) => Err(PlantFailure(format!(
                "the plant did not write line {line_number} within {time_out} ms (--timeout); the plant \
                     (the --plant command) must answer each input line with one line and flush it (in \
                     Python: print(.., flush=True))"
            ))),
            Err(PlantReadError::Closed) => {
                let how = self
                    .shut_down()
                    .map_or_else(|| "its output is closed".to_owned(), |status| status.to_string());
                if self.stopped.load(Relaxed) {
                    return Err(PlantFailure(
                        "the plant (the --plant command) was stopped on request".to_owned(),
                    ));
                }
                Err(PlantFailure(format!(
                    "the plant (the --plant command) exited before it wrote line {line_number} ({how})"
                )))
            }
        }
    }
}

impl Drop for ProcessPlant {
    fn drop(&mut self) {
        if !self.is_reaped {
            self.shut_down();
        }
    }
}
