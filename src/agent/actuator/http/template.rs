//! Text templates with placeholders such as `{slots}` or `{secret.token}`.
//!
//! This module does no I/O. Invariant: a template uses only placeholders that have a value in its request, so
//! rendering cannot fail. A rendered value cannot break out of the string, header or path that contains it.

use std::collections::BTreeMap;

use quorate_engines::{REDACTION_MARKER, Secret, percent_encode_value};
use quorate_runtime::config_file::closest_name;

/// A built-in placeholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(super) enum Placeholder {
    /// The number of slots to set.
    Slots,
    /// The numeric value to set.
    Number,
    /// The named value to select.
    Choice,
    /// The policy that triggered the notification.
    Policy,
    /// The start time of the symptom that triggered the notification, formatted like
    /// 2026-01-31T12:00:00.000Z.
    Since,
    /// The series that the notification is about.
    Series,
    /// Whether to pause the target: `true` or `false`.
    Paused,
    /// The state to set: `paused` or `running`.
    State,
    Target,
    /// The plan's sequence number.
    Seq,
    Plan,
    /// An idempotency key, which is identical for all retries of one change and differs between changes.
    Key,
}

impl Placeholder {
    pub(super) fn name(self) -> &'static str {
        self.into()
    }
}

/// The prefix of a `{secret.NAME}` placeholder, which stands for a secret.
const SECRET_PREFIX: &str = "secret.";
/// The prefix of a `{target.NAME}` placeholder, which stands for a part of the target's name.
const LABEL_PREFIX: &str = "target.";

/// A part of a template: literal text, or a placeholder that is filled in for each request.
#[derive(Clone, Debug, PartialEq, Eq)]
enum TemplateSegment {
    Text(String),
    /// A built-in placeholder.
    Word(Placeholder),
    /// The secret with this name.
    Secret(String),
    /// The part of the target's name that this placeholder of its pattern has matched.
    Label(String),
}

/// A parsed template in which every placeholder is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TextTemplate(Vec<TemplateSegment>);

/// A placeholder that is unknown, or is not allowed in this request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BadPlaceholder {
    /// The placeholder, including its braces.
    pub(super) placeholder: String,
    pub(super) message: String,
}

/// The placeholders and secrets that a template may use.
#[derive(Clone, Copy, Debug)]
pub(super) struct AllowedPlaceholders<'a> {
    pub(super) placeholders: &'a [Placeholder],
    pub(super) secrets: &'a [&'a str],
}

/// The values to substitute for placeholders. A placeholder that the request does not use needs no value.
#[derive(Clone, Debug, Default)]
pub(super) struct PlaceholderValues {
    pub(super) placeholders: BTreeMap<Placeholder, String>,
    pub(super) secrets: BTreeMap<String, Secret>,
    pub(super) labels: BTreeMap<String, String>,
}

/// The escaping applied to a value, so that it cannot break out of its context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueEscaping {
    /// No escaping.
    Plain,
    /// For URLs: all but unreserved characters are percent-encoded. Secrets are inserted unescaped, because a
    /// webhook's secret is part or all of its URL.
    Url,
    /// For form bodies: all but unreserved characters are percent-encoded.
    Encoded,
    /// JSON string escaping. The value may appear inside or outside a JSON string.
    Json,
}

impl TextTemplate {
    /// Parses a template. `{` starts a placeholder only if a name and `}` follow, so JSON needs no escaping.
    pub(super) fn parse(text: &str, allowed: AllowedPlaceholders<'_>) -> Result<Self, BadPlaceholder> {
        let mut segments = Vec::new();
        let mut literal = String::new();
        let mut rest = text;
        while let Some(open) = rest.find('{') {
            let after = &rest[open + 1..];
            let name = after.split_once('}').map(|(name, _)| name).filter(|name| is_placeholder_name(name));
            let Some(name) = name else {
                // This brace is ordinary text.
                literal.push_str(&rest[..=open]);
                rest = after;
                continue;
            };
            literal.push_str(&rest[..open]);
            if !literal.is_empty() {
                segments.push(TemplateSegment::Text(std::mem::take(&mut literal)));
            }
            segments.push(allowed.resolve(name)?);
            rest = &after[name.len() + 1..];
        }
        literal.push_str(rest);
        if !literal.is_empty() {
            segments.push(TemplateSegment::Text(literal));
        }
        Ok(Self(segments))
    }

    /// Creates a template without placeholders.
    pub(super) fn from_literal(text: &str) -> Self {
        Self(vec![TemplateSegment::Text(text.to_owned())])
    }

    /// Returns the text with its placeholders replaced.
    pub(super) fn render(&self, values: &PlaceholderValues, escaping: ValueEscaping) -> String {
        let mut text = String::new();
        for segment in &self.0 {
            match segment {
                TemplateSegment::Text(plain) => text.push_str(plain),
                TemplateSegment::Word(word) => {
                    let value = values.placeholders.get(word).map_or("", String::as_str);
                    push_escaped_value(&mut text, value, escaping);
                }
                TemplateSegment::Label(name) => {
                    // Labels have no values yet while the file is being validated, so a sample is used.
                    let sample = "x";
                    let value = values.labels.get(name).map_or(sample, String::as_str);
                    push_escaped_value(&mut text, value, escaping);
                }
                TemplateSegment::Secret(name) => {
                    // A secret can be part or all of a URL, so it is not percent-encoded there.
                    let escaping =
                        if escaping == ValueEscaping::Url { ValueEscaping::Plain } else { escaping };
                    push_escaped_value(
                        &mut text,
                        values.secrets.get(name).map_or("", Secret::expose),
                        escaping,
                    );
                }
            }
        }
        text
    }

    pub(super) fn uses_any_placeholder(&self, words: &[Placeholder]) -> bool {
        self.0.iter().any(|segment| matches!(segment, TemplateSegment::Word(word) if words.contains(word)))
    }

    /// Renders a URL like [`Self::render`], but replaces each secret with `(secret)` for display.
    pub(super) fn render_redacted(&self, values: &PlaceholderValues) -> String {
        let hide = |name: &String| (name.clone(), Secret::from_network(REDACTION_MARKER.to_owned()));
        let secrets = values.secrets.keys().map(hide).collect();
        self.render(&PlaceholderValues { secrets, ..values.clone() }, ValueEscaping::Url)
    }

    pub(super) fn target_placeholder_names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|segment| {
            if let TemplateSegment::Label(name) = segment { Some(name.as_str()) } else { None }
        })
    }

    pub(super) fn uses_secret(&self) -> bool {
        self.0.iter().any(|segment| matches!(segment, TemplateSegment::Secret(_)))
    }
}

impl AllowedPlaceholders<'_> {
    /// Returns the segment for the placeholder `{name}`, or an error that suggests the valid ones.
    fn resolve(&self, name: &str) -> Result<TemplateSegment, BadPlaceholder> {
        if let Some(secret) = name.strip_prefix(SECRET_PREFIX)
            && self.secrets.contains(&secret)
        {
            return Ok(TemplateSegment::Secret(secret.to_owned()));
        }
        // Labels are checked later, against the name patterns of the targets that use this file.
        if let Some(label) = name.strip_prefix(LABEL_PREFIX) {
            return Ok(TemplateSegment::Label(label.to_owned()));
        }
        if let Some(word) = self.placeholders.iter().find(|word| word.name() == name) {
            return Ok(TemplateSegment::Word(*word));
        }

        Err(self.describe_bad_placeholder(name))
    }

    /// Explains why `{name}` is not allowed, and suggests a similar placeholder or lists the valid ones.
    fn describe_bad_placeholder(&self, name: &str) -> BadPlaceholder {
        let placeholder = format!("{{{name}}}");
        let secret_names =
            Vec::from_iter(self.secrets.iter().map(|secret| format!("{SECRET_PREFIX}{secret}")));
        let mut valid_names: Vec<&str> = Vec::new();
        for allowed in self.placeholders {
            valid_names.push(allowed.name());
        }
        valid_names.extend(secret_names.iter().map(String::as_str));
        let available = Vec::from_iter(valid_names.iter().map(|name| format!("{{{name}}}"))).join(", ");
        let is_valid_in_other_requests = name.parse::<Placeholder>().is_ok();
        let message = if is_valid_in_other_requests {
            format!("{placeholder} has no value in this request; available placeholders: {available}")
        } else if let Some(near) = closest_name(name, valid_names.iter().copied()) {
            format!("unknown placeholder {placeholder}; did you mean {{{near}}}?")
        } else {
            format!("unknown placeholder {placeholder}; available placeholders: {available}")
        };
        BadPlaceholder { placeholder, message }
    }
}

fn is_placeholder_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

fn push_escaped_value(text: &mut String, value: &str, escaping: ValueEscaping) {
    match escaping {
        ValueEscaping::Plain => text.push_str(value),
        ValueEscaping::Url | ValueEscaping::Encoded => text.push_str(&percent_encode_value(value)),
        ValueEscaping::Json => {
            // Escape as a JSON string and strip the quotes. A number or `true` is unchanged.
            let quoted = serde_json::Value::String(value.to_owned()).to_string();
            text.push_str(&quoted[1..quoted.len() - 1]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AllowedPlaceholders, Placeholder, PlaceholderValues, Secret, TextTemplate, ValueEscaping};

    const ALLOWED_PLACEHOLDERS: AllowedPlaceholders<'_> = AllowedPlaceholders {
        placeholders: &[Placeholder::Slots, Placeholder::Target, Placeholder::Seq],
        secrets: &["token"],
    };

    fn example_placeholder_values() -> PlaceholderValues {
        PlaceholderValues {
            placeholders: [
                (Placeholder::Slots, "6"),
                (Placeholder::Target, "airflow/a \"b\""),
                (Placeholder::Seq, "37"),
            ]
            .map(|(word, value)| (word, value.to_owned()))
            .into(),
            secrets: [("token".to_owned(), Secret::from_network("s3 cret".to_owned()))].into(),
            labels: [("pool".to_owned(), "a:b".to_owned())].into(),
        }
    }

    #[test]
    fn placeholders_are_replaced_and_json_braces_are_preserved() {
        let rows = [
            ("", ValueEscaping::Plain, ""),
            ("/{target.pool}", ValueEscaping::Url, "/a%3Ab"),
            ("no placeholder", ValueEscaping::Plain, "no placeholder"),
            ("{slots}", ValueEscaping::Json, "6"),
            (
                r#"{"slots":{slots},"of":"{target}","a":{}}"#,
                ValueEscaping::Json,
                r#"{"slots":6,"of":"airflow/a \"b\"","a":{}}"#,
            ),
            (
                "http://h/pools/{target}?n={seq}",
                ValueEscaping::Url,
                "http://h/pools/airflow%2Fa%20%22b%22?n=37",
            ),
            ("Bearer {secret.token}", ValueEscaping::Plain, "Bearer s3 cret"),
            (
                "http://h/{secret.token}/{target}",
                ValueEscaping::Url,
                "http://h/s3 cret/airflow%2Fa%20%22b%22",
            ),
            ("key={secret.token}", ValueEscaping::Encoded, "key=s3%20cret"),
            ("{{slots}}", ValueEscaping::Plain, "{6}"),
            ("{ slots } {", ValueEscaping::Plain, "{ slots } {"),
            ("{slots", ValueEscaping::Plain, "{slots"),
            ("é{slots}é", ValueEscaping::Plain, "é6é"),
        ];
        for (text, escaping, expected) in rows {
            let template = TextTemplate::parse(text, ALLOWED_PLACEHOLDERS)
                .unwrap_or_else(|error| panic!("{text}: {error:?}"));
            assert_eq!(template.render(&example_placeholder_values(), escaping), expected, "{text}");
        }
    }

    #[test]
    fn a_value_cannot_break_out_of_its_json_string() {
        let mut values = example_placeholder_values();
        for hostile in ["\"", "\\", "a\"b\\", "\"}{\"", "\u{1}\n", "\"\""] {
            values.placeholders.insert(Placeholder::Target, hostile.to_owned());
            let template = TextTemplate::parse(r#"["{target}"]"#, ALLOWED_PLACEHOLDERS).expect("it is known");
            let rendered = template.render(&values, ValueEscaping::Json);
            assert_eq!(
                serde_json::from_str::<Vec<String>>(&rendered).expect("it is JSON"),
                [hostile],
                "{rendered}"
            );
        }
    }

    #[test]
    fn an_unknown_placeholder_error_suggests_the_closest_match() {
        let rows = [
            ("{slot}", "{slot}", "did you mean {slots}?"),
            ("{Slots}", "{Slots}", "did you mean {slots}?"),
            ("{secret.tokn}", "{secret.tokn}", "did you mean {secret.token}?"),
            (
                "{temperature}",
                "{temperature}",
                "available placeholders: {slots}, {target}, {seq}, {secret.token}",
            ),
            ("{key}", "{key}", "has no value in this request; available placeholders: {slots}"),
        ];
        for (text, placeholder, message) in rows {
            let error = TextTemplate::parse(text, ALLOWED_PLACEHOLDERS).expect_err(text);
            assert_eq!(error.placeholder, placeholder);
            assert!(error.message.contains(message), "{}", error.message);
        }
    }
}
