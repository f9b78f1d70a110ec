//! Whether somebody gets a certificate for a device, and what is said of the device from then on.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::{Map, Value};
use thiserror::Error;

use super::{
    describe::Thing,
    template::{Override, Overrides},
};
use crate::{
    device::{Admission, Attributes, DeviceRecord, ENROLMENT, NotEnrolled, may_enrol},
    ids::{DeviceId, Name},
};

/// What somebody has shown who wants a certificate for a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof<'a> {
    /// A device's own certificate: it is renewed.
    Own(&'a DeviceId),
    /// One that opens nothing but this, as makers put into new devices.
    Claim,
    /// They may change this device anyway.
    Operator,
}

/// What is said of a device when it enrols: by itself, or by its template.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Said {
    /// What it is.
    pub r#type: Option<String>,
    /// Where it is.
    pub site: Option<String>,
    /// The groups that it is in.
    pub groups: Vec<String>,
    /// Anything else.
    pub attributes: BTreeMap<String, String>,
    /// What counts if somebody has said something before.
    pub overrides: Overrides,
}

/// What is known when it asks.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// The device, if it is there.
    pub record: Option<&'a DeviceRecord>,
    /// Which devices are admitted.
    pub admission: Admission,
    /// It got a certificate a moment ago, which is not written down yet.
    pub is_fresh: bool,
    /// The certificate is its already: this is the same request once more.
    pub is_its_own: bool,
}

/// Why a device gets nothing. The text says what to do.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// It comes with the certificate of another device.
    #[error("the client certificate belongs to {0}, and cannot provision another device")]
    Foreign(DeviceId),
    /// The name is not to be had.
    #[error(transparent)]
    Name(#[from] NotEnrolled),
    /// The template is not to change it.
    #[error(
        "the device exists with a different {0}, and the template specifies FAIL for that: change the device, or `OverrideSettings`"
    )]
    Different(&'static str),
}

/// Decides whether a device gets a certificate; with it comes what is to be said of the device, as a merge patch.
pub fn enrol(
    proof: Proof<'_>,
    device: &DeviceId,
    said: &Said,
    facts: Facts<'_>,
) -> Result<Bytes, Refusal> {
    match proof {
        Proof::Own(own) if own != device => return Err(Refusal::Foreign(own.clone())),
        Proof::Claim if !facts.is_its_own => {
            may_enrol(facts.record, facts.admission)?;
            if facts.is_fresh {
                return Err(NotEnrolled::Taken.into());
            }
        },
        Proof::Own(_) | Proof::Claim | Proof::Operator => {},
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
            Override::Fail => return Err(Refusal::Different("type")),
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

/// The groups it is to be in, if these are others than now.
fn groups(now: &BTreeSet<Name>, said: &Said, is_there: bool) -> Result<Option<Value>, Refusal> {
    let now: BTreeSet<_> = now.iter().map(Name::as_str).collect();
    let new: BTreeSet<_> = said.groups.iter().map(String::as_str).collect();
    let next = match said.overrides.groups {
        _ if !is_there => new,
        Override::Fill if now.is_empty() => new,
        Override::Replace => new,
        Override::Merge => now.union(&new).copied().collect(),
        Override::Fail if !new.is_subset(&now) => return Err(Refusal::Different("group")),
        Override::Fill | Override::Keep | Override::Fail => return Ok(None),
    };
    Ok((next != now).then(|| next.into_iter().collect()))
}

/// What is to change in the attributes.
fn attributes(
    now: &BTreeMap<String, String>,
    said: &Said,
    is_there: bool,
) -> Result<Map<String, Value>, Refusal> {
    let how = said.overrides.attributes;
    // When it enrolled is for nobody to say but us.
    let new = said
        .attributes
        .iter()
        .filter(|(name, _)| *name != ENROLMENT);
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
            return Err(Refusal::Different("attributes"));
        }
        if old.is_none() || how != Override::Fill {
            patch.insert(name.clone(), Value::from(value.as_str()));
        }
    }
    if how == Override::Replace {
        let gone = now.keys();
        let gone = gone.filter(|name| *name != ENROLMENT && !said.attributes.contains_key(*name));
        patch.extend(gone.map(|name| (name.clone(), Value::Null)));
    }
    Ok(patch)
}

impl From<&Thing> for Said {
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
