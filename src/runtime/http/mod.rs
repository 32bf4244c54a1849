//! The HTTP server and client of every process, with TLS and certificate reloading.
//!
//! Invariant: time and memory are bounded, whatever the other side does.

pub mod client;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod openapi_check;
pub mod reload;
pub mod server;
