//! Template expressions: `Ref` and the intrinsic functions of AWS IoT.

use std::{collections::BTreeMap, sync::Arc};

use thiserror::Error;

use super::reader::{JsonCursor, TemplateParseError};
use crate::json::{Json, JsonObject};

/// Maximum length of a string that a function produces.
const TEXT_BYTES_MAX: usize = 10 << 10;
/// The most bytes that one property may expand to, including intermediate values.
const EXPANSION_BYTES_MAX: usize = 1 << 20;
/// The memory of a list item, without its text.
const ITEM_BYTES: usize = 64;
/// The prefix of parameters that the server fills from the certificate.
const CERTIFICATE_PREFIX: &str = "AWS::IoT::Certificate::";
/// The valid suffixes of those parameters.
const CERTIFICATE_FIELDS: [&str; 8] = [
    "Country",
    "Organization",
    "OrganizationalUnit",
    "DistinguishedNameQualifier",
    "StateName",
    "CommonName",
    "SerialNumber",
    "Id",
];
const FUNCTIONS: [&str; 6] = [
    "Ref",
    "Fn::Join",
    "Fn::Select",
    "Fn::Split",
    "Fn::Sub",
    "Fn::FindInMap",
];

/// A template expression.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Expression {
    /// A literal.
    Literal(Json),
    List(Vec<Self>),
    Object(Vec<(Arc<str>, Self)>),
    /// The value of a parameter.
    Ref(Arc<str>),
    Join(Arc<str>, Box<Self>),
    Select(Box<Self>, Box<Self>),
    Split(Arc<str>, Box<Self>),
    /// Literal and substituted parts, concatenated.
    Sub(Vec<Self>),
    FindInMap(Box<[Self; 3]>),
}

/// The parameters and mappings that expressions may reference.
#[derive(Clone, Copy, Debug)]
pub(super) struct Declarations<'a> {
    pub(super) parameters: &'a BTreeMap<Arc<str>, Option<Arc<str>>>,
    pub(super) mappings: &'a JsonObject,
}

/// An error while evaluating a template for a device.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TemplateEvalError {
    #[error("the parameter `{0}` is missing: the template requires it, and has no default for it")]
    Missing(String),
    #[error("the template's mapping `{map}` has no entry {first:?}, {second:?}")]
    NoEntry {
        map: String,
        first: String,
        second: String,
    },
    #[error("the template selects item {0} of a list that has only {1}")]
    NoItem(String, usize),
    /// A value has the wrong type.
    #[error("{0} did not evaluate to {1}")]
    Kind(String, &'static str),
    #[error("a string of the template evaluated to a value longer than {TEXT_BYTES_MAX} bytes")]
    TooLong,
    /// The references of a property expand to too much data.
    #[error(
        "a property of the template expands to more than {EXPANSION_BYTES_MAX} bytes: send shorter parameters"
    )]
    TooLarge,
    #[error(
        "the template does not use the certificate of the device: its `CertificateId` must be {{\"Ref\": \
         \"AWS::IoT::Certificate::Id\"}}"
    )]
    OtherCertificate,
    /// A value is invalid for its property.
    #[error("{subject} evaluated to {value:?}: {reason}")]
    Value {
        /// The property.
        subject: String,
        value: String,
        reason: String,
    },
}

/// Whether the server fills a parameter.
fn is_certificate_parameter(name: &str) -> bool {
    let field = name.strip_prefix(CERTIFICATE_PREFIX);
    field.is_some_and(|field| CERTIFICATE_FIELDS.contains(&field))
}

impl Expression {
    /// Parses an expression and checks its references.
    pub(super) fn read(
        cursor: &JsonCursor<'_>,
        declarations: Declarations<'_>,
    ) -> Result<Self, TemplateParseError> {
        match cursor.json {
            Json::Array(_) => {
                let items = cursor.items()?;
                let items = items.iter().map(|item| Self::read(item, declarations));
                Ok(Self::List(items.collect::<Result<_, _>>()?))
            },
            Json::Object(object) => {
                let is_function = |name: &str| name == "Ref" || name.starts_with("Fn::");
                let call = object.iter().find(|(name, _)| is_function(name));
                if let Some((name, argument)) = call {
                    if object.len() > 1 {
                        let detail =
                            format!("the function `{name}` must be the only field of its object");
                        return Err(cursor.error(detail));
                    }
                    return Self::read_function(name, &cursor.child(name, argument), declarations);
                }

                let mut fields = Vec::with_capacity(object.len());
                for (name, value) in cursor.fields()? {
                    fields.push((Arc::from(name), Self::read(&value, declarations)?));
                }
                Ok(Self::Object(fields))
            },
            Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) => {
                Ok(Self::Literal(cursor.json.clone()))
            },
        }
    }

    fn read_function(
        name: &str,
        argument: &JsonCursor<'_>,
        declarations: Declarations<'_>,
    ) -> Result<Self, TemplateParseError> {
        let read = |cursor: &JsonCursor<'_>| Self::read(cursor, declarations);

        match name {
            "Ref" => {
                let text = argument.text()?;
                declarations.check(text, argument)?;
                Ok(Self::Ref(Arc::from(text)))
            },
            "Fn::Join" => {
                let [delimiter, parts] = arguments(argument, "a delimiter and a list")?;
                let parts = Box::new(read(&parts)?);
                Ok(Self::Join(Arc::from(delimiter.text()?), parts))
            },
            "Fn::Select" => {
                let [cursor, list] = arguments(argument, "a number and a list")?;
                Ok(Self::Select(
                    Box::new(read(&cursor)?),
                    Box::new(read(&list)?),
                ))
            },
            "Fn::Split" => {
                let [cursor, text] = arguments(argument, "a delimiter and a string")?;
                let delimiter = cursor.text()?;
                if delimiter.is_empty() {
                    return Err(cursor.error("must not be empty"));
                }
                Ok(Self::Split(Arc::from(delimiter), Box::new(read(&text)?)))
            },
            "Fn::Sub" => Self::read_substitution(argument, declarations),
            "Fn::FindInMap" => {
                let expected = "the name of a mapping and two keys";
                let [map, top_key, second_key] = arguments(argument, expected)?;
                if let Some(name) = map.json.as_str()
                    && declarations.mappings.get(name).is_none()
                {
                    return Err(map.error(format!("there is no mapping `{name}`")));
                }

                let keys = [read(&map)?, read(&top_key)?, read(&second_key)?];
                Ok(Self::FindInMap(Box::new(keys)))
            },
            other => {
                let detail = format!(
                    "unknown function `{other}`; expected one of {}",
                    FUNCTIONS.join(", ")
                );
                Err(argument.error(detail))
            },
        }
    }

    /// Parses `Fn::Sub`: a string with `${NAME}` placeholders, and optionally their values.
    fn read_substitution(
        argument: &JsonCursor<'_>,
        declarations: Declarations<'_>,
    ) -> Result<Self, TemplateParseError> {
        let (cursor, variables) = if argument.json.as_str().is_some() {
            (argument.clone(), None)
        } else {
            let [text, values] = arguments(argument, "a string and its variables")?;
            (text, Some(values))
        };

        let mut parts = Vec::new();
        let mut rest = cursor.text()?;
        let to_literal = |text: &str| Self::Literal(Json::Text(Arc::from(text)));

        while let Some((before, after)) = rest.split_once("${") {
            parts.push(to_literal(before));
            let Some((name, after)) = after.split_once('}') else {
                return Err(cursor.error("`${` has no `}`"));
            };
            rest = after;
            if let Some(literal) = name.strip_prefix('!') {
                parts.push(to_literal(&format!("${{{literal}}}")));
                continue;
            }

            let name = name.trim();
            let value = variables
                .as_ref()
                .map(|variables| variables.get(name))
                .transpose()?
                .flatten();
            parts.push(match value {
                Some(value) => Self::read(&value, declarations)?,
                None if name.starts_with("iot:") => {
                    let detail = format!(
                        "write `${{!{name}}}` for a policy variable, so that it is not substituted"
                    );
                    return Err(cursor.error(detail));
                },
                None => {
                    declarations.check(name, &cursor)?;
                    Self::Ref(Arc::from(name))
                },
            });
        }

        parts.push(to_literal(rest));
        Ok(Self::Sub(parts))
    }

    /// Returns whether the expression is independent of the parameters.
    pub(super) fn is_constant(&self) -> bool {
        match self {
            Self::Literal(_) => true,
            Self::Ref(_) => false,
            Self::List(items) | Self::Sub(items) => items.iter().all(Self::is_constant),
            Self::Object(fields) => fields.iter().all(|(_, value)| value.is_constant()),
            Self::Join(_, operand) | Self::Split(_, operand) => operand.is_constant(),
            Self::Select(index, list) => index.is_constant() && list.is_constant(),
            Self::FindInMap(keys) => keys.iter().all(Self::is_constant),
        }
    }

    /// Evaluates the expression.
    pub(super) fn resolve(&self, context: &EvalContext<'_>) -> Result<Json, TemplateEvalError> {
        self.expand(context, &mut Budget(EXPANSION_BYTES_MAX))
    }

    fn expand(
        &self,
        context: &EvalContext<'_>,
        budget: &mut Budget,
    ) -> Result<Json, TemplateEvalError> {
        match self {
            Self::Literal(json) => Ok(json.clone()),
            Self::List(items) => {
                let items = items.iter().map(|item| item.expand(context, budget));
                Ok(Json::Array(items.collect::<Result<_, _>>()?))
            },
            Self::Object(fields) => {
                let fields = fields.iter();
                let fields = fields
                    .map(|(name, value)| Ok((Arc::clone(name), value.expand(context, budget)?)));
                Ok(Json::Object(
                    fields.collect::<Result<_, TemplateEvalError>>()?,
                ))
            },
            Self::Ref(name) => context.value(name, budget).map(Json::Text),
            Self::Join(delimiter, parts) => {
                let parts = list("the list of Fn::Join", parts.expand(context, budget)?)?;
                let text = join_texts("an item of Fn::Join", parts.into_iter().map(Ok), delimiter)?;
                budget.text(&text).map(Json::Text)
            },
            Self::Sub(parts) => {
                let parts = parts.iter().map(|part| part.expand(context, budget));
                let text = join_texts("a value of Fn::Sub", parts, "")?;
                budget.text(&text).map(Json::Text)
            },
            Self::Split(argument, text) => {
                let text = text.expand(context, budget)?;
                let text = scalar_text("the string of Fn::Split", &text)?;
                budget.spend(text.len() + text.matches(argument.as_ref()).count() * ITEM_BYTES)?;
                let parts = text.split(argument.as_ref());
                let parts = parts.map(|part| Json::Text(Arc::from(part)));
                Ok(Json::Array(parts.collect()))
            },
            Self::Select(argument, items) => {
                let argument = argument.expand(context, budget)?;
                let argument = scalar_text("the number of Fn::Select", &argument)?;
                let items = list("the list of Fn::Select", items.expand(context, budget)?)?;
                let item = argument
                    .parse()
                    .ok()
                    .and_then(|argument: usize| items.get(argument));
                let item = item.cloned();
                item.ok_or_else(|| TemplateEvalError::NoItem(argument.into_owned(), items.len()))
            },
            Self::FindInMap(keys) => context.find_in_map(keys, budget),
        }
    }
}

/// The bytes that an expansion may still allocate.
struct Budget(usize);

impl Budget {
    fn spend(&mut self, bytes: usize) -> Result<(), TemplateEvalError> {
        self.0 = self
            .0
            .checked_sub(bytes)
            .ok_or(TemplateEvalError::TooLarge)?;
        Ok(())
    }

    /// Copies a string and charges its length.
    fn text(&mut self, text: &str) -> Result<Arc<str>, TemplateEvalError> {
        self.spend(text.len()).map(|()| Arc::from(text))
    }
}

fn join_texts(
    label: &str,
    parts: impl Iterator<Item = Result<Json, TemplateEvalError>>,
    delimiter: &str,
) -> Result<String, TemplateEvalError> {
    let mut text = String::new();
    for (index, part) in parts.enumerate() {
        let delimiter = if index > 0 { delimiter } else { "" };
        let part = part?;
        let part = scalar_text(label, &part)?;
        if text.len() + delimiter.len() + part.len() > TEXT_BYTES_MAX {
            return Err(TemplateEvalError::TooLong);
        }
        text.extend([delimiter, &part]);
    }
    Ok(text)
}

/// The inputs for evaluating expressions.
#[derive(Clone, Copy, Debug)]
pub(super) struct EvalContext<'a> {
    pub(super) defaults: &'a BTreeMap<Arc<str>, Option<Arc<str>>>,
    pub(super) values: &'a BTreeMap<String, String>,
    pub(super) mappings: &'a JsonObject,
}

impl EvalContext<'_> {
    fn value(&self, name: &str, budget: &mut Budget) -> Result<Arc<str>, TemplateEvalError> {
        let supplied = self.values.get(name).map(String::as_str);
        let value = supplied.or_else(|| self.defaults.get(name)?.as_deref());
        budget.text(value.ok_or_else(|| TemplateEvalError::Missing(name.to_owned()))?)
    }

    fn find_in_map(
        &self,
        [map, top_key, second_key]: &[Expression; 3],
        budget: &mut Budget,
    ) -> Result<Json, TemplateEvalError> {
        let mut key = |expression: &Expression| -> Result<String, TemplateEvalError> {
            let key = expression.expand(self, budget)?;
            Ok(scalar_text("a key of Fn::FindInMap", &key)?.into_owned())
        };
        let map = key(map)?;
        let top_key = key(top_key)?;
        let second_key = key(second_key)?;

        let entry = self.mappings.get(&map).and_then(Json::as_object);
        let entry = entry.and_then(|map| map.get(&top_key)?.as_object()?.get(&second_key));
        let entry = entry.ok_or(TemplateEvalError::NoEntry {
            map,
            first: top_key,
            second: second_key,
        })?;
        budget.spend(entry.to_text().len())?;
        Ok(entry.clone())
    }
}

impl Declarations<'_> {
    fn check(&self, name: &str, cursor: &JsonCursor<'_>) -> Result<(), TemplateParseError> {
        if self.parameters.contains_key(name) || is_certificate_parameter(name) {
            return Ok(());
        }
        let detail = format!("there is no parameter `{name}`: declare it in `Parameters`");
        Err(cursor.error(detail))
    }
}

fn arguments<'a, const N: usize>(
    argument: &JsonCursor<'a>,
    expected: &str,
) -> Result<[JsonCursor<'a>; N], TemplateParseError> {
    let invalid = || argument.error(format!("takes a list of {expected}"));
    let items = argument.items().map_err(|_error| invalid())?;
    <[JsonCursor<'a>; N]>::try_from(items).map_err(|_items| invalid())
}

fn list(label: &str, json: Json) -> Result<Vec<Json>, TemplateEvalError> {
    match json {
        Json::Array(items) => Ok(items),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) | Json::Object(_) => {
            Err(TemplateEvalError::Kind(label.to_owned(), "a list"))
        },
    }
}

/// Converts a string, number or boolean to text.
pub(super) fn scalar_text<'a>(
    label: &str,
    json: &'a Json,
) -> Result<std::borrow::Cow<'a, str>, TemplateEvalError> {
    match json {
        Json::Text(text) => Ok(text.as_ref().into()),
        Json::Number(_) | Json::Bool(_) => {
            let mut text = String::new();
            crate::json::write_value(&mut text, json);
            Ok(text.into())
        },
        Json::Null | Json::Array(_) | Json::Object(_) => {
            Err(TemplateEvalError::Kind(label.to_owned(), "a string"))
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expansion_stops_at_its_budget() {
        let values = BTreeMap::from([("S".to_owned(), "x,".repeat(4_000))]);
        let context = EvalContext {
            defaults: &BTreeMap::new(),
            values: &values,
            mappings: &JsonObject::default(),
        };
        let reference = Expression::Ref("S".into());
        let split = Expression::Split(",".into(), Box::new(reference.clone()));
        let join = |count| {
            Expression::Join(
                "".into(),
                Box::new(Expression::List(vec![reference.clone(); count])),
            )
        };
        assert!(join(1).resolve(&context).is_ok() && split.resolve(&context).is_ok());
        assert_eq!(join(2).resolve(&context), Err(TemplateEvalError::TooLong));
        for large in [join(700), Expression::List(vec![split; 10])] {
            assert_eq!(large.resolve(&context), Err(TemplateEvalError::TooLarge));
        }
    }
}
