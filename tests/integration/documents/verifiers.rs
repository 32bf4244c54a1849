//! Wrappers that invoke each of the three verifiers the way its users do.
//!
//! Invariant: a verifier that neither accepts nor rejects the documents, for example because it crashes,
//! fails the test.

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::harness::fixture::{head_with_plan, plan, root, signed_head, signed_plan, signed_root};
use quorate_documents::head::Mode;
use quorate_execute::offline::verify_documents;

/// A root, a plan and an optional head that are verified together, each as a JSON envelope.
#[derive(Clone, Debug)]
pub(crate) struct VerifierInput {
    pub(crate) root: Vec<u8>,
    pub(crate) plan: Vec<u8>,
    pub(crate) head: Option<Vec<u8>>,
}

impl VerifierInput {
    /// Returns a valid root, plan and head.
    pub(crate) fn valid_documents() -> Self {
        Self {
            root: signed_root(&root()),
            plan: signed_plan(&plan()),
            head: Some(signed_head(&head_with_plan(7, Mode::Act, &plan()))),
        }
    }
}

/// Returns whether the library accepts the documents.
pub(crate) fn library_accepts(documents: &VerifierInput) -> bool {
    verify_documents(&documents.root, &documents.plan, documents.head.as_deref()).is_ok()
}

/// Temporary files for many documents. Content that several cases share is written only once.
#[derive(Debug)]
pub(crate) struct DocumentFiles {
    directory: tempfile::TempDir,
    written: Vec<(Vec<u8>, PathBuf)>,
    next: usize,
}

/// The number of written files that are cached for reuse by cases with identical content.
const CACHED_FILES: usize = 4;

impl DocumentFiles {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut files = Self { directory, written: Vec::new(), next: 0 };
        // Write the documents that most cases share first, so that they are never evicted.
        files.write_documents(&VerifierInput::valid_documents());
        files
    }

    fn write_cached_file(&mut self, bytes: &[u8]) -> PathBuf {
        if let Some((_, path)) = self.written.iter().find(|(known, _)| known == bytes) {
            return path.clone();
        }
        let path = self.directory.path().join(format!("{}.json", self.next));
        self.next += 1;
        fs::write(&path, bytes).expect("the directory is writable");
        if self.written.len() == CACHED_FILES {
            self.written.pop();
        }
        self.written.push((bytes.to_vec(), path.clone()));
        path
    }

    fn write_documents(&mut self, documents: &VerifierInput) -> Vec<PathBuf> {
        let mut paths =
            vec![self.write_cached_file(&documents.root), self.write_cached_file(&documents.plan)];
        let head = documents.head.as_ref().map(|head| self.write_cached_file(head));
        paths.extend(head);
        paths
    }

    /// Returns whether `quorate verify` accepts the documents.
    pub(crate) fn cli_accepts(&mut self, documents: &VerifierInput) -> bool {
        let paths = self.write_documents(documents);
        let flags = ["--root", "--plan", "--head"];
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.arg("verify").stdin(Stdio::null());
        for (flag, path) in flags.iter().zip(&paths) {
            command.arg(flag).arg(path);
        }
        let output = command.output().expect("the binary starts");
        match output.status.code() {
            Some(0) => true,
            Some(4) => false,
            other => panic!("{other:?}: {}", String::from_utf8_lossy(&output.stderr)),
        }
    }

    /// Returns whether `examples/verify.py` accepts each set of documents. A single Python process runs the
    /// script for all sets.
    pub(crate) fn python_accepts(&mut self, all: &[VerifierInput]) -> Vec<bool> {
        let mut lines = String::new();
        for documents in all {
            let paths: Vec<_> =
                self.write_documents(documents).iter().map(|path| path.display().to_string()).collect();
            lines.push_str(&serde_json::to_string(&paths).expect("paths here are UTF-8"));
            lines.push('\n');
        }
        let reported = run_python(BATCH_RUNNER, &lines);
        let verdict = |code: &str| match code {
            "0" => true,
            "4" => false,
            other => panic!("the script exited with {other}"),
        };
        reported.lines().map(verdict).collect()
    }
}

/// Python code that runs the script in `argv[1]` once per line of standard input. Each line holds the
/// script's arguments as JSON.
const BATCH_RUNNER: &str = r#"
import contextlib, io, json, sys
script = compile(open(sys.argv[1]).read(), sys.argv[1], "exec")
for line in sys.stdin:
    sys.argv, code, silence = ["verify.py", *json.loads(line)], 0, io.StringIO()
    with contextlib.redirect_stdout(silence), contextlib.redirect_stderr(silence):
        try: exec(script, {"__name__": "__main__"})
        except SystemExit as end: code = end.code
    said = silence.getvalue()
    assert said.startswith("refused: " if code else "verified: "), said
    assert "ModuleNotFoundError" not in said and "No module" not in said, "python3-cryptography is missing (scripts/setup test)"
    print(code)
"#;

/// Runs Python code with the path of `examples/verify.py` as its argument, and returns its standard output.
pub(crate) fn run_python(code: &str, input: &str) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/verify.py");
    let mut child = Command::new("python3")
        .args(["-I", "-c", code])
        .arg(script)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("python3 is installed (scripts/setup test)");
    let mut stdin = child.stdin.take().expect("it is a pipe");
    let input = input.to_owned();
    // Write on a separate thread. Otherwise both processes could deadlock on full pipes.
    let writing = std::thread::spawn(move || stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output().expect("the child process can be awaited");
    let written = writing.join().expect("it does not panic");
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{complaint}");
    written.expect("it reads all of its input");
    String::from_utf8(output.stdout).expect("it writes UTF-8")
}

/// Asserts that the library, `quorate verify` and `examples/verify.py` all return the `expected` verdict for
/// every case.
pub(crate) fn assert_all_verifiers_return(expected: bool, cases: &[(String, VerifierInput)]) {
    let mut files = DocumentFiles::new();
    let documents: Vec<VerifierInput> = cases.iter().map(|(_, documents)| documents.clone()).collect();
    let python = files.python_accepts(&documents);
    assert_eq!(python.len(), cases.len());
    for ((what, documents), python) in cases.iter().zip(python) {
        let verdicts = (library_accepts(documents), files.cli_accepts(documents), python);
        assert_eq!(verdicts, (expected, expected, expected), "{what}: library, command, script");
    }
}
