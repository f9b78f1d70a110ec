//! AWS fleet provisioning by claim. The private key never leaves the device.
//!
//! The server identifies a device by the certificate that it issued, and does not register a second one under the same name. The
//! device therefore saves the certificate before it registers.

use std::{collections::BTreeMap, path::Path};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Grant;
use crate::{
    Error, Result,
    certificate::{self, Chain},
    files,
    key::Key,
    mqtt::MqttConnection,
};

const CREATE: &str = "$aws/certificates/create-from-csr/json";
/// Maximum number of certificates kept from interrupted runs. One of them may already be registered.
const TICKETS_MAX: usize = 8;

/// A fleet provisioning request.
pub(crate) struct Claim<'a> {
    pub(crate) connection: &'a MqttConnection,
    pub(crate) template: &'a str,
    pub(crate) parameters: &'a BTreeMap<String, String>,
    /// The expected device ID, if known.
    pub(crate) device: Option<&'a str>,
    pub(crate) key: &'a Key,
}

/// A certificate that is not registered yet, and its ownership token, which is valid for an hour.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Ticket {
    certificate_pem: String,
    certificate_ownership_token: String,
}

impl Claim<'_> {
    /// Renews the certificate of a registered device, which can safely start over at any time.
    pub(crate) fn renew(&self) -> Result<Grant> {
        self.subscribe()?;
        self.redeem(&self.create_ticket()?)
    }

    /// Provisions a new device. `lookup_device_id` connects with a certificate and returns the device ID that the server assigns.
    pub(super) fn enrol(
        &self,
        tickets_path: &Path,
        lookup_device_id: impl Fn(&Chain) -> Option<String>,
    ) -> Result<Grant> {
        self.subscribe()?;
        let mut tickets: Vec<Ticket> = files::read_json(tickets_path)
            .ok()
            .flatten()
            .unwrap_or_default();
        tickets.retain(|ticket| ticket.chain().is_some_and(|chain| self.key.matches(&chain)));

        for ticket in &tickets {
            match self.redeem(ticket) {
                Err(error) if error.status().is_some() && !error.is_transient() => {},
                result => return result,
            }
            // The token has expired, possibly after a successful registration.
            if let Some(device_id) = ticket.chain().as_ref().and_then(&lookup_device_id) {
                return self.grant(&device_id, ticket);
            }
        }

        tickets.truncate(TICKETS_MAX - 1);
        tickets.insert(0, self.create_ticket()?);
        files::write_json(tickets_path, &tickets)?;

        let result = self.redeem(&tickets.remove(0));
        if result
            .as_ref()
            .is_err_and(|error| error.status().is_some() && !error.is_transient())
        {
            files::write_json(tickets_path, &tickets)?;
        }
        result
    }

    fn topic(&self) -> String {
        format!(
            "$aws/provisioning-templates/{}/provision/json",
            self.template
        )
    }

    fn subscribe(&self) -> Result<()> {
        let response_topics =
            |topic: &str| ["accepted", "rejected"].map(|outcome| format!("{topic}/{outcome}"));
        self.connection
            .subscribe(&[response_topics(CREATE), response_topics(&self.topic())].concat())
    }

    fn create_ticket(&self) -> Result<Ticket> {
        let csr = self.key.csr_pem(self.device.unwrap_or("device"))?;
        let response = self
            .connection
            .request(CREATE, &json!({ "certificateSigningRequest": csr }))?;
        serde_json::from_value(response)
            .map_err(|_error| Error::protocol("it has no certificate and token"))
    }

    fn redeem(&self, ticket: &Ticket) -> Result<Grant> {
        let token = &ticket.certificate_ownership_token;
        let body = json!({ "certificateOwnershipToken": token, "parameters": self.parameters });
        let response = self.connection.request(&self.topic(), &body)?;
        let device_id = response.get("thingName").and_then(Value::as_str);
        let device_id = device_id.ok_or_else(|| Error::protocol("it has no thingName"))?;
        let configuration = response
            .get("deviceConfiguration")
            .and_then(Value::as_object);
        Ok(Grant {
            configuration: configuration.cloned().unwrap_or_default(),
            ..self.grant(device_id, ticket)?
        })
    }

    fn grant(&self, device_id: &str, ticket: &Ticket) -> Result<Grant> {
        if self.device.is_some_and(|expected| expected != device_id) {
            let reason = format!("the template names this device {device_id:?}");
            return Err(Error::invalid("the device id", reason));
        }
        Grant::new(
            device_id,
            self.key,
            certificate::parse(&ticket.certificate_pem),
        )
    }
}

impl Ticket {
    fn chain(&self) -> Option<Chain> {
        Chain::from_certificates(certificate::parse(&self.certificate_pem))
    }
}
