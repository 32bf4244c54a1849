//! The `quorate` binary. It only calls the entry point of the CLI crate.

fn main() -> std::process::ExitCode {
    quorate_cli::main().into()
}
