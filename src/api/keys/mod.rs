//! Authentication with Ed25519 keys, between quorate's own clients and the API addresses in the root
//! (ADR 0022).

mod guard;
mod session;

pub use guard::{AuthenticatedKey, KeyDenial, KeyHolder, protect_routes};
pub use session::{MAX_SESSION_LIFETIME, SessionGrant};
