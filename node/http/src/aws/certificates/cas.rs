//! CA certificates, stored as catalog resources that `umbel ctl get authorities` also lists.
//!
//! A CA registered through this API has `newcomers: register` or `refuse`. CAs that accept every
//! certificate they signed have no AWS equivalent: they are listed here, but can be changed only
//! with Umbel's tools.

use std::sync::Arc;

use axum::{
    Extension,
    extract::FromRequestParts,
    http::request::Parts,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use umbel_core::{
    catalog::{Resource, Verb},
    certificates::{CertificateId, Filter, Status},
    ids::Name,
    provisioning::{CaSpec, JitTemplate, UnregisteredPolicy},
    time::Timestamp,
};
use umbel_pki::{ValidityPeriod, certificate_id};
use umbel_services::{access::Scope, json::merge_objects};

use super::map_certificate_error;
use crate::{
    audit,
    aws::{
        call::Call,
        catalog::{AUTHORITIES, TEMPLATES},
        error::{AwsError, Exception},
        input::{Parameters, Segment},
        pagination::MarkerPaging,
        routes::{Route, routes},
        wire::{json_response, parse_body},
    },
};

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        GET "/registrationcode" => code, Scoped(Catalog(Kind::Authority), Write);
        DELETE "/registrationcode" => delete_registration_code,
            Scoped(Catalog(Kind::Authority), Write), ("registrationcode", "delete");
        GET "/cacertificate/{authority}" => describe, Scoped(Catalog(Kind::Authority), Read);
        PUT "/cacertificate/{authority}" => update,
            Scoped(Catalog(Kind::Authority), Write), ("authority", "change");
        DELETE "/cacertificate/{authority}" => delete,
            Scoped(Catalog(Kind::Authority), Delete), ("authority", "delete");
        GET "/cacertificates" => list, Scoped(Catalog(Kind::Authority), Read);
        GET "/certificates-by-ca/{authority}" => list_certificates_by_ca, Scoped(Certificates, Read);
    }
}

/// A CA in the catalog.
struct CatalogCa {
    name: Name,
    resource: Arc<Resource>,
    spec: CaSpec,
    certificate: CertificateDer<'static>,
    id: CertificateId,
}

impl CatalogCa {
    const fn status(&self) -> &'static str {
        if self.spec.first_connect.is_inactive {
            "INACTIVE"
        } else {
            "ACTIVE"
        }
    }

    fn created_at(&self, call: &Call) -> Timestamp {
        AUTHORITIES.created_at(call, &self.name, &self.resource)
    }

    fn summary(&self, call: &Call) -> Value {
        let id = self.id.to_string();
        json!({
            "certificateArn": call.arn("cacert", &id),
            "certificateId": id,
            "status": self.status(),
            "creationDate": self.created_at(call).seconds(),
        })
    }
}

/// The `registrationConfig` for just-in-time provisioning.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RegistrationConfig {
    template_name: Option<String>,
    template_body: Option<String>,
    role_arn: Option<String>,
}

/// Fields of a CA's spec.
pub(crate) type SpecFields = Map<String, Value>;

impl RegistrationConfig {
    /// Converts the settings to fields of a CA's spec.
    pub(crate) fn into_spec(self, call: &Call) -> Result<SpecFields, AwsError> {
        let template = match (self.template_name, self.template_body) {
            (Some(_), Some(_)) => {
                let message = "registrationConfig must have either templateName or templateBody";
                return Err(AwsError::invalid(message));
            },
            (Some(name), None) => Some(TEMPLATES.require(call, &name)?.0.into()),
            (None, body) => body,
        };

        let fields = [("template", template), ("role_arn", self.role_arn)];
        let fields = fields.into_iter();
        let fields = fields.filter_map(|(field, value)| Some((field.to_owned(), value?.into())));
        Ok(fields.collect())
    }
}

/// `GetRegistrationCode`.
async fn code(call: Call, _access: CaAccess) -> Result<Response, AwsError> {
    let code = registration_code(&call).await?;
    Ok(json_response(json!({ "registrationCode": code })))
}

/// `DeleteRegistrationCode`. A no-op, because the cluster's code is fixed.
async fn delete_registration_code(_access: CaAccess) -> Result<Response, AwsError> {
    Ok((Extension(audit::Change::Nothing), json_response(json!({}))).into_response())
}

/// `DescribeCACertificate`.
async fn describe(
    call: Call,
    Segment(id): Segment,
    _access: CaAccess,
) -> Result<Response, AwsError> {
    let ca = find_ca(&call, &id)?;
    let spec: Value = serde_json::from_str(&ca.resource.spec).unwrap_or_default();
    let is_sni_only = spec.get("sni_only") == Some(&Value::Bool(true));

    let first_connect = &ca.spec.first_connect;
    let (template_name, template_body) = match &first_connect.template {
        Some(JitTemplate::Named(template_name)) => (Some(template_name.as_str()), None),
        Some(JitTemplate::Document(template_body)) => (None, Some(template_body)),
        None => (None, None),
    };
    let role_arn = spec.get("role_arn");
    let registration = (first_connect.template.is_some() || role_arn.is_some())
        .then(|| json!({ "templateName": template_name, "templateBody": template_body, "roleArn": role_arn }));

    let validity = ValidityPeriod::from_certificate(&ca.certificate).ok();
    let validity = validity
        .map(|period| json!({ "notBefore": period.not_before, "notAfter": period.not_after }));
    let details = json!({
        "certificatePem": ca.spec.certificate,
        // A CA that accepts unknown certificates also registers them.
        "autoRegistrationStatus": if first_connect.unregistered == UnregisteredPolicy::Refuse { "DISABLE" } else { "ENABLE" },
        "lastModifiedDate": ca.resource.changed_at.seconds(),
        "customerVersion": ca.resource.revision,
        "certificateMode": if is_sni_only { "SNI_ONLY" } else { "DEFAULT" },
        "validity": validity,
    });

    let description = merge_objects(ca.summary(&call), details);
    Ok(json_response(
        json!({ "certificateDescription": description, "registrationConfig": registration }),
    ))
}

/// `ListCACertificates`.
async fn list(call: Call, parameters: Parameters, _access: CaAccess) -> Result<Response, AwsError> {
    let paging = MarkerPaging::read(&parameters)?;
    let template_filter = parameters.get("templateName");

    let mut cas = all(&call);
    cas.retain(|ca| {
        let template = &ca.spec.first_connect.template;
        let template_name = match template {
            Some(JitTemplate::Named(name)) => Some(name.as_str()),
            Some(JitTemplate::Document(_)) | None => None,
        };
        template_filter.is_none() || template_filter == template_name
    });

    let (cas, next) = paging.page(cas, |ca| ca.id, |ca| ca.created_at(&call));
    let summaries = cas.iter().map(|ca| ca.summary(&call));
    let summaries: Vec<_> = summaries.collect();
    Ok(json_response(
        json!({ "certificates": summaries, "nextMarker": next }),
    ))
}

/// `ListCertificatesByCA`.
async fn list_certificates_by_ca(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(id): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let filter = Filter {
        issuer: Some(parse_ca_id(&id)?),
        ..Filter::default()
    };
    super::list_response(&call, &scope, &parameters, filter).await
}

/// Body of `UpdateCACertificate`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct UpdateCaCertificateRequest {
    registration_config: Option<RegistrationConfig>,
    remove_auto_registration: bool,
}

/// `UpdateCACertificate`. Registered certificates keep working.
async fn update(
    call: Call,
    Segment(id): Segment,
    parameters: Parameters,
    _access: CaAccess,
    body: Bytes,
) -> Result<Response, AwsError> {
    let ca = find_ca(&call, &id)?;
    let request: UpdateCaCertificateRequest = parse_body(&body)?;

    let mut patch = request
        .registration_config
        .unwrap_or_default()
        .into_spec(&call)?;
    let mut set_field = |field: &str, value| drop(patch.insert(field.to_owned(), value));
    match parameters.get("newStatus") {
        None => {},
        Some("ACTIVE") => set_field("inactive", Value::Null),
        Some("INACTIVE") => set_field("inactive", true.into()),
        Some(_) => return Err(AwsError::invalid("newStatus must be ACTIVE or INACTIVE")),
    }
    match parameters.get("newAutoRegistrationStatus") {
        None => {},
        Some("ENABLE") => set_field("newcomers", "register".into()),
        Some("DISABLE") => set_field("newcomers", "refuse".into()),
        Some(_) => {
            let message = "newAutoRegistrationStatus must be ENABLE or DISABLE";
            return Err(AwsError::invalid(message));
        },
    }
    if request.remove_auto_registration {
        set_field("newcomers", "refuse".into());
        set_field("template", Value::Null);
        set_field("role_arn", Value::Null);
    }

    ensure_registration_required(&ca)?;
    let verb = Verb::Merge(Value::Object(patch).to_string());
    AUTHORITIES.change(&call, &ca.name, verb, None).await?;
    Ok(json_response(json!({})))
}

/// `DeleteCACertificate`. This invalidates all certificates of the CA, so none may be active.
async fn delete(call: Call, Segment(id): Segment, _access: CaAccess) -> Result<Response, AwsError> {
    let ca = find_ca(&call, &id)?;
    ensure_registration_required(&ca)?;

    let state_error = |message: &str| Err(AwsError::new(Exception::CertificateState, message));
    if !ca.spec.first_connect.is_inactive {
        return state_error("The CA certificate is active: make it INACTIVE before you delete it");
    }
    if has_active_certificates(&call, ca.id).await? {
        return state_error(
            "Active certificates of devices are signed by this CA, and no device could connect with them any more: make them INACTIVE before you delete it",
        );
    }

    AUTHORITIES
        .change(&call, &ca.name, Verb::Delete, None)
        .await?;
    crate::aws::tags::store::set(&call, AUTHORITIES, &ca.name, Map::new()).await?;
    Ok(json_response(json!({})))
}

async fn has_active_certificates(call: &Call, issuer: CertificateId) -> Result<bool, AwsError> {
    let filter = Filter {
        issuer: Some(issuer),
        statuses: vec![Status::Active],
        ..Filter::default()
    };

    let mut after = None;
    loop {
        let page = call
            .services
            .certificates
            .list(&Scope::UNRESTRICTED, filter.clone(), after, 1);
        let page = page.await.map_err(map_certificate_error)?;
        if !page.certificates.is_empty() {
            return Ok(true);
        }
        match page.next {
            Some(next) => after = Some(next),
            None => return Ok(false),
        }
    }
}

/// Rejects a CA whose devices need no registration, because the AWS settings would lock them out.
fn ensure_registration_required(ca: &CatalogCa) -> Result<(), AwsError> {
    if ca.spec.first_connect.requires_registration() {
        return Ok(());
    }
    let name = &ca.name;
    Err(AwsError::invalid(format!(
        "devices of the CA `{name}` need no registration, and would be locked out: change the \
         CA with `umbel ctl`, where you can set `newcomers: register`"
    )))
}

/// Returns the code that a CA must sign as proof of key possession.
pub(crate) async fn registration_code(call: &Call) -> Result<String, AwsError> {
    let issuer = &call.services.issuer;
    let code = issuer.registration_code().await;
    code.map_err(|error| AwsError::new(Exception::ServiceUnavailable, error.to_string()))
}

fn all(call: &Call) -> Vec<CatalogCa> {
    let resources = AUTHORITIES.all(call);
    let parse = |(name, resource): (Name, Arc<Resource>)| {
        let spec = CaSpec::from_resource(&resource)?;
        let certificate = CertificateDer::from_pem_slice(spec.certificate.as_bytes()).ok()?;
        Some(CatalogCa {
            id: certificate_id(&certificate),
            name,
            resource,
            spec,
            certificate,
        })
    };
    resources.into_iter().filter_map(parse).collect()
}

pub(crate) fn is_registered_ca(call: &Call, id: CertificateId) -> bool {
    all(call).iter().any(|ca| ca.id == id)
}

fn find_ca(call: &Call, id: &str) -> Result<CatalogCa, AwsError> {
    let ca_id = parse_ca_id(id)?;
    let matching_ca = all(call).into_iter().find(|ca| ca.id == ca_id);
    matching_ca.ok_or_else(|| AwsError::not_found(format!("CA certificate {id} does not exist")))
}

/// Returns the catalog name of the CA with this certificate ID.
pub(crate) fn find_ca_name(call: &Call, id: &str) -> Result<Name, AwsError> {
    find_ca(call, id).map(|ca| ca.name)
}

fn parse_ca_id(id: &str) -> Result<CertificateId, AwsError> {
    let parsed = id.parse();
    parsed.map_err(|error: umbel_core::certificates::CertificateIdError| {
        AwsError::invalid(error.to_string())
    })
}

/// Extractor that rejects a caller with a device scope.
pub(super) struct CaAccess;

impl<S: Send + Sync> FromRequestParts<S> for CaAccess {
    type Rejection = AwsError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, AwsError> {
        if parts
            .extensions
            .get::<Scope>()
            .is_some_and(Scope::is_unrestricted)
        {
            return Ok(Self);
        }
        let message = "a CA can sign for any device: use credentials without a device scope";
        Err(AwsError::new(Exception::Forbidden, message))
    }
}
