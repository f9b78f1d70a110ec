//! Requests that are not JSON calls of the API.

use std::time::Duration;

use http_body_util::Full;
use hyper::{Method, Request, body::Bytes};
use serde_json::Value;
use tokio::time::timeout;

use super::{Client, CommandError, PreparedRequest, REQUEST_TIMEOUT, Reply};

/// Longer than the server's limit for an upload.
const UPLOAD_TIMEOUT: Duration = Duration::from_mins(11);

impl Client {
    /// Sends a file with PUT.
    pub async fn upload(
        &self,
        path: &[&str],
        query: &[(&'static str, String)],
        body: Bytes,
    ) -> Result<Value, CommandError> {
        Box::pin(self.send_file(Method::PUT, path, query, body)).await
    }

    pub(crate) async fn send_file(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&'static str, String)],
        body: Bytes,
    ) -> Result<Value, CommandError> {
        let request = PreparedRequest {
            method,
            uri: self.uri(path, query),
            content_type: Some("application/octet-stream"),
            precondition: None,
            body,
        };
        let response = timeout(UPLOAD_TIMEOUT, self.send_authenticated(&request)).await;
        let reply = self
            .read(response.map_err(|_elapsed| self.no_response("no answer in time"))??)
            .await?;
        if (200..300).contains(&reply.status) {
            Ok(reply.body)
        } else {
            Err(CommandError::from_response(reply.status, &reply.body))
        }
    }

    /// Sends a request as it is, without credentials. Also returns the header `x-amzn-errortype`.
    pub(crate) async fn send_to_aws(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<(Reply, String), String> {
        let exchange = async {
            let response = self
                .pool
                .request(request)
                .await
                .map_err(|error| root_cause(&error))?;
            let error_type = response
                .headers()
                .get("x-amzn-errortype")
                .and_then(|name| name.to_str().ok())
                .unwrap_or_default()
                .to_owned();
            Ok((
                self.read(response)
                    .await
                    .map_err(|_error| "the response is incomplete")?,
                error_type,
            ))
        };

        timeout(REQUEST_TIMEOUT, exchange)
            .await
            .map_err(|_elapsed| "no answer in time")?
    }
}

/// Returns the innermost error, which users can act on: "connection refused", not "client error".
pub(super) fn root_cause(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
