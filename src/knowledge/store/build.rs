//! Rebuilds this crate when a migration is added: `sqlx::migrate!` embeds the directory, and cargo does not see that.

fn main() {
    println!("cargo:rerun-if-changed=../../../migrations");
}
