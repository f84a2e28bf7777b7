//! Generates the OpenAPI 3.1 document from the table of endpoints and the JSON schemas of their types.

use http::StatusCode;
use schemars::generate::SchemaSettings;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};

use crate::ApiError;
use crate::api::quorum::NoQuorumReport;
use crate::endpoints::{self, Input, Route};

/// The OpenAPI document.
pub fn document() -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    let mut generator = settings.into_generator();
    generator.subschema_for::<NoQuorumReport>();
    let mut paths = json!({});
    for route in endpoints::ALL {
        let path = format!("{}{}", endpoints::PREFIX, route.path);
        paths[path][route.method.as_str().to_lowercase()] = operation(route, &mut generator);
    }
    let sigv4 = json!({
        "type": "apiKey",
        "in": "header",
        "name": "Authorization",
        "description": "AWS Signature Version 4 for the service `s3`. The `x-cairn-action` of an operation is the action \
                        that the caller needs; `identity` stands for the `iam:` actions on what the request names.",
    });
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Cairn admin API", "version": env!("CARGO_PKG_VERSION") },
        "security": [{ "sigv4": [] }],
        "paths": paths,
        "components": { "schemas": generator.take_definitions(true), "securitySchemes": { "sigv4": sigv4 } },
    })
}

fn operation(route: &Route, generator: &mut SchemaGenerator) -> Value {
    let content = |schema: Schema| json!({ "application/json": { "schema": schema } });
    let mut success = json!({ "description": "Success." });
    if route.status != StatusCode::NO_CONTENT {
        success["content"] = content((route.response_schema)(generator));
    }
    let mut operation = json!({
        "operationId": route.name.to_lowercase(),
        "summary": route.summary,
        "x-cairn-action": route.action,
        "responses": {
            route.status.as_str(): success,
            "403": { "description": "Access is denied. The body is an S3 error in XML, or the error `access_denied`." },
            "default": { "description": "An error.", "content": content(generator.subschema_for::<ApiError>()) },
        },
    });
    let request = (route.request_schema)(generator);
    match route.input() {
        Input::Path { .. } => operation["parameters"] = parameters(request.as_value(), "path"),
        Input::Query => operation["parameters"] = parameters(request.as_value(), "query"),
        Input::Body => operation["requestBody"] = json!({ "content": content(request) }),
    }
    operation
}

/// One parameter for each field of a request.
fn parameters(request: &Value, location: &str) -> Value {
    let is_required = |name: &str| request["required"].as_array().into_iter().flatten().any(|field| field == name);
    let fields = request["properties"].as_object().into_iter().flatten();
    fields
        .map(|(name, schema)| json!({ "name": name, "in": location, "required": is_required(name), "schema": schema }))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_endpoint_is_documented_once() {
        let document = document();
        for route in endpoints::ALL {
            let operation =
                &document["paths"][format!("/.cairn/v1/{}", route.path)][route.method.as_str().to_lowercase()];
            assert_eq!(operation["operationId"], route.name.to_lowercase());
            assert_eq!(operation["x-cairn-action"], route.action);
            assert!(operation["responses"][route.status.as_str()].is_object(), "{}", route.name);
        }
    }

    #[test]
    fn every_schema_reference_resolves() {
        let document = document();
        let text = document.to_string();
        let references: Vec<_> =
            text.split("\"$ref\":\"#").skip(1).map(|rest| rest.split('"').next().unwrap()).collect();
        assert!(references.contains(&"/components/schemas/ClusterStatus"));
        for reference in references {
            assert!(document.pointer(reference).is_some(), "{reference}");
        }
    }

    #[test]
    fn request_fields_become_parameters_or_a_body() {
        let paths = &document()["paths"];
        let parameter =
            |operation: &Value| ["name", "in", "required"].map(|key| operation["parameters"][0][key].clone());
        assert_eq!(json!(parameter(&paths["/.cairn/v1/buckets"]["get"])), json!(["after", "query", false]));
        assert_eq!(json!(parameter(&paths["/.cairn/v1/accounts/{name}"]["delete"])), json!(["name", "path", true]));
        let body = &paths["/.cairn/v1/nodes/zone"]["post"]["requestBody"]["content"]["application/json"]["schema"];
        assert_eq!(body["required"], json!(["node", "zone"]));
    }
}
