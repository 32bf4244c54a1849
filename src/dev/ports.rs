//! Checks that the ports of a development cluster are free, and identifies the processes that use those that
//! are not.
//!
//! The ports are not reserved, so another process may still bind one first. Invariant: all ports are checked
//! before any process is started.

use std::{
    fmt, fs, io,
    net::{IpAddr, SocketAddr, TcpListener},
    path::Path,
};

/// The distance between the values of `--base-port` that are tried when searching for a free port range to
/// suggest.
const BASE_PORT_SEARCH_STEP: u16 = 100;

/// A socket address that cannot be bound, with the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnavailablePort {
    /// The address that cannot be bound.
    pub address: SocketAddr,
    pub flag: &'static str,
    /// The reason why the address cannot be bound, worded to complete the sentence "the address is ...". It
    /// names the process that uses the port, if that process is visible.
    pub why: String,
}

/// The error for addresses that cannot be bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortsInUseError {
    /// The addresses that cannot be bound. Never empty.
    pub taken: Vec<UnavailablePort>,
    /// Suggested flags with which all ports would be free.
    pub instead: Option<String>,
}

impl fmt::Display for PortsInUseError {
    /// Formats the error. Adjacent ports with the same reason, usually the two ports of a replica, are listed
    /// together.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let together = |one: &UnavailablePort, next: &UnavailablePort| one.why == next.why;
        for (index, group) in self.taken.chunk_by(together).enumerate() {
            let ports: Vec<_> = group.iter().map(|taken| taken.address.to_string()).collect();
            let separator = if index == 0 { "" } else { ", " };
            let verb = if ports.len() == 1 { "is" } else { "are" };
            write!(f, "{separator}{} {verb} {}", ports.join(" and "), group[0].why)?;
        }
        let mut flags: Vec<_> = self.taken.iter().map(|taken| taken.flag).collect();
        flags.dedup();
        write!(f, "; stop the process that uses it, or choose another {}", flags.join(" and "))?;
        match &self.instead {
            Some(instead) => write!(f, "; currently free: {instead}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for PortsInUseError {}

/// Checks that every address is free: the replicas' ports from `base_port` upwards, and the relay's port.
/// Each address comes with the flag that sets its port. The error suggests free ports.
pub(crate) fn check_ports_free(
    addresses: impl Iterator<Item = (SocketAddr, &'static str)>,
    base_port: u16,
    otlp_port: u16,
) -> Result<(), PortsInUseError> {
    let mut replica_port_count = 0u16;
    let mut taken = Vec::new();
    for (address, flag) in addresses {
        if flag == "--base-port" {
            replica_port_count = replica_port_count.saturating_add(1);
        }
        if let Err(error) = TcpListener::bind(address) {
            taken.push(UnavailablePort { address, flag, why: describe_bind_error(address, &error) });
        }
    }
    if taken.is_empty() {
        return Ok(());
    }
    let instead = suggest_free_ports(&taken, base_port, replica_port_count, otlp_port);
    Err(PortsInUseError { taken, instead })
}

/// Returns flags that replace the ports in `taken` with free ones. The replicas need `count` consecutive
/// ports. Returns `None` if there is nothing to suggest, or if the replicas' new range would include
/// `otlp_port`.
fn suggest_free_ports(
    taken: &[UnavailablePort],
    base_port: u16,
    count: u16,
    otlp_port: u16,
) -> Option<String> {
    let host = taken[0].address.ip();
    let is_taken = |flag: &str| taken.iter().any(|port| port.flag == flag);
    let mut flags = Vec::new();

    let mut first_replica_port = base_port;
    if is_taken("--base-port") {
        first_replica_port = next_free_base_port(host, base_port, count)?;
        flags.push(format!("--base-port {first_replica_port}"));
    }
    let replica_ports = first_replica_port..first_replica_port.saturating_add(count);

    if is_taken("--otlp-port") {
        let mut later_ports = (otlp_port..=u16::MAX).skip(1).filter(|port| !replica_ports.contains(port));
        if let Some(port) = later_ports.find(|port| is_port_free(host, *port)) {
            flags.push(format!("--otlp-port {port}"));
        }
    } else if replica_ports.contains(&otlp_port) {
        // The relay keeps its port, with which the suggested range would collide.
        return None;
    }
    if flags.is_empty() { None } else { Some(flags.join(" ")) }
}

fn is_port_free(host: IpAddr, port: u16) -> bool {
    TcpListener::bind((host, port)).is_ok()
}

/// Returns the next base port, in steps of 100, at which `count` consecutive ports are free.
fn next_free_base_port(host: IpAddr, base_port: u16, count: u16) -> Option<u16> {
    let mut base = base_port;
    loop {
        base = base.checked_add(BASE_PORT_SEARCH_STEP)?;
        let last = base.checked_add(count)?;
        if (base..last).all(|port| is_port_free(host, port)) {
            return Some(base);
        }
    }
}

fn describe_bind_error(address: SocketAddr, error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::AddrInUse {
        return format!("not usable ({error})");
    }
    match listening_process(Path::new("/proc"), address.port()) {
        Some((pid, name)) => format!("taken by {name} (process {pid})"),
        None => "taken".to_owned(),
    }
}

/// Returns the ID and name of the process that listens on a port. Returns `None` if it is not visible, as
/// with other users' processes.
fn listening_process(proc: &Path, port: u16) -> Option<(u32, String)> {
    // The kernel's tables map the port to a socket inode, to which one of the process's descriptors links.
    let inode = ["net/tcp", "net/tcp6"].iter().find_map(|table| {
        let text = fs::read_to_string(proc.join(table)).ok()?;
        text.lines().find_map(|line| listening_inode(line, port)).map(str::to_owned)
    })?;
    let socket_link = format!("socket:[{inode}]");
    let has_socket_open = |pid: &u32| {
        let descriptors = fs::read_dir(proc.join(pid.to_string()).join("fd"));
        let Ok(descriptors) = descriptors else { return false };
        let mut links = descriptors.flatten().map(|entry| fs::read_link(entry.path()));
        links.any(|target| target.is_ok_and(|target| target.as_os_str() == socket_link.as_str()))
    };
    let entries = fs::read_dir(proc).ok()?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let pid = pids.find(has_socket_open)?;
    let name = fs::read_to_string(proc.join(pid.to_string()).join("comm")).ok()?;
    Some((pid, name.trim_end().to_owned()))
}

/// Returns the inode from a line of `/proc/net/tcp` if its socket listens on this port.
fn listening_inode(line: &str, port: u16) -> Option<&str> {
    /// `TCP_LISTEN` in the kernel's table.
    const TCP_LISTEN: &str = "0A";
    const LOCAL_ADDRESS_FIELD: usize = 1;
    const STATE_FIELD: usize = 3;
    const INODE_FIELD: usize = 9;
    let field = |index| line.split_whitespace().nth(index);
    let (_hex_address, hex_port) = field(LOCAL_ADDRESS_FIELD)?.rsplit_once(':')?;
    let listens = field(STATE_FIELD)? == TCP_LISTEN && u16::from_str_radix(hex_port, 16) == Ok(port);
    if listens { field(INODE_FIELD) } else { None }
}

#[cfg(test)]
mod tests {
    use super::check_ports_free;
    use std::net::{Ipv4Addr, SocketAddr, TcpListener};

    #[test]
    fn each_port_in_use_is_reported_with_its_process_and_a_free_alternative() {
        // The test needs two adjacent ports. The system chooses only the first, so it may take a few
        // attempts.
        let (_one, _two, base) = (0..50)
            .find_map(|_| {
                let one = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok()?;
                let base = one.local_addr().ok()?.port();
                let two = TcpListener::bind((Ipv4Addr::LOCALHOST, base.checked_add(1)?)).ok()?;
                (base < 60_000).then_some((one, two, base))
            })
            .expect("two free ports in a row");
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        // Only port 0 is certain to be free while other tests run.
        let free = (address(0), "--otlp-port");
        let addresses = [(address(base), "--base-port"), (address(base + 1), "--base-port"), free];
        let taken = check_ports_free(addresses.into_iter(), base, base + 2).expect_err("two are taken");
        let reported = taken.to_string();
        let me = std::process::id();
        let line = format!("127.0.0.1:{base} and 127.0.0.1:{} are taken by ", base + 1);
        assert!(reported.starts_with(&line) && reported.contains(&format!("(process {me})")), "{reported}");
        assert!(
            reported.contains("stop the process that uses it, or choose another --base-port"),
            "{reported}"
        );
        assert!(reported.contains("currently free: --base-port "), "{reported}");
        assert_eq!(check_ports_free([free].into_iter(), base, base + 2), Ok(()));
    }
}
