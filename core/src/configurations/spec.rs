//! A configuration: what some devices should run, in versions that never change.

use std::{collections::BTreeMap, sync::Arc};

use super::{RESERVED, schema};
use crate::{
    device::{FACT_BYTES_MAX, Version},
    ids::Name,
    json::{DEPTH_MAX, Json, Members, Number, escape_token},
    resource::{Catalog, Fault, Kind, Reach, Rejected, Resource, Resources, STATUS, Spec},
    shadow::Patch,
};

/// Any type, or any site.
const ANY: &str = "*";

/// What is known of a configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Configuration {
    /// The type of the devices that it is for; `None` for any.
    pub device_type: Option<String>,
    /// Where these are; `None` for anywhere.
    pub site: Option<String>,
    /// The version that they should have.
    pub active: Version,
    /// The revision of the catalog since which that is the active one.
    pub activation: u64,
    /// What each version says.
    pub versions: BTreeMap<Version, Members>,
}

impl Configuration {
    /// What a stored resource says.
    pub fn of(resource: &Resource) -> Option<Self> {
        let mut said = resource.members();
        let activation = match said.remove(STATUS) {
            Some(Json::Number(revision)) => revision.as_u64()?,
            _ => 0,
        };
        let read = read(&Spec::new(&said)).ok()?;
        Some(Self { activation, ..read })
    }
}

pub(crate) fn reach(spec: &Members) -> Reach {
    ["type", "site"].map(|field| {
        let only = spec.get(field).and_then(Json::text);
        only.filter(|only| *only != ANY).map(Arc::from)
    })
}

impl Catalog {
    /// A new version of a configuration, and the other configurations that can apply to the same device.
    pub fn overlapping_configurations(&self, name: &Name, resource: Resource) -> Resources {
        let own = reach(&resource.members());
        let overlaps = |other: &Reach| {
            let mut pairs = own.iter().zip(other);
            pairs.all(|(own, other)| own.is_none() || other.is_none() || own == other)
        };
        let others = self.reaches.iter().filter(|(_, reach)| overlaps(reach));
        let others = others.filter_map(|(other, _)| {
            let resource = self.get(Kind::Configuration, other)?;
            Some((other.clone(), Arc::clone(resource)))
        });
        others.chain([(name.clone(), Arc::new(resource))]).collect()
    }
}

/// What is kept beside a spec: [`Configuration::activation`].
pub(crate) fn status(current: Option<&Resource>, wanted: &Members, revision: u64) -> Option<Json> {
    let active = read(&Spec::new(wanted)).ok()?.active;
    let same = current
        .and_then(Configuration::of)
        .filter(|current| current.active == active);
    let activation = same.map_or(revision, |same| same.activation);
    (activation > 0).then(|| Json::Number(Number::Plain(activation.into())))
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<(), Fault> {
    let configuration = read(spec)?;
    let Some(schema) = spec.members().get("schema") else {
        return Ok(());
    };
    let fault = |mistake: schema::Mistake| Fault::new(mistake.pointer, mistake.detail);
    schema::check(schema, &spec.pointer("schema")).map_err(fault)?;
    let mut versions = configuration.versions.into_iter();
    versions.try_for_each(|(version, body)| {
        let at = format!("{}/{version}", spec.pointer("versions"));
        schema::judge(schema, &Json::Object(body), &at).map_err(fault)
    })
}

fn read(spec: &Spec<'_>) -> Result<Configuration, Fault> {
    let known = ["description", "type", "site", "active", "versions"];
    spec.only(&[&known[..], &["schema"]].concat())?;
    spec.text("description")?;
    let versions = versions(spec)?;
    let latest = versions.last_key_value().map(|(latest, _)| *latest);
    let latest = latest.ok_or_else(|| {
        let detail = "a configuration requires at least one version: `versions: {v1.0: {…}}`";
        spec.fault("versions", detail)
    })?;
    let active = match spec.text("active")? {
        None => latest,
        Some(text) => {
            let active = text.parse::<Version>();
            let active = active.map_err(|error| spec.fault("active", error.to_string()))?;
            if !versions.contains_key(&active) {
                let detail = format!("there is no version `{active}`; the latest is {latest}");
                return Err(spec.fault("active", detail));
            }
            active
        },
    };
    let only = |member: &str| -> Result<Option<String>, Fault> {
        let only = spec.text_up_to(member, FACT_BYTES_MAX)?;
        Ok(only.filter(|only| *only != ANY).map(str::to_owned))
    };
    Ok(Configuration {
        device_type: only("type")?,
        site: only("site")?,
        active,
        activation: 0,
        versions,
    })
}

fn versions(spec: &Spec<'_>) -> Result<BTreeMap<Version, Members>, Fault> {
    let all = match spec.members().get("versions") {
        None => return Ok(BTreeMap::new()),
        Some(Json::Object(all)) => all,
        Some(_) => return Err(spec.fault("versions", "must be an object")),
    };
    let mut versions = BTreeMap::new();
    for (name, body) in all.iter() {
        let at = format!("{}/{}", spec.pointer("versions"), escape_token(name));
        let version = name.parse::<Version>();
        let version = version.map_err(|error| Fault::new(at.clone(), error.to_string()))?;
        let Json::Object(body) = body else {
            return Err(Fault::new(at, "must be an object"));
        };
        if let Some(taken) = RESERVED.iter().find(|name| body.get(name).is_some()) {
            let detail = format!("`{taken}` is reserved by Umbel: use another name");
            return Err(Fault::new(format!("{at}/{taken}"), detail));
        }
        Patch::check(body, DEPTH_MAX).map_err(|error| Fault::new(at, error.message))?;
        versions.insert(version, body.clone());
    }
    Ok(versions)
}

/// Takes each version as it was said, nulls included, and refuses another content for one that is there: devices and people
/// rely on it.
pub(crate) fn keep(
    kind: Kind,
    before: Option<&Members>,
    said: &Members,
    wanted: &mut Members,
) -> Result<(), Rejected> {
    let versions = |spec: &Members| spec.get("versions").and_then(Json::members).cloned();
    let (Kind::Configuration, Some(mut after)) = (kind, versions(wanted)) else {
        return Ok(());
    };
    let said = versions(said).unwrap_or_default();
    for (name, body) in said.iter().filter(|(_, body)| **body != Json::Null) {
        after.insert(name, body.clone());
    }
    let before = before.and_then(versions).unwrap_or_default();
    for (name, body) in after.iter() {
        if before.get(name).is_some_and(|before| before != body) {
            let detail = "a version cannot be changed: add a new version instead";
            let pointer = format!("/spec/versions/{}", escape_token(name));
            return Err(Rejected::Invalid(Fault::new(pointer, detail)));
        }
    }
    wanted.insert("versions", Json::Object(after));
    Ok(())
}
