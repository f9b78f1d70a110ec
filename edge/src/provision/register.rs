//! Provisioning and renewal with `POST /api/v1/devices/register`.

use serde_json::Value;

use super::Grant;
use crate::{
    Error, Result,
    certificate::{self, decode_base64},
    folder::Object,
    http::{Http, JSON},
    key::Key,
};

pub(crate) fn request_certificate(
    http: &Http,
    device: &str,
    key: &Key,
    device_info: &Value,
) -> Result<Grant> {
    let empty = device_info.is_null().then(Object::new);
    let body = device_info.as_object().cloned().or(empty);
    let mut body = body.ok_or_else(|| Error::invalid("the facts", "they must be a JSON object"))?;
    body.insert("device_id".to_owned(), device.into());
    body.insert("csr".to_owned(), key.csr_pem(device)?.into());

    let body = Value::Object(body).to_string();
    let body = Some((JSON, body.as_bytes()));
    let response = http.send("POST", "/api/v1/devices/register", body)?;
    let response = response.error_for_status()?.json()?;

    let read_certificates = |pointer| {
        let text = response.pointer(pointer).and_then(Value::as_str);
        let text = text.and_then(decode_base64).unwrap_or_default();
        certificate::parse(&String::from_utf8_lossy(&text))
    };
    let read_object = |name| response.get(name).and_then(Value::as_object).cloned();
    Ok(Grant {
        cas: read_certificates("/certificate/ca_chain"),
        configuration: read_object("config").unwrap_or_default(),
        endpoints: read_object("broker_endpoints").unwrap_or_default(),
        ..Grant::new(device, key, read_certificates("/certificate/device_cert"))?
    })
}
