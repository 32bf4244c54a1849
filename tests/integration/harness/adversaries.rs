//! Builds `quorate-byzantine`, the binary for Byzantine replicas. It is built on demand with the same cargo
//! that built the test, so `cargo test` works on a clean clone.
//!
//! Invariant: it is built from the same sources as the replicas.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

/// Builds the `quorate-byzantine` binary, unless `QUORATE_ADVERSARY_IS_BUILT` is set, and returns its path.
pub(crate) fn build_byzantine_binary() -> PathBuf {
    let replica = Path::new(env!("CARGO_BIN_EXE_quorate"));
    let profile = replica.parent().expect("the binary has a parent directory");
    let program = profile.join("quorate-byzantine");
    if env::var_os("QUORATE_ADVERSARY_IS_BUILT").is_some() {
        return program;
    }
    let target = profile.parent().expect("the profile directory is inside the target directory");
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        // Selecting the root package too gives the dependencies the features of a plain `cargo build`, so
        // both share their artifacts.
        .args(["build", "--quiet", "--locked", "-p", "quorate", "-p", "quorate-byzantine"])
        .args(["--bin", "quorate-byzantine", "--target-dir"])
        .arg(target)
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    // Remove the package variables that cargo sets for this test. Build scripts would treat them as a change
    // and rebuild half of the dependency tree.
    let is_of_this_package = |name: &str| {
        name == "OUT_DIR" || name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    };
    for (name, _) in env::vars().filter(|(name, _)| is_of_this_package(name)) {
        cargo.env_remove(name);
    }
    let built = cargo.output().expect("cargo starts");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    program
}
