//! Evaluates a template for one device.

use std::collections::BTreeMap;

use super::{
    expression::{EvalContext, Expression, TemplateEvalError, scalar_text},
    template::{Overrides, PolicyPart, SourcePart, Template, document_text},
};
use crate::{
    certificates::Status,
    ids::{DeviceId, Name},
    json::{self, Json},
    policy::Policy,
};

/// The result of evaluating a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedTemplate {
    pub thing: Thing,
    /// The source of the certificate.
    pub source: Source,
    /// The new status of the certificate.
    pub status: Status,
    /// The policies to attach to the certificate.
    pub policies: Vec<TemplatePolicy>,
    /// A policy document depends on parameters, so it can differ for each device.
    pub has_computed_document: bool,
    /// The device configuration returned to the device.
    pub configuration: BTreeMap<String, String>,
}

/// The thing resource of an evaluated template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Thing {
    pub name: DeviceId,
    pub r#type: Option<String>,
    pub attributes: BTreeMap<String, String>,
    pub groups: Vec<String>,
    /// The AWS billing group.
    pub billing_group: Option<String>,
    /// The handling of an existing device.
    pub overrides: Overrides,
}

/// The source of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The ID of an existing certificate.
    Id(String),
    /// A CSR to sign.
    Csr(String),
    /// An externally signed certificate in PEM format.
    Pem(String),
}

/// A policy to attach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TemplatePolicy {
    /// An existing policy.
    Named(Name),
    /// An inline policy document.
    Document(String),
}

impl Template {
    /// Evaluates the template with a device's parameters. The server supplies those that start with
    /// `AWS::IoT::Certificate::`. Unreferenced parameters are ignored.
    pub fn evaluate(
        &self,
        values: &BTreeMap<String, String>,
    ) -> Result<ResolvedTemplate, TemplateEvalError> {
        let context = EvalContext {
            defaults: &self.parameters,
            values,
            mappings: &self.mappings,
        };

        let source = match &self.source {
            SourcePart::Id(id) => Source::Id(context.text("CertificateId", id)?),
            SourcePart::Request(csr) => {
                Source::Csr(context.text("CertificateSigningRequest", csr)?)
            },
            SourcePart::Pem(pem) => Source::Pem(context.text("CertificatePem", pem)?),
        };
        let status = match &self.status {
            Some(status) => {
                let text = context.text("Status", status)?;
                let parsed = text.parse::<Status>();
                parsed.map_err(|error| invalid_value("Status", &text, &error))?
            },
            None => Status::Active,
        };

        let policies = self.policies.iter().map(|policy| context.policy(policy));
        let configuration = self.configuration.iter().map(|(name, value)| {
            let value = context.text("DeviceConfiguration", value)?;
            Ok((name.as_ref().to_owned(), value))
        });

        Ok(ResolvedTemplate {
            thing: self.thing(&context)?,
            source,
            status,
            policies: policies.collect::<Result<_, TemplateEvalError>>()?,
            has_computed_document: self.policies.iter().any(|policy| matches!(policy, PolicyPart::Document(document) if !document.is_constant())),
            configuration: configuration.collect::<Result<_, TemplateEvalError>>()?,
        })
    }

    fn thing(&self, context: &EvalContext<'_>) -> Result<Thing, TemplateEvalError> {
        let optional_text = |property: &str, expression: &Option<Expression>| {
            let text = expression
                .as_ref()
                .map(|expression| context.text(property, expression));
            text.transpose()
        };

        let thing = &self.thing;
        let name = context.text("ThingName", &thing.name)?;
        let parsed = DeviceId::parse(&name);
        Ok(Thing {
            name: parsed.map_err(|error| invalid_value("ThingName", &name, &error))?,
            r#type: optional_text("ThingTypeName", &thing.r#type)?,
            attributes: attributes(thing.attributes.as_ref(), context)?,
            groups: groups(thing.groups.as_ref(), context)?,
            billing_group: optional_text("BillingGroup", &thing.billing_group)?,
            overrides: thing.overrides,
        })
    }
}

impl EvalContext<'_> {
    fn text(&self, property: &str, expression: &Expression) -> Result<String, TemplateEvalError> {
        let value = expression.resolve(self)?;
        Ok(scalar_text(&format!("`{property}`"), &value)?.into_owned())
    }

    fn policy(&self, policy: &PolicyPart) -> Result<TemplatePolicy, TemplateEvalError> {
        match policy {
            PolicyPart::Named(name) => {
                let name = self.text("PolicyName", name)?;
                let parsed = Name::parse(&name);
                let parsed = parsed.map_err(|error| invalid_value("PolicyName", &name, &error))?;
                Ok(TemplatePolicy::Named(parsed))
            },
            PolicyPart::Document(document) => {
                let document = document_text(&document.resolve(self)?);
                match Policy::parse(&document) {
                    Ok(_) => Ok(TemplatePolicy::Document(document)),
                    // The parameters can make an entry ineffective.
                    Err(error) => crate::policy::without_ineffective_allows(&document)
                        .map(TemplatePolicy::Document)
                        .ok_or_else(|| invalid_value("PolicyDocument", &document, &error)),
                }
            },
        }
    }
}

fn invalid_value(property: &str, value: &str, reason: &impl ToString) -> TemplateEvalError {
    TemplateEvalError::Value {
        subject: format!("`{property}`"),
        value: json::truncate_for_display(value),
        reason: reason.to_string(),
    }
}

fn attributes(
    payload: Option<&Expression>,
    context: &EvalContext<'_>,
) -> Result<BTreeMap<String, String>, TemplateEvalError> {
    let Some(payload) = payload
        .map(|payload| payload.resolve(context))
        .transpose()?
    else {
        return Ok(BTreeMap::new());
    };
    let Json::Object(fields) = payload else {
        let label = "`AttributePayload`".to_owned();
        return Err(TemplateEvalError::Kind(label, "an object"));
    };

    let fields = fields.iter().map(|(name, value)| {
        let label = format!("the attribute `{name}`");
        Ok((
            name.as_ref().to_owned(),
            scalar_text(&label, value)?.into_owned(),
        ))
    });
    fields.collect()
}

fn groups(
    groups: Option<&Expression>,
    context: &EvalContext<'_>,
) -> Result<Vec<String>, TemplateEvalError> {
    let Some(groups) = groups.map(|groups| groups.resolve(context)).transpose()? else {
        return Ok(Vec::new());
    };
    let Json::Array(groups) = groups else {
        return Err(TemplateEvalError::Kind(
            "`ThingGroups`".to_owned(),
            "a list",
        ));
    };

    let groups = groups.iter();
    let groups = groups.map(|group| Ok(scalar_text("a thing group", group)?.into_owned()));
    groups.collect()
}
