//! Finds the API server and the source of credentials, in kubeconfig files or in the pod's environment.
//!
//! Invariant: a setting that would change the identity or weaken the connection is refused, never ignored.
//! Errors do not quote the file, because it can contain secrets.

use std::{
    collections::BTreeMap,
    env,
    fmt::Display,
    fs, io,
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Deserialize;
use serde_json::{Value, json};

use super::yaml::YamlNode;
use crate::Secret;
use quorate_runtime::{causes::error_chain, secret_file::open_secret, text_file};

/// The directory in which Kubernetes mounts a pod's service account.
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The keys of a cluster or user that are not supported, each with what to do instead.
const UNSUPPORTED_KEYS: [(&str, &str); 10] = [
    ("insecure-skip-tls-verify", "set certificate-authority instead"),
    ("tls-server-name", "use a name from the server's certificate in `server`"),
    ("proxy-url", "set HTTPS_PROXY instead"),
    ("auth-provider", "use an exec plugin instead"),
    ("username", "use a token, a client certificate or an exec plugin instead"),
    ("as", "use that user's own credentials instead"),
    ("as-groups", "use that user's own credentials instead"),
    ("as-uid", "use that user's own credentials instead"),
    ("as-user-extra", "use that user's own credentials instead"),
    ("password", "use a token, a client certificate or an exec plugin instead"),
];

/// The keys of a cluster or user that are read, or that affect neither the identity nor the connection's security.
const SUPPORTED_KEYS: [&str; 12] = [
    "server",
    "certificate-authority",
    "certificate-authority-data",
    "disable-compression",
    "extensions",
    "client-certificate",
    "client-certificate-data",
    "client-key",
    "client-key-data",
    "token",
    "tokenFile",
    "exec",
];

/// A problem with a kubeconfig, or with the credentials that it names. It holds text instead of its cause,
/// because a failed login is cached and returned to every target.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct KubeconfigError(pub(super) String);

impl KubeconfigError {
    pub(super) fn from_cause(cause: impl std::error::Error + 'static) -> Self {
        Self(error_chain(&cause))
    }

    fn in_file(file: impl Display, problem: impl Display) -> Self {
        Self(format!("{file}: {problem}"))
    }

    fn unreadable(path: &Path, error: &io::Error) -> Self {
        Self(format!("cannot read {}: {error}", path.display()))
    }
}

/// An API server and the way to authenticate to it.
#[derive(Debug, Default)]
pub(super) struct ClusterAccess {
    pub(super) server: String,
    pub(super) origin: KubeconfigOrigin,
    pub(super) authority: Option<Credential>,
    pub(super) certificate: Option<Credential>,
    pub(super) key: Option<Credential>,
    pub(super) token: Option<Credential>,
    pub(super) plugin: Option<ExecPlugin>,
}

/// The settings that select the same cluster again, whatever the environment and the current context are by then.
#[derive(Debug, Default)]
pub struct KubeconfigOrigin {
    /// The file with the context, its cluster and its user. It is `None` in a pod, or if they are in several files.
    pub file: Option<PathBuf>,
    pub context: Option<String>,
}

impl KubeconfigOrigin {
    /// Fills in the defaults for a kubeconfig file and a context.
    pub fn resolve(kubeconfig: Option<&Path>, context: Option<&str>) -> Result<Self, KubeconfigError> {
        Ok(ClusterAccess::find(kubeconfig, context)?.origin)
    }
}

/// A certificate, key or token. A file is read again whenever credentials are renewed.
#[derive(Debug)]
pub(super) enum Credential {
    Inline(Secret),
    File(PathBuf),
}

/// A command that prints credentials, as cloud providers use.
#[derive(Debug)]
pub(super) struct ExecPlugin {
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    pub(super) environment: BTreeMap<String, Secret>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Kubeconfig {
    current_context: Option<String>,
    contexts: Option<Vec<Value>>,
    clusters: Option<Vec<Value>>,
    users: Option<Vec<Value>>,
}

/// The settings of one context, cluster or user, and the file that defines them.
struct Entry<'a> {
    file: &'a Path,
    settings: &'a Value,
}

impl ClusterAccess {
    /// Uses `kubeconfig` if it is given, and otherwise the first of these that exists: the files in
    /// `KUBECONFIG`, the pod's service account, and `~/.kube/config`.
    pub(super) fn find(kubeconfig: Option<&Path>, context: Option<&str>) -> Result<Self, KubeconfigError> {
        let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let paths = if let Some(path) = kubeconfig {
            vec![path.to_owned()]
        } else if let Some(list) = variable("KUBECONFIG") {
            env::split_paths(&list).filter(|path| path.exists()).collect()
        } else if let Some(host) = variable("KUBERNETES_SERVICE_HOST")
            && context.is_none()
        {
            // A named context exists only in a kubeconfig, so it rules out the pod's service account.
            let port = variable("KUBERNETES_SERVICE_PORT");
            return Ok(Self::in_cluster(&host, port.as_deref().unwrap_or("443")));
        } else {
            Vec::from_iter(env::home_dir().map(|home| home.join(".kube/config")).filter(|path| path.exists()))
        };
        if paths.is_empty() {
            let problem =
                "found no kubeconfig file and no service account; name a kubeconfig file, or run in a pod";
            return Err(KubeconfigError(problem.to_owned()));
        }
        Self::from_files(&paths, context)
    }

    fn in_cluster(host: &str, port: &str) -> Self {
        let file = |name| Some(Credential::File(Path::new(SERVICE_ACCOUNT_DIR).join(name)));
        // An IPv6 address needs brackets in a URL.
        let server = if host.contains(':') {
            format!("https://[{host}]:{port}")
        } else {
            format!("https://{host}:{port}")
        };
        Self { server, authority: file("ca.crt"), token: file("token"), ..Self::default() }
    }

    /// Reads several files as kubectl does: the first file that defines a name is used.
    pub(super) fn from_files(paths: &[PathBuf], context: Option<&str>) -> Result<Self, KubeconfigError> {
        let mut files = Vec::new();
        for path in paths {
            let text = text_file::read(path).map_err(|error| KubeconfigError::unreadable(path, &error))?;
            files.push((path.as_path(), parse_file(path, &text)?));
        }
        Self::from_parsed(&files, context, check_private_file)
    }

    /// Resolves a context, or the current one, to its cluster and its user's credentials. Calls
    /// `check_private` with the user's file if that file contains a secret.
    fn from_parsed(
        files: &[(&Path, Kubeconfig)],
        context: Option<&str>,
        check_private: fn(&Path) -> Result<(), KubeconfigError>,
    ) -> Result<Self, KubeconfigError> {
        let file_names =
            files.iter().map(|(path, _)| path.display().to_string()).collect::<Vec<_>>().join(", ");
        let find = |kind, list, name| find_entry(files, &file_names, kind, list, name);
        let mut current = files.iter().filter_map(|(_, config)| config.current_context.as_deref());
        let Some(context_name) = context.or(current.find(|name| !name.is_empty())) else {
            return Err(KubeconfigError::in_file(&file_names, "there is no current context; name one"));
        };
        let context = find("context", |config| &config.contexts, context_name)?;
        let cluster =
            find("cluster", |config| &config.clusters, context.text("cluster").unwrap_or_default())?;
        let user = match context.text("user") {
            Some(name) => find("user", |config| &config.users, name)?,
            None => Entry { file: context.file, settings: &Value::Null },
        };
        cluster.check_support("cluster")?;
        user.check_support("user")?;
        if user.text("token").or(user.text("client-key-data")).is_some() {
            check_private(user.file)?;
        }
        let server = cluster.text("server").ok_or_else(|| cluster.error("the cluster has no `server`"))?;
        let inline_token =
            user.text("token").map(|token| Credential::Inline(Secret::from_network(token.to_owned())));
        let token = user.path("tokenFile").map(Credential::File).or(inline_token);
        let certificate = user.pem("client-certificate")?;
        // kubectl runs no plugin for a user who has other credentials.
        let plugin = if token.is_some() || certificate.is_some() { None } else { user.plugin(&cluster)? };
        Ok(Self {
            server: server.trim_end_matches('/').to_owned(),
            origin: KubeconfigOrigin {
                // One file selects the same cluster again only if it defines all three parts.
                file: (cluster.file == context.file && user.file == context.file)
                    .then(|| context.file.to_owned()),
                context: Some(context_name.to_owned()),
            },
            authority: cluster.pem("certificate-authority")?,
            certificate,
            key: user.pem("client-key")?,
            token,
            plugin,
        })
    }
}

/// Checks the current context in the text of a kubeconfig file, without checking the file's permissions.
#[doc(hidden)]
pub fn check_kubeconfig(path: &Path, text: &str) -> Result<(), KubeconfigError> {
    ClusterAccess::from_parsed(&[(path, parse_file(path, text)?)], None, |_| Ok(())).map(drop)
}

fn is_text_key(key: &str) -> bool {
    SUPPORTED_KEYS.contains(&key) && !["disable-compression", "extensions", "exec"].contains(&key)
}

fn known_keys() -> impl Iterator<Item = &'static str> {
    UNSUPPORTED_KEYS.iter().map(|(key, _)| *key).chain(SUPPORTED_KEYS)
}

fn check_private_file(path: &Path) -> Result<(), KubeconfigError> {
    open_secret(path).map(drop).map_err(KubeconfigError::from_cause)
}

/// Returns the first context, cluster or user (`kind`) called `name` in `files`. `list` selects a file's
/// entries of that kind, and `file_names` describes the files in errors.
fn find_entry<'a>(
    files: &'a [(&Path, Kubeconfig)],
    file_names: &str,
    kind: &str,
    list: fn(&Kubeconfig) -> &Option<Vec<Value>>,
    name: &str,
) -> Result<Entry<'a>, KubeconfigError> {
    let mut other_names = Vec::new();
    for (file, config) in files {
        for entry in list(config).iter().flatten() {
            if entry["name"] != name {
                other_names.extend(entry["name"].as_str());
                continue;
            }
            // A setting that is indented too little would otherwise be ignored silently.
            if let Some(key) = known_keys().find(|key| entry.get(key).is_some()) {
                let problem = format!("`{key}` is outside the {kind} {name:?}; indent it under `{kind}:`");
                return Err(KubeconfigError::in_file(file.display(), problem));
            }
            return Ok(Entry { file, settings: &entry[kind] });
        }
    }
    Err(KubeconfigError::in_file(file_names, format!("there is no {kind} {name:?}, only {other_names:?}")))
}

/// Parses a kubeconfig, which may have empty YAML documents beside its one real document.
fn parse_file(path: &Path, text: &str) -> Result<Kubeconfig, KubeconfigError> {
    // The parser's own message is left out, because it could quote a secret.
    let invalid = |place: &dyn Display| {
        KubeconfigError::in_file(place, "not a valid kubeconfig; check it with `kubectl config view`")
    };
    let mut config = Value::Null;
    for document in yaml_serde::Deserializer::from_str(text) {
        let document = YamlNode::deserialize(document).map(YamlNode::into_merged).map_err(|error| {
            invalid(&format!("{}:{}", path.display(), error.location().map_or(1, |location| location.line())))
        })?;
        if config.is_null() {
            config = document;
        } else if !document.is_null() {
            return Err(KubeconfigError::in_file(
                path.display(),
                "a kubeconfig has only one YAML document; list several files in KUBECONFIG",
            ));
        }
    }
    Option::deserialize(config).map(Option::unwrap_or_default).map_err(|_| invalid(&path.display()))
}

impl<'a> Entry<'a> {
    fn error(&self, problem: &str) -> KubeconfigError {
        KubeconfigError::in_file(self.file.display(), problem)
    }

    fn text(&self, key: &str) -> Option<&'a str> {
        self.settings[key].as_str().filter(|text| !text.is_empty())
    }

    fn resolve(&self, path: &str) -> PathBuf {
        self.file.with_file_name("").join(path)
    }

    fn path(&self, key: &str) -> Option<PathBuf> {
        self.text(key).map(|path| self.resolve(path))
    }

    /// Refuses every unknown or unsupported key of a cluster or user, because ignoring one could change the
    /// identity or weaken the connection. An unsupported key with an empty value is harmless.
    fn check_support(&self, kind: &str) -> Result<(), KubeconfigError> {
        if !self.settings.is_object() && !self.settings.is_null() {
            return Err(self.error(&format!("`{kind}:` must be followed by keys and their values")));
        }
        let unset = [Value::Null, json!(false), json!(""), json!([]), json!({})];
        for (key, value) in self.settings.as_object().into_iter().flatten() {
            let problem = match UNSUPPORTED_KEYS.iter().find(|(unsupported, _)| unsupported == key) {
                Some(_) if unset.contains(value) => continue,
                Some((_, remedy)) => format!("`{key}` is not supported; {remedy}"),
                None if is_text_key(key) && !value.is_string() && !value.is_null() => {
                    format!("`{key}` must be text; put it in quotes")
                }
                None if SUPPORTED_KEYS.contains(&key.as_str()) => continue,
                // Do not quote this key: if a space is missing after a colon, it includes the secret value.
                None if value.is_null() => {
                    format!("the {kind} has an unknown key without a value; put a space after each colon")
                }
                None => format!("the {kind} has the unknown key {key:?}; correct or remove it"),
            };
            return Err(self.error(&problem));
        }
        Ok(())
    }

    /// Returns the PEM text in `KEY-data`, or else the file in `KEY`.
    fn pem(&self, key: &str) -> Result<Option<Credential>, KubeconfigError> {
        let Some(data) = self.text(&format!("{key}-data")) else {
            return Ok(self.path(key).map(Credential::File));
        };
        let pem = STANDARD
            .decode(data.replace(char::is_whitespace, ""))
            .ok()
            .and_then(|pem| String::from_utf8(pem).ok());
        let pem = pem.ok_or_else(|| self.error(&format!("`{key}-data` is not PEM text in base64")))?;
        Ok(Some(Credential::Inline(Secret::from_network(pem))))
    }

    /// Reads the user's `exec` settings, if any, into the command that prints its credentials.
    fn plugin(&self, cluster: &Self) -> Result<Option<ExecPlugin>, KubeconfigError> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Exec {
            api_version: String,
            command: String,
            args: Option<Vec<String>>,
            env: Option<Vec<Variable>>,
            interactive_mode: Option<String>,
            provide_cluster_info: Option<bool>,
        }
        #[derive(Deserialize)]
        struct Variable {
            name: String,
            value: String,
        }

        let exec = Option::<Exec>::deserialize(&self.settings["exec"]);
        let exec = exec.map_err(|_| {
            self.error("`exec` needs apiVersion and command, and only strings in args and env")
        })?;
        let Some(exec) = exec else { return Ok(None) };
        if exec.interactive_mode.as_deref() == Some("Always") {
            return Err(self.error("the exec plugin needs a terminal; use credentials that work unattended"));
        }
        let mut request =
            json!({"apiVersion": exec.api_version, "kind": "ExecCredential", "spec": {"interactive": false}});
        if exec.provide_cluster_info == Some(true) {
            let authority = cluster.pem("certificate-authority")?.map(|pem| pem.read_public()).transpose()?;
            let mut extensions = cluster.settings["extensions"].as_array().into_iter().flatten();
            let plugin_extension =
                extensions.find(|entry| entry["name"] == "client.authentication.k8s.io/exec");
            request["spec"]["cluster"] = json!({
                "server": cluster.text("server"),
                "certificate-authority-data": authority.map(|pem| STANDARD.encode(pem)),
                "config": plugin_extension.map(|entry| &entry["extension"]),
            });
        }
        let variables = exec.env.into_iter().flatten().map(|variable| (variable.name, variable.value));
        let variables = variables.chain([("KUBERNETES_EXEC_INFO".to_owned(), request.to_string())]);
        Ok(Some(ExecPlugin {
            // As in a shell, a bare name is looked up in PATH.
            program: if exec.command.contains('/') {
                self.resolve(&exec.command)
            } else {
                exec.command.into()
            },
            arguments: exec.args.unwrap_or_default(),
            environment: variables.map(|(name, value)| (name, Secret::from_network(value))).collect(),
        }))
    }
}

impl Credential {
    /// Returns the text of a certificate, whose file anyone may read.
    pub(super) fn read_public(&self) -> Result<String, KubeconfigError> {
        match self {
            Self::Inline(text) => Ok(text.expose().to_owned()),
            Self::File(path) => {
                fs::read_to_string(path).map_err(|error| KubeconfigError::unreadable(path, &error))
            }
        }
    }

    /// Returns the text of a key or token, whose file must be private.
    pub(super) fn read_secret(&self) -> Result<Secret, KubeconfigError> {
        if let Self::File(path) = self {
            check_private_file(path)?;
        }
        self.read_public().map(|text| Secret::from_network(text.trim().to_owned()))
    }
}
