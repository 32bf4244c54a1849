//! Names a Kubernetes object, and builds the paths of its requests.
//!
//! Invariant: every part of a path is a DNS name, so a target's label cannot select another object or route.

use std::{fmt, str::FromStr};

/// A kind that can be named without its API group: the short name, the group and version, and how it is changed.
const KNOWN_KINDS: [(&str, &str, Control); 5] = [
    ("deployment", "apps/v1", Control::Scale),
    ("statefulset", "apps/v1", Control::Scale),
    ("replicaset", "apps/v1", Control::Scale),
    ("cronjob", "batch/v1", Control::Suspend),
    ("cronworkflow", "argoproj.io/v1alpha1", Control::Suspend),
];

/// The longest name of a Kubernetes object.
const MAX_NAME_LENGTH: usize = 253;

/// The part of an object that the agent reads and changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// `spec.replicas` of the `scale` subresource.
    Scale,
    /// `spec.suspend`.
    Suspend,
}

/// One object in a namespace, written as `KIND/NAMESPACE/NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubernetesResource {
    text: String,
    /// The path that lists all objects of this kind in the namespace.
    pub collection: String,
    /// The last segment of the object's path.
    pub name: String,
    /// How this kind is changed. It is `None` for other kinds, where the target's kind decides.
    pub control: Option<Control>,
}

/// A text that does not name a [`KubernetesResource`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResourceNameError {
    #[error("{0:?} is not KIND/NAMESPACE/NAME, such as deployment/data/workers")]
    Form(String),
    #[error("{part:?} in {text:?} is not a Kubernetes name; use lowercase letters, digits, - and .")]
    Part { part: String, text: String },
    #[error(
        "unknown kind {0:?}; use {known}, or PLURAL.VERSION.GROUP such as rollouts.v1alpha1.argoproj.io",
        known = KNOWN_KINDS.map(|(short, ..)| short).join(", ")
    )]
    Kind(String),
}

impl KubernetesResource {
    /// Returns the path at which `control` is read and changed.
    pub fn path(&self, control: Control) -> String {
        let subresource = if control == Control::Scale { "/scale" } else { "" };
        format!("{}/{}{subresource}", self.collection, self.name)
    }
}

impl FromStr for KubernetesResource {
    type Err = ResourceNameError;

    /// Parses `KIND/NAMESPACE/NAME`, such as `deployment/data/worker`.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let [kind, namespace, name] = text.split('/').collect::<Vec<_>>()[..] else {
            return Err(ResourceNameError::Form(text.to_owned()));
        };
        if let Some(part) = [kind, namespace, name].into_iter().find(|part| !is_dns_name(part)) {
            return Err(ResourceNameError::Part { part: part.to_owned(), text: text.to_owned() });
        }
        // The kind is a known short name, PLURAL.VERSION.GROUP, or PLURAL.v1 for the core API, which has no
        // group.
        let singular = kind.strip_suffix('s').unwrap_or(kind);
        let known = KNOWN_KINDS.iter().find(|(short_name, ..)| *short_name == singular);
        let kind_parts: Vec<&str> = kind.splitn(3, '.').collect();
        let (api, plural) = match (known, kind_parts.as_slice()) {
            (Some((short, api, _)), _) => (format!("apis/{api}"), format!("{short}s")),
            (None, [plural, version, group]) if is_version(version) => {
                (format!("apis/{group}/{version}"), (*plural).to_owned())
            }
            (None, [plural, "v1"]) => ("api/v1".to_owned(), (*plural).to_owned()),
            (None, _) => return Err(ResourceNameError::Kind(kind.to_owned())),
        };
        Ok(Self {
            text: text.to_owned(),
            collection: format!("/{api}/namespaces/{namespace}/{plural}"),
            name: name.to_owned(),
            control: known.map(|(.., control)| *control),
        })
    }
}

impl fmt::Display for KubernetesResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn is_dns_name(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    text.len() <= MAX_NAME_LENGTH
        && text.split('.').all(|label| !label.is_empty() && label.bytes().all(is_valid))
}

fn is_version(text: &str) -> bool {
    text.strip_prefix('v').is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::{Control, KubernetesResource};

    #[test]
    fn a_name_gives_the_path_of_exactly_one_object_or_is_refused() {
        let path = |text: &str| text.parse::<KubernetesResource>().map(|found| found.path(Control::Scale));
        for (text, expected) in [
            ("deployment/data/w.1", "/apis/apps/v1/namespaces/data/deployments/w.1/scale"),
            ("statefulsets/a/b", "/apis/apps/v1/namespaces/a/statefulsets/b/scale"),
            ("rollouts.v1alpha1.argoproj.io/a/b", "/apis/argoproj.io/v1alpha1/namespaces/a/rollouts/b/scale"),
            ("replicationcontrollers.v1/a/b", "/api/v1/namespaces/a/replicationcontrollers/b/scale"),
        ] {
            assert_eq!(path(text).as_deref(), Ok(expected));
        }
        for (text, problem) in [
            ("deployment/workers", "is not KIND/NAMESPACE/NAME"),
            ("deployment/a/b/status", "is not KIND/NAMESPACE/NAME"),
            ("deployment/../b", "is not a Kubernetes name"),
            ("deployment/a/", "is not a Kubernetes name"),
            ("deployment/a/b?dryRun=All", "is not a Kubernetes name"),
            ("rollouts.argoproj.io/a/b", "unknown kind"),
            ("pod/a/b", "unknown kind"),
        ] {
            assert!(path(text).is_err_and(|error| error.to_string().contains(problem)), "{text}");
        }
    }
}
