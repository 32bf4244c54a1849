//! Runs the commands of docs/tutorial.md, and checks that they print the output that the page shows.
//!
//! Only the installation step is skipped and the ports are replaced. Invariant: every other command block
//! runs.

use std::{
    fs::{self, File},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::harness::{
    cluster::{acquire_cluster_permit, free_ports, temp_directory},
    poll_until_some,
};

const TUTORIAL_MARKDOWN: &str = include_str!("../../docs/tutorial.md");

/// A command that keeps running in its own terminal. Dropping it has the effect of Ctrl-C.
struct Terminal(Child);

impl Drop for Terminal {
    fn drop(&mut self) {
        // This fails only if the command has already exited.
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::INT);
        let _ = self.0.wait();
    }
}

/// The shell in which a reader of the tutorial would type its commands.
struct TutorialShell {
    directory: PathBuf,
    base_port: u16,
    /// The `export` lines of the tutorial's earlier command blocks.
    exports: String,
}

impl TutorialShell {
    /// Starts a command block, with all of its output going to the file `log`.
    fn start(&self, block: &str, log: &str) -> Child {
        let relay_port = (self.base_port + 8).to_string();
        let dev = format!("exec quorate dev --base-port {} --otlp-port {relay_port}", self.base_port);
        let script = self.exports.clone() + &block.replace("4318", &relay_port).replace("quorate dev", &dev);
        let programs = Path::new(env!("CARGO_BIN_EXE_quorate")).parent().expect("the binary has a directory");
        let replicas = (0..4).map(|index| format!("http://127.0.0.1:{}", self.base_port + 2 * index + 1));
        let log = File::create(self.directory.join(log)).expect("the directory is writable");
        Command::new("bash")
            .args(["-ec", &script])
            .current_dir(&self.directory)
            .env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default()))
            .env("QUORATE_REPLICAS", Vec::from_iter(replicas).join(","))
            .process_group(0)
            .stdin(Stdio::null())
            .stderr(log.try_clone().expect("the file can be shared"))
            .stdout(log)
            .spawn()
            .expect("bash starts")
    }

    fn read_log(&self, log: &str) -> String {
        fs::read_to_string(self.directory.join(log)).expect("the log exists")
    }
}

/// Masks the words that differ between runs, such as times, digests and heights. Other numbers are compared.
fn without_variable_words(line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    let mut masked = Vec::new();
    for (index, word) in words.iter().copied().enumerate() {
        let before = words[..index].last().copied().unwrap_or_default();
        let after = words.get(index + 1).copied().unwrap_or_default();
        let varies = match word.trim_end_matches([',', ':', ';']).parse::<u64>() {
            // Either a quorum or all four replicas have signed.
            Ok(3 | 4) if before == "by" => true,
            // These depend on how long the cluster has run.
            Ok(_) => ["plan", "cycle"].contains(&before) || ["ms", "regretted"].contains(&after),
            Err(_) => word.contains(|c: char| c.is_ascii_digit()) || word.contains(".."),
        };
        masked.push(if varies { "#" } else { word });
    }
    masked.join(" ")
}

#[test]
fn a_wrong_count_is_not_masked() {
    let shown = "01:07:56 plan 4 is signed by 3 of 4 replicas";
    assert_eq!(first_missing_line(shown, "02:00:00 plan 9 is signed by 4 of 4 replicas"), None);
    assert_eq!(first_missing_line(shown, "01:07:56 plan 4 is signed by 0 of 4 replicas"), Some(shown));
}

/// Returns the first line of `shown` that `output` lacks.
fn first_missing_line<'a>(shown: &'a str, output: &str) -> Option<&'a str> {
    let printed: Vec<String> = output.lines().map(without_variable_words).collect();
    shown.lines().find(|line| *line != "..." && !printed.contains(&without_variable_words(line)))
}

#[test]
fn the_tutorial_works_and_shows_real_output() {
    let (_permit, directory) = (acquire_cluster_permit(), temp_directory());
    let mut shell = TutorialShell {
        directory: directory.path().to_owned(),
        base_port: free_ports(9),
        exports: String::new(),
    };
    let (_, steps) = TUTORIAL_MARKDOWN.split_once("\n## 2. ").expect("the first step is the installation");
    let mut blocks = steps.split("```").skip(1).step_by(2).peekable();
    let (mut terminals, mut cycle) = (Vec::new(), String::new());
    while let Some(block) = blocks.next() {
        let command =
            block.strip_prefix("sh\n").map(|it| it.replace("explain 2", &format!("explain {cycle}")));
        let shown = if command.is_some() { blocks.next() } else { Some(block) };
        let shown = shown.and_then(|it| it.strip_prefix("text\n")).expect("each command has an output block");
        // Output without a command appears in the first terminal.
        let (log, repeated) = match command {
            None => ("0.log".to_owned(), None),
            Some(command) if command.starts_with("quorate dev") || command.starts_with("while") => {
                let log = format!("{}.log", terminals.len());
                terminals.push(Terminal(shell.start(&command, &log)));
                (log, None)
            }
            Some(command) => ("command.log".to_owned(), Some(command)),
        };
        let is_polled = repeated.as_ref().is_none_or(|command| {
            command.starts_with("quorate status") || command.starts_with("quorate why")
        });
        let output = poll_until_some(|| {
            let status =
                repeated.as_ref().map(|command| shell.start(command, &log).wait().expect("bash exits"));
            let output = shell.read_log(&log);
            assert!(is_polled || status.is_some_and(|it| it.success()), "{repeated:?} failed:\n{output}");
            (!is_polled || first_missing_line(shown, &output).is_none()).then_some(output)
        });
        let output = output.unwrap_or_else(|| shell.read_log(&log));
        assert_eq!(first_missing_line(shown, &output), None, "{repeated:?} printed:\n{output}");
        if let Some((_, rest)) = output.split_once("since cycle ") {
            cycle = rest.chars().take_while(char::is_ascii_digit).collect();
        }
        for line in repeated.unwrap_or_default().lines().filter(|line| line.starts_with("export ")) {
            shell.exports.extend([line, "\n"]);
        }
    }
    assert_eq!(terminals.len(), 2, "the cluster and the metrics loop were started");
}
