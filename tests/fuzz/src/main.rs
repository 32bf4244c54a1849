//! Writes the seeds into the corpora: `quorate-fuzz DIRECTORY`. Invariant: it writes only `seed-*.bin` files,
//! and deletes seeds that it no longer generates.

use std::{fs, path::PathBuf};

use anyhow::Context as _;

fn main() -> anyhow::Result<()> {
    let directory: PathBuf = std::env::args_os().nth(1).context("usage: quorate-fuzz DIRECTORY")?.into();
    for target in quorate_fuzz::TARGETS {
        let corpus = directory.join(target.name);
        fs::create_dir_all(&corpus).with_context(|| format!("cannot create {}", corpus.display()))?;
        for entry in fs::read_dir(&corpus)? {
            let path = entry?.path();
            if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("seed-")) {
                fs::remove_file(path)?;
            }
        }
    }
    for (target, name, bytes) in quorate_fuzz::seeds::all_seeds() {
        let path = directory.join(target).join(format!("seed-{name}.bin"));
        fs::write(&path, bytes).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}
