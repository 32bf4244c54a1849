//! The HTTP server and client that all processes use, with TLS and certificate reloading.
//!
//! Invariant: time and memory use are bounded, regardless of how the remote side behaves.

pub mod client;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod openapi_check;
pub mod reload;
pub mod server;
