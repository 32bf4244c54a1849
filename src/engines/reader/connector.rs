//! Turns a user's description of an engine into its reader.
//!
//! Invariant: opening reads only files, so a mistake in them is reported at the start, whether or not the engine is up.

use std::{path::PathBuf, sync::Arc, time::Duration};

use super::{EngineType, Reader, argo::ArgoReader, cluster::Cluster, dagster::DagsterReader};
use super::{kubernetes::KubernetesReader, prefect::PrefectReader, temporal::TemporalReader};
use crate::{
    AccessError, Endpoint, EngineAccess, Login, RequestError,
    airflow::{AirflowApi, reader::AirflowReader},
    connection::Connection,
    discovery::{EngineClient, EngineKind},
    kubernetes::{KubernetesApi, KubernetesSettings},
};

/// How long to wait for a response. A busy database is slow.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// An engine as flags or a file describe it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineSource {
    pub engine: EngineType,
    pub route: EngineRoute,
    /// The default is Temporal's `default`, or all namespaces of a cluster.
    pub namespace: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineRoute {
    Url(EngineAccess),
    /// The defaults are those of `kubectl`.
    Kubeconfig {
        file: Option<PathBuf>,
        context: Option<String>,
        ca_file: Option<PathBuf>,
    },
}

/// For how long a reader is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Scan,
    Watch,
}

#[derive(Clone, Debug)]
pub struct Connector {
    engine: EngineType,
    url: String,
    namespace: Option<String>,
    link: Link,
}

#[derive(Clone, Debug)]
enum Link {
    /// Airflow's login depends on its version, so it has no connection yet.
    Airflow(Endpoint, Login),
    Open(Connection),
}

impl EngineSource {
    /// Checks the URL, and reads the files. Sends no request.
    pub fn open(&self) -> Result<Connector, AccessError> {
        let (url, link) = match &self.route {
            EngineRoute::Url(access) => {
                let (endpoint, login) = access.open()?;
                (endpoint.url.clone(), link_to(self.engine, endpoint, login))
            }
            EngineRoute::Kubeconfig { file, context, ca_file } => {
                let api = KubernetesApi::open(&KubernetesSettings {
                    kubeconfig: file.clone(),
                    context: context.clone(),
                    ca_file: ca_file.clone(),
                    timeout: REQUEST_TIMEOUT,
                })?;
                (api.server().to_owned(), Link::Open(api.connection))
            }
        };
        Ok(Connector { engine: self.engine, url, namespace: self.namespace.clone(), link })
    }
}

impl EngineClient {
    /// Returns a reader on this connection. For a cluster, it reads the CronJobs of `namespace`.
    #[must_use]
    pub fn reader(&self, namespace: Option<&str>) -> Box<dyn Reader> {
        let connection = self.connection.clone();
        match self.engine() {
            EngineKind::Airflow => Box::new(AirflowReader::new(AirflowApi::over(connection))),
            EngineKind::Prefect => Box::new(PrefectReader::new(connection, Purpose::Scan)),
            EngineKind::Dagster => Box::new(DagsterReader::new(connection)),
            EngineKind::Kubernetes => Box::new(KubernetesReader(Cluster::new(connection, namespace))),
        }
    }
}

/// Prepares the connection to an engine. For Airflow it only keeps the settings, because the login method
/// depends on the version, which takes a request.
fn link_to(engine: EngineType, endpoint: Endpoint, login: Login) -> Link {
    let kind = match engine {
        EngineType::Airflow => return Link::Airflow(endpoint, login),
        EngineType::Prefect => EngineKind::Prefect,
        EngineType::Dagster => EngineKind::Dagster,
        // These need only a bearer token and the unchanged URL, which is what a Kubernetes connection
        // provides.
        EngineType::Temporal | EngineType::Kubernetes | EngineType::Argo => EngineKind::Kubernetes,
    };
    Link::Open(EngineClient::open(kind, endpoint, login).connection)
}

impl Connector {
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// Returns the reader, and the engine's name with its version if that is known. Only Airflow gets a request.
    pub async fn connect(&self, purpose: Purpose) -> Result<(Arc<dyn Reader>, String), RequestError> {
        let product = self.engine.product().to_owned();
        let connection = match &self.link {
            Link::Airflow(endpoint, login) => {
                let (api, version) = AirflowApi::detect(endpoint.clone(), login.clone()).await?;
                return Ok((Arc::new(AirflowReader::new(api)), format!("{product} {version}")));
            }
            Link::Open(connection) => connection.clone(),
        };
        let reader: Arc<dyn Reader> = match self.engine {
            EngineType::Airflow => Arc::new(AirflowReader::new(AirflowApi::over(connection))),
            EngineType::Prefect => Arc::new(PrefectReader::new(connection, purpose)),
            EngineType::Dagster => Arc::new(DagsterReader::new(connection)),
            EngineType::Temporal => Arc::new(TemporalReader::new(connection, self.namespace())),
            EngineType::Kubernetes => Arc::new(KubernetesReader(Cluster::new(connection, self.namespace()))),
            EngineType::Argo => {
                Arc::new(ArgoReader { cluster: Cluster::new(connection, self.namespace()), purpose })
            }
        };
        Ok((reader, product))
    }
}
