//! Syncs catalog resources from the cloud to a site. The cloud lists the site's resources with
//! fingerprints, and the site fetches those that differ. There is no sync state that a crash or a
//! restore could invalidate.

use std::{collections::BTreeMap, sync::Arc};

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::{Value, json};
use umbel_actors::sites::LinkedSite;
use umbel_cluster::meta::CatalogError;
use umbel_core::{
    catalog::{Change, Conditions, Kind, Resource, Verb, mirror, without_new_fields},
    configurations::has_schema_of_0_4,
    ids::Name,
    json::{Json, members},
    provisioning::CaSpec,
    sites::{Conflict, ConflictReason, ConflictingWrite, FieldConflict, SyncItem, SyncSide},
    time::Timestamp,
};
use umbel_pki::{certificate_id, load_certificates, pem};

use super::{
    SiteService,
    dialer::Dialer,
    model::LinkError,
    wire::{BATCH_BYTES, CloudResponse, Key, SiteRequest, unexpected_response},
};
use crate::{
    catalog::map_catalog_error,
    certificates::{LINK_CA_PREFIX, RETIRED_CA_PREFIX},
};

/// Maximum number of resources per fetch.
const FETCHED_MAX: usize = 256;

type Resources = BTreeMap<Key, (Kind, Arc<Resource>)>;

fn kinds() -> impl Iterator<Item = Kind> {
    mirror::kinds().chain([Kind::Authority])
}

/// Ends each fetch of a site that supports shadow contracts. An older cloud treats it as a deleted resource.
fn contracts_key() -> Key {
    ("feature".to_owned(), "contracts".to_owned())
}

/// Precedes [`contracts_key`] once all nodes of the site run release 0.5. The cloud returns an empty
/// spec for it once all of its own nodes do.
fn release_key() -> Key {
    ("feature".to_owned(), "0.5".to_owned())
}

/// At the site: asks whether all nodes of the cloud run release 0.5.
pub(super) async fn is_cloud_upgraded(dialer: &Dialer) -> Result<bool, LinkError> {
    let request = SiteRequest::Fetch(vec![release_key()]);
    let CloudResponse::Fetched(specs) = dialer.call(&request).await? else {
        return Err(unexpected_response());
    };
    Ok(specs.iter().any(Option::is_some))
}

/// Omits the fields that an older site does not know, because it would reject the whole resource.
fn fetched_spec(kind: Kind, resource: &Resource, keys: &[Key]) -> String {
    let mut spec = mirror::spec(kind, resource);
    if !keys.contains(&release_key())
        && let Some(stripped) = without_new_fields(kind, &spec)
    {
        spec = stripped;
    }

    if matches!(kind, Kind::Type | Kind::Configuration) && keys.last() != Some(&contracts_key()) {
        let mut fields = members(&spec).unwrap_or_default();
        let unsupported_field = if has_schema_of_0_4(&fields) {
            "schema"
        } else {
            "shadows"
        };
        if fields.remove(unsupported_field).is_some() {
            return Json::Object(fields).to_text();
        }
    }
    spec
}

/// Builds a site's version of a cloud CA: without the key, and valid only for the site's devices.
fn device_ca_resource(
    site: &str,
    certificate: &CertificateDer<'_>,
    needs_record: bool,
) -> (Key, (Kind, Arc<Resource>)) {
    let spec = json!({
        "description": "Signs devices in the cloud",
        "certificate": pem(certificate),
        "site": site,
        "only_site": true,
        "newcomers": if needs_record { "refuse" } else { "admit" },
    });
    ca_resource(certificate, &spec)
}

/// The CA of a site's previous machine. Like the site's current CA, it is valid for devices that the cloud never learned of.
fn retired_ca_resource(certificate: &CertificateDer<'_>) -> (Key, (Kind, Arc<Resource>)) {
    let spec = json!({
        "description": "Signed devices on a previous machine of this site",
        "certificate": pem(certificate),
    });
    ca_resource(certificate, &spec)
}

/// Builds a site's version of a bootstrap CA, which permits only provisioning there too.
fn bootstrap_ca_resource(certificate: &CertificateDer<'_>) -> (Key, (Kind, Arc<Resource>)) {
    let spec = json!({
        "description": "Opens enrolment in the cloud, and here",
        "certificate": pem(certificate),
        "bootstrap": true,
    });
    ca_resource(certificate, &spec)
}

fn ca_resource(certificate: &CertificateDer<'_>, spec: &Value) -> (Key, (Kind, Arc<Resource>)) {
    let resource = Resource {
        spec: mirror::strip_status(&spec.to_string()),
        revision: 1,
        changed_at: Timestamp::default(),
        changed_by: String::new(),
    };
    let id = certificate_id(certificate).to_string();
    let name = format!("cloud-{id:.16}");
    (
        (Kind::Authority.singular().to_owned(), name),
        (Kind::Authority, Arc::new(resource)),
    )
}

impl SiteService {
    /// Returns a value that changes with any resource that is synced to sites.
    pub(super) fn edition(&self) -> u64 {
        self.certificates.catalog.read(mirror::catalog_digest)
    }

    fn resources(&self) -> Resources {
        self.certificates.catalog.read(|catalog| {
            let mut resources = Resources::new();
            for kind in kinds() {
                for (name, resource) in catalog.list(kind, None) {
                    resources.insert(
                        (kind.singular().to_owned(), name.to_string()),
                        (kind, Arc::clone(resource)),
                    );
                }
            }
            resources
        })
    }

    /// In the cloud: returns all resources for a site.
    fn resources_for_site(&self, site: &str) -> Resources {
        let mut resources = self.resources();
        resources.retain(|(_, name), (kind, resource)| {
            Name::parse(name)
                .is_ok_and(|name| mirror::applies_to_site(site, *kind, &name, resource))
        });

        let file_cas = self
            .certificates
            .ca_file
            .as_deref()
            .and_then(|file_cas| load_certificates(file_cas).ok());
        resources.extend(
            file_cas
                .iter()
                .flatten()
                .map(|certificate| device_ca_resource(site, certificate, false)),
        );

        for ca in self.signers.catalog_cas().iter() {
            let spec = &ca.spec;
            let is_foreign = spec.only_site && spec.site.as_ref().map(Name::as_str) != Some(site);
            let is_trusted = !spec.signs_only
                || file_cas
                    .iter()
                    .flatten()
                    .any(|certificate| *certificate == ca.certificate);
            if spec.is_bootstrap {
                let (key, resource) = bootstrap_ca_resource(&ca.certificate);
                resources.entry(key).or_insert(resource);
            } else if !is_foreign && ca.name.as_str().starts_with(RETIRED_CA_PREFIX) {
                resources.extend([retired_ca_resource(&ca.certificate)]);
            } else if is_trusted && !is_foreign && !ca.name.as_str().starts_with(LINK_CA_PREFIX) {
                resources.extend([device_ca_resource(
                    site,
                    &ca.certificate,
                    spec.first_connect.requires_registration(),
                )]);
            }
        }
        resources
    }

    pub(super) async fn manifest(&self, site: &str) -> Result<CloudResponse, LinkError> {
        // Another node may already have sent the site a newer catalog.
        let catch_up_result = self.certificates.catalog.catch_up().await;
        catch_up_result.map_err(|error| map_catalog_error(error.into()))?;
        let edition = self.edition();
        let resources = self.resources_for_site(site).into_iter();
        let resources =
            resources.map(|(key, (kind, resource))| (key, mirror::fingerprint(kind, &resource)));
        Ok(CloudResponse::Manifest(edition, resources.collect()))
    }

    pub(super) async fn fetch_specs(
        &self,
        site: &str,
        keys: &[Key],
    ) -> Result<CloudResponse, LinkError> {
        let catch_up_result = self.certificates.catalog.catch_up().await;
        catch_up_result.map_err(|error| map_catalog_error(error.into()))?;

        let resources = self.resources_for_site(site);
        let is_upgraded = self.certificates.cluster.0.nodes.is_upgraded();
        let mut specs = Vec::new();
        let mut response_bytes = 0;
        for key in keys.iter().take(FETCHED_MAX) {
            let spec = match resources.get(key) {
                Some((kind, resource)) => Some(fetched_spec(*kind, resource, keys)),
                None => (is_upgraded && *key == release_key()).then(String::new),
            };
            response_bytes += spec.as_ref().map_or(0, String::len);
            specs.push(spec);
            if response_bytes >= BATCH_BYTES as usize {
                break;
            }
        }
        Ok(CloudResponse::Fetched(specs))
    }

    /// At the site: syncs the catalog from the cloud. Returns the cloud's edition, and the reason
    /// if a resource could not be synced.
    pub(super) async fn mirror_catalog(
        &self,
        dialer: &Dialer,
        linked_site: &LinkedSite,
    ) -> Result<(u64, Option<String>), LinkError> {
        let CloudResponse::Manifest(edition, manifest) =
            dialer.call(&SiteRequest::Manifest).await?
        else {
            return Err(unexpected_response());
        };

        let local_resources = self.resources();
        let mut warning = None;
        let mut outdated = Vec::new();
        for (key, fingerprint) in &manifest {
            if local_resources
                .get(key)
                .is_none_or(|(kind, resource)| mirror::fingerprint(*kind, resource) != *fingerprint)
            {
                outdated.push(key.clone());
            }
        }

        while !outdated.is_empty() {
            let mut batch: Vec<_> = outdated.iter().take(FETCHED_MAX).cloned().collect();
            let is_upgraded = self.certificates.cluster.0.nodes.is_upgraded();
            batch.extend(is_upgraded.then(release_key));
            batch.push(contracts_key());
            let CloudResponse::Fetched(mut specs) = dialer.call(&SiteRequest::Fetch(batch)).await?
            else {
                return Err(unexpected_response());
            };
            specs.truncate(outdated.len().min(FETCHED_MAX));
            if specs.is_empty() {
                return Err(unexpected_response());
            }

            let keys: Vec<_> = outdated.drain(..specs.len()).collect();
            for (key, spec) in keys.into_iter().zip(specs) {
                let Some(spec) = spec else { continue };
                let current = local_resources
                    .get(&key)
                    .map(|(_, current)| current.as_ref());
                warning = warning.or(self
                    .mirror_resource(linked_site, key, spec, current)
                    .await?);
            }
        }

        let mut obsolete = local_resources;
        obsolete.retain(|key, (_, resource)| {
            resource.changed_by == mirror::CLOUD_AUTHOR && !manifest.contains_key(key)
        });
        Ok((edition, warning.or(self.delete_resources(obsolete).await?)))
    }

    async fn mirror_resource(
        &self,
        linked_site: &LinkedSite,
        key: Key,
        spec: String,
        current: Option<&Resource>,
    ) -> Result<Option<String>, LinkError> {
        let (Some(kind), Ok(name)) = (
            kinds().find(|kind| kind.singular() == key.0),
            Name::parse(&key.1),
        ) else {
            return Ok(Some(format!(
                "this release does not support the {} `{}` of the cloud",
                key.0, key.1
            )));
        };

        let change = mirror::change(kind, name, spec.clone(), current);
        if kind == Kind::Authority {
            // Do not restrict a CA that this cluster already trusts.
            if current.is_none() && self.trusts(&spec) {
                return Ok(None);
            }
        } else if let Some(current) = current
            .filter(|resource| resource.revision > 0 && resource.changed_by != mirror::CLOUD_AUTHOR)
        {
            let cloud_spec = mirror::strip_status(&spec);
            let site_spec = mirror::strip_status(&mirror::spec(kind, current));
            if cloud_spec != site_spec {
                let conflicting_write = |side, at, value| ConflictingWrite {
                    side,
                    at,
                    value: Some(value),
                };
                let details = FieldConflict {
                    pointer: String::new(),
                    reason: ConflictReason::CloudOwns,
                    winner: conflicting_write(SyncSide::Cloud, self.now(), cloud_spec),
                    loser: conflicting_write(SyncSide::Site, current.changed_at, site_spec),
                };
                let conflict =
                    Conflict::new(&SyncItem::Resource(key.0, key.1), details, self.now());
                self.site_store()
                    .log_conflict(linked_site, conflict, true)
                    .await?;
            }
        }

        self.change_resource(change).await
    }

    fn trusts(&self, spec: &str) -> bool {
        let resource = Resource {
            spec: spec.to_owned(),
            revision: 1,
            changed_at: Timestamp::default(),
            changed_by: String::new(),
        };
        let pem = CaSpec::from_resource(&resource).map(|ca| ca.certificate);
        let certificate = pem.and_then(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok());
        certificate.is_some_and(|certificate| self.signers.trusts(&certificate))
    }

    /// Deletes resources in repeated passes while it makes progress, because some depend on others.
    async fn delete_resources(&self, mut obsolete: Resources) -> Result<Option<String>, LinkError> {
        loop {
            let previous_count = obsolete.len();
            let mut warning = None;
            for (key, (kind, resource)) in std::mem::take(&mut obsolete) {
                let Ok(name) = Name::parse(&key.1) else {
                    continue;
                };
                let change = Change {
                    kind,
                    name,
                    verb: Verb::Delete,
                    conditions: Conditions::default(),
                    caller: mirror::CLOUD_AUTHOR.to_owned(),
                };
                if let Some(reason) = self.change_resource(change).await? {
                    warning = Some(reason);
                    obsolete.insert(key, (kind, resource));
                }
            }

            if obsolete.is_empty() || obsolete.len() == previous_count {
                return Ok(warning);
            }
        }
    }

    /// Applies a change. Returns a rejection as a message, so that it does not block other
    /// resources.
    async fn change_resource(&self, change: Change) -> Result<Option<String>, LinkError> {
        let label = format!("{} `{}`", change.kind, change.name);
        match self.certificates.catalog.change(change).await {
            Ok(_) => Ok(None),
            Err(CatalogError::Rejected(error)) => Ok(Some(format!(
                "the site's {label} differs from the cloud's: {error}"
            ))),
            Err(error @ CatalogError::Meta(_)) => Err(map_catalog_error(error).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_site_gets_a_configuration_without_a_newer_schema() {
        let resource = Resource {
            spec: r#"{"schema":{"not":false},"type":"a"}"#.to_owned(),
            revision: 1,
            changed_at: Timestamp::default(),
            changed_by: String::new(),
        };
        assert_eq!(
            fetched_spec(Kind::Configuration, &resource, &[]),
            r#"{"type":"a"}"#
        );
    }

    #[test]
    fn a_site_on_release_0_4_gets_a_type_without_its_sleep() {
        let resource = Resource {
            spec: r#"{"description":"a","sleeps_for":"1d"}"#.to_owned(),
            revision: 1,
            changed_at: Timestamp::default(),
            changed_by: String::new(),
        };
        let fetch = |keys: &[Key]| fetched_spec(Kind::Type, &resource, keys);
        assert_eq!(fetch(&[contracts_key()]), r#"{"description":"a"}"#);
        assert_eq!(fetch(&[release_key(), contracts_key()]), resource.spec);
    }

    #[test]
    fn an_older_site_gets_a_type_without_its_contracts() {
        let resource = Resource {
            spec: r#"{"description":"a","shadows":{}}"#.to_owned(),
            revision: 1,
            changed_at: Timestamp::default(),
            changed_by: String::new(),
        };
        assert_eq!(
            fetched_spec(Kind::Type, &resource, &[]),
            r#"{"description":"a"}"#
        );
        assert_eq!(
            fetched_spec(Kind::Type, &resource, &[contracts_key()]),
            resource.spec
        );
    }
}
