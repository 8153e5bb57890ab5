//! The OpenAPI description, generated from the routes and the Rust types.

use quorate_wire::identity::CertifiedRole;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use crate::ApiError;
use crate::logs::{LogQuery, LogTail};
use crate::operation::OperationReport;
use crate::route::Route;

/// Returns the description of the operator's routes. `Request` is the body that starts an
/// operation.
#[must_use]
pub fn document<Request: JsonSchema>() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
    });
    let mut schemas = settings.into_generator();
    let content = |schema: Value| json!({"application/json": {"schema": schema}});
    let mut paths = Map::new();
    for &route in Route::ALL.iter().filter(|route| route.role() == CertifiedRole::Operator) {
        let has_id = route.path().contains("{id}");
        let response = if has_id {
            schemas.subschema_for::<OperationReport>().into()
        } else if route == Route::Operations {
            schemas.subschema_for::<Vec<OperationReport>>().into()
        } else if route == Route::Logs {
            schemas.subschema_for::<Vec<LogTail>>().into()
        } else {
            json!({"type": if route == Route::Members { "array" } else { "object" }})
        };
        let error = schemas.subschema_for::<ApiError>().into();
        let parameters = [
            (has_id, id()),
            (true, database()),
            (route == Route::Operation, after()),
            (has_id, client()),
        ];
        let parameters = parameters.into_iter().filter(|(applies, _)| *applies).map(|(_, it)| it);
        let mut entry = json!({
            "operationId": format!("{route:?}"),
            "summary": route.summary(),
            "parameters": parameters.collect::<Value>(),
            "responses": {
                "200": {"description": "Success", "content": content(response)},
                "default": {"description": "An error", "content": content(error)},
            },
        });
        let body = if route == Route::StartOperation {
            Some(schemas.subschema_for::<Request>().into())
        } else if route == Route::Logs {
            Some(schemas.subschema_for::<LogQuery>().into())
        } else {
            (route == Route::CloneLease).then(|| json!({"type": "object"}))
        };
        if let Some((entry, body)) = entry.as_object_mut().zip(body.map(content)) {
            entry.insert("requestBody".into(), json!({"required": true, "content": body}));
        }
        if let Value::Object(methods) = paths.entry(route.path()).or_insert_with(|| json!({})) {
            methods.insert(route.method().as_str().to_lowercase(), entry);
        }
    }
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Quorate admin API", "version": "1"},
        "security": [{"operator": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {"operator": {"type": "mutualTLS", "description": "operator.pem"}},
            "schemas": schemas.take_definitions(true),
        },
    })
}

fn id() -> Value {
    json!({
        "name": "id",
        "in": "path",
        "required": true,
        "description": "Chosen by the client, and unique to one attempt",
        "schema": {"type": "string", "pattern": "^[A-Za-z0-9_-]{1,64}$"},
    })
}

fn client() -> Value {
    json!({
        "name": "Quorate-Client",
        "in": "header",
        "description": "If an operation is started with it, only requests with the same attend it",
        "schema": {"type": "string"},
    })
}

fn database() -> Value {
    json!({
        "name": "database",
        "in": "query",
        "description": "The cluster's database, which is one PostgreSQL instance with its volume",
        "schema": {"type": "string", "default": "main"},
    })
}

fn after() -> Value {
    json!({
        "name": "after",
        "in": "query",
        "description": "Omit the steps up to this number, and wait up to a second for a later one",
        "schema": {"type": "integer", "minimum": 0},
    })
}
