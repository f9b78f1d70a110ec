//! Reads of the catalog, limited to the caller's device scope.

use std::sync::Arc;

use umbel_actors::Refused;
use umbel_core::{
    access::AccessScope,
    alerts::Rule,
    catalog::{Catalog, Kind, Resource},
    ids::Name,
};

use crate::{
    Services,
    access::{Scope, visibility},
};

/// Limit for the specs on a page, which could otherwise hold a thousand resources of 64 KiB.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Resources in name order.
#[derive(Default)]
pub struct ResourcePage {
    pub resources: Vec<(Name, Arc<Resource>)>,
    /// Pagination cursor.
    pub next: Option<Name>,
}

pub async fn list(
    services: &Services,
    scope: &Scope,
    kind: Kind,
    after: Option<&Name>,
    limit: usize,
) -> Result<ResourcePage, Refused> {
    let hidden = visibility::hidden(services, scope, kind).await?;
    let mut page = ResourcePage::default();
    services.catalog.read(|catalog| {
        let mut bytes = 0;
        let resources = catalog.list(kind, after);
        for (name, resource) in resources
            .filter(|(name, _)| scope.is_resource_visible(kind, name) && !hidden.contains(name))
        {
            if page.resources.len() == limit || bytes > PAGE_BYTES_MAX {
                page.next = page.resources.last().map(|(name, _)| name.clone());
                break;
            }
            bytes += resource.spec.len();
            page.resources.push((name.clone(), Arc::clone(resource)));
        }
    });

    for (_, resource) in &mut page.resources {
        *resource = visibility::redacted(services, scope, kind, Arc::clone(resource)).await;
    }
    Ok(page)
}

/// Returns `None` for a hidden resource, as for one that does not exist.
pub async fn find(
    services: &Services,
    scope: &Scope,
    kind: Kind,
    name: &Name,
) -> Result<Option<Arc<Resource>>, Refused> {
    let Some(stored) = find_unredacted(services, scope, kind, name).await? else {
        return Ok(None);
    };
    Ok(Some(
        visibility::redacted(services, scope, kind, stored).await,
    ))
}

/// Like [`find`], but the spec can name devices outside the scope. Do not return it whole.
pub async fn find_unredacted(
    services: &Services,
    scope: &Scope,
    kind: Kind,
    name: &Name,
) -> Result<Option<Arc<Resource>>, Refused> {
    let stored = services
        .catalog
        .read(|catalog| catalog.get(kind, name).cloned());
    let Some(stored) = stored else {
        return Ok(None);
    };
    let is_visible = visibility::is_visible(services, scope, kind, name, &stored).await?;
    Ok(is_visible.then_some(stored))
}

/// Lists the visible revisions before `revision`, newest first. The inner error is a failed catalog read.
pub async fn revisions_before(
    services: &Services,
    scope: &Scope,
    kind: Kind,
    name: &Name,
    revision: u64,
) -> Result<Result<Vec<Arc<Resource>>, super::Refused>, Refused> {
    let mut stored = match services.catalog.older(kind, name) {
        Ok(stored) => stored.unwrap_or_default(),
        Err(error) => return Ok(Err(error)),
    };
    // The resource may have changed since the caller read `revision`.
    stored.retain(|resource| resource.revision < revision);

    let mut revisions = Vec::new();
    for resource in stored {
        revisions.extend(redact_if_visible(services, scope, kind, name, Arc::new(resource)).await?);
    }
    Ok(Ok(revisions))
}

/// Returns the part of a revision that the scope shows, if any.
async fn redact_if_visible(
    services: &Services,
    scope: &Scope,
    kind: Kind,
    name: &Name,
    resource: Arc<Resource>,
) -> Result<Option<Arc<Resource>>, Refused> {
    if !visibility::is_visible(services, scope, kind, name, &resource).await? {
        return Ok(None);
    }
    Ok(Some(
        visibility::redacted(services, scope, kind, resource).await,
    ))
}

/// Returns `None` if there is no warning, or if the check cannot be completed.
pub async fn warnings(
    services: &Services,
    scope: &AccessScope,
    kind: Kind,
    name: &Name,
    resource: &Resource,
) -> Option<Vec<String>> {
    // The metric check reveals data of the whole fleet.
    let warning = if kind == Kind::AlertRule && *scope == AccessScope::Everything {
        let rule = Rule::from_resource(name, resource)?;
        services.alerts.metric_warning(rule).await
    } else {
        services
            .catalog
            .read(Catalog::clone)
            .warning(kind, name, resource)
    };
    let mut warnings = resource.schema_warnings(kind);
    warnings.extend(warning);
    warnings.extend(
        services
            .catalog
            .read(|catalog| umbel_core::escalation::role_warnings(catalog, kind, resource)),
    );
    (!warnings.is_empty()).then_some(warnings)
}
