//! Authorization of API callers who publish or read MQTT messages.

use std::collections::BTreeSet;

use umbel_core::{
    access::{Area, Verb},
    catalog::Catalog,
    message::Message,
    policy::{self, Action, Policy},
    streams::Author,
    topic::device_scope,
};
use umbel_mqtt::broker::{PublishError, diagnostics::Watch};

use super::{PolicyCaller, Principal, Scope};
use crate::{
    Services,
    error::{Kind, ServiceError},
};

/// Checks that the caller may read or write all topics of a filter.
pub(crate) async fn authorize_topics(
    services: &Services,
    principal: &Principal,
    topics: &str,
    verb: Verb,
) -> Result<(), ServiceError> {
    let mut required = vec![(Area::Clients, Verb::Write)];
    if topics.starts_with("$aws") {
        required.extend([(Area::Shadows, verb), (Area::Devices, verb)]);
        if verb == Verb::Write && topics.ends_with("/delete") {
            required.push((Area::Shadows, Verb::Delete));
        }
    }

    for (area, verb) in required {
        let scope = Scope(principal.permissions.scope(area, verb));
        let device = match device_scope(topics).filter(|_| scope.is_partial()) {
            Some(id) => services.devices.get(&id).await?,
            None => None,
        };
        let device = device.filter(|device| scope.contains(device));
        if verb == Verb::Write
            && let Some(device) = &device
        {
            scope.check_alias(services, device).await?;
        }
        if scope.is_unrestricted() || device.is_some() {
            continue;
        }

        let detail = if scope.is_partial() {
            "your device scope allows only topics below `umbel/devices/ID` and `$aws/things/ID` of the devices in it".to_owned()
        } else {
            format!(
                "{} has no permission to {} {}",
                principal.name,
                verb.as_str(),
                area.as_str()
            )
        };
        return Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
    }
    Ok(())
}

/// Proof that the caller may read all topics of a filter.
pub struct WatchAccess<'a> {
    principal: &'a Principal,
    filter: &'a str,
}

impl<'a> WatchAccess<'a> {
    pub async fn authorize(
        services: &Services,
        principal: &'a Principal,
        filter: &'a str,
    ) -> Result<Self, ServiceError> {
        authorize_topics(services, principal, filter, Verb::Read).await?;
        Ok(Self { principal, filter })
    }

    pub async fn subscribe(self, services: &Services) -> Result<Watch, ServiceError> {
        let watch = services.broker.watch(self.filter, &self.principal.name);
        watch.await.map_err(|reason| {
            let detail = format!("the broker refused to subscribe: {}", reason.label());
            ServiceError::new(Kind::Overloaded).with_detail(detail)
        })
    }
}

/// Publishes on behalf of an API caller. The outer error is a failed authorization.
pub async fn publish(
    services: &Services,
    principal: &Principal,
    message: Message,
) -> Result<Result<(), PublishError>, ServiceError> {
    authorize_topics(services, principal, &message.topic, Verb::Write).await?;
    publish_on_authorized_topic(services, principal, message).await
}

pub(super) async fn publish_on_authorized_topic(
    services: &Services,
    principal: &Principal,
    message: Message,
) -> Result<Result<(), PublishError>, ServiceError> {
    Ok(match scoped_author(services, principal, &message).await? {
        Some(author) => services.clients.publish_as(message, &author).await,
        None => services.clients.publish(message).await,
    })
}

/// For a caller with a device scope: the topic's device, with a policy for the other devices that the payload names.
async fn scoped_author(
    services: &Services,
    principal: &Principal,
    message: &Message,
) -> Result<Option<PolicyCaller>, ServiceError> {
    let scope = Scope(principal.permissions.scope(Area::Clients, Verb::Write));
    let Some(device) = device_scope(&message.topic).filter(|_| scope.is_partial()) else {
        return Ok(None);
    };

    let streams = services.catalog.read(Catalog::streams);
    let decoded = streams
        .iter()
        .filter_map(|stream| stream.decode_message(message, Author::Trusted));
    let reports = decoded.flat_map(|decoded| decoded.reports);
    let reported_devices: BTreeSet<_> = reports.map(|report| report.device).collect();
    let device_count = reported_devices.len();
    let reported_devices = Vec::from_iter(reported_devices);

    let in_scope = scope
        .filter_items(services, reported_devices, |id| id.as_str())
        .await;
    if in_scope.len() < device_count {
        let detail = "the message reports values of a device outside your device scope";
        return Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
    }

    let topics = in_scope
        .iter()
        .map(|id| (Action::Publish, format!("umbel/devices/{id}/*")));
    let context = policy::Context::new(device.clone().into());
    Ok(Some(PolicyCaller {
        device: Some(device),
        policy: Policy::granting(topics.collect()).compile(&context),
    }))
}
