//! Policy variables, which are also the keys of conditions, and their values for one client.

use std::{collections::BTreeMap, sync::Arc};

use super::document::Subject;
use crate::{
    certificates::proven_common_name,
    device::Attributes,
    ids::{ClientId, DeviceId},
};

pub(super) const CLIENT_ID: &str = "iot:ClientId";
pub(super) const THING_NAME: &str = "iot:Connection.Thing.ThingName";
pub(super) const COMMON_NAME: &str = "iot:Certificate.Subject.CommonName";
/// The subject of a token, or the user name.
pub const SUBJECT_VARIABLE: &str = "umbel:Subject";

/// The attributes of a distinguished name, by OID (X.520).
pub const NAME_ATTRIBUTES: [(&str, &str); 13] = [
    ("2.5.4.3", "CommonName"),
    ("2.5.4.4", "Surname"),
    ("2.5.4.5", "SerialNumber"),
    ("2.5.4.6", "Country"),
    ("2.5.4.8", "State"),
    ("2.5.4.10", "Organization"),
    ("2.5.4.11", "OrganizationalUnit"),
    ("2.5.4.12", "Title"),
    ("2.5.4.42", "GivenName"),
    ("2.5.4.43", "Initials"),
    ("2.5.4.44", "GenerationQualifier"),
    ("2.5.4.46", "DistinguishedNameQualifier"),
    ("2.5.4.65", "Pseudonym"),
];
const ALTERNATIVE_NAMES: [&str; 4] = [
    "RFC822Name",
    "DNSName",
    "UniformResourceIdentifier",
    "IPAddress",
];
/// AWS ignores further values of a certificate attribute.
const CERTIFICATE_VALUES_MAX: usize = 5;

/// A parsed variable name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable<'a> {
    ClientId,
    SourceIp,
    Subject,
    ConnectAttributes,
    LastWillTopic,
    ThingName,
    IsAttached,
    ThingType,
    ThingAttribute(&'a str),
    /// Some values of a field such as `Subject.Country`.
    Certificate {
        field: &'a str,
        skip: usize,
        take: usize,
    },
}

impl<'a> Variable<'a> {
    pub fn parse(name: &'a str) -> Option<Self> {
        Some(match name {
            CLIENT_ID => Self::ClientId,
            "aws:SourceIp" => Self::SourceIp,
            SUBJECT_VARIABLE => Self::Subject,
            "iot:CertificateId" => Self::Certificate {
                field: "Id",
                skip: 0,
                take: 1,
            },
            "iot:ConnectAttributes" => Self::ConnectAttributes,
            "iot:LastWillTopic" => Self::LastWillTopic,
            THING_NAME => Self::ThingName,
            "iot:Connection.Thing.IsAttached" => Self::IsAttached,
            "iot:Connection.Thing.ThingTypeName" => Self::ThingType,
            _ => match name.strip_prefix("iot:Connection.Thing.Attributes[") {
                Some(rest) => {
                    Self::ThingAttribute(rest.strip_suffix(']').filter(|name| !name.is_empty())?)
                },
                None => Self::parse_certificate_field(name.strip_prefix("iot:Certificate.")?)?,
            },
        })
    }

    fn parse_certificate_field(name: &'a str) -> Option<Self> {
        let (field, offset, limit) = match name.rsplit_once('.') {
            Some((field, "List")) => (field, 0, CERTIFICATE_VALUES_MAX),
            Some((field, index @ ("1" | "2" | "3" | "4" | "5"))) => {
                (field, index.parse::<usize>().ok()? - 1, 1)
            },
            Some(_) | None => (name, 0, 1),
        };

        let is_known = match field.split_once('.') {
            Some(("Subject" | "Issuer", rest)) => match rest.strip_prefix("AlternativeName.") {
                Some(kind) => ALTERNATIVE_NAMES.contains(&kind),
                None => NAME_ATTRIBUTES
                    .iter()
                    .any(|(_, attribute)| *attribute == rest),
            },
            Some(_) | None => field == "SerialNumber",
        };
        is_known.then_some(Self::Certificate {
            field,
            skip: offset,
            take: limit,
        })
    }

    /// Parses a variable that can have a value for `subject`. The error lists those that can.
    pub(super) fn parse_for(name: &'a str, subject: Subject) -> Result<Self, String> {
        let is_available = |variable: &Self| {
            subject == Subject::Device
                || variable.is_connect_only()
                || matches!(variable, Self::ClientId | Self::SourceIp | Self::Subject)
        };

        Self::parse(name).filter(is_available).ok_or_else(|| {
            let device_variables = match subject {
                Subject::Device => ", ${iot:Connection.Thing.ThingName}, ${iot:Connection.Thing.ThingTypeName}, ${iot:Connection.Thing.Attributes[NAME]}, ${iot:Certificate.Subject.CommonName} and other certificate fields",
                Subject::App => "",
            };
            format!("the variable ${{{name}}} never has a value here; available variables: ${{iot:ClientId}}, ${{aws:SourceIp}}, ${{umbel:Subject}}{device_variables}")
        })
    }

    /// Checks a variable that is substituted into a text, and therefore needs exactly one value.
    pub(super) fn check_substitution(name: &'a str, subject: Subject) -> Result<(), String> {
        let variable = Self::parse_for(name, subject)?;
        if variable.is_connect_only() || matches!(variable, Self::Certificate { take: 2.., .. }) {
            return Err(format!("{name} can only be the key of a condition"));
        }
        Ok(())
    }

    /// Whether only the action `iot:Connect` has a value for it.
    pub(super) const fn is_connect_only(self) -> bool {
        matches!(self, Self::ConnectAttributes | Self::LastWillTopic)
    }

    /// Whether the value comes from the device record.
    pub const fn is_in_record(self) -> bool {
        matches!(self, Self::ThingType | Self::ThingAttribute(_))
    }

    /// Returns the value in a device record.
    pub fn read(self, attributes: &Attributes) -> Option<&String> {
        if let Self::ThingAttribute(name) = self {
            return attributes.free_form.get(name);
        }
        attributes
            .device_type
            .as_ref()
            .filter(|_| self == Self::ThingType)
    }
}

/// The values of the policy variables for a connecting client.
#[derive(Clone, Debug)]
pub struct Context {
    /// `${iot:ClientId}`.
    pub client: ClientId,
    /// `${iot:Connection.Thing.ThingName}`: the authenticated device.
    pub thing: Option<DeviceId>,
    /// Values of other variables by name, such as `iot:Certificate.Subject.CommonName`.
    pub variables: BTreeMap<String, String>,
    /// Variables that were looked up because the policy uses them. An empty list means that there is no value.
    pub resolved: Vec<(Arc<str>, Vec<String>)>,
    /// The certificate's record authenticated the client, and its common name did not.
    pub is_registered: bool,
    /// The certificate has no thing, and its client ID must not select the topics of one.
    pub is_detached: bool,
}

impl Context {
    /// Creates a context with only a client ID.
    pub const fn new(client: ClientId) -> Self {
        Self {
            client,
            thing: None,
            variables: BTreeMap::new(),
            resolved: Vec::new(),
            is_registered: false,
            is_detached: false,
        }
    }

    /// Whether the client uses the name of its thing as its ID.
    pub fn is_thing(&self) -> bool {
        self.thing
            .as_ref()
            .is_some_and(|thing| thing.as_str() == self.client.as_str())
    }

    /// Whether the client ID may select the topics of a device.
    pub(super) fn client_id_names_device(&self) -> bool {
        self.is_thing() || self.thing.is_none() && !self.is_detached
    }

    /// Returns the values of a variable, or `None` if it has not been looked up.
    pub fn values(&self, name: &str) -> Option<Vec<&str>> {
        let mut values = self.raw_values(name)?;
        if name.starts_with(COMMON_NAME) {
            for value in &mut values {
                *value = proven_common_name(value, self.thing.as_ref());
            }
        }
        Some(values)
    }

    fn raw_values(&self, name: &str) -> Option<Vec<&str>> {
        Some(match Variable::parse(name) {
            Some(Variable::ClientId) => vec![self.client.as_str()],
            Some(Variable::ThingName) => self.thing.iter().map(DeviceId::as_str).collect(),
            Some(Variable::IsAttached) => vec![if self.is_thing() { "true" } else { "false" }],
            Some(_) | None => match self.variables.get(name) {
                Some(value) => vec![value],
                None => self
                    .resolved
                    .iter()
                    .find(|(key, _)| **key == *name)?
                    .1
                    .iter()
                    .map(String::as_str)
                    .collect(),
            },
        })
    }
}
