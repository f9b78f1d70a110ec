//! Attachments of certificates to things.
//!
//! Only a certificate whose policies decide its client ID can have several things.

use axum::{
    Extension,
    http::{HeaderMap, HeaderValue},
    response::{IntoResponse, Response},
};
use serde_json::{Value, json};
use umbel_core::{
    access::{Area, Verb},
    certificates::{Certificate, Filter},
    ids::DeviceId,
};
use umbel_services::{access::Scope, certificates::ScopedCertificate};

use super::{attached_thing, audit_fields, find_certificate, map_certificate_error};
use crate::{
    audit::Change,
    aws::{
        call::Call,
        error::AwsError,
        input::{self, Parameters, Segment},
        pagination::{after, limit},
        routes::{Route, routes},
        things,
        wire::json_response,
    },
    cursor,
};

const PRINCIPAL: &str = "x-amzn-principal";
/// AWS's attachment type for a certificate that belongs to one thing.
const EXCLUSIVE: &str = "EXCLUSIVE_THING";
const NON_EXCLUSIVE: &str = "NON_EXCLUSIVE_THING";

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        GET "/things/{id}/principals" => list_thing_principals, Scoped(Certificates, Read);
        PUT "/things/{id}/principals" => attach, Scoped(Certificates, Write), ("device", "attach");
        DELETE "/things/{id}/principals" => detach,
            Scoped(Certificates, Write), ("device", "detach");
        GET "/principals/things" => list_principal_things, Scoped(Certificates, Read);
        GET "/principals/things-v2" => list_principal_things_v2, Scoped(Certificates, Read);
        GET "/things/{id}/principals-v2" => list_thing_principals_v2, Scoped(Certificates, Read);
    }
}

/// `AttachThingPrincipal`. Idempotent.
async fn attach(
    call: Call,
    Segment(thing): Segment,
    parameters: Parameters,
    headers: HeaderMap,
) -> Result<Response, AwsError> {
    let (thing, certificate) = resolve_thing_and_principal(&call, &thing, &headers).await?;
    if certificate.is_attached_to(&thing) {
        return Ok(change_response(Change::Nothing));
    }

    if let Some(device) = &certificate.device {
        let is_exclusive = parameters.get("thingPrincipalType") == Some(EXCLUSIVE);
        if is_exclusive || !certificate.is_aws_style() || attached_thing(&certificate).is_none() {
            let message = format!(
                "The certificate belongs to {device}: only a registered certificate can have several things, and not as {EXCLUSIVE}"
            );
            return Err(AwsError::invalid(message));
        }
    }

    let before = audit_fields(&certificate);
    let update = certificate.attach_device(&call.services, &call.principal, thing);
    let stored = update.await?.map_err(map_certificate_error)?;
    let change = Change::replaced(Some(&before), &audit_fields(&stored));
    Ok(change_response(change))
}

/// `DetachThingPrincipal`. Idempotent.
async fn detach(
    call: Call,
    Segment(thing): Segment,
    headers: HeaderMap,
) -> Result<Response, AwsError> {
    let (thing, certificate) = resolve_thing_and_principal(&call, &thing, &headers).await?;
    if !certificate.is_attached_to(&thing) {
        return Ok(change_response(Change::Nothing));
    }

    if attached_thing(&certificate).is_none() {
        let message = "The certificate names this thing, so it cannot belong to another: make it INACTIVE instead";
        return Err(AwsError::invalid(message));
    }

    let before = audit_fields(&certificate);
    let update = certificate.detach_device(&call.services, &call.principal, &thing);
    let stored = update.await.map_err(map_certificate_error)?;
    let change = Change::replaced(Some(&before), &audit_fields(&stored));
    Ok(change_response(change))
}

/// `ListThingPrincipals`.
async fn list_thing_principals(
    call: Call,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let (arns, next) = arns(&call, &thing, &parameters).await?;
    let arns: Vec<_> = arns.into_iter().map(|(arn, _)| arn).collect();
    Ok(json_response(
        json!({ "principals": arns, "nextToken": next }),
    ))
}

/// `ListThingPrincipalsV2`.
async fn list_thing_principals_v2(
    call: Call,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let (arns, next) = arns(&call, &thing, &parameters).await?;
    let items = attachments_to_json("principal", arns, &parameters)?;
    Ok(json_response(
        json!({ "thingPrincipalObjects": items, "nextToken": next }),
    ))
}

/// `ListPrincipalThingsV2`.
async fn list_principal_things_v2(
    call: Call,
    Extension(scope): Extension<Scope>,
    parameters: Parameters,
    headers: HeaderMap,
) -> Result<Response, AwsError> {
    let certificate = principal(&call, &scope, &headers).await?.into_record();
    let things = certificate
        .devices()
        .map(|thing| (thing.to_string(), attachment_type(&certificate)));
    let items = attachments_to_json("thingName", things, &parameters)?;
    Ok(json_response(json!({ "principalThingObjects": items })))
}

fn attachment_type(certificate: &Certificate) -> &'static str {
    if certificate.other_devices.is_empty() {
        EXCLUSIVE
    } else {
        NON_EXCLUSIVE
    }
}

/// Adds the attachment type to each item, and applies the `thingPrincipalType` filter.
fn attachments_to_json(
    field: &str,
    attachments: impl IntoIterator<Item = (String, &'static str)>,
    parameters: &Parameters,
) -> Result<Vec<Value>, AwsError> {
    let to_json = |(name, kind)| json!({ field: name, "thingPrincipalType": kind });
    match parameters.get("thingPrincipalType") {
        None => Ok(attachments.into_iter().map(to_json).collect()),
        Some(type_filter @ (EXCLUSIVE | NON_EXCLUSIVE)) => Ok(attachments
            .into_iter()
            .filter(|(_, kind)| *kind == type_filter)
            .map(to_json)
            .collect()),
        Some(_) => Err(AwsError::invalid(
            "thingPrincipalType must be EXCLUSIVE_THING or NON_EXCLUSIVE_THING",
        )),
    }
}

/// A page of the certificates of a thing, and the `nextToken`.
async fn arns(
    call: &Call,
    thing: &str,
    parameters: &Parameters,
) -> Result<(Vec<(String, &'static str)>, Option<String>), AwsError> {
    let scope = call.authorize(Verb::Read, Area::Certificates)?;
    let thing = input::parse_thing_name(thing)?;
    things::find_thing(call, &call.authorize(Verb::Read, Area::Devices)?, &thing).await?;

    let filter = Filter {
        device: Some(thing),
        ..Filter::default()
    };
    let after = after(parameters)?;
    let limit = limit(parameters, "maxResults")?;
    let page = call
        .services
        .certificates
        .list(&scope, filter, after, limit);
    let page = page.await.map_err(map_certificate_error)?;
    let certificates = page.certificates;
    let arns = certificates.iter().map(|certificate| {
        (
            call.arn("cert", &certificate.id.to_string()),
            attachment_type(certificate),
        )
    });
    let next = page.next.map(|next| cursor::encode(&next.to_string()));
    Ok((arns.collect(), next))
}

/// `ListPrincipalThings`.
async fn list_principal_things(
    call: Call,
    Extension(scope): Extension<Scope>,
    headers: HeaderMap,
) -> Result<Response, AwsError> {
    let certificate = principal(&call, &scope, &headers).await?.into_record();
    let things: Vec<_> = certificate.devices().collect();
    Ok(json_response(json!({ "things": things })))
}

/// Returns `true` if a certificate is attached to the thing, which prevents its deletion.
pub(crate) async fn has_attached_certificates(
    call: &Call,
    thing: &DeviceId,
) -> Result<bool, AwsError> {
    let certificates = &call.services.certificates;
    let mut after = None;
    loop {
        let filter = Filter {
            device: Some(thing.clone()),
            ..Filter::default()
        };
        let page = certificates
            .list(&Scope::UNRESTRICTED, filter, after, SCAN_PAGE_SIZE)
            .await
            .map_err(map_certificate_error)?;

        if page
            .certificates
            .iter()
            .any(|certificate| attached_thing(certificate).is_some())
        {
            return Ok(true);
        }
        match page.next {
            Some(next) => after = Some(next),
            None => return Ok(false),
        }
    }
}

const SCAN_PAGE_SIZE: usize = 250;

/// Resolves the thing in the path and the certificate in the header, and checks the caller's
/// permissions.
async fn resolve_thing_and_principal(
    call: &Call,
    thing: &str,
    headers: &HeaderMap,
) -> Result<(DeviceId, ScopedCertificate), AwsError> {
    let scope = call.authorize(Verb::Write, Area::Certificates)?;
    let thing = input::parse_thing_name(thing)?;
    things::find_thing(call, &call.authorize(Verb::Read, Area::Devices)?, &thing).await?;
    let certificate = principal(call, &scope, headers).await?;
    Ok((thing, certificate))
}

async fn principal(
    call: &Call,
    scope: &Scope,
    headers: &HeaderMap,
) -> Result<ScopedCertificate, AwsError> {
    let arn = headers.get(PRINCIPAL).map(HeaderValue::to_str);
    let Some(Ok(arn)) = arn else {
        return Err(AwsError::invalid(format!(
            "the header {PRINCIPAL} is missing"
        )));
    };
    let Some((_, id)) = arn.split_once(":cert/") else {
        let message =
            format!("{arn} is not the ARN of a certificate: other principals are not supported");
        return Err(AwsError::invalid(message));
    };
    find_certificate(call, scope, id).await
}

fn change_response(change: Change) -> Response {
    (Extension(change), json_response(json!({}))).into_response()
}
