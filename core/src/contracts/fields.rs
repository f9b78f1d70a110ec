//! The table of a device type's fields. It is a view of the type's JSON Schemas, and is not stored.

use std::{collections::BTreeMap, sync::Arc};

use super::spec::schemas;
use crate::{
    configurations::schema::resolve_reference,
    json::{Json, JsonObject},
};

/// Subschemas that one schema contributes. References can form cycles, and multiply.
const VISITS_MAX: usize = 2_048;
/// Also the limit of telemetry, and the default limit of shadows.
const DEPTH_MAX: usize = 8;

/// The document that has a field. A section of a shadow has the shadow's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FieldSource {
    Telemetry,
    Desired(Arc<str>),
    Reported(Arc<str>),
}

impl FieldSource {
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Telemetry => "telemetry",
            Self::Desired(_) => "desired",
            Self::Reported(_) => "reported",
        }
    }

    pub fn shadow(&self) -> Option<&str> {
        match self {
            Self::Telemetry => None,
            Self::Desired(shadow) | Self::Reported(shadow) => Some(shadow),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldKind {
    Number,
    Integer,
    Boolean,
    /// Also a union of texts with numbers or booleans, such as a fault code.
    Text,
    /// An array, an object without declared fields, or any other union.
    Other,
}

impl FieldKind {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Number => "number",
            Self::Integer => "integer",
            Self::Boolean => "boolean",
            Self::Text => "text",
            Self::Other => "other",
        }
    }

    /// Reads `type`, or else infers the kinds from the choices. `parts` apply to the same value.
    fn declared_in(parts: &[&JsonObject]) -> Option<Vec<Self>> {
        let of_name = |name: &Json| match name.as_str() {
            Some("null") => None,
            Some("number") => Some(Self::Number),
            Some("integer") => Some(Self::Integer),
            Some("boolean") => Some(Self::Boolean),
            Some("string") => Some(Self::Text),
            Some(_) | None => Some(Self::Other),
        };
        let of_value = |value: &Json| match value {
            Json::Null => None,
            Json::Number(_) => Some(Self::Number),
            Json::Bool(_) => Some(Self::Boolean),
            Json::Text(_) => Some(Self::Text),
            Json::Array(_) | Json::Object(_) => Some(Self::Other),
        };

        if let Some(types) = parts.iter().find_map(|part| part.get("type")) {
            return Some(types.one_or_more().iter().filter_map(of_name).collect());
        }
        let choices = parts.iter().find_map(|part| choices(part))?;
        Some(choices.iter().filter_map(of_value).collect())
    }

    fn union(self, other: Self) -> Self {
        match (self, other) {
            _ if self == other => self,
            (Self::Other, _) | (_, Self::Other) => Self::Other,
            (Self::Text, _) | (_, Self::Text) => Self::Text,
            (Self::Boolean, _) | (_, Self::Boolean) => Self::Other,
            _ => Self::Number,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct TypeField {
    pub source: FieldSource,
    /// The path, joined with dots as in the name of a metric.
    pub name: String,
    pub kind: FieldKind,
    pub label: Option<String>,
    pub unit: Option<String>,
    pub minimum: Option<f64>,
    pub maximum: Option<f64>,
    pub choices: Vec<Json>,
    pub is_settable: bool,
}

impl TypeField {
    /// Lists the fields in the spec of a device type.
    pub fn list(device_type: &JsonObject) -> Vec<Self> {
        let mut fields = Vec::new();
        for (source, root) in schemas(device_type) {
            let mut walk = Walk {
                root,
                source,
                visits_left: VISITS_MAX,
                fields: &mut fields,
            };
            walk.visit(vec![root], &mut Vec::new(), false);
        }
        fields
    }

    /// Whether the owner of a device stores the field as a state.
    pub fn is_state(&self) -> bool {
        self.source == FieldSource::Telemetry
            && matches!(self.kind, FieldKind::Boolean | FieldKind::Text)
    }
}

struct Walk<'a, 'f> {
    root: &'a Json,
    source: FieldSource,
    visits_left: usize,
    fields: &'f mut Vec<TypeField>,
}

impl<'a> Walk<'a, '_> {
    fn visit(&mut self, schemas: Vec<&'a Json>, path: &mut Vec<&'a str>, is_read_only: bool) {
        // The title of a referenced schema names a class, which several fields can share.
        let label = schemas
            .iter()
            .find_map(|schema| schema.as_object()?.get("title")?.as_str())
            .map(str::to_owned);
        let parts = self.expand(schemas);
        let keyword = |name: &str| parts.iter().find_map(|part| part.get(name));
        let is_read_only = is_read_only || keyword("readOnly") == Some(&Json::Bool(true));

        let mut children = BTreeMap::<&str, Vec<&Json>>::new();
        for properties in parts
            .iter()
            .filter_map(|&part| part.get("properties")?.as_object())
        {
            for (name, schema) in properties.iter() {
                children.entry(name).or_default().push(schema);
            }
        }
        if path.is_empty() || (!children.is_empty() && path.len() < DEPTH_MAX) {
            for (name, schemas) in children {
                path.push(name);
                self.visit(schemas, path, is_read_only);
                path.pop();
            }
            return;
        }
        if parts.is_empty() {
            return;
        }

        let text = |name| keyword(name)?.as_str().map(str::to_owned);
        let number = |name| {
            let Json::Number(number) = keyword(name)? else {
                return None;
            };
            Some(number.as_f64())
        };
        let choices = parts
            .iter()
            .find_map(|part| choices(part))
            .unwrap_or_default();
        let kind = self.kind(&parts);
        self.fields.push(TypeField {
            source: self.source.clone(),
            name: path.join("."),
            kind,
            label,
            unit: text("unit").or_else(|| text("units")),
            minimum: number("minimum"),
            maximum: number("maximum"),
            choices,
            is_settable: matches!(self.source, FieldSource::Desired(_)) && !is_read_only,
        });
    }

    /// Uses the branches of a union if the schema itself declares no kind.
    fn kind(&mut self, parts: &[&'a JsonObject]) -> FieldKind {
        let kinds = FieldKind::declared_in(parts).or_else(|| {
            let branches = parts.iter().find_map(|part| union_branches(part))?;
            let branch_kinds = branches
                .iter()
                .map(|branch| FieldKind::declared_in(&self.expand(vec![branch])));
            Some(branch_kinds.collect::<Option<Vec<_>>>()?.concat())
        });
        let kind = kinds.into_iter().flatten().reduce(FieldKind::union);
        kind.unwrap_or(FieldKind::Other)
    }

    /// Adds the schemas that apply to the same value in every case. Outer schemas come first.
    fn expand(&mut self, mut schemas: Vec<&'a Json>) -> Vec<&'a JsonObject> {
        let mut parts = Vec::new();
        schemas.reverse();
        while self.visits_left > 0
            && let Some(schema) = schemas.pop()
        {
            self.visits_left -= 1;
            let Json::Object(part) = schema else { continue };
            parts.push(part);

            let reference = part.get("$ref").and_then(Json::as_str);
            schemas.extend(reference.and_then(|target| resolve_reference(self.root, target)));
            let branches = |keyword: &str| part.get(keyword).map_or_default(Json::one_or_more);
            schemas.extend(branches("allOf").iter().rev());

            // Generators spell an optional field as a choice between its schema and null.
            for keyword in ["anyOf", "oneOf"] {
                let mut others = branches(keyword)
                    .iter()
                    .filter(|branch| !is_null_type(branch));
                if let (Some(only_branch), None) = (others.next(), others.next()) {
                    schemas.push(only_branch);
                }
            }
        }
        parts
    }
}

/// Reads `enum`, `const`, or a union of constants.
fn choices(schema: &JsonObject) -> Option<Vec<Json>> {
    if let Some(listed) = schema.get("enum") {
        return Some(listed.one_or_more().to_vec());
    }
    if let Some(constant) = schema.get("const") {
        return Some(vec![constant.clone()]);
    }
    union_branches(schema)?
        .iter()
        .filter(|branch| !is_null_type(branch))
        .map(|branch| branch.as_object()?.get("const").cloned())
        .collect()
}

fn union_branches(schema: &JsonObject) -> Option<&[Json]> {
    let branches = schema.get("anyOf").or_else(|| schema.get("oneOf"))?;
    Some(branches.one_or_more())
}

fn is_null_type(schema: &Json) -> bool {
    schema
        .as_object()
        .and_then(|keywords| keywords.get("type")?.as_str())
        == Some("null")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::members;

    fn list(spec: &str) -> Vec<TypeField> {
        TypeField::list(&members(spec).unwrap())
    }

    #[test]
    fn the_table_follows_references_optional_fields_and_nesting() {
        let fields = list(
            r##"{"telemetry":{"properties":{
                "air":{"properties":{"co2":{"type":"integer","unit":"ppm","maximum":5000}}},
                "fault":{"title":"Fault","anyOf":[{"$ref":"#/$defs/code"},{"type":"null"}]}
            },"$defs":{"code":{"title":"Code","enum":["OK","E12"]}}},
            "shadows":{"$classic":{"desired":{"properties":{
                "on":{"type":["boolean","null"]},"serial":{"type":"string","readOnly":true}
            }}}}}"##,
        );

        let rows: Vec<_> = fields
            .iter()
            .map(|field| {
                (
                    &*field.name,
                    field.kind.as_str(),
                    field.is_settable,
                    field.is_state(),
                )
            })
            .collect();
        let expected = [
            ("air.co2", "integer", false, false),
            ("fault", "text", false, true),
            ("on", "boolean", true, false),
            ("serial", "text", false, false),
        ];
        assert_eq!(rows, expected);
        assert_eq!(fields[0].unit.as_deref(), Some("ppm"));
        assert_eq!(fields[0].maximum, Some(5000.0));
        assert_eq!(fields[1].label.as_deref(), Some("Fault"));
        assert_eq!(fields[1].choices.len(), 2);
    }

    #[test]
    fn a_union_of_constants_is_a_state_and_a_shared_title_is_no_label() {
        let fields = list(
            r##"{"telemetry":{"properties":{"fault":{"$ref":"#/$defs/code"}},
            "$defs":{"code":{"title":"Code","anyOf":[{"const":"OK"},{"const":"E12"}]}}}}"##,
        );
        assert!(fields[0].is_state());
        assert_eq!((fields[0].choices.len(), &fields[0].label), (2, &None));
    }

    #[test]
    fn a_recursive_schema_has_a_bounded_table() {
        let node = r##"{"$ref":"#"}"##;
        let spec =
            format!(r#"{{"telemetry":{{"properties":{{"a":{node},"b":{node},"c":{node}}}}}}}"#);
        assert!((1..VISITS_MAX).contains(&list(&spec).len()));
    }

    #[test]
    fn a_union_of_texts_with_other_scalars_is_a_text() {
        for (schema, expected) in [
            (r#"{"type":["string","integer"]}"#, "text"),
            (r#"{"enum":[0,"E12"]}"#, "text"),
            (
                r#"{"anyOf":[{"type":"integer"},{"type":"string"},{"type":"null"}]}"#,
                "text",
            ),
            (
                r##"{"oneOf":[{"const":"OK"},{"$ref":"#/$defs/code"}]}"##,
                "text",
            ),
            (
                r#"{"anyOf":[{"type":"integer"},{"type":"number"}]}"#,
                "number",
            ),
            (r#"{"anyOf":[{"type":"string"},{"type":"array"}]}"#, "other"),
            (r#"{"anyOf":[{"type":"string"},{}]}"#, "other"),
            (r#"{"type":["boolean","integer"]}"#, "other"),
        ] {
            let definitions = r#"{"code":{"type":"string","pattern":"^E"}}"#;
            let fields = list(&format!(
                r#"{{"telemetry":{{"properties":{{"fault":{schema}}},"$defs":{definitions}}}}}"#
            ));
            assert_eq!(fields[0].kind.as_str(), expected, "{schema}");
        }
    }
}
