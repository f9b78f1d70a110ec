//! The door of AWS fleet provisioning, with a key that never leaves the device.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Grant;
use crate::{Error, Result, certificate, key::Key, mqtt::Link};

const CREATE: &str = "$aws/certificates/create-from-csr/json";

pub(crate) fn ask(
    link: &Link,
    (template, parameters): (&str, &BTreeMap<String, String>),
    device: Option<&str>,
    key: &Key,
) -> Result<Grant> {
    let provision = format!("$aws/provisioning-templates/{template}/provision/json");
    let answers = [CREATE, &provision]
        .map(|topic| ["accepted", "rejected"].map(|word| format!("{topic}/{word}")));
    link.subscribe(answers.as_flattened())?;
    let request = key.request_pem(device.unwrap_or("device"))?;
    let made = link.request(CREATE, &json!({ "certificateSigningRequest": request }))?;
    let token = text(&made, "certificateOwnershipToken")?;
    let body = json!({ "certificateOwnershipToken": token, "parameters": parameters });
    let given = link.request(&provision, &body)?;
    let name = text(&given, "thingName")?;
    if device.is_some_and(|asked| asked != name) {
        let reason = format!("the template calls this device {name:?}");
        return Err(Error::invalid("the device id", reason));
    }
    let configuration = given.get("deviceConfiguration").and_then(Value::as_object);
    Ok(Grant {
        configuration: configuration.cloned().unwrap_or_default(),
        ..Grant::new(
            name,
            key,
            certificate::parse(text(&made, "certificatePem")?),
        )?
    })
}

fn text<'a>(answer: &'a Value, name: &str) -> Result<&'a str> {
    let text = answer.get(name).and_then(Value::as_str);
    text.ok_or_else(|| Error::protocol(format_args!("it has no {name}")))
}
