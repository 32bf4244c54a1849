//! The resource usage of a process, read from `/proc`.
//!
//! Invariant: the cumulative values never decrease while the process is alive.

use std::{fs, io, time::Duration};

/// The unit of CPU time in `/proc`. It is 10 ms on every architecture that this program is built for.
const CPU_TIME_UNIT: Duration = Duration::from_millis(10);

/// The resource usage of a process since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessUsage {
    /// The CPU time, in user and kernel mode together.
    pub processor: Duration,
    pub resident_bytes: u64,
    pub peak_bytes: u64,
}

/// A failure to read the resource usage of a process.
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    /// The process has exited, or this system has no `/proc`.
    #[error("{path}: {error}")]
    Unreadable {
        /// The path of the file in `/proc`.
        path: String,
        #[source]
        error: io::Error,
    },
    #[error("{path}: cannot find {field}")]
    Form {
        /// The path of the file in `/proc`.
        path: String,
        field: &'static str,
    },
}

impl ProcessUsage {
    /// Reads the resource usage of the process with this ID.
    ///
    /// # Errors
    /// Returns [`UsageError`] if the process has exited.
    pub fn read_for_process(process: u32) -> Result<Self, UsageError> {
        let stat_path = format!("/proc/{process}/stat");
        let status_path = format!("/proc/{process}/status");
        let stat = read_proc_file(&stat_path)?;
        let status = read_proc_file(&status_path)?;
        Self::parse(&stat, &status).map_err(|missing| match missing {
            MissingField::Stat(field) => UsageError::Form { path: stat_path, field },
            MissingField::Status(field) => UsageError::Form { path: status_path, field },
        })
    }

    /// Parses the contents of a process's `stat` and `status` files, as described in proc(5).
    fn parse(stat: &str, status: &str) -> Result<Self, MissingField> {
        const FIRST_FIELD_AFTER_NAME: usize = 3;
        const USER_TIME_FIELD: usize = 14;
        const SYSTEM_TIME_FIELD: usize = 15;
        // The process name, in parentheses, may contain any character, so fields are counted from its end.
        let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
        let field = |number: usize| {
            fields.split_whitespace().nth(number - FIRST_FIELD_AFTER_NAME)?.parse::<u32>().ok()
        };
        let user = field(USER_TIME_FIELD).ok_or(MissingField::Stat("the user CPU time"))?;
        let kernel = field(SYSTEM_TIME_FIELD).ok_or(MissingField::Stat("the system CPU time"))?;
        let kibibytes = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            line.trim().strip_suffix(" kB")?.parse::<u64>().ok()
        };
        Ok(Self {
            processor: CPU_TIME_UNIT * user + CPU_TIME_UNIT * kernel,
            resident_bytes: 1024 * kibibytes("VmRSS:").ok_or(MissingField::Status("VmRSS"))?,
            peak_bytes: 1024 * kibibytes("VmHWM:").ok_or(MissingField::Status("VmHWM"))?,
        })
    }
}

/// A field that is absent from one of the two files in `/proc`.
#[derive(Debug, PartialEq, Eq)]
enum MissingField {
    Stat(&'static str),
    Status(&'static str),
}

fn read_proc_file(path: &str) -> Result<String, UsageError> {
    fs::read_to_string(path).map_err(|error| UsageError::Unreadable { path: path.to_owned(), error })
}

#[cfg(test)]
mod tests {
    use super::ProcessUsage;
    use std::time::Duration;

    #[test]
    fn proc_stat_is_parsed_correctly_if_the_process_name_has_parentheses_and_spaces() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 100 0 0 0 150 50 0 0 20 0 3 0 100 1 1";
        let status = "Name:\ta\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\n";
        let expected =
            ProcessUsage { processor: Duration::from_secs(2), resident_bytes: 1 << 20, peak_bytes: 1 << 21 };
        assert_eq!(ProcessUsage::parse(stat, status), Ok(expected));
        assert!(ProcessUsage::parse("7 (a) S 1", status).is_err());
        assert!(ProcessUsage::parse(stat, "Name:\ta\n").is_err());
    }

    #[test]
    fn this_process_has_used_memory() {
        let usage = ProcessUsage::read_for_process(std::process::id()).expect("it runs");
        assert!(usage.resident_bytes > 0 && usage.peak_bytes >= usage.resident_bytes);
    }
}
