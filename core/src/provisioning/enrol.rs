//! Authorizes an enrollment and computes the changes to the device record.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::{Map, Value};
use thiserror::Error;

use super::{
    describe::Thing,
    template::{Override, Overrides},
};
use crate::{
    device::{
        Admission, Attributes, DeviceRecord, ENROLLMENT_ATTRIBUTE, EnrollmentDeniedError,
        check_enrollment,
    },
    ids::{DeviceId, Name},
};

/// The credential with which a caller requests a device certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnrollmentCredential<'a> {
    /// The device's own certificate, for a renewal.
    Own(&'a DeviceId),
    /// A bootstrap certificate.
    Claim,
    /// A user with permission to change the device.
    Operator,
}

/// The attributes that a device or its template supplies at enrollment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnrollmentAttributes {
    pub r#type: Option<String>,
    pub site: Option<String>,
    pub groups: Vec<String>,
    pub attributes: BTreeMap<String, String>,
    /// The handling of existing values.
    pub overrides: Overrides,
}

/// The state at the time of an enrollment request.
#[derive(Clone, Copy, Debug)]
pub struct EnrollmentContext<'a> {
    pub record: Option<&'a DeviceRecord>,
    pub admission: Admission,
    /// A certificate was just issued for the device and is not recorded yet.
    pub is_fresh: bool,
    /// The certificate already belongs to the device, so this request is a retry.
    pub is_its_own: bool,
}

/// The reason why an enrollment is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProvisioningDeniedError {
    /// The caller presented another device's certificate.
    #[error("the client certificate belongs to {0}, and cannot provision another device")]
    Foreign(DeviceId),
    /// The device ID is not available.
    #[error(transparent)]
    Name(#[from] EnrollmentDeniedError),
    /// The template forbids changing an existing value.
    #[error(
        "the device exists with a different {0}, and the template specifies FAIL for that: change the device, or `OverrideSettings`"
    )]
    Different(&'static str),
}

/// Authorizes an enrollment. Returns the merge patch for the device record.
pub fn authorize_enrollment(
    proof: EnrollmentCredential<'_>,
    device: &DeviceId,
    said: &EnrollmentAttributes,
    facts: EnrollmentContext<'_>,
) -> Result<Bytes, ProvisioningDeniedError> {
    match proof {
        EnrollmentCredential::Own(own) if own != device => {
            return Err(ProvisioningDeniedError::Foreign(own.clone()));
        },
        EnrollmentCredential::Claim if !facts.is_its_own => {
            check_enrollment(facts.record, facts.admission)?;
            if facts.is_fresh {
                return Err(EnrollmentDeniedError::Taken.into());
            }
        },
        EnrollmentCredential::Own(_)
        | EnrollmentCredential::Claim
        | EnrollmentCredential::Operator => {},
    }
    let nothing = Attributes::default();
    let now = facts.record.map_or(&nothing, |record| &record.attributes);
    let is_there = facts.record.is_some();
    let mut patch = Map::new();
    let mut fact = |member: &str, now: Option<&String>, new: Option<&String>, how| {
        let Some(new) = new.filter(|new| now != Some(*new)) else {
            return Ok(());
        };
        let replaces = match how {
            _ if now.is_none() && !is_there => true,
            Override::Fill => now.is_none(),
            Override::Keep => false,
            Override::Replace | Override::Merge => true,
            Override::Fail => return Err(ProvisioningDeniedError::Different("type")),
        };
        if replaces {
            patch.insert(member.to_owned(), Value::from(new.as_str()));
        }
        Ok(())
    };
    let how = said.overrides.r#type;
    fact("type", now.device_type.as_ref(), said.r#type.as_ref(), how)?;
    fact(
        "site",
        now.site.as_ref(),
        said.site.as_ref(),
        Override::Fill,
    )?;
    if let Some(groups) = groups(&now.groups, said, is_there)? {
        patch.insert("groups".to_owned(), groups);
    }
    let attributes = attributes(&now.free, said, is_there)?;
    if !attributes.is_empty() {
        patch.insert("attributes".to_owned(), Value::Object(attributes));
    }
    Ok(Value::Object(patch).to_string().into())
}

/// Returns the new groups, if they change.
fn groups(
    now: &BTreeSet<Name>,
    said: &EnrollmentAttributes,
    is_there: bool,
) -> Result<Option<Value>, ProvisioningDeniedError> {
    let now: BTreeSet<_> = now.iter().map(Name::as_str).collect();
    let new: BTreeSet<_> = said.groups.iter().map(String::as_str).collect();
    let next = match said.overrides.groups {
        _ if !is_there => new,
        Override::Fill if now.is_empty() => new,
        Override::Replace => new,
        Override::Merge => now.union(&new).copied().collect(),
        Override::Fail if !new.is_subset(&now) => {
            return Err(ProvisioningDeniedError::Different("group"));
        },
        Override::Fill | Override::Keep | Override::Fail => return Ok(None),
    };
    Ok((next != now).then(|| next.into_iter().collect()))
}

/// Returns the patch for the free attributes.
fn attributes(
    now: &BTreeMap<String, String>,
    said: &EnrollmentAttributes,
    is_there: bool,
) -> Result<Map<String, Value>, ProvisioningDeniedError> {
    let how = said.overrides.attributes;
    // Only the server sets the enrollment marker.
    let new = said
        .attributes
        .iter()
        .filter(|(name, _)| *name != ENROLLMENT_ATTRIBUTE);
    let mut patch = Map::new();
    if is_there && how == Override::Keep {
        return Ok(patch);
    }
    for (name, value) in new {
        let old = now.get(name);
        if old == Some(value) {
            continue;
        }
        if is_there && how == Override::Fail {
            return Err(ProvisioningDeniedError::Different("attributes"));
        }
        if old.is_none() || how != Override::Fill {
            patch.insert(name.clone(), Value::from(value.as_str()));
        }
    }
    if how == Override::Replace {
        let gone = now.keys();
        let gone = gone
            .filter(|name| *name != ENROLLMENT_ATTRIBUTE && !said.attributes.contains_key(*name));
        patch.extend(gone.map(|name| (name.clone(), Value::Null)));
    }
    Ok(patch)
}

impl From<&Thing> for EnrollmentAttributes {
    fn from(thing: &Thing) -> Self {
        Self {
            r#type: thing.r#type.clone(),
            site: None,
            groups: thing.groups.clone(),
            attributes: thing.attributes.clone(),
            overrides: thing.overrides,
        }
    }
}
