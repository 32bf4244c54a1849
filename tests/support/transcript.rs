//! Readable transcripts of golden digests, stored in `tests/transcripts/`.
//!
//! A digest shows that something changed, and the diff of its transcript shows what. `just transcripts`
//! rewrites the files.

use std::{env, fs, path::Path};

/// Compares `lines`, followed by `digest`, with the transcript called `name`.
///
/// # Panics
/// At the first line that differs.
pub(crate) fn assert_matches_transcript(name: &str, lines: &[String], digest: &str) {
    // Several packages include this file, each at its own depth in the workspace.
    let parents = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let directory = parents.map(|parent| parent.join("tests/transcripts")).find(|path| path.is_dir());
    let path = directory.expect("the workspace has tests/transcripts").join(format!("{name}.txt"));
    let actual = format!("{}\ndigest {digest}\n", lines.join("\n"));
    if env::var_os("QUORATE_WRITE_REFERENCES").is_some() {
        fs::write(&path, &actual).expect("the transcript is writable");
    }
    let pinned = fs::read_to_string(&path).unwrap_or_default();
    let same = pinned.lines().zip(actual.lines()).take_while(|(pinned, actual)| pinned == actual).count();
    let [pinned, actual] = [&pinned, &actual].map(|text| text.lines().nth(same).unwrap_or("(end of file)"));
    assert!(
        pinned == actual,
        "{}:{} differs\npinned: {pinned}\nactual: {actual}\nIf the change is intended, run `just transcripts` and review the diff.",
        path.display(),
        same + 1,
    );
}
