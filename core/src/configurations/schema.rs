//! The subset of JSON Schema that validates configurations and shadows. Unsupported keywords are
//! rejected, so that users do not rely on them.

use crate::{
    json::{self, Json, JsonObject, Number, escape_token},
    spelling::nearest,
};

/// Annotation keywords, which do not affect validation.
const ANNOTATIONS: [&str; 10] = [
    "$comment",
    "$id",
    "$schema",
    "default",
    "deprecated",
    "description",
    "examples",
    "format",
    "readOnly",
    "title",
];
/// Keywords with a number.
const BOUNDS: [&str; 8] = [
    "minimum",
    "maximum",
    "exclusiveMinimum",
    "exclusiveMaximum",
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
];
/// The other keywords.
const RULES: [&str; 7] = [
    "type",
    "enum",
    "const",
    "properties",
    "required",
    "additionalProperties",
    "items",
];
const TYPES: [&str; 7] = [
    "null", "boolean", "object", "array", "number", "string", "integer",
];

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SchemaError {
    /// A JSON pointer.
    pub(crate) pointer: String,
    pub(crate) detail: String,
}

fn fail<T>(pointer: &str, detail: impl Into<String>) -> Result<T, SchemaError> {
    Err(SchemaError {
        pointer: pointer.to_owned(),
        detail: detail.into(),
    })
}

/// Checks that a schema is valid and uses only supported keywords.
pub(crate) fn check(schema: &Json, at: &str) -> Result<(), SchemaError> {
    let members = match schema {
        Json::Bool(_) => return Ok(()),
        Json::Object(members) => members,
        Json::Null | Json::Number(_) | Json::Text(_) | Json::Array(_) => {
            return fail(at, "a schema must be an object, `true` or `false`");
        },
    };
    for (keyword, value) in members.iter() {
        let keyword = keyword.as_ref();
        check_keyword(keyword, value, &format!("{at}/{}", escape_token(keyword)))?;
    }
    Ok(())
}

fn check_keyword(keyword: &str, value: &Json, at: &str) -> Result<(), SchemaError> {
    let is_text = |value: &Json| value.as_str().is_some();
    match (keyword, value) {
        ("items" | "additionalProperties", schema) => check(schema, at),
        ("properties", Json::Object(properties)) => {
            let mut properties = properties.iter();
            properties
                .try_for_each(|(name, one)| check(one, &format!("{at}/{}", escape_token(name))))
        },
        ("type", types) if types.one_or_more().iter().all(is_type) => Ok(()),
        ("type", _) => fail(at, format!("must be one of {}", TYPES.join(", "))),
        ("required", Json::Array(names)) if names.iter().all(is_text) => Ok(()),
        ("enum", Json::Array(_)) | ("const", _) => Ok(()),
        (bound, Json::Number(_)) if BOUNDS.contains(&bound) => Ok(()),
        (note, _) if ANNOTATIONS.contains(&note) => Ok(()),
        (known, _) if RULES.contains(&known) || BOUNDS.contains(&known) => {
            fail(at, format!("is not a valid value for `{known}`"))
        },
        (foreign, _) => {
            let known = || RULES.into_iter().chain(BOUNDS);
            let meant = match nearest(foreign, known()) {
                Some(word) => format!("did you mean `{word}`?"),
                None => format!("expected one of {}", known().collect::<Vec<_>>().join(", ")),
            };
            let shown = json::truncate_for_display(foreign);
            fail(
                at,
                format!("the keyword `{shown}` is not supported; {meant}"),
            )
        },
    }
}

fn is_type(word: &Json) -> bool {
    word.as_str().is_some_and(|word| TYPES.contains(&word))
}

/// Validates a value against a schema. A null field is a removal and counts as missing.
pub(crate) fn validate(schema: &Json, value: &Json, at: &str) -> Result<(), SchemaError> {
    validate_change(schema, None, value, at)
}

/// Validates only the parts of `value` that are new or differ from `before`, so that old data blocks
/// no update. A removal is always valid: `required` applies only to a new object.
pub(crate) fn validate_change(
    schema: &Json,
    before: Option<&Json>,
    value: &Json,
    at: &str,
) -> Result<(), SchemaError> {
    if sets_nothing(before, value) {
        return Ok(());
    }
    let schema = match schema {
        Json::Bool(false) => return fail(at, "the schema allows no value here"),
        Json::Object(schema) => schema,
        Json::Null | Json::Bool(true) | Json::Number(_) | Json::Text(_) | Json::Array(_) => {
            return Ok(());
        },
    };
    if let Some(types) = schema.get("type") {
        let types: Vec<_> = types
            .one_or_more()
            .iter()
            .filter_map(Json::as_str)
            .collect();
        if !types.iter().any(|word| has_type(word, value)) {
            return fail(at, format!("must be of type {}", types.join(" or ")));
        }
    }
    if let Some(Json::Array(allowed)) = schema.get("enum")
        && !allowed.iter().any(|one| is_same(one, value))
    {
        let allowed = display_value(&Json::Array(allowed.clone()));
        return fail(at, format!("must be one of {allowed}"));
    }
    if let Some(only) = schema.get("const")
        && !is_same(only, value)
    {
        return fail(at, format!("must be {}", display_value(only)));
    }
    match value {
        Json::Object(members) => {
            validate_fields(schema, before.and_then(Json::as_object), members, at)
        },
        Json::Array(items) => validate_items(schema, items, at),
        Json::Text(text) => {
            validate_length(schema, ["minLength", "maxLength"], text.chars().count())
                .or_else(|detail| fail(at, format!("{detail} characters")))
        },
        Json::Number(number) => validate_number(schema, number, at),
        Json::Null | Json::Bool(_) => Ok(()),
    }
}

fn sets_nothing(before: Option<&Json>, value: &Json) -> bool {
    match (before, value) {
        (Some(Json::Object(before)), Json::Object(fields)) => fields
            .iter()
            .all(|(name, value)| sets_nothing(before.get(name), value)),
        (before, value) => before == Some(value),
    }
}

fn validate_fields(
    schema: &JsonObject,
    before: Option<&JsonObject>,
    members: &JsonObject,
    at: &str,
) -> Result<(), SchemaError> {
    let required = schema.get("required").map_or(&[][..], Json::one_or_more);
    let is_there = |name: &str| !matches!(members.get(name), None | Some(Json::Null));
    let mut required = required.iter().filter_map(Json::as_str);
    if let Some(missing) = required.find(|name| before.is_none() && !is_there(name)) {
        return fail(
            at,
            format!("`{}` is missing", json::truncate_for_display(missing)),
        );
    }
    let described = schema.get("properties").and_then(Json::as_object);
    for (name, value) in members.iter().filter(|(_, value)| **value != Json::Null) {
        let at = format!("{at}/{}", escape_token(name));
        let before = before.and_then(|before| before.get(name));
        let own = described.and_then(|described| described.get(name));
        match own.or_else(|| schema.get("additionalProperties")) {
            Some(Json::Bool(false)) if own.is_none() && !sets_nothing(before, value) => {
                return fail(&at, "the schema does not allow this field");
            },
            Some(schema) => validate_change(schema, before, value, &at)?,
            None => {},
        }
    }
    Ok(())
}

fn validate_items(schema: &JsonObject, items: &[Json], at: &str) -> Result<(), SchemaError> {
    validate_length(schema, ["minItems", "maxItems"], items.len())
        .or_else(|detail| fail(at, format!("{detail} items")))?;
    let Some(schema) = schema.get("items") else {
        return Ok(());
    };
    let mut items = items.iter().enumerate();
    items.try_for_each(|(index, item)| validate(schema, item, &format!("{at}/{index}")))
}

/// The caller appends the unit to the error message.
fn validate_length(schema: &JsonObject, [min, max]: [&str; 2], count: usize) -> Result<(), String> {
    let bound = |name: &str| match schema.get(name) {
        Some(Json::Number(number)) => number.as_u64(),
        _ => None,
    };
    let count = u64::try_from(count).unwrap_or(u64::MAX);
    if let Some(min) = bound(min).filter(|min| count < *min) {
        return Err(format!("must have at least {min}"));
    }
    if let Some(max) = bound(max).filter(|max| count > *max) {
        return Err(format!("must have at most {max}"));
    }
    Ok(())
}

fn validate_number(schema: &JsonObject, number: &Number, at: &str) -> Result<(), SchemaError> {
    type Comparison = fn(&f64, &f64) -> bool;
    let rules: [(&str, &str, Comparison); 4] = [
        ("minimum", "at least", f64::ge),
        ("maximum", "at most", f64::le),
        ("exclusiveMinimum", "more than", f64::gt),
        ("exclusiveMaximum", "less than", f64::lt),
    ];
    for (keyword, words, holds) in rules {
        if let Some(bound @ Json::Number(limit)) = schema.get(keyword)
            && !holds(&number.as_f64(), &limit.as_f64())
        {
            return fail(at, format!("must be {words} {}", display_value(bound)));
        }
    }
    Ok(())
}

fn has_type(word: &str, value: &Json) -> bool {
    match value {
        Json::Null => word == "null",
        Json::Bool(_) => word == "boolean",
        Json::Object(_) => word == "object",
        Json::Array(_) => word == "array",
        Json::Text(_) => word == "string",
        Json::Number(number) => {
            word == "number" || (word == "integer" && number.as_f64().fract() == 0.0)
        },
    }
}

fn is_same(one: &Json, other: &Json) -> bool {
    match (one, other) {
        (Json::Number(one), Json::Number(other)) => one.same_value(other),
        (one, other) => one == other,
    }
}

fn display_value(value: &Json) -> String {
    let mut text = String::new();
    json::write_value(&mut text, value);
    json::truncate_for_display(&text)
}
