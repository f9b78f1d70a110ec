//! AWS-style policy versions, and the flag that a policy may be attached to certificates.
//!
//! Both are stored in a hidden field of the policy's spec, so that they change atomically with it.
//! A policy document cannot contain that field. Updating the policy as a resource replaces the
//! default version under the next number. A number thus always identifies the same document, and a
//! policy has several versions only on explicit request.

use std::{borrow::Cow, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use super::spec;
use crate::{
    ids::Name,
    json::{Json, JsonObject, members, write_value},
    resource::{ChangeError, InvalidField, Kind, Resource},
    time::Timestamp,
};

/// Same limit as in AWS.
pub const VERSIONS_MAX: usize = 5;
/// The spec field that stores the versions.
pub(crate) const VERSIONS_FIELD: &str = "versions";

/// An operation on a policy's versions or attachment state. The variant order is part of the wire
/// format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyOperation {
    /// Adds a version.
    Add { document: String, is_default: bool },
    /// Makes this version the default.
    SetDefault(u64),
    /// Deletes this version.
    Remove(u64),
    /// Marks the policy as attached. Must precede the attachment, so that every node looks up the
    /// policies of certificates.
    Attach,
    /// Starts the check for attachments before a deletion. A concurrent attachment then changes the
    /// resource's revision.
    Close,
}

/// One version of a policy.
#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    pub document: JsonObject,
    pub created_at: Timestamp,
}

/// The versions and attachment state of a policy.
#[derive(Clone, Debug, PartialEq)]
pub struct Versions {
    /// By version number.
    pub by_number: BTreeMap<u64, Version>,
    /// The number of the active version.
    pub default_number: u64,
    pub created_at: Timestamp,
    /// The policy may be attached to certificates.
    pub is_attached: bool,
    is_closing: bool,
    /// The highest version number ever assigned.
    last_number: u64,
}

impl Versions {
    /// Returns whether the policy can be attached without a catalog change: it is already marked,
    /// and no deletion is pending.
    pub const fn is_attachable(&self) -> bool {
        self.is_attached && !self.is_closing
    }

    pub fn from_resource(policy: &Resource) -> Self {
        let mut document = policy.fields();
        let metadata = document.remove(VERSIONS_FIELD);
        let metadata = metadata.as_ref().and_then(Json::as_object);
        let number = |name: &str| number(metadata?, name);
        let read_time = |name| number(name).map_or(policy.changed_at, Timestamp::from_millis);
        let read_flag = |name: &str| {
            metadata.is_some_and(|metadata| metadata.get(name) == Some(&Json::Bool(true)))
        };

        let default_number = number("default").unwrap_or(1);
        let other_versions = metadata.and_then(|metadata| metadata.get("others")?.as_object());
        let other_versions = other_versions.into_iter().flat_map(JsonObject::iter);
        let mut by_number: BTreeMap<_, _> = other_versions
            .filter_map(|(name, version)| {
                let version = version.as_object()?;
                let document = version.get("document")?.as_object()?.clone();
                let created_at = Timestamp::from_millis(self::number(version, "made_at")?);
                Some((
                    name.parse().ok()?,
                    Version {
                        document,
                        created_at,
                    },
                ))
            })
            .collect();
        let created_at = read_time("made_at");
        by_number.insert(
            default_number,
            Version {
                document,
                created_at,
            },
        );

        Self {
            by_number,
            default_number,
            created_at: read_time("created_at"),
            is_attached: read_flag("attached"),
            is_closing: read_flag("closing"),
            last_number: number("last").unwrap_or(default_number),
        }
    }

    /// The spec that is stored.
    fn into_spec(mut self) -> JsonObject {
        let Some(default_version) = self.by_number.remove(&self.default_number) else {
            return JsonObject::default();
        };

        let other_versions = self.by_number.into_iter().map(|(number, version)| {
            let fields = [
                ("document".into(), Json::Object(version.document)),
                ("made_at".into(), version.created_at.millis().into()),
            ];
            let version = Json::Object(JsonObject::from_iter(fields));
            (number.to_string().into(), version)
        });

        let metadata = [
            ("attached".into(), Json::Bool(self.is_attached)),
            ("closing".into(), Json::Bool(self.is_closing)),
            ("created_at".into(), self.created_at.millis().into()),
            ("default".into(), self.default_number.into()),
            ("last".into(), self.last_number.into()),
            ("made_at".into(), default_version.created_at.millis().into()),
            ("others".into(), Json::Object(other_versions.collect())),
        ];

        let mut spec = default_version.document;
        spec.insert(
            VERSIONS_FIELD,
            Json::Object(JsonObject::from_iter(metadata)),
        );
        spec
    }

    fn add(&mut self, document: JsonObject, now: Timestamp) -> u64 {
        self.last_number += 1;
        let version = Version {
            document,
            created_at: now,
        };
        self.by_number.insert(self.last_number, version);
        self.last_number
    }

    /// Rejects an unknown version number.
    fn check(&self, number: u64) -> Result<(), ChangeError> {
        if self.by_number.contains_key(&number) {
            return Ok(());
        }
        let detail = format!("the policy has no version {number}");
        Err(ChangeError::Invalid(InvalidField::new("/spec", detail)))
    }
}

fn number(fields: &JsonObject, name: &str) -> Option<u64> {
    match fields.get(name)? {
        Json::Number(number) => number.as_u64(),
        Json::Null | Json::Bool(_) | Json::Text(_) | Json::Array(_) | Json::Object(_) => None,
    }
}

/// Extracts the policy document from a stored spec.
pub(crate) fn document(spec: &JsonObject) -> JsonObject {
    let mut document = spec.clone();
    document.remove(VERSIONS_FIELD);
    document
}

/// Extracts the policy document from a stored spec, as text.
pub(crate) fn document_json(spec: &str) -> Cow<'_, str> {
    // Fast path: a spec without this substring cannot have the field.
    if !spec.contains(VERSIONS_FIELD) {
        return spec.into();
    }
    let document = document(&members(spec).unwrap_or_default());
    let mut text = String::new();
    write_value(&mut text, &Json::Object(document));
    text.into()
}

/// Returns the spec to store when a policy is updated as a resource.
pub(crate) fn replace_default(
    current: Option<&Resource>,
    document: JsonObject,
    now: Timestamp,
) -> JsonObject {
    let Some(current) = current else {
        return document;
    };
    let mut versions = Versions::from_resource(current);
    let default_version = versions.by_number.get(&versions.default_number);
    if default_version.is_some_and(|default_version| default_version.document == document) {
        return current.fields();
    }

    versions.by_number.remove(&versions.default_number);
    versions.default_number = versions.add(document, now);
    versions.into_spec()
}

/// Applies an operation and returns the spec to store.
pub(crate) fn apply_operation(
    name: &Name,
    current: &Resource,
    operation: &PolicyOperation,
    now: Timestamp,
) -> Result<JsonObject, ChangeError> {
    let mut versions = Versions::from_resource(current);
    match operation {
        PolicyOperation::Add {
            document,
            is_default,
        } => {
            let document = members(document).map_err(|error| {
                ChangeError::Invalid(InvalidField::new("/spec", error.to_string()))
            })?;
            spec::check(name, &document).map_err(ChangeError::Invalid)?;
            if versions.by_number.len() >= VERSIONS_MAX {
                let limit_name = "versions of a policy".into();
                let max = VERSIONS_MAX;
                return Err(ChangeError::Full {
                    subject: limit_name,
                    max,
                });
            }

            let number = versions.add(document, now);
            if *is_default {
                versions.default_number = number;
            }
        },
        PolicyOperation::SetDefault(number) => {
            versions.check(*number)?;
            versions.default_number = *number;
        },
        PolicyOperation::Remove(number) => {
            versions.check(*number)?;
            if *number == versions.default_number {
                let dependents = vec![(Kind::Policy, name.clone())];
                return Err(ChangeError::InUse {
                    by: dependents,
                    all: 1,
                });
            }
            versions.by_number.remove(number);
        },
        PolicyOperation::Attach => {
            versions.is_attached = true;
            versions.is_closing = false;
        },
        PolicyOperation::Close => versions.is_closing = true,
    }

    // Keep the stored form if nothing changed.
    if versions == Versions::from_resource(current) {
        return Ok(current.fields());
    }
    Ok(versions.into_spec())
}
