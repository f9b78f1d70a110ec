//! Parses AWS IoT provisioning templates.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    expression::{Declarations, EvalContext, Expression},
    reader::{JsonCursor, TemplateParseError},
};
use crate::{
    certificates::Status,
    ids::Name,
    json::{self, Json, JsonLimits, JsonObject},
    policy::{DEFAULT_DEVICE_POLICY, Policy},
};

/// Same limit as in AWS.
pub const DOCUMENT_BYTES_MAX: usize = 10_240;
/// Maximum parameters that a device may send.
pub const PARAMETERS_MAX: usize = 100;
/// Must fit a CSR.
pub const PARAMETER_BYTES_MAX: usize = 4096;
/// Maximum policies per template.
const POLICIES_MAX: usize = crate::certificates::POLICIES_MAX;

/// A validated provisioning template. Any remaining errors depend on the parameters.
#[derive(Clone, Debug, PartialEq)]
pub struct Template {
    pub(super) parameters: BTreeMap<Arc<str>, Option<Arc<str>>>,
    pub(super) mappings: JsonObject,
    pub(super) thing: ThingPart,
    pub(super) source: SourcePart,
    pub(super) status: Option<Expression>,
    pub(super) policies: Vec<PolicyPart>,
    pub(super) configuration: Vec<(Arc<str>, Expression)>,
    labels: Labels,
}

/// The logical names of a document's resources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels {
    pub thing: Arc<str>,
    pub certificate: Arc<str>,
    /// The policies, in the order of `ResolvedTemplate::policies`.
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

/// The handling of a property of an existing thing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Override {
    /// Set only values that are unset.
    #[default]
    Fill,
    /// Keep the existing value.
    Keep,
    /// Use the template's value.
    Replace,
    /// Merge both. The template wins on conflicts.
    Merge,
    /// Fail if the values differ.
    Fail,
}

/// The override setting for each property of a thing.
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
    pub fn parse(text: &str) -> Result<Self, TemplateParseError> {
        let limits = JsonLimits {
            bytes: DOCUMENT_BYTES_MAX,
            ..JsonLimits::default()
        };
        let root_error = |detail: String| TemplateParseError {
            pointer: String::new(),
            detail,
        };

        let parsed = json::read(text.as_bytes(), &limits);
        let document = parsed
            .map_err(|error| root_error(format!("the document is not valid JSON: {error}")))?;
        Self::read(&document)
    }

    /// Reads a document.
    pub fn read(document: &Json) -> Result<Self, TemplateParseError> {
        let root = JsonCursor::root(document);
        root.deny_unknown_fields(&["Parameters", "Mappings", "Resources", "DeviceConfiguration"])?;

        let parameters = parameters(&root)?;
        let mappings = mappings(&root)?;
        let declarations = Declarations {
            parameters: &parameters,
            mappings: &mappings,
        };

        let resources = root.required("Resources")?;
        let mut parsed = Resources::default();
        for (label, resource) in resources.fields()? {
            parsed.add(label, &resource, declarations)?;
        }

        let missing_resource_error =
            |kind: &str| resources.error(format!("a resource of type {kind} is required"));
        let certificate = parsed.certificate;
        let (source, status) =
            certificate.ok_or_else(|| missing_resource_error("AWS::IoT::Certificate"))?;
        let thing = parsed
            .thing
            .ok_or_else(|| missing_resource_error("AWS::IoT::Thing"))?;

        let configuration = match root.get("DeviceConfiguration")? {
            Some(configuration) => {
                let entries = configuration.fields()?;
                let entries = entries.map(|(name, value)| {
                    Ok((Arc::from(name), text_expression(&value, declarations)?))
                });
                entries.collect::<Result<_, TemplateParseError>>()?
            },
            None => Vec::new(),
        };

        Ok(Self {
            parameters,
            mappings,
            thing,
            source,
            status,
            policies: parsed.policies,
            configuration,
            labels: parsed.labels,
        })
    }

    /// The policies that every device gets by name.
    pub fn policies(&self) -> impl Iterator<Item = Name> {
        let policies = self.policies.iter();
        policies.filter_map(|policy| match policy {
            PolicyPart::Named(Expression::Literal(name)) => Name::parse(name.as_str()?).ok(),
            PolicyPart::Named(_) | PolicyPart::Document(_) => None,
        })
    }

    /// Returns whether the template attaches any policy other than the default device policy.
    pub fn has_policies(&self) -> bool {
        let is_default = |policy: &PolicyPart| match policy {
            PolicyPart::Named(Expression::Literal(name)) => {
                name.as_str() == Some(DEFAULT_DEVICE_POLICY)
            },
            PolicyPart::Named(_) | PolicyPart::Document(_) => false,
        };
        !self.policies.iter().all(is_default)
    }

    /// Whether it has an inline policy, or one whose name is computed.
    pub fn has_variable_policies(&self) -> bool {
        self.policies().count() < self.policies.len()
    }

    /// Whether it puts devices into groups.
    pub const fn has_groups(&self) -> bool {
        self.thing.groups.is_some()
    }

    pub const fn labels(&self) -> &Labels {
        &self.labels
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
    fn add(
        &mut self,
        label: &str,
        resource: &JsonCursor<'_>,
        declarations: Declarations<'_>,
    ) -> Result<(), TemplateParseError> {
        resource.deny_unknown_fields(&["Type", "Properties", "OverrideSettings"])?;
        let properties = resource.required("Properties")?;
        let overrides = resource.get("OverrideSettings")?;
        let kind = resource.required("Type")?;

        let is_duplicate = match kind.text()? {
            "AWS::IoT::Thing" => {
                let parsed = read_thing(&properties, overrides.as_ref(), declarations)?;
                self.labels.thing = Arc::from(label);
                self.thing.replace(parsed).is_some()
            },
            "AWS::IoT::Certificate" => {
                let parsed = read_certificate(&properties, overrides.as_ref(), declarations)?;
                self.labels.certificate = Arc::from(label);
                self.certificate.replace(parsed).is_some()
            },
            "AWS::IoT::Policy" => {
                if let Some(overrides) = overrides {
                    return Err(overrides.error("policies do not support override settings"));
                }
                self.policies.push(read_policy(&properties, declarations)?);
                self.labels.policies.push(Arc::from(label));
                if self.policies.len() > POLICIES_MAX {
                    let detail = format!("at most {POLICIES_MAX} policies are allowed");
                    return Err(resource.error(detail));
                }
                false
            },
            _ => {
                let detail = "must be AWS::IoT::Thing, AWS::IoT::Certificate or AWS::IoT::Policy";
                return Err(kind.error(detail));
            },
        };

        if is_duplicate {
            return Err(resource.error("only one resource of this type is allowed"));
        }
        Ok(())
    }
}

fn parameters(
    root: &JsonCursor<'_>,
) -> Result<BTreeMap<Arc<str>, Option<Arc<str>>>, TemplateParseError> {
    let mut parameters = BTreeMap::new();
    let Some(section) = root.get("Parameters")? else {
        return Ok(parameters);
    };

    for (name, parameter) in section.fields()? {
        parameter.deny_unknown_fields(&["Type", "Default", "Description"])?;
        let kind = parameter.required("Type")?;
        if kind.text()? != "String" {
            return Err(kind.error("must be `String`"));
        }
        let default = parameter.get("Default")?;
        let default = default.map(|default| default.text()).transpose()?;
        parameters.insert(Arc::from(name), default.map(Arc::from));
    }

    if parameters.len() > PARAMETERS_MAX {
        return Err(section.error(format!("at most {PARAMETERS_MAX} parameters are allowed")));
    }
    Ok(parameters)
}

/// Two levels of keys, and values without functions.
fn mappings(root: &JsonCursor<'_>) -> Result<JsonObject, TemplateParseError> {
    let Some(section) = root.get("Mappings")? else {
        return Ok(JsonObject::default());
    };

    for (_, mapping) in section.fields()? {
        for (_, entry) in mapping.fields()? {
            for (name, value) in entry.fields()? {
                if name == "Ref" || name.starts_with("Fn::") {
                    return Err(value.error("mappings cannot contain functions"));
                }
                for item in value.json.one_or_more() {
                    if item.as_str().is_none() {
                        return Err(value.error("must be a string or a list of strings"));
                    }
                }
            }
        }
    }

    section.object().cloned()
}

fn read_thing(
    properties: &JsonCursor<'_>,
    overrides: Option<&JsonCursor<'_>>,
    declarations: Declarations<'_>,
) -> Result<ThingPart, TemplateParseError> {
    let fields = [
        "ThingName",
        "ThingTypeName",
        "AttributePayload",
        "ThingGroups",
    ];
    properties.deny_unknown_fields(&[&fields[..], &["BillingGroup"]].concat())?;

    let name = properties.required("ThingName")?;
    let read_text = |field: &str| {
        let value = properties.get(field)?;
        value
            .map(|value| text_expression(&value, declarations))
            .transpose()
    };
    let read_expression = |field: &str| {
        let value = properties.get(field)?;
        value
            .map(|value| Expression::read(&value, declarations))
            .transpose()
    };

    let mut modes = Overrides::default();
    if let Some(overrides) = overrides {
        overrides.deny_unknown_fields(&["AttributePayload", "ThingTypeName", "ThingGroups"])?;
        let setting = |field: &str, allows_merge| match overrides.get(field)? {
            Some(value) => read_override(&value, allows_merge),
            None => Ok(Override::default()),
        };
        modes = Overrides {
            attributes: setting("AttributePayload", true)?,
            r#type: setting("ThingTypeName", false)?,
            groups: setting("ThingGroups", true)?,
        };
    }

    Ok(ThingPart {
        name: text_expression(&name, declarations)?,
        r#type: read_text("ThingTypeName")?,
        attributes: read_expression("AttributePayload")?,
        groups: read_expression("ThingGroups")?,
        billing_group: read_text("BillingGroup")?,
        overrides: modes,
    })
}

fn read_override(
    setting: &JsonCursor<'_>,
    allows_merge: bool,
) -> Result<Override, TemplateParseError> {
    match setting.text()? {
        "DO_NOTHING" => Ok(Override::Keep),
        "REPLACE" => Ok(Override::Replace),
        "FAIL" => Ok(Override::Fail),
        "MERGE" if allows_merge => Ok(Override::Merge),
        _ if allows_merge => Err(setting.error("must be DO_NOTHING, REPLACE, FAIL or MERGE")),
        _ => Err(setting.error("must be DO_NOTHING, REPLACE or FAIL")),
    }
}

fn read_certificate(
    properties: &JsonCursor<'_>,
    overrides: Option<&JsonCursor<'_>>,
    declarations: Declarations<'_>,
) -> Result<(SourcePart, Option<Expression>), TemplateParseError> {
    let source_fields = [
        "CertificateId",
        "CertificateSigningRequest",
        "CertificatePem",
    ];
    let other_fields = ["CACertificatePem", "Status", "ThingPrincipalType"];
    properties.deny_unknown_fields(&[source_fields, other_fields].concat())?;

    if let Some(kind) = properties.get("ThingPrincipalType")?
        && !matches!(
            kind.json.as_str(),
            Some("EXCLUSIVE_THING" | "NON_EXCLUSIVE_THING")
        )
    {
        return Err(kind.error("must be EXCLUSIVE_THING or NON_EXCLUSIVE_THING".to_owned()));
    }
    if let Some(overrides) = overrides {
        overrides.deny_unknown_fields(&["Status"])?;
        let setting = overrides.get("Status")?;
        setting
            .map(|setting| read_override(&setting, false))
            .transpose()?;
    }

    let mut source = None;
    for field in source_fields {
        let Some(value) = properties.get(field)? else {
            continue;
        };
        let parsed = text_expression(&value, declarations)?;
        let parsed = match field {
            "CertificateId" => SourcePart::Id(parsed),
            "CertificateSigningRequest" => SourcePart::Request(parsed),
            _ => SourcePart::Pem(parsed),
        };
        if source.replace(parsed).is_some() {
            return Err(value.error(format!(
                "only one of {} is allowed",
                source_fields.join(", ")
            )));
        }
    }
    let source = source.ok_or_else(|| {
        properties.error(format!("one of {} is missing", source_fields.join(", ")))
    })?;

    let status = properties.get("Status")?;
    if let Some(status) = &status
        && let Some(setting) = status.json.as_str()
        && let Err(error) = setting.parse::<Status>()
    {
        return Err(status.error(error.to_string()));
    }
    let status = status
        .map(|status| text_expression(&status, declarations))
        .transpose()?;
    Ok((source, status))
}

fn read_policy(
    properties: &JsonCursor<'_>,
    declarations: Declarations<'_>,
) -> Result<PolicyPart, TemplateParseError> {
    properties.deny_unknown_fields(&["PolicyName", "PolicyDocument"])?;
    let name = properties.get("PolicyName")?;
    let document = properties.get("PolicyDocument")?;

    match (name, document) {
        (Some(name), None) => {
            if let Some(text) = name.json.as_str()
                && let Err(error) = Name::parse(text)
            {
                return Err(name.error(error.to_string()));
            }
            Ok(PolicyPart::Named(text_expression(&name, declarations)?))
        },
        (None, Some(document)) => {
            let expression = Expression::read(&document, declarations)?;
            if expression.is_constant() {
                let constant = expression.resolve(&EvalContext {
                    defaults: declarations.parameters,
                    values: &BTreeMap::new(),
                    mappings: declarations.mappings,
                });
                let constant = constant.map_err(|error| document.error(error.to_string()))?;
                let policy = Policy::parse(&document_text(&constant));
                policy.map_err(|error| document.error(error.to_string()))?;
            }
            Ok(PolicyPart::Document(expression))
        },
        (Some(name), Some(_)) => {
            let detail = "a policy cannot have both `PolicyName` and `PolicyDocument`";
            Err(name.error(detail))
        },
        (None, None) => {
            let detail = "`PolicyName` or `PolicyDocument` is missing";
            Err(properties.error(detail))
        },
    }
}

/// Parses an expression that evaluates to a string.
fn text_expression(
    cursor: &JsonCursor<'_>,
    declarations: Declarations<'_>,
) -> Result<Expression, TemplateParseError> {
    let expression = Expression::read(cursor, declarations)?;
    let is_text = match &expression {
        Expression::Literal(json) => json.as_str().is_some(),
        Expression::List(_) | Expression::Object(_) | Expression::Split(..) => false,
        Expression::Ref(_)
        | Expression::Join(..)
        | Expression::Select(..)
        | Expression::Sub(_)
        | Expression::FindInMap(_) => true,
    };

    if is_text {
        Ok(expression)
    } else {
        Err(cursor.error("must be a string, or a function that returns one"))
    }
}

/// Returns the text of a document given as an object or a string.
pub(crate) fn document_text(json: &Json) -> String {
    if let Some(text) = json.as_str() {
        return text.to_owned();
    }
    let mut text = String::new();
    json::write_value(&mut text, json);
    text
}
