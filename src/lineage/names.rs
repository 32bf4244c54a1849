//! Maps the spellings of a data set to one canonical name, following OpenLineage's naming conventions.
//!
//! Invariant: the canonical name depends only on the spelling.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Gauge, RulesVersion, event::Dataset, rows::RowSet, subset};

/// A data set's canonical name. If the name as written in the event pointed to a partition, this also holds
/// the rows in that partition.
pub(crate) struct CanonicalName {
    pub(crate) dataset: Dataset,
    pub(crate) rows: RowSet,
    /// The trailing part of the data set's path that names a partition, such as `day=1`.
    partition: String,
}

impl CanonicalName {
    pub(crate) const fn is_partition(&self) -> bool {
        !self.partition.is_empty()
    }

    /// Returns the data set with its partition suffix kept in the path. Use it for symlinks, whose full path
    /// names one table.
    pub(crate) fn into_symlink_target(self) -> Dataset {
        Dataset { name: self.dataset.name + &self.partition, ..self.dataset }
    }
}

/// The convention by which a storage system names its data sets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NamingStyle {
    /// Tables whose names may or may not depend on case.
    Table,
    /// Tables whose names are in upper case unless they are quoted.
    UpperTable,
    /// Tables whose names never depend on case.
    LowerTable,
    /// Keys in a bucket, without a leading slash.
    Object,
    /// Paths in a file system.
    Path,
    /// Topics and queues, which can only be appended to.
    Stream,
    Other,
}

/// Returns the canonical name, the default port and the naming style for a URI scheme. The port includes its
/// colon, and is empty if the scheme has no default.
fn scheme_conventions(scheme: &str) -> (&str, &'static str, NamingStyle) {
    use NamingStyle::{LowerTable, Object, Other, Path, Stream, Table, UpperTable};
    match scheme {
        "postgres" | "postgresql" => ("postgres", ":5432", Table),
        "mysql" => (scheme, ":3306", Table),
        "mssql" | "sqlserver" => ("mssql", ":1433", Table),
        "cassandra" => (scheme, ":9042", Table),
        "crate" => (scheme, ":4200", Table),
        "milvus" => (scheme, ":19530", Table),
        "oceanbase" => (scheme, ":2881", Table),
        "bigquery" | "fabric-warehouse" | "spanner" => (scheme, "", Table),
        "oracle" => (scheme, ":1521", UpperTable),
        "db2" => (scheme, ":50000", UpperTable),
        "snowflake" => (scheme, "", UpperTable),
        "redshift" => (scheme, ":5439", LowerTable),
        "hive" => (scheme, ":9083", LowerTable),
        "teradata" => (scheme, ":1025", LowerTable),
        "presto" | "trino" => (scheme, ":8080", LowerTable),
        "awsathena" | "glue" | "unitycatalog" => (scheme, "", LowerTable),
        "s3" | "s3a" | "s3n" => ("s3", "", Object),
        "gs" | "gcs" => ("gs", "", Object),
        "abfs" | "abfss" | "wasb" | "wasbs" => ("abfss", "", Object),
        "box" | "filenet" | "mssharepoint" => (scheme, "", Object),
        "hdfs" => (scheme, ":8020", Path),
        "dbfs" | "file" => (scheme, "", Path),
        "kafka" => (scheme, ":9092", Stream),
        "amqp" | "eventhub" | "kinesis" | "nats" | "pubsub" | "pulsar" | "sqs" => (scheme, "", Stream),
        _ => (scheme, "", Other),
    }
}

/// Returns the scheme of a namespace, or the service of an ARN.
fn scheme_of(namespace: &str) -> &str {
    let mut parts = namespace.split(':');
    parts.next().filter(|first| *first != "arn").or_else(|| parts.nth(1)).unwrap_or_default()
}

fn naming_style(dataset: &Dataset) -> NamingStyle {
    let (_, _, style) = scheme_conventions(scheme_of(&dataset.namespace));
    style
}

pub(crate) fn is_stream(dataset: &Dataset) -> bool {
    naming_style(dataset) == NamingStyle::Stream
}

pub(crate) fn is_path(dataset: &Dataset) -> bool {
    matches!(naming_style(dataset), NamingStyle::Object | NamingStyle::Path)
}

/// Returns the directories that a data set lies in, if it is a path.
pub(crate) fn parent_directories(dataset: &Dataset) -> impl Iterator<Item = &str> {
    let path = if is_path(dataset) { dataset.name.as_str() } else { "" };
    path.rmatch_indices('/').map(|(end, _)| &path[..end])
}

/// Returns a namespace without its port. One server may listen on several ports.
pub(crate) fn strip_port(namespace: &str) -> &str {
    let is_port = |text: &str| namespace.contains("://") && text.parse::<u16>().is_ok();
    namespace.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(namespace, |(server, _)| server)
}

/// The parts of a namespace of the form `scheme://host/path`. The scheme and the host are in lower case.
struct NamespaceUri<'a> {
    scheme: String,
    host: String,
    path: &'a str,
}

impl<'a> NamespaceUri<'a> {
    /// Splits a namespace, and drops its credentials and trailing slashes. Returns `None` if it is not a URI.
    fn parse(namespace: &'a str) -> Option<Self> {
        let (scheme, mut rest) = namespace.split_once("://")?;
        // Only a login with a password is dropped. Azure puts a container name in the same position, without a
        // colon.
        if let Some((login, after_login)) = rest.rsplit_once('@')
            && login.contains(':')
        {
            rest = after_login;
        }
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        Some(Self {
            scheme: scheme.to_ascii_lowercase(),
            host: host.to_ascii_lowercase(),
            path: path.trim_end_matches('/'),
        })
    }
}

/// Appends `default_port`, such as `:5432`, to a host that has no port.
fn with_default_port(host: &str, default_port: &str) -> String {
    if host.contains(':') { host.to_owned() } else { format!("{host}{default_port}") }
}

/// Returns the canonical name for a namespace and a name as an event spells them. Rules 2 normalize only the
/// address and quotes. Later rules also apply the naming conventions of each storage system.
pub(crate) fn canonicalize_name(namespace: &str, name: &str, version: RulesVersion) -> CanonicalName {
    // A trailing slash does not change which directory is meant, but the root consists of nothing else.
    let name = if name == "/" { name } else { name.strip_suffix('/').unwrap_or(name) };
    if version == RulesVersion::Two {
        let namespace = canonicalize_namespace_under_rules_2(namespace);
        let dataset = Dataset { namespace, name: name.replace(QUOTE_CHARACTERS, "") };
        return CanonicalName { dataset, rows: RowSet::default(), partition: String::new() };
    }
    // A namespace that is not a URI, such as `bigquery`, has no address to normalize.
    let Some(NamespaceUri { scheme: written_scheme, host, mut path }) = NamespaceUri::parse(namespace) else {
        return normalize_name(namespace.strip_suffix(':').unwrap_or(namespace).to_owned(), name);
    };
    let (scheme, port, _naming_style) = scheme_conventions(&written_scheme);

    let mut name = name.to_owned();
    if ["s3", "gs", "abfss", "hdfs", "file"].contains(&scheme) {
        // For a file store, the whole path belongs in the name.
        name = full_file_path(path, &name);
        path = "";
    }
    // Local files have the namespace `file`, without a host.
    if scheme == "file" && ["", "localhost"].contains(&host.as_str()) {
        return normalize_name(scheme.to_owned(), &name);
    }
    let address = with_default_port(&normalize_host(scheme, &host, port), port);
    normalize_name(format!("{scheme}://{address}{path}"), &name)
}

/// Resolves the alias of a namespace's scheme and adds its default port, for the four schemes that rules 2 know.
fn canonicalize_namespace_under_rules_2(namespace: &str) -> String {
    let Some(NamespaceUri { scheme: written_scheme, host, path }) = NamespaceUri::parse(namespace) else {
        return namespace.to_owned();
    };
    let (scheme, port, _) = scheme_conventions(&written_scheme);
    let is_known = ["postgres", "mysql", "s3", "gs"].contains(&scheme);
    let (scheme, port) = if is_known { (scheme, port) } else { (&*written_scheme, "") };
    format!("{scheme}://{}{path}", with_default_port(&host, port))
}

/// Returns the whole path of a file. Its `name` either continues the path in its namespace, or is a complete
/// URI that repeats the namespace.
fn full_file_path(namespace_path: &str, name: &str) -> String {
    let Some((_, host_and_path)) = name.split_once("://") else { return format!("{namespace_path}/{name}") };
    let path_start = host_and_path.find('/').unwrap_or(host_and_path.len());
    host_and_path[path_start..].to_owned()
}

const QUOTE_CHARACTERS: [char; 2] = ['"', '`'];

/// Maps the alternative spellings of a service's host to one. `default_port` is empty for a service that has
/// no port of its own.
fn normalize_host(scheme: &str, host: &str, default_port: &str) -> String {
    // Such a service is reached over HTTPS, so port 443 is redundant.
    let host = if default_port.is_empty() { host.trim_end_matches(":443") } else { host };
    match scheme {
        "snowflake" => host.trim_end_matches(".snowflakecomputing.com").replace('_', "-"),
        // Azure serves the same storage under both host names.
        "abfss" => host.replace(".blob.core.", ".dfs.core."),
        // SQL Server writes `host,port`.
        "mssql" => host.replace(',', ":"),
        "fabric-warehouse" => {
            let host = host.replace(',', ":");
            // The host's second label may name a zone, such as `z12`, which is not part of its identity.
            let is_zone =
                |index: usize, label: &str| index == 1 && label.len() == 3 && label.starts_with('z');
            let labels = host.trim_end_matches(":1433").split('.').enumerate();
            let kept = labels.filter(|(index, label)| !is_zone(*index, label));
            Vec::from_iter(kept.map(|(_, label)| label)).join(".")
        }
        _ => host.to_owned(),
    }
}

/// Returns the number of leading path components that name the table, excluding trailing `key=value`
/// partitions and a file inside them. In `data/env=prod/orders` the partition is not trailing, so all
/// components name the table.
fn count_table_components(parts: &[&str]) -> usize {
    let is_file = |part: &&str| !part.contains('=') && (part.contains('.') || part.starts_with("part-"));
    let directories = &parts[..parts.len() - usize::from(parts.last().is_some_and(is_file))];
    let last = directories.iter().rposition(|part| !part.contains('='));
    last.map(|last| last + 1).filter(|end| *end < directories.len()).unwrap_or(parts.len())
}

/// Normalizes a name by the convention of its storage system, and splits off the partition that it selects.
fn normalize_name(namespace: String, name: &str) -> CanonicalName {
    let unquoted = |name: &str| name.replace(['"', '`', '[', ']'], "");
    let (scheme, _, style) = scheme_conventions(scheme_of(&namespace));
    let mut rows = RowSet::default();
    let mut partition = String::new();
    let name = match style {
        NamingStyle::Table if scheme == "bigquery" => {
            // BigQuery also accepts `project:dataset.table`, and `table$20260301` selects a partition.
            let name = unquoted(name).replace(':', ".");
            let (table, decorator) = name.split_once('$').unwrap_or((&name, ""));
            rows = subset::rows_under_path(decorator);
            table.to_owned()
        }
        NamingStyle::Table => unquoted(name),
        NamingStyle::LowerTable => unquoted(name).to_lowercase(),
        // Every second piece is inside quotes, and keeps its case.
        NamingStyle::UpperTable => {
            let pieces = name.split('"').enumerate();
            pieces
                .map(|(index, text)| if index % 2 == 0 { text.to_uppercase() } else { text.to_owned() })
                .collect()
        }
        NamingStyle::Object | NamingStyle::Path => {
            let parts = Vec::from_iter(name.split('/').filter(|part| !part.is_empty()));
            let (table_parts, partition_parts) = parts.split_at(count_table_components(&parts));
            partition = partition_parts.iter().flat_map(|part| ["/", part]).collect();
            rows = subset::rows_under_path(&partition);
            // Object keys have no leading slash, and only a local file's path can be relative.
            let is_absolute = style == NamingStyle::Path && (scheme != "file" || name.starts_with('/'));
            let is_root = parts.is_empty();
            let leading_slash = if is_absolute || is_root { "/" } else { "" };
            format!("{leading_slash}{}", table_parts.join("/"))
        }
        NamingStyle::Stream | NamingStyle::Other => name.replace(QUOTE_CHARACTERS, ""),
    };
    CanonicalName { dataset: Dataset { namespace, name }, rows, partition }
}

/// Copies each data set's gauges under the alternative spellings of its name that policies use. Each entry of
/// `wanted` is the namespace and the name that a policy selects, and either may be absent.
pub fn copy_gauges_to_alternate_names(
    gauges: &mut Vec<Gauge>,
    wanted: &BTreeSet<(Option<&str>, Option<&str>)>,
) {
    let namespaces = gauges.iter().filter_map(GaugeName::of).map(|own| own.namespace).collect();
    let spellings = index_by_canonical_name(wanted, namespaces);

    let mut copies = Vec::new();
    for gauge in gauges.iter() {
        let Some(own) = GaugeName::of(gauge) else { continue };
        // A policy selects this gauge either by its name, or by its namespace alone.
        let by_name = CanonicalSelector { namespace: own.namespace, name: Some(own.name.to_owned()) };
        let by_namespace = CanonicalSelector { namespace: own.namespace, name: None };
        let matching = spellings.get(&by_name).into_iter().chain(spellings.get(&by_namespace)).flatten();

        let mut alternates: BTreeSet<_> = matching.map(|spelling| spelling.complete_with(own)).collect();
        alternates.remove(&own); // The gauge already exists under its canonical name.
        for alternate in alternates {
            copies.push(Gauge { attributes: alternate.to_attributes(), ..*gauge });
        }
    }
    gauges.append(&mut copies);
}

/// The name of a data set in a gauge's attributes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct GaugeName<'a> {
    namespace: &'a str,
    name: &'a str,
}

impl<'a> GaugeName<'a> {
    /// Returns the name of the data set that a gauge describes, if it describes one.
    fn of(gauge: &'a Gauge) -> Option<Self> {
        let [("dataset", name), ("namespace", namespace)] = &gauge.attributes[..] else { return None };
        Some(Self { namespace, name })
    }

    fn to_attributes(self) -> Vec<(&'static str, String)> {
        vec![("dataset", self.name.to_owned()), ("namespace", self.namespace.to_owned())]
    }
}

/// A data set as a policy spells it. An absent part matches any data set.
struct Spelling<'a> {
    namespace: Option<&'a str>,
    name: Option<&'a str>,
}

impl<'a> Spelling<'a> {
    /// Returns this spelling, with each absent part taken from `own`.
    fn complete_with(&self, own: GaugeName<'a>) -> GaugeName<'a> {
        GaugeName { namespace: self.namespace.unwrap_or(own.namespace), name: self.name.unwrap_or(own.name) }
    }
}

/// The data sets that a [`Spelling`] selects, in canonical form.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CanonicalSelector<'a> {
    namespace: &'a str,
    /// `None` selects every data set in the namespace.
    name: Option<String>,
}

/// Groups the `wanted` spellings, each a namespace and a name, by what they select. Leaves out those that
/// belong to none of the canonical `namespaces`.
fn index_by_canonical_name<'a>(
    wanted: &BTreeSet<(Option<&'a str>, Option<&'a str>)>,
    namespaces: BTreeSet<&'a str>,
) -> BTreeMap<CanonicalSelector<'a>, Vec<Spelling<'a>>> {
    let mut spellings: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for canonical_namespace in namespaces {
        for &(namespace, name) in wanted {
            // A name's canonical form depends on its namespace, so one without a namespace is tried in each.
            let tried_namespace = namespace.unwrap_or(canonical_namespace);
            let canonical =
                canonicalize_name(tried_namespace, name.unwrap_or_default(), RulesVersion::Three).dataset;
            if canonical.namespace == canonical_namespace {
                let canonical_name = name.is_some().then_some(canonical.name);
                let selector = CanonicalSelector { namespace: canonical_namespace, name: canonical_name };
                spellings.entry(selector).or_default().push(Spelling { namespace, name });
            }
        }
    }
    spellings
}
