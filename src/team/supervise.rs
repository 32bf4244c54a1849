//! Keeps a team's watcher, replica, agent and private Postgres running.
//!
//! The watcher and the replica each keep running while the rest fails, because they page. Invariant: no child
//! outlives this process, because its standard input closes.

use std::{
    convert::Infallible,
    env,
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    sync::OnceLock,
    time::Duration,
};
use tokio::{
    process::{Child, ChildStdin, Command},
    time::Instant,
};

use crate::{
    TeamDirectory, TeamError, database,
    directory::{AGENT_CONFIG, POSTGRES_URL, REPLICA_CONFIG, WATCH_CONFIG},
    error::at,
};
use quorate_dev::postgres::PrivatePostgres;
use quorate_disk::FileLock;
use quorate_pager::{STATE_FILE, StateFile};
use quorate_runtime::{causes::error_chain, durable::free_bytes, lifecycle::EXIT_WITH_PARENT_ENV};

const LOG_TARGET: &str = "quorate::team::supervise";
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The delay before a restart grows by this much with each failure in a row.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// A child that has run for this long has started well. It is also the longest delay before a restart.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// The replica's failures in a row that end the supervisor. Their delays outlast the replica of a killed supervisor.
const MAX_FAILURES: u32 = 6;
/// The exit codes for wrong usage and configuration, which a restart cannot fix.
const PERMANENT_FAILURES: [i32; 2] = [2, 78];
/// Longer than a child's own timeouts for its shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(25);
/// With less free space than this, a first start of Postgres can fail for lack of it.
const POSTGRES_MIN_FREE_BYTES: u64 = 128 * 1024 * 1024;
/// The size of the write that tests for a full disk. It is about that of a replica's file of open pages.
const PROBE_BYTES: usize = 16 * 1024;
/// The variables that children inherit. The others would configure two programs at once.
const INHERITED_VARIABLES: [&str; 2] = ["QUORATE_LOG_FILTER", "QUORATE_OTLP_TRACES"];

#[derive(Debug)]
pub struct Supervisor {
    directory: TeamDirectory,
    has_private_postgres: bool,
    postgres: Option<PrivatePostgres>,
    /// The URL of the private Postgres, which is unknown until that has run once.
    postgres_url: OnceLock<String>,
    replica: Service,
    agent: Option<Service>,
    /// It starts once the directory has its file.
    watcher: Service,
    _lock: FileLock,
}

#[derive(Debug)]
struct Service {
    name: &'static str,
    program: PathBuf,
    arguments: Vec<OsString>,
    /// It is `None` for a service that sends no pages.
    sender: Option<SenderDirectories>,
    running: Option<(Child, Option<ChildStdin>)>,
    /// When it was started, or is to be started again.
    starts_at: Instant,
    failures: u32,
    /// Its last exit, if a restart cannot fix that and it has not been started since.
    permanent_failure: Option<ExitStatus>,
}

/// Where one of the two services that page keeps its silences, and where the other does.
#[derive(Debug)]
struct SenderDirectories {
    own: PathBuf,
    other: PathBuf,
}

/// Whether the supervisor gives up when a service cannot recover.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ServiceRole {
    Essential,
    /// It is restarted however often it fails.
    Optional,
}

impl Supervisor {
    /// Locks the directory, and starts the watcher and the private Postgres, if the team has them. The
    /// children print in the format `output`, and the watcher also gets `watch_flags`.
    pub async fn new(
        directory: TeamDirectory,
        output: &str,
        watch_flags: Vec<OsString>,
    ) -> Result<Self, TeamError> {
        let lock = directory.try_lock()?.ok_or_else(|| TeamError::InUse(directory.path().to_owned()))?;
        let program = env::current_exe().map_err(at(directory.path()))?;
        let service = |name, command: &[&str], config| {
            let mut arguments =
                Vec::from_iter(command.iter().chain(&["--output", output, "--config"]).map(OsString::from));
            arguments.push(directory.join(config).into());
            Service {
                name,
                program: program.clone(),
                arguments,
                sender: None,
                running: None,
                starts_at: Instant::now(),
                failures: 0,
                permanent_failure: None,
            }
        };

        let mut replica = service("the replica", &["run"], REPLICA_CONFIG);
        let agent = directory.needs_agent().then(|| service("the agent", &["agent", "run"], AGENT_CONFIG));
        let mut watcher = service("the watcher", &["watch"], WATCH_CONFIG);
        watcher.arguments.extend(["--state-dir".into(), directory.watch_state().into()]);
        watcher.arguments.extend(["--beside".into(), directory.join(REPLICA_CONFIG).into()]);
        watcher.arguments.extend(watch_flags);
        let config = directory.replica_config()?;
        replica.sender =
            Some(SenderDirectories { own: config.data_dir.clone(), other: directory.watch_state() });
        watcher.sender = Some(SenderDirectories { own: directory.watch_state(), other: config.data_dir });
        // Start the watcher first, because it pages, and Postgres can fail or take long to start.
        if directory.watch_config().is_some() {
            watcher.start()?;
        }

        let mut postgres = None;
        let postgres_url = OnceLock::new();
        let has_private_postgres = config.database.is_none();
        if has_private_postgres {
            postgres = start_postgres_or_defer(&directory, &postgres_url).await?;
        }
        Ok(Self {
            directory,
            has_private_postgres,
            postgres,
            postgres_url,
            replica,
            agent,
            watcher,
            _lock: lock,
        })
    }

    /// Starts the children, and restarts those that exit. Fails only if the replica cannot recover and no
    /// watcher can page for that, or if a process cannot be managed.
    pub async fn run(&mut self) -> Result<Infallible, TeamError> {
        let mut postgres =
            Box::pin(keep_postgres_running(&self.directory, &mut self.postgres, &self.postgres_url));
        let has_private_postgres = self.has_private_postgres;
        let mut lacks_database_url = has_private_postgres;
        loop {
            if lacks_database_url && let Some(url) = self.postgres_url.get() {
                self.replica.arguments.extend(["--database-url".into(), url.into()]);
                lacks_database_url = false;
            }
            let has_watcher = self.directory.watch_config().is_some();
            // Ending this process would end the watcher's pages, which include one about the replica.
            let replica_role = if has_watcher { ServiceRole::Optional } else { ServiceRole::Essential };
            if has_watcher {
                self.replica.delay_restart_on_full_disk();
            }
            if !lacks_database_url {
                self.replica.keep_running(replica_role)?;
            }
            if has_watcher {
                self.watcher.keep_running(ServiceRole::Optional)?;
            }
            // Nothing can page, so running on would only hide that from systemd.
            if let Some(status) = self.replica.permanent_failure
                && self.watcher.permanent_failure.is_some()
            {
                return Err(TeamError::Exited { name: self.replica.name, status });
            }
            if let Some(agent) = &mut self.agent {
                agent.keep_running(ServiceRole::Optional)?;
            }
            tokio::select! {
                () = &mut postgres, if has_private_postgres => {}
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
        }
    }

    /// Stops the agent, the watcher, the replica and then Postgres, so that each can finish its work.
    pub async fn stop(self) -> Result<(), TeamError> {
        for service in self.agent.into_iter().chain([self.watcher, self.replica]) {
            let Some((mut child, input)) = service.running else { continue };
            // A child exits when its standard input closes, and is killed when it is dropped.
            drop(input);
            if tokio::time::timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
                tracing::warn!(target: LOG_TARGET, "{} did not exit in time; killing it", service.name);
            }
        }
        match self.postgres {
            Some(postgres) => Ok(postgres.stop().await?),
            None => Ok(()),
        }
    }
}

/// Starts the team's private Postgres, and sets `url` if that is known.
///
/// Returns `None` after a failure that can pass. [`Supervisor::run`] then retries and logs the error. If Postgres
/// has never run although the disk has space, the setup is wrong, and the error is returned.
async fn start_postgres_or_defer(
    directory: &TeamDirectory,
    url: &OnceLock<String>,
) -> Result<Option<PrivatePostgres>, TeamError> {
    let error = match start_postgres(directory, url).await {
        Ok(server) => return Ok(Some(server)),
        Err(error) => error,
    };
    if let Some(expected) = database::expected_url(directory) {
        url.get_or_init(|| expected);
        return Ok(None);
    }
    // Exiting would stop the watcher's pages.
    let is_disk_full = free_bytes(directory.path()).is_ok_and(|free| free < POSTGRES_MIN_FREE_BYTES);
    if is_disk_full && directory.watch_config().is_some() { Ok(None) } else { Err(error) }
}

/// Starts the private Postgres, sets `url`, and stores it for `quorate backup`.
async fn start_postgres(
    directory: &TeamDirectory,
    url: &OnceLock<String>,
) -> Result<PrivatePostgres, TeamError> {
    let (server, started_url) = database::start_private(directory).await?;
    let url = url.get_or_init(|| started_url);
    let is_stored = fs::read(directory.join(POSTGRES_URL)).is_ok_and(|stored| stored == url.as_bytes());
    if !is_stored && let Err(error) = directory.write(POSTGRES_URL, url) {
        tracing::warn!(target: LOG_TARGET, "backups fail until `quorate up` is restarted: {}", error_chain(&error));
    }
    Ok(server)
}

/// Starts the private Postgres whenever it is not running, and never returns.
async fn keep_postgres_running(
    directory: &TeamDirectory,
    server: &mut Option<PrivatePostgres>,
    url: &OnceLock<String>,
) {
    loop {
        if let Some(status) = server.as_mut().and_then(PrivatePostgres::exit_status) {
            tracing::error!(target: LOG_TARGET, "Postgres has exited ({status}); starting it again");
            *server = None;
        }
        let mut delay = CHECK_INTERVAL;
        if server.is_none() {
            match start_postgres(directory, url).await {
                Ok(started) => *server = Some(started),
                Err(error) => {
                    delay = STABLE_AFTER;
                    tracing::error!(
                        target: LOG_TARGET,
                        "cannot start Postgres; retrying in {delay:?}. Fix the cause, or replace the private Postgres \
                         (docs/recovery.md): {}",
                        error_chain(&error)
                    );
                }
            }
        }
        tokio::time::sleep(delay).await;
    }
}

/// Returns whether a write in `directory` fails for lack of space. The free bytes that the system reports omit
/// quotas, and the reserve of the superuser.
fn is_full(directory: &Path) -> bool {
    let probe = directory.join("space.probe");
    let written = fs::write(&probe, [0; PROBE_BYTES]);
    drop(fs::remove_file(probe));
    written
        .is_err_and(|error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
}

impl Service {
    /// Postpones a due restart while the service's disk is full. It could not store that it has paged for its
    /// exit, so each attempt would page again.
    fn delay_restart_on_full_disk(&mut self) {
        let is_due = self.running.is_none() && self.failures > 0 && Instant::now() >= self.starts_at;
        if is_due && self.sender.as_ref().is_some_and(|sender| is_full(&sender.own)) {
            tracing::error!(target: LOG_TARGET, "the disk is full; {} starts again once it has space", self.name);
            self.starts_at = Instant::now() + STABLE_AFTER;
        }
    }

    /// Starts the service if it is due, and schedules a restart if it has exited. Fails if an essential service
    /// cannot recover.
    fn keep_running(&mut self, role: ServiceRole) -> Result<(), TeamError> {
        let Some((child, _)) = &mut self.running else {
            let is_due = Instant::now() >= self.starts_at;
            return if is_due { self.start() } else { Ok(()) };
        };
        match child.try_wait().map_err(at(&self.program))? {
            Some(status) => self.handle_exit(status, role),
            None => Ok(()), // It is still running.
        }
    }

    /// Schedules a restart after the service has exited. Fails instead if the service is essential, and has
    /// failed permanently or too often in a row.
    fn handle_exit(&mut self, status: ExitStatus, role: ServiceRole) -> Result<(), TeamError> {
        self.running = None;
        let had_stable_run = self.starts_at.elapsed() >= STABLE_AFTER;
        if had_stable_run {
            self.failures = 0; // Only consecutive failures count.
        }
        self.failures += 1;
        let is_permanent = status.code().is_some_and(|code| PERMANENT_FAILURES.contains(&code));
        if role == ServiceRole::Essential && (is_permanent || self.failures >= MAX_FAILURES) {
            return Err(TeamError::Exited { name: self.name, status });
        }
        self.permanent_failure = is_permanent.then_some(status);
        // The delay grows with each failure in a row, up to a limit.
        let delay = STABLE_AFTER.min(RESTART_DELAY * self.failures);
        tracing::error!(target: LOG_TARGET, "{} has exited ({status}); starting it again in {delay:?}", self.name);
        self.starts_at = Instant::now() + delay;
        Ok(())
    }

    /// Starts the service as a child that exits when its standard input closes.
    fn start(&mut self) -> Result<(), TeamError> {
        // The replica and the watcher both send pages, and a silence applies to both. One that has no state
        // yet has never received the silences, so it gets those of the other.
        if let Some(SenderDirectories { own, other }) = &self.sender
            && !own.join(STATE_FILE).exists()
            && let Err(error) = StateFile::copy_silences(other, own)
        {
            tracing::warn!(target: LOG_TARGET, %error, "{} starts without the current silences", self.name);
        }
        let mut command = Command::new(&self.program);
        // These variables would configure several programs at once, or let a child notify systemd.
        let is_for_supervisor = |name: &str| {
            (name.starts_with("QUORATE_") && !INHERITED_VARIABLES.contains(&name)) || name == "NOTIFY_SOCKET"
        };
        for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_for_supervisor)) {
            command.env_remove(name);
        }
        // In its own process group, a child does not receive Ctrl-C, and so can be stopped in its turn.
        command.args(&self.arguments).env(EXIT_WITH_PARENT_ENV, "1").stdin(Stdio::piped()).process_group(0);
        let mut child = command.kill_on_drop(true).spawn().map_err(at(&self.program))?;
        let input = child.stdin.take();
        self.running = Some((child, input));
        self.permanent_failure = None;
        self.starts_at = Instant::now();
        Ok(())
    }
}
