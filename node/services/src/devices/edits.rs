//! Side effects of a device record change, for all APIs and provisioning methods.

use bytes::Bytes;
use umbel_actors::{AccessChange, DeviceView, EditError, caller::RequestContext, ports::BoxFuture};
use umbel_core::{catalog::Catalog, device::Attributes, ids::DeviceId};
use umbel_mqtt::broker::Kick;

use super::{DeviceService, registry_events};
use crate::{
    Services,
    error::{Kind, ServiceError},
};

/// Applies a change and publishes its events. If groups have policies, a device whose groups change
/// is disconnected, so that it reconnects with the new policies. `after` extracts the device from
/// the outcome, unless it was deleted.
pub(super) async fn change_device<T>(
    devices: &DeviceService,
    id: &DeviceId,
    change: BoxFuture<'_, Result<T, EditError>>,
    after: fn(&T) -> Option<&DeviceView>,
) -> Result<T, EditError> {
    // The shard owner announces these changes too, but it can fail right after the commit.
    let announce = |change: fn(DeviceId) -> AccessChange| {
        devices
            .router
            .local()
            .access_changes()
            .add(change(id.clone()));
    };
    let change = async {
        let outcome = change.await?;
        if after(&outcome).is_none() {
            announce(AccessChange::DeviceDeleted);
        }
        Ok::<_, EditError>(outcome)
    };

    let event_types = if devices.publishes_events {
        devices.catalog.read(registry_events::enabled_device_events)
    } else {
        0
    };
    let has_policies = devices.catalog.read(Catalog::has_group_policies);
    if event_types == 0 && !has_policies {
        return change.await;
    }
    let before = devices.get(id).await.map_err(EditError::Refused)?;

    let is_logged =
        devices.router.change_log().is_ok() && devices.router.local().has_change_consumers();
    let context = RequestContext {
        registry_event_mask: if is_logged { event_types } else { 0 },
        ..RequestContext::current()
    };
    let outcome = context.scope(change).await?;

    let before = before.as_ref();
    let after = after(&outcome);
    if let Some((before, after)) = before.zip(after)
        && has_policies
        && before.record.attributes.groups != after.record.attributes.groups
    {
        announce(AccessChange::Device);
        let kick = Kick {
            clean_session: false,
            prevent_will: true,
        };
        if after.record.is_connected() {
            devices.clients.kick(&after.id, kick).await;
        }
    }

    let [before, after] = [before, after].map(|view| view.map(|view| view.record.as_ref()));
    let now = devices.clock.shared();
    for mut message in
        registry_events::device_messages(event_types, &id.clone().into(), before, after, now)
    {
        message.is_logged = is_logged;
        registry_events::publish(devices, message).await;
    }
    Ok(outcome)
}

/// Registers a device that connected before it was registered.
pub async fn ensure_listed(
    services: &Services,
    id: &DeviceId,
    result: Result<DeviceView, EditError>,
) -> Result<DeviceView, EditError> {
    let device = result?;
    if device.record.listed {
        return Ok(device);
    }

    let empty_body = Bytes::from_static(b"{}");
    match services.devices.create(id, empty_body).await {
        Err(EditError::Exists) => Ok(device),
        created => created,
    }
}

/// Returns `true` if the device changed between the read and the write.
pub fn is_race(error: &EditError) -> bool {
    matches!(
        error,
        EditError::PreconditionFailed { .. } | EditError::NotFound | EditError::Exists
    )
}

pub fn contention_problem() -> ServiceError {
    ServiceError::new(Kind::Conflict)
        .with_detail("concurrent requests keep changing this device: retry")
}

/// Rejects attributes that the catalog does not allow.
pub fn validate_attributes(
    services: &Services,
    current: &Attributes,
    updated: &Attributes,
) -> Result<(), ServiceError> {
    let result = services.catalog.validate_attributes(current, updated);
    result.map_err(|error| {
        let pointer = format!("#{}", error.pointer);
        ServiceError::invalid(pointer, "invalid", error.detail)
    })
}
