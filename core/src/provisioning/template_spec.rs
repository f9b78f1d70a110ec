//! A template: what a new device gets that comes with a certificate for bootstrap and asks as AWS's clients do.

use std::collections::BTreeMap;

use super::{
    describe::{Described, Rights, Source},
    expression::Unresolved,
    hook::hook_name,
    template,
};
use crate::{
    certificates::POLICIES_MAX,
    ids::Name,
    json::Json,
    policy::OF_DEVICES,
    resource::{Fault, Kind, Resource, Spec, Use},
};

use super::template_versions::{VERSIONS_MAX, Versions};

/// The parameter that names the certificate of the device.
const CERTIFICATE_ID: &str = "AWS::IoT::Certificate::Id";
/// Longest name of a hook, and of a role (AWS: the same).
const ARN_BYTES_MAX: usize = 2048;
/// Longest name (AWS: the same).
const NAME_BYTES_MAX: usize = 36;
/// Devices that one certificate for bootstrap may bring in a minute, if nobody says otherwise.
const PER_MINUTE: u64 = 600;
/// The most that somebody may say.
const PER_MINUTE_MAX: u64 = 60_000;

/// What is known of a template.
#[derive(Clone, Debug, PartialEq)]
pub struct Template {
    /// What a device gets.
    pub document: template::Template,
    /// Whether devices may ask for it now.
    pub is_enabled: bool,
    /// Policies that every device gets beside those of the document.
    pub policies: Vec<Name>,
    /// Devices that one certificate for bootstrap may bring in a minute, on each node.
    pub per_minute: u64,
    /// Who is asked before a device gets its identity: a name of the configuration, or an ARN that ends with one.
    pub hook: Option<String>,
    /// Whether it is for devices that connect with a certificate of their own for the first time, and no others.
    pub is_for_first_connect: bool,
}

impl Template {
    /// What a stored resource says.
    pub fn of(resource: &Resource) -> Option<Self> {
        read(&Spec::new(&resource.members())).ok()
    }

    /// A document that stands in an authority, for its devices alone.
    pub const fn inline(document: template::Template) -> Self {
        Self {
            document,
            is_enabled: true,
            policies: Vec::new(),
            per_minute: PER_MINUTE,
            hook: None,
            is_for_first_connect: true,
        }
    }

    /// Whether devices get any policy by it but the one of all devices.
    pub fn has_policies(&self) -> bool {
        let mut beside = self.policies.iter();
        beside.any(|name| name.as_str() != OF_DEVICES) || self.document.has_policies()
    }

    /// Whether devices get their identity by it that ask with a certificate for bootstrap.
    pub const fn is_for_claims(&self) -> bool {
        self.is_enabled && !self.is_for_first_connect
    }

    /// What the device becomes that has this certificate and sends these parameters, with all policies of its certificate.
    pub fn claimed(
        &self,
        certificate: &str,
        mut parameters: BTreeMap<String, String>,
    ) -> Result<Described, Unresolved> {
        parameters.insert(CERTIFICATE_ID.to_owned(), certificate.to_owned());
        let mut described = self.document.describe(&parameters)?;
        if described.source != Source::Id(certificate.to_owned()) {
            return Err(Unresolved::OtherCertificate);
        }
        let beside = self.policies.iter().cloned().map(Rights::Named);
        described.policies.extend(beside);
        Ok(described)
    }
}

pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<Vec<Use>, Fault> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let name = name.as_str();
    if name.len() > NAME_BYTES_MAX || !name.bytes().all(is_plain) {
        // It is a level of topics, and AWS's tools take no other.
        let detail = format!(
            "a template name must have 1 to {NAME_BYTES_MAX} characters of a-z A-Z 0-9 _ -"
        );
        return Err(Fault::new("/name", detail));
    }
    let template = read(spec)?;
    // One that waits may hold tomorrow.
    for version in spec.objects("versions", VERSIONS_MAX)? {
        if version.members().get("document").is_some() {
            document(&version)?;
        }
    }
    Versions::read(spec)?;
    let of = |pointer: &str, name| Use {
        kind: Kind::Policy,
        name,
        pointer: spec.pointer(pointer),
    };
    let beside = template.policies.into_iter();
    let beside = beside.map(|name| of("policies", name));
    let named = template.document.policies();
    // The policy of all devices holds whether it is defined or not.
    let named = named.filter(|name| name.as_str() != OF_DEVICES);
    Ok(beside
        .chain(named.map(|name| of("document", name)))
        .collect())
}

fn read(spec: &Spec<'_>) -> Result<Template, Fault> {
    let known = [
        "description",
        "document",
        "enabled",
        "first_connect",
        "hook",
        "next_version",
        "per_minute",
        "policies",
        "role_arn",
        "versions",
    ];
    spec.only(&known)?;
    spec.text("description")?;
    spec.text_up_to("role_arn", ARN_BYTES_MAX)?;
    let per_minute = match spec.members().get("per_minute") {
        None => PER_MINUTE,
        Some(Json::Number(number)) => {
            let number = number.as_u64().filter(|n| (1..=PER_MINUTE_MAX).contains(n));
            let detail = format!("must be 1 to {PER_MINUTE_MAX}");
            number.ok_or_else(|| spec.fault("per_minute", detail))?
        },
        Some(_) => return Err(spec.fault("per_minute", "must be a number")),
    };
    let is_for_first_connect = spec.flag("first_connect")?;
    Ok(Template {
        hook: hook(spec, is_for_first_connect)?,
        is_for_first_connect,
        document: document(spec)?,
        is_enabled: spec.flag("enabled")?,
        policies: spec.names("policies", POLICIES_MAX)?,
        per_minute,
    })
}

fn hook(spec: &Spec<'_>, is_for_first_connect: bool) -> Result<Option<String>, Fault> {
    let Some(hook) = spec.text_up_to("hook", ARN_BYTES_MAX)? else {
        return Ok(None);
    };
    if is_for_first_connect {
        let detail = "hooks are not supported for just-in-time provisioning, as in AWS";
        return Err(spec.fault("hook", detail));
    }
    if Name::parse(hook_name(hook)).is_err() {
        let detail = "must be the name of a hook in the configuration, or the ARN of a function of that name";
        return Err(spec.fault("hook", detail));
    }
    Ok(Some(hook.to_owned()))
}

/// The document stands there as an object, or as the text that AWS's tools send.
fn document(spec: &Spec<'_>) -> Result<template::Template, Fault> {
    let Some(document) = spec.members().get("document") else {
        let detail = "is required: the template document, which AWS calls `templateBody`";
        return Err(spec.fault("document", detail));
    };
    let read = match document {
        Json::Text(text) => template::Template::parse(text),
        Json::Object(_) => template::Template::read(document),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Array(_) => {
            return Err(spec.fault(
                "document",
                "must be an object, or a string that contains one",
            ));
        },
    };
    read.map_err(|mistake| {
        let pointer = format!("{}{}", spec.pointer("document"), mistake.pointer);
        Fault::new(pointer, mistake.detail)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = r#"{"Parameters":{"S":{"Type":"String"}},"Resources":{
        "t":{"Type":"AWS::IoT::Thing","Properties":{"ThingName":{"Ref":"S"}}},
        "c":{"Type":"AWS::IoT::Certificate","Properties":{"CertificateId":{"Ref":"AWS::IoT::Certificate::Id"}}},
        "p":{"Type":"AWS::IoT::Policy","Properties":{"PolicyName":"lamps"}}}}"#;

    fn checked(name: &str, spec: &str) -> Result<Vec<String>, Fault> {
        let members = crate::json::members(spec).unwrap();
        let uses = check(&Name::parse(name).unwrap(), &Spec::new(&members))?;
        Ok(uses.into_iter().map(|one| one.name.to_string()).collect())
    }

    #[test]
    fn a_document_is_an_object_or_its_text() {
        let object = format!(r#"{{"document":{DOCUMENT},"policies":["all"]}}"#);
        assert_eq!(checked("lamps", &object).unwrap(), ["all", "lamps"]);
        let text = serde_json::json!({ "document": DOCUMENT, "enabled": true, "per_minute": 5 });
        assert_eq!(checked("lamps", &text.to_string()).unwrap(), ["lamps"]);
    }

    #[test]
    fn a_mistake_of_a_document_is_named_by_its_place_in_the_resource() {
        let spoilt = DOCUMENT.replace(r#"{"Ref":"S"}"#, r#"{"Ref":"T"}"#);
        let fault = checked("lamps", &format!(r#"{{"document":{spoilt}}}"#)).unwrap_err();
        assert_eq!(
            fault.pointer,
            "/spec/document/Resources/t/Properties/ThingName/Ref"
        );
        for (name, spec, pointer) in [
            ("a.b", "{}", "/name"),
            ("a", "{}", "/spec/document"),
            ("a", r#"{"document":1}"#, "/spec/document"),
            ("a", r#"{"per_minute":0}"#, "/spec/per_minute"),
            ("a", r#"{"per_minute":"1"}"#, "/spec/per_minute"),
            ("a", r#"{"enable":true}"#, "/spec/enable"),
            ("a", r#"{"hook":"a b"}"#, "/spec/hook"),
            ("a", r#"{"hook":"a","first_connect":true}"#, "/spec/hook"),
        ] {
            assert_eq!(checked(name, spec).unwrap_err().pointer, pointer, "{spec}");
        }
    }

    #[test]
    fn a_version_that_waits_is_checked_like_the_one_that_holds() {
        let spoilt = DOCUMENT.replace(r#"{"Ref":"S"}"#, r#"{"Ref":"T"}"#);
        let spec = |other: &str| {
            format!(
                r#"{{"document":{DOCUMENT},"versions":[{{"number":1}},{{"number":2,"document":{other}}}]}}"#
            )
        };
        assert!(checked("lamps", &spec(DOCUMENT)).is_ok());
        let fault = checked("lamps", &spec(&spoilt)).unwrap_err();
        assert_eq!(
            fault.pointer,
            "/spec/versions/1/document/Resources/t/Properties/ThingName/Ref"
        );
    }

    #[test]
    fn a_device_gets_the_policies_of_its_template_and_those_of_the_document() {
        let text = format!(r#"{{"document":{DOCUMENT},"policies":["all","lamps"]}}"#);
        let members = crate::json::members(&text).unwrap();
        let template = read(&Spec::new(&members)).unwrap();
        let parameters = BTreeMap::from([("S".to_owned(), "lamp-1".to_owned())]);
        let lamp = template.claimed("abc", parameters).unwrap();
        assert_eq!(lamp.thing.name.as_str(), "lamp-1");
        let named = |name| Rights::Named(Name::parse(name).unwrap());
        assert_eq!(lamp.policies, ["lamps", "all", "lamps"].map(named));
        let missing = template.claimed("abc", BTreeMap::new()).unwrap_err();
        assert_eq!(missing, Unresolved::Missing("S".to_owned()));
        let other = text.replace(r#"{"Ref":"AWS::IoT::Certificate::Id"}"#, r#""x""#);
        let members = crate::json::members(&other).unwrap();
        let template = read(&Spec::new(&members)).unwrap();
        let parameters = BTreeMap::from([("S".to_owned(), "lamp-1".to_owned())]);
        let other = template.claimed("abc", parameters).unwrap_err();
        assert_eq!(other, Unresolved::OtherCertificate);
    }
}
