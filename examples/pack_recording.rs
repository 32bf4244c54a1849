//! Packs a recording directory into one file: `pack_recording [--all] DIRECTORY FILE`. Without `--all`, only
//! metrics requests are packed.
//!
//! Its only use is to produce `airflow-incident.otlp.gz` and the recordings in `tests/data`.

use quorate::recordings;
use std::{fs::File, path::PathBuf};

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args_os().skip(1).peekable();
    let all = arguments.next_if(|argument| argument == "--all").is_some();
    let mut paths = arguments.map(PathBuf::from);
    let (Some(folder), Some(file), None) = (paths.next(), paths.next(), paths.next()) else {
        anyhow::bail!("usage: pack_recording [--all] DIRECTORY FILE");
    };
    let mut requests = recordings::read(&folder)?;
    requests.retain(|request| all || request.is_metrics());
    Ok(recordings::pack(&requests, File::create(file)?)?)
}
