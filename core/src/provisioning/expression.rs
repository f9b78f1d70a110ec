//! Values of a document that are computed from what a device sends: `Ref` and the functions that AWS IoT has.

use std::{collections::BTreeMap, sync::Arc};

use thiserror::Error;

use super::reader::{At, Mistake};
use crate::json::{Json, Members};

/// Longest text that a function makes.
const TEXT_BYTES_MAX: usize = 10 << 10;
/// The most bytes that one property may expand to, including intermediate values.
const EXPANSION_BYTES_MAX: usize = 1 << 20;
/// The memory of a list item, without its text.
const ITEM_BYTES: usize = 64;
/// How parameters begin that the server fills from the certificate.
const OF_CERTIFICATE: &str = "AWS::IoT::Certificate::";
/// What comes behind it.
const CERTIFICATE_FACTS: [&str; 8] = [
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

/// A value that is computed.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Expression {
    /// It stands there.
    Plain(Json),
    List(Vec<Self>),
    Object(Vec<(Arc<str>, Self)>),
    /// The value of a parameter.
    Ref(Arc<str>),
    Join(Arc<str>, Box<Self>),
    Select(Box<Self>, Box<Self>),
    Split(Arc<str>, Box<Self>),
    /// Texts and parts that are filled in.
    Sub(Vec<Self>),
    FindInMap(Box<[Self; 3]>),
}

/// What expressions may name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Names<'a> {
    pub(super) parameters: &'a BTreeMap<Arc<str>, Option<Arc<str>>>,
    pub(super) mappings: &'a Members,
}

/// Why a document says nothing for a device.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Unresolved {
    /// A parameter that it needs was not sent.
    #[error("the parameter `{0}` is missing: the template requires it, and has no default for it")]
    Missing(String),
    /// Something was looked up that is not there.
    #[error("the template's mapping `{map}` has no entry {first:?}, {second:?}")]
    NoEntry {
        /// The mapping.
        map: String,
        /// The first key.
        first: String,
        /// The second.
        second: String,
    },
    /// A list is too short.
    #[error("the template selects item {0} of a list that has only {1}")]
    NoItem(String, usize),
    /// A value came out as something else.
    #[error("{0} did not evaluate to {1}")]
    Kind(String, &'static str),
    /// A text came out too long.
    #[error("a string of the template evaluated to a value longer than {TEXT_BYTES_MAX} bytes")]
    TooLong,
    /// The references of a property expand to too much data.
    #[error(
        "a property of the template expands to more than {EXPANSION_BYTES_MAX} bytes: send shorter parameters"
    )]
    TooLarge,
    /// It is for another certificate than the device's.
    #[error(
        "the template does not use the certificate of the device: its `CertificateId` must be {{\"Ref\": \
         \"AWS::IoT::Certificate::Id\"}}"
    )]
    OtherCertificate,
    /// A value cannot be what it is for.
    #[error("{what} evaluated to {value:?}: {why}")]
    Value {
        /// What it is for.
        what: String,
        /// What came out.
        value: String,
        /// What is wrong with it.
        why: String,
    },
}

/// Whether the server fills a parameter.
pub(super) fn is_of_certificate(name: &str) -> bool {
    let fact = name.strip_prefix(OF_CERTIFICATE);
    fact.is_some_and(|fact| CERTIFICATE_FACTS.contains(&fact))
}

impl Expression {
    /// Reads a value; whatever it names has to be there.
    pub(super) fn read(at: &At<'_>, names: Names<'_>) -> Result<Self, Mistake> {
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
                        return Err(at.mistake(detail));
                    }
                    return Self::function(name, &at.below(name, argument), names);
                }
                let mut read = Vec::with_capacity(members.len());
                for (name, member) in at.each()? {
                    read.push((Arc::from(name), Self::read(&member, names)?));
                }
                Ok(Self::Object(read))
            },
            Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) => {
                Ok(Self::Plain(at.json.clone()))
            },
        }
    }

    fn function(name: &str, argument: &At<'_>, names: Names<'_>) -> Result<Self, Mistake> {
        let read = |at: &At<'_>| Self::read(at, names);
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
                    return Err(at.mistake("must not be empty"));
                }
                Ok(Self::Split(Arc::from(delimiter), Box::new(read(&text)?)))
            },
            "Fn::Sub" => Self::sub(argument, names),
            "Fn::FindInMap" => {
                let what = "the name of a mapping and two keys";
                let [map, first, second] = arguments(argument, what)?;
                if let Some(name) = map.json.text()
                    && names.mappings.get(name).is_none()
                {
                    return Err(map.mistake(format!("there is no mapping `{name}`")));
                }
                let all = [read(&map)?, read(&first)?, read(&second)?];
                Ok(Self::FindInMap(Box::new(all)))
            },
            other => {
                let detail = format!(
                    "unknown function `{other}`; expected one of {}",
                    FUNCTIONS.join(", ")
                );
                Err(argument.mistake(detail))
            },
        }
    }

    /// A text with `${NAME}` in it, alone or with values for some of the names.
    fn sub(argument: &At<'_>, names: Names<'_>) -> Result<Self, Mistake> {
        let (at, own) = if argument.json.text().is_some() {
            (argument.clone(), None)
        } else {
            let [text, values] = arguments(argument, "a string and its variables")?;
            (text, Some(values))
        };
        let mut parts = Vec::new();
        let mut rest = at.text()?;
        let plain = |text: &str| Self::Plain(Json::Text(Arc::from(text)));
        while let Some((before, behind)) = rest.split_once("${") {
            parts.push(plain(before));
            let Some((name, behind)) = behind.split_once('}') else {
                return Err(at.mistake("`${` has no `}`"));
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
                    return Err(at.mistake(detail));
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

    /// Whether it is the same for every device.
    pub(super) fn is_constant(&self) -> bool {
        match self {
            Self::Plain(_) => true,
            Self::Ref(_) => false,
            Self::List(items) | Self::Sub(items) => items.iter().all(Self::is_constant),
            Self::Object(members) => members.iter().all(|(_, member)| member.is_constant()),
            Self::Join(_, one) | Self::Split(_, one) => one.is_constant(),
            Self::Select(at, list) => at.is_constant() && list.is_constant(),
            Self::FindInMap(all) => all.iter().all(Self::is_constant),
        }
    }

    /// What it comes to with these parameters.
    pub(super) fn resolve(&self, with: &With<'_>) -> Result<Json, Unresolved> {
        self.expand(with, &mut Budget(EXPANSION_BYTES_MAX))
    }

    fn expand(&self, with: &With<'_>, budget: &mut Budget) -> Result<Json, Unresolved> {
        match self {
            Self::Plain(json) => Ok(json.clone()),
            Self::List(items) => {
                let items = items.iter().map(|item| item.expand(with, budget));
                Ok(Json::Array(items.collect::<Result<_, _>>()?))
            },
            Self::Object(members) => {
                let members = members.iter();
                let members = members
                    .map(|(name, member)| Ok((Arc::clone(name), member.expand(with, budget)?)));
                Ok(Json::Object(members.collect::<Result<_, Unresolved>>()?))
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
                let whole = plain("the string of Fn::Split", &whole)?;
                budget.spend(whole.len() + whole.matches(at.as_ref()).count() * ITEM_BYTES)?;
                let parts = whole.split(at.as_ref());
                let parts = parts.map(|part| Json::Text(Arc::from(part)));
                Ok(Json::Array(parts.collect()))
            },
            Self::Select(at, items) => {
                let at = at.expand(with, budget)?;
                let at = plain("the number of Fn::Select", &at)?;
                let items = list("the list of Fn::Select", items.expand(with, budget)?)?;
                let item = at.parse().ok().and_then(|at: usize| items.get(at));
                let item = item.cloned();
                item.ok_or_else(|| Unresolved::NoItem(at.into_owned(), items.len()))
            },
            Self::FindInMap(all) => with.find(all, budget),
        }
    }
}

/// The bytes that an expansion may still allocate.
struct Budget(usize);

impl Budget {
    fn spend(&mut self, bytes: usize) -> Result<(), Unresolved> {
        self.0 = self.0.checked_sub(bytes).ok_or(Unresolved::TooLarge)?;
        Ok(())
    }

    /// Copies a text.
    fn text(&mut self, text: &str) -> Result<Arc<str>, Unresolved> {
        self.spend(text.len()).map(|()| Arc::from(text))
    }
}

fn joined(
    what: &str,
    parts: impl Iterator<Item = Result<Json, Unresolved>>,
    between: &str,
) -> Result<String, Unresolved> {
    let mut whole = String::new();
    for (at, part) in parts.enumerate() {
        let (between, part) = (if at > 0 { between } else { "" }, part?);
        let part = plain(what, &part)?;
        if whole.len() + between.len() + part.len() > TEXT_BYTES_MAX {
            return Err(Unresolved::TooLong);
        }
        whole.extend([between, &part]);
    }
    Ok(whole)
}

/// What expressions are computed with.
#[derive(Clone, Copy, Debug)]
pub(super) struct With<'a> {
    pub(super) names: &'a BTreeMap<Arc<str>, Option<Arc<str>>>,
    pub(super) values: &'a BTreeMap<String, String>,
    pub(super) mappings: &'a Members,
}

impl With<'_> {
    fn value(&self, name: &str, budget: &mut Budget) -> Result<Arc<str>, Unresolved> {
        let given = self.values.get(name).map(String::as_str);
        let value = given.or_else(|| self.names.get(name)?.as_deref());
        budget.text(value.ok_or_else(|| Unresolved::Missing(name.to_owned()))?)
    }

    fn find(
        &self,
        [map, first, second]: &[Expression; 3],
        budget: &mut Budget,
    ) -> Result<Json, Unresolved> {
        let mut key = |one: &Expression| -> Result<String, Unresolved> {
            let key = one.expand(self, budget)?;
            Ok(plain("a key of Fn::FindInMap", &key)?.into_owned())
        };
        let (map, first, second) = (key(map)?, key(first)?, key(second)?);
        let found = self.mappings.get(&map).and_then(Json::members);
        let found = found.and_then(|map| map.get(&first)?.members()?.get(&second));
        let found = found.ok_or(Unresolved::NoEntry { map, first, second })?;
        budget.spend(found.to_text().len())?;
        Ok(found.clone())
    }
}

impl Names<'_> {
    fn check(&self, name: &str, at: &At<'_>) -> Result<(), Mistake> {
        if self.parameters.contains_key(name) || is_of_certificate(name) {
            return Ok(());
        }
        let detail = format!("there is no parameter `{name}`: declare it in `Parameters`");
        Err(at.mistake(detail))
    }
}

fn arguments<'a, const N: usize>(argument: &At<'a>, what: &str) -> Result<[At<'a>; N], Mistake> {
    let wrong = || argument.mistake(format!("takes a list of {what}"));
    let items = argument.items().map_err(|_mistake| wrong())?;
    <[At<'a>; N]>::try_from(items).map_err(|_items| wrong())
}

fn list(what: &str, json: Json) -> Result<Vec<Json>, Unresolved> {
    match json {
        Json::Array(items) => Ok(items),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) | Json::Object(_) => {
            Err(Unresolved::Kind(what.to_owned(), "a list"))
        },
    }
}

/// A text; numbers and flags are written as people write them.
pub(super) fn plain<'a>(
    what: &str,
    json: &'a Json,
) -> Result<std::borrow::Cow<'a, str>, Unresolved> {
    match json {
        Json::Text(text) => Ok(text.as_ref().into()),
        Json::Number(_) | Json::Bool(_) => {
            let mut text = String::new();
            crate::json::write_value(&mut text, json);
            Ok(text.into())
        },
        Json::Null | Json::Array(_) | Json::Object(_) => {
            Err(Unresolved::Kind(what.to_owned(), "a string"))
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expansion_stops_at_its_budget() {
        let values = BTreeMap::from([("S".to_owned(), "x,".repeat(4_000))]);
        let with = With {
            names: &BTreeMap::new(),
            values: &values,
            mappings: &Members::default(),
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
        assert_eq!(join(2).resolve(&with), Err(Unresolved::TooLong));
        for large in [join(700), Expression::List(vec![split; 10])] {
            assert_eq!(large.resolve(&with), Err(Unresolved::TooLarge));
        }
    }
}
