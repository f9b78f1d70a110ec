//! Reads the `action` of a rollout.

use super::{command_spec, definition::Action, spec::is_topic_level};
use crate::{
    device::{Attributes, Version},
    ids::ShadowName,
    json::{DEPTH_MAX, Json, Members, members, merged},
    message::Command,
    resource::{Catalog, Fault, Spec},
    shadow::Patch,
    topic::ShadowKind,
};

const ACTIONS: [&str; 6] = [
    "configuration",
    "job",
    "command",
    "shadow",
    "renew_certificate",
    "edit",
];
/// Longest job document (AWS: the same).
const DOCUMENT_BYTES_MAX: usize = 32 << 10;

pub(crate) fn read(catalog: &Catalog, spec: &Spec<'_>) -> Result<Action, Fault> {
    spec.only(&ACTIONS)?;
    let mut named = spec.members().iter();
    let (Some((word, _)), None) = (named.next(), named.next()) else {
        let detail = format!("requires exactly one of {}", ACTIONS.join(", "));
        return Err(Fault::new("/spec/action", detail));
    };
    let action = spec.needed(word, Spec::object)?;
    match word.as_ref() {
        "configuration" => configuration(&action),
        "job" => job(&action),
        "command" => command(catalog, &action),
        "shadow" => shadow(&action),
        "edit" => {
            admitted(&Catalog::default(), action.members()).map_err(|why| spec.fault(word, why))?;
            Ok(Action::Edit(action.members().clone()))
        },
        _ if action.members().is_empty() => Ok(Action::RenewCertificate),
        _ => Err(spec.fault(word, "takes no fields: write `{}`")),
    }
}

fn configuration(spec: &Spec<'_>) -> Result<Action, Fault> {
    spec.only(&["name", "version"])?;
    let name = spec.needed("name", Spec::name)?;
    let version = spec.needed("version", Spec::text)?.parse::<Version>();
    let version = version.map_err(|error| spec.fault("version", error.to_string()))?;
    Ok(Action::Configuration(name, version))
}

fn job(spec: &Spec<'_>) -> Result<Action, Fault> {
    spec.only(&["document", "namespace"])?;
    let wrong = |detail: String| spec.fault("document", detail);
    let said = match spec.members().get("document") {
        // As AWS's API brings it, and gives it back.
        Some(Json::Text(text)) => members(text).map_err(|error| wrong(error.to_string()))?,
        _ => spec.needed("document", Spec::object)?.members().clone(),
    };
    let document = Json::Object(merged(&Members::default(), &said)).to_text();
    if document.len() > DOCUMENT_BYTES_MAX {
        return Err(wrong(format!(
            "can have at most {DOCUMENT_BYTES_MAX} bytes"
        )));
    }
    let namespace = spec.name("namespace")?;
    if !namespace.as_ref().is_none_or(is_topic_level) {
        return Err(spec.fault(
            "namespace",
            "must have 1 to 64 characters of a-z A-Z 0-9 _ -",
        ));
    }
    Ok(Action::Job {
        document: document.into(),
        namespace,
    })
}

fn command(catalog: &Catalog, spec: &Spec<'_>) -> Result<Action, Fault> {
    spec.only(&["name", "payload", "serial"])?;
    command_spec::payload(spec)?;
    let name = spec.needed("name", Spec::name)?;
    Ok(Action::Command(Command {
        is_serial: spec.flag("serial")?,
        ..catalog.command(&name, spec.members().get("payload"))
    }))
}

fn shadow(spec: &Spec<'_>) -> Result<Action, Fault> {
    spec.only(&["name", "desired"])?;
    let name = spec.text("name")?.map(ShadowName::parse).transpose();
    let name = name.map_err(|error| spec.fault("name", error.to_string()))?;
    let desired = spec.needed("desired", Spec::object)?.members();
    if desired.is_empty() {
        return Err(spec.fault("desired", "changes nothing"));
    }
    Patch::check(desired, DEPTH_MAX).map_err(|error| spec.fault("desired", error.message))?;
    let shadow = name.map_or(ShadowKind::Classic, ShadowKind::Named);
    Ok(Action::Shadow(shadow, desired.clone()))
}

/// Whether a patch is one that a device could get.
pub(crate) fn admitted(catalog: &Catalog, patch: &Members) -> Result<(), String> {
    if patch.is_empty() {
        return Err("changes nothing".to_owned());
    }
    let blank = Attributes::default();
    let next = blank.patched(&Json::Object(patch.clone()).to_text().into());
    let next = next.map_err(|error| error.to_string())?;
    catalog.admits(&blank, &next).map_err(|fault| fault.detail)
}
