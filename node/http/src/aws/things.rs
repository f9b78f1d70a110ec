//! Things: the registry of devices.

use std::collections::BTreeMap;

use axum::{
    Extension,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_actors::{DeviceView, EditError, Filter};
use umbel_core::{device::Attributes, ids::DeviceId, json::Members, query::Query};
use umbel_services::{
    access::Scope,
    devices::{
        arn::{arn, thing_id},
        as_patch,
    },
    json::both,
};

use super::{
    call::Call,
    certificates::principals,
    error::{AwsError, Exception},
    input::{self, Parameters, Segment},
    pagination::{after, limit},
    routes::{Route, routes},
    wire::{answer, shape},
};
use crate::{
    audit::{About, Change},
    cursor,
    json::members,
};

/// How often a change begins anew after somebody else was faster.
const ATTEMPTS: usize = 3;

pub(super) fn routes() -> Vec<Route> {
    routes! {
        GET "/things" => list, Scoped(Devices, Read);
        GET "/things/{id}" => describe, Scoped(Devices, Read);
        POST "/things/{id}" => create, Scoped(Devices, Write), ("device", "create");
        PATCH "/things/{id}" => update, Scoped(Devices, Write), ("device", "change");
        DELETE "/things/{id}" => delete, Scoped(Devices, Delete), ("device", "delete");
    }
}

/// What `CreateThing` and `UpdateThing` say.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Said {
    thing_type_name: Option<String>,
    attribute_payload: Option<AttributePayload>,
    billing_group_name: Option<String>,
    expected_version: Option<u64>,
    remove_thing_type: bool,
}

/// Attributes of a thing or of a group.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct AttributePayload {
    attributes: BTreeMap<String, String>,
    merge: bool,
}

impl AttributePayload {
    /// The patch of attributes that have these names now.
    pub(super) fn patch<'a>(&self, now: impl Iterator<Item = &'a str>) -> Value {
        let gone = now.filter(|_| !self.merge);
        let mut attributes: serde_json::Map<_, _> =
            gone.map(|name| (name.to_owned(), Value::Null)).collect();
        // An attribute without a value is taken away.
        let wanted = self.attributes.iter().map(|(name, value)| {
            let value = Some(value).filter(|value| !value.is_empty());
            (name.clone(), json!(value))
        });
        attributes.extend(wanted);
        Value::Object(attributes)
    }
}

impl Said {
    /// The patch that makes of a device what is said.
    fn patch(&self, now: &Attributes) -> Bytes {
        let mut patch = serde_json::Map::new();
        if self.remove_thing_type {
            patch.insert("type".to_owned(), Value::Null);
        } else if let Some(kind) = &self.thing_type_name {
            patch.insert("type".to_owned(), json!(kind));
        }
        if let Some(said) = &self.attribute_payload {
            let attributes = said.patch(now.of_thing().map(|(name, _)| name.as_str()));
            patch.insert("attributes".to_owned(), attributes);
        }
        Value::Object(patch).to_string().into()
    }

    fn check(&self) -> Result<(), AwsError> {
        if self.billing_group_name.is_some() {
            return Err(AwsError::invalid("billing groups are not supported"));
        }
        if self.remove_thing_type && self.thing_type_name.is_some() {
            let why = "removeThingType and thingTypeName are mutually exclusive";
            return Err(AwsError::invalid(why));
        }
        Ok(())
    }
}

/// `CreateThing`. The same again is no error, so that a client may repeat what it has no answer to.
async fn create(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    let thing = input::thing(&thing)?;
    let said: Said = shape(&body)?;
    said.check()?;
    let nothing = Attributes::default();
    let patch = said.patch(&nothing);
    let wanted = patched(&nothing, &patch)?;
    let known = call.services.devices.get(&thing).await?;
    if known.as_ref().is_some_and(|device| !scope.has(device)) {
        return Err(unknown(&thing));
    }
    // The call does not change the groups of an existing thing.
    let next = Attributes {
        groups: known
            .iter()
            .flat_map(|one| one.record.attributes.groups.clone())
            .collect(),
        ..wanted.clone()
    };
    call.grantor().record(&thing, known.as_ref(), &next).await?;
    // One that is listed already is not made again.
    let known = known.filter(|known| known.record.listed);
    if known.is_none() {
        admitted(&call, &nothing, &wanted)?;
    }
    let (device, change) = match call.services.devices.create(&thing, patch).await {
        Ok(device) => (device, Change::created(&described(&wanted))),
        Err(EditError::Exists) => {
            let device = found(&call, &scope, &thing).await?;
            let said = &device.record.attributes;
            if !said.is_same_thing(&wanted) {
                let why = format!("Thing {thing} already exists with different attributes or type");
                let arn = call.arn("thing", thing.as_str());
                return Err(AwsError::exists(&why, thing_id(&device), arn));
            }
            (device, Change::Nothing)
        },
        Err(error) => return Err(refused(error, &thing)),
    };
    let made = answer(json!({
        "thingName": thing.as_str(),
        "thingArn": call.arn("thing", thing.as_str()),
        "thingId": thing_id(&device),
    }));
    Ok((Extension(change), made).into_response())
}

/// `DescribeThing`.
async fn describe(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
) -> Result<Response, AwsError> {
    let thing = input::thing(&thing)?;
    let device = found(&call, &scope, &thing).await?;
    let more = json!({ "defaultClientId": thing.as_str(), "thingId": thing_id(&device) });
    Ok(answer(both(shown(&device, &call.region), more)))
}

/// `UpdateThing`.
async fn update(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    let thing = input::thing(&thing)?;
    let said: Said = shape(&body)?;
    said.check()?;
    edit(&call, &scope, &thing, |device| {
        is_version(said.expected_version, device.record.thing_version())?;
        Ok(Some(said.patch(&device.record.attributes)))
    })
    .await
}

/// Changes what is said of a thing. `patch` says how, each time that somebody else was faster; without one it is so already.
pub(super) async fn edit(
    call: &Call,
    scope: &Scope,
    thing: &DeviceId,
    patch: impl Fn(&DeviceView) -> Result<Option<Bytes>, AwsError>,
) -> Result<Response, AwsError> {
    let done = |change| {
        let about = Extension(About(thing.clone()));
        (Extension(change), about, answer(json!({}))).into_response()
    };
    for _ in 0..ATTEMPTS {
        let device = found(call, scope, thing).await?;
        let (now, revision) = (&device.record.attributes, device.record.revision);
        let Some(patch) = patch(&device)? else {
            return Ok(done(Change::Nothing));
        };
        let next = patched(now, &patch)?;
        admitted(call, now, &next)?;
        call.grantor().record(thing, Some(&device), &next).await?;
        // What was judged is what is changed.
        let changed = call.services.devices.patch(thing, patch, Some(revision));
        match changed.await {
            Ok(_) => {
                let change = Change::replaced(Some(&described(now)), &described(&next));
                return Ok(done(change));
            },
            Err(EditError::PreconditionFailed { .. }) => {},
            Err(error) => return Err(refused(error, thing)),
        }
    }
    let why = "concurrent requests keep changing this thing: retry";
    Err(AwsError::new(Exception::VersionConflict, why))
}

/// Refuses what the catalog has closed to things.
fn admitted(call: &Call, now: &Attributes, next: &Attributes) -> Result<(), AwsError> {
    let admitted = call.services.catalog.admits(now, next);
    admitted.map_err(|fault| AwsError::invalid(fault.detail))
}

/// `DeleteThing`. One that is not there is gone already.
async fn delete(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let thing = input::thing(&thing)?;
    let expected = expected_version(&parameters)?;
    let gone = |change| Ok((Extension(change), answer(json!({}))).into_response());
    let device = call.services.devices.get(&thing).await?;
    let Some(device) = device.filter(|device| scope.has(device)) else {
        return gone(Change::Nothing);
    };
    is_version(expected, device.record.thing_version())?;
    let revision = expected.map(|_| device.record.revision);
    if principals::has_attached(&call, &thing).await? {
        let why =
            format!("Cannot delete {thing}: a certificate is attached to it. Detach it first");
        return Err(AwsError::invalid(why));
    }
    match call.services.devices.delete(&thing, revision).await {
        Ok(()) => gone(Change::deleted(&described(&device.record.attributes))),
        Err(EditError::NotFound) => gone(Change::Nothing),
        Err(error) => Err(refused(error, &thing)),
    }
}

/// `ListThings`. A page may hold fewer than it could and still have a next one.
async fn list(
    call: Call,
    Extension(scope): Extension<Scope>,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let limit = limit(&parameters, "maxResults")?;
    let wanted = Wanted::read(&parameters)?;
    let after = after(&parameters)?;
    let filter = scope.narrow(Filter {
        device_type: parameters.get("thingTypeName").map(str::to_owned),
        query: wanted.as_ref().and_then(Wanted::query),
        ..Filter::default()
    });
    let page = call.services.devices.list(filter, after, limit).await?;
    let things = page.devices.iter().filter(|device| {
        scope.has(device) && wanted.as_ref().is_none_or(|wanted| wanted.is(device))
    });
    let things: Vec<_> = things.map(|device| shown(device, &call.region)).collect();
    let next = page.next.map(|next| cursor::encode(next.as_str()));
    Ok(answer(json!({ "things": things, "nextToken": next })))
}

/// An attribute that things are to have.
struct Wanted<'a> {
    name: &'a str,
    value: &'a str,
    is_prefix: bool,
}

impl<'a> Wanted<'a> {
    fn read(parameters: &'a Parameters) -> Result<Option<Self>, AwsError> {
        let name = parameters.get("attributeName");
        let value = parameters.get("attributeValue");
        let is_prefix = parameters.flag("usePrefixAttributeValue")?;
        match (name, value) {
            (None, None) => Ok(None),
            (Some(name), Some(value)) => Ok(Some(Self {
                name,
                value,
                is_prefix,
            })),
            _ => Err(AwsError::invalid(
                "attributeName and attributeValue must be given together",
            )),
        }
    }

    /// What has the owners of devices leave out most others. It does not tell `A` from `a`.
    fn query(&self) -> Option<Query> {
        let value = self.value.replace('\\', "\\\\").replace('"', "\\\"");
        let text = format!("attributes.{}:\"{value}\"", self.name);
        let query = Query::parse(&text).ok().filter(|_| !self.is_prefix)?;
        query.answerable().is_ok().then_some(query)
    }

    fn is(&self, device: &DeviceView) -> bool {
        let value = device.record.attributes.free.get(self.name);
        value.is_some_and(|value| {
            value == self.value || (self.is_prefix && value.starts_with(self.value))
        })
    }
}

fn shown(device: &DeviceView, region: &str) -> Value {
    let (name, said) = (device.id.as_str(), &device.record.attributes);
    json!({
        "thingName": name,
        "thingArn": arn(region, "thing", name),
        "thingTypeName": said.device_type,
        "attributes": said.of_thing().collect::<BTreeMap<_, _>>(),
        "version": device.record.thing_version(),
    })
}

/// What people say of a device, for the audit log.
fn described(said: &Attributes) -> Members {
    members(&as_patch(said))
}

fn patched(now: &Attributes, patch: &Bytes) -> Result<Attributes, AwsError> {
    let next = now.patched(patch);
    next.map_err(|error| AwsError::invalid(error.to_string()))
}

/// A thing that whoever asks reaches to; another one is not there.
pub(super) async fn found(
    call: &Call,
    scope: &Scope,
    thing: &DeviceId,
) -> Result<DeviceView, AwsError> {
    let device = call.services.devices.get(thing).await?;
    let device = device.filter(|device| scope.has(device));
    device.ok_or_else(|| unknown(thing))
}

fn unknown(thing: &DeviceId) -> AwsError {
    AwsError::not_found(format!("Thing {thing} cannot be found."))
}

pub(super) fn expected_version(parameters: &Parameters) -> Result<Option<u64>, AwsError> {
    let expected = parameters.get("expectedVersion").map(str::parse::<u64>);
    let expected = expected.transpose();
    expected.map_err(|_odd| AwsError::invalid("expectedVersion must be a number"))
}

fn is_version(expected: Option<u64>, version: u64) -> Result<(), AwsError> {
    if expected.is_none_or(|expected| expected == version) {
        return Ok(());
    }
    let why = format!("The expected version does not match: the thing has version {version}");
    Err(AwsError::new(Exception::VersionConflict, why))
}

fn refused(error: EditError, thing: &DeviceId) -> AwsError {
    match error {
        EditError::Refused(refused) => refused.into(),
        EditError::NotFound => unknown(thing),
        EditError::Exists | EditError::PreconditionFailed { .. } => {
            AwsError::new(Exception::VersionConflict, error.to_string())
        },
        EditError::Invalid(why) => AwsError::invalid(why),
    }
}
