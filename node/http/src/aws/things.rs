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
use umbel_core::{device::Attributes, ids::DeviceId, json::JsonObject, query::Query};
use umbel_services::{
    access::Scope,
    devices::{
        DeviceWrite,
        arn::{arn, thing_id},
        as_patch,
    },
    json::merge_objects,
};

use super::{
    call::Call,
    certificates::principals,
    error::{AwsError, Exception},
    input::{self, Parameters, Segment},
    pagination::{after, limit},
    routes::{Route, routes},
    wire::{json_response, parse_body},
};
use crate::{
    audit::{AuditedDevice, Change},
    cursor,
    json::to_fields,
};

/// Maximum attempts under concurrent modification.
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

/// Body of `CreateThing` and `UpdateThing`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ThingRequest {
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
    /// Builds the attribute patch. `current_keys` lists the current attribute names.
    pub(super) fn patch<'a>(&self, current_keys: impl Iterator<Item = &'a str>) -> Value {
        let removed = current_keys.filter(|_| !self.merge);
        let mut attributes: serde_json::Map<_, _> =
            removed.map(|name| (name.to_owned(), Value::Null)).collect();
        // An empty value removes the attribute.
        let updates = self.attributes.iter().map(|(name, value)| {
            let value = Some(value).filter(|value| !value.is_empty());
            (name.clone(), json!(value))
        });
        attributes.extend(updates);
        Value::Object(attributes)
    }
}

impl ThingRequest {
    /// Converts the request to a patch of the device.
    fn patch(&self, current: &Attributes) -> Bytes {
        let mut patch = serde_json::Map::new();
        if self.remove_thing_type {
            patch.insert("type".to_owned(), Value::Null);
        } else if let Some(type_name) = &self.thing_type_name {
            patch.insert("type".to_owned(), json!(type_name));
        }
        if let Some(payload) = &self.attribute_payload {
            let attributes =
                payload.patch(current.thing_attributes().map(|(name, _)| name.as_str()));
            patch.insert("attributes".to_owned(), attributes);
        }
        Value::Object(patch).to_string().into()
    }

    fn check(&self) -> Result<(), AwsError> {
        if self.billing_group_name.is_some() {
            return Err(AwsError::invalid("billing groups are not supported"));
        }
        if self.remove_thing_type && self.thing_type_name.is_some() {
            let message = "removeThingType and thingTypeName are mutually exclusive";
            return Err(AwsError::invalid(message));
        }
        Ok(())
    }
}

/// `CreateThing`. Idempotent for identical attributes, so that clients can retry.
async fn create(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    let thing = input::parse_thing_name(&thing)?;
    let thing_fields: ThingRequest = parse_body(&body)?;
    thing_fields.check()?;
    let empty = Attributes::default();
    let patch = thing_fields.patch(&empty);
    let attributes = patched(&empty, &patch)?;

    let existing = call
        .services
        .devices
        .find_for_create(&scope, &thing, || thing_not_found(&thing))
        .await?;
    let new_attributes = match &existing {
        None => attributes.clone(),
        // The call does not change the groups of a registered thing.
        Some(device) if device.record.listed => Attributes {
            groups: device.record.attributes.groups.clone(),
            ..attributes.clone()
        },
        // The registry merges the patch into the record of a device that has only connected.
        Some(device) => patched(&device.record.attributes, &patch)?,
    };
    let write = DeviceWrite::authorize(
        &call.services,
        &call.principal,
        &thing,
        existing.as_ref(),
        Some(&new_attributes),
    )
    .await?;

    // A registered thing is not created again, so skip its validation.
    let existing = existing.filter(|existing| existing.record.listed);
    if existing.is_none() {
        validate_attributes(&call, &empty, &attributes)?;
    }

    let (device, change) = match write.create(patch).await {
        Ok(device) => (device, Change::created(&audit_fields(&attributes))),
        Err(EditError::Exists) => {
            let device = find_thing(&call, &scope, &thing).await?;
            let thing_fields = &device.record.attributes;
            if !thing_fields.is_same_thing(&attributes) {
                let message =
                    format!("Thing {thing} already exists with different attributes or type");
                let arn = call.arn("thing", thing.as_str());
                return Err(AwsError::exists(&message, thing_id(&device), arn));
            }
            (device, Change::Nothing)
        },
        Err(error) => return Err(map_edit_error(error, &thing)),
    };

    let response = json_response(json!({
        "thingName": thing.as_str(),
        "thingArn": call.arn("thing", thing.as_str()),
        "thingId": thing_id(&device),
    }));
    Ok((Extension(change), response).into_response())
}

/// `DescribeThing`.
async fn describe(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
) -> Result<Response, AwsError> {
    let thing = input::parse_thing_name(&thing)?;
    let device = find_thing(&call, &scope, &thing).await?;
    let details = json!({ "defaultClientId": thing.as_str(), "thingId": thing_id(&device) });
    Ok(json_response(merge_objects(
        thing_summary(&device, &call.region),
        details,
    )))
}

/// `UpdateThing`.
async fn update(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    let thing = input::parse_thing_name(&thing)?;
    let request: ThingRequest = parse_body(&body)?;
    request.check()?;
    edit(&call, &scope, &thing, |device| {
        check_version(request.expected_version, device.record.thing_version())?;
        Ok(Some(request.patch(&device.record.attributes)))
    })
    .await
}

/// Updates a thing's attributes. `patch` is called again after each conflict, and returns `None` if
/// nothing needs to change.
pub(super) async fn edit(
    call: &Call,
    scope: &Scope,
    thing: &DeviceId,
    patch: impl Fn(&DeviceView) -> Result<Option<Bytes>, AwsError>,
) -> Result<Response, AwsError> {
    let respond = |change| {
        let audited_device = Extension(AuditedDevice(thing.clone()));
        (Extension(change), audited_device, json_response(json!({}))).into_response()
    };

    for _ in 0..ATTEMPTS {
        let device = find_thing(call, scope, thing).await?;
        let current = &device.record.attributes;
        let Some(patch) = patch(&device)? else {
            return Ok(respond(Change::Nothing));
        };

        let new_attributes = patched(current, &patch)?;
        validate_attributes(call, current, &new_attributes)?;
        let write = DeviceWrite::authorize(
            &call.services,
            &call.principal,
            thing,
            Some(&device),
            Some(&new_attributes),
        )
        .await?;

        match write.patch(patch).await {
            Ok(_) => {
                let change =
                    Change::replaced(Some(&audit_fields(current)), &audit_fields(&new_attributes));
                return Ok(respond(change));
            },
            Err(EditError::PreconditionFailed { .. }) => {},
            Err(error) => return Err(map_edit_error(error, thing)),
        }
    }

    let message = "concurrent requests keep changing this thing: retry";
    Err(AwsError::new(Exception::VersionConflict, message))
}

/// Rejects attributes that the catalog does not allow.
fn validate_attributes(
    call: &Call,
    current: &Attributes,
    new_attributes: &Attributes,
) -> Result<(), AwsError> {
    let result = call
        .services
        .catalog
        .validate_attributes(current, new_attributes);
    result.map_err(|error| AwsError::invalid(error.detail))
}

/// `DeleteThing`. Idempotent.
async fn delete(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let thing = input::parse_thing_name(&thing)?;
    let expected = expected_version(&parameters)?;
    let respond = |change| Ok((Extension(change), json_response(json!({}))).into_response());
    let device = call.services.devices.find(&scope, &thing).await?;
    let Some(device) = device else {
        return respond(Change::Nothing);
    };
    check_version(expected, device.record.thing_version())?;
    let revision = expected.map(|_| device.record.revision);
    call.grantor().check_deletion(&thing).await?;

    if principals::has_attached_certificates(&call, &thing).await? {
        let message =
            format!("Cannot delete {thing}: a certificate is attached to it. Detach it first");
        return Err(AwsError::invalid(message));
    }

    match call.services.devices.delete(&thing, revision).await {
        Ok(()) => respond(Change::deleted(&audit_fields(&device.record.attributes))),
        Err(EditError::NotFound) => respond(Change::Nothing),
        Err(error) => Err(map_edit_error(error, &thing)),
    }
}

/// `ListThings`. A short page may still have a successor.
async fn list(
    call: Call,
    Extension(scope): Extension<Scope>,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let limit = limit(&parameters, "maxResults")?;
    let attribute_filter = AttributeFilter::read(&parameters)?;
    let after = after(&parameters)?;
    let filter = Filter {
        device_type: parameters.get("thingTypeName").map(str::to_owned),
        query: attribute_filter.as_ref().and_then(AttributeFilter::query),
        ..Filter::default()
    };
    let page = call
        .services
        .devices
        .list(&scope, filter, after, limit)
        .await?;
    let things = page.devices.iter().filter(|device| {
        attribute_filter
            .as_ref()
            .is_none_or(|attribute_filter| attribute_filter.matches(device))
    });
    let things: Vec<_> = things
        .map(|device| thing_summary(device, &call.region))
        .collect();
    let next = page.next.map(|next| cursor::encode(next.as_str()));
    Ok(json_response(
        json!({ "things": things, "nextToken": next }),
    ))
}

/// The attribute filter of `ListThings`.
struct AttributeFilter<'a> {
    name: &'a str,
    value: &'a str,
    is_prefix: bool,
}

impl<'a> AttributeFilter<'a> {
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

    /// Returns a case-insensitive query with which shard owners prefilter devices.
    fn query(&self) -> Option<Query> {
        let value = self.value.replace('\\', "\\\\").replace('"', "\\\"");
        let name: String = self.name.chars().flat_map(|c| ['\\', c]).collect();
        let text = format!("attributes.{name}:\"{value}\"");
        let query = Query::parse(&text).ok().filter(|_| !self.is_prefix)?;
        query.check_supported().is_ok().then_some(query)
    }

    fn matches(&self, device: &DeviceView) -> bool {
        let value = device.record.attributes.free_form.get(self.name);
        value.is_some_and(|value| {
            value == self.value || (self.is_prefix && value.starts_with(self.value))
        })
    }
}

fn thing_summary(device: &DeviceView, region: &str) -> Value {
    let name = device.id.as_str();
    let attributes = &device.record.attributes;
    json!({
        "thingName": name,
        "thingArn": arn(region, "thing", name),
        "thingTypeName": attributes.device_type,
        "attributes": attributes.thing_attributes().collect::<BTreeMap<_, _>>(),
        "version": device.record.thing_version(),
    })
}

/// Returns a device's attributes for the audit log.
fn audit_fields(attributes: &Attributes) -> JsonObject {
    to_fields(&as_patch(attributes))
}

fn patched(current: &Attributes, patch: &Bytes) -> Result<Attributes, AwsError> {
    let next = current.patched(patch);
    next.map_err(|error| AwsError::invalid(error.to_string()))
}

/// Looks up a thing. One outside the scope is reported as not found.
pub(super) async fn find_thing(
    call: &Call,
    scope: &Scope,
    thing: &DeviceId,
) -> Result<DeviceView, AwsError> {
    let device = call.services.devices.find(scope, thing).await?;
    device.ok_or_else(|| thing_not_found(thing))
}

pub(super) fn thing_not_found(thing: &DeviceId) -> AwsError {
    AwsError::not_found(format!("Thing {thing} cannot be found."))
}

pub(super) fn expected_version(parameters: &Parameters) -> Result<Option<u64>, AwsError> {
    let expected = parameters.get("expectedVersion").map(str::parse::<u64>);
    let expected = expected.transpose();
    expected.map_err(|_error| AwsError::invalid("expectedVersion must be a number"))
}

fn check_version(expected: Option<u64>, version: u64) -> Result<(), AwsError> {
    if expected.is_none_or(|expected| expected == version) {
        return Ok(());
    }
    let message = format!("The expected version does not match: the thing has version {version}");
    Err(AwsError::new(Exception::VersionConflict, message))
}

fn map_edit_error(error: EditError, thing: &DeviceId) -> AwsError {
    match error {
        EditError::Refused(cause) => cause.into(),
        EditError::NotFound => thing_not_found(thing),
        EditError::Exists | EditError::PreconditionFailed { .. } => {
            AwsError::new(Exception::VersionConflict, error.to_string())
        },
        EditError::Invalid(reason) => AwsError::invalid(reason),
        EditError::Customer(error) => AwsError::invalid(error.to_string()),
    }
}
