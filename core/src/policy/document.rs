//! The text of a policy.
//!
//! What cannot mean what its author thought is refused with its place: a `Deny` that denies nothing is a hole that
//! nobody sees.

#[cfg(test)]
mod tests;

use std::fmt;

use thiserror::Error;

use super::{
    action::{self, Action, Named},
    resource::{self, Resource},
};
use crate::json::{self, Json, JsonError, JsonLimits, Members};

/// Longest policy document. AWS allows 2,048 characters without blanks.
pub const POLICY_BYTES_MAX: usize = 16 * 1024;

/// Most patterns of a document, counted once for each action they are granted for: bounds the cost of a question.
pub const PATTERNS_MAX: usize = 2_000;

/// The one version of the language that has variables.
const VERSION: &str = "2012-10-17";

/// The one condition key that is supported.
const IS_ATTACHED: &str = "iot:Connection.Thing.IsAttached";

/// Elements of a statement, and those of other policies of AWS that are no part of this one's language.
const ELEMENTS: [&str; 5] = ["Sid", "Effect", "Action", "Resource", "Condition"];
const UNSUPPORTED: [&str; 4] = ["NotAction", "NotResource", "Principal", "NotPrincipal"];

/// Why a text is not a policy. Nothing was changed; who wrote the policy should act.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum PolicyError {
    /// Longer than [`POLICY_BYTES_MAX`].
    #[error("the policy is longer than {POLICY_BYTES_MAX} bytes")]
    TooLong,
    /// More than [`PATTERNS_MAX`] patterns.
    #[error("the policy has more than {PATTERNS_MAX} pairs of action and resource")]
    TooManyPatterns,
    /// Not JSON.
    #[error("the policy is not JSON: {0}")]
    Json(JsonError),
    /// An element that has to be there is not.
    #[error("{place}: {element} is missing")]
    Missing {
        /// Where.
        place: Place,
        /// The element's name.
        element: &'static str,
    },
    /// An element that the language does not have, perhaps misspelt.
    #[error("{place}: unknown element {element}; expected one of {known}")]
    UnknownElement {
        /// Where.
        place: Place,
        /// The element's name.
        element: String,
        /// Those there are.
        known: String,
    },
    /// An element of the language that this server does not support.
    #[error("{place}: {element} is not supported")]
    Unsupported {
        /// Where.
        place: Place,
        /// The element's name.
        element: &'static str,
    },
    /// A value that cannot be used, or that could never match anything.
    #[error("{place}: {element} {value}: {cause}")]
    Value {
        /// Where.
        place: Place,
        /// The element's name.
        element: &'static str,
        /// The value as written.
        value: String,
        /// What is wrong with it.
        cause: String,
    },
}

/// A part of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The document itself.
    Document,
    /// A statement, counted from 1.
    Statement(usize),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Document => f.write_str("the policy"),
            Self::Statement(number) => write!(f, "statement {number}"),
        }
    }
}

/// Whose rights a policy describes: which variables get a value depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Devices, known by certificate or id.
    Device,
    /// Apps, known by user name and password.
    App,
}

impl Subject {
    /// The variables that get a value when such a client connects.
    pub const fn variables(self) -> &'static [&'static str] {
        match self {
            Self::Device => &[
                "iot:ClientId",
                "iot:Connection.Thing.ThingName",
                "iot:Certificate.Subject.CommonName",
            ],
            Self::App => &["iot:ClientId"],
        }
    }
}

/// One statement, understood.
#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub(super) allow: bool,
    pub(super) actions: Vec<Action>,
    /// Patterns over `kind/name`, as text that is sure to have tokens.
    pub(super) resources: Vec<Box<str>>,
}

/// Reads a document into statements.
pub(super) fn parse(text: &str, subject: Subject) -> Result<Vec<Statement>, PolicyError> {
    if text.len() > POLICY_BYTES_MAX {
        return Err(PolicyError::TooLong);
    }
    let json = json::read(text.as_bytes(), &JsonLimits::default()).map_err(PolicyError::Json)?;
    let place = Place::Document;
    let members = object(&json, place, "the document")?;
    known(members, place, &["Version", "Id", "Statement"])?;
    let version = required(members, place, "Version")?;
    if version.text() != Some(VERSION) {
        let cause = format!("write \"{VERSION}\", the version that supports variables");
        return Err(value(place, "Version", version, cause));
    }
    let statements = required(members, place, "Statement")?.one_or_more();
    let statements = statements
        .iter()
        .enumerate()
        .map(|(index, json)| statement(json, Place::Statement(index + 1), subject))
        .collect::<Result<Vec<_>, _>>()?;
    let patterns: usize = statements
        .iter()
        .map(|statement| statement.actions.len() * statement.resources.len())
        .sum();
    if patterns > PATTERNS_MAX {
        return Err(PolicyError::TooManyPatterns);
    }
    Ok(statements)
}

/// A statement's values, as written and as understood.
struct Parts<'a> {
    place: Place,
    allow: bool,
    actions: Vec<(&'a str, Named)>,
    resources: Vec<(&'a str, Resource)>,
}

fn statement(json: &Json, place: Place, subject: Subject) -> Result<Statement, PolicyError> {
    let members = object(json, place, "the statement")?;
    let is_there = |name: &&str| members.get(name).is_some();
    if let Some(element) = UNSUPPORTED.into_iter().find(is_there) {
        return Err(PolicyError::Unsupported { place, element });
    }
    known(members, place, &ELEMENTS)?;
    if let Some(condition) = members.get("Condition")
        && (subject != Subject::Device || !is_attached(condition))
    {
        let cause = format!(
            "the only supported condition is {{\"Bool\": {{\"{IS_ATTACHED}\": \"true\"}}}}, in a policy for devices"
        );
        return Err(value(place, "Condition", condition, cause));
    }
    let mut parts = Parts {
        place,
        allow: allows(required(members, place, "Effect")?, place)?,
        actions: Vec::new(),
        resources: Vec::new(),
    };
    for text in texts(members, place, "Action")? {
        let named = action::named(text).map_err(|cause| parts.wrong("Action", text, cause))?;
        if named.here.is_empty() && !parts.allow {
            return Err(parts.wrong("Action", text, "this server has no such action to deny"));
        }
        parts.actions.push((text, named));
    }
    for text in texts(members, place, "Resource")? {
        let read = resource::read(text, subject);
        let read = read.map_err(|cause| parts.wrong("Resource", text, cause))?;
        if read == Resource::Elsewhere && !parts.allow {
            return Err(parts.wrong("Resource", text, "this server has no such resource to deny"));
        }
        parts.resources.push((text, read));
    }
    parts.check()?;
    Ok(parts.into_statement())
}

/// Whether a condition only requires what holds for every device: that its certificate is attached to it.
fn is_attached(condition: &Json) -> bool {
    fn only<'a>(json: &'a Json, key: &str) -> Option<&'a Json> {
        let Json::Object(members) = json else {
            return None;
        };
        members.get(key).filter(|_| members.iter().count() == 1)
    }
    let wanted = only(condition, "Bool").and_then(|keys| only(keys, IS_ATTACHED));
    match wanted.map(Json::one_or_more) {
        Some([value]) => *value == Json::Bool(true) || value.text() == Some("true"),
        Some(_) | None => false,
    }
}

fn allows(effect: &Json, place: Place) -> Result<bool, PolicyError> {
    match effect.text() {
        Some("Allow") => Ok(true),
        Some("Deny") => Ok(false),
        _ => {
            let cause = "write \"Allow\" or \"Deny\"".to_owned();
            Err(value(place, "Effect", effect, cause))
        },
    }
}

impl Parts<'_> {
    /// Every part of a `Deny` has to deny something. An `Allow` may list actions and resources that do not belong
    /// together, as policies of AWS do, as long as something is allowed or the rest is for services that are not here.
    fn check(&self) -> Result<(), PolicyError> {
        let idle_actions: Vec<_> = self
            .actions
            .iter()
            .filter(|(_, named)| !self.resources.iter().any(|(_, to)| meet(named, to)))
            .collect();
        let idle_resources: Vec<_> = self
            .resources
            .iter()
            .filter(|(_, to)| !self.actions.iter().any(|(_, named)| meet(named, to)))
            .collect();
        let is_wrong = |idle: usize, all: usize| if self.allow { idle == all } else { idle > 0 };
        // What is wrong by its looks is the cause, whatever else does not fit.
        for (text, _) in &idle_resources {
            if let Some(cause) = resource::why_idle(text)
                && is_wrong(idle_resources.len(), self.resources.len())
            {
                return Err(self.wrong("Resource", text, cause));
            }
        }
        if is_wrong(idle_actions.len(), self.actions.len())
            && let Some((text, named)) = idle_actions.first()
        {
            return Err(self.wrong("Action", text, named.wanted()));
        }
        if is_wrong(idle_resources.len(), self.resources.len())
            && let Some((text, _)) = idle_resources.first()
        {
            return Err(self.wrong(
                "Resource",
                text,
                "no Action of this statement applies to this resource",
            ));
        }
        Ok(())
    }

    fn into_statement(self) -> Statement {
        let mut actions: Vec<_> = self
            .actions
            .into_iter()
            .flat_map(|(_, named)| named.here)
            .collect();
        actions.sort_unstable();
        actions.dedup();
        let resources = self.resources.into_iter();
        Statement {
            allow: self.allow,
            actions,
            resources: resources.filter_map(|(_, read)| read.here()).collect(),
        }
    }

    fn wrong(&self, element: &'static str, text: &str, cause: impl Into<String>) -> PolicyError {
        PolicyError::Value {
            place: self.place,
            element,
            value: text.to_owned(),
            cause: cause.into(),
        }
    }
}

/// Whether an action could be judged on a resource, here or, for all we know, elsewhere.
fn meet(named: &Named, resource: &Resource) -> bool {
    match resource {
        Resource::Here(pattern) => {
            let can_match = |action: &Action| resource::can_match(pattern, action.kind());
            named.here.iter().any(can_match) || named.here.is_empty()
        },
        Resource::Elsewhere => true,
    }
}

fn object<'a>(
    json: &'a Json,
    place: Place,
    what: &'static str,
) -> Result<&'a Members, PolicyError> {
    json.members()
        .ok_or_else(|| value(place, what, json, "must be an object".to_owned()))
}

fn required<'a>(
    members: &'a Members,
    place: Place,
    element: &'static str,
) -> Result<&'a Json, PolicyError> {
    let found = members.get(element);
    found.ok_or(PolicyError::Missing { place, element })
}

/// One text or a list of texts.
fn texts<'a>(
    members: &'a Members,
    place: Place,
    element: &'static str,
) -> Result<Vec<&'a str>, PolicyError> {
    let json = required(members, place, element)?;
    let list = json.one_or_more();
    if list.is_empty() {
        let cause = "an empty list matches nothing".to_owned();
        return Err(value(place, element, json, cause));
    }
    let text = |json: &'a Json| {
        let wrong = || value(place, element, json, "must be a string".to_owned());
        json.text().ok_or_else(wrong)
    };
    list.iter().map(text).collect()
}

fn known(members: &Members, place: Place, elements: &[&str]) -> Result<(), PolicyError> {
    let foreign = members
        .iter()
        .find(|(name, _)| !elements.contains(&name.as_ref()));
    match foreign {
        None => Ok(()),
        Some((name, _)) => Err(PolicyError::UnknownElement {
            place,
            element: name.as_ref().to_owned(),
            known: elements.join(", "),
        }),
    }
}

fn value(place: Place, element: &'static str, json: &Json, cause: String) -> PolicyError {
    let mut value = String::new();
    json::write_value(&mut value, json);
    PolicyError::Value {
        place,
        element,
        value: json::shown(&value),
        cause,
    }
}
