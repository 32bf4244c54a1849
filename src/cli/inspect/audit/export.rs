//! `quorate audit export`. Invariant: the head is written last, so an interrupted export never verifies.

use anyhow::Context as _;
use serde::Serialize;
use std::{
    fmt,
    fs::{
        File, {self},
    },
    io::{BufWriter, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    layout::{GAPS_FILE, HEAD_FILE, POLICIES_FILE, ROOTS_FILE},
    verify::verify_export,
};
use crate::{
    ExitCode, Failure,
    common::operator::ReplicaQueryArgs,
    output::{CliOutput, print_error},
};
use quorate_api::on_call::AuditPage;
use quorate_client::{ClusterConnection, ReplicaClient, answers::fetch_page};

/// How often the export tries a replica again whose database is behind the head, once a second.
const RETRIES: usize = 10;

/// The number of documents between two progress messages.
const PROGRESS_INTERVAL: u64 = 50_000;

#[derive(Debug, clap::Args)]
pub(super) struct ExportArgs {
    /// The directory to write; it must be new or empty
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    replicas: ReplicaQueryArgs,
}

pub(super) async fn run(
    ExportArgs { directory, replicas }: ExportArgs,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    if fs::read_dir(&directory).is_ok_and(|mut entries| entries.next().is_some()) {
        let error = anyhow::anyhow!("{} is not empty", directory.display());
        return Err(Failure::usage_error(error).with_hint("name a new directory"));
    }
    let cluster = replicas.connect(output).await?;
    let mut replicas = list_replicas(&cluster).await?.into_iter().peekable();
    loop {
        let (replica, has_gaps) =
            replicas.next().expect("the list is not empty, and the last replica returns");
        match export_from(&cluster, (&replica, has_gaps), &directory, output).await {
            // Another replica does not help if a local file cannot be written.
            Err(Failure::Told { error, .. })
                if replicas.peek().is_some() && !error.is::<std::io::Error>() =>
            {
                output.warn(format_args!("{error:#}; trying the next replica"))?;
                for name in [HEAD_FILE, GAPS_FILE] {
                    // The file may not exist. If it cannot be removed, writing the others fails too.
                    let _ = fs::remove_file(directory.join(name));
                }
            }
            result => return result,
        }
    }
}

async fn export_from(
    cluster: &ClusterConnection,
    (replica, has_gaps): (&ReplicaClient, bool),
    directory: &Path,
    output: CliOutput,
) -> Result<ExitCode, Failure> {
    let heads = cluster.client.await_heads(&[], &cluster.root).await.map_err(|_| {
        Failure::operation_error(anyhow::anyhow!("too few replicas served a certified head in time"))
            .with_hint("see `quorate status`")
    })?;
    let head = heads.iter().max_by_key(|head| head.document().log_size);
    let head =
        head.ok_or_else(|| Failure::operation_error(anyhow::anyhow!("the cluster has no head yet")))?;
    let policies = cluster.await_policies(|_| true).await?;
    let roots =
        replica.fetch_root_chain(cluster.root.clone()).await.map_err(quorate_client::ClientError::from)?;
    let write = |name: &str, bytes: &[u8]| {
        let path = directory.join(name);
        let written = fs::create_dir_all(directory).and_then(|()| fs::write(&path, bytes));
        written.with_context(|| format!("cannot write {}", path.display())).map_err(Failure::operation_error)
    };
    write(ROOTS_FILE, &quorate_client::roots::to_json_lines(&roots))?;
    write(POLICIES_FILE, policies.text.as_bytes())?;
    if has_gaps {
        write(
            GAPS_FILE,
            b"The database that supplied this export lacks blocks, because it continued from a checkpoint.\n",
        )?;
    }
    // Receipts come first, so that the plans they refer to are logged before those are read.
    let receipts = copy_documents(replica, "receipts", directory, u64::MAX).await?;
    let requests = copy_documents(replica, "requests", directory, u64::MAX).await?;
    let logged = head.document().log_size;
    let mut plans = copy_documents(replica, "plans", directory, logged).await?;
    for _ in 0..RETRIES {
        if plans < logged && !has_gaps {
            tokio::time::sleep(Duration::from_secs(1)).await;
            plans = copy_documents(replica, "plans", directory, logged).await?;
        }
    }
    if plans < logged && !has_gaps {
        let error = anyhow::anyhow!("the database of {} has only {plans} of {logged} plans", replica.url());
        return Err(Failure::operation_error(error).with_hint("see `quorate status`"));
    }
    write(HEAD_FILE, &head.envelope().to_json())?;
    if let Err(error) = verify_export(directory, &cluster.root, &head.envelope().to_json()) {
        let error = error.context(format!("the export from {} does not verify", replica.url()));
        return Err(Failure::refusal_error(error)
            .with_hint("try another replica with --replica; to repair a database, see docs/recovery.md"));
    }
    let roots = roots.iter().count();
    output.event(&ExportedEvent {
        directory: directory.to_owned(),
        replica: replica.url(),
        roots,
        plans,
        logged,
        requests,
        receipts,
        has_gaps,
    })?;
    Ok(if plans < logged { ExitCode::Degraded } else { ExitCode::Done })
}

/// Returns the replicas with a database, and whether that database lacks blocks. Complete ones come first.
async fn list_replicas(cluster: &ClusterConnection) -> Result<Vec<(ReplicaClient, bool)>, Failure> {
    let (mut found, mut errors) = (Vec::new(), Vec::new());
    for replica in cluster.client.replica_clients() {
        match fetch_page::<AuditPage>(&replica, "/v1/audit/receipts", &[]).await {
            Ok(page) => found.push((replica, page.has_gaps)),
            Err(error) => errors.push(error.message),
        }
    }
    if found.is_empty() {
        errors.dedup();
        return Err(Failure::operation_error(anyhow::anyhow!(
            "no replica can supply the export: {}",
            errors.join("; ")
        )));
    }
    found.sort_by_key(|(_, has_gaps)| *has_gaps);
    Ok(found)
}

/// Writes up to `most` documents of one kind to their file, and returns their number.
async fn copy_documents(
    replica: &ReplicaClient,
    kind: &str,
    directory: &Path,
    most: u64,
) -> Result<u64, Failure> {
    let path = directory.join(format!("{kind}.jsonl"));
    let failed = |error| {
        Failure::operation_error(
            anyhow::Error::new(error).context(format!("cannot write {}", path.display())),
        )
    };
    let (mut file, mut count, mut after) = (BufWriter::new(File::create(&path).map_err(failed)?), 0, None);
    loop {
        let page =
            fetch_page::<AuditPage>(replica, &format!("/v1/audit/{kind}"), &[("after", after.clone())]).await;
        let page = page.map_err(|error| Failure::operation_error(anyhow::anyhow!(error.message)))?;
        for (document, _) in page.documents.iter().zip(count..most) {
            // An agent may send an envelope with line breaks. Outside JSON strings they are only white space.
            writeln!(file, "{}", document.replace(['\n', '\r'], " ")).map_err(failed)?;
            count += 1;
            if count % PROGRESS_INTERVAL == 0 {
                print_error(format_args!("... {count} {kind}"));
            }
        }
        if page.next.is_some() && page.next == after {
            return Err(Failure::operation_error(anyhow::anyhow!(
                "{} repeats a page of {kind}",
                replica.url()
            )));
        }
        after = page.next;
        if after.is_none() || page.documents.is_empty() || count == most {
            return file.flush().map_err(failed).map(|()| count);
        }
    }
}

#[derive(Serialize)]
#[serde(tag = "event", rename = "exported")]
struct ExportedEvent<'a> {
    directory: PathBuf,
    replica: &'a str,
    roots: usize,
    plans: u64,
    /// The number of plans in the log, according to the head.
    logged: u64,
    requests: u64,
    receipts: u64,
    has_gaps: bool,
}

impl fmt::Display for ExportedEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { directory, replica, roots, plans, logged, requests, receipts, has_gaps } = self;
        let directory = directory.display();
        writeln!(f, "exported from {replica} to {directory}")?;
        writeln!(f, "  roots {roots}, plans {plans} of {logged}, requests {requests}, receipts {receipts}")?;
        if *has_gaps {
            writeln!(f, "  no replica has a complete database: this one continued from a checkpoint")?;
        }
        write!(f, "  next: `quorate audit verify {directory} --root FILE`")
    }
}
