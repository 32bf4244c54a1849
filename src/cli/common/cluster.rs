//! Parses the arguments that name replicas and targets.

use quorate_config::resolve_target_name;
use quorate_types::{InvalidName, TargetId};

/// Returns the first address in a comma-separated list such as `QUORATE_REPLICAS`, for flags that take one
/// replica.
pub(crate) fn parse_first_address(listed: &str) -> Result<String, std::convert::Infallible> {
    Ok(listed.split(',').next().unwrap_or_default().trim().to_owned())
}

pub(crate) fn parse_target(name: &str) -> Result<TargetId, InvalidName> {
    TargetId::new(resolve_target_name(name))
}
