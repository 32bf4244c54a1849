//! Exports the audit trail. Invariant: the head is written last, so an interrupted export never verifies.

use serde::Serialize;
use std::{
    fs::{self, File},
    io::{self, BufWriter, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    GAPS_FILE, HEAD_FILE, POLICIES_FILE, ROOTS_FILE,
    verify::{VerifyError, verify_export},
};
use crate::{
    ClientError, ClusterConnection, Diagnosis, ErrorKind, NoAnswer, ProgressLevel, ReplicaClient,
    answers::fetch_page, roots::to_json_lines,
};
use quorate_api::on_call::AuditPage;
use quorate_runtime::causes::error_chain;

/// How often the export tries a replica again whose database is behind the head, once a second.
const RETRIES: usize = 10;

/// The number of documents between two progress messages.
const PROGRESS_INTERVAL: u64 = 50_000;

#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("cannot write {}", .0.display())]
    Unwritable(PathBuf, #[source] io::Error),
    #[error("no replica can supply the export: {}", .0.join("; "))]
    NoDatabase(Vec<String>),
    #[error("too few replicas served a certified head in time")]
    NoHeadInTime,
    #[error("the cluster has no head yet")]
    NoHeadYet,
    #[error(transparent)]
    Page(#[from] NoAnswer),
    #[error("{url} repeats a page of {kind}")]
    RepeatedPage { url: String, kind: &'static str },
    #[error("the database of {url} has only {plans} of {logged} plans")]
    DatabaseBehind { url: String, plans: u64, logged: u64 },
    #[error("the export from {0} does not verify")]
    Invalid(String, #[source] VerifyError),
}

impl Diagnosis for ExportError {
    fn kind(&self) -> ErrorKind {
        if let Self::Client(error) = self {
            return error.kind();
        }
        if matches!(self, Self::Invalid(..)) { ErrorKind::Refused } else { ErrorKind::Failed }
    }

    fn next_step(&self) -> Option<String> {
        let step = match self {
            Self::Client(error) => return error.next_step(),
            Self::NoHeadInTime | Self::DatabaseBehind { .. } => "see `quorate status`",
            Self::Invalid(..) => {
                "try another replica with --replica; to repair a database, see docs/recovery.md"
            }
            Self::Unwritable(..)
            | Self::NoDatabase(_)
            | Self::NoHeadYet
            | Self::Page(_)
            | Self::RepeatedPage { .. } => return None,
        };
        Some(step.to_owned())
    }
}

/// Writes an export from the first replica that can supply one. Calls `on_count` with the number and the kind of
/// the documents that a long export has copied so far.
pub async fn export(
    cluster: &ClusterConnection,
    directory: &Path,
    on_count: fn(u64, &str),
) -> Result<ExportedEvent, ExportError> {
    let mut replicas = list_replicas(cluster).await?.into_iter().peekable();
    loop {
        let ExportSource { replica, has_gaps } =
            replicas.next().expect("the list is not empty, and the last replica returns");
        match export_from(cluster, &replica, has_gaps, directory, on_count).await {
            // Another replica does not help if a local file cannot be written.
            Err(error) if replicas.peek().is_some() && !matches!(error, ExportError::Unwritable(..)) => {
                let warning = format!("{}; trying the next replica", error_chain(&error));
                cluster.progress.report(ProgressLevel::Warning, warning);
                // These files of the failed attempt must not be mistaken for part of the next one.
                for name in [HEAD_FILE, GAPS_FILE] {
                    // The file may not exist. If it cannot be removed, writing the others fails too.
                    let _ = fs::remove_file(directory.join(name));
                }
            }
            result => return result,
        }
    }
}

/// Writes all files of an export from one replica, and verifies the result. `has_gaps` is whether that
/// replica's database lacks blocks.
async fn export_from(
    cluster: &ClusterConnection,
    replica: &ReplicaClient,
    has_gaps: bool,
    directory: &Path,
    on_count: fn(u64, &str),
) -> Result<ExportedEvent, ExportError> {
    // Fetch the head of every shard, which is what an empty list of marks asks for. The one with the longest
    // log determines which plans the export must have.
    let heads =
        cluster.client.await_heads(&[], &cluster.root).await.map_err(|_| ExportError::NoHeadInTime)?;
    let head = heads.iter().max_by_key(|head| head.document().log_size).ok_or(ExportError::NoHeadYet)?;
    let url = replica.url().to_owned();
    let policies = cluster.await_policies(|_| true).await?;
    let roots = replica.fetch_root_chain(cluster.root.clone()).await.map_err(ClientError::from)?;

    let write = |name: &str, bytes: &[u8]| {
        let path = directory.join(name);
        let written = fs::create_dir_all(directory).and_then(|()| fs::write(&path, bytes));
        written.map_err(|error| ExportError::Unwritable(path, error))
    };
    write(ROOTS_FILE, &to_json_lines(&roots))?;
    write(POLICIES_FILE, policies.text.as_bytes())?;
    if has_gaps {
        write(
            GAPS_FILE,
            b"The database that supplied this export lacks blocks, because it continued from a checkpoint.\n",
        )?;
    }

    let copy = |kind, limit| copy_documents(replica, kind, directory, limit, on_count);
    // Receipts come first, so that the plans they refer to are logged before those are read.
    let receipts = copy("receipts", u64::MAX).await?;
    let requests = copy("requests", u64::MAX).await?;
    let logged = head.document().log_size;
    let plans = if has_gaps {
        // This database will never have every plan, so there is nothing to wait for.
        copy("plans", logged).await?
    } else {
        copy_all_plans(replica, directory, logged, on_count).await?
    };

    // The head is written last, so that an interrupted export never verifies.
    write(HEAD_FILE, &head.envelope().to_json())?;
    if let Err(error) = verify_export(directory, &cluster.root, &head.envelope().to_json()) {
        return Err(ExportError::Invalid(url, error));
    }
    let roots = roots.iter().count();
    Ok(ExportedEvent {
        directory: directory.to_owned(),
        replica: url,
        roots,
        plans,
        logged,
        requests,
        receipts,
        has_gaps,
    })
}

/// Writes all `logged` plans to their file, and returns their number. The replica's database may lag behind
/// the head, so an incomplete copy is repeated up to [`RETRIES`] times.
async fn copy_all_plans(
    replica: &ReplicaClient,
    directory: &Path,
    logged: u64,
    on_count: fn(u64, &str),
) -> Result<u64, ExportError> {
    let mut retries = 0;
    loop {
        let plans = copy_documents(replica, "plans", directory, logged, on_count).await?;
        if plans >= logged {
            return Ok(plans);
        }
        if retries == RETRIES {
            return Err(ExportError::DatabaseBehind { url: replica.url().to_owned(), plans, logged });
        }
        retries += 1;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// A replica with a database, from which the audit trail can be exported.
struct ExportSource {
    replica: ReplicaClient,
    /// Whether its database lacks blocks.
    has_gaps: bool,
}

/// Returns the replicas with a database, those without gaps first. Fails if there is none.
async fn list_replicas(cluster: &ClusterConnection) -> Result<Vec<ExportSource>, ExportError> {
    let mut found = Vec::new();
    let mut errors = Vec::new();
    for replica in cluster.client.replica_clients() {
        // Any page of the audit trail serves as a probe, because it needs a database and reports its gaps.
        match fetch_page::<AuditPage>(&replica, "/v1/audit/receipts", &[]).await {
            Ok(page) => found.push(ExportSource { replica, has_gaps: page.has_gaps }),
            Err(error) => errors.push(error.message),
        }
    }
    if found.is_empty() {
        errors.dedup();
        return Err(ExportError::NoDatabase(errors));
    }
    found.sort_by_key(|source| source.has_gaps);
    Ok(found)
}

/// Writes up to `limit` documents of one kind to their file, and returns their number.
async fn copy_documents(
    replica: &ReplicaClient,
    kind: &'static str,
    directory: &Path,
    limit: u64,
    on_count: fn(u64, &str),
) -> Result<u64, ExportError> {
    let path = directory.join(format!("{kind}.jsonl"));
    let failed = |error| ExportError::Unwritable(path.clone(), error);
    let mut file = BufWriter::new(File::create(&path).map_err(failed)?);
    let mut count = 0;
    let mut cursor = None;
    loop {
        let page =
            fetch_page::<AuditPage>(replica, &format!("/v1/audit/{kind}"), &[("after", cursor.clone())])
                .await?;
        for document in &page.documents {
            if count == limit {
                break;
            }
            // An agent may send an envelope with line breaks. Outside JSON strings they are only white space.
            writeln!(file, "{}", document.replace(['\n', '\r'], " ")).map_err(failed)?;
            count += 1;
            if count % PROGRESS_INTERVAL == 0 {
                on_count(count, kind);
            }
        }
        // A faulty replica could otherwise serve the same page forever.
        if page.next.is_some() && page.next == cursor {
            return Err(ExportError::RepeatedPage { url: replica.url().to_owned(), kind });
        }
        cursor = page.next;
        let is_last_page = cursor.is_none() || page.documents.is_empty();
        if is_last_page || count == limit {
            file.flush().map_err(failed)?;
            return Ok(count);
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "exported")]
pub struct ExportedEvent {
    pub directory: PathBuf,
    pub replica: String,
    pub roots: usize,
    pub plans: u64,
    /// The number of plans in the log, according to the head.
    pub logged: u64,
    pub requests: u64,
    pub receipts: u64,
    pub has_gaps: bool,
}
