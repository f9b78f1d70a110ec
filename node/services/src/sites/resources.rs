//! Resources of the catalog go down. The cloud says which are for a site and their fingerprints, and the site fetches what differs:
//! nothing is remembered that a crash or a restore could make wrong.

use std::{collections::BTreeMap, sync::Arc};

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::{Value, json};
use umbel_actors::sites::Party;
use umbel_cluster::meta::CatalogError;
use umbel_core::{
    catalog::{Change, Conditions, Kind, Resource, Verb, mirror},
    ids::Name,
    provisioning::Authority,
    sites::{Clash, Conflict, End, Item, Side, Why},
    time::Timestamp,
};
use umbel_pki::{certificate_id, load_certificates, pem};

use super::{
    SiteService,
    dialer::Dialer,
    model::LinkError,
    wire::{BATCH_BYTES, Call, Key, Reply, unfitting},
};
use crate::{
    catalog::refused,
    certificates::{OF_LINK, OF_RETIRED},
};

/// Resources that are asked for at once.
const FETCHED_MAX: usize = 256;

type Resources = BTreeMap<Key, (Kind, Arc<Resource>)>;

fn kinds() -> impl Iterator<Item = Kind> {
    mirror::kinds().chain([Kind::Authority])
}

/// An authority of the cloud as a site has it: without a key, and for its own devices only.
fn for_site(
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
    offer(certificate, &spec)
}

/// The CA of a site's previous machine. Like the site's current CA, it is valid for devices that the cloud never learned of.
fn retired(certificate: &CertificateDer<'_>) -> (Key, (Kind, Arc<Resource>)) {
    let spec = json!({
        "description": "Signed devices on a previous machine of this site",
        "certificate": pem(certificate),
    });
    offer(certificate, &spec)
}

/// An authority for bootstrap: at a site, too, it opens nothing but enrolment.
fn for_enrolment(certificate: &CertificateDer<'_>) -> (Key, (Kind, Arc<Resource>)) {
    let spec = json!({
        "description": "Opens enrolment in the cloud, and here",
        "certificate": pem(certificate),
        "bootstrap": true,
    });
    offer(certificate, &spec)
}

fn offer(certificate: &CertificateDer<'_>, spec: &Value) -> (Key, (Kind, Arc<Resource>)) {
    let resource = Resource {
        spec: mirror::said(&spec.to_string()),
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
    /// Changes with whatever of this catalog may go down.
    pub(super) fn edition(&self) -> u64 {
        self.certificates.catalog.read(mirror::edition)
    }

    fn resources(&self) -> Resources {
        self.certificates.catalog.read(|catalog| {
            let mut all = Resources::new();
            for kind in kinds() {
                for (name, resource) in catalog.list(kind, None) {
                    all.insert(
                        (kind.singular().to_owned(), name.to_string()),
                        (kind, Arc::clone(resource)),
                    );
                }
            }
            all
        })
    }

    /// In the cloud: all that a site is to have.
    fn offered(&self, site: &str) -> Resources {
        let mut all = self.resources();
        all.retain(|(_, name), (kind, resource)| {
            Name::parse(name).is_ok_and(|name| mirror::is_for(site, (*kind, &name), resource))
        });
        let file = self
            .certificates
            .authorities
            .as_deref()
            .and_then(|file| load_certificates(file).ok());
        all.extend(file.iter().flatten().map(|one| for_site(site, one, false)));
        for known in self.signers.authorities().iter() {
            let said = &known.authority;
            let is_foreign = said.only_site && said.site.as_ref().map(Name::as_str) != Some(site);
            let is_trusted =
                !said.signs_only || file.iter().flatten().any(|one| *one == known.certificate);
            if said.is_bootstrap {
                let (key, resource) = for_enrolment(&known.certificate);
                all.entry(key).or_insert(resource);
            } else if !is_foreign && known.name.as_str().starts_with(OF_RETIRED) {
                all.extend([retired(&known.certificate)]);
            } else if is_trusted && !is_foreign && !known.name.as_str().starts_with(OF_LINK) {
                all.extend([for_site(
                    site,
                    &known.certificate,
                    said.first_connect.needs_record(),
                )]);
            }
        }
        all
    }

    pub(super) async fn manifest(&self, site: &str) -> Result<Reply, LinkError> {
        // Another node may have told the site more than this one knows.
        let caught_up = self.certificates.catalog.catch_up().await;
        caught_up.map_err(|why| refused(why.into()))?;
        let (edition, all) = (self.edition(), self.offered(site).into_iter());
        let all = all.map(|(key, (kind, resource))| (key, mirror::fingerprint(kind, &resource)));
        Ok(Reply::Manifest(edition, all.collect()))
    }

    pub(super) async fn fetch(&self, site: &str, keys: &[Key]) -> Result<Reply, LinkError> {
        let caught_up = self.certificates.catalog.catch_up().await;
        caught_up.map_err(|why| refused(why.into()))?;
        let (all, mut specs, mut bytes) = (self.offered(site), Vec::new(), 0);
        for key in keys.iter().take(FETCHED_MAX) {
            let spec = all
                .get(key)
                .map(|(kind, resource)| mirror::spec(*kind, resource));
            bytes += spec.as_ref().map_or(0, String::len);
            specs.push(spec);
            if bytes >= BATCH_BYTES as usize {
                break;
            }
        }
        Ok(Reply::Fetched(specs))
    }

    /// At the site: makes the catalog as the cloud has it. Gives back the cloud's edition, and why a resource is not so.
    pub(super) async fn mirror(
        &self,
        dialer: &Dialer,
        party: &Party,
    ) -> Result<(u64, Option<String>), LinkError> {
        let Reply::Manifest(edition, manifest) = dialer.call(&Call::Manifest).await? else {
            return Err(unfitting());
        };
        let (own, mut trouble) = (self.resources(), None);
        let mut wanted = Vec::new();
        for (key, fingerprint) in &manifest {
            if own
                .get(key)
                .is_none_or(|(kind, one)| mirror::fingerprint(*kind, one) != *fingerprint)
            {
                wanted.push(key.clone());
            }
        }
        while !wanted.is_empty() {
            let some = wanted.iter().take(FETCHED_MAX).cloned().collect();
            let Reply::Fetched(specs) = dialer.call(&Call::Fetch(some)).await? else {
                return Err(unfitting());
            };
            if specs.is_empty() || specs.len() > wanted.len() {
                return Err(unfitting());
            }
            let keys: Vec<_> = wanted.drain(..specs.len()).collect();
            for (key, spec) in keys.into_iter().zip(specs) {
                let Some(spec) = spec else { continue };
                let current = own.get(&key).map(|(_, current)| current.as_ref());
                trouble = trouble.or(self.put(party, key, spec, current).await?);
            }
        }
        let mut gone = own;
        gone.retain(|key, (_, resource)| {
            resource.changed_by == mirror::BY && !manifest.contains_key(key)
        });
        Ok((edition, trouble.or(self.delete(gone).await?)))
    }

    async fn put(
        &self,
        party: &Party,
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
        let change = mirror::change((kind, name), spec.clone(), current);
        if kind == Kind::Authority {
            // One that this cluster trusts by itself is not to be narrowed.
            if current.is_none() && self.trusts(&spec) {
                return Ok(None);
            }
        } else if let Some(current) =
            current.filter(|one| one.revision > 0 && one.changed_by != mirror::BY)
        {
            let (kept, lost) = (
                mirror::said(&spec),
                mirror::said(&mirror::spec(kind, current)),
            );
            if kept != lost {
                let side = |end, at, value| Side {
                    end,
                    at,
                    value: Some(value),
                };
                let clash = Clash {
                    member: String::new(),
                    why: Why::CloudOwns,
                    kept: side(End::Cloud, self.now(), kept),
                    lost: side(End::Site, current.changed_at, lost),
                };
                let conflict = Conflict::new(&Item::Resource(key.0, key.1), clash, self.now());
                self.rows()?.log(party, conflict, true).await?;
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
        let pem = Authority::of(&resource).map(|authority| authority.certificate);
        let certificate = pem.and_then(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok());
        certificate.is_some_and(|certificate| self.signers.trusts(&certificate))
    }

    /// Some need others: it goes round as long as any goes.
    async fn delete(&self, mut gone: Resources) -> Result<Option<String>, LinkError> {
        loop {
            let (before, mut trouble) = (gone.len(), None);
            for (key, (kind, resource)) in std::mem::take(&mut gone) {
                let Ok(name) = Name::parse(&key.1) else {
                    continue;
                };
                let change = Change {
                    kind,
                    name,
                    verb: Verb::Delete,
                    conditions: Conditions::default(),
                    by: mirror::BY.to_owned(),
                };
                if let Some(why) = self.change_resource(change).await? {
                    trouble = Some(why);
                    gone.insert(key, (kind, resource));
                }
            }
            if gone.is_empty() || gone.len() == before {
                return Ok(trouble);
            }
        }
    }

    /// Gives back why it must not be. That holds up nothing else.
    async fn change_resource(&self, change: Change) -> Result<Option<String>, LinkError> {
        let what = format!("{} `{}`", change.kind, change.name);
        match self.certificates.catalog.change(change).await {
            Ok(_) => Ok(None),
            Err(CatalogError::Rejected(why)) => Ok(Some(format!(
                "the site's {what} differs from the cloud's: {why}"
            ))),
            Err(why @ CatalogError::Meta(_)) => Err(refused(why).into()),
        }
    }
}
