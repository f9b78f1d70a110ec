//! Certificates: made here, or registered.
//!
//! One that is made here names nobody: [`principals`](self::principals) says whose it is. One that names a device is that
//! device's.

pub(super) mod ca_registration;
pub(super) mod cas;
pub(super) mod principals;

use axum::{
    Extension,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_actors::CertificateError;
use umbel_core::{
    access::{Area, Verb},
    certificates::{ByAge, Certificate, CertificateId, Conflict, Filter, Status},
    json::{Json, Members},
    time::Timestamp,
};
use umbel_pki::SigningRequest;
use umbel_services::{
    access::Scope,
    certificates::{Made, Refused},
    devices::arn::arn,
    json::both,
};

use super::{
    call::Call,
    error::{AwsError, Exception},
    input::{Parameters, Segment},
    pagination::{self, Marked, marker},
    provisioning::unsigned,
    routes::{Route, routes},
    wire::{answer, shape},
};
use crate::{audit::Change, problem::Problem};

/// By which door these certificates came.
const DOOR: &str = "aws";
/// Longest certificate signing request that AWS takes.
const REQUEST_BYTES_MAX: usize = 4096;

pub(super) fn routes() -> Vec<Route> {
    routes! {
        POST "/keys-and-certificate" => create_with_keys,
            Scoped(Certificates, Write), ("certificate", "create");
        GET "/certificates" => list, Scoped(Certificates, Read);
        POST "/certificates" => create_from_request, InHandler, ("certificate", "create");
        POST "/certificate/register" => register,
            Scoped(Certificates, Write), ("certificate", "create");
        POST "/certificate/register-no-ca" => register,
            Scoped(Certificates, Write), ("certificate", "create");
        GET "/certificates/{id}" => describe, Scoped(Certificates, Read);
        PUT "/certificates/{id}" => update, Scoped(Certificates, Write), ("certificate", "change");
        DELETE "/certificates/{id}" => delete,
            Scoped(Certificates, Delete), ("certificate", "delete");
    }
}

/// `CreateKeysAndCertificate`. The private key is told once and kept nowhere.
async fn create_with_keys(call: Call, parameters: Parameters) -> Result<Response, AwsError> {
    make(&call, &parameters, None).await
}

/// What `CreateCertificateFromCsr` says.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Wanted {
    certificate_signing_request: String,
}

/// `CreateCertificateFromCsr`.
async fn create_from_request(
    call: Call,
    parameters: Parameters,
    body: Bytes,
) -> Result<Response, AwsError> {
    let wanted: Wanted = shape(&body)?;
    let request = wanted.certificate_signing_request;
    if request.len() > REQUEST_BYTES_MAX {
        let why = format!("certificateSigningRequest has more than {REQUEST_BYTES_MAX} bytes");
        return Err(AwsError::invalid(why));
    }
    let request = SigningRequest::read(request.as_bytes());
    let request = request.map_err(|error| {
        AwsError::invalid(format!(
            "certificateSigningRequest cannot be signed: {error}"
        ))
    })?;
    make(&call, &parameters, Some(request)).await
}

async fn make(
    call: &Call,
    parameters: &Parameters,
    request: Option<SigningRequest>,
) -> Result<Response, AwsError> {
    if !call.may(Verb::Write, Area::Certificates)?.is_whole() {
        let why =
            "a new certificate belongs to no device yet: use credentials without a device scope";
        return Err(AwsError::new(Exception::Forbidden, why));
    }
    let status = if parameters.flag("setAsActive")? {
        Status::Active
    } else {
        Status::Inactive
    };
    let signers = &call.services.issuer;
    let made = signers.make(request, status, DOOR).await;
    let Made { certificate, keys } = made.map_err(unsigned)?;
    let change = Change::created(&said(&certificate));
    let id = certificate.id.to_string();
    let keys = keys.map(|keys| json!({ "PublicKey": keys.public, "PrivateKey": keys.private }));
    let made = answer(json!({
        "certificateArn": call.arn("cert", &id),
        "certificateId": id,
        "certificatePem": certificate.pem,
        "keyPair": keys,
    }));
    Ok((Extension(change), made).into_response())
}

/// What `RegisterCertificate` and `RegisterCertificateWithoutCA` say.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Brought {
    certificate_pem: String,
    status: Option<String>,
}

/// `RegisterCertificate` and `RegisterCertificateWithoutCA`: one that somebody else signed whom we trust.
async fn register(
    call: Call,
    Extension(scope): Extension<Scope>,
    parameters: Parameters,
    body: Bytes,
) -> Result<Response, AwsError> {
    let brought: Brought = shape(&body)?;
    let certificates = &call.services.certificates;
    let read = certificates.read(&brought.certificate_pem);
    let read = read.map_err(|refused| {
        AwsError::new(
            Exception::CertificateValidation,
            format!("certificatePem: {refused}"),
        )
    })?;
    if read.issuer.is_none() {
        let why = "no CA that the listeners trust signed this certificate, so no device could connect with it: add its CA with `umbel ca import`, or to `tls.ca`";
        return Err(AwsError::new(Exception::CertificateValidation, why));
    }
    let status = match &brought.status {
        Some(word) => settable(word)?,
        None if parameters.flag("setAsActive")? => Status::Active,
        None => Status::Inactive,
    };
    let id = read.id;
    if !is_reached(&call, &scope, &read).await {
        let why = "this certificate does not belong to a device in your device scope";
        return Err(AwsError::new(Exception::Forbidden, why));
    }
    call.grantor().common_name(&read.common_name)?;
    let name = id.to_string();
    let arn = call.arn("cert", &name);
    if certificates.get(id).await.map_err(refused)?.is_some() {
        let why = "The certificate is already registered";
        return Err(AwsError::exists(why, name, arn));
    }
    let wanted = Certificate {
        status,
        origin: DOOR.to_owned(),
        ..read
    };
    let kept = certificates.register(wanted).await.map_err(refused)?;
    let change = Change::created(&said(&kept));
    let made = answer(json!({ "certificateArn": arn, "certificateId": name }));
    Ok((Extension(change), made).into_response())
}

/// `DescribeCertificate`.
async fn describe(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(id): Segment,
) -> Result<Response, AwsError> {
    let one = known(&call, &scope, &id).await?;
    let more = json!({
        "caCertificateId": one.issuer.map(|issuer| issuer.to_string()),
        "certificatePem": Some(&one.pem).filter(|pem| !pem.is_empty()),
        "lastModifiedDate": one.changed_at.seconds(),
        "customerVersion": one.revision,
        "certificateMode": "DEFAULT",
        "validity": { "notBefore": one.not_before.seconds(), "notAfter": one.not_after.seconds() },
    });
    let shown = both(shown(&one, &call.region), more);
    Ok(answer(json!({ "certificateDescription": shown })))
}

/// `ListCertificates`.
async fn list(
    call: Call,
    Extension(scope): Extension<Scope>,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    listed(&call, &scope, &parameters, Filter::default()).await
}

/// A page of certificates as lists show them.
pub(super) async fn listed(
    call: &Call,
    scope: &Scope,
    parameters: &Parameters,
    filter: Filter,
) -> Result<Response, AwsError> {
    let (certificates, next) = page(call, scope, Marked::read(parameters)?, filter).await?;
    let shown = certificates.iter().map(|one| shown(one, &call.region));
    let shown: Vec<_> = shown.collect();
    Ok(answer(json!({ "certificates": shown, "nextMarker": next })))
}

/// `UpdateCertificate`. When it returns, connections that the certificate opened are over if it lets nobody in any more.
async fn update(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(id): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let status = parameters.get("newStatus");
    let status = settable(status.ok_or_else(|| AwsError::invalid("newStatus is missing"))?)?;
    let one = known(&call, &scope, &id).await?;
    let changed = call.services.certificates.set_status(one.id, status);
    changed.await.map_err(refused)?;
    let next = Certificate {
        status,
        ..one.clone()
    };
    let change = Change::replaced(Some(&said(&one)), &said(&next));
    Ok((Extension(change), answer(json!({}))).into_response())
}

/// `DeleteCertificate`.
async fn delete(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(id): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let one = known(&call, &scope, &id).await?;
    if one.status == Status::Active {
        let why = "The certificate is active: make it INACTIVE before you delete it";
        return Err(AwsError::new(Exception::CertificateState, why));
    }
    if let Some(thing) = attached(&one) {
        let why = format!("The certificate is attached to {thing}: detach it before you delete it");
        return Err(AwsError::new(Exception::DeleteConflict, why));
    }
    if let Some(policy) = one.policies.first()
        && !parameters.flag("forceDelete")?
    {
        let why = format!(
            "The certificate has the policy {policy}: detach it before you delete it, or set forceDelete"
        );
        return Err(AwsError::new(Exception::DeleteConflict, why));
    }
    let deleted = call.services.certificates.delete(one.id);
    deleted.await.map_err(refused)?;
    let change = Change::deleted(&said(&one));
    Ok((Extension(change), answer(json!({}))).into_response())
}

/// The thing that somebody attached a certificate to. One that names its device is not attached to it, and cannot be detached.
pub(super) fn attached(one: &Certificate) -> Option<&str> {
    let device = one.device.as_ref()?.as_str();
    (device != one.common_name).then_some(device)
}

/// A page of certificates, and the `nextMarker`. They come by age only if an order is asked for, because that reads them all.
pub(super) async fn page(
    call: &Call,
    scope: &Scope,
    marked: Marked<CertificateId>,
    filter: Filter,
) -> Result<(Vec<Certificate>, Option<String>), AwsError> {
    let Marked {
        limit,
        is_ascending,
        after,
    } = marked;
    let certificates = &call.services.certificates;
    let (found, next) = if let Some(is_ascending) = is_ascending {
        let order = ByAge {
            is_ascending,
            after,
            limit: u16::try_from(limit + 1).unwrap_or(u16::MAX),
        };
        let found = certificates.by_age(filter, order).await.map_err(refused)?;
        pagination::page(found, limit, |last| marker(last.made_at, &last.id))
    } else {
        let page = certificates.list(filter, after.map(|(_, id)| id), limit);
        let page = page.await.map_err(refused)?;
        let next = page.next.map(|id| marker(Timestamp::default(), &id));
        (page.certificates, next)
    };
    Ok((reached(call, scope, found).await, next))
}

/// One that is known, and that the right reaches to.
pub(super) async fn known(call: &Call, scope: &Scope, id: &str) -> Result<Certificate, AwsError> {
    let unknown = || AwsError::not_found(format!("The certificate given ID {id} was not found."));
    let id: CertificateId =
        id.parse()
            .map_err(|why: umbel_core::certificates::CertificateIdError| {
                AwsError::invalid(why.to_string())
            })?;
    let found = call.services.certificates.get(id).await.map_err(refused)?;
    let found = reached(call, scope, found.into_iter().collect()).await;
    found.into_iter().next().ok_or_else(unknown)
}

pub(super) async fn is_reached(call: &Call, scope: &Scope, one: &Certificate) -> bool {
    !reached(call, scope, vec![one.clone()]).await.is_empty()
}

/// Those that a right reaches to; what is nobody's is there for those who reach to all.
pub(super) async fn reached(call: &Call, scope: &Scope, all: Vec<Certificate>) -> Vec<Certificate> {
    let services = &call.services;
    let name = |one: &Certificate| one.device.clone().map_or_else(String::new, String::from);
    let named: Vec<_> = all.into_iter().map(|one| (name(&one), one)).collect();
    let reached = scope.only(services, named, |(device, _)| device).await;
    reached.into_iter().map(|(_, one)| one).collect()
}

fn settable(word: &str) -> Result<Status, AwsError> {
    let status = word.parse().ok();
    status
        .filter(|status| *status != Status::PendingActivation)
        .ok_or_else(|| {
            AwsError::invalid(format!(
                "the status {word} cannot be set: use ACTIVE, INACTIVE or REVOKED"
            ))
        })
}

fn shown(one: &Certificate, region: &str) -> Value {
    let id = one.id.to_string();
    json!({
        "certificateArn": arn(region, "cert", &id),
        "certificateId": id,
        "status": one.status.word().to_uppercase(),
        "creationDate": one.made_at.seconds(),
    })
}

/// What the audit log says of a certificate.
pub(super) fn said(one: &Certificate) -> Members {
    let text = |text: &str| Json::Text(text.into());
    let mut said = Members::from_iter([("status".into(), text(one.status.word()))]);
    if let Some(device) = &one.device {
        said.insert("device", text(device.as_str()));
    }
    said
}

pub(super) fn refused(refused: Refused) -> AwsError {
    if let Refused::Certificate(CertificateError::Conflict(why)) = &refused
        && matches!(why, Conflict::Status { .. } | Conflict::Active)
    {
        return AwsError::new(Exception::CertificateState, why.to_string());
    }
    Problem::from(refused).into()
}
