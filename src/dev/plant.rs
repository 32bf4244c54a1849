//! A plant that others wrote, as a process: orders to its standard input, answers from its standard output.
//!
//! What the lines mean is read in [`quorate_backtest::protocol`]. Invariant: no answer is waited for longer than the time-out,
//! whatever the plant reads or writes, and no process that it started is left behind.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    os::unix::process::CommandExt,
    process::{Child, Command, ExitStatus, Stdio},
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
    Plant, PlantFailure,
    protocol::{MAX_LINE_BYTES, Order, PlantAnswer, Span},
};
use quorate_types::Millis;

/// How long a plant that was told that all is over may take to end by itself.
const FAREWELL: Duration = Duration::from_secs(2);
/// How often that is looked at.
const GLANCE: Duration = Duration::from_millis(5);
/// How many orders may wait for a plant that answers without reading them.
const UNREAD_ORDERS: usize = 1_024;

/// A running plant.
#[derive(Debug)]
pub struct ProcessPlant {
    child: Child,
    orders: Option<SyncSender<Vec<u8>>>,
    answers: Receiver<io::Result<Vec<u8>>>,
    time_out: Duration,
    line: u64,
    stopped: Arc<AtomicBool>,
    /// Whether it was waited for: its number may be another process's.
    has_ended: bool,
}

/// Ends a plant from another thread.
#[derive(Clone, Debug)]
pub struct Stopper {
    group: Option<Pid>,
    stopped: Arc<AtomicBool>,
}

impl Stopper {
    /// Ends the plant with all its processes, there and then.
    pub fn stop(&self) {
        self.stopped.store(true, Relaxed);
        kill(self.group);
    }
}

impl ProcessPlant {
    /// Starts a command line in a shell. Its standard error is this process's own.
    ///
    /// # Errors
    /// When the shell cannot be started.
    pub fn start(command: &str, time_out: Millis) -> io::Result<Self> {
        let mut child = Command::new("sh")
            .args(["-c", command])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()?;
        // Both streams have threads of their own: whoever waits for a plant that neither reads nor writes does so with a time-out.
        let (orders, unread) = mpsc::sync_channel::<Vec<u8>>(UNREAD_ORDERS);
        if let Some(mut stdin) = child.stdin.take() {
            thread::spawn(move || {
                // A plant that has ended is noticed by its output.
                while let Ok(order) = unread.recv()
                    && stdin.write_all(&order).and_then(|()| stdin.flush()).is_ok()
                {}
            });
        }
        // One line waits at most: a plant that says more than it was asked is held up by its own pipe.
        let (lines, answers) = mpsc::sync_channel(1);
        if let Some(stdout) = child.stdout.take() {
            thread::spawn(move || {
                let mut reader = BufReader::new(stdout);
                loop {
                    let line = read_line(&mut reader);
                    let is_last = !matches!(&line, Ok(line) if line.ends_with(b"\n"));
                    let is_blank = matches!(&line, Ok(line) if line.trim_ascii().is_empty());
                    if is_blank && !is_last {
                        continue;
                    }
                    if lines.send(line).is_err() || is_last {
                        return;
                    }
                }
            });
        }
        let time_out = Duration::from_millis(time_out.as_millis());
        Ok(Self {
            child,
            orders: Some(orders),
            answers,
            time_out,
            line: 0,
            stopped: Arc::default(),
            has_ended: false,
        })
    }

    /// What ends it from another thread, which the loop then tells as the plant's end.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        Stopper { group: self.group(), stopped: Arc::clone(&self.stopped) }
    }

    fn group(&self) -> Option<Pid> {
        i32::try_from(self.child.id()).ok().and_then(Pid::from_raw)
    }

    fn answer(&self) -> Result<Vec<u8>, Silence> {
        match self.answers.recv_timeout(self.time_out) {
            Ok(Ok(line)) if line.len() > MAX_LINE_BYTES => Err(Silence::TooLong),
            // The last line may lack its end.
            Ok(Ok(line)) if !line.is_empty() => Ok(line.trim_ascii_end().to_vec()),
            Ok(Ok(_) | Err(_)) | Err(RecvTimeoutError::Disconnected) => Err(Silence::Ended),
            Err(RecvTimeoutError::Timeout) => Err(Silence::Stalled),
        }
    }

    /// Waits until the shell has ended or the farewell is over, ends whatever it left behind, and says how it ended.
    fn end(&mut self) -> Option<ExitStatus> {
        // The end of its input tells a plant that all is over.
        self.orders = None;
        let mut waited = Duration::ZERO;
        // Its number stays taken until it is waited for below, so that nobody else can be meant.
        let has_ended = |group: Option<Pid>| {
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
            group.is_none_or(|pid| !matches!(waitid(WaitId::Pid(pid), options), Ok(None)))
        };
        while waited < FAREWELL && !has_ended(self.group()) {
            thread::sleep(GLANCE);
            waited += GLANCE;
        }
        let by_itself = waited < FAREWELL;
        kill(self.group());
        self.has_ended = true;
        self.child.wait().ok().filter(|_| by_itself)
    }
}

fn kill(group: Option<Pid>) {
    // Nobody may be left in it.
    let _ = group.map(|group| kill_process_group(group, Signal::KILL));
}

/// Why there is no line.
enum Silence {
    Ended,
    Stalled,
    TooLong,
}

fn read_line(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    reader.take(MAX_LINE_BYTES as u64 + 1).read_until(b'\n', &mut line)?;
    Ok(line)
}

impl Plant for ProcessPlant {
    fn step(&mut self, order: &Order, span: Span) -> Result<PlantAnswer, PlantFailure> {
        self.line += 1;
        let (number, time_out) = (self.line, self.time_out.as_millis());
        let taken = self.orders.as_ref().map_or(Ok(()), |orders| orders.try_send(order.to_line()));
        if let Err(TrySendError::Full(_)) = taken {
            let why =
                format!("the plant does not read its standard input: {UNREAD_ORDERS} orders wait there");
            return Err(PlantFailure(why));
        }
        match self.answer() {
            Ok(line) => {
                PlantAnswer::read(number, &line, span).map_err(|error| PlantFailure(error.to_string()))
            }
            Err(Silence::TooLong) => Err(PlantFailure(format!(
                "the plant's line {number} is longer than {MAX_LINE_BYTES} bytes; a line is one answer"
            ))),
            Err(Silence::Stalled) => Err(PlantFailure(format!(
                "the plant gave no line {number} within {time_out} ms (--timeout); each order is answered by one line, \
                 which must be flushed (in Python: print(.., flush=True))"
            ))),
            Err(Silence::Ended) => {
                let how = self.end().map_or_else(|| "its output is closed".to_owned(), |s| s.to_string());
                if self.stopped.load(Relaxed) {
                    return Err(PlantFailure("it was asked to end".to_owned()));
                }
                Err(PlantFailure(format!("the plant ended before its line {number} ({how})")))
            }
        }
    }
}

impl Drop for ProcessPlant {
    fn drop(&mut self) {
        if !self.has_ended {
            self.end();
        }
    }
}
