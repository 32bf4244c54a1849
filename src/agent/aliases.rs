//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::{collections::BTreeMap, path::Path};

use quorate_execute::agent::Equivocation;
use quorate_types::{TargetId, UnixMillis};

use crate::{
    Agent, AgentReplicaClient, AgentStateDir, AgentStatusHandle, AgentTrace, FleetAgent, StateFileError,
    TargetEvent,
    actuator::{Actuator, ActuatorError, AirflowActuator, HttpActuator, HttpFile},
    config::{AgentFile, ConfiguredTargets, TargetPattern},
};

quorate_types::aliases! {
    impl[A: Actuator + 'static] Agent<A>: fn insight(&self) -> AgentStatusHandle = status_handle;
    impl AgentFile: fn is_at(path: &Path) -> bool = is_config_file;
    impl AgentReplicaClient: fn needed(&self) -> usize = required_responses;
    impl AgentStateDir: fn contradiction(&self) -> Result<Option<Equivocation>, StateFileError> = read_equivocation_proof;
    impl AgentStateDir: fn clear(&self) -> Result<(), StateFileError> = clear_equivocation_proof;
    impl AgentTrace: fn note(&mut self, event: &TargetEvent, now: UnixMillis) = record_event;
    impl AirflowActuator: async fn check_kind(&self) -> Result<(), ActuatorError> = check_version_support;
    impl ConfiguredTargets: fn airflows(&self) -> impl Iterator<Item = &AirflowActuator> = airflow_actuators;
    impl FleetAgent: fn insight(&self) -> AgentStatusHandle = status_handle;
    impl HttpActuator: fn for_target(&self, labels: BTreeMap<String, String>) -> Self = clone_with_labels;
    impl HttpFile: fn labels(&self) -> impl Iterator<Item = &str> = target_label_names;
    impl HttpFile: fn suits_any_target(&self) -> bool = is_target_independent;
    impl TargetPattern: fn only(&self) -> Option<TargetId> = literal_target;
}
