//! Validates an HTTP response against docs/openapi.json. It sends no requests. Invariant: a response passes
//! only if its status and every member of its JSON body are documented.

use std::{collections::BTreeSet, sync::LazyLock};

use axum::{http::header, response::Response};
use http_body_util::BodyExt as _;
use serde_json::{Map, Value};

/// Asserts that the response matches the OpenAPI document, and returns it unchanged.
pub async fn assert_matches_openapi(method: &str, target: &str, response: Response) -> Response {
    /// The OpenAPI document, read at run time because it may have changed since this program was compiled.
    static DOCUMENT: LazyLock<Value> = LazyLock::new(|| {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi.json");
        serde_json::from_slice(&std::fs::read(path).expect("it is committed")).expect("it is JSON")
    });
    let (head, body) = response.into_parts();
    let body = body.collect().await.expect("the body is in memory").to_bytes();
    let kind = head.headers.get(header::CONTENT_TYPE).map(|kind| kind.to_str().expect("it is text"));
    let objection = find_mismatch(&DOCUMENT, (method, target), (head.status.as_u16(), kind), &body);
    assert_eq!(objection, None);
    Response::from_parts(head, body.into())
}

/// Returns how a response differs from the OpenAPI document, or `None` if it matches. The request is given as
/// a method and a target, and the response as a status and a media type, which defaults to JSON. A body is
/// validated only if it is JSON and has a documented schema.
pub fn find_mismatch(
    document: &Value,
    (method, target): (&str, &str),
    (status, kind): (u16, Option<&str>),
    body: &[u8],
) -> Option<String> {
    let path = target.split('?').next().unwrap_or_default();
    let mismatch =
        |why: &str| Some(format!("{method} {path} responded with {status} and content type {kind:?}: {why}"));
    let Some(response) = documented_response(document, method, path, status) else {
        return mismatch("this response is not documented");
    };
    let Some(content) = response["content"].as_object() else {
        return if body.is_empty() {
            None
        } else {
            mismatch("the response has a body, but none is documented")
        };
    };
    let Some((name, media_type)) = documented_media_type(content, kind) else {
        return mismatch("this content type is not documented");
    };
    if !name.ends_with("json") {
        return None; // Only JSON bodies are validated.
    }
    // Any JSON matches a media type that has no schema.
    let schema = media_type.get("schema")?;
    match serde_json::from_slice(body) {
        Ok(value) => {
            let why = SchemaValidator { document }.validate(schema, &value).err()?;
            mismatch(&format!("{why}, in {value}"))
        }
        Err(error) => mismatch(&error.to_string()),
    }
}

/// Returns the document's description of the response with this status to a request.
fn documented_response<'a>(document: &'a Value, method: &str, path: &str, status: u16) -> Option<&'a Value> {
    let paths = document["paths"].as_object().expect("`paths` is an object");
    let (_, methods) = paths.iter().find(|(template, _)| matches_path_template(path, template))?;
    methods[method.to_lowercase()]["responses"].get(status.to_string())
}

/// Returns the name and description of the media type in `content` that a `Content-Type` header names.
/// Without that header, returns the documented JSON type, or the only documented type.
fn documented_media_type<'a>(
    content: &'a Map<String, Value>,
    content_type: Option<&str>,
) -> Option<(&'a String, &'a Value)> {
    let Some(content_type) = content_type else {
        return content.iter().find(|(name, _)| name.ends_with("json") || content.len() == 1);
    };
    let without_parameters = content_type.split(';').next().unwrap_or_default();
    content.get_key_value(without_parameters)
}

fn matches_path_template(path: &str, template: &str) -> bool {
    let parts = path.split('/');
    let wanted = template.split('/');
    parts.clone().count() == wanted.clone().count()
        && parts.zip(wanted).all(|(part, wanted)| part == wanted || wanted.starts_with('{'))
}

/// The reason that a value does not match its schema.
#[derive(Debug, thiserror::Error)]
enum SchemaError {
    #[error("the schema allows no value here")]
    NoValueAllowed,
    #[error("`{0}` is not documented")]
    Undocumented(String),
    #[error("the reference {0} does not resolve")]
    UnresolvedReference(String),
    #[error("this validator does not support the keyword {0}")]
    UnsupportedKeyword(String),
    #[error("the schema keyword {keyword} requires {rule}, but the value is {value}")]
    Violated { keyword: String, rule: String, value: String },
}

type DocumentedMembers<'a> = Result<BTreeSet<&'a str>, SchemaError>;

/// A validator for the subset of JSON Schema that the OpenAPI document uses. Any other keyword is an error.
struct SchemaValidator<'a> {
    document: &'a Value,
}

impl<'a> SchemaValidator<'a> {
    /// Checks that the value matches the schema and has no undocumented members.
    fn validate(&self, schema: &'a Value, value: &'a Value) -> Result<(), SchemaError> {
        let Some(schema) = schema.as_object() else {
            // The schema `true` allows every value, and `false` allows none.
            return if *schema == Value::Bool(true) { Ok(()) } else { Err(SchemaError::NoValueAllowed) };
        };
        let known = self.documented_members(schema, value)?;
        match json_object_members(value).find(|(name, _)| !known.contains(name.as_str())) {
            Some((name, _)) => Err(SchemaError::Undocumented(name.clone())),
            None => Ok(()),
        }
    }

    /// Checks the value against each keyword of the schema, and returns the members that the schema
    /// documents.
    fn documented_members(&self, schema: &'a Map<String, Value>, value: &'a Value) -> DocumentedMembers<'a> {
        let mut known = BTreeSet::new();
        for (keyword, rule) in schema {
            known.extend(self.check_keyword(schema, keyword, rule, value)?);
        }
        Ok(known)
    }

    /// Validates each (name, value, schema) of an object's members, and returns the names.
    fn validate_members(
        &self,
        members: impl Iterator<Item = (&'a String, &'a Value, &'a Value)>,
    ) -> DocumentedMembers<'a> {
        let mut names = BTreeSet::new();
        for (name, member, schema) in members {
            self.validate(schema, member)?;
            names.insert(name.as_str());
        }
        Ok(names)
    }

    /// Checks `value` against one keyword of `schema`, whose argument is `rule`. Returns the members of
    /// `value` that the keyword documents.
    fn check_keyword(
        &self,
        schema: &'a Map<String, Value>,
        keyword: &str,
        rule: &'a Value,
        value: &'a Value,
    ) -> DocumentedMembers<'a> {
        // Depending on the keyword, `rule` is a list or a single value.
        let list = || rule.as_array().into_iter().flatten();
        let mut names = list().chain([rule]).filter_map(Value::as_str);
        // A keyword that documents members returns them from its arm. Any other only decides whether the
        // value is valid.
        let is_satisfied = match keyword {
            "$ref" => {
                let pointer = rule.as_str().and_then(|pointer| pointer.strip_prefix('#'));
                let schema = pointer.and_then(|pointer| self.document.pointer(pointer)?.as_object());
                let schema = schema.ok_or_else(|| SchemaError::UnresolvedReference(rule.to_string()))?;
                return self.documented_members(schema, value);
            }
            "properties" => {
                let described = json_object_members(value)
                    .filter_map(|(name, member)| Some((name, member, rule.get(name)?)));
                return self.validate_members(described);
            }
            // Next to `patternProperties`, this keyword only forbids names that match no pattern. The Rust
            // types already enforce those patterns.
            "additionalProperties" if schema.contains_key("patternProperties") => true,
            "additionalProperties" => return self.validate_other_members(schema, rule, value),
            "patternProperties" => {
                // Patterns are not evaluated: the first pattern's schema applies to every other member.
                let first_pattern = json_object_members(rule).next();
                return self.validate_other_members(
                    schema,
                    first_pattern.map_or(rule, |(_, rule)| rule),
                    value,
                );
            }
            "oneOf" | "anyOf" => {
                let schemas = list().filter_map(Value::as_object);
                let fitting: Vec<_> =
                    schemas.filter_map(|schema| self.documented_members(schema, value).ok()).collect();
                if fitting.len() == 1 || (keyword == "anyOf" && !fitting.is_empty()) {
                    return Ok(fitting.into_iter().flatten().collect());
                }
                false
            }
            "items" => {
                value.as_array().into_iter().flatten().try_for_each(|item| self.validate(rule, item))?;
                true
            }
            "prefixItems" => {
                let items = value.as_array().into_iter().flatten();
                list().zip(items).try_for_each(|(rule, item)| self.validate(rule, item))?;
                true
            }
            // A bound applies only to values of its own type.
            "minItems" => value.as_array().is_none_or(|items| Some(items.len() as u64) >= rule.as_u64()),
            "maxItems" => value.as_array().is_none_or(|items| Some(items.len() as u64) <= rule.as_u64()),
            "type" => names.any(|name| has_json_type(name, value)),
            "required" => names.all(|name| value.get(name).is_some()),
            "enum" => list().any(|one| one == value),
            "const" => rule == value,
            "minimum" => value.as_f64().is_none_or(|number| Some(number) >= rule.as_f64()),
            "maximum" => value.as_f64().is_none_or(|number| Some(number) <= rule.as_f64()),
            // These keywords are either annotations or constraints that the Rust types already enforce.
            "description" | "title" | "default" | "format" | "pattern" | "uniqueItems" => true,
            other => return Err(SchemaError::UnsupportedKeyword(other.to_owned())),
        };
        if is_satisfied {
            return Ok(BTreeSet::new());
        }
        Err(SchemaError::Violated {
            keyword: keyword.to_owned(),
            rule: rule.to_string(),
            value: value.to_string(),
        })
    }

    /// Validates against `rule` each member of `value` that the `properties` of `schema` do not name.
    fn validate_other_members(
        &self,
        schema: &'a Map<String, Value>,
        rule: &'a Value,
        value: &'a Value,
    ) -> DocumentedMembers<'a> {
        let named = schema.get("properties").and_then(Value::as_object);
        let others = json_object_members(value)
            .filter(|(name, _)| named.is_none_or(|named| !named.contains_key(*name)));
        self.validate_members(others.map(|(name, member)| (name, member, rule)))
    }
}

fn json_object_members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn has_json_type(name: &str, value: &Value) -> bool {
    match name {
        "integer" => value.is_u64() || value.is_i64(),
        "number" => value.is_number(),
        "string" => value.is_string(),
        "boolean" => value.is_boolean(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        _ => name == "null" && value.is_null(),
    }
}
