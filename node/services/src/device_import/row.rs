//! Plans and applies one row, with the checks of the single-device API.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use futures_util::{FutureExt as _, future::try_join_all};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use umbel_actors::{DeviceView, EditError, ports::BoxFuture};
use umbel_core::{
    access::{Area, Permissions, Verb},
    audit::{Difference, difference},
    certificates::{CertificateOrigin, Status},
    device::{Attributes, BindingEvent, ENROLLMENT_ATTRIBUTE, enrollment_marker},
    device_import::{DeviceRow, ValidRow},
    escalation::Grant,
    ids::DeviceId,
    json::members,
    sites::SyncSide,
};
use umbel_pki::{SigningRequest, certificate_id};

use super::{
    CertificateMode, DeviceChange, DeviceImportCertificate, DeviceImportRowStatus as RowStatus,
    ImportOptions, ImportStore, concurrent_write, describe, internal_error, is_outage, retry,
    run::BATCH_ROWS,
};
use crate::{
    Services,
    access::{Grantor, Scope, query_subject},
    certificates::{EnrolmentMethod, IssuanceError, SigningOrder},
    devices::{as_patch, ensure_listed, is_race, validate_attributes},
    error::{Kind, ServiceError},
    provisioning::enrolment::unavailable,
};

/// The authorized effect of a row.
#[derive(Clone)]
pub(super) struct Plan {
    pub(super) status: RowStatus,
    pub(super) difference: Difference,
    pub(super) needs_certificate: bool,
    /// The import that issued the device's certificate, if the row skips a new one.
    pub(super) earlier_import: Option<String>,
    /// `None` if the device does not exist.
    revision: Option<u64>,
    patch: String,
    pub(super) site: Option<String>,
    csr: Option<SigningRequest>,
}

/// The effects of a row. A row that failed at its certificate has still changed its device.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) changes: Vec<DeviceChange>,
    pub(super) certificate: Option<DeviceImportCertificate>,
    pub(super) warning: Option<String>,
}

/// Caches [`ImportStore::are_keys_available`] by import ID, for the duration of one import.
pub(super) type KeyAvailability = Mutex<BTreeMap<String, bool>>;

pub(super) struct RowImporter<'a> {
    services: &'a Services,
    store: &'a ImportStore,
    available_keys: &'a KeyAvailability,
    permissions: Arc<Permissions>,
    options: ImportOptions,
    /// Keeps a batch from filling the queue for RSA keys, which other clients share.
    key_generation_lock: Mutex<()>,
}

fn invalid(detail: impl Into<String>) -> ServiceError {
    ServiceError::new(Kind::InvalidRequest).with_detail(detail)
}

fn valid_row(row: &DeviceRow) -> Result<&ValidRow, ServiceError> {
    row.content.as_ref().map_err(invalid)
}

/// Returns the row's patch without a change to an enrollment marker, which protects the ID from claims.
/// It also omits a location that the device already reports, which would override later reports.
fn effective_patch(row: &ValidRow, stored: &Attributes) -> Result<String, ServiceError> {
    let mut patch: Value = serde_json::from_slice(&row.patch).map_err(internal_error)?;
    // A marker starts with its date.
    let has_marker = stored
        .free_form
        .get(ENROLLMENT_ATTRIBUTE)
        .is_some_and(|value| value.starts_with(|c: char| c.is_ascii_digit()));
    if has_marker && let Some(Value::Object(attributes)) = patch.get_mut("attributes") {
        attributes.remove(ENROLLMENT_ATTRIBUTE);
    }

    if let Some(Value::Object(location)) = patch.get_mut("location") {
        for (name, fixed) in [
            ("zone", &stored.location.zone),
            ("floor", &stored.location.floor),
        ] {
            if fixed.is_none()
                && location.get(name).and_then(Value::as_str) == stored.derived.first(name)
            {
                location.remove(name);
            }
        }
    }
    Ok(patch.to_string())
}

/// Without its marker, a device would get another certificate from each import.
fn check_marker_fits(attributes: &Attributes) -> Result<(), ServiceError> {
    attributes.check_marker_fits().map_err(|error| {
        invalid(format!(
            "a certificate needs room for the attribute `{ENROLLMENT_ATTRIBUTE}` ({error}): remove another attribute"
        ))
    })
}

/// Returns the import that [`mark_enrolled`] recorded.
fn marked_import(attributes: &Attributes) -> Option<&str> {
    attributes
        .free_form
        .get(ENROLLMENT_ATTRIBUTE)?
        .split(' ')
        .nth(2)
}

impl<'a> RowImporter<'a> {
    pub(super) fn new(
        store: &'a ImportStore,
        available_keys: &'a KeyAvailability,
        permissions: Arc<Permissions>,
        options: ImportOptions,
    ) -> Self {
        Self {
            services: &store.services,
            store,
            available_keys,
            permissions,
            options,
            key_generation_lock: Mutex::default(),
        }
    }

    pub(super) async fn preview(&self, row: &DeviceRow) -> Result<Plan, ServiceError> {
        let row = valid_row(row)?;
        retry(|| self.plan(row).boxed()).await
    }

    pub(super) async fn apply(
        &self,
        row: &DeviceRow,
        effects: &mut Effects,
    ) -> Result<RowStatus, ServiceError> {
        let row = valid_row(row)?;
        let unconfirmed_plan = OnceLock::new();
        let plan = retry(|| self.write(row, &unconfirmed_plan).boxed()).await?;
        let device_change = |verb, difference| DeviceChange {
            device: row.device.clone(),
            verb,
            difference,
        };
        match plan.status {
            RowStatus::Created => effects
                .changes
                .push(device_change("create", plan.difference.clone())),
            RowStatus::Updated => effects
                .changes
                .push(device_change("change", plan.difference.clone())),
            RowStatus::Unchanged | RowStatus::Failed => {},
        }

        if plan.needs_certificate {
            let issued = retry(|| self.issue(&row.device, &plan).boxed()).await;
            let (issued, warning) = issued.map_err(|error| {
                let detail = format!(
                    "the device is saved, but got no certificate: {}",
                    describe(&error)
                );
                error.with_detail(detail)
            })?;
            let after = Some(
                json!({ "door": CertificateOrigin::DeviceImport, "certificate": issued.id })
                    .to_string(),
            );
            effects.changes.push(device_change(
                EnrolmentMethod::Register.verb(),
                Difference {
                    before: None,
                    after,
                },
            ));
            effects.certificate = Some(issued);
            effects.warning = warning;
        }
        Ok(plan.status)
    }

    async fn plan(&self, row: &ValidRow) -> Result<Plan, ServiceError> {
        let stored = self.services.devices.get(&row.device).await?;
        let current = stored.as_ref();
        let scope = Scope(self.permissions.scope(Area::Devices, Verb::Write));
        if current.is_some_and(|device| !scope.contains(device)) {
            return Err(invalid("this ID is not available within your device scope"));
        }

        let old_attributes = current.map_or_default(|device| device.record.attributes.clone());
        let patch = effective_patch(row, &old_attributes)?;
        let new_attributes = old_attributes
            .patched(&patch.clone().into())
            .map_err(|error| invalid(error.to_string()))?;
        let grantor = Grantor::new(self.services, &self.permissions);
        Box::pin(grantor.check_record(&row.device, current, &new_attributes)).await?;
        validate_attributes(self.services, &old_attributes, &new_attributes)?;
        let profiles = self.services.fleet.local().profiles();
        profiles
            .check_import(&row.device, &old_attributes, &new_attributes)
            .map_err(invalid)?;
        self.check_site_move(&old_attributes, &new_attributes)
            .boxed()
            .await?;

        let needs_certificate = match self.options.certificates {
            CertificateMode::None => false,
            CertificateMode::Missing => !self.has_certificate(&row.device, current).await?,
            CertificateMode::All => true,
        };
        if needs_certificate {
            check_marker_fits(&new_attributes)?;
            Box::pin(grantor.check_certificate(&row.device, current, &new_attributes, &[])).await?;
            self.services
                .issuer
                .signers
                .check_ca(new_attributes.site.as_deref())
                .map_err(IssuanceError::from)?;
        }
        let csr = row.csr.as_ref().filter(|_| needs_certificate);
        let csr = csr
            .map(|csr| SigningRequest::read(csr.as_bytes()))
            .transpose();

        let status = match current.filter(|device| device.record.listed) {
            None => RowStatus::Created,
            Some(_) if old_attributes == new_attributes => RowStatus::Unchanged,
            Some(_) => RowStatus::Updated,
        };
        let to_fields = |attributes: &Attributes| {
            members(&as_patch(attributes).to_string()).unwrap_or_default()
        };
        let skips_certificate =
            self.options.certificates == CertificateMode::Missing && !needs_certificate;
        Ok(Plan {
            status,
            difference: difference(&to_fields(&old_attributes), &to_fields(&new_attributes)),
            needs_certificate,
            earlier_import: marked_import(&old_attributes)
                .filter(|_| skips_certificate)
                .map(str::to_owned),
            revision: current.map(|device| device.record.revision),
            patch,
            site: new_attributes.site,
            csr: csr.map_err(|error| invalid(format!("csr: {error}")))?,
        })
    }

    /// An edge site deletes a device that leaves it, and has the only copy of its attachments.
    async fn check_site_move(
        &self,
        before: &Attributes,
        next: &Attributes,
    ) -> Result<(), ServiceError> {
        let Some(site) = &before.site else {
            return Ok(());
        };
        if self.options.allows_site_moves || before.site == next.site {
            return Ok(());
        }

        let link = self.services.fleet.sites().link(site).await?;
        if link.is_some_and(|link| link.side() == SyncSide::Cloud && link.is_joined()) {
            return Err(invalid(format!(
                "a move from the edge site `{site}` to `{}` deletes the device's events and recordings there: correct the site, select \"Allow moves out of edge sites\" in the console, or import with --allow-site-moves (allow_site_moves=true)",
                next.site.as_deref().unwrap_or_default()
            )));
        }
        Ok(())
    }

    /// The certificate of an import counts only after [`mark_enrolled`], and only if its key is
    /// in use or available.
    async fn has_certificate(
        &self,
        id: &DeviceId,
        current: Option<&DeviceView>,
    ) -> Result<bool, ServiceError> {
        let Some(device) = current else {
            return Ok(false);
        };
        let certificates = Box::pin(self.services.fleet.certificates_of(id)).await?;
        let marker = device
            .record
            .attributes
            .free_form
            .get(ENROLLMENT_ATTRIBUTE)
            .map_or("", String::as_str);
        let marked_id = marker.split(' ').nth(1).unwrap_or_default();
        let is_key_available = match marked_import(&device.record.attributes) {
            Some(import) => Box::pin(self.are_keys_available(import)).await?,
            None => true,
        };

        let now = self.services.clock.wall();
        let mut active = certificates.iter().filter(|certificate| {
            // The keys of older imports can be lost too, and no marker names them.
            let is_lost = !is_key_available
                && certificate.last_used.is_none()
                && certificate.origin == CertificateOrigin::DeviceImport;
            certificate.status == Status::Active && certificate.not_after > now && !is_lost
        });
        let is_blocked = certificates
            .iter()
            .any(|certificate| matches!(certificate.status, Status::Revoked | Status::Inactive));
        if !is_blocked {
            return Ok(active.any(|certificate| {
                certificate.origin != CertificateOrigin::DeviceImport
                    || certificate.id.to_string() == marked_id
            }));
        }

        // The marker names only the latest certificate. Only `--reissue` replaces a blocked one.
        if active.next().is_none() {
            return Err(invalid(
                "the device's certificate is revoked or inactive: remove the row, or import it separately with --reissue (certificates=all)",
            ));
        }
        Ok(true)
    }

    async fn are_keys_available(&self, import_id: &str) -> Result<bool, ServiceError> {
        let cached = self.available_keys.lock().await.get(import_id).copied();
        if let Some(is_available) = cached {
            return Ok(is_available);
        }
        let is_available = self.store.are_keys_available(import_id).await?;
        self.available_keys
            .lock()
            .await
            .insert(import_id.to_owned(), is_available);
        Ok(is_available)
    }

    /// `unconfirmed_plan` keeps the plan of an attempt with an unknown outcome, which a retry would find unchanged.
    async fn write(
        &self,
        row: &ValidRow,
        unconfirmed_plan: &OnceLock<Plan>,
    ) -> Result<Plan, ServiceError> {
        let plan = Box::pin(self.plan(row)).await?;
        if plan.status == RowStatus::Unchanged {
            return Ok(unconfirmed_plan.get().cloned().unwrap_or(plan));
        }

        let devices = &self.services.devices;
        let result = if plan.revision.is_some() {
            let patched = devices
                .patch(&row.device, plan.patch.clone().into(), plan.revision)
                .await;
            ensure_listed(self.services, &row.device, patched).await
        } else {
            devices.create(&row.device, plan.patch.clone().into()).await
        };
        match result {
            Ok(_) => Ok(plan),
            Err(error) if is_race(&error) => Err(concurrent_write()),
            Err(error) => {
                if matches!(error, EditError::Refused(_)) {
                    unconfirmed_plan.get_or_init(|| plan);
                }
                Err(error.into())
            },
        }
    }

    /// Returns the certificate, and a warning if its CA shortened the validity.
    async fn issue(
        &self,
        device: &DeviceId,
        plan: &Plan,
    ) -> Result<(DeviceImportCertificate, Option<String>), ServiceError> {
        let issuer = &self.services.issuer;
        let (signing_request, private_key) = if let Some(csr) = &plan.csr {
            (csr.clone(), None)
        } else {
            let _guard = self.key_generation_lock.lock().await;
            let key = issuer.new_key(plan.site.as_deref()).await?;
            (
                key.signing_request().map_err(internal_error)?,
                Some(key.pem()),
            )
        };

        let order = SigningOrder {
            device: device.clone(),
            csr: signing_request,
            site: plan.site.clone(),
            ca: None,
            validity: self.options.validity,
            predecessor: None,
            method: CertificateOrigin::DeviceImport,
        };
        let key = order.csr.key_id();
        let signed = Box::pin(issuer.register(issuer.sign(order)?)).await?;
        let certificates = &self.services.certificates;
        let binding = certificates.bind_certificate(
            device,
            certificate_id(&signed.der),
            Some(key),
            BindingEvent::Record,
        );
        Box::pin(binding)
            .await
            .map_err(|error| unavailable(&error))?;

        let certificate = DeviceImportCertificate {
            device: device.to_string(),
            id: certificate_id(&signed.der).to_string(),
            certificate: signed.pem,
            private_key,
            expires_at: signed.expires_at.into(),
        };
        Ok((certificate, signed.warning))
    }
}

/// Records where a device's key is stored, as `TIME CERTIFICATE IMPORT`.
/// This also keeps a bootstrap certificate from claiming the ID.
pub(super) async fn mark_enrolled(
    services: &Services,
    import_id: &str,
    certificate: &DeviceImportCertificate,
) -> Result<(), ServiceError> {
    let device = &DeviceId::parse(&certificate.device).map_err(internal_error)?;
    let marker = enrollment_marker(
        services.clock.wall(),
        &format!("{} {import_id}", certificate.id),
    );
    let patch = &json!({ "attributes": { ENROLLMENT_ATTRIBUTE: marker } }).to_string();
    let write = move || {
        async move {
            services
                .devices
                .patch(device, patch.clone().into(), None)
                .await
                .map_err(ServiceError::from)
        }
        .boxed()
    };
    match retry(write).await {
        Ok(_) => Ok(()),
        Err(error) if is_outage(&error) => Err(error),
        Err(error) => {
            tracing::warn!(%device, error = describe(&error), "cannot record that an imported device has its certificate");
            Ok(())
        },
    }
}

/// Keeps the certificates that the caller could issue now. Permissions can shrink after an import.
pub fn retain_permitted<'a>(
    services: &'a Services,
    permissions: &'a Permissions,
    certificates: &'a mut Vec<DeviceImportCertificate>,
) -> BoxFuture<'a, Result<(), ServiceError>> {
    Box::pin(async move {
        if permissions.manages_all_devices() {
            return Ok(());
        }
        let mut permitted = Vec::new();
        for batch in certificates.chunks(BATCH_ROWS) {
            let checks: Vec<_> = batch
                .iter()
                .map(|certificate| may_issue(services, permissions, &certificate.device).boxed())
                .collect();
            permitted.extend(try_join_all(checks).boxed().await?);
        }
        let mut permitted = permitted.into_iter();
        certificates.retain(|_| permitted.next() == Some(true));
        Ok(())
    })
}

async fn may_issue(
    services: &Services,
    permissions: &Permissions,
    id: &str,
) -> Result<bool, ServiceError> {
    let id = DeviceId::parse(id).map_err(internal_error)?;
    let Some(device) = services.devices.get(&id).await? else {
        return Ok(false);
    };
    // Unlike a new certificate, the keys of an import stay available at an edge site.
    let grantor = Grantor::new(services, permissions);
    let grant = grantor.check_common_name(id.as_str()).and_then(|()| {
        grantor.check(Grant::Certificate {
            device: query_subject(&device),
            policies: &[],
        })
    });
    Ok(grant.is_ok() && Scope(permissions.scope(Area::Devices, Verb::Write)).contains(&device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reported_zone_does_not_become_fixed() {
        let row = ValidRow {
            device: DeviceId::parse("a").unwrap(),
            patch: r#"{"location":{"zone":"dock"}}"#.into(),
            csr: None,
        };
        let mut stored = Attributes::default();
        stored
            .derived
            .fields
            .insert("zone".to_owned(), vec!["dock".to_owned()]);
        assert!(!effective_patch(&row, &stored).unwrap().contains("dock"));

        stored.location.zone = Some("yard".to_owned());
        assert!(effective_patch(&row, &stored).unwrap().contains("dock"));
    }
}
