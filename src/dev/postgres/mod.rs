//! A private Postgres server for `quorate dev`, `quorate up` and tests. It runs the installed binaries on a dedicated
//! directory and listens only on a Unix socket.
//!
//! Invariant: the server stops whenever the process that started it exits, even after a crash. A helper process
//! holds one end of a pipe. When this process closes the other end, by calling [`PrivatePostgres::stop`], by
//! dropping the server or by dying, the helper shuts the server down.
//!
//! The socket directory belongs to the server's user. Only that user and root can access it, and they connect
//! without a password.

mod directory;
mod error;
mod processes;
mod programs;
mod server;
mod user;

pub use error::{EnsureDatabaseError, PostgresError};
pub use programs::{program_path, program_paths};
pub use server::PrivatePostgres;
