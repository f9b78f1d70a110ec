//! Template documents as AWS IoT has them.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    expression::{Expression, Names, With},
    reader::{At, Mistake},
};
use crate::{
    certificates::Status,
    ids::Name,
    json::{self, Json, JsonLimits, Members},
    policy::{OF_DEVICES, Policy},
};

/// Longest document (AWS: the same).
pub const DOCUMENT_BYTES_MAX: usize = 10_240;
/// Most parameters that a device may send.
pub const PARAMETERS_MAX: usize = 100;
/// Longest value of one: a signing request has to fit.
pub const PARAMETER_BYTES_MAX: usize = 4096;
/// Most policies of one template.
const POLICIES_MAX: usize = crate::certificates::POLICIES_MAX;

/// What a device gets that is provisioned by it. It was checked as a whole: what can still go wrong depends on the parameters.
#[derive(Clone, Debug, PartialEq)]
pub struct Template {
    pub(super) parameters: BTreeMap<Arc<str>, Option<Arc<str>>>,
    pub(super) mappings: Members,
    pub(super) thing: ThingPart,
    pub(super) source: SourcePart,
    pub(super) status: Option<Expression>,
    pub(super) policies: Vec<PolicyPart>,
    pub(super) configuration: Vec<(Arc<str>, Expression)>,
    labels: Labels,
}

/// What the resources of a document are called in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels {
    /// The thing.
    pub thing: Arc<str>,
    /// The certificate.
    pub certificate: Arc<str>,
    /// The policies, in the order of [`Described::policies`](super::Described::policies).
    pub policies: Vec<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct ThingPart {
    pub(super) name: Expression,
    pub(super) r#type: Option<Expression>,
    pub(super) attributes: Option<Expression>,
    pub(super) groups: Option<Expression>,
    pub(super) billing_group: Option<Expression>,
    pub(super) overrides: Overrides,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum SourcePart {
    Id(Expression),
    Request(Expression),
    Pem(Expression),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum PolicyPart {
    Named(Expression),
    Document(Expression),
}

/// What happens to a thing that is there already.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Override {
    /// What nobody has said yet is filled in.
    #[default]
    Fill,
    /// It stays as it is.
    Keep,
    /// The template's takes its place.
    Replace,
    /// The template's is added, and wins.
    Merge,
    /// If it is another, nothing is made.
    Fail,
}

/// The same for each part of a thing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// `AttributePayload`.
    pub attributes: Override,
    /// `ThingTypeName`.
    pub r#type: Override,
    /// `ThingGroups`.
    pub groups: Override,
}

impl Template {
    /// Reads the text of a document.
    pub fn parse(text: &str) -> Result<Self, Mistake> {
        let limits = JsonLimits {
            bytes: DOCUMENT_BYTES_MAX,
            ..JsonLimits::default()
        };
        let top = |detail: String| Mistake {
            pointer: String::new(),
            detail,
        };
        let read = json::read(text.as_bytes(), &limits);
        let document =
            read.map_err(|error| top(format!("the document is not valid JSON: {error}")))?;
        Self::read(&document)
    }

    /// Reads a document.
    pub fn read(document: &Json) -> Result<Self, Mistake> {
        let top = At::top(document);
        top.only(&["Parameters", "Mappings", "Resources", "DeviceConfiguration"])?;
        let parameters = parameters(&top)?;
        let mappings = mappings(&top)?;
        let names = Names {
            parameters: &parameters,
            mappings: &mappings,
        };
        let resources = top.need("Resources")?;
        let mut found = Resources::default();
        for (label, resource) in resources.each()? {
            found.add(label, &resource, names)?;
        }
        let missing =
            |what: &str| resources.mistake(format!("a resource of type {what} is required"));
        let certificate = found.certificate;
        let (source, status) = certificate.ok_or_else(|| missing("AWS::IoT::Certificate"))?;
        let thing = found.thing.ok_or_else(|| missing("AWS::IoT::Thing"))?;
        let configuration = match top.get("DeviceConfiguration")? {
            Some(configuration) => {
                let each = configuration.each()?;
                let each = each
                    .map(|(name, value)| Ok((Arc::from(name), text_expression(&value, names)?)));
                each.collect::<Result<_, Mistake>>()?
            },
            None => Vec::new(),
        };
        Ok(Self {
            parameters,
            mappings,
            thing,
            source,
            status,
            policies: found.policies,
            configuration,
            labels: found.labels,
        })
    }

    /// The policies that every device gets by name.
    pub fn policies(&self) -> impl Iterator<Item = Name> {
        let policies = self.policies.iter();
        policies.filter_map(|policy| match policy {
            PolicyPart::Named(Expression::Plain(name)) => Name::parse(name.text()?).ok(),
            PolicyPart::Named(_) | PolicyPart::Document(_) => None,
        })
    }

    /// Whether devices get any policy but the one of all devices.
    pub fn has_policies(&self) -> bool {
        let is_of_all = |policy: &PolicyPart| match policy {
            PolicyPart::Named(Expression::Plain(name)) => name.text() == Some(OF_DEVICES),
            PolicyPart::Named(_) | PolicyPart::Document(_) => false,
        };
        !self.policies.iter().all(is_of_all)
    }

    /// Whether it has an inline policy, or one whose name is computed.
    pub fn has_variable_policies(&self) -> bool {
        self.policies().count() < self.policies.len()
    }

    /// Whether it puts devices into groups.
    pub const fn has_groups(&self) -> bool {
        self.thing.groups.is_some()
    }

    /// What its resources are called in it.
    pub const fn labels(&self) -> &Labels {
        &self.labels
    }

    /// Parameters that a device has to send: those without a default that the server does not know either.
    pub fn wanted(&self) -> impl Iterator<Item = &str> {
        let missing = self
            .parameters
            .iter()
            .filter(|(_, default)| default.is_none());
        let names = missing.map(|(name, _)| name.as_ref());
        names.filter(|name| !super::expression::is_of_certificate(name))
    }
}

/// The resources of a document, by their kind.
#[derive(Default)]
struct Resources {
    thing: Option<ThingPart>,
    certificate: Option<(SourcePart, Option<Expression>)>,
    policies: Vec<PolicyPart>,
    labels: Labels,
}

impl Resources {
    fn add(&mut self, label: &str, resource: &At<'_>, names: Names<'_>) -> Result<(), Mistake> {
        resource.only(&["Type", "Properties", "OverrideSettings"])?;
        let properties = resource.need("Properties")?;
        let overrides = resource.get("OverrideSettings")?;
        let kind = resource.need("Type")?;
        let another = match kind.text()? {
            "AWS::IoT::Thing" => {
                let read = read_thing(&properties, overrides.as_ref(), names)?;
                self.labels.thing = Arc::from(label);
                self.thing.replace(read).is_some()
            },
            "AWS::IoT::Certificate" => {
                let read = read_certificate(&properties, overrides.as_ref(), names)?;
                self.labels.certificate = Arc::from(label);
                self.certificate.replace(read).is_some()
            },
            "AWS::IoT::Policy" => {
                if let Some(overrides) = overrides {
                    return Err(overrides.mistake("policies do not support override settings"));
                }
                self.policies.push(read_policy(&properties, names)?);
                self.labels.policies.push(Arc::from(label));
                if self.policies.len() > POLICIES_MAX {
                    let detail = format!("at most {POLICIES_MAX} policies are allowed");
                    return Err(resource.mistake(detail));
                }
                false
            },
            _ => {
                let detail = "must be AWS::IoT::Thing, AWS::IoT::Certificate or AWS::IoT::Policy";
                return Err(kind.mistake(detail));
            },
        };
        if another {
            return Err(resource.mistake("only one resource of this type is allowed"));
        }
        Ok(())
    }
}

fn parameters(top: &At<'_>) -> Result<BTreeMap<Arc<str>, Option<Arc<str>>>, Mistake> {
    let mut parameters = BTreeMap::new();
    let Some(all) = top.get("Parameters")? else {
        return Ok(parameters);
    };
    for (name, parameter) in all.each()? {
        parameter.only(&["Type", "Default", "Description"])?;
        let kind = parameter.need("Type")?;
        if kind.text()? != "String" {
            return Err(kind.mistake("must be `String`"));
        }
        let default = parameter.get("Default")?;
        let default = default.map(|default| default.text()).transpose()?;
        parameters.insert(Arc::from(name), default.map(Arc::from));
    }
    if parameters.len() > PARAMETERS_MAX {
        return Err(all.mistake(format!("at most {PARAMETERS_MAX} parameters are allowed")));
    }
    Ok(parameters)
}

/// Two levels of keys, and values without functions.
fn mappings(top: &At<'_>) -> Result<Members, Mistake> {
    let Some(all) = top.get("Mappings")? else {
        return Ok(Members::default());
    };
    for (_, mapping) in all.each()? {
        for (_, entry) in mapping.each()? {
            for (name, value) in entry.each()? {
                if name == "Ref" || name.starts_with("Fn::") {
                    return Err(value.mistake("mappings cannot contain functions"));
                }
                for item in value.json.one_or_more() {
                    if item.text().is_none() {
                        return Err(value.mistake("must be a string or a list of strings"));
                    }
                }
            }
        }
    }
    all.members().cloned()
}

fn read_thing(
    properties: &At<'_>,
    overrides: Option<&At<'_>>,
    names: Names<'_>,
) -> Result<ThingPart, Mistake> {
    let known = [
        "ThingName",
        "ThingTypeName",
        "AttributePayload",
        "ThingGroups",
    ];
    properties.only(&[&known[..], &["BillingGroup"]].concat())?;
    let name = properties.need("ThingName")?;
    let text = |member: &str| {
        let value = properties.get(member)?;
        value
            .map(|value| text_expression(&value, names))
            .transpose()
    };
    let any = |member: &str| {
        let value = properties.get(member)?;
        value
            .map(|value| Expression::read(&value, names))
            .transpose()
    };
    let mut said = Overrides::default();
    if let Some(overrides) = overrides {
        overrides.only(&["AttributePayload", "ThingTypeName", "ThingGroups"])?;
        let word = |member: &str, merges| match overrides.get(member)? {
            Some(word) => read_override(&word, merges),
            None => Ok(Override::default()),
        };
        said = Overrides {
            attributes: word("AttributePayload", true)?,
            r#type: word("ThingTypeName", false)?,
            groups: word("ThingGroups", true)?,
        };
    }
    Ok(ThingPart {
        name: text_expression(&name, names)?,
        r#type: text("ThingTypeName")?,
        attributes: any("AttributePayload")?,
        groups: any("ThingGroups")?,
        billing_group: text("BillingGroup")?,
        overrides: said,
    })
}

fn read_override(word: &At<'_>, merges: bool) -> Result<Override, Mistake> {
    match word.text()? {
        "DO_NOTHING" => Ok(Override::Keep),
        "REPLACE" => Ok(Override::Replace),
        "FAIL" => Ok(Override::Fail),
        "MERGE" if merges => Ok(Override::Merge),
        _ if merges => Err(word.mistake("must be DO_NOTHING, REPLACE, FAIL or MERGE")),
        _ => Err(word.mistake("must be DO_NOTHING, REPLACE or FAIL")),
    }
}

fn read_certificate(
    properties: &At<'_>,
    overrides: Option<&At<'_>>,
    names: Names<'_>,
) -> Result<(SourcePart, Option<Expression>), Mistake> {
    let sources = [
        "CertificateId",
        "CertificateSigningRequest",
        "CertificatePem",
    ];
    let others = ["CACertificatePem", "Status", "ThingPrincipalType"];
    properties.only(&[sources, others].concat())?;
    if let Some(kind) = properties.get("ThingPrincipalType")?
        && !matches!(
            kind.json.text(),
            Some("EXCLUSIVE_THING" | "NON_EXCLUSIVE_THING")
        )
    {
        return Err(kind.mistake("must be EXCLUSIVE_THING or NON_EXCLUSIVE_THING".to_owned()));
    }
    if let Some(overrides) = overrides {
        overrides.only(&["Status"])?;
        let word = overrides.get("Status")?;
        word.map(|word| read_override(&word, false)).transpose()?;
    }
    let mut source = None;
    for member in sources {
        let Some(value) = properties.get(member)? else {
            continue;
        };
        let read = text_expression(&value, names)?;
        let read = match member {
            "CertificateId" => SourcePart::Id(read),
            "CertificateSigningRequest" => SourcePart::Request(read),
            _ => SourcePart::Pem(read),
        };
        if source.replace(read).is_some() {
            return Err(value.mistake(format!("only one of {} is allowed", sources.join(", "))));
        }
    }
    let source = source
        .ok_or_else(|| properties.mistake(format!("one of {} is missing", sources.join(", "))))?;
    let status = properties.get("Status")?;
    if let Some(status) = &status
        && let Some(word) = status.json.text()
        && let Err(error) = word.parse::<Status>()
    {
        return Err(status.mistake(error.to_string()));
    }
    let status = status
        .map(|status| text_expression(&status, names))
        .transpose()?;
    Ok((source, status))
}

fn read_policy(properties: &At<'_>, names: Names<'_>) -> Result<PolicyPart, Mistake> {
    properties.only(&["PolicyName", "PolicyDocument"])?;
    let (name, document) = (
        properties.get("PolicyName")?,
        properties.get("PolicyDocument")?,
    );
    match (name, document) {
        (Some(name), None) => {
            if let Some(text) = name.json.text()
                && let Err(error) = Name::parse(text)
            {
                return Err(name.mistake(error.to_string()));
            }
            Ok(PolicyPart::Named(text_expression(&name, names)?))
        },
        (None, Some(document)) => {
            let read = Expression::read(&document, names)?;
            if read.is_constant() {
                let constant = read.resolve(&With {
                    names: names.parameters,
                    values: &BTreeMap::new(),
                    mappings: names.mappings,
                });
                let constant = constant.map_err(|error| document.mistake(error.to_string()))?;
                let checked = Policy::parse(&document_text(&constant));
                checked.map_err(|error| document.mistake(error.to_string()))?;
            }
            Ok(PolicyPart::Document(read))
        },
        (Some(name), Some(_)) => {
            let detail = "a policy cannot have both `PolicyName` and `PolicyDocument`";
            Err(name.mistake(detail))
        },
        (None, None) => {
            let detail = "`PolicyName` or `PolicyDocument` is missing";
            Err(properties.mistake(detail))
        },
    }
}

/// A value that may be a function, and comes to a text.
fn text_expression(at: &At<'_>, names: Names<'_>) -> Result<Expression, Mistake> {
    let read = Expression::read(at, names)?;
    let is_text = match &read {
        Expression::Plain(json) => json.text().is_some(),
        Expression::List(_) | Expression::Object(_) | Expression::Split(..) => false,
        Expression::Ref(_)
        | Expression::Join(..)
        | Expression::Select(..)
        | Expression::Sub(_)
        | Expression::FindInMap(_) => true,
    };
    if is_text {
        Ok(read)
    } else {
        Err(at.mistake("must be a string, or a function that returns one"))
    }
}

/// A policy may stand there as an object, or as a text.
pub(crate) fn document_text(json: &Json) -> String {
    if let Some(text) = json.text() {
        return text.to_owned();
    }
    let mut text = String::new();
    json::write_value(&mut text, json);
    text
}
