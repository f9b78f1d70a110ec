//! Connects the configurations and shadow contracts in the catalog to the devices of this node.

use std::sync::Arc;

use serde_json::json;
use tokio::task::spawn_blocking;
use umbel_actors::{
    LocalFleet, caller,
    tasks::{Next, Task, TaskHandle},
};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    access::{self, Area},
    catalog::{Catalog, Change, ChangeError, Decision, InvalidField, Kind, Verb, decide},
    configurations::{ConfigDelivery, ConfigPlan, ConfigShadow, Configuration, VERSION, resources},
    contracts::Contracts,
    ids::DeviceId,
    json::Json,
    shadow::{self, ShadowKind},
    time::Timestamp,
};

use crate::{
    Services,
    access::{Grantor, Principal},
};

/// Longest reported version that is stored.
const VERSION_BYTES_MAX: usize = 64;

/// Runs configuration distribution and shadow reindexing until the handle is dropped.
pub fn spawn_tasks(catalog: &Arc<CatalogStore>, fleet: &LocalFleet) -> [TaskHandle; 3] {
    let task = Task::new("configuration_reload").on(catalog.watch());
    let reload = {
        let catalog = Arc::clone(catalog);
        let fleet = fleet.clone();
        move || {
            fleet.reload_configurations(|| catalog.read(resources));
            load_contracts(&catalog, &fleet);
            Next::Scheduled
        }
    };

    // Delivery must not start with an empty plan.
    reload();
    [
        task.spawn_fn(reload),
        fleet.spawn_configuration_delivery(),
        fleet.spawn_reindex(),
    ]
}

/// Call this before the fleet serves requests, so that no shadow update escapes its schema.
pub fn load_contracts(catalog: &CatalogStore, fleet: &LocalFleet) {
    fleet.reload_contracts(|| catalog.read(|catalog| catalog.snapshot(Kind::Type)));
}

/// Checks that a changed configuration is still deliverable when merged with all others.
pub async fn check(
    catalog: &CatalogStore,
    config_delivery: &ConfigDelivery,
    change: &Change,
    now: Timestamp,
) -> Result<(), ChangeError> {
    let catalog = catalog.read(Catalog::clone);
    let decision = decide(&catalog, change, u64::MAX, now);
    let Ok(Decision::Put(resource)) = decision else {
        // The catalog reports this error when it applies the change.
        return Ok(());
    };

    let name = change.name.clone();
    // The cloud has already accepted a mirrored configuration.
    let new_versions = Configuration::from_resource(&resource)
        .filter(|_| !matches!(change.verb, Verb::Mirror(_)))
        .map(|configuration| without_stored_versions(configuration, &catalog, change));
    let overlapping = catalog.overlapping_configurations(&name, resource);

    let config_delivery = config_delivery.clone();
    let task = spawn_blocking(move || {
        let Some(plan) = ConfigPlan::new(config_delivery).updated(&overlapping) else {
            return Ok(());
        };
        plan.check(&name).map_err(|(target, error)| InvalidField {
            pointer: "/spec/versions".to_owned(),
            detail: format!("{target}: {error}"),
        })?;

        let contracts = Contracts::default()
            .updated(catalog.snapshot(Kind::Type))
            .unwrap_or_default();
        new_versions.map_or(Ok(()), |new_versions| {
            contracts.check_configuration(&plan, &name, &new_versions)
        })
    });

    match task.await {
        Ok(Err(error)) => Err(ChangeError::Invalid(error)),
        Ok(Ok(())) | Err(_) => Ok(()),
    }
}

/// A version that is older than a schema must block neither its correction nor a rollback.
fn without_stored_versions(
    mut configuration: Configuration,
    catalog: &Catalog,
    change: &Change,
) -> Configuration {
    if let Some(resource) = catalog.get(Kind::Configuration, &change.name)
        && let Some(stored) = Configuration::from_resource(resource)
    {
        let has_new_type = stored.device_type != configuration.device_type;
        configuration.versions.retain(|version, _| {
            !stored.versions.contains_key(version)
                || (has_new_type && *version == configuration.active)
        });
    }
    configuration
}

/// The caller that polls for a device's configuration.
#[derive(Clone, Copy)]
pub enum Reporter<'a> {
    Device(&'a DeviceId),
    User(&'a Principal),
}

/// Records the version that a device runs, if the reporter is that device or may write its shadows.
/// A failure is ignored, because the device polls again soon.
pub async fn record_reported_version(
    services: &Services,
    reporter: Reporter<'_>,
    id: &DeviceId,
    current: &ConfigShadow,
    version: &str,
) {
    let may_report = match reporter {
        Reporter::Device(device) => device == id,
        Reporter::User(user) => Grantor::new(services, &user.permissions)
            .has_permission(id, Area::Shadows, access::Verb::Write)
            .await
            .unwrap_or(false),
    };
    let is_unchanged = current.reported.get(VERSION).and_then(Json::as_str) == Some(version);
    if !may_report || is_unchanged || version.len() > VERSION_BYTES_MAX {
        return;
    }
    let Some(name) = services.devices.configurations().delivery().shadow.clone() else {
        return;
    };

    let update = json!({ "state": { "reported": { VERSION: version } } });
    let request = shadow::Request {
        shadow: ShadowKind::Named(name),
        verb: shadow::Verb::Update,
        payload: update.to_string().into(),
        origin: shadow::Origin::Http,
    };
    let write = Box::pin(services.devices.shadow(id, request));
    if let Err(error) = caller::as_reporter(write).await {
        tracing::debug!(device = %id, %error, "cannot record the reported version");
    }
}
