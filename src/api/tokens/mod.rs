//! Bearer tokens, which control access to the HTTP routes. A token is a secret of which the server stores
//! only the hash. It has a name, scopes and an optional expiry time.
//!
//! Tokens are local to one replica and play no part in consensus. A token signs nothing, and a request that
//! it admits is still verified as usual. Invariant: without a listed, unexpired token with a matching scope,
//! only the health checks and the OpenAPI document are reachable.

mod file;
mod guard;
mod list;
mod secret;

pub use file::{TokenFileError, add_token, parse_tokens, read_tokens, revoke_token};
pub use guard::{Denial, GuardCounters, TokenGuard, required_scopes};
pub use list::{ListedToken, TokenName, TokenNameError, TokenScope, Tokens};
pub use secret::{RandomnessError, Token};
