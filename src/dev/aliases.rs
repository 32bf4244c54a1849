//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use std::{net::SocketAddr, path::Path};

use crate::{
    DevCluster, DevClusterUpdate, DevDirectory, DevDirectoryError, DevSettings,
    plant::{PlantStopHandle, ProcessPlant},
    postgres::{PostgresError, PrivatePostgres},
};

quorate_types::aliases! {
    impl DevCluster: async fn end(self, show: &mut impl FnMut(DevClusterUpdate)) = stop;
    impl DevDirectory: fn take(path: &Path) -> Result<Self, DevDirectoryError> = acquire;
    impl DevSettings: fn replica(&self, index: u16) -> (SocketAddr, SocketAddr) = replica_addresses;
    impl DevSettings: fn otlp(&self) -> SocketAddr = otlp_address;
    impl PrivatePostgres: async fn temporary() -> Result<Self, PostgresError> = start_temporary;
    impl PrivatePostgres: fn has_ended(&mut self) -> Option<String> = exit_status;
    impl ProcessPlant: fn stopper(&self) -> PlantStopHandle = stop_handle;
}
