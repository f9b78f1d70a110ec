//! MQTT over WebSocket (MQTT 5.0, 6): a byte stream split arbitrarily into binary messages.

mod forwarded;
mod frames;
mod stream;

use std::net::IpAddr;

use thiserror::Error;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};
use tokio_tungstenite::{
    accept_hdr_async_with_config,
    tungstenite::{
        self,
        handshake::server::{ErrorResponse, Request, Response},
        http::{HeaderMap, HeaderValue, StatusCode, header},
        protocol::WebSocketConfig,
    },
};

pub(crate) use self::{
    frames::WebSocketEnd,
    stream::{WebSocketBytes, ended},
};
use crate::{limits::Limits, peer::UpgradeRequest};

/// Subprotocols, in our order of preference. The second is what clients of 3.1 ask for.
const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];

/// Accepted request paths: the one that AWS uses, and common alternatives.
const PATHS: [&str; 3] = ["/mqtt", "/ws", "/"];

/// Read buffer of a handshake; the library allocates it at once.
const READ_BUFFER_BYTES: usize = 1_024;

/// Matches every origin on this machine.
const LOCAL: &str = "localhost";

/// The allowed browser origins. Other clients send no `Origin` and are not affected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins {
    allowed: Vec<String>,
    checks_host: bool,
}

impl Origins {
    /// Allows pages of the same host and port, and of `allowed` (as `https://host:port`; `localhost`: those this machine
    /// serves itself, on any port; `*`: all).
    pub const fn new(allowed: Vec<String>) -> Self {
        Self {
            allowed,
            checks_host: false,
        }
    }

    /// Accepts only an IP address or `localhost` as `Host`, unless the origin is listed. This protects a listener without
    /// authentication from DNS rebinding, where a foreign page has the same origin.
    #[must_use]
    pub const fn with_host_check(mut self, checks_host: bool) -> Self {
        self.checks_host = checks_host;
        self
    }

    fn allow(&self, headers: &HeaderMap) -> bool {
        let host = headers
            .get(header::HOST)
            .map(|host| host.to_str().unwrap_or("?"));
        let is_host_allowed = !self.checks_host || host.is_none_or(is_address_or_localhost);
        let Some(origin) = headers.get(header::ORIGIN) else {
            return is_host_allowed;
        };
        let Ok(origin) = origin.to_str() else {
            return false;
        };

        let authority = origin.split_once("://").map(|(_, authority)| authority);
        let is_listed = self.allowed.iter().any(|allowed| match allowed.as_str() {
            "*" => true,
            LOCAL => authority.is_some_and(is_local),
            allowed => allowed.eq_ignore_ascii_case(origin),
        });
        if is_listed {
            return true;
        }

        is_host_allowed
            && matches!((host, authority), (Some(host), Some(origin)) if host.eq_ignore_ascii_case(origin))
    }
}

/// Returns whether the host is a loopback name or address.
fn is_local(authority: &str) -> bool {
    let name = without_port(authority);
    name.eq_ignore_ascii_case(LOCAL) || name == "127.0.0.1" || name == "[::1]"
}

fn is_address_or_localhost(authority: &str) -> bool {
    let name = without_port(authority);
    name.eq_ignore_ascii_case(LOCAL) || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => authority,
    }
}

#[derive(Debug, Error)]
pub(crate) enum UpgradeError {
    #[error("websocket handshake failed: {0}")]
    Handshake(Box<tungstenite::Error>),
    #[error("websocket handshake timed out")]
    Timeout,
    #[error("websocket upgrade rejected: {0}")]
    Forbidden(String),
}

/// Handles an upgrade request that `check_upgrade` accepts. Also returns the client address that a reverse proxy reports.
pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    origins: &Origins,
    limits: &Limits,
    check_upgrade: impl FnOnce(UpgradeRequest) -> Result<(), String> + Unpin,
) -> Result<(WebSocketBytes<S>, Option<IpAddr>), UpgradeError> {
    let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
    let mut forwarded_ip = None;
    let mut rejection = None;

    let validate = |request: &Request, response| {
        forwarded_ip = forwarded::client(request.headers());
        let response = validate_upgrade(request, response, origins)?;
        rejection = check_upgrade(UpgradeRequest(request.clone().into_parts().0)).err();
        if rejection.is_some() {
            return Err(error_response(StatusCode::FORBIDDEN));
        }
        Ok(response)
    };

    let upgrade = accept_hdr_async_with_config(stream, validate, Some(config));
    match timeout(limits.handshake_timeout, upgrade).await {
        // The library does not read past the upgrade request. From here on, frames are parsed as
        // they arrive.
        Ok(Ok(socket)) => Ok((WebSocketBytes::new(socket.into_inner()), forwarded_ip)),
        Ok(Err(error)) => Err(rejection.map_or_else(
            || UpgradeError::Handshake(Box::new(error)),
            UpgradeError::Forbidden,
        )),
        Err(_) => Err(UpgradeError::Timeout),
    }
}

fn validate_upgrade(
    request: &Request,
    mut response: Response,
    origins: &Origins,
) -> Result<Response, ErrorResponse> {
    if !PATHS.contains(&request.uri().path()) {
        return Err(error_response(StatusCode::NOT_FOUND));
    }
    if !origins.allow(request.headers()) {
        return Err(error_response(StatusCode::FORBIDDEN));
    }

    let offered = request.headers().get_all(header::SEC_WEBSOCKET_PROTOCOL);
    let offered: Vec<&str> = offered
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(str::trim)
        .collect();
    // The client must offer the subprotocol (MQTT-6.0.0-3), and the response names the selected one
    // (MQTT-6.0.0-4).
    let Some(subprotocol) = SUBPROTOCOLS
        .into_iter()
        .find(|supported| offered.contains(supported))
    else {
        return Err(error_response(StatusCode::BAD_REQUEST));
    };

    let subprotocol = HeaderValue::from_static(subprotocol);
    response
        .headers_mut()
        .insert(header::SEC_WEBSOCKET_PROTOCOL, subprotocol);
    Ok(response)
}

fn error_response(status: StatusCode) -> ErrorResponse {
    let mut response = ErrorResponse::new(None);
    *response.status_mut() = status;
    response
}
