//! What follows a change of a device's record, whichever API or enrolment made it.

use umbel_actors::{DeviceView, EditError};
use umbel_core::ids::DeviceId;
use umbel_mqtt::broker::Kick;

use crate::{
    aws::registry_events,
    port::{Backend, BoxFuture},
};

/// Makes a change and publishes its events. While groups have policies, a device whose groups change connects anew to get theirs.
/// `after` finds the device in the outcome, unless it is gone.
pub(super) async fn change_device<T>(
    backend: &dyn Backend,
    id: &DeviceId,
    change: BoxFuture<'_, Result<T, EditError>>,
    after: fn(&T) -> Option<&DeviceView>,
) -> Result<T, EditError> {
    let (mut has_events, mut has_policies) = (false, false);
    backend.catalog().read(&mut |catalog| {
        has_events = registry_events::are_wanted_of_devices(catalog);
        has_policies = catalog.has_group_policies();
    });
    if !has_events && !has_policies {
        return change.await;
    }
    let before = backend.device(id).await.map_err(EditError::Refused)?;
    let outcome = change.await?;
    let (before, after) = (before.as_ref(), after(&outcome));
    if let Some((before, after)) = before.zip(after)
        && has_policies
        && after.record.is_connected()
        && before.record.attributes.groups != after.record.attributes.groups
    {
        let how = Kick {
            clean_session: false,
            prevent_will: true,
        };
        backend.kick(&after.id, how).await;
    }
    registry_events::device_changed(backend, before, after).await;
    Ok(outcome)
}
