//! What a template says of one device.

use std::collections::BTreeMap;

use super::{
    expression::{Expression, Unresolved, With, plain},
    template::{Overrides, PolicyPart, SourcePart, Template, document_text},
};
use crate::{
    certificates::Status,
    ids::{DeviceId, Name},
    json::{self, Json},
    policy::Policy,
};

/// What a template says of one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// The device.
    pub thing: Thing,
    /// Its certificate.
    pub source: Source,
    /// What the certificate is worth from now on.
    pub status: Status,
    /// What is attached to the certificate.
    pub policies: Vec<Rights>,
    /// What the device is told.
    pub configuration: BTreeMap<String, String>,
}

/// A device, as a template says it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Thing {
    /// Its name.
    pub name: DeviceId,
    /// What it is.
    pub r#type: Option<String>,
    /// Anything else.
    pub attributes: BTreeMap<String, String>,
    /// Groups that it is in.
    pub groups: Vec<String>,
    /// Who pays for it, on AWS.
    pub billing_group: Option<String>,
    /// What happens if it is there already.
    pub overrides: Overrides,
}

/// Where the certificate comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// It is known: its id.
    Id(String),
    /// It is to be signed: a signing request.
    Request(String),
    /// It was signed elsewhere: PEM.
    Pem(String),
}

/// What a device may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rights {
    /// By a policy that is there.
    Named(Name),
    /// By this document.
    Document(String),
}

impl Template {
    /// What it says of the device that sends these parameters. The server adds those that begin with `AWS::IoT::Certificate::`;
    /// what the template does not name counts for nothing.
    pub fn describe(&self, values: &BTreeMap<String, String>) -> Result<Described, Unresolved> {
        let with = With {
            names: &self.parameters,
            values,
            mappings: &self.mappings,
        };
        let source = match &self.source {
            SourcePart::Id(id) => Source::Id(with.text("CertificateId", id)?),
            SourcePart::Request(csr) => {
                Source::Request(with.text("CertificateSigningRequest", csr)?)
            },
            SourcePart::Pem(pem) => Source::Pem(with.text("CertificatePem", pem)?),
        };
        let status = match &self.status {
            Some(status) => {
                let word = with.text("Status", status)?;
                let read = word.parse::<Status>();
                read.map_err(|error| bad("Status", &word, &error))?
            },
            None => Status::Active,
        };
        let policies = self.policies.iter().map(|policy| with.rights(policy));
        let configuration = self.configuration.iter().map(|(name, value)| {
            let value = with.text("DeviceConfiguration", value)?;
            Ok((name.as_ref().to_owned(), value))
        });
        Ok(Described {
            thing: self.thing(&with)?,
            source,
            status,
            policies: policies.collect::<Result<_, Unresolved>>()?,
            configuration: configuration.collect::<Result<_, Unresolved>>()?,
        })
    }

    fn thing(&self, with: &With<'_>) -> Result<Thing, Unresolved> {
        let maybe = |what: &str, one: &Option<Expression>| {
            let text = one.as_ref().map(|one| with.text(what, one));
            text.transpose()
        };
        let thing = &self.thing;
        let name = with.text("ThingName", &thing.name)?;
        let read = DeviceId::parse(&name);
        Ok(Thing {
            name: read.map_err(|error| bad("ThingName", &name, &error))?,
            r#type: maybe("ThingTypeName", &thing.r#type)?,
            attributes: attributes(thing.attributes.as_ref(), with)?,
            groups: groups(thing.groups.as_ref(), with)?,
            billing_group: maybe("BillingGroup", &thing.billing_group)?,
            overrides: thing.overrides,
        })
    }
}

impl With<'_> {
    fn text(&self, what: &str, one: &Expression) -> Result<String, Unresolved> {
        let value = one.resolve(self)?;
        Ok(plain(&format!("`{what}`"), &value)?.into_owned())
    }

    fn rights(&self, policy: &PolicyPart) -> Result<Rights, Unresolved> {
        match policy {
            PolicyPart::Named(name) => {
                let name = self.text("PolicyName", name)?;
                let read = Name::parse(&name);
                let read = read.map_err(|error| bad("PolicyName", &name, &error))?;
                Ok(Rights::Named(read))
            },
            PolicyPart::Document(document) => {
                let document = document_text(&document.resolve(self)?);
                match Policy::parse(&document) {
                    Ok(_) => Ok(Rights::Document(document)),
                    Err(error) => Err(bad("PolicyDocument", &document, &error)),
                }
            },
        }
    }
}

fn bad(what: &str, value: &str, why: &impl ToString) -> Unresolved {
    Unresolved::Value {
        what: format!("`{what}`"),
        value: json::shown(value),
        why: why.to_string(),
    }
}

fn attributes(
    payload: Option<&Expression>,
    with: &With<'_>,
) -> Result<BTreeMap<String, String>, Unresolved> {
    let Some(payload) = payload.map(|payload| payload.resolve(with)).transpose()? else {
        return Ok(BTreeMap::new());
    };
    let Json::Object(members) = payload else {
        let what = "`AttributePayload`".to_owned();
        return Err(Unresolved::Kind(what, "an object"));
    };
    let members = members.iter().map(|(name, value)| {
        let what = format!("the attribute `{name}`");
        Ok((name.as_ref().to_owned(), plain(&what, value)?.into_owned()))
    });
    members.collect()
}

fn groups(groups: Option<&Expression>, with: &With<'_>) -> Result<Vec<String>, Unresolved> {
    let Some(groups) = groups.map(|groups| groups.resolve(with)).transpose()? else {
        return Ok(Vec::new());
    };
    let Json::Array(groups) = groups else {
        return Err(Unresolved::Kind("`ThingGroups`".to_owned(), "a list"));
    };
    let groups = groups.iter();
    let groups = groups.map(|group| Ok(plain("a thing group", group)?.into_owned()));
    groups.collect()
}
