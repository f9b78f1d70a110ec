//! Endpoint discovery for devices.

use axum::{
    http::{HeaderMap, Uri, header, uri::Authority},
    response::Response,
};
use serde_json::json;

use super::{
    error::AwsError,
    input::Parameters,
    routes::{Route, routes},
    wire::json_response,
};

const KINDS: [&str; 4] = [
    "iot:Data-ATS",
    "iot:Data",
    "iot:Jobs",
    "iot:CredentialProvider",
];

pub(super) fn routes() -> Vec<Route> {
    routes! {
        GET "/endpoint" => describe, Authenticated;
    }
}

/// `DescribeEndpoint`: returns the host name that this client used. Callers add the port.
async fn describe(
    parameters: Parameters,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, AwsError> {
    if let Some(kind) = parameters.get("endpointType")
        && !KINDS.contains(&kind)
    {
        let kinds = KINDS.join(", ");
        return Err(AwsError::invalid(format!(
            "endpointType must be one of {kinds}"
        )));
    }

    let host = headers.get(header::HOST);
    let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let host = host.or_else(|| uri.authority().cloned());
    let host = host.ok_or_else(|| AwsError::invalid("the header `host` contains no host name"))?;
    Ok(json_response(json!({ "endpointAddress": host.host() })))
}
