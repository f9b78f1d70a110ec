//! Provisioning templates: resources of the catalog, by which new devices get their identity.
//!
//! A body is judged when it comes and not when the first device asks by it. Its versions stand in the resource.

mod claim;
mod register;
mod versions;

use std::sync::Arc;

use axum::{
    Router,
    extract::State,
    http::header,
    response::{IntoResponse, Response},
    routing::{any, get, post},
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_core::{
    access::{Area, Verb},
    catalog::{
        self, Change, Conditions, Kind, Name, Rejected, Resource, Tags, Template, TemplateVersions,
        VersionError,
    },
    json::{Json, Members, write_value},
};

use super::{
    super::{
        error::{AwsError, Exception},
        input::{Parameters, Segment},
    },
    Plane,
    answer::{answer, both, limit, shape},
    asker::Asker,
    names::arn,
};
use crate::{catalog::Refused, cursor, enrolment::Unsigned};

const AREA: Area = Area::Catalog(Kind::Template);
/// How often a change begins anew after somebody else was faster.
const ATTEMPTS: usize = 3;
/// The only form in which hooks are asked.
const PAYLOAD_VERSION: &str = "2020-04-01";
const FLEET: &str = "FLEET_PROVISIONING";
const FIRST_CONNECT: &str = "JITP";

pub(super) fn routes() -> Router<Plane> {
    Router::new()
        .route("/provisioning-templates", get(list).post(create))
        .route(
            "/provisioning-templates/{name}",
            get(describe).patch(update).delete(delete),
        )
        .route(
            "/provisioning-templates/{name}/versions",
            get(versions::list).post(versions::create),
        )
        .route(
            "/provisioning-templates/{name}/versions/{version}",
            get(versions::describe).delete(versions::delete),
        )
        .route(
            "/provisioning-templates/{name}/provisioning-claim",
            post(claim::create),
        )
        .route("/things", post(register::register))
        .route("/thing-registration-tasks", any(register::no_tasks))
        .route("/thing-registration-tasks/{*task}", any(register::no_tasks))
}

/// What `CreateProvisioningTemplate` and `UpdateProvisioningTemplate` say.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Said {
    template_name: String,
    template_body: String,
    description: Option<String>,
    enabled: Option<bool>,
    default_version_id: Option<u64>,
    provisioning_role_arn: Option<String>,
    pre_provisioning_hook: Option<Hook>,
    remove_pre_provisioning_hook: bool,
    r#type: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Hook {
    payload_version: Option<String>,
    target_arn: String,
}

impl Said {
    /// Has a spec say so.
    fn write(&self, spec: &mut Members) -> Result<(), AwsError> {
        let texts = [
            ("description", &self.description),
            ("role_arn", &self.provisioning_role_arn),
        ];
        for (member, text) in texts {
            match text.as_deref() {
                Some("") => drop(spec.remove(member)),
                Some(text) => spec.insert(member, Json::Text(text.into())),
                None => {},
            }
        }
        if let Some(enabled) = self.enabled {
            spec.insert("enabled", Json::Bool(enabled));
        }
        if let Some(hook) = &self.pre_provisioning_hook {
            let version = hook.payload_version.as_deref();
            if version.is_some_and(|version| version != PAYLOAD_VERSION) {
                let why = format!("preProvisioningHook.payloadVersion must be {PAYLOAD_VERSION}");
                return Err(AwsError::invalid(why));
            }
            spec.insert("hook", Json::Text(hook.target_arn.as_str().into()));
        }
        if self.remove_pre_provisioning_hook {
            if self.pre_provisioning_hook.is_some() {
                let why = "preProvisioningHook and removePreProvisioningHook exclude each other";
                return Err(AwsError::invalid(why));
            }
            drop(spec.remove("hook"));
        }
        Ok(())
    }
}

/// `CreateProvisioningTemplate`.
async fn create(
    State(plane): State<Plane>,
    asker: Asker,
    body: Bytes,
) -> Result<Response, AwsError> {
    asker.may(Verb::Write, AREA)?;
    let said: Said = shape(&body)?;
    let name = named(&said.template_name)?;
    let mut spec = Members::default();
    said.write(&mut spec)?;
    match said.r#type.as_deref() {
        None | Some(FLEET) => {},
        Some(FIRST_CONNECT) => spec.insert("first_connect", Json::Bool(true)),
        Some(_) => {
            let why = format!("type must be {FLEET} or {FIRST_CONNECT}");
            return Err(AwsError::invalid(why));
        },
    }
    let versions = TemplateVersions::first(&said.template_body, plane.backend.now());
    versions.write(&mut spec);
    let arn = template_arn(&asker, &name);
    let made = change(
        &plane,
        &asker,
        &name,
        catalog::Verb::Create(text(spec)),
        None,
    );
    made.await.map_err(|refused| {
        if matches!(refused, Refused::Rejected(Rejected::Exists(..))) {
            let why = format!("The provisioning template {name} already exists");
            return AwsError::exists(&why, name.to_string(), arn.clone());
        }
        told(&refused)
    })?;
    let location = [(header::LOCATION, format!("/provisioning-templates/{name}"))];
    let made = answer(json!({
        "templateArn": arn,
        "templateName": name.as_str(),
        "defaultVersionId": versions.holding(),
    }));
    Ok((location, made).into_response())
}

/// `DescribeProvisioningTemplate`.
async fn describe(
    State(plane): State<Plane>,
    asker: Asker,
    Segment(name): Segment,
) -> Result<Response, AwsError> {
    asker.may(Verb::Read, AREA)?;
    let name = named(&name)?;
    let resource = found(&plane, &name)?;
    let (spec, versions) = read(&resource)?;
    let said = |member: &str| spec.get(member).and_then(Json::text);
    let hook = said("hook");
    let hook = hook.map(|hook| json!({ "payloadVersion": PAYLOAD_VERSION, "targetArn": hook }));
    let body = versions.get(versions.holding()).map_err(refused)?.text();
    let more = json!({
        "defaultVersionId": versions.holding(),
        "templateBody": body,
        "provisioningRoleArn": said("role_arn"),
        "preProvisioningHook": hook,
    });
    Ok(answer(both(shown(&asker, &name, &resource)?, more)))
}

/// `ListProvisioningTemplates`, in the order of their names.
async fn list(
    State(plane): State<Plane>,
    asker: Asker,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    asker.may(Verb::Read, AREA)?;
    let limit = limit(&parameters, "maxResults")?;
    let after = parameters.next_token()?;
    let after = after.map(|after| Name::parse(&after)).transpose();
    let after = after.map_err(|_foreign| AwsError::invalid("Invalid nextToken"))?;
    let mut all = Vec::new();
    plane.backend.catalog().read(&mut |catalog| {
        let those = catalog.list(Kind::Template, after.as_ref());
        let those = those.take(limit.saturating_add(1));
        all = those
            .map(|(name, one)| (name.clone(), Arc::clone(one)))
            .collect();
    });
    let is_more = all.len() > limit;
    all.truncate(limit);
    let next = all.last().filter(|_| is_more);
    let next = next.map(|(name, _)| cursor::encode(name.as_str()));
    let all = all.iter().map(|(name, one)| shown(&asker, name, one));
    let all = all.collect::<Result<Vec<_>, _>>()?;
    Ok(answer(json!({ "templates": all, "nextToken": next })))
}

/// `UpdateProvisioningTemplate`.
async fn update(
    State(plane): State<Plane>,
    asker: Asker,
    Segment(name): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    asker.may(Verb::Write, AREA)?;
    let name = named(&name)?;
    let said: Said = shape(&body)?;
    edit(&plane, &asker, &name, |spec, versions| {
        if let Some(number) = said.default_version_id {
            versions.hold(number).map_err(refused)?;
        }
        said.write(spec)
    })
    .await?;
    Ok(answer(json!({})))
}

/// `DeleteProvisioningTemplate`, with all its versions.
async fn delete(
    State(plane): State<Plane>,
    asker: Asker,
    Segment(name): Segment,
) -> Result<Response, AwsError> {
    asker.may(Verb::Delete, AREA)?;
    let name = named(&name)?;
    let deleted = change(&plane, &asker, &name, catalog::Verb::Delete, None);
    deleted.await.map_err(|refused| told(&refused))?;
    Ok(answer(json!({})))
}

/// Changes what a template says, on what it says now.
async fn edit<T>(
    plane: &Plane,
    asker: &Asker,
    name: &Name,
    edit: impl Fn(&mut Members, &mut TemplateVersions) -> Result<T, AwsError>,
) -> Result<T, AwsError> {
    for _ in 0..ATTEMPTS {
        let now = found(plane, name)?;
        let (mut spec, before) = read(&now)?;
        let mut versions = before.clone();
        let done = edit(&mut spec, &mut versions)?;
        // What people wrote down without versions stays so as long as there is one.
        if versions != before {
            versions.write(&mut spec);
        }
        let verb = catalog::Verb::Replace(text(spec));
        match change(plane, asker, name, verb, Some(now.revision)).await {
            Ok(()) => return Ok(done),
            Err(Refused::Rejected(Rejected::Condition { .. })) => {},
            Err(refused) => return Err(told(&refused)),
        }
    }
    let why = "others change this template faster than this request";
    Err(AwsError::new(Exception::ConflictingResourceUpdate, why))
}

async fn change(
    plane: &Plane,
    asker: &Asker,
    name: &Name,
    verb: catalog::Verb,
    on: Option<u64>,
) -> Result<(), Refused> {
    let catalog = plane.backend.catalog();
    let change = Change {
        kind: Kind::Template,
        name: name.clone(),
        verb,
        conditions: Conditions {
            matches: on.map(|revision| Tags::OneOf(vec![revision])),
            differs: None,
        },
        by: asker.principal.name.as_ref().to_owned(),
    };
    let prepared = catalog.prepare(change).await?;
    catalog.change(prepared.change).await.map(drop)
}

fn found(plane: &Plane, name: &Name) -> Result<Arc<Resource>, AwsError> {
    let mut found = None;
    plane.backend.catalog().read(&mut |catalog| {
        found = catalog.get(Kind::Template, name).cloned();
    });
    found.ok_or_else(|| unknown(name))
}

fn unknown(name: &Name) -> AwsError {
    AwsError::not_found(format!("The provisioning template {name} does not exist"))
}

fn read(resource: &Resource) -> Result<(Members, TemplateVersions), AwsError> {
    let spec = catalog::members(&resource.spec).ok();
    let both = spec.zip(TemplateVersions::of(resource));
    both.ok_or_else(|| AwsError::new(Exception::InternalFailure, "the template cannot be read"))
}

/// What lists have of a template.
fn shown(asker: &Asker, name: &Name, resource: &Resource) -> Result<Value, AwsError> {
    let (spec, versions) = read(resource)?;
    let template = Template::of(resource);
    let is_for_first_connect = template.is_some_and(|template| template.is_for_first_connect);
    let first = versions.all().iter().filter_map(|one| one.made_at).min();
    Ok(json!({
        "templateArn": template_arn(asker, name),
        "templateName": name.as_str(),
        "description": spec.get("description").and_then(Json::text),
        "enabled": spec.get("enabled") == Some(&Json::Bool(true)),
        "type": if is_for_first_connect { FIRST_CONNECT } else { FLEET },
        "creationDate": first.unwrap_or(resource.changed_at).seconds(),
        "lastModifiedDate": resource.changed_at.seconds(),
    }))
}

fn template_arn(asker: &Asker, name: &Name) -> String {
    arn(&asker.region, "provisioningtemplate", name.as_str())
}

/// The name of a template. One that cannot be is that of none.
fn named(name: &str) -> Result<Name, AwsError> {
    Name::parse(name).map_err(|error| AwsError::invalid(format!("templateName: {error}")))
}

fn text(spec: Members) -> String {
    let mut text = String::new();
    write_value(&mut text, &Json::Object(spec));
    text
}

fn refused(error: VersionError) -> AwsError {
    let exception = match error {
        VersionError::Full => Exception::VersionsLimitExceeded,
        VersionError::Unknown(_) => Exception::ResourceNotFound,
        VersionError::Holds(_) => Exception::DeleteConflict,
    };
    AwsError::new(exception, error.to_string())
}

fn unsigned(error: Unsigned) -> AwsError {
    match error {
        Unsigned::Unwritten(refused) => refused.into(),
        Unsigned::Failed(why) => {
            tracing::warn!(%why, "no certificate was made");
            AwsError::new(Exception::InternalFailure, why)
        },
        Unsigned::Nobody(_) | Unsigned::Unknown(_) => AwsError::invalid(error.to_string()),
    }
}

/// A refusal of the catalog in the words of AWS.
fn told(refused: &Refused) -> AwsError {
    let exception = match refused {
        Refused::Rejected(rejected) => match rejected {
            Rejected::NotFound(_, name) => return unknown(name),
            Rejected::Invalid(fault) => {
                let place = match fault.pointer.split_once("/document") {
                    Some((_, rest)) => format!("templateBody{rest}"),
                    None => fault.pointer.trim_start_matches("/spec/").to_owned(),
                };
                return AwsError::invalid(format!("{place}: {}", fault.detail));
            },
            Rejected::TooLarge { .. } | Rejected::Full { .. } => Exception::LimitExceeded,
            Rejected::InUse { .. } => Exception::DeleteConflict,
            Rejected::Exists(..) | Rejected::State(_) | Rejected::Condition { .. } => {
                Exception::ConflictingResourceUpdate
            },
            Rejected::TooOld { .. } => Exception::ServiceUnavailable,
        },
        Refused::NoQuorum | Refused::StorageFull | Refused::Busy(_) => {
            Exception::ServiceUnavailable
        },
        Refused::Unknown | Refused::Internal(_) => Exception::InternalFailure,
    };
    AwsError::new(exception, refused.to_string())
}
