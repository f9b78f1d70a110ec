//! Filters configurations and rollouts by a device scope. A caller sees one only if it applies to a device in the scope.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use umbel_actors::{Filter, Refused};
use umbel_core::{
    access::Verb,
    catalog::{Kind, Resource},
    configurations::Configuration,
    ids::Name,
    json::{Json, members},
};

use super::scope::Scope;
use crate::Services;

/// Resources that are checked concurrently.
const RESOURCE_CONCURRENCY: usize = 8;
/// Named targets that are looked up before the search can stop at a match.
const TARGET_BATCH_SIZE: usize = 32;

const fn is_filtered(scope: &Scope, kind: Kind) -> bool {
    !scope.is_unrestricted() && matches!(kind, Kind::Configuration | Kind::Rollout)
}

/// Lists the resources of a kind that the scope hides.
pub(crate) async fn hidden(
    services: &Services,
    scope: &Scope,
    kind: Kind,
) -> Result<BTreeSet<Name>, Refused> {
    let mut resources = Vec::new();
    if is_filtered(scope, kind) {
        services.catalog.read(|catalog| {
            let entries = catalog.list(kind, None);
            resources.extend(entries.map(|(name, stored)| (name.clone(), Arc::clone(stored))));
        });
    }

    let checks = resources.into_iter().map(|(name, resource)| {
        async move {
            let is_visible = is_visible(services, scope, kind, &name, &resource).await?;
            Ok::<_, Refused>((!is_visible).then_some(name))
        }
        .boxed()
    });
    let checks = stream::iter(checks.collect::<Vec<_>>()).buffer_unordered(RESOURCE_CONCURRENCY);
    let hidden: Vec<_> = checks.try_collect().await?;
    Ok(hidden.into_iter().flatten().collect())
}

/// Returns `true` if the resource is visible in the scope.
pub(crate) async fn is_visible(
    services: &Services,
    scope: &Scope,
    kind: Kind,
    name: &Name,
    resource: &Resource,
) -> Result<bool, Refused> {
    if !is_filtered(scope, kind) {
        return Ok(true);
    }
    if scope.is_empty() {
        return Ok(false);
    }

    let matches_any = async |filter| {
        let response = services.devices.count_devices(scope, filter, None).await?;
        if response.tally.count == 0 && !response.missing.is_empty() {
            return Err(Refused::Unavailable);
        }
        Ok(response.tally.count > 0)
    };

    if kind == Kind::Configuration {
        let Some(Configuration {
            device_type, site, ..
        }) = Configuration::from_resource(resource)
        else {
            return Ok(false);
        };
        let owns_site = |site: &String| scope.0.covers_site(Verb::Write, site);
        if site
            .as_ref()
            .map_or_else(|| device_type.is_none(), owns_site)
        {
            return Ok(true);
        }
        let filter = Filter {
            device_type,
            site,
            ..Filter::default()
        };
        return matches_any(filter).await;
    }

    let catalog = &services.catalog;
    let rollout = catalog.read(|catalog| catalog.parse_rollout(name, resource));
    let Some(rollout) = rollout else {
        return Ok(false);
    };
    if let Some(selector) = &rollout.selector
        && matches_any(Filter::default().within_scope(selector)).await?
    {
        return Ok(true);
    }

    let targets = Vec::from_iter(rollout.definition.targets.devices);
    for batch in targets.chunks(TARGET_BATCH_SIZE) {
        let in_scope = scope
            .filter_items(services, batch.to_vec(), |id| id.as_str())
            .await;
        if !in_scope.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes the devices outside the scope from the named targets of a rollout.
pub(crate) async fn redacted(
    services: &Services,
    scope: &Scope,
    kind: Kind,
    resource: Arc<Resource>,
) -> Arc<Resource> {
    if kind != Kind::Rollout || scope.is_unrestricted() {
        return resource;
    }

    let mut spec = members(&resource.spec).unwrap_or_default();
    let targets = spec.get("targets").and_then(Json::as_object);
    let mut targets = targets.cloned().unwrap_or_default();
    let Some(devices) = targets.remove("devices") else {
        return resource;
    };

    let devices = devices.one_or_more().to_vec();
    let in_scope = scope.filter_items(services, devices, |id| id.as_str().unwrap_or_default());
    targets.insert("devices", Json::Array(in_scope.await.into_iter().collect()));
    spec.insert("targets", Json::Object(targets));
    Arc::new(Resource {
        spec: Json::Object(spec).to_text(),
        ..Resource::clone(&resource)
    })
}
