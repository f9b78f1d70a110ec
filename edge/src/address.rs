//! Parses and validates addresses and names from user input.

use std::{fmt, net::IpAddr};

use ureq::http::Uri;

use crate::{Error, Result};

const MQTTS_PORT: u16 = 8883;

/// The base URL of the API, without a trailing slash.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) url: String,
    pub(crate) host: String,
    pub(crate) is_tls: bool,
}

impl Server {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let hint = "expected https://HOST:8444";
        let (scheme, rest) = split_scheme(text, "https");
        let url = format!("{scheme}://{rest}");
        let (uri, host) =
            parse_uri_and_host(&url).ok_or_else(|| Error::invalid("the server", hint))?;
        if !matches!(scheme.as_str(), "https" | "http") || uri.query().is_some() {
            return Err(Error::invalid("the server", hint));
        }
        let is_tls = scheme == "https";
        Ok(Self { url, host, is_tls })
    }

    /// Whether the connection is safe from eavesdropping: it uses TLS or loopback.
    pub(crate) fn is_private(&self) -> bool {
        let is_loopback = self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        self.is_tls || is_loopback || self.host == "localhost"
    }
}

/// The address of MQTT over TLS.
#[derive(Clone, Debug)]
pub(crate) struct Broker {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Broker {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let hint = "expected HOST:8883 or mqtts://HOST:8883; only TLS is supported";
        let invalid = || Error::invalid("the MQTT address", hint);
        let (scheme, rest) = split_scheme(text, "mqtts");
        let (uri, host) = parse_uri_and_host(&format!("{scheme}://{rest}")).ok_or_else(invalid)?;
        if !matches!(scheme.as_str(), "mqtts" | "ssl" | "tls") || uri.path().len() > 1 {
            return Err(invalid());
        }
        let port = uri.port_u16().unwrap_or(MQTTS_PORT);
        Ok(Self { host, port })
    }

    /// Returns the default MQTT port on the server's host.
    pub(crate) fn default_for(server: &Server) -> Self {
        Self {
            host: server.host.clone(),
            port: MQTTS_PORT,
        }
    }
}

impl fmt::Display for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(f, "mqtts://[{host}]:{port}")
        } else {
            write!(f, "mqtts://{host}:{port}")
        }
    }
}

fn split_scheme<'a>(text: &'a str, default_scheme: &str) -> (String, &'a str) {
    let text = text.trim();
    let (scheme, rest) = text.split_once("://").unwrap_or((default_scheme, text));
    (scheme.to_ascii_lowercase(), rest.trim_end_matches('/'))
}

/// Parses a URL and its host. Requires a host and a valid port, if any, and rejects user info.
fn parse_uri_and_host(url: &str) -> Option<(Uri, String)> {
    let uri: Uri = url.parse().ok()?;
    let authority = uri.authority()?.as_str();
    let host = uri.host()?;
    let is_valid = !authority.contains('@') && (authority == host || uri.port_u16().is_some());
    let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
    (is_valid && !host.is_empty()).then_some((uri, host))
}

/// Validates the name of a device, shadow or template. The name becomes a topic level and a path segment.
pub(crate) fn check_name(label: &str, name: &str) -> Result<()> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b":_-".contains(&b);
    if (1..=128).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let rule = "it must have 1 to 128 characters of a-z A-Z 0-9 : _ -";
    Err(Error::invalid(format_args!("{label} {name:?}"), rule))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_parse_in_common_forms() {
        let url = |text| Server::parse(text).map(|server| server.url).ok();
        assert_eq!(url(" fleet:8444/ ").unwrap(), "https://fleet:8444");
        assert_eq!(url("HTTPS://fleet/iot/").unwrap(), "https://fleet/iot");
        for wrong in ["", "ftp://fleet", "https://a:b@fleet", "fleet:99999", "a b"] {
            assert_eq!(url(wrong), None, "{wrong}");
        }
        let broker = |text| Broker::parse(text).map(|broker| broker.to_string()).ok();
        assert_eq!(broker("fleet").unwrap(), "mqtts://fleet:8883");
        assert_eq!(broker("ssl://[::1]:443").unwrap(), "mqtts://[::1]:443");
        assert_eq!(broker("mqtt://fleet:1883"), None);
    }
}
