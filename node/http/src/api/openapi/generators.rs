//! Adapts the document's schemas to the way that client generators read them.

use serde_json::{Map, Value, json};

/// Schemas with user-defined fields beside their `properties`. Clients drop those unless marked.
const OPEN_SCHEMAS: [&str; 2] = ["DeviceConfiguration", "RegistrationRequest"];

/// Adapts the named schemas and the inline schemas of bodies. Parameters keep their `default`,
/// because clients do not send it.
pub(super) fn adapt(document: &mut Value) {
    let schemas = super::object(document, ["components", "schemas"]);
    let unions: Vec<_> = schemas
        .iter()
        .filter_map(|(name, schema)| Some((name.clone(), lift_union(schema, schemas)?)))
        .collect();
    schemas.extend(unions);
    for name in OPEN_SCHEMAS {
        if let Some(Value::Object(schema)) = schemas.get_mut(name) {
            schema.insert("additionalProperties".to_owned(), Value::Bool(true));
        }
    }
    schemas.values_mut().for_each(adapt_schema);

    for path in values(document.get_mut("paths")) {
        for operation in values(Some(path)) {
            adapt_content(operation.pointer_mut("/requestBody/content"));
            for response in values(operation.get_mut("responses")) {
                adapt_content(response.get_mut("content"));
            }
        }
    }
}

/// Iterates over the values of an optional object.
pub(super) fn values(object: Option<&mut Value>) -> impl Iterator<Item = &mut Value> {
    object
        .and_then(Value::as_object_mut)
        .into_iter()
        .flat_map(Map::values_mut)
}

/// Converts a struct with a flattened enum to a union whose variants have the struct's fields.
/// OpenAPI Generator would otherwise require the fields of all variants at once.
fn lift_union(schema: &Value, schemas: &Map<String, Value>) -> Option<Value> {
    let [flattened, common] = schema.get("allOf")?.as_array()?.as_slice() else {
        return None;
    };
    let (_, name) = flattened.get("$ref")?.as_str()?.rsplit_once('/')?;
    let mut variants = schemas.get(name)?.get("oneOf")?.as_array()?.clone();

    for variant in &mut variants {
        let fields = variant.get_mut("properties")?.as_object_mut()?;
        fields.extend(common.get("properties")?.as_object()?.clone());
        let required = variant.get_mut("required")?.as_array_mut()?;
        required.extend_from_slice(common.get("required")?.as_array()?);
    }
    let description = schema.get("description").and_then(Value::as_str);
    Some(json!({"description": description.unwrap_or_default(), "oneOf": variants}))
}

fn adapt_content(content: Option<&mut Value>) {
    values(content)
        .filter_map(|media| media.get_mut("schema"))
        .for_each(adapt_schema);
}

fn adapt_schema(schema: &mut Value) {
    let Value::Object(schema) = schema else {
        return;
    };

    // A client sends each `default`, even for a field that the resource's type does not have.
    if let Some(default) = schema.remove("default") {
        schema.insert("x-default".to_owned(), default);
    }
    // These fields also accept a scalar, and responses return it as written. A union of types
    // would force Python callers to wrap each value in a generated class.
    if matches!(
        schema.get("x-format").and_then(Value::as_str),
        Some("list" | "map")
    ) {
        schema.remove("type");
        schema.remove("items");
    }
    // TypeScript would allow no fields.
    if is_object(schema) && !schema.contains_key("properties") {
        schema
            .entry("additionalProperties")
            .or_insert(Value::Bool(true));
    }

    for (keyword, value) in schema {
        match (keyword.as_str(), value) {
            ("properties", fields) => values(Some(fields)).for_each(adapt_schema),
            ("items" | "additionalProperties", inner) => adapt_schema(inner),
            ("oneOf" | "allOf", Value::Array(parts)) => parts.iter_mut().for_each(adapt_schema),
            _ => {},
        }
    }
}

fn is_object(schema: &Map<String, Value>) -> bool {
    match schema.get("type") {
        Some(Value::Array(types)) => types.iter().any(|name| name == "object"),
        single => single.is_some_and(|name| name == "object"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_allows_fields_beside_its_declared_ones() {
        let schema = json!({"type": "object", "properties": {}});
        let mut document = json!({"components": {"schemas": {"DeviceConfiguration": schema}}});
        adapt(&mut document);
        let mark = document.pointer("/components/schemas/DeviceConfiguration/additionalProperties");
        assert_eq!(mark, Some(&Value::Bool(true)));
    }
}
