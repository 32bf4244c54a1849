//! Parties that follow docs/deploy.md, each with its own machine and directory.
//!
//! Invariant: only the files in `SHARED` pass between directories.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
};

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{
    cluster::temp_directory,
    manual_cluster::{quick_policies, whole_guide_commands},
    network::Network,
    poll_until_some,
};
use quorate_runtime::lifecycle::EXIT_WITH_PARENT_ENV;

const SHARED: [&str; 4] = ["draft.toml", "root.json", "next.toml", "root-2.json"];

/// The party whose owner and operator keys are in `ssh-agent`.
pub(super) const WITH_SSH_AGENT: usize = 2;

/// The party whose operator signs with a command that accepts at most 4,096 bytes, like a cloud KMS.
pub(super) const WITH_COMMAND: usize = 3;

pub(super) struct Parties {
    pub(super) network: Network,
    directory: TempDir,
    /// The number of commands run on each machine.
    pub(super) commands: [usize; 5],
    services: Vec<(usize, Child)>,
}

pub(super) fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

impl Parties {
    /// Follows steps 1 to 4 of the guide.
    pub(super) fn deploy(network: Network) -> Self {
        let mut parties =
            Self { network, directory: temp_directory(), commands: [0; 5], services: Vec::new() };
        (0..5).for_each(|machine| fs::create_dir(parties.home(machine)).expect("the directory is writable"));
        parties.create_external_keys();
        (0..4).for_each(|party| drop(parties.follow(party, "1. Keys", &[])));
        parties.run(1, "key new bot.key");
        parties
            .run(1, "cluster draft draft.toml --party p1 --operator bot=bot.key --may stop --on airflow/*");
        fs::write(parties.home(0).join("policy.toml"), quick_policies()).expect("the directory is writable");
        parties.follow(0, "2. Policies", &[]);
        let fingerprint = parties.fingerprint(1, "root show draft.toml");
        (0..3).for_each(|party| drop(parties.follow(party, "3. Root", &[("FINGERPRINT", &fingerprint)])));
        for heading in ["4. Replicas", "Operators"] {
            (0..4).for_each(|party| drop(parties.follow(party, heading, &[])));
        }
        parties.follow(0, "Relays and agents", &[("exec --command ./pool.sh", "worker-pool --slots 3")]);
        parties
    }

    fn create_external_keys(&mut self) {
        let mut agent = Command::new("ssh-agent");
        agent.args(["-D", "-a"]).arg(self.home(WITH_SSH_AGENT).join("socket")).stdout(Stdio::null());
        self.services.push((WITH_SSH_AGENT, agent.spawn().expect("ssh-agent is installed")));
        self.wait_for("ssh-agent", |it| it.home(WITH_SSH_AGENT).join("socket").exists());
        self.shell(WITH_SSH_AGENT, "for key in ssh-owner ssh-operator; do ssh-keygen -q -t ed25519 -N '' -f $key; ssh-add $key; rm $key; done");
        self.shell(WITH_COMMAND, r#"openssl genpkey -algorithm ed25519 -out kms.pem
            echo "public_key = '$(openssl pkey -in kms.pem -pubout | sed -n 2p)'" > kms.toml
            echo "command = 'head -c 4096 > message && openssl pkeyutl -sign -rawin -inkey kms.pem -in message'" >> kms.toml"#);
    }

    pub(super) fn home(&self, machine: usize) -> PathBuf {
        self.directory.path().join(machine.to_string())
    }

    fn enter(&self, machine: usize, command: &mut Command) {
        let home = self.home(machine);
        command.current_dir(&home).env("HOME", &home).env("SSH_AUTH_SOCK", home.join("socket"));
        command.env_remove("XDG_CONFIG_HOME").env_remove("XDG_CACHE_HOME");
    }

    #[track_caller]
    pub(super) fn shell(&self, machine: usize, script: &str) {
        let mut command = Command::new("sh");
        self.enter(machine, &mut command);
        let output = command.args(["-ec", script]).output().expect("the shell runs");
        assert!(output.status.success(), "{script}: {}", text(&output));
    }

    /// Runs the commands under a heading of the guide on a machine, and returns their output.
    pub(super) fn follow(&mut self, machine: usize, heading: &str, own: &[(&str, &str)]) -> String {
        let commands = whole_guide_commands(heading, own);
        commands.iter().map(|command| self.run(machine, &self.localize(machine, command))).collect()
    }

    /// Replaces the guide's names, keys and addresses with those of a machine.
    pub(super) fn localize(&self, machine: usize, command: &str) -> String {
        let is_external = |word: &str| {
            !command.starts_with("key new")
                && ["owner.key", "operator.key"].iter().any(|it| word.ends_with(it))
        };
        let word = |word: &str| match word.strip_prefix("10.0.0.").and_then(|it| it.split_once(':')) {
            Some((_, rest)) => self.network.address(machine, rest[..4].parse().expect("a port")) + &rest[4..],
            None if is_external(word) && machine == WITH_SSH_AGENT => {
                word.replace("owner.key", "ssh-owner.pub").replace("operator.key", "ssh-operator.pub")
            }
            None if is_external(word) && machine == WITH_COMMAND => word.replace("operator.key", "kms.toml"),
            None => word.to_owned(),
        };
        let words = Vec::from_iter(command.split(' ').map(word)).join(" ");
        let listen = match command.split(' ').next() {
            Some("join") => format!(" --http {}", self.network.address(machine, 8100)),
            Some("relay") => format!(" --listen {}", self.network.address(machine, 4318)),
            _ => String::new(),
        };
        words.replace("acme", &format!("p{machine}")).replace("ada=", &format!("o{machine}=")) + &listen
    }

    /// Runs a command that must succeed, or starts a service.
    #[track_caller]
    pub(super) fn run(&mut self, machine: usize, words: &str) -> String {
        self.commands[machine] += 1;
        if ["run ", "relay ", "agent run "].iter().any(|it| words.starts_with(it)) {
            let log = File::options().create(true).append(true).open(self.home(machine).join("log"));
            let log = log.expect("the directory is writable");
            let mut command = self.command(machine, words);
            command.args(["-o", "jsonl"]).env(EXIT_WITH_PARENT_ENV, "1").stdin(Stdio::piped());
            command.stdout(log.try_clone().expect("a file can be shared")).stderr(log);
            self.services.push((machine, command.spawn().expect("the program starts")));
            return String::new();
        }
        let output = self.attempt(machine, words);
        assert!(output.status.success(), "{words}: {}", text(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn command(&self, machine: usize, words: &str) -> Command {
        let mut command = self.network.quorate(machine);
        self.enter(machine, command.args(words.split(' ')));
        command
    }

    pub(super) fn attempt(&self, machine: usize, words: &str) -> Output {
        let copy = |from: &Path, to: &Path| {
            for name in SHARED.iter().filter(|name| words.contains(**name) && from.join(name).exists()) {
                fs::copy(from.join(name), to.join(name)).expect("the directory is writable");
            }
        };
        copy(self.directory.path(), &self.home(machine));
        let output = self.command(machine, words).output().expect("the program runs");
        copy(&self.home(machine), self.directory.path());
        output
    }

    #[track_caller]
    pub(super) fn assert_fails(&self, machine: usize, words: &str, code: i32, part: &str) {
        let output = self.attempt(machine, words);
        assert!(
            output.status.code() == Some(code) && text(&output).contains(part),
            "{words}: {}",
            text(&output)
        );
    }

    pub(super) fn records(&self, machine: usize, words: &str) -> Vec<Value> {
        let output = self.attempt(machine, &format!("{words} -o jsonl"));
        text(&output).lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    pub(super) fn fingerprint(&mut self, machine: usize, words: &str) -> String {
        let output = self.run(machine, words);
        let line =
            output.lines().rfind(|line| line.contains("ingerprint")).and_then(|line| line.rsplit_once(": "));
        line.expect("the fingerprint is printed").1.replace(' ', "")
    }

    /// Kills every process of a machine.
    pub(super) fn lose(&mut self, machine: usize) {
        for (_, mut child) in self.services.extract_if(.., |(on, _)| *on == machine) {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    #[track_caller]
    pub(super) fn wait_for(&self, what: &str, is_done: impl Fn(&Self) -> bool) {
        if poll_until_some(|| is_done(self).then_some(())).is_none() {
            let logs = (0..5).filter_map(|machine| fs::read_to_string(self.home(machine).join("log")).ok());
            let tails: Vec<_> =
                logs.map(|log| Vec::from_iter(log.lines().rev().take(15)).join("\n")).collect();
            panic!(
                "timed out waiting for {what}:\n{}\n{}",
                text(&self.attempt(0, "doctor")),
                tails.join("\n\n")
            );
        }
    }

    /// Asserts that each secret key is found only in the directory where it was made.
    pub(super) fn assert_secrets_stayed(&self) {
        let script = r#"for key in *.key; do ! grep -rlF "$(cat "$key")" .. | grep -v "^../$(basename "$PWD")/" || exit 1; done"#;
        (0..5).for_each(|machine| self.shell(machine, script));
    }
}

impl Drop for Parties {
    fn drop(&mut self) {
        (0..5).for_each(|machine| self.lose(machine));
    }
}
