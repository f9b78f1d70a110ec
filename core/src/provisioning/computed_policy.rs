//! Checks and imports a template's policy documents before their parameters are known.

use serde_json::{Value, json};

use super::template::document_text;
use crate::{
    json::JsonObject,
    policy::{self, ArnScope, CleanedDocument, PLACEHOLDER, PolicyError},
    resource::{InvalidField, Kind, Resource},
};

/// Bounds the expansion of nested functions.
const TEXT_BYTES_MAX: usize = 10 << 10;

/// The expressions that numbered placeholders stand for.
#[derive(Default)]
struct Placeholders(Vec<Value>);

impl Placeholders {
    /// Turns each function into text.
    fn insert(&mut self, value: &Value) -> Value {
        if let Some(items) = value.as_array() {
            return items.iter().map(|item| self.insert(item)).collect();
        }
        let Some(fields) = value.as_object() else {
            return value.clone();
        };
        if !fields
            .keys()
            .any(|name| name == "Ref" || name.starts_with("Fn::"))
        {
            let fields = fields
                .iter()
                .map(|(name, field)| (name.clone(), self.insert(field)));
            return Value::Object(fields.collect());
        }

        let text = self.join(value).or_else(|| self.substitute(value));
        let text = text.filter(|text| text.len() <= TEXT_BYTES_MAX);
        Value::String(text.unwrap_or_else(|| {
            self.0.push(value.clone());
            format!("{PLACEHOLDER}{}_", self.0.len() - 1)
        }))
    }

    fn join(&mut self, function: &Value) -> Option<String> {
        let delimiter = function.pointer("/Fn::Join/0")?.as_str()?;
        let items = self.insert(function.pointer("/Fn::Join/1")?);
        let texts: Option<Vec<&str>> = items.as_array()?.iter().map(Value::as_str).collect();
        let texts = texts.filter(|texts| texts.len() * delimiter.len() <= TEXT_BYTES_MAX)?;
        Some(texts.join(delimiter))
    }

    fn substitute(&mut self, function: &Value) -> Option<String> {
        let argument = function.get("Fn::Sub")?;
        let mut rest = argument.get(0).unwrap_or(argument).as_str()?;
        let variables = argument
            .get(1)
            .map_or_default(|definitions| self.insert(definitions));

        let mut text = String::new();
        while let Some((before, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}')?;
            if text.len() > TEXT_BYTES_MAX {
                return None;
            }
            rest = after;
            text.push_str(before);
            if let Some(literal) = name.strip_prefix('!') {
                text.extend(["${", literal, "}"]);
            } else if let Some(value) = variables.get(name.trim()) {
                text.push_str(value.as_str()?);
            } else {
                text.push_str(self.insert(&json!({"Ref": name.trim()})).as_str()?);
            }
        }
        Some(text + rest)
    }

    fn restore(&self, value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.restore(item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.restore(field)),
            Value::String(text) => {
                if let Some(expression) = self.expression(text) {
                    *value = expression;
                }
            },
            Value::Null | Value::Bool(_) | Value::Number(_) => {},
        }
    }

    fn expression(&self, text: &str) -> Option<Value> {
        let mut split_text = text.split(PLACEHOLDER);
        let mut parts = vec![Value::from(split_text.next()?)];
        for segment in split_text {
            let (number, rest) = segment.split_once('_')?;
            parts.push(self.0.get(number.parse::<usize>().ok()?)?.clone());
            parts.push(rest.into());
        }
        parts.retain(|part| part.as_str() != Some(""));
        if parts.len() < 2 {
            return parts.pop();
        }
        Some(json!({"Fn::Join": ["", parts]}))
    }
}

/// Returns `None` if parameters decide the structure of the document.
fn parse(document: &Value) -> Option<Value> {
    match document.as_str() {
        Some(text) => serde_json::from_str(text).ok(),
        None => Some(document.clone()),
    }
}

/// Applies [`policy::import()`] to a `PolicyDocument`. Returns `None` if it needs no change.
pub fn import_policy_document(
    original: &Value,
    source: ArnScope<'_>,
) -> Result<Option<CleanedDocument>, PolicyError> {
    let mut placeholders = Placeholders::default();
    let with_placeholders = placeholders.insert(original);
    let Some(document) = parse(&with_placeholders) else {
        return Ok(None);
    };
    let text = with_placeholders
        .as_str()
        .map_or_else(|| with_placeholders.to_string(), str::to_owned);
    let mut cleaned = policy::clean(&text, source)?;
    if cleaned.document == document {
        return Ok(None);
    }

    // An object stays an object, in which a parameter cannot add statements.
    if with_placeholders.is_string() {
        cleaned.document = cleaned.document.to_string().into();
    }
    placeholders.restore(&mut cleaned.document);
    Ok(Some(cleaned))
}

/// Rejects a new document with an ineffective restriction. A stored one stays valid, so that users can still disable its template.
pub(crate) fn check(
    kind: Kind,
    stored: Option<&Resource>,
    new_spec: &JsonObject,
) -> Result<(), InvalidField> {
    let field = if kind == Kind::Template {
        "document"
    } else if kind == Kind::Authority {
        "template"
    } else {
        return Ok(());
    };
    let read_template =
        |spec: &JsonObject| serde_json::from_str::<Value>(&document_text(spec.get(field)?)).ok();
    let template = read_template(new_spec);
    if template == stored.and_then(|stored| read_template(&stored.fields())) {
        return Ok(());
    }

    let resources = template
        .as_ref()
        .and_then(|template| template.get("Resources")?.as_object());
    for (label, resource) in resources.into_iter().flatten() {
        if let Some(original) = resource.pointer("/Properties/PolicyDocument")
            && let Some(document) = parse(&Placeholders::default().insert(original))
            && let Err(error) = policy::check_restrictions(&document)
        {
            let detail = format!("the policy `{label}`: {error}");
            return Err(InvalidField::new(format!("/spec/{field}"), detail));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::members;

    fn deny(resource: &Value) -> Value {
        json!({"Version": "2012-10-17", "Statement": [
            {"Effect": "Deny", "Action": "iot:Publish", "Resource": resource},
        ]})
    }

    #[test]
    fn a_deny_is_rejected_only_if_no_parameter_makes_it_effective() {
        for (resource, is_valid) in [
            ("topic/${A}/#", false),
            ("arn:aws:iot:${A}:1:topicfilter/a", false),
            ("topic/${A}/${!iot:ClientId}", true),
            ("${A}/a", true),
            ("${A}", true),
        ] {
            let as_text = json!({"Fn::Sub": deny(&json!(resource)).to_string()});
            for document in [deny(&json!({"Fn::Sub": resource})), as_text] {
                let part = json!({"Properties": {"PolicyDocument": document}});
                let spec = json!({"document": {"Resources": {"p": part}}});
                let result = check(Kind::Template, None, &members(&spec.to_string()).unwrap());
                assert_eq!(result.is_ok(), is_valid, "{document}");
            }
        }
    }

    #[test]
    fn an_import_removes_ineffective_entries_and_keeps_the_parameters() {
        let source = ArnScope {
            region: "us-east-1",
            account: Some("1"),
        };
        let effective =
            json!({"Fn::Join": ["", ["arn:aws:iot:", {"Ref": "R"}, ":1:topic/", {"Ref": "A"}]]});
        let foreign = json!({"Fn::Sub": "arn:aws:iot:eu-west-1:1:topic/${A}"});
        let original = deny(&json!([{"Fn::Sub": "topic/${A}/#"}, foreign, effective]));

        let cleaned = import_policy_document(&original, source).unwrap().unwrap();
        assert_eq!(cleaned.document, deny(&json!([effective])));
        assert_eq!(cleaned.warnings.len(), 2);
    }
}
