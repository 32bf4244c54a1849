//! [`EngineLogin`], which the config file provides for listing the objects in Prefect or Dagster.

use quorate_engines::{Login, discovery::EngineKind};

/// The way to reach an engine that the agent lists, and changes through another actuator.
#[derive(Clone, Debug)]
pub(crate) struct EngineLogin {
    pub(crate) engine: EngineKind,
    pub(crate) url: String,
    pub(crate) login: Login,
}
