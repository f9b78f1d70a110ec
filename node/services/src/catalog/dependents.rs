//! Finds the dependents of a resource, and reports those that the caller may read.

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde::Serialize;
use umbel_actors::Filter as DeviceFilter;
use umbel_core::{
    access::{AccessScope, Area, Permissions, Verb},
    catalog::{DEPENDENTS_MAX, Kind},
    certificates::{CertificateId, Filter, Status},
    ids::Name,
    policy::Versions,
    provisioning::CaSpec,
    query::Query,
};
use umbel_pki::certificate_id;
use utoipa::ToSchema;

use crate::{
    Services,
    access::Scope,
    customers::is_catalog_customer,
    error::{self, ServiceError},
};

const DEVICE: &str = "device";
const CERTIFICATE: &str = "certificate";
/// The dependents that the `detail` of a response names.
const NAMED_MAX: usize = 5;

/// Something that refers to the resource that a request tried to delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Dependent {
    /// A resource kind in the singular, `device` or `certificate`.
    pub kind: &'static str,
    /// The name of the resource, or the ID of the device or certificate.
    pub name: String,
}

/// The reason why a resource cannot be deleted, redacted for the caller.
pub struct InUse {
    pub detail: String,
    pub dependents: Vec<Dependent>,
}

/// Returns the conflict if a device or certificate prevents the deletion. The catalog checks its
/// own references when it applies the deletion.
pub async fn find_conflict(
    services: &Services,
    kind: Kind,
    name: &Name,
    permissions: Option<&Permissions>,
) -> Result<Option<InUse>, ServiceError> {
    let dependents_in_shards = Box::pin(shard_dependents(services, kind, name)).await?;
    if dependents_in_shards.is_empty() {
        return Ok(None);
    }

    let dependents = [
        catalog_dependents(services, kind, name),
        dependents_in_shards,
    ]
    .concat();
    Ok(Some(conflict(kind, name, dependents, permissions)))
}

/// Dependents that are in the catalog.
pub fn resources_as_dependents(
    resources: impl IntoIterator<Item = (Kind, Name)>,
) -> Vec<Dependent> {
    let dependent = |(kind, name): (Kind, Name)| Dependent {
        kind: kind.singular(),
        name: name.into(),
    };
    resources.into_iter().map(dependent).collect()
}

/// Finds the resources that refer to a resource, or whose device query would widen without it.
fn catalog_dependents(services: &Services, kind: Kind, name: &Name) -> Vec<Dependent> {
    let now = services.clock.wall();
    services.catalog.read(|catalog| {
        let mut resources = catalog.dependents(kind, name, now);
        if kind == Kind::Site {
            resources.extend(catalog.queries_excluding(name, now));
        }
        resources_as_dependents(resources)
    })
}

/// Finds the devices or certificates that depend on a resource. The meta group cannot see them: they are stored in the shards.
async fn shard_dependents(
    services: &Services,
    kind: Kind,
    name: &Name,
) -> Result<Vec<Dependent>, ServiceError> {
    let Some(resource) = services
        .catalog
        .read(|catalog| catalog.get(kind, name).cloned())
    else {
        return Ok(Vec::new());
    };
    // A device may name an undefined site or type, so devices alone do not prevent the deletion.
    if matches!(kind, Kind::Site | Kind::Type)
        && catalog_dependents(services, kind, name).is_empty()
    {
        return Ok(Vec::new());
    }

    let mut device_filter = DeviceFilter::default();
    let mut certificate_filter = Filter::default();
    if kind == Kind::Site {
        device_filter.site = Some(name.to_string());
        return devices(services, device_filter, None).await;
    } else if kind == Kind::Type {
        device_filter.device_type = Some(name.to_string());
        return devices(services, device_filter, None).await;
    } else if kind == Kind::User
        && services
            .catalog
            .read(|catalog| is_catalog_customer(catalog, name.as_str()))
    {
        // The next user or JWT with this name would inherit them.
        let query = Query::parse(&format!("customer:=\"{name}\""));
        let query = query.map_err(|error| {
            ServiceError::new(error::Kind::Internal).with_detail(error.to_string())
        })?;
        device_filter.query = Some(query);
        return devices(services, device_filter, None).await;
    } else if kind == Kind::Group {
        return group_policy_dependents(services, name).await;
    } else if kind == Kind::Policy && Versions::from_resource(&resource).is_attached {
        certificate_filter.policy = Some(name.clone());
    } else if kind == Kind::Authority
        && let Some(issuer) = CaSpec::from_resource(&resource).and_then(|ca| ca_certificate_id(&ca))
    {
        certificate_filter.issuer = Some(issuer);
        certificate_filter.statuses = vec![Status::Active];
        certificate_filter.expires_from = Some(services.clock.wall());
    } else {
        return Ok(Vec::new());
    }
    dependent_certificates(services, certificate_filter).await
}

fn ca_certificate_id(ca: &CaSpec) -> Option<CertificateId> {
    let certificate = CertificateDer::from_pem_slice(ca.certificate.as_bytes());
    Some(certificate_id(&certificate.ok()?))
}

/// The devices that would lose policies with a group. Membership itself does not depend on the resource.
async fn group_policy_dependents(
    services: &Services,
    group: &Name,
) -> Result<Vec<Dependent>, ServiceError> {
    if services
        .catalog
        .read(|catalog| catalog.policies_of_group(group))
        .is_empty()
    {
        return Ok(Vec::new());
    }
    let query = Query::parse(&format!("group:\"{group}\""))
        .and_then(|query| services.catalog.resolve_query(&query))
        .map_err(|error| ServiceError::new(error::Kind::Internal).with_detail(error.to_string()))?;
    let filter = DeviceFilter {
        query: Some(query),
        ..DeviceFilter::default()
    };
    devices(services, filter, Some(group)).await
}

/// The first devices that match a filter and are in `group`. Queries ignore case, but group names do not.
async fn devices(
    services: &Services,
    filter: DeviceFilter,
    group: Option<&Name>,
) -> Result<Vec<Dependent>, ServiceError> {
    let mut after = None;
    loop {
        let page =
            services
                .devices
                .list(&Scope::UNRESTRICTED, filter.clone(), after, DEPENDENTS_MAX);
        let mut page = page.await?;
        if let Some(group) = group {
            page.devices
                .retain(|device| device.record.attributes.groups.contains(group));
        }

        // An empty page can have a successor.
        if !page.devices.is_empty() || page.next.is_none() {
            let ids = page.devices.iter().map(|device| device.id.to_string());
            return Ok(ids.map(|name| Dependent { kind: DEVICE, name }).collect());
        }
        after = page.next;
    }
}

async fn dependent_certificates(
    services: &Services,
    filter: Filter,
) -> Result<Vec<Dependent>, ServiceError> {
    let mut after = None;
    loop {
        let page = services
            .fleet
            .certificates(filter.clone(), after, DEPENDENTS_MAX);
        let page = Box::pin(page).await?;
        if !page.certificates.is_empty() || page.next.is_none() {
            let ids = page
                .certificates
                .iter()
                .map(|certificate| certificate.id.to_string());
            return Ok(ids
                .map(|name| Dependent {
                    kind: CERTIFICATE,
                    name,
                })
                .collect());
        }
        after = page.next;
    }
}

/// The response to a refused deletion. It names only the dependents of kinds that the caller may read completely.
pub fn conflict(
    kind: Kind,
    name: &Name,
    mut dependents: Vec<Dependent>,
    permissions: Option<&Permissions>,
) -> InUse {
    let total = dependents.len();
    dependents.retain(|dependent| {
        let area = match Kind::parse(dependent.kind) {
            Some(kind) => Area::Catalog(kind),
            None if dependent.kind == DEVICE => Area::Devices,
            None => Area::Certificates,
        };
        permissions.is_none_or(|permissions| {
            permissions.scope(area, Verb::Read) == AccessScope::Everything
        })
    });
    dependents.truncate(DEPENDENTS_MAX);

    let labels = dependents.iter().take(NAMED_MAX);
    let labels: Vec<_> = labels
        .map(|dependent| format!("{} `{}`", dependent.kind, dependent.name))
        .collect();
    let dependents_text = match labels.len() {
        0 => "resources that you may not read".to_owned(),
        count if count < total => format!("{} and others", labels.join(", ")),
        _ => labels.join(", "),
    };

    let detail = format!(
        "{kind} `{name}` is in use by {dependents_text}. Change or remove these first, or force the deletion with \
         `--force` or `?force=true`"
    );
    InUse { detail, dependents }
}
