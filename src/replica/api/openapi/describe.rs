//! Builds the OpenAPI document from the descriptions that the routes provide. It has no route-specific code.
//!
//! Invariant: an operation lists exactly the scopes that the authentication middleware requires for its path.

use schemars::{
    JsonSchema, SchemaGenerator,
    generate::{Contract, SchemaSettings},
};
use serde_json::{Map, Value, json};

use quorate_api::tokens::required_scopes;

/// The authentication errors that every token-protected path can return.
pub(super) const AUTH_ERRORS: [(u16, &str); 2] = [
    (401, "The token is missing, unknown or expired"),
    (403, "The token lacks the scope that this operation requires"),
];

pub(crate) struct OpenApiBuilder {
    schemas: SchemaGenerator,
    paths: Map<String, Value>,
}

/// A builder for one OpenAPI operation, which is one HTTP method on one path.
pub(crate) struct OperationBuilder<'a> {
    schemas: &'a mut SchemaGenerator,
    value: &'a mut Value,
}

fn schema_settings(contract: Contract) -> SchemaSettings {
    SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
        settings.contract = contract;
    })
}

impl OpenApiBuilder {
    pub(crate) fn new() -> Self {
        Self { schemas: schema_settings(Contract::Serialize).into_generator(), paths: Map::new() }
    }

    pub(crate) fn get(&mut self, path: &str, summary: &str) -> OperationBuilder<'_> {
        self.operation("get", path, summary)
    }

    pub(crate) fn post(&mut self, path: &str, summary: &str) -> OperationBuilder<'_> {
        self.operation("post", path, summary)
    }

    /// Adds an operation with the token scopes that its path requires, and returns a builder for the rest.
    fn operation(&mut self, method: &str, path: &str, summary: &str) -> OperationBuilder<'_> {
        let scopes = required_scopes(path);
        let security: Vec<Value> = scopes.iter().map(|scope| json!({"token": [scope.as_str()]})).collect();
        let methods = self.paths.entry(path).or_insert_with(|| json!({}));
        assert_eq!(methods.get(method), None, "{method} {path} is described twice");
        methods[method] = json!({"summary": summary, "security": security, "responses": {}});
        let mut operation = OperationBuilder { schemas: &mut self.schemas, value: &mut methods[method] };
        // A path without scopes is public, so it returns no authentication errors.
        if !scopes.is_empty() {
            operation = operation.error_responses(&AUTH_ERRORS);
        }
        operation
    }

    /// Returns the complete OpenAPI document.
    pub(crate) fn finish(mut self) -> Value {
        let mut schemas = self.schemas.take_definitions(true);
        let error = json!({
            "type": "object",
            "properties": {"error": {"type": "string", "description": "A human-readable description of the error"}},
            "required": ["error"],
        });
        assert_eq!(schemas.insert("Error".to_owned(), error), None, "another schema is already named Error");
        json!({
            "openapi": "3.1.0",
            "info": {
                "title": "quorate",
                "version": "1",
                "description": "The HTTP API of a replica. Envelopes contain signed documents (spec/documents.md); all \
                 other data is unsigned and reflects only this replica's view. Responses may gain new \
                 fields, so ignore unknown ones. Any path can return 408, 413, 414 or 503 if requests \
                 are too large, too slow or too frequent.",
            },
            "paths": self.paths,
            "components": {
                "schemas": schemas,
                "securitySchemes": {"token": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "A token from `quorate token create` with one of the scopes that the operation \
                     lists. A replica without a token file does not require one",
                }},
            },
        })
    }
}

impl OperationBuilder<'_> {
    /// Sets the operation's long description, in Markdown.
    pub(crate) fn description(self, text: &str) -> Self {
        self.value["description"] = text.into();
        self
    }

    /// Adds a query parameter for each field of `T`.
    pub(crate) fn query_parameters<T: JsonSchema>(mut self) -> Self {
        let mut settings = schema_settings(Contract::Deserialize);
        settings.inline_subschemas = true;
        let schema = settings.into_generator().into_root_schema_for::<T>().to_value();
        let required = schema["required"].as_array().cloned().unwrap_or_default();
        for (name, field) in schema["properties"].as_object().expect("parameters have names") {
            let mut field = field.clone();
            // An `Option` has the type `[kind, "null"]`. A parameter can be omitted but is never null.
            if let Some([kind, _]) = field["type"].as_array().map(Vec::as_slice) {
                field["type"] = kind.clone();
            }
            let is_required = required.contains(&json!(name));
            self = self.add_parameter("query", name, is_required, field);
        }
        self
    }

    pub(crate) fn path_parameter<T: JsonSchema>(mut self, name: &str, what: &str) -> Self {
        let mut schema = self.schema::<T>();
        schema["description"] = what.into();
        self.add_parameter("path", name, true, schema)
    }

    /// Adds a parameter, and moves the description from its schema to the parameter itself.
    fn add_parameter(self, location: &str, name: &str, required: bool, mut schema: Value) -> Self {
        let text = schema.as_object_mut().and_then(|schema| schema.remove("description"));
        let parameter = json!({"in": location, "name": name, "required": required, "description": text, "schema": schema});
        if let Some(parameters) = self.value["parameters"].as_array_mut() {
            parameters.push(parameter);
        } else {
            self.value["parameters"] = json!([parameter]);
        }
        self
    }

    /// Returns a reference to the schema of `T`.
    pub(super) fn schema<T: JsonSchema>(&mut self) -> Value {
        self.schemas.subschema_for::<T>().to_value()
    }

    pub(super) fn request_body(self, content: &Value) -> Self {
        self.value["requestBody"] = json!({"required": true, "content": content});
        self
    }

    pub(crate) fn json_request_body<T: JsonSchema>(mut self, what: &str) -> Self {
        let schema = self.schema::<T>();
        let operation = self.request_body(&json!({"application/json": {"schema": schema}}));
        operation.value["requestBody"]["description"] = what.into();
        operation
    }

    /// Adds a response whose body is `T` as JSON.
    pub(crate) fn json_response<T: JsonSchema>(self, status: u16, what: &str) -> Self {
        self.json_response_as::<T>("application/json", status, what)
    }

    /// Adds a response whose body is `T` as JSON, with a custom media type.
    pub(crate) fn json_response_as<T: JsonSchema>(
        mut self,
        media_type: &str,
        status: u16,
        what: &str,
    ) -> Self {
        let schema = self.schema::<T>();
        self.add_response(status, what, json!({media_type: {"schema": schema}}))
    }

    /// Adds a response with the given content, or without a body if `content` is empty.
    pub(crate) fn add_response(self, status: u16, description: &str, content: Value) -> Self {
        let response = &mut self.value["responses"][status.to_string()];
        // If authentication already uses this status, append the route's reason to the existing description.
        let description = match response["description"].as_str() {
            Some(other) if other != description => format!("{other}, or {description}"),
            Some(_) | None => description.to_owned(),
        };
        *response = json!({"description": description});
        if content != json!({}) {
            response["content"] = content;
        }
        self
    }

    /// Adds a JSON error response for each status and description.
    pub(crate) fn error_responses(self, refusals: &[(u16, &str)]) -> Self {
        refusals.iter().fold(self, |operation, (status, why)| {
            let schema = json!({"$ref": "#/components/schemas/Error"});
            operation.add_response(*status, why, json!({"application/json": {"schema": schema}}))
        })
    }
}
