//! Tests agent processes that use the `exec` actuator: two agents on one target, an agent killed during a
//! change, and an agent halted by contradictory documents.

use std::{
    fmt::Write as _,
    fs::{self, File, Permissions},
    os::unix::{fs::PermissionsExt as _, process::ExitStatusExt as _},
    path::PathBuf,
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::Duration,
};

use serde_json::Value;
use tempfile::TempDir;

use super::replica::{MockQuorum, MockReplica, MockReplicaBehaviour, recent_plan};
use crate::harness::fixture::{TARGET_NAME, agent_key, root, signed_root, slots_state};
use quorate_documents::{
    plan::{Plan, Preconditions},
    receipt::{Receipt, ReceiptOutcome, Refusal, VerifiedReceipt},
    root::VerifiedRoot,
};
use quorate_runtime::{clock::Stopwatch, lifecycle::EXIT_WITH_PARENT_ENV};
use quorate_types::{CycleNumber, Digest, Millis, PublicKey, SecretKey};

/// The test timeout. It is generous so that a loaded machine does not cause failures.
const TIMEOUT: Millis = Millis::from_secs(300);

/// An actuator script whose target is a file. It changes the file under a lock, only if the state differs
/// from the desired one, and logs each change.
///
/// If a file named `kill-before` or `kill-after` exists, the script kills the calling agent once, before or
/// after the change.
const ACTUATOR_SCRIPT: &str = r#"
dir=$1 verb=$2
kill_agent() { if rm "$dir/$1" 2>/dev/null; then kill -KILL $PPID; exit 1; fi; }
case $verb in
read) cat "$dir/state"; exit ;;
apply) field=desired ;;
rollback) field=rollback ;;
esac
plan=$(cat)
wanted=$(printf '%s' "$plan" | sed -n 's/.*"'$field'":\({[^}]*}\).*/\1/p')
[ -n "$wanted" ] || exit 1
exec 9> "$dir/lock"
flock 9
kill_agent kill-before
if [ "$(cat "$dir/state")" != "$wanted" ]; then
    printf '%s' "$wanted" > "$dir/state.new" && mv "$dir/state.new" "$dir/state"
    printf '%s %s\n' "$verb" "$wanted" >> "$dir/changes"
fi
kill_agent kill-after
exit 0
"#;

/// A temporary directory that holds a file-backed target, initially with 3 slots, and the agents'
/// directories.
pub(crate) struct AgentSandbox {
    directory: TempDir,
    target: String,
    cluster: Digest,
    agent: PublicKey,
}

impl AgentSandbox {
    /// Creates a sandbox for the fixture's cluster.
    fn new() -> Self {
        Self::for_cluster(TARGET_NAME, &signed_root(&root()), &agent_key())
    }

    /// Creates a sandbox for the cluster with the given root.
    pub(crate) fn for_cluster(target: &str, root: &[u8], agent: &SecretKey) -> Self {
        let site = Self {
            directory: tempfile::tempdir().expect("a temporary directory"),
            target: target.to_owned(),
            cluster: VerifiedRoot::verify_first(root).expect("the root is valid").committee().cluster(),
            agent: agent.public(),
        };
        site.write("root.json", root);
        site.write("agent.key", format!("{}\n", Digest::from_bytes(agent.to_seed())).as_bytes());
        site.write("actuator.sh", ACTUATOR_SCRIPT.as_bytes());
        site.write("state", br#"{"kind":"slots","slots":3}"#);
        fs::set_permissions(site.path("agent.key"), Permissions::from_mode(0o600))
            .expect("the test has write access");
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::write(self.path(name), bytes).expect("the directory is writable");
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Returns every change made to the target, oldest first.
    pub(crate) fn applied_changes(&self) -> Vec<String> {
        self.read("changes").lines().map(str::to_owned).collect()
    }

    pub(crate) fn agent_command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.args(["-o", "jsonl", "agent"]).current_dir(self.directory.path());
        command
    }

    /// Starts an agent with the given name. Each name has a separate state directory.
    pub(crate) fn start_agent(&self, name: &str, replicas: &[String]) -> ExecAgentProcess {
        let directory = self.directory.path().display().to_string();
        let exec = [
            "--actuator",
            "exec",
            "--command",
            "/bin/sh",
            "--command-arg",
            "actuator.sh",
            "--command-arg",
            &directory,
        ];
        self.start_with_actuator(name, replicas, &exec)
    }

    pub(crate) fn start_with_actuator(
        &self,
        name: &str,
        replicas: &[String],
        flags: &[&str],
    ) -> ExecAgentProcess {
        let log = |kind: &str| {
            let path = self.path(&format!("{name}.{kind}"));
            File::options().create(true).append(true).open(path).expect("the directory is writable")
        };
        let mut command = self.agent_command();
        command.args(["run", "--root", "root.json", "--key", "agent.key", "--target", &self.target]);
        command.args(["--state-dir", &format!("{name}.state"), "--envelopes", &format!("{name}.envelopes")]);
        command.args(["--stale-after", "9", "--clock-tolerance", "300"]);
        for replica in replicas {
            command.args(["--replica", replica]);
        }
        command.args(flags);
        command.env(EXIT_WITH_PARENT_ENV, "1").stdin(Stdio::piped()).stdout(log("jsonl")).stderr(log("log"));
        ExecAgentProcess { child: command.spawn().expect("the binary starts"), name: name.to_owned() }
    }

    /// Returns the agent's first event of type `event` that matches the predicate.
    pub(crate) fn find_event(
        &self,
        agent: &ExecAgentProcess,
        event: &str,
        is_it: impl Fn(&Value) -> bool,
    ) -> Option<Value> {
        let text = self.read(&format!("{}.jsonl", agent.name));
        // The last line may be half written.
        let mut events = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        events.find(|reported| reported["event"] == event && is_it(reported))
    }

    /// Returns the newest receipt that the agent has written to disk.
    pub(crate) fn newest_receipt(&self, agent: &ExecAgentProcess) -> Option<Receipt> {
        let envelope = fs::read(self.path(&format!("{}.envelopes/receipt.json", agent.name))).ok()?;
        let verified = VerifiedReceipt::verify(&envelope, &self.agent, self.cluster);
        Some(verified.expect("the agent signed the receipt").receipt().clone())
    }

    pub(crate) fn poll_until<T>(&self, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
        let watch = Stopwatch::start();
        while watch.elapsed() < TIMEOUT {
            if let Some(found) = look() {
                return found;
            }
            // Sleep between polls.
            thread::sleep(Duration::from_millis(50));
        }
        let mut logs = String::new();
        for entry in fs::read_dir(self.directory.path()).into_iter().flatten().flatten() {
            let text = fs::read_to_string(entry.path()).unwrap_or_default();
            writeln!(logs, "--- {}\n{text}", entry.path().display())
                .expect("writing to a string cannot fail");
        }
        panic!("timed out waiting for {what}:\n{logs}");
    }
}

/// A running agent process that is killed on drop.
pub(crate) struct ExecAgentProcess {
    child: Child,
    name: String,
}

impl ExecAgentProcess {
    fn wait_for_exit(&mut self, site: &AgentSandbox) -> ExitStatus {
        site.poll_until("the agent to end", || {
            self.child.try_wait().expect("the child process can be awaited")
        })
    }

    /// Stops the agent by closing its standard input, as happens when its parent exits.
    pub(crate) fn stop(mut self, site: &AgentSandbox) {
        drop(self.child.stdin.take());
        assert!(self.wait_for_exit(site).success());
    }
}

impl Drop for ExecAgentProcess {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn urls<const N: usize>(replicas: [&MockReplica; N]) -> [String; N] {
    replicas.map(MockReplica::url)
}

fn start_honest_replicas(quorum: &MockQuorum) -> [MockReplica; 3] {
    std::array::from_fn(|_| MockReplica::start(MockReplicaBehaviour::Honest, quorum))
}

/// Returns a plan with sequence number `seq` that resizes the pool from `from` to `to` slots.
fn resize_plan(seq: u64, from: u32, to: u32) -> Plan {
    Plan {
        seq: CycleNumber::new(seq),
        preconditions: Preconditions { state: slots_state(from) },
        desired: slots_state(to),
        rollback: slots_state(from),
        ..recent_plan()
    }
}

#[test]
fn two_agents_on_one_target_change_it_once_despite_a_byzantine_replica() {
    let (site, quorum) = (AgentSandbox::new(), MockQuorum::start());
    let [a, b, c] = start_honest_replicas(&quorum);
    for (behaviour, seq, from, to) in
        [(MockReplicaBehaviour::EndlessBody, 37, 3, 6), (MockReplicaBehaviour::Redirect, 38, 6, 4)]
    {
        let liar = MockReplica::start(behaviour, &quorum);
        let before = site.applied_changes().len();
        let agents = ["one", "two"].map(|name| site.start_agent(name, &urls([&liar, &a, &b, &c])));
        quorum.publish(&resize_plan(seq, from, to));
        let outcomes = agents.each_ref().map(|agent| {
            let receipt =
                || site.newest_receipt(agent).filter(|receipt| receipt.seq == CycleNumber::new(seq));
            let receipt = site.poll_until("a receipt", receipt);
            assert_eq!(receipt.after, slots_state(to), "both agents report the same final state");
            receipt.outcome
        });
        assert!(outcomes.contains(&ReceiptOutcome::Applied {}), "{outcomes:?}");
        let agree = |outcome: &ReceiptOutcome| {
            matches!(outcome, ReceiptOutcome::Applied {} | ReceiptOutcome::Noop {})
        };
        assert!(outcomes.iter().all(agree), "{outcomes:?}");
        let change = format!("apply {{\"kind\":\"slots\",\"slots\":{to}}}");
        assert_eq!(site.applied_changes()[before..], [change], "the change is applied exactly once");
        for agent in agents {
            agent.stop(&site);
        }
    }
}

#[test]
fn an_agent_killed_before_or_after_a_change_recovers_and_applies_it_once() {
    for (marker, changes) in [("kill-before", 0), ("kill-after", 1)] {
        let (site, quorum) = (AgentSandbox::new(), MockQuorum::start());
        let [a, b, c] = start_honest_replicas(&quorum);
        site.write(marker, b"");
        quorum.publish(&resize_plan(37, 3, 6));
        let mut agent = site.start_agent("agent", &urls([&a, &b, &c]));
        let ended = agent.wait_for_exit(&site);
        assert_eq!(ended.signal(), Some(9), "{marker}: {ended}");
        assert_eq!(site.applied_changes().len(), changes, "{marker}: at the moment of the kill");
        assert!(site.newest_receipt(&agent).is_none(), "{marker}: there is no receipt yet");

        let agent = site.start_agent("agent", &urls([&a, &b, &c]));
        let receipt = site.poll_until("a receipt", || site.newest_receipt(&agent));
        assert_eq!(receipt.outcome, ReceiptOutcome::Applied {}, "{marker}");
        assert_eq!(
            (receipt.before, receipt.after, receipt.counter),
            (slots_state(3), slots_state(6), 1),
            "{marker}"
        );
        assert_eq!(
            site.applied_changes(),
            [r#"apply {"kind":"slots","slots":6}"#],
            "{marker}: the change is applied exactly once"
        );
        agent.stop(&site);
    }
}

#[test]
fn a_contradiction_makes_the_agent_exit_on_every_start_until_it_is_cleared() {
    let (site, quorum) = (AgentSandbox::new(), MockQuorum::start());
    let [a, b, c] = start_honest_replicas(&quorum);
    quorum.publish(&resize_plan(37, 3, 6));
    let mut agent = site.start_agent("agent", &urls([&a, &b, &c]));
    site.poll_until("a receipt", || site.newest_receipt(&agent));
    quorum.publish(&resize_plan(37, 3, 7));
    assert_eq!(agent.wait_for_exit(&site).code(), Some(4));
    let reported =
        site.find_event(&agent, "equivocation", |_| true).expect("the agent reports the equivocation");
    let contradiction =
        reported["contradiction"].as_str().expect("the event identifies the contradiction").to_owned();
    let receipt = site.newest_receipt(&agent).expect("the agent wrote a receipt");
    assert_eq!(receipt.outcome, ReceiptOutcome::Refused { why: Refusal::Contradiction });

    quorum.publish(&resize_plan(38, 6, 8));
    assert_eq!(
        site.start_agent("agent", &urls([&a, &b, &c])).wait_for_exit(&site).code(),
        Some(4),
        "a restart changes nothing"
    );
    assert!(site.read("agent.log").contains("quorate agent clear"), "{}", site.read("agent.log"));
    assert_eq!(site.applied_changes().len(), 1);

    let clear = |contradiction: &str| {
        let mut command = site.agent_command();
        command.args(["clear", "--root", "root.json", "--target", TARGET_NAME, "--state-dir", "agent.state"]);
        command.args(["--contradiction", contradiction]).output().expect("the binary starts").status.code()
    };
    assert_eq!(clear(&"0".repeat(64)), Some(4));
    assert_eq!(clear(&contradiction), Some(0));
    for number in 1..=2 {
        let name = format!("agent.state/contradiction-{contradiction}-{number}.json");
        assert!(site.path(&name).exists(), "the contradictory documents are kept");
    }
    let agent = site.start_agent("agent", &urls([&a, &b, &c]));
    let receipt = || site.newest_receipt(&agent).filter(|receipt| receipt.seq == CycleNumber::new(38));
    assert_eq!(site.poll_until("the next plan's receipt", receipt).outcome, ReceiptOutcome::Applied {});
    assert_eq!(site.applied_changes().len(), 2);
    agent.stop(&site);
}
