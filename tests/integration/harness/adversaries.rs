//! The adversaries' program, `quorate-byzantine`, built by the test that needs it with the cargo that built the test, so
//! that `cargo test` alone is enough on a clean clone.
//!
//! Invariant: it is built from the same sources as the replicas.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

/// Builds it; where it lies.
pub(crate) fn program() -> PathBuf {
    let replica = Path::new(env!("CARGO_BIN_EXE_quorate"));
    let profile = replica.parent().expect("a binary lies in a folder");
    let target = profile.parent().expect("a profile's folder lies in the target folder");
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        // Selecting the root package too gives the dependencies the features of a plain `cargo build`, so both share their artifacts.
        .args(["build", "--quiet", "--locked", "-p", "quorate", "-p", "quorate-byzantine"])
        .args(["--bin", "quorate-byzantine", "--target-dir"])
        .arg(target)
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    // What cargo tells this test of its package, build scripts take for a change: half of the tree would be built anew.
    let is_of_this_package = |name: &str| {
        name == "OUT_DIR" || name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    };
    for (name, _) in env::vars().filter(|(name, _)| is_of_this_package(name)) {
        cargo.env_remove(name);
    }
    let built = cargo.output().expect("cargo starts");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    profile.join("quorate-byzantine")
}
