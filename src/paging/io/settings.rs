//! The settings that say where pages go. A sender's configuration file has them at its top level.
//!
//! Invariant: a secret is read only from a file or the environment, and is sent only over TLS or to this machine.

use serde::Deserialize;
use std::{
    collections::BTreeSet,
    fmt,
    path::{Path, PathBuf},
};
use toml::Spanned;

use crate::address::Address;
use quorate_paging::{Channel, Destination, Route};
use quorate_runtime::{
    config_file::{ConfigError, ConfigText, suggestion_suffix},
    http::client::is_confidential,
    text_file,
};
use quorate_types::Digest;

/// The name of the destination that `webhook_url_file` sets.
const WEBHOOK: &str = "webhook";
const PAGERDUTY_URL: &str = "https://events.pagerduty.com";
/// The number of destinations of one sender. Each has a copy of every open page.
const MAX_DESTINATIONS: usize = 64;

/// A `[[destination]]` table.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DestinationText {
    name: Option<String>,
    #[serde(rename = "type")]
    service: Service,
    url: Option<String>,
    url_file: Option<PathBuf>,
    url_env: Option<String>,
    key_file: Option<PathBuf>,
    key_env: Option<String>,
}

/// The place of a secret.
#[derive(Clone, Copy, Debug)]
enum SecretPlace<'a> {
    File(&'a Path),
    Environment(&'a str),
}

/// A `[[route]]` table.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RouteText {
    name: Option<String>,
    owner: Option<String>,
    tag: Option<String>,
    to: Spanned<Vec<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Service {
    Slack,
    Teams,
    PagerDuty,
    Alertmanager,
}

/// The settings as a configuration file has them.
#[derive(Clone, Copy, Debug)]
pub struct PagerText<'a> {
    pub source: ConfigText<'a>,
    pub destinations: &'a [Spanned<DestinationText>],
    pub routes: &'a [RouteText],
    pub webhook_url_file: Option<&'a Path>,
    pub heartbeat_url_file: Option<&'a Path>,
    pub heartbeat_url_env: Option<&'a str>,
    pub send_error_text: Option<bool>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PagerSettings {
    pub(crate) receivers: Vec<Receiver>,
    pub(crate) routes: Vec<Route>,
    pub(crate) heartbeat: Option<Address>,
    pub(crate) omits_error_text: bool,
}

/// A destination, and how to reach it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Receiver {
    pub(crate) destination: Destination,
    pub(crate) service: Service,
    pub(crate) address: Address,
    pub(crate) routing_key: Option<String>,
}

impl PagerSettings {
    /// Adds the Slack-compatible destination `webhook`, unless it is there.
    pub fn add_webhook(&mut self, url: &str) {
        if let Some(address) = Address::parse(url)
            && !self.receivers.iter().any(|receiver| receiver.destination.name == WEBHOOK)
        {
            self.receivers.insert(0, Receiver::new(WEBHOOK, Service::Slack, address, None));
        }
    }

    /// Adds the destinations and routes of `other`. A destination whose name is taken is left out.
    pub fn extend(&mut self, other: Self) {
        for receiver in other.receivers {
            if self.receivers.iter().all(|own| own.destination.name != receiver.destination.name) {
                self.receivers.push(receiver);
            }
        }
        self.routes.extend(other.routes);
        self.omits_error_text |= other.omits_error_text;
    }

    #[must_use]
    pub const fn has_destinations(&self) -> bool {
        !self.receivers.is_empty()
    }

    #[must_use]
    pub const fn has_heartbeat(&self) -> bool {
        self.heartbeat.is_some()
    }

    #[must_use]
    pub fn routes(&self) -> &[Route] {
        &self.routes
    }

    #[must_use]
    pub const fn omits_error_text(&self) -> bool {
        self.omits_error_text
    }

    /// Iterates over the keys whose values differ in `other`, except for `webhook_url_file`.
    pub fn changed_keys(&self, other: &Self) -> impl Iterator<Item = &'static str> {
        // The destination `webhook` comes from `webhook_url_file`, not from a `[[destination]]` table.
        let is_table = |receiver: &&Receiver| receiver.destination.name != WEBHOOK;
        let differs = [
            (
                "destination",
                !self.receivers.iter().filter(is_table).eq(other.receivers.iter().filter(is_table)),
            ),
            ("route", self.routes != other.routes),
            ("heartbeat_url_file", self.heartbeat != other.heartbeat),
            ("send_error_text", self.omits_error_text != other.omits_error_text),
        ];
        differs.into_iter().filter_map(|(key, differs)| differs.then_some(key))
    }
}

impl PagerText<'_> {
    /// Checks everything but the files that the settings name.
    pub fn check(&self) -> Result<(), ConfigError> {
        let mut names = BTreeSet::new();
        // `webhook_url_file` defines a destination with a fixed name.
        if self.webhook_url_file.is_some() {
            names.insert(WEBHOOK);
        }
        for table in self.destinations {
            let error = |message: String| self.source.error(table.span(), message);
            let name = table.get_ref().name();
            if let Some(problem) = table.get_ref().problem() {
                return Err(error(problem.to_owned()));
            }
            if !names.insert(name) {
                return Err(error(format!(
                    "two destinations are called {name}; give this one another `name`"
                )));
            }
            if names.len() > MAX_DESTINATIONS {
                return Err(error(format!("there can be at most {MAX_DESTINATIONS} destinations")));
            }
        }
        for RouteText { to, .. } in self.routes {
            let error = |message: String| self.source.error(to.span(), message);
            if to.get_ref().is_empty() {
                return Err(error("to: name at least one destination".to_owned()));
            }
            if let Some(unknown) = to.get_ref().iter().find(|name| !names.contains(name.as_str())) {
                let suggestion = suggestion_suffix(unknown, names.iter().copied());
                return Err(error(format!("to: no destination is called {unknown:?}{suggestion}")));
            }
        }
        Ok(())
    }

    /// Checks the settings, and reads their files, whose paths are relative to `directory`.
    pub fn read(&self, directory: &Path) -> Result<PagerSettings, ConfigError> {
        self.check()?;
        let mut receivers = Vec::new();
        if let Some(file) = self.webhook_url_file {
            let address = SecretPlace::File(file).read_address(directory)?;
            let routing_key = None;
            receivers.push(Receiver::new(WEBHOOK, Service::Slack, address, routing_key));
        }
        for table in self.destinations {
            receivers.push(table.get_ref().read(directory)?);
        }
        let heartbeat = SecretPlace::either(self.heartbeat_url_file, self.heartbeat_url_env);
        Ok(PagerSettings {
            receivers,
            routes: self.routes.iter().map(RouteText::to_route).collect(),
            heartbeat: heartbeat.map(|place| place.read_address(directory)).transpose()?,
            omits_error_text: self.send_error_text == Some(false),
        })
    }
}

impl RouteText {
    #[must_use]
    pub fn to_route(&self) -> Route {
        let Self { name, owner, tag, to } = self;
        Route { name: name.clone(), owner: owner.clone(), tag: tag.clone(), to: to.get_ref().clone() }
    }
}

impl DestinationText {
    fn name(&self) -> &str {
        self.name.as_deref().unwrap_or(match self.service {
            Service::Slack => "slack",
            Service::Teams => "teams",
            Service::PagerDuty => "pagerduty",
            Service::Alertmanager => "alertmanager",
        })
    }

    fn secret_url(&self) -> Option<SecretPlace<'_>> {
        SecretPlace::either(self.url_file.as_deref(), self.url_env.as_deref())
    }

    fn key(&self) -> Option<SecretPlace<'_>> {
        SecretPlace::either(self.key_file.as_deref(), self.key_env.as_deref())
    }

    /// Returns the message for the first invalid setting in this table, if any.
    fn problem(&self) -> Option<&'static str> {
        let is_name_character =
            |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
        let name = self.name();
        let is_pagerduty = self.service == Service::PagerDuty;
        if !(1..=64).contains(&name.len()) || !name.chars().all(is_name_character) {
            Some("name: use up to 64 letters, digits, `-`, `_` and `.`")
        } else if name == "database" {
            Some("name: the status uses `database` for Postgres, so choose another")
        } else if self.url_file.is_some() && self.url_env.is_some() {
            Some("set either `url_file` or `url_env`, not both")
        } else if self.key_file.is_some() && self.key_env.is_some() {
            Some("set either `key_file` or `key_env`, not both")
        } else if is_pagerduty && self.key().is_none() {
            Some("set `key_file` to a file with the integration key of the Events API v2")
        } else if !is_pagerduty && self.key().is_some() {
            Some("only PagerDuty has a `key_file`")
        } else {
            self.url_problem()
        }
    }

    /// Returns the message for a URL that is missing or invalid, or that would expose a secret.
    fn url_problem(&self) -> Option<&'static str> {
        let has_secret_url = self.secret_url().is_some();
        let is_webhook = matches!(self.service, Service::Slack | Service::Teams);
        if is_webhook && (self.url.is_some() || !has_secret_url) {
            return Some("a webhook's URL is a secret: save it in a file, and set only `url_file`");
        }
        let Some(url) = &self.url else {
            // PagerDuty has a default URL.
            let needs_url = self.service == Service::Alertmanager && !has_secret_url;
            return needs_url.then_some("set `url`, such as \"http://alertmanager:9093\"");
        };
        if has_secret_url {
            return Some("set either `url` or `url_file`, not both");
        }
        let Some(address) = Address::parse(url) else {
            return Some("url: it must start with https:// or http://");
        };
        if address.authorization.is_some() {
            return Some("url: it has a password, so save it in a file, and set `url_file`");
        }
        if self.service == Service::PagerDuty && !is_confidential(&address.url) {
            return Some("url: it must start with https://, because each request has the integration key");
        }
        None
    }

    /// Reads the secrets of a table that has been checked, and completes the URL with the service's API path.
    fn read(&self, directory: &Path) -> Result<Receiver, ConfigError> {
        let mut address = match self.secret_url() {
            Some(place) => place.read_address(directory)?,
            None => {
                Address::parse(self.url.as_deref().unwrap_or(PAGERDUTY_URL)).expect("the URL was checked")
            }
        };
        let path = match self.service {
            Service::Slack | Service::Teams => None,
            Service::PagerDuty => Some("/v2/enqueue"),
            Service::Alertmanager => Some("/api/v2/alerts"),
        };
        if let Some(path) = path {
            // The configured URL may end with the path already.
            address.url = format!("{}{path}", address.url.trim_end_matches('/').trim_end_matches(path));
        }
        let routing_key = self.key().map(|place| place.read_word(directory, "the key")).transpose()?;
        Ok(Receiver::new(self.name(), self.service, address, routing_key))
    }
}

impl Receiver {
    pub(crate) fn new(name: &str, service: Service, address: Address, routing_key: Option<String>) -> Self {
        let channel = match service {
            Service::Slack | Service::Teams => Channel::Chat,
            Service::PagerDuty => Channel::Pager,
            Service::Alertmanager => Channel::Alertmanager,
        };
        // The fingerprint is stored to detect a changed address, so it is a digest that reveals no secret.
        let identity = format!("{} {}", address.url, routing_key.as_deref().unwrap_or_default());
        let fingerprint = format!("{:.8}", Digest::of(identity.as_bytes()).to_string());
        Self {
            destination: Destination { name: name.to_owned(), channel, fingerprint },
            service,
            address,
            routing_key,
        }
    }
}

impl fmt::Debug for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver").field("destination", &self.destination).finish_non_exhaustive()
    }
}

impl<'a> SecretPlace<'a> {
    fn either(file: Option<&'a Path>, variable: Option<&'a str>) -> Option<Self> {
        file.map(Self::File).or(variable.map(Self::Environment))
    }

    fn error(self, directory: &Path, message: impl Into<String>) -> ConfigError {
        let place = match self {
            Self::File(file) => directory.join(file).display().to_string(),
            Self::Environment(name) => format!("the variable {name}"),
        };
        ConfigError::for_whole_file(&place, message)
    }

    /// Reads a secret, which must be a single word. `what` names it in an error.
    fn read_word(self, directory: &Path, what: &str) -> Result<String, ConfigError> {
        let text = match self {
            Self::File(file) => text_file::read(&directory.join(file))
                .map_err(|cause| self.error(directory, format!("cannot be read: {cause}")))?,
            Self::Environment(name) => {
                std::env::var(name).map_err(|_| self.error(directory, "it is not set"))?
            }
        };
        let word = text.trim();
        if word.is_empty() || word.contains(char::is_whitespace) {
            return Err(self.error(directory, format!("expected {what} alone")));
        }
        Ok(word.to_owned())
    }

    fn read_address(self, directory: &Path) -> Result<Address, ConfigError> {
        let address = Address::parse(&self.read_word(directory, "the URL")?);
        let expected =
            "expected the URL alone; it must start with https://, or with http:// for this machine";
        address.filter(|address| is_confidential(&address.url)).ok_or_else(|| self.error(directory, expected))
    }
}
