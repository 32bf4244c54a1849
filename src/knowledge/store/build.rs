//! Rebuilds this crate when a migration is added. `sqlx::migrate!` embeds the directory, but cargo does not
//! track it.

fn main() {
    println!("cargo:rerun-if-changed=../../../migrations");
}
