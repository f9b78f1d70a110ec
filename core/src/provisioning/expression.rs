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
    #[error("{what} evaluated to {value:?}: {why}")]
    Value {
        /// The property.
        what: String,
        value: String,
        why: String,
    },
}

/// Whether the server fills a parameter.
pub(super) fn is_certificate_parameter(name: &str) -> bool {
    let fact = name.strip_prefix(CERTIFICATE_PREFIX);
    fact.is_some_and(|fact| CERTIFICATE_FIELDS.contains(&fact))
}

impl Expression {
    /// Parses an expression and checks its references.
    pub(super) fn read(
        at: &JsonCursor<'_>,
        names: Declarations<'_>,
    ) -> Result<Self, TemplateParseError> {
        match at.json {
            Json::Array(_) => {
                let items = at.items()?;
                let items = items.iter().map(|item| Self::read(item, names));
                Ok(Self::List(items.collect::<Result<_, _>>()?))
            },
            Json::Object(members) => {
                let is_function = |name: &str| name == "Ref" || name.starts_with("Fn::");
                let called = members.iter().find(|(name, _)| is_function(name));
                if let Some((name, argument)) = called {
                    if members.len() > 1 {
                        let detail =
                            format!("the function `{name}` must be the only field of its object");
                        return Err(at.error(detail));
                    }
                    return Self::function(name, &at.child(name, argument), names);
                }
                let mut read = Vec::with_capacity(members.len());
                for (name, member) in at.fields()? {
                    read.push((Arc::from(name), Self::read(&member, names)?));
                }
                Ok(Self::Object(read))
            },
            Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) => {
                Ok(Self::Literal(at.json.clone()))
            },
        }
    }

    fn function(
        name: &str,
        argument: &JsonCursor<'_>,
        names: Declarations<'_>,
    ) -> Result<Self, TemplateParseError> {
        let read = |at: &JsonCursor<'_>| Self::read(at, names);
        match name {
            "Ref" => {
                let text = argument.text()?;
                names.check(text, argument)?;
                Ok(Self::Ref(Arc::from(text)))
            },
            "Fn::Join" => {
                let [between, parts] = arguments(argument, "a delimiter and a list")?;
                let parts = Box::new(read(&parts)?);
                Ok(Self::Join(Arc::from(between.text()?), parts))
            },
            "Fn::Select" => {
                let [at, list] = arguments(argument, "a number and a list")?;
                Ok(Self::Select(Box::new(read(&at)?), Box::new(read(&list)?)))
            },
            "Fn::Split" => {
                let [at, text] = arguments(argument, "a delimiter and a string")?;
                let delimiter = at.text()?;
                if delimiter.is_empty() {
                    return Err(at.error("must not be empty"));
                }
                Ok(Self::Split(Arc::from(delimiter), Box::new(read(&text)?)))
            },
            "Fn::Sub" => Self::sub(argument, names),
            "Fn::FindInMap" => {
                let what = "the name of a mapping and two keys";
                let [map, first, second] = arguments(argument, what)?;
                if let Some(name) = map.json.as_str()
                    && names.mappings.get(name).is_none()
                {
                    return Err(map.error(format!("there is no mapping `{name}`")));
                }
                let all = [read(&map)?, read(&first)?, read(&second)?];
                Ok(Self::FindInMap(Box::new(all)))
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
    fn sub(argument: &JsonCursor<'_>, names: Declarations<'_>) -> Result<Self, TemplateParseError> {
        let (at, own) = if argument.json.as_str().is_some() {
            (argument.clone(), None)
        } else {
            let [text, values] = arguments(argument, "a string and its variables")?;
            (text, Some(values))
        };
        let mut parts = Vec::new();
        let mut rest = at.text()?;
        let plain = |text: &str| Self::Literal(Json::Text(Arc::from(text)));
        while let Some((before, behind)) = rest.split_once("${") {
            parts.push(plain(before));
            let Some((name, behind)) = behind.split_once('}') else {
                return Err(at.error("`${` has no `}`"));
            };
            rest = behind;
            if let Some(literal) = name.strip_prefix('!') {
                parts.push(plain(&format!("${{{literal}}}")));
                continue;
            }
            let name = name.trim();
            let value = own.as_ref().map(|own| own.get(name)).transpose()?.flatten();
            parts.push(match value {
                Some(value) => Self::read(&value, names)?,
                None if name.starts_with("iot:") => {
                    let detail = format!(
                        "write `${{!{name}}}` for a policy variable, so that it is not substituted"
                    );
                    return Err(at.error(detail));
                },
                None => {
                    names.check(name, &at)?;
                    Self::Ref(Arc::from(name))
                },
            });
        }
        parts.push(plain(rest));
        Ok(Self::Sub(parts))
    }

    /// Returns whether the expression is independent of the parameters.
    pub(super) fn is_constant(&self) -> bool {
        match self {
            Self::Literal(_) => true,
            Self::Ref(_) => false,
            Self::List(items) | Self::Sub(items) => items.iter().all(Self::is_constant),
            Self::Object(members) => members.iter().all(|(_, member)| member.is_constant()),
            Self::Join(_, one) | Self::Split(_, one) => one.is_constant(),
            Self::Select(at, list) => at.is_constant() && list.is_constant(),
            Self::FindInMap(all) => all.iter().all(Self::is_constant),
        }
    }

    /// Evaluates the expression.
    pub(super) fn resolve(&self, with: &EvalContext<'_>) -> Result<Json, TemplateEvalError> {
        self.expand(with, &mut Budget(EXPANSION_BYTES_MAX))
    }

    fn expand(
        &self,
        with: &EvalContext<'_>,
        budget: &mut Budget,
    ) -> Result<Json, TemplateEvalError> {
        match self {
            Self::Literal(json) => Ok(json.clone()),
            Self::List(items) => {
                let items = items.iter().map(|item| item.expand(with, budget));
                Ok(Json::Array(items.collect::<Result<_, _>>()?))
            },
            Self::Object(members) => {
                let members = members.iter();
                let members = members
                    .map(|(name, member)| Ok((Arc::clone(name), member.expand(with, budget)?)));
                Ok(Json::Object(
                    members.collect::<Result<_, TemplateEvalError>>()?,
                ))
            },
            Self::Ref(name) => with.value(name, budget).map(Json::Text),
            Self::Join(between, parts) => {
                let parts = list("the list of Fn::Join", parts.expand(with, budget)?)?;
                let whole = joined("an item of Fn::Join", parts.into_iter().map(Ok), between)?;
                budget.text(&whole).map(Json::Text)
            },
            Self::Sub(parts) => {
                let parts = parts.iter().map(|part| part.expand(with, budget));
                let whole = joined("a value of Fn::Sub", parts, "")?;
                budget.text(&whole).map(Json::Text)
            },
            Self::Split(at, whole) => {
                let whole = whole.expand(with, budget)?;
                let whole = scalar_text("the string of Fn::Split", &whole)?;
                budget.spend(whole.len() + whole.matches(at.as_ref()).count() * ITEM_BYTES)?;
                let parts = whole.split(at.as_ref());
                let parts = parts.map(|part| Json::Text(Arc::from(part)));
                Ok(Json::Array(parts.collect()))
            },
            Self::Select(at, items) => {
                let at = at.expand(with, budget)?;
                let at = scalar_text("the number of Fn::Select", &at)?;
                let items = list("the list of Fn::Select", items.expand(with, budget)?)?;
                let item = at.parse().ok().and_then(|at: usize| items.get(at));
                let item = item.cloned();
                item.ok_or_else(|| TemplateEvalError::NoItem(at.into_owned(), items.len()))
            },
            Self::FindInMap(all) => with.find(all, budget),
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

fn joined(
    what: &str,
    parts: impl Iterator<Item = Result<Json, TemplateEvalError>>,
    between: &str,
) -> Result<String, TemplateEvalError> {
    let mut whole = String::new();
    for (at, part) in parts.enumerate() {
        let (between, part) = (if at > 0 { between } else { "" }, part?);
        let part = scalar_text(what, &part)?;
        if whole.len() + between.len() + part.len() > TEXT_BYTES_MAX {
            return Err(TemplateEvalError::TooLong);
        }
        whole.extend([between, &part]);
    }
    Ok(whole)
}

/// The inputs for evaluating expressions.
#[derive(Clone, Copy, Debug)]
pub(super) struct EvalContext<'a> {
    pub(super) names: &'a BTreeMap<Arc<str>, Option<Arc<str>>>,
    pub(super) values: &'a BTreeMap<String, String>,
    pub(super) mappings: &'a JsonObject,
}

impl EvalContext<'_> {
    fn value(&self, name: &str, budget: &mut Budget) -> Result<Arc<str>, TemplateEvalError> {
        let given = self.values.get(name).map(String::as_str);
        let value = given.or_else(|| self.names.get(name)?.as_deref());
        budget.text(value.ok_or_else(|| TemplateEvalError::Missing(name.to_owned()))?)
    }

    fn find(
        &self,
        [map, first, second]: &[Expression; 3],
        budget: &mut Budget,
    ) -> Result<Json, TemplateEvalError> {
        let mut key = |one: &Expression| -> Result<String, TemplateEvalError> {
            let key = one.expand(self, budget)?;
            Ok(scalar_text("a key of Fn::FindInMap", &key)?.into_owned())
        };
        let (map, first, second) = (key(map)?, key(first)?, key(second)?);
        let found = self.mappings.get(&map).and_then(Json::as_object);
        let found = found.and_then(|map| map.get(&first)?.as_object()?.get(&second));
        let found = found.ok_or(TemplateEvalError::NoEntry { map, first, second })?;
        budget.spend(found.to_text().len())?;
        Ok(found.clone())
    }
}

impl Declarations<'_> {
    fn check(&self, name: &str, at: &JsonCursor<'_>) -> Result<(), TemplateParseError> {
        if self.parameters.contains_key(name) || is_certificate_parameter(name) {
            return Ok(());
        }
        let detail = format!("there is no parameter `{name}`: declare it in `Parameters`");
        Err(at.error(detail))
    }
}

fn arguments<'a, const N: usize>(
    argument: &JsonCursor<'a>,
    what: &str,
) -> Result<[JsonCursor<'a>; N], TemplateParseError> {
    let wrong = || argument.error(format!("takes a list of {what}"));
    let items = argument.items().map_err(|_mistake| wrong())?;
    <[JsonCursor<'a>; N]>::try_from(items).map_err(|_items| wrong())
}

fn list(what: &str, json: Json) -> Result<Vec<Json>, TemplateEvalError> {
    match json {
        Json::Array(items) => Ok(items),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) | Json::Object(_) => {
            Err(TemplateEvalError::Kind(what.to_owned(), "a list"))
        },
    }
}

/// Converts a string, number or boolean to text.
pub(super) fn scalar_text<'a>(
    what: &str,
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
            Err(TemplateEvalError::Kind(what.to_owned(), "a string"))
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expansion_stops_at_its_budget() {
        let values = BTreeMap::from([("S".to_owned(), "x,".repeat(4_000))]);
        let with = EvalContext {
            names: &BTreeMap::new(),
            values: &values,
            mappings: &JsonObject::default(),
        };
        let one = Expression::Ref("S".into());
        let split = Expression::Split(",".into(), Box::new(one.clone()));
        let join = |count| {
            Expression::Join(
                "".into(),
                Box::new(Expression::List(vec![one.clone(); count])),
            )
        };
        assert!(join(1).resolve(&with).is_ok() && split.resolve(&with).is_ok());
        assert_eq!(join(2).resolve(&with), Err(TemplateEvalError::TooLong));
        for large in [join(700), Expression::List(vec![split; 10])] {
            assert_eq!(large.resolve(&with), Err(TemplateEvalError::TooLarge));
        }
    }
}
