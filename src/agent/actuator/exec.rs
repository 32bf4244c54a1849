//! The actuator that runs an operator-supplied command.
//!
//! `COMMAND [ARGS] read` writes the target's state to standard output, for example
//! `{"kind":"slots","slots":3}`. `COMMAND [ARGS] apply` and `COMMAND [ARGS] rollback` receive the plan's
//! exact bytes on standard input and set the target to the plan's `desired` or `rollback` state. Exit code 0
//! means success.
//!
//! The actuator makes no decisions based on the output. Invariant: on a timeout the command's whole process
//! group is killed, so it cannot change the target afterwards.

use std::time::Duration;

use tokio::process::Command;

use super::{Actuator, ActuatorError};
use quorate_documents::{
    certified::Certified,
    plan::{DesiredState, Plan},
};
use quorate_engines::run_command;
use quorate_execute::agent::{ApplyGoal, PlanAttempt};
use quorate_types::from_strict_json;

/// The limit for the output of `read`. A state is about 30 bytes, and the rest allows for
/// whitespace.
const MAX_STDOUT_BYTES: u64 = 4 * 1024;

/// An actuator that runs an operator-supplied command.
#[derive(Clone, Debug)]
pub struct ExecActuator {
    program: String,
    arguments: Vec<String>,
    timeout: Duration,
}

impl ExecActuator {
    /// Creates an actuator that runs `program` with these leading arguments. A call that exceeds `timeout` is
    /// killed.
    #[must_use]
    pub const fn new(program: String, arguments: Vec<String>, timeout: Duration) -> Self {
        Self { program, arguments, timeout }
    }

    /// Runs the command with `verb` as its last argument and `input` on standard input. Returns its standard
    /// output, which is captured only if `max_output` gives a limit in bytes.
    async fn run(
        &self,
        verb: &'static str,
        input: &[u8],
        max_output: Option<u64>,
    ) -> Result<Vec<u8>, ActuatorError> {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).arg(verb);
        run_command(command, &format!("{} {verb}", self.program), input, self.timeout, max_output).await
    }
}

impl Actuator for ExecActuator {
    async fn read(&self, _: &Plan) -> Result<DesiredState, ActuatorError> {
        let output = self.run("read", b"", Some(MAX_STDOUT_BYTES)).await?;
        from_strict_json(&output).map_err(|error| ActuatorError::NoState {
            command: format!("{} read", self.program),
            error: error.to_string(),
        })
    }

    async fn set(&self, plan: &Certified<Plan>, aim: ApplyGoal, _: PlanAttempt) -> Result<(), ActuatorError> {
        let verb = match aim {
            ApplyGoal::Desired => "apply",
            ApplyGoal::Rollback | ApplyGoal::Revert => "rollback",
        };
        self.run(verb, plan.envelope().unverified_body(), None).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::{Actuator as _, ActuatorError, ExecActuator};
    use quorate_documents::{
        fixtures::{certified_plan, plan},
        plan::DesiredState,
    };
    use quorate_execute::agent::{ApplyGoal, PlanAttempt};
    use std::{
        path::{Path, PathBuf},
        time::Duration,
    };

    /// Returns an actuator that runs a shell script, with the directory as `$0` and the subcommand as `$1`.
    fn shell_actuator(script: &str, directory: &Path, timeout: Duration) -> ExecActuator {
        let arguments = ["-c", script, &directory.to_string_lossy()].map(str::to_owned).to_vec();
        ExecActuator::new("/bin/sh".to_owned(), arguments, timeout)
    }

    const LONG_TIMEOUT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_command_reads_the_target_and_gets_the_plans_exact_bytes() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let script = r#"case $1 in
            read) echo '{"kind":"slots", "slots":6}' ;;
            *) cat > "$0/$1" ;;
        esac"#;
        let exec = shell_actuator(script, directory.path(), LONG_TIMEOUT);
        assert_eq!(
            exec.read(&plan()).await.expect("the command prints a state"),
            DesiredState::Slots { slots: 6 }
        );
        for (aim, verb) in [
            (ApplyGoal::Desired, "apply"),
            (ApplyGoal::Rollback, "rollback"),
            (ApplyGoal::Revert, "rollback"),
        ] {
            exec.set(&certified_plan(&plan()), aim, PlanAttempt::FIRST).await.expect("it succeeds");
            let path = directory.path().join(verb);
            assert_eq!(std::fs::read(&path).expect("it was called"), plan().to_bytes());
            std::fs::remove_file(&path).expect("it is there");
        }
    }

    #[tokio::test]
    async fn command_failures_and_invalid_output_are_reported() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let failing = shell_actuator("echo no such pool >&2; exit 3", directory.path(), LONG_TIMEOUT);
        match failing.read(&plan()).await {
            Err(ActuatorError::Failed { status, complaint, .. }) => {
                assert_eq!((status.code(), complaint.as_str()), (Some(3), "no such pool"));
            }
            other => panic!("{other:?}"),
        }
        for nonsense in ["six", r#"{"kind":"slots"}"#, r#"{"kind":"slots","slots":6,"of":"x"}"#, ""] {
            let read = shell_actuator(&format!("echo '{nonsense}'"), directory.path(), LONG_TIMEOUT)
                .read(&plan())
                .await;
            assert!(matches!(read, Err(ActuatorError::NoState { .. })), "{nonsense}: {read:?}");
        }
        let missing =
            ExecActuator::new("/does/not/exist".to_owned(), Vec::new(), LONG_TIMEOUT).read(&plan()).await;
        assert!(matches!(missing, Err(ActuatorError::Command { .. })));
    }

    #[tokio::test]
    async fn a_command_that_ignores_stdin_and_floods_stdout_does_not_block() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let deaf =
            shell_actuator("exec <&-; head -c 1000000 /dev/zero; exit 0", directory.path(), LONG_TIMEOUT);
        deaf.set(&certified_plan(&plan()), ApplyGoal::Desired, PlanAttempt::FIRST)
            .await
            .expect("it succeeds");
    }

    #[tokio::test]
    async fn a_command_that_hangs_is_killed_with_its_children() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let script = r#"DIRECTORY=$0 sleep 600 & wait"#;
        let hanging = shell_actuator(script, directory.path(), Duration::from_millis(500));
        let read = hanging.read(&plan()).await;
        assert!(matches!(read, Err(ActuatorError::Timeout { .. })), "{read:?}");
        // The child process may exit slightly later.
        let gone = async {
            while is_used_by_a_process(directory.path()) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(LONG_TIMEOUT, gone).await.expect("all of the command's processes have exited");
    }

    /// Returns whether any running process has the directory in its arguments or environment.
    fn is_used_by_a_process(directory: &Path) -> bool {
        let directory = directory.as_os_str().as_encoded_bytes();
        let names = |file: PathBuf| {
            // The read fails if the process has exited.
            let text = std::fs::read(file).unwrap_or_default();
            text.windows(directory.len()).any(|part| part == directory)
        };
        let processes = std::fs::read_dir("/proc").expect("it is Linux");
        processes
            .flatten()
            .any(|process| ["cmdline", "environ"].map(|of| names(process.path().join(of))).contains(&true))
    }
}
