//! The I/O layer of consensus: the task that owns the core and its journal files, and the TLS links between
//! replicas.

mod aliases;
pub mod task;
pub mod transport;
