//! The kinds of engine object that can become targets, and how a target's name and labels follow from an object's name.
//!
//! Replicas, agents and `quorate targets discover` all use these functions. Invariant: their results never change,
//! because the fold depends on them.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use strum::VariantArray;

use quorate_types::{Digest, TargetId};

/// The maximum length of a generated target ID. A head can hold 256 IDs of this length.
pub(crate) const MAX_GENERATED_ID_BYTES: usize = 112;

/// A kind of object that an engine can list.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, VariantArray,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ObjectKind {
    AirflowDag,
    AirflowPool,
    PrefectWorkPool,
    DagsterPool,
    KubernetesDeployment,
    KubernetesStatefulSet,
}

/// A label that holds the name under which an engine's metrics report a target.
#[derive(Clone, Copy, Debug)]
pub struct MetricLabel {
    pub key: &'static str,
    /// Converts the name in the engine's API to the name in its metrics.
    pub value: fn(&str) -> String,
}

impl ObjectKind {
    pub const ALL: &[Self] = Self::VARIANTS;

    #[must_use]
    pub const fn engine(self) -> &'static str {
        match self {
            Self::AirflowDag | Self::AirflowPool => "airflow",
            Self::PrefectWorkPool => "prefect",
            Self::DagsterPool => "dagster",
            Self::KubernetesDeployment | Self::KubernetesStatefulSet => "kubernetes",
        }
    }

    /// Returns the second segment of its targets' names.
    #[must_use]
    pub const fn segment(self) -> &'static str {
        match self {
            Self::AirflowDag => "dag",
            Self::AirflowPool | Self::DagsterPool => "pool",
            Self::PrefectWorkPool => "work-pool",
            Self::KubernetesDeployment => "deployment",
            Self::KubernetesStatefulSet => "statefulset",
        }
    }

    /// Returns the labels that identify an object. Its name has one part for each.
    #[must_use]
    pub const fn labels(self) -> &'static [&'static str] {
        match self {
            Self::AirflowDag => &["dag_id"],
            Self::AirflowPool | Self::DagsterPool => &["pool"],
            Self::PrefectWorkPool => &["work_pool"],
            Self::KubernetesDeployment => &["namespace", "deployment"],
            Self::KubernetesStatefulSet => &["namespace", "statefulset"],
        }
    }

    /// Returns the label for an object's name in the engine's metrics, if that can differ from its name in the API.
    #[must_use]
    pub fn metric_label(self) -> Option<MetricLabel> {
        (self == Self::AirflowPool).then_some(MetricLabel { key: "pool_name", value: airflow_metric_name })
    }

    /// Returns whether its objects have a size. The others are switches.
    #[must_use]
    pub fn is_pool(self) -> bool {
        self != Self::AirflowDag
    }
}

impl MetricLabel {
    /// Returns the label's key and value for the target `id` of the object `name`. Returns `None` if the target needs
    /// no such label, because its ID is `base` followed by that value.
    #[must_use]
    pub fn for_target(self, base: &str, id: &TargetId, name: &[String]) -> Option<(&'static str, String)> {
        let value = (self.value)(name.last()?);
        (id.as_str() != format!("{base}/{value}")).then_some((self.key, value))
    }
}

/// Returns the target ID for an object. `base` is its first two segments, such as `airflow/dag`. A name that is too
/// long or has invalid characters is sanitized, and gets a digest suffix to keep it unique.
#[must_use]
pub fn object_target_id(base: &str, name: &[String]) -> TargetId {
    sanitized_id(&format!("{base}/{}", name.join("/")))
}

/// Returns `full_name` as an ID if it is valid and short enough. Otherwise replaces its invalid characters,
/// shortens it and appends part of its digest.
pub(super) fn sanitized_id(full_name: &str) -> TargetId {
    if full_name.len() <= MAX_GENERATED_ID_BYTES
        && let Ok(id) = TargetId::new(full_name)
    {
        return id;
    }
    let valid_letters =
        full_name.chars().map(|letter| if TargetId::new(letter).is_ok() { letter } else { '_' });
    // Leave space for the `-` and eight characters of the digest, which keep the ID unique.
    let start: String = valid_letters.take(MAX_GENERATED_ID_BYTES - 9).collect();
    let digest = Digest::of(full_name.as_bytes()).to_string();
    TargetId::new(format!("{start}-{}", &digest[..8])).expect("its length and characters are allowed")
}

/// Returns a name as Airflow reports it in metrics, where each character other than `a-z A-Z 0-9 _ . -`
/// becomes `_`.
fn airflow_metric_name(name: &str) -> String {
    name.replace(|letter: char| !letter.is_ascii_alphanumeric() && !"_.-".contains(letter), "_")
}
