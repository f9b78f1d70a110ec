//! Parses policy documents.
//!
//! A statement that cannot have its intended effect is rejected with its location, because a `Deny`
//! that matches nothing is an invisible security hole.

#[cfg(test)]
mod tests;

use std::{fmt, sync::Arc};

use thiserror::Error;

use super::{
    action::{self, Action, MatchedActions},
    condition::Condition,
    resource::{self, Resource},
};
use crate::json::{self, Json, JsonError, JsonLimits, JsonObject};

/// Maximum size of a policy document. AWS allows 2,048 characters excluding whitespace.
pub const POLICY_BYTES_MAX: usize = 16 * 1024;

/// Maximum pairs of action and resource in a document. Bounds the cost of a check.
pub const PATTERNS_MAX: usize = 2_000;

/// The one version of the language that has variables.
pub(super) const VERSION: &str = "2012-10-17";

/// The supported statement elements. The next list has elements of other AWS policy types.
const ELEMENTS: [&str; 6] = [
    "Sid",
    "Effect",
    "Action",
    "Resource",
    "NotResource",
    "Condition",
];
const UNSUPPORTED: [&str; 3] = ["NotAction", "Principal", "NotPrincipal"];

/// An invalid policy document.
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
    #[error("{location}: {element} is missing")]
    Missing {
        location: PolicyLocation,
        element: &'static str,
    },
    /// An unknown, possibly misspelled element.
    #[error("{location}: unknown element {element}; expected one of {known}")]
    UnknownElement {
        location: PolicyLocation,
        element: String,
        /// The valid element names.
        known: String,
    },
    /// An element of the language that this server does not support.
    #[error("{location}: {element} is not supported")]
    Unsupported {
        location: PolicyLocation,
        element: &'static str,
    },
    /// A value that cannot be used, or that could never match anything.
    #[error("{location}: {element} {value}: {cause}")]
    Value {
        location: PolicyLocation,
        element: &'static str,
        /// The value as written.
        value: String,
        cause: String,
    },
}

/// The location of an error in a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyLocation {
    /// The document itself.
    Document,
    /// A statement, counted from 1.
    Statement(usize),
}

impl fmt::Display for PolicyLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Document => f.write_str("the policy"),
            Self::Statement(number) => write!(f, "statement {number}"),
        }
    }
}

/// The kind of client that a policy applies to. It determines the available variables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Devices, known by certificate or id.
    Device,
    /// Apps, known by user name and password.
    App,
}

/// A parsed statement.
#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub(super) allow: bool,
    pub(super) actions: Vec<Action>,
    /// Patterns of the form `kind/name`, already validated.
    pub(super) resources: Vec<Box<str>>,
    /// The patterns of `NotResource`. If there are any, `resources` is `*`.
    pub(super) excluded: Vec<Box<str>>,
    pub(super) condition: Option<Arc<Condition>>,
}

/// Reads a document into statements.
pub(super) fn parse(text: &str, subject: Subject) -> Result<Vec<Statement>, PolicyError> {
    if text.len() > POLICY_BYTES_MAX {
        return Err(PolicyError::TooLong);
    }
    let json = json::read(text.as_bytes(), &JsonLimits::default()).map_err(PolicyError::Json)?;

    let location = PolicyLocation::Document;
    let fields = object(&json, location, "the document")?;
    check_known_elements(fields, location, &["Version", "Id", "Statement"])?;
    let version = required(fields, location, "Version")?;
    if version.as_str() != Some(VERSION) {
        let cause = format!("write \"{VERSION}\", the version that supports variables");
        return Err(value(location, "Version", version, cause));
    }

    let statements = required(fields, location, "Statement")?.one_or_more();
    let statements = statements
        .iter()
        .enumerate()
        .map(|(index, json)| statement(json, PolicyLocation::Statement(index + 1), subject))
        .collect::<Result<Vec<_>, _>>()?;

    let pattern_count: usize = statements
        .iter()
        .map(|statement| {
            statement.actions.len() * (statement.resources.len() + statement.excluded.len())
        })
        .sum();
    if pattern_count > PATTERNS_MAX {
        return Err(PolicyError::TooManyPatterns);
    }
    Ok(statements)
}

/// A statement's actions and resources, each with its source text.
struct Parts<'a> {
    location: PolicyLocation,
    allow: bool,
    actions: Vec<(&'a str, MatchedActions)>,
    resources: Vec<(&'a str, Resource)>,
}

pub(super) fn statement(
    json: &Json,
    location: PolicyLocation,
    subject: Subject,
) -> Result<Statement, PolicyError> {
    let fields = object(json, location, "the statement")?;
    let is_present = |name: &&str| fields.get(name).is_some();
    if let Some(element) = UNSUPPORTED.into_iter().find(is_present) {
        return Err(PolicyError::Unsupported { location, element });
    }
    check_known_elements(fields, location, &ELEMENTS)?;

    let condition = fields.get("Condition").map(|json| {
        Condition::parse(json, subject).map_err(|cause| value(location, "Condition", json, cause))
    });
    let condition = condition.transpose()?.map(Arc::new);

    let mut parts = Parts {
        location,
        allow: allows(required(fields, location, "Effect")?, location)?,
        actions: Vec::new(),
        resources: Vec::new(),
    };
    for text in required_strings(fields, location, "Action")? {
        let matched = action::resolve_actions(text)
            .map_err(|cause| parts.value_error("Action", text, cause))?;
        if matched.actions.is_empty() && !parts.allow {
            return Err(parts.value_error(
                "Action",
                text,
                "this server has no such action to deny",
            ));
        }
        parts.actions.push((text, matched));
    }

    parts.read_resources(fields, subject)?;
    parts.check()?;

    // This follows the check, so that stored policies with `iotjobsdata:*` on a topic stay valid.
    for (text, matched) in &mut parts.actions {
        matched
            .actions
            .retain(|action| action.is_in_service_of(text));
    }
    let excluded = parts.read_excluded(fields, subject)?;
    Ok(parts.into_statement(condition, excluded))
}

fn allows(effect: &Json, location: PolicyLocation) -> Result<bool, PolicyError> {
    match effect.as_str() {
        Some("Allow") => Ok(true),
        Some("Deny") => Ok(false),
        _ => {
            let cause = "write \"Allow\" or \"Deny\"".to_owned();
            Err(value(location, "Effect", effect, cause))
        },
    }
}

impl<'a> Parts<'a> {
    fn read_resources(
        &mut self,
        fields: &'a JsonObject,
        subject: Subject,
    ) -> Result<(), PolicyError> {
        let location = self.location;
        let resources = match (fields.get("NotResource"), fields.get("Resource")) {
            (None, _) => required_strings(fields, location, "Resource")?,
            (Some(_), None) => vec!["*"],
            (Some(_), Some(_)) => {
                let element = "Resource together with NotResource";
                return Err(PolicyError::Unsupported { location, element });
            },
        };

        for text in resources {
            let parsed = resource::read(text, subject);
            let parsed = parsed.map_err(|cause| self.value_error("Resource", text, cause))?;
            if parsed == Resource::Foreign && !self.allow {
                return Err(self.value_error(
                    "Resource",
                    text,
                    "this server has no such resource to deny",
                ));
            }
            self.resources.push((text, parsed));
        }
        Ok(())
    }

    /// Every action and resource of a `Deny` must have an effect. An `Allow` may contain mismatched
    /// ones, as AWS policies do, if it allows something or the rest applies to other services.
    fn check(&self) -> Result<(), PolicyError> {
        let unused_actions: Vec<_> = self
            .actions
            .iter()
            .filter(|(_, matched)| {
                !self
                    .resources
                    .iter()
                    .any(|(_, target)| can_apply(matched, target))
            })
            .collect();
        let unused_resources: Vec<_> = self
            .resources
            .iter()
            .filter(|(_, target)| {
                !self
                    .actions
                    .iter()
                    .any(|(_, matched)| can_apply(matched, target))
            })
            .collect();
        let is_error = |unused: usize, total: usize| {
            if self.allow {
                unused == total
            } else {
                unused > 0
            }
        };

        // Prefer to report a resource that is visibly malformed.
        for (text, _) in &unused_resources {
            if let Some(cause) = resource::unmatched_hint(text)
                && is_error(unused_resources.len(), self.resources.len())
            {
                return Err(self.value_error("Resource", text, cause));
            }
        }

        // Many fleets copied the policy of AWS's jobs tutorial, which allows job actions on a topic.
        if self.allow
            && self
                .actions
                .iter()
                .all(|(text, _)| text.contains("JobExecution"))
        {
            return Ok(());
        }

        if is_error(unused_actions.len(), self.actions.len())
            && let Some((text, matched)) = unused_actions.first()
        {
            return Err(self.value_error("Action", text, matched.resource_hint()));
        }
        if is_error(unused_resources.len(), self.resources.len())
            && let Some((text, _)) = unused_resources.first()
        {
            return Err(self.value_error(
                "Resource",
                text,
                "no Action of this statement applies to this resource",
            ));
        }
        Ok(())
    }

    /// Reads `NotResource`. An entry that matches nothing is as dangerous as such a `Deny`.
    fn read_excluded(
        &self,
        fields: &JsonObject,
        subject: Subject,
    ) -> Result<Vec<Box<str>>, PolicyError> {
        let mut excluded = Vec::new();
        if fields.get("NotResource").is_none() {
            return Ok(excluded);
        }

        for text in required_strings(fields, self.location, "NotResource")? {
            let to_error = |cause: &str| self.value_error("NotResource", text, cause);
            let parsed = resource::read(text, subject).map_err(|cause| to_error(&cause))?;
            let has_matching_action = self
                .actions
                .iter()
                .any(|(_, matched)| can_apply(matched, &parsed));
            let Some(pattern) = parsed.into_local().filter(|_| has_matching_action) else {
                let hint = resource::unmatched_hint(text);
                return Err(to_error(
                    hint.unwrap_or("no Action of this statement applies to this resource"),
                ));
            };
            excluded.push(pattern);
        }

        let is_excluded = |action: &Action| {
            excluded
                .iter()
                .any(|pattern| resource::matches_all(pattern, action.kind()))
        };
        let unused_action = self
            .actions
            .iter()
            .find(|(_, matched)| !self.allow && matched.actions.iter().all(is_excluded));
        if let Some((text, _)) = unused_action {
            return Err(self.value_error(
                "Action",
                text,
                "NotResource excludes all of its resources",
            ));
        }
        Ok(excluded)
    }

    fn into_statement(
        self,
        condition: Option<Arc<Condition>>,
        excluded: Vec<Box<str>>,
    ) -> Statement {
        let mut actions: Vec<_> = self
            .actions
            .into_iter()
            .flat_map(|(_, matched)| matched.actions)
            .collect();
        actions.sort_unstable();
        actions.dedup();

        let resources = self.resources.into_iter();
        Statement {
            allow: self.allow,
            condition,
            excluded,
            actions,
            resources: resources
                .filter_map(|(_, resource)| resource.into_local())
                .collect(),
        }
    }

    fn value_error(
        &self,
        element: &'static str,
        text: &str,
        cause: impl Into<String>,
    ) -> PolicyError {
        PolicyError::Value {
            location: self.location,
            element,
            value: text.to_owned(),
            cause: cause.into(),
        }
    }
}

/// Returns whether an action could apply to a resource, in Umbel or possibly in another service.
fn can_apply(matched: &MatchedActions, resource: &Resource) -> bool {
    match resource {
        Resource::Local(pattern) => {
            let can_match = |action: &Action| resource::can_match(pattern, action.kind());
            matched.actions.iter().any(can_match) || matched.actions.is_empty()
        },
        Resource::Foreign => true,
    }
}

fn object<'a>(
    json: &'a Json,
    location: PolicyLocation,
    element: &'static str,
) -> Result<&'a JsonObject, PolicyError> {
    json.as_object()
        .ok_or_else(|| value(location, element, json, "must be an object".to_owned()))
}

fn required<'a>(
    fields: &'a JsonObject,
    location: PolicyLocation,
    element: &'static str,
) -> Result<&'a Json, PolicyError> {
    let json = fields.get(element);
    json.ok_or(PolicyError::Missing { location, element })
}

/// Reads a string or a nonempty list of strings.
fn required_strings<'a>(
    fields: &'a JsonObject,
    location: PolicyLocation,
    element: &'static str,
) -> Result<Vec<&'a str>, PolicyError> {
    let json = required(fields, location, element)?;
    let list = json.one_or_more();
    if list.is_empty() {
        let cause = "an empty list matches nothing".to_owned();
        return Err(value(location, element, json, cause));
    }

    let require_string = |json: &'a Json| {
        let type_error = || value(location, element, json, "must be a string".to_owned());
        json.as_str().ok_or_else(type_error)
    };
    list.iter().map(require_string).collect()
}

fn check_known_elements(
    fields: &JsonObject,
    location: PolicyLocation,
    elements: &[&str],
) -> Result<(), PolicyError> {
    let unknown = fields
        .iter()
        .find(|(name, _)| !elements.contains(&name.as_ref()));
    match unknown {
        None => Ok(()),
        Some((name, _)) => Err(PolicyError::UnknownElement {
            location,
            element: name.as_ref().to_owned(),
            known: elements.join(", "),
        }),
    }
}

fn value(
    location: PolicyLocation,
    element: &'static str,
    json: &Json,
    cause: String,
) -> PolicyError {
    let mut value = String::new();
    json::write_value(&mut value, json);
    PolicyError::Value {
        location,
        element,
        value: json::truncate_for_display(&value),
        cause,
    }
}
