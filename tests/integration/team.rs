//! Tests the commands that set up, start and restore a team's deployment, without an engine.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
};
use tempfile::TempDir;

use crate::harness::{
    cluster::{acquire_cluster_permit, free_ports, quorate_command, temp_directory},
    http, poll_until_some,
    processes::{Signal, send_signal},
};

/// A team whose engine is unreachable, in a home directory of its own.
struct TestTeam {
    home: TempDir,
    directory: PathBuf,
    base_port: u16,
}

/// A running `quorate up` or `quorate watch`, which is stopped when this value is dropped.
struct Up(Child);

/// A tmpfs, which is unmounted when this value is dropped.
struct SmallDisk(PathBuf);

impl TestTeam {
    fn new() -> Self {
        let home = temp_directory();
        let directory = home.path().join("team");
        Self { home, directory, base_port: free_ports(4) }
    }

    fn init(&self) {
        let port = format!("--base-port={}", self.base_port);
        self.succeed(&["init", "--engine=temporal", "--url=http://127.0.0.1:1", &port]);
        let file = self.directory.join("watch.toml");
        let text = fs::read_to_string(&file).expect("it exists");
        fs::write(file, format!("http = '{}'\n{text}", self.watcher_address())).expect("it is writable");
    }

    fn watcher_address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.base_port + 3).into()
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = quorate_command();
        command.env("HOME", self.home.path()).env("XDG_CACHE_HOME", self.home.path().join("cache"));
        command.env("QUORATE_DIR", &self.directory).current_dir(self.home.path());
        command.env_remove("KUBECONFIG").env_remove("KUBERNETES_SERVICE_HOST").args(words);
        command
    }

    fn run(&self, words: &[&str]) -> Output {
        self.command(words).output().expect("it runs")
    }

    fn succeed(&self, words: &[&str]) -> String {
        let output = self.run(words);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("it is text")
    }

    fn retry(&self, words: &[&str]) {
        let succeeded = poll_until_some(|| self.run(words).status.success().then_some(()));
        assert!(succeeded.is_some(), "{:?}", self.run(words));
    }

    fn up(&self) -> Up {
        Up(self.command(&["up"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs"))
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            send_signal(self.0.id(), Signal::TERM);
        }
        drop(self.0.wait());
    }
}

impl SmallDisk {
    /// Returns `None` if this process is not allowed to mount one.
    fn mount(path: PathBuf) -> Option<Self> {
        fs::create_dir(&path).expect("its parent is writable");
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=1m", "tmpfs"]).arg(&path).output();
        if mounted.is_ok_and(|output| output.status.success()) {
            return Some(Self(path));
        }
        eprintln!("skipped: no disk can be mounted here");
        None
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
    }
}

#[test]
fn up_runs_the_watcher_on_a_full_disk_and_the_rest_once_there_is_space() {
    let _permit = acquire_cluster_permit();
    let team = TestTeam::new();
    let Some(disk) = SmallDisk::mount(team.directory.clone()) else { return };
    team.init();
    fs::write(disk.0.join("ballast"), vec![1; 2 << 20]).expect_err("the disk is smaller");

    let mut up = team.up();
    poll_until_some(|| {
        assert_eq!(up.0.try_wait().expect("it is a child"), None);
        http::get(team.watcher_address(), "/livez")
    })
    .expect("the watcher starts");

    let grown = Command::new("mount").args(["-o", "remount,size=512m"]).arg(&disk.0).status();
    assert!(grown.is_ok_and(|status| status.success()));
    team.retry(&["stop", "--all"]);
    team.retry(&["backup", "backup.tar"]);
    poll_until_some(|| team.directory.join("watch/address.url").exists().then_some(()))
        .expect("the watcher stores its address");
}

#[test]
fn a_watcher_without_its_lock_exits_once_another_process_has_it() {
    let team = TestTeam::new();
    team.init();
    let Some(disk) = SmallDisk::mount(team.home.path().join("disk")) else { return };
    // An empty lock file needs no block, so the disk must be out of inodes.
    let limit_inodes = |count: u32| {
        let status = Command::new("mount").arg(format!("-oremount,nr_inodes={count}")).arg(&disk.0).status();
        assert!(status.is_ok_and(|status| status.success()));
    };
    limit_inodes(1);
    let mut command = team.command(&["watch", "--config=team/watch.toml", "--state-dir=disk"]);
    let mut watcher = Up(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs"));
    poll_until_some(|| http::get(team.watcher_address(), "/livez")).expect("the watcher starts");

    send_signal(watcher.0.id(), Signal::STOP);
    limit_inodes(100);
    let lock = fs::File::create(disk.0.join(quorate_disk::LOCK_FILE)).expect("there are inodes");
    let _lock = quorate_disk::FileLock::try_acquire(&lock).expect("it can be locked").expect("it is free");
    send_signal(watcher.0.id(), Signal::CONT);
    let status = poll_until_some(|| watcher.0.try_wait().expect("it is a child")).expect("it exits");
    assert_eq!(status.code(), Some(1));
}

#[test]
fn a_restore_keeps_the_users_text_and_repins_only_after_a_move() {
    let _permit = acquire_cluster_permit();
    let team = TestTeam::new();
    team.init();
    let names = ["replica.toml", "profile.toml", "agent.toml"];
    let read = |directory: &str, name: &str| {
        fs::read_to_string(team.home.path().join(directory).join(name)).expect("it exists")
    };
    for name in names {
        fs::write(team.directory.join(name), read("team", name) + "# my note\n").expect("it is writable");
    }
    let up = team.up();
    team.retry(&["stop", "--all"]);
    team.retry(&["backup", "backup.tar"]);
    drop(up);

    // A second restore of one archive continues the chain of the first.
    for directory in ["first", "second"] {
        team.succeed(&["restore", "backup.tar", "--dir", directory]);
        for name in names {
            assert_eq!(read(directory, name), read("team", name));
        }
    }
    team.succeed(&["restore", "backup.tar", "--dir=moved", "--host=localhost"]);
    for name in names {
        assert_ne!(read("moved", name), read("team", name));
        assert!(read("moved", name).ends_with("# my note\n"), "{name}");
    }
    for epoch in 1..=4 {
        read("moved", &format!("root-{epoch}.json"));
    }
}

#[test]
fn commands_work_after_restores_of_two_backups_in_any_order() {
    let _permit = acquire_cluster_permit();
    let team = TestTeam::new();
    team.init();
    let up = team.up();
    team.retry(&["stop", "--all"]);
    team.retry(&["backup", "monday.tar"]);
    team.retry(&["stop", "--all", "--reason=later"]);
    team.retry(&["backup", "tuesday.tar"]);
    drop(up);
    fs::copy(team.home.path().join("tuesday.tar"), team.home.path().join("copy.tar")).expect("it exists");

    // The first restore is never started, so no client has seen its epoch.
    team.succeed(&["restore", "tuesday.tar", "--dir=unused"]);
    for (archive, epoch) in [("monday.tar", 2), ("tuesday.tar", 3), ("copy.tar", 4), ("monday.tar", 5)] {
        fs::remove_dir_all(&team.directory).expect("it exists");
        let restored = team.succeed(&["restore", archive]);
        assert!(restored.contains(&format!("epoch {epoch},")), "{restored}");
        let _up = team.up();
        poll_until_some(|| team.directory.join("console.url").exists().then_some(())).expect("it starts");
        team.succeed(&["resume", "--all", "--recovery-only"]);
        team.succeed(&["stop", "--all"]);
    }
}

#[test]
fn doctor_fails_for_a_watcher_that_cannot_start_and_warns_of_an_unset_variable() {
    let team = TestTeam::new();
    team.init();
    let engine = "[[engine]]\ntype = 'airflow'\nurl = 'http://127.0.0.1:1'\n";
    let (failure, warning) = ("the watcher cannot start", "only partly checked");
    for (text, outcome, cause) in [
        (format!("typo = 1\n{engine}"), failure, "typo"),
        (String::new(), failure, "no [[engine]]"),
        (format!("tokens = 'absent'\n{engine}"), failure, "absent"),
        (format!("tls_certificate = 'absent'\ntls_key = 'absent'\n{engine}"), failure, "absent"),
        (format!("heartbeat_url_env = 'UNSET_URL'\n{engine}"), warning, "UNSET_URL"),
        (format!("{engine}user = 'viewer'\npassword_env = 'UNSET_PASSWORD'\n"), warning, "UNSET_PASSWORD"),
    ] {
        fs::write(team.directory.join("watch.toml"), text).expect("it is writable");
        let printed = String::from_utf8(team.run(&["doctor"]).stdout).expect("it is text");
        assert!(printed.contains(outcome) && printed.contains(cause), "{printed}");
    }
}

#[test]
fn init_warns_if_the_watcher_of_its_file_has_never_run() {
    let team = TestTeam::new();
    fs::create_dir(team.home.path().join("state")).expect("its parent is writable");
    let text = "state_dir = 'state'\n[[engine]]\ntype = 'temporal'\nurl = 'http://127.0.0.1:1'\n";
    fs::write(team.home.path().join("watch.toml"), text).expect("it is writable");
    let port = format!("--base-port={}", team.base_port);
    let printed = team.succeed(&["init", "--engine=temporal", "--config=watch.toml", &port]);
    assert!(printed.contains("found no state of a watcher"), "{printed}");
}

#[test]
fn the_starter_signs_only_once_the_watcher_can_page() {
    let _permit = acquire_cluster_permit();
    let team = TestTeam::new();
    team.init();
    let write = |name: &str, text: &str| fs::write(team.directory.join(name), text).expect("it is writable");
    let watcher = fs::read_to_string(team.directory.join("watch.toml")).expect("it exists");
    write("watch.toml", &format!("tokens = 'tokens.json'\n{watcher}"));
    team.succeed(&[
        "token",
        "create",
        "--tokens=team/tokens.json",
        "--name=a",
        "--scope=read",
        "--out=token",
    ]);
    let start = || {
        let up = team.up();
        team.retry(&["stop", "--all"]);
        // This names the engine for the starter, and is too incomplete to start an agent.
        write("agent.toml", "[[engine]]\nairflow = { url = 'http://127.0.0.1:1' }\n");
        up
    };
    let up = start();
    let in_force = team.succeed(&["policy", "list"]);

    let starter = ["policy", "starter", "--apply", "--token-file=token"];
    let await_refusal = |words: &[&str], phrase: &str| {
        let has_phrase = |output: &Output| String::from_utf8_lossy(&output.stderr).contains(phrase);
        let output = poll_until_some(|| Some(team.run(words)).filter(has_phrase));
        assert!(output.is_some_and(|output| !output.status.success()), "{:?}", team.run(words));
    };

    write("policy.toml", "[[policy]]\nname = 'scheduler-silent'\n");
    await_refusal(&starter[..3], "--token-file");
    // Only a watcher that accepted the token can have listed its engines.
    await_refusal(&starter, "has no engine named airflow");

    fs::remove_file(team.directory.join("watch.toml")).expect("it exists");
    assert_eq!(team.run(&starter[..3]).status.code(), Some(3));
    drop(up);
    let watcher = fs::read_to_string(team.directory.join("watch.toml")).expect("the starter wrote it");
    write("watch.toml", &format!("http = '{}'\n{watcher}", team.watcher_address()));
    fs::remove_file(team.directory.join("agent.toml")).expect("it exists");
    let _up = start();
    await_refusal(&starter[..3], "has not read airflow yet");
    assert_eq!(team.succeed(&["policy", "list"]), in_force);
}

#[test]
fn a_temporal_team_without_kubernetes_gets_only_a_watcher() {
    let home = temp_directory();
    let team = home.path().join("team");
    let output = quorate_command()
        .env("HOME", home.path())
        .env_remove("KUBECONFIG")
        .env_remove("KUBERNETES_SERVICE_HOST")
        .args(["init", "--engine=temporal", "--url=http://127.0.0.1:1", "--dir"])
        .arg(&team)
        .output()
        .expect("it runs");
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("there is only a watcher"), "{output:?}");
    assert!(team.join("watch.toml").exists());
}

#[test]
fn up_and_check_name_a_missing_file_of_a_destination() {
    let team = TestTeam::new();
    team.init();
    let file = team.directory.join("replica.toml");
    let text = fs::read_to_string(&file).expect("it exists");
    fs::write(&file, text + "[[destination]]\ntype = 'slack'\nurl_file = 'slack.url'\n")
        .expect("it is writable");
    for words in [&["check", "--strict", "team/replica.toml"][..], &["up"]] {
        let output = team.run(words);
        assert_eq!(output.status.code(), Some(78), "{output:?}");
        let printed = [output.stdout, output.stderr].concat();
        assert!(String::from_utf8_lossy(&printed).contains("slack.url: cannot be read"), "{words:?}");
    }
}

#[test]
fn a_draft_names_the_operator_that_a_repeated_flag_replaces() {
    let directory = temp_directory();
    let run = |words: &[&str]| {
        let output = quorate_command().current_dir(directory.path()).args(words).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("it is text")
    };
    run(&["key", "new", "shared.key"]);
    let draft = ["cluster", "draft", "draft.toml", "--party=acme", "--operator=ada=shared.key"];
    for _ in 0..2 {
        assert!(!run(&draft).contains("warning"));
    }
    let replaced = run(&[&draft[..], &["--operator=bot=shared.key"]].concat());
    assert!(replaced.contains("no longer has operator ada of acme"), "{replaced}");
}
