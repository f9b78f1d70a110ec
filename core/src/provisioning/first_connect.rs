//! Newcomers: devices with a certificate of an authority that nobody has on record.

use super::template;
use crate::{
    ids::Name,
    json::{self, Json},
    resource::{Fault, Kind, Spec, Use},
};

/// Newcomers of an authority that are taken in in a minute, if nobody says otherwise.
const PER_MINUTE: u64 = 600;
/// The most that somebody may say.
const PER_MINUTE_MAX: u64 = 60_000;

/// Longest name of a role of AWS.
const ROLE_BYTES_MAX: usize = 2048;

/// The members of an authority that are read here.
pub(crate) const MEMBERS: [&str; 6] = [
    "newcomers",
    "template",
    "per_minute",
    "inactive",
    "sni_only",
    "role_arn",
];

/// What becomes of a certificate that nobody has on record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Newcomers {
    /// It lets the device in that it names.
    #[default]
    Admit,
    /// It goes on record when its device connects first.
    Register,
    /// It lets nobody in until somebody has put it on record.
    Refuse,
}

/// What a newcomer becomes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recipe {
    /// What this template says.
    Named(Name),
    /// What this document says: a template that is for one authority alone.
    Document(String),
}

/// What an authority says of newcomers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstConnect {
    /// What becomes of their certificates.
    pub newcomers: Newcomers,
    /// What they become themselves; without it somebody has to activate each.
    pub recipe: Option<Recipe>,
    /// Newcomers that each node takes in in a minute.
    pub per_minute: u64,
    /// Nobody new is taken in; whoever is on record goes on.
    pub is_inactive: bool,
}

impl Default for FirstConnect {
    fn default() -> Self {
        Self {
            newcomers: Newcomers::default(),
            recipe: None,
            per_minute: PER_MINUTE,
            is_inactive: false,
        }
    }
}

impl FirstConnect {
    /// Whether a certificate has to be on record to be good.
    pub fn needs_record(&self) -> bool {
        self.newcomers != Newcomers::Admit
    }

    /// Whether a first connect puts a certificate on record.
    pub fn registers(&self) -> bool {
        self.newcomers == Newcomers::Register && !self.is_inactive
    }
}

pub(crate) fn read(spec: &Spec<'_>) -> Result<FirstConnect, Fault> {
    let newcomers = match spec.text("newcomers")? {
        None | Some("admit") => Newcomers::Admit,
        Some("register") => Newcomers::Register,
        Some("refuse") => Newcomers::Refuse,
        Some(_) => {
            let detail = "must be `admit`, `register` or `refuse`";
            return Err(spec.fault("newcomers", detail));
        },
    };
    let read = FirstConnect {
        newcomers,
        recipe: recipe(spec)?,
        per_minute: per_minute(spec)?,
        is_inactive: spec.flag("inactive")?,
    };
    // What AWS's tools want to find again.
    spec.flag("sni_only")?;
    spec.text_up_to("role_arn", ROLE_BYTES_MAX)?;
    if !read.needs_record() {
        let detail = "requires `newcomers: register`";
        for (member, is_said) in [
            ("template", read.recipe.is_some()),
            ("inactive", read.is_inactive),
        ] {
            if is_said {
                return Err(spec.fault(member, detail));
            }
        }
    }
    Ok(read)
}

/// The template that is named, or the policies that the document gives to each device.
pub(crate) fn uses(spec: &Spec<'_>, first: &FirstConnect) -> Vec<Use> {
    let used = |kind, name| Use {
        kind,
        name,
        pointer: spec.pointer("template"),
    };
    let text = match &first.recipe {
        None => return Vec::new(),
        Some(Recipe::Named(name)) => return vec![used(Kind::Template, name.clone())],
        Some(Recipe::Document(text)) => text,
    };
    let Ok(document) = template::Template::parse(text) else {
        return Vec::new();
    };
    // The policy of all devices holds whether it is defined or not.
    let named = document.policies().filter(|name| name.as_str() != "device");
    named.map(|name| used(Kind::Policy, name)).collect()
}

/// A name, or a document as an object or as the text that AWS's tools send.
fn recipe(spec: &Spec<'_>) -> Result<Option<Recipe>, Fault> {
    let text = match spec.members().get("template") {
        None => return Ok(None),
        Some(Json::Text(text)) if !text.trim_start().starts_with('{') => {
            return Ok(spec.name("template")?.map(Recipe::Named));
        },
        Some(Json::Text(text)) => text.as_ref().to_owned(),
        Some(document @ Json::Object(_)) => {
            let mut text = String::new();
            json::write_value(&mut text, document);
            text
        },
        Some(Json::Null | Json::Bool(_) | Json::Number(_) | Json::Array(_)) => {
            let detail = "must be a template name or a template document";
            return Err(spec.fault("template", detail));
        },
    };
    let read = template::Template::parse(&text);
    read.map_err(|mistake| {
        let pointer = format!("{}{}", spec.pointer("template"), mistake.pointer);
        Fault::new(pointer, mistake.detail)
    })?;
    Ok(Some(Recipe::Document(text)))
}

fn per_minute(spec: &Spec<'_>) -> Result<u64, Fault> {
    match spec.members().get("per_minute") {
        None => Ok(PER_MINUTE),
        Some(Json::Number(number)) => {
            let number = number.as_u64().filter(|n| (1..=PER_MINUTE_MAX).contains(n));
            let detail = format!("must be 1 to {PER_MINUTE_MAX}");
            number.ok_or_else(|| spec.fault("per_minute", detail))
        },
        Some(_) => Err(spec.fault("per_minute", "must be a number")),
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

    fn said(spec: &str) -> Result<FirstConnect, Fault> {
        let members = json::members(spec).unwrap();
        read(&Spec::new(&members))
    }

    #[test]
    fn an_authority_that_says_nothing_admits_whom_its_certificates_name() {
        let nothing = said("{}").unwrap();
        assert_eq!(nothing, FirstConnect::default());
        assert!(!nothing.needs_record() && !nothing.registers());
        let registers = said(r#"{"newcomers":"register","template":"lamps","per_minute":5}"#);
        let registers = registers.unwrap();
        assert!(registers.needs_record() && registers.registers());
        assert_eq!(registers.per_minute, 5);
        let lamps = Name::parse("lamps").unwrap();
        assert_eq!(registers.recipe, Some(Recipe::Named(lamps)));
        for nobody in [
            r#"{"newcomers":"refuse"}"#,
            r#"{"newcomers":"register","inactive":true}"#,
        ] {
            let nobody = said(nobody).unwrap();
            assert!(nobody.needs_record() && !nobody.registers());
        }
    }

    #[test]
    fn a_document_of_its_own_is_an_object_or_its_text() {
        let object = format!(r#"{{"newcomers":"register","template":{DOCUMENT}}}"#);
        let text = serde_json::json!({ "newcomers": "register", "template": DOCUMENT });
        for spec in [object, text.to_string()] {
            let members = json::members(&spec).unwrap();
            let spec = Spec::new(&members);
            let first = read(&spec).unwrap();
            assert!(matches!(&first.recipe, Some(Recipe::Document(_))));
            let uses = uses(&spec, &first);
            let names: Vec<_> = uses.iter().map(|one| one.name.as_str()).collect();
            assert_eq!(names, ["lamps"]);
        }
    }

    #[test]
    fn what_nobody_would_obey_is_refused_at_its_place() {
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
            assert_eq!(said(spec).unwrap_err().pointer, pointer, "{spec}");
        }
    }

    /// The authority of a new cluster, in whose catalog others were written down first.
    #[test]
    fn a_cluster_founds_its_own_authority_beside_those_that_sign_nothing_for_it() {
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
                verb: Verb::Found(format!(r#"{{"certificate":"{PEM}","key":"sealed:1"}}"#)),
                conditions: Conditions::default(),
                by: "local".to_owned(),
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
            "there is one that signs"
        );
    }
}
