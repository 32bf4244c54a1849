//! HTTP as all processes speak it: the bounded server and client, TLS, tokens, and the files that they follow.
//!
//! It knows paths and scopes and no document. Invariant: whatever a client or a server on the other side does, time and memory are bounded.

pub mod client;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod openapi_check;
pub mod reload;
pub mod server;
