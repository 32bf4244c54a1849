//! Tests the command line as scripts use it: exit codes, one-line error messages, and a silent exit on a
//! broken pipe. Each subcommand's behaviour is tested next to its code.

use std::{
    fs::File,
    io,
    path::Path,
    process::{Command, Output, Stdio},
};

use crate::harness::cluster::free_ports;

fn quorate_command(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(arguments).stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> (Option<i32>, String, String) {
    decode_output(quorate_command(arguments).output().expect("the binary starts"))
}

fn decode_output(output: Output) -> (Option<i32>, String, String) {
    let text = |bytes| String::from_utf8(bytes).expect("it writes UTF-8");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn help_and_version_exit_successfully() {
    for arguments in [["--help"].as_slice(), &["--version"], &["config", "--help"], &["help", "config"]] {
        let (code, stdout, stderr) = run(arguments);
        assert_eq!((code, stderr.as_str()), (Some(0), ""), "{arguments:?}");
        assert!(stdout.contains("quorate") || stdout.contains("config"), "{arguments:?}: {stdout}");
    }
}

#[test]
fn a_missing_profile_affects_only_commands_that_use_it() {
    let code = |arguments: &[&str]| {
        let mut command = quorate_command(arguments);
        command.env("QUORATE_PROFILE", "missing.toml").output().expect("the binary starts").status.code()
    };
    assert_eq!([code(&["version"]), code(&["config", "example"])], [Some(0); 2]);
    assert_eq!(code(&["status"]), Some(78));
}

#[test]
fn progress_while_a_replica_is_down_goes_to_standard_error() {
    let url = format!("http://127.0.0.1:{}", free_ports(1));
    let (code, _, progress) = run(&["status", "--wait-ready", "1", "--replica", &url]);
    assert_eq!((code, progress), (Some(1), format!("waiting up to 1 s for {url}\n")));
    let (code, document, _) = run(&["policy", "show", "--timeout", "1", "--replica", &url]);
    assert_eq!((code, document.as_str()), (Some(1), ""));
}

#[test]
fn version_lists_the_supported_rules_and_formats() {
    let (code, text, _) = run(&["version"]);
    assert_eq!(code, Some(0));
    assert!(text.starts_with(&run(&["--version"]).1), "{text}");
    let mut record: serde_json::Value =
        serde_json::from_str(&run(&["version", "-o", "jsonl"]).1).expect("JSON");
    let commit = record.as_object_mut().expect("an object").remove("commit");
    let sources = env!("CARGO_MANIFEST_DIR");
    if Path::new(sources).join(".git").exists() && option_env!("QUORATE_COMMIT").is_none() {
        let commit = commit.as_ref().and_then(serde_json::Value::as_str).expect("a checkout has a commit");
        assert!(text.contains(&format!("\ncommit              {commit}\n")), "{text}");
        let mut git = Command::new("git");
        git.args(["-C", sources, "cat-file", "-e", commit.trim_end_matches("-modified")]);
        assert!(git.status().expect("git runs").success(), "{commit} is not in this repository");
    }
    let expected = serde_json::json!({
        "version": env!("CARGO_PKG_VERSION"),
        "rules": [1, 2, 3, 4],
        "default_rules": 4,
        "link_protocol": 2,
        "journal_format": 1,
        "relay_queue_format": 2,
    });
    assert_eq!(record, expected);
}

#[test]
fn a_wrong_command_line_is_a_usage_error_that_names_the_mistake() {
    for (arguments, named) in [
        ([].as_slice(), "Usage"),
        (&["confgi"], "confgi"),
        (&["config", "check", "--frobnicate", "file"], "--frobnicate"),
        (&["config", "example", "-o", "xml"], "xml"),
    ] {
        let (code, stdout, stderr) = run(arguments);
        assert_eq!((code, stdout.as_str()), (Some(2), ""), "{arguments:?}");
        assert!(stderr.contains(named), "{arguments:?}: {stderr}");
    }
}

#[test]
fn the_openapi_document_is_printed_without_a_running_replica() {
    let (code, stdout, stderr) = run(&["api"]);
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    assert_eq!(stdout, include_str!("../../docs/openapi.json"));
}

/// Runs `quorate hazards` and returns each finding as its kind and the last component of its dataset name.
fn run_hazards(arguments: &[&str]) -> Vec<String> {
    let (code, stdout, stderr) = run(&[&["hazards", "-o", "jsonl", "--in"], arguments].concat());
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    assert!(!stdout.contains("SELECT") && !stdout.contains("pg_sleep"), "{stdout}");
    let found = |line: serde_json::Value| {
        Some(format!("{} {}", line["kind"].as_str()?, line["dataset"]["name"].as_str()?.rsplit('.').next()?))
    };
    stdout.lines().filter_map(|line| found(serde_json::from_str(line).expect("a line is JSON"))).collect()
}

#[test]
fn hazards_are_found_in_lineage_recorded_from_a_real_airflow() {
    const RACES_RECORDING_PATH: &str = "examples/lineage/airflow-races.jsonl.gz";
    let (found, read) = (run_hazards(&[RACES_RECORDING_PATH]), "read_while_written revenue");
    assert_eq!(found, ["lost_update stock", read, "two_writers revenue", read, "waiting_circle produce"]);
    assert!(run_hazards(&[RACES_RECORDING_PATH, "--all"]).len() > found.len());
    let (code, stdout, _) = run(&["hazards", "--check", "--in", RACES_RECORDING_PATH]);
    assert_eq!(code, Some(3));
    let first = stdout.split("\n\n").next().expect("there is a finding");
    assert!(include_str!("../../docs/hazards.md").contains(first), "{first}");
    let (code, stdout, _) =
        run(&["hazards", "--check", "--in", "examples/lineage/airflow-killed-task.jsonl.gz"]);
    assert!(code == Some(0) && stdout.starts_with("1 no_end: "), "{stdout}");
}

#[test]
fn the_hazards_command_finds_every_table_that_recorded_races_damaged_with_one_false_positive() {
    let damaged: std::collections::BTreeMap<String, bool> =
        serde_json::from_str(include_str!("../../examples/lineage/airflow-trials.damaged.json"))
            .expect("it is JSON");
    let found = run_hazards(&["examples/lineage/airflow-trials.jsonl.gz"]);
    let is_found = |table| found.iter().any(|found| found.ends_with(&format!(" {table}")));
    let wrong: Vec<_> =
        damaged.iter().filter(|(table, is_damaged)| is_found(*table) != **is_damaged).collect();
    assert_eq!(wrong, [(&"odd_and_even".to_owned(), &false)]);
}

#[test]
fn events_are_read_from_directories_and_json_documents_and_bad_lines_are_skipped() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().to_str().expect("it is UTF-8");
    let write = |name: &str, text: String| {
        std::fs::write(directory.path().join(name), text).expect("the test has write access");
    };
    write("a", "DELETE FROM people".to_owned());
    let (code, _, stderr) = run(&["hazards", "--in", path]);
    assert!(
        code == Some(1) && stderr.contains("/a:1: invalid JSON") && !stderr.contains("people"),
        "{stderr}"
    );

    let event = |second: u8, kind: &str, run: &str| {
        serde_json::json!({
            "eventTime": format!("2026-03-01T12:00:0{second}Z"), "eventType": kind, "run": {"runId": run},
            "job": {"namespace": "n", "name": run}, "outputs": [{"namespace": "db", "name": "t"}],
        })
    };
    write("b", format!("[\n{:#},\n{:#}]", event(1, "START", "a"), event(2, "START", "b")));
    write(
        "c",
        format!("{{\"cut\": 1,\r\n{}\r\n\r\n{}", event(3, "COMPLETE", "a"), event(4, "COMPLETE", "b")),
    );
    assert_eq!(run_hazards(&[path]), ["two_writers t"]);
    assert!(run(&["hazards", "--in", path]).1.contains("2 bad_event: "));
}

#[test]
fn a_recorded_series_is_scored_row_by_row() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (input, out) = (directory.path().join("in.csv"), directory.path().join("out.csv"));
    let value = |row: u32| if row == 700 { 500 } else { row * 7 % 50 };
    let rows: String =
        (0..1000).map(|row| format!("{},{}\n", 1_700_000_000 + 300 * row, value(row))).collect();
    std::fs::write(&input, format!("timestamp,value\n{rows}")).expect("the test has write access");
    let path = |path: &Path| path.to_str().expect("it is UTF-8").to_owned();
    let (code, stdout, stderr) = run(&["analyze", "--in", &path(&input), "--out", &path(&out)]);
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    assert!(stdout.ends_with("1000 rows, 1 findings by auto\n"), "{stdout}");

    let scored = std::fs::read_to_string(&out).expect("it was written");
    let lines: Vec<&str> = scored.lines().collect();
    assert_eq!((lines[0], lines.len()), ("timestamp,anomaly_score,finding", 1001));
    assert!(lines.iter().all(|line| line.split(',').count() == 3));
    let found: Vec<&&str> = lines.iter().skip(1).filter(|line| !line.ends_with(',')).collect();
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].starts_with("1700210000,0."), "{found:?}");
    assert!(found[0].contains("value 500 where ") && found[0].ends_with("since 2023-11-17 08:33:20.000 UTC"));
}

#[test]
fn a_directory_of_recordings_is_scored_the_same_by_any_number_of_threads() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name).to_str().expect("it is UTF-8").to_owned();
    std::fs::create_dir(path("in")).expect("the test has write access");
    for series in 0..5_u32 {
        let value = |row: u32| if row == 400 + series { 900 } else { row * (series + 3) % 50 };
        let rows: String =
            (0..600).map(|row| format!("{},{}\n", 1_700_000_000 + 60 * row, value(row))).collect();
        std::fs::write(path(&format!("in/{series}.csv")), format!("timestamp,value\n{rows}"))
            .expect("the test has write access");
    }
    std::fs::write(path("in/notes.txt"), "no recording").expect("the test has write access");
    let scored = |threads: &str| {
        let out = path(&format!("out-{threads}"));
        let run = run(&["analyze", "--in", &path("in"), "--out", &out, "--threads", threads]);
        let tables: Vec<_> = (0..5).map(|series| std::fs::read(format!("{out}/{series}.csv")).ok()).collect();
        (run, tables)
    };
    let one = scored("1");
    assert_eq!((one.0.0, one.0.1.lines().count(), one.0.2.as_str()), (Some(0), 5, ""));
    assert!(one.1.iter().all(Option::is_some));
    for threads in ["2", "3", "16"] {
        assert!(scored(threads) == one, "{threads} threads");
    }
    let (code, stdout, stderr) = run(&["analyze", "--in", &path("in/0.csv"), "--suggest"]);
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    let outlier = stdout.lines().find(|line| line.starts_with("outlier      normal"));
    assert!(
        outlier.is_some_and(|line| line.ends_with("      1       2.4  2023-11-15 04:53:20.000 UTC")),
        "{stdout}"
    );

    std::fs::write(path("in/2.csv"), "timestamp,value\nyesterday,1\n").expect("the test has write access");
    let ((code, stdout, stderr), tables) = scored("4");
    assert_eq!((code, stdout.lines().count()), (Some(1), 4), "the others are scored");
    assert!(stderr.contains("2.csv") && stderr.contains("1 of 5 recordings"), "{stderr}");
    assert!(tables[2].is_none());
}

/// Several file paths refer to standard output. Opening one as a second handle could overwrite data that was
/// written through the first handle.
#[test]
fn output_is_intact_for_every_path_that_refers_to_stdout() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (input, out) = (directory.path().join("in.csv"), directory.path().join("out.csv"));
    std::fs::write(&input, "Zeit;x\nTime;Load\n13.04.2024 08:00;28,7\n13.04.2024 08:10;1.990,5\n")
        .expect("the test has write access");
    let path = |path: &Path| path.to_str().expect("it is UTF-8").to_owned();
    for name in ["-", "/dev/stdout", "/proc/self/fd/1", &path(&out)] {
        let stdout = File::create(&out).expect("the test has write access");
        let output =
            quorate_command(&["analyze", "--in", &path(&input), "--out", name]).stdout(stdout).output();
        let (code, _, stderr) = decode_output(output.expect("the binary starts"));
        assert_eq!((code, stderr.as_str()), (Some(0), ""), "{name}");
        let table = std::fs::read_to_string(&out).expect("it was written");
        let expected = "timestamp,anomaly_score,finding\n13.04.2024 08:00,0,\n13.04.2024 08:10,0,\n";
        assert_eq!(table, expected, "{name}");
    }
}

#[test]
fn a_configuration_error_prints_one_line_and_has_a_distinct_exit_code() {
    let (code, stdout, stderr) = run(&["config", "check", "no-such-file.toml"]);
    assert_eq!((code, stdout.as_str()), (Some(78), ""));
    assert!(stderr.starts_with("quorate: ") && stderr.contains("no-such-file.toml"), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
}

#[test]
fn every_policy_file_of_the_examples_is_correct() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let listed = directory.join("policies").read_dir().expect("the directory exists");
    let mut files: Vec<_> = listed.map(|entry| entry.expect("it can be listed").path()).collect();
    files.push(directory.join("airflow/policy.toml"));
    assert!(files.len() > 5, "{files:?}");
    for file in files {
        let (code, stdout, stderr) = run(&["config", "check", file.to_str().expect("its name is UTF-8")]);
        assert_eq!((code, stderr.as_str()), (Some(0), ""), "{stdout}");
    }
}

#[test]
fn a_broken_pipe_makes_the_command_exit_silently() {
    for arguments in [["config", "example"].as_slice(), &["--help"]] {
        let (reader, writer) = io::pipe().expect("a pipe can be made");
        drop(reader);
        let output = quorate_command(arguments).stdout(writer).output().expect("the binary starts");
        let (code, _, stderr) = decode_output(output);
        assert_eq!((code, stderr.as_str()), (Some(0), ""), "{arguments:?}");
    }
}

#[test]
fn a_full_disk_is_reported_as_an_error() {
    let full = File::options().write(true).open("/dev/full").expect("/dev/full exists");
    let output = quorate_command(&["config", "example"]).stdout(full).output().expect("the binary starts");
    let (code, _, stderr) = decode_output(output);
    assert_eq!(code, Some(1));
    assert!(stderr.contains("cannot write to standard output"), "{stderr}");
}

#[test]
fn old_command_line_names_work_but_are_hidden_from_help_completions_and_man_pages() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let out = directory.path().join("man1");
    assert_eq!(run(&["man", "--out", &out.to_string_lossy()]).0, Some(0));
    let script = run(&["completions", "fish"]).1;
    for (old, new) in [("plans", "plan list"), ("agent keygen", "key new"), ("cluster sign", "root sign")] {
        for (command, is_visible) in [(old, false), (new, true)] {
            let words = Vec::from_iter(command.split(' ').chain(["--help"]));
            assert_eq!(run(&words).0, Some(0), "{command}");
            assert_eq!(out.join(format!("quorate-{}.1", command.replace(' ', "-"))).exists(), is_visible);
        }
    }
    let page = std::fs::read_to_string(out.join("quorate-status.1")).expect("the page was written");
    assert!(page.contains("QUORATE_REPLICAS"), "{page}");
    assert!(script.contains("enroll") && !script.contains("keygen"));
    let help = run(&["--help"]).1;
    assert!(help.contains("Everyday commands:\n  status") && !help.contains("\n  plans"), "{help}");
}

#[test]
fn config_check_warns_and_strict_makes_warnings_errors() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
    let replica = run(&["config", "example", "--replica"]).1;
    let replica = replica.replace("# otlp_traces = \"http:", "otlp_traces = \"ftp:");
    let replica = replica
        .replace("database_url_file = \"database.url\"", "database_url = \"postgres:///a?colour=red\"");
    for (name, text, warnings) in [
        ("empty.toml", "", 1..=1),
        ("policy.toml", &run(&["config", "example"]).1, 0..=0),
        ("replica.toml", &replica, 3..=9),
    ] {
        std::fs::write(path(name), text).expect("the directory is writable");
        let (code, out, error) = run(&["config", "check", &path(name)]);
        assert!(code == Some(0) && warnings.contains(&out.matches("warning: ").count()), "{out}{error}");
        let strict = run(&["config", "check", "--strict", &path(name)]).0;
        assert_eq!(strict, Some(if warnings.contains(&0) { 0 } else { 78 }), "{name}");
    }
    std::fs::write(path("hosted.toml"), replica.replace("colour=red", "keepalives=1"))
        .expect("the directory is writable");
    std::fs::write(path("typo.toml"), replica.replace("colour=red", "sslrootcert=/no/such/file"))
        .expect("the directory is writable");
    std::fs::write(path("agent.toml"), run(&["config", "example", "--agent"]).1)
        .expect("the directory is writable");
    for (name, expected) in [
        ("hosted.toml", "note: the database setting keepalives"),
        ("typo.toml", "warning: the database setting sslrootcert"),
        ("agent.toml", "agent"),
    ] {
        let (code, out, error) = run(&["check", &path(name)]);
        assert!(code == Some(0) && out.contains(expected), "{out}{error}");
    }
    for (http, conflicts) in [("127.0.0.1:7100", true), ("127.0.0.1:7101", false)] {
        let others =
            replica.lines().filter(|line| !line.starts_with("listen ") && !line.starts_with("http "));
        let others = Vec::from_iter(others).join("\n");
        let text = format!("listen = \"0.0.0.0:7100\"\nhttp = \"{http}\"\n{others}");
        std::fs::write(path("ports.toml"), text).expect("the directory is writable");
        let (code, out, error) = run(&["config", "check", &path("ports.toml")]);
        assert_eq!((code, out.contains("both use port 7100")), (Some(0), conflicts), "{out}{error}");
    }
}

#[test]
fn policy_check_warns_instead_of_failing_if_replicas_set_by_environment_variable_are_down() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    drop(listener);
    let check = ["policy", "check", concat!(env!("CARGO_MANIFEST_DIR"), "/examples/policies/races.toml")];
    let (code, out, _) =
        decode_output(quorate_command(&check).env("QUORATE_REPLICAS", &url).output().expect("it starts"));
    assert!(code == Some(0) && out.contains("no replica in QUORATE_REPLICAS responded"), "{out}");
    assert_eq!(run(&[&check[..], &["--replica", &url]].concat()).0, Some(1));
}
