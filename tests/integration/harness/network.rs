//! Machines with their own network namespaces and addresses, joined by a bridge.
//!
//! The test process is on machine 0. Where namespaces cannot be created, all machines share the loopback address.

use std::{
    env,
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
};

use super::cluster::{acquire_cluster_permit, free_ports};

const INSIDE_ENV: &str = "QUORATE_TEST_IN_NAMESPACE";

/// The ports that the documentation uses: for replicas, for clients with keys, for HTTP, and for a relay.
const PORTS: [u16; 4] = [7100, 7200, 8100, 4318];

pub(crate) enum Network {
    /// A process that holds the namespace of each machine after the first. It exits when its input is closed.
    Namespaces(Vec<Child>),
    /// The first of the machines' ports.
    Loopback(u16),
}

fn shell(script: &str) -> [String; 3] {
    ["sh".to_owned(), "-ec".to_owned(), format!("PATH=$PATH:/usr/sbin:/sbin; {script}")]
}

#[track_caller]
fn run(command: &mut Command) {
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

impl Network {
    /// Runs `body` with a network of `machines` machines. It may start the current test again to do so.
    pub(crate) fn with(machines: u16, body: impl FnOnce(Self)) {
        if env::var_os(INSIDE_ENV).is_some() {
            return body(Self::create_namespaces(machines));
        }
        let _permit = acquire_cluster_permit();
        let probe = shell("ip link add bridge0 type bridge; ip link add port0 type veth; unshare -n true");
        if Command::new("unshare").arg("-rn").args(probe).output().is_ok_and(|it| it.status.success()) {
            let (program, test) = (env::current_exe().expect("it exists"), std::thread::current());
            let test = test.name().expect("a test's thread has its name");
            run(Command::new("unshare")
                .arg("-rn")
                .arg(program)
                .args(["--exact", test, "--include-ignored"])
                .env(INSIDE_ENV, "1"));
        } else {
            body(Self::Loopback(free_ports(4 * machines)));
        }
    }

    fn create_namespaces(machines: u16) -> Self {
        let up = |device: &str, machine: u16| {
            format!(
                "ip link set lo up; ip address add 10.0.0.{}/24 dev {device}; ip link set {device} up",
                machine + 1
            )
        };
        run(Command::new("env")
            .args(shell(&format!("ip link add bridge0 type bridge; {}", up("bridge0", 0)))));
        let create = |machine| {
            let mut holder = Command::new("unshare");
            holder.arg("-n").args(shell("echo; exec cat")).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut holder = holder.spawn().expect("the program runs");
            let mut ready = BufReader::new(holder.stdout.as_mut().expect("it is piped"));
            ready.read_line(&mut String::new()).expect("the namespace is created");
            let pid = holder.id().to_string();
            run(Command::new("env").args(shell(&format!(
                "ip link add port{machine} type veth peer name eth0 netns {pid}; ip link set port{machine} master bridge0 up"
            ))));
            run(Command::new("nsenter").args(["-n", "-t", &pid]).args(shell(&up("eth0", machine))));
            holder
        };
        Self::Namespaces((1..machines).map(create).collect())
    }

    /// Returns the address that stands for one of the documented ports on a machine.
    pub(crate) fn address(&self, machine: usize, port: u16) -> String {
        let slot = PORTS.iter().position(|it| *it == port).expect("a documented port");
        match self {
            Self::Namespaces(_) if slot < 2 => format!("10.0.0.{}:{port}", machine + 1),
            Self::Namespaces(_) => format!("127.0.0.1:{port}"),
            Self::Loopback(first) => format!("127.0.0.1:{}", usize::from(*first) + 4 * machine + slot),
        }
    }

    /// Returns a command that runs quorate on a machine.
    pub(crate) fn quorate(&self, machine: usize) -> Command {
        let mut command = Command::new("env");
        if let (Self::Namespaces(holders), Some(index)) = (self, machine.checked_sub(1)) {
            command.args(["nsenter", "-n", "-t", &holders[index].id().to_string()]);
        }
        command.arg(env!("CARGO_BIN_EXE_quorate")).stdin(Stdio::null());
        command
    }
}
