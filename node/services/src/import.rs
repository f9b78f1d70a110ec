//! Stores the things, shadows and certificates that `umbel import aws` has read. Each step is idempotent.
//!
//! [`Importer`] merges each item with its earlier copy. [`store`] serves the requests of release 0.3, which replace it.

mod certificates;
mod resources;
mod rotations;
mod run;
mod shadows;
mod things;

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_actors::{CertificateError, ports::BoxFuture};
use umbel_core::{
    access::{Area, Verb},
    catalog::Kind as ResourceKind,
    certificates::{
        Certificate, CertificateConflict, CertificateOrigin, ClientIdScope, InlinePolicies, Status,
    },
    ids::{DeviceId, Name, ShadowName},
    shadow::{self, Origin, Reply, ShadowKind},
};

pub use self::run::Importer;
use crate::{
    Services,
    access::{Grantor, Principal, Scope},
    catalog,
    certificates::{Refused, inline_policies::prepare_import, policies},
    devices::{ensure_listed, validate_attributes},
    error::{Kind, ServiceError},
};

const CONCURRENCY: usize = 64;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Item {
    Thing {
        name: DeviceId,
        r#type: Option<String>,
        attributes: BTreeMap<String, String>,
        groups: Vec<Name>,
    },
    /// `document` is the response of `GetThingShadow`.
    Shadow {
        thing: DeviceId,
        name: Option<ShadowName>,
        document: String,
    },
    Certificate {
        pem: String,
        status: String,
        thing: Option<DeviceId>,
        #[serde(default)]
        other_things: Vec<DeviceId>,
        policies: Vec<Name>,
        #[serde(default)]
        inline_policies: InlinePolicies,
    },
}

/// Returns the reason for each item that was rejected. Fails if the caller should retry.
pub fn store<'a>(
    services: &'a Services,
    items: Vec<Value>,
    caller: &'a Principal,
) -> BoxFuture<'a, Result<Vec<Option<String>>, ServiceError>> {
    Box::pin(async move {
        let permissions = &caller.permissions;
        Grantor::new(services, permissions).check_registration_without_ca()?;
        if items.iter().any(has_inline_policy) {
            Scope(permissions.scope(Area::Catalog(ResourceKind::Policy), Verb::Write))
                .require_fleet("an inline policy needs the permission to write policies")?;
        }

        let results = stream::iter(items).map(|item| async move {
            match Box::pin(store_item(services, item, &caller.name)).await {
                Err(error)
                    if error.kind.status().is_server_error()
                        || error.kind == Kind::TooManyRequests =>
                {
                    Err(error)
                },
                result => Ok(result.err().map(|error| {
                    error
                        .detail
                        .unwrap_or_else(|| error.kind.title().to_owned())
                })),
            }
        });
        results.buffered(CONCURRENCY).try_collect().await
    })
}

fn has_inline_policy(item: &Value) -> bool {
    item.pointer("/certificate/inline_policies")
        .and_then(Value::as_object)
        .is_some_and(|policies| !policies.is_empty())
}

fn rejected(reason: impl std::fmt::Display) -> ServiceError {
    ServiceError::new(Kind::Conflict).with_detail(reason.to_string())
}

async fn store_item(services: &Services, item: Value, actor: &str) -> Result<(), ServiceError> {
    match serde_json::from_value(item).map_err(rejected)? {
        Item::Thing {
            name,
            r#type,
            attributes,
            groups,
        } => store_thing(services, &name, r#type, &attributes, &groups).await,
        Item::Shadow {
            thing,
            name,
            document,
        } => {
            let request = shadow::Request {
                shadow: name.map_or(ShadowKind::Classic, ShadowKind::Named),
                verb: shadow::Verb::Update,
                payload: document.into(),
                origin: Origin::Import,
            };
            let Reply::Rejected(rejection) = services.devices.shadow(&thing, request).await? else {
                return Ok(());
            };
            Err(match rejection.error.code {
                409 => rejected(
                    "the shadow has changed in Umbel, and its version is not lower than in the source",
                ),
                429 | 500.. => ServiceError::new(Kind::Overloaded),
                _ => rejected(rejection.error.message),
            })
        },
        Item::Certificate {
            pem,
            status,
            thing,
            other_things,
            policies,
            inline_policies,
        } => {
            let mut certificate = Certificate {
                status: status.parse().map_err(rejected)?,

                policies,
                inline_policies,
                origin: CertificateOrigin::Imported,
                ..services.certificates.read(&pem).map_err(rejected)?
            };

            let things = thing.into_iter().chain(other_things).collect();
            attach_things(services, &mut certificate, things).await?;
            store_certificate(services, certificate, None, actor)
                .await
                .map_err(certificate_error)
        },
    }
}

async fn attach_things(
    services: &Services,
    certificate: &mut Certificate,
    things: Vec<DeviceId>,
) -> Result<(), ServiceError> {
    if certificate.status == Status::Active {
        for thing in &things {
            let device = services.devices.get(thing).await?;
            device.ok_or_else(|| rejected(format!("its thing {thing} was not imported")))?;
        }
    }

    certificate.client_ids = if things.is_empty() {
        ClientIdScope::Any
    } else {
        ClientIdScope::Apps
    };
    certificate.set_devices(things);
    Ok(())
}

async fn store_thing(
    services: &Services,
    name: &DeviceId,
    r#type: Option<String>,
    attributes: &BTreeMap<String, String>,
    groups: &[Name],
) -> Result<(), ServiceError> {
    let current = services.devices.get(name).await?;
    let before = current
        .as_ref()
        .map_or_default(|device| device.record.attributes.clone());
    let attribute_patch: BTreeMap<_, _> = before
        .free_form
        .keys()
        .chain(attributes.keys())
        .map(|key| (key, attributes.get(key)))
        .collect();
    let patch = json!({"type": r#type, "attributes": attribute_patch, "groups": groups})
        .to_string()
        .into();

    let after = before.patched(&patch).map_err(rejected)?;
    validate_attributes(services, &before, &after)?;

    let result = match current {
        None => {
            services
                .devices
                .create(name, crate::devices::as_patch(&after).to_string().into())
                .await
        },
        Some(device) if before == after => Ok(device),
        Some(_) => services.devices.patch(name, patch, None).await,
    };
    Ok(ensure_listed(services, name, result).await.map(drop)?)
}

fn certificate_error(error: Refused) -> ServiceError {
    match error {
        Refused::Certificate(CertificateError::Refused(refused)) => refused.into(),
        Refused::List(refused) if !matches!(refused, catalog::Refused::Rejected(_)) => {
            ServiceError::new(Kind::Overloaded).with_detail(refused.to_string())
        },
        Refused::Certificate(_)
        | Refused::List(_)
        | Refused::NotFound(_)
        | Refused::Malformed(_) => rejected(error),
    }
}

async fn store_certificate(
    services: &Services,
    mut imported: Certificate,
    expected_revision: Option<u64>,
    actor: &str,
) -> Result<(), Refused> {
    let certificates = &services.certificates;
    imported.policies.sort_unstable();
    Box::pin(prepare_import(services, &mut imported, actor)).await?;
    for policy in &imported.catalog_policies() {
        if !policies::versions(services, policy)
            .is_some_and(|(_, versions)| versions.is_attachable())
        {
            policies::mark_attached(services, policy, actor).await?;
        }
    }

    if let Some(mut existing) = certificates.get(imported.id).await? {
        // A user may have withdrawn access since the merge.
        if expected_revision.is_some_and(|expected| expected != existing.revision) {
            let revision = Some(existing.revision);
            return Err(CertificateError::from(CertificateConflict::Revision { revision }).into());
        }

        // A detachment must not allow the IDs of other devices, and a repeated import changes nothing.
        if existing.device.is_some() || existing.client_ids == ClientIdScope::Apps {
            if imported.client_ids == ClientIdScope::Any {
                imported.client_ids = ClientIdScope::Apps;
            } else if existing.devices().eq(imported.devices()) {
                imported.client_ids = existing.client_ids;
            }
        }

        if !existing.grants_same_access(&imported) {
            let before = existing.clone();
            // One write, so that the old policies never apply to the new devices.
            existing.device.clone_from(&imported.device);
            existing.other_devices.clone_from(&imported.other_devices);
            existing.client_ids = imported.client_ids;
            existing
                .inline_policies
                .clone_from(&imported.inline_policies);
            existing = certificates
                .replace_policies(existing, imported.policies.clone())
                .await?;
            existing = Box::pin(certificates.update_bindings(Some(&before), existing)).await?;
        }
        if existing.status == imported.status && existing.origin == imported.origin {
            return Ok(());
        }
    }

    let status = imported.status;
    let stored = certificates.register(imported).await?;
    if stored.status == status {
        Ok(())
    } else {
        Err(Refused::Malformed(format!(
            "the certificate is {} in Umbel",
            stored.status
        )))
    }
}
