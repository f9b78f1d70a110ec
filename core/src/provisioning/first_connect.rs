//! Just-in-time registration: how a CA treats devices whose certificates are not registered.

use super::template;
use crate::{
    ids::Name,
    json::{self, Json},
    resource::{InvalidField, Kind, ResourceRef, Spec},
};

/// Default registrations per minute and CA.
const DEFAULT_PER_MINUTE: u64 = 600;
/// Highest configurable registration rate per minute.
const PER_MINUTE_MAX: u64 = 60_000;

/// Maximum length of an AWS role ARN.
const ROLE_BYTES_MAX: usize = 2048;

/// The fields of a CA spec that this module parses.
pub(crate) const FIELDS: [&str; 6] = [
    "newcomers",
    "template",
    "per_minute",
    "inactive",
    "sni_only",
    "role_arn",
];

/// The handling of an unregistered certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UnregisteredPolicy {
    /// Accept the device that the certificate names.
    #[default]
    Admit,
    /// Register the certificate on its first connection.
    Register,
    /// Reject the certificate until it is registered explicitly.
    Refuse,
}

/// The template for just-in-time provisioning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JitTemplate {
    /// A template in the catalog.
    Named(Name),
    /// An inline template, used only by this CA.
    Document(String),
}

/// The just-in-time registration settings of a CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JitSettings {
    /// The handling of unregistered certificates.
    pub unregistered: UnregisteredPolicy,
    /// The provisioning template. Without one, each certificate must be activated explicitly.
    pub template: Option<JitTemplate>,
    /// Maximum registrations per minute on each node.
    pub per_minute: u64,
    /// Disables new registrations. Registered devices are unaffected.
    pub is_inactive: bool,
}

impl Default for JitSettings {
    fn default() -> Self {
        Self {
            unregistered: UnregisteredPolicy::default(),
            template: None,
            per_minute: DEFAULT_PER_MINUTE,
            is_inactive: false,
        }
    }
}

impl JitSettings {
    /// Returns whether a certificate must be registered to be valid.
    pub fn requires_registration(&self) -> bool {
        self.unregistered != UnregisteredPolicy::Admit
    }

    /// Returns whether the first connection registers a certificate.
    pub fn registers(&self) -> bool {
        self.unregistered == UnregisteredPolicy::Register && !self.is_inactive
    }
}

pub(crate) fn read(spec: &Spec<'_>) -> Result<JitSettings, InvalidField> {
    let unregistered = match spec.text("newcomers")? {
        None | Some("admit") => UnregisteredPolicy::Admit,
        Some("register") => UnregisteredPolicy::Register,
        Some("refuse") => UnregisteredPolicy::Refuse,
        Some(_) => {
            let detail = "must be `admit`, `register` or `refuse`";
            return Err(spec.error("newcomers", detail));
        },
    };

    let settings = JitSettings {
        unregistered,
        template: parse_template(spec)?,
        per_minute: per_minute(spec)?,
        is_inactive: spec.flag("inactive")?,
    };

    // Stored only so that AWS tools can read them back.
    spec.flag("sni_only")?;
    spec.text_up_to("role_arn", ROLE_BYTES_MAX)?;

    if !settings.requires_registration() {
        let detail = "requires `newcomers: register`";
        for (field, is_set) in [
            ("template", settings.template.is_some()),
            ("inactive", settings.is_inactive),
        ] {
            if is_set {
                return Err(spec.error(field, detail));
            }
        }
    }
    Ok(settings)
}

/// Returns the named template, or the policies that the inline template attaches.
pub(crate) fn dependencies(spec: &Spec<'_>, settings: &JitSettings) -> Vec<ResourceRef> {
    let reference = |kind, name| ResourceRef {
        kind,
        name,
        pointer: spec.pointer("template"),
    };

    let text = match &settings.template {
        None => return Vec::new(),
        Some(JitTemplate::Named(name)) => return vec![reference(Kind::Template, name.clone())],
        Some(JitTemplate::Document(text)) => text,
    };
    let Ok(document) = template::Template::parse(text) else {
        return Vec::new();
    };

    // The default device policy exists even without a resource.
    let policies = document.policies().filter(|name| name.as_str() != "device");
    policies.map(|name| reference(Kind::Policy, name)).collect()
}

/// Parses a template name, or an inline document as an object or as the JSON string that AWS tools
/// send.
fn parse_template(spec: &Spec<'_>) -> Result<Option<JitTemplate>, InvalidField> {
    let text = match spec.fields().get("template") {
        None => return Ok(None),
        Some(Json::Text(text)) if !text.trim_start().starts_with('{') => {
            return Ok(spec.name("template")?.map(JitTemplate::Named));
        },
        Some(Json::Text(text)) => text.as_ref().to_owned(),
        Some(document @ Json::Object(_)) => {
            let mut text = String::new();
            json::write_value(&mut text, document);
            text
        },
        Some(Json::Null | Json::Bool(_) | Json::Number(_) | Json::Array(_)) => {
            let detail = "must be a template name or a template document";
            return Err(spec.error("template", detail));
        },
    };

    let parsed = template::Template::parse(&text);
    parsed.map_err(|error| {
        let pointer = format!("{}{}", spec.pointer("template"), error.pointer);
        InvalidField::new(pointer, error.detail)
    })?;
    Ok(Some(JitTemplate::Document(text)))
}

fn per_minute(spec: &Spec<'_>) -> Result<u64, InvalidField> {
    match spec.fields().get("per_minute") {
        None => Ok(DEFAULT_PER_MINUTE),
        Some(Json::Number(number)) => {
            let number = number.as_u64().filter(|n| (1..=PER_MINUTE_MAX).contains(n));
            let detail = format!("must be 1 to {PER_MINUTE_MAX}");
            number.ok_or_else(|| spec.error("per_minute", detail))
        },
        Some(_) => Err(spec.error("per_minute", "must be a number")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Catalog, Change, Conditions, Resource, Verb, decide};
    use crate::time::Timestamp;

    const DOCUMENT: &str = r#"{"Resources":{
        "t":{"Type":"AWS::IoT::Thing","Properties":{"ThingName":{"Ref":"AWS::IoT::Certificate::CommonName"}}},
        "c":{"Type":"AWS::IoT::Certificate","Properties":{"CertificateId":{"Ref":"AWS::IoT::Certificate::Id"}}},
        "p":{"Type":"AWS::IoT::Policy","Properties":{"PolicyName":"lamps"}}}}"#;

    fn parse_settings(spec: &str) -> Result<JitSettings, InvalidField> {
        let members = json::members(spec).unwrap();
        read(&Spec::new(&members))
    }

    #[test]
    fn a_ca_accepts_unregistered_certificates_by_default() {
        let defaults = parse_settings("{}").unwrap();
        assert_eq!(defaults, JitSettings::default());
        assert!(!defaults.requires_registration() && !defaults.registers());
        let registering =
            parse_settings(r#"{"newcomers":"register","template":"lamps","per_minute":5}"#);
        let registering = registering.unwrap();
        assert!(registering.requires_registration() && registering.registers());
        assert_eq!(registering.per_minute, 5);
        let lamps = Name::parse("lamps").unwrap();
        assert_eq!(registering.template, Some(JitTemplate::Named(lamps)));
        for rejecting in [
            r#"{"newcomers":"refuse"}"#,
            r#"{"newcomers":"register","inactive":true}"#,
        ] {
            let rejecting = parse_settings(rejecting).unwrap();
            assert!(rejecting.requires_registration() && !rejecting.registers());
        }
    }

    #[test]
    fn an_inline_template_is_an_object_or_a_string() {
        let object = format!(r#"{{"newcomers":"register","template":{DOCUMENT}}}"#);
        let text = serde_json::json!({ "newcomers": "register", "template": DOCUMENT });
        for spec in [object, text.to_string()] {
            let fields = json::members(&spec).unwrap();
            let spec = Spec::new(&fields);
            let settings = read(&spec).unwrap();
            assert!(matches!(&settings.template, Some(JitTemplate::Document(_))));
            let required = dependencies(&spec, &settings);
            let names: Vec<_> = required
                .iter()
                .map(|dependency| dependency.name.as_str())
                .collect();
            assert_eq!(names, ["lamps"]);
        }
    }

    #[test]
    fn invalid_settings_are_rejected_with_their_pointer() {
        for (spec, pointer) in [
            (r#"{"newcomers":"ask"}"#, "/spec/newcomers"),
            (r#"{"template":"lamps"}"#, "/spec/template"),
            (r#"{"inactive":true}"#, "/spec/inactive"),
            (r#"{"newcomers":"register","template":1}"#, "/spec/template"),
            (
                r#"{"newcomers":"register","template":{"Resource":{}}}"#,
                "/spec/template/Resource",
            ),
            (r#"{"per_minute":0}"#, "/spec/per_minute"),
            (r#"{"sni_only":1}"#, "/spec/sni_only"),
        ] {
            assert_eq!(parse_settings(spec).unwrap_err().pointer, pointer, "{spec}");
        }
    }

    /// A new cluster creates its CA even if external CAs were added first.
    #[test]
    fn a_cluster_creates_its_ca_unless_a_signing_ca_exists() {
        const PEM: &str = "-----BEGIN CERTIFICATE-----";
        let founded = |others: &[&str]| {
            let mut catalog = Catalog::default();
            let site = Resource {
                spec: "{}".to_owned(),
                revision: 1,
                changed_at: Timestamp::default(),
                changed_by: String::new(),
            };
            catalog.put(Kind::Site, &Name::parse("hq").unwrap(), Some(site.clone()));
            for (number, other) in others.iter().enumerate() {
                let spec = format!(r#"{{"certificate":"{PEM}"{other}}}"#);
                let name = Name::parse(&format!("other-{number}")).unwrap();
                let resource = Resource {
                    spec,
                    ..site.clone()
                };
                catalog.put(Kind::Authority, &name, Some(resource));
            }
            let change = Change {
                kind: Kind::Authority,
                name: Name::parse("default").unwrap(),
                verb: Verb::CreateFirst(format!(r#"{{"certificate":"{PEM}","key":"sealed:1"}}"#)),
                conditions: Conditions::default(),
                caller: "local".to_owned(),
            };
            decide(&catalog, &change, 9, Timestamp::default()).is_ok()
        };
        assert!(founded(&[]));
        assert!(founded(&[
            r#","key":"sealed:1","bootstrap":true"#,
            r#","newcomers":"register""#,
            r#","key":"sealed:1","site":"hq""#,
        ]));
        assert!(
            !founded(&[r#","key":"sealed:1""#]),
            "a signing CA already exists"
        );
    }
}
