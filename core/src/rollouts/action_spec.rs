//! Reads the `action` of a rollout.

use std::time::Duration;

use super::{
    command_spec,
    definition::{Action, Firmware},
    fields,
    spec::is_topic_level,
};
use crate::{
    artifacts::urls::{self, URL_LIFETIME_MAX},
    device::{Attributes, Version},
    ids::{Name, ShadowName},
    json::{DEPTH_MAX, Json, JsonObject, apply_merge_patch, members},
    message::Command,
    resource::{Catalog, InvalidField, Spec},
    shadow::Patch,
    topic::ShadowKind,
};

/// Maximum size of a job document, as in AWS.
const DOCUMENT_BYTES_MAX: usize = 32 << 10;
/// Long enough for a restart and a reconnect.
pub(super) const DEFAULT_CONFIRM_WITHIN: Duration = Duration::from_mins(5);

pub(crate) fn read(catalog: &Catalog, spec: &Spec<'_>) -> Result<Action, InvalidField> {
    spec.deny_unknown_fields(&fields::ACTION.names())?;
    let mut entries = spec.fields().iter();
    let (Some((kind, _)), None) = (entries.next(), entries.next()) else {
        let detail = format!(
            "requires exactly one of {}",
            fields::ACTION.names().join(", ")
        );
        return Err(InvalidField::new("/spec/action", detail));
    };

    let action = spec.required(kind, Spec::object)?;
    match kind.as_ref() {
        "configuration" => read_configuration(&action),
        "job" => read_job(&action),
        "firmware" => firmware(catalog, &action),
        "command" => read_command(catalog, &action),
        "shadow" => shadow(&action),
        "edit" => {
            check_record_patch(&Catalog::default(), action.fields())
                .map_err(|reason| spec.error(kind, reason))?;
            Ok(Action::Edit(action.fields().clone()))
        },
        _ if action.fields().is_empty() => Ok(Action::RenewCertificate),
        _ => Err(spec.error(kind, "takes no fields: write `{}`")),
    }
}

fn read_configuration(spec: &Spec<'_>) -> Result<Action, InvalidField> {
    spec.deny_unknown_fields(&fields::CONFIGURATION.names())?;
    let name = spec.required("name", Spec::name)?;
    let version = spec.required("version", Spec::text)?.parse::<Version>();
    let version = version.map_err(|error| spec.error("version", error.to_string()))?;
    Ok(Action::Configuration(name, version))
}

fn read_job(spec: &Spec<'_>) -> Result<Action, InvalidField> {
    spec.deny_unknown_fields(&fields::JOB.names())?;

    let invalid = |detail: String| spec.error("document", detail);
    let submitted = match spec.fields().get("document") {
        // The AWS API sends and returns the document as a string.
        Some(Json::Text(text)) => members(text).map_err(|error| invalid(error.to_string()))?,
        _ => spec.required("document", Spec::object)?.fields().clone(),
    };
    let document = Json::Object(apply_merge_patch(&JsonObject::default(), &submitted)).to_text();
    if document.len() > DOCUMENT_BYTES_MAX {
        return Err(invalid(format!(
            "can have at most {DOCUMENT_BYTES_MAX} bytes"
        )));
    }

    let namespace = spec.name("namespace")?;
    if !namespace.as_ref().is_none_or(is_topic_level) {
        return Err(spec.error(
            "namespace",
            "must have 1 to 64 characters of a-z A-Z 0-9 _ -",
        ));
    }

    Ok(Action::Job {
        document: document.into(),
        namespace,
        firmware: None,
    })
}

fn download_url(spec: &Spec<'_>, artifact: &Name) -> Result<Option<String>, InvalidField> {
    let origin = spec.text("download_origin")?;
    if origin.is_some_and(|origin| !origin.starts_with("https://")) {
        return Err(spec.error(
            "download_origin",
            "must be the address of the HTTPS API, like `https://fleet.example.com:8444`",
        ));
    }

    let lifetime = spec.duration("url_lifetime")?;
    if lifetime.is_some() && origin.is_none() {
        return Err(spec.error("url_lifetime", "requires `download_origin`"));
    }
    if lifetime.is_some_and(|span| !(Duration::from_secs(1)..=URL_LIFETIME_MAX).contains(&span)) {
        return Err(spec.error("url_lifetime", "must be from `1s` to `7d`"));
    }

    Ok(origin.map(|origin| {
        origin.trim_end_matches('/').to_owned() + &urls::placeholder(artifact, lifetime)
    }))
}

fn firmware(catalog: &Catalog, spec: &Spec<'_>) -> Result<Action, InvalidField> {
    spec.deny_unknown_fields(&fields::FIRMWARE.names())?;
    let name = spec.required("artifact", Spec::name)?;
    let url = download_url(spec, &name)?;
    let component = spec.name("component")?;
    if component.is_some() && spec.flag("supersede")? {
        return Err(spec.error("supersede", "cannot be combined with `component`"));
    }

    let allows_downgrade = spec.optional_flag("downgrade")?.unwrap_or(true);
    if component.is_some() && !allows_downgrade {
        let detail =
            "cannot be `false` with `component`, because Umbel does not know a component's version";
        return Err(spec.error("downgrade", detail));
    }

    let is_ota_over_http = spec.flag("freertos_http")?;
    if is_ota_over_http && url.is_none() {
        return Err(spec.error("freertos_http", "requires `download_origin`"));
    }

    let artifact = catalog.artifact(&name);
    let certificate_file = spec.text("certificate_file")?.unwrap_or_default();
    let is_forced = spec.flag("force")?;

    let render = |url: Option<&str>| {
        let document = artifact.as_ref().map(|artifact| {
            artifact.job_document(
                &name,
                url,
                url.filter(|_| is_ota_over_http),
                certificate_file,
                is_forced,
                component.as_ref(),
            )
        });
        Json::Object(apply_merge_patch(
            &JsonObject::default(),
            &document.unwrap_or_default(),
        ))
        .to_text()
    };
    let document_without_url = render(None).into();

    Ok(Action::Job {
        document: render(url.as_deref()).into(),
        namespace: None,
        firmware: Some(Firmware {
            artifact: name,
            version: artifact.map(|artifact| artifact.version),
            confirm_within: confirm_within(spec)?,
            allows_downgrade,
            is_forced,
            component,
            supersedes: spec.flag("supersede")?,
            document_without_url,
        }),
    })
}

fn confirm_within(spec: &Spec<'_>) -> Result<Option<Duration>, InvalidField> {
    let limit = spec.duration("confirm_within")?;
    Ok(match spec.optional_flag("trust_status")? {
        Some(true) => None,
        Some(false) => limit.or(Some(DEFAULT_CONFIRM_WITHIN)),
        None => limit,
    })
}

fn read_command(catalog: &Catalog, spec: &Spec<'_>) -> Result<Action, InvalidField> {
    spec.deny_unknown_fields(&["name", "payload", "serial"])?;
    command_spec::payload(spec)?;
    let name = spec.required("name", Spec::name)?;
    Ok(Action::Command(Command {
        is_serial: spec.flag("serial")?,
        ..catalog.command(&name, spec.fields().get("payload"))
    }))
}

fn shadow(spec: &Spec<'_>) -> Result<Action, InvalidField> {
    spec.deny_unknown_fields(&fields::SHADOW.names())?;
    let name = spec.text("name")?.map(ShadowName::parse).transpose();
    let name = name.map_err(|error| spec.error("name", error.to_string()))?;
    let desired = spec.required("desired", Spec::object)?.fields();
    if desired.is_empty() {
        return Err(spec.error("desired", "changes nothing"));
    }
    Patch::check(desired, DEPTH_MAX).map_err(|error| spec.error("desired", error.message))?;
    let shadow = name.map_or(ShadowKind::Classic, ShadowKind::Named);
    Ok(Action::Shadow(shadow, desired.clone()))
}

/// Validates a patch for device records.
pub(crate) fn check_record_patch(catalog: &Catalog, patch: &JsonObject) -> Result<(), String> {
    if patch.is_empty() {
        return Err("changes nothing".to_owned());
    }
    let blank = Attributes::default();
    let patched = blank.patched(&Json::Object(patch.clone()).to_text().into());
    let patched = patched.map_err(|error| error.to_string())?;
    catalog
        .check_attribute_change(&blank, &patched)
        .map_err(|error| error.detail)
}
