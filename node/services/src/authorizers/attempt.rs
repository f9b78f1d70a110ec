//! The credentials that a client sends for an authorizer, and the request of each dialect.

use std::{collections::BTreeMap, net::IpAddr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use hyper::http::request::Parts;
use serde_json::{Map, Value, json};
use umbel_mqtt::authenticate::Credentials;
use umbel_pki::sigv4::percent_decode;

/// Does not implement `Debug`, because it holds a password.
pub(crate) struct Attempt {
    pub(super) address: IpAddr,
    /// `None` over HTTPS.
    pub(super) client_id: Option<String>,
    username: Option<String>,
    pub(super) password: Option<Vec<u8>>,
    /// The headers and the query.
    http: Option<(BTreeMap<String, String>, String)>,
}

fn headers_and_query(request: &Parts) -> (BTreeMap<String, String>, String) {
    // The key is random, and would defeat the cache.
    let headers = request
        .headers
        .iter()
        .filter(|(name, _)| *name != "sec-websocket-key");
    let headers = headers
        .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())));
    (
        headers.collect(),
        request.uri.query().unwrap_or_default().to_owned(),
    )
}

impl Attempt {
    pub(crate) fn from_mqtt(credentials: Credentials<'_>) -> Self {
        Self {
            address: credentials.address,
            client_id: Some(credentials.client_id.to_owned()),
            username: credentials.username.map(str::to_owned),
            password: credentials.password.map(<[u8]>::to_vec),
            http: credentials
                .upgrade
                .map(|request| headers_and_query(&request.0)),
        }
    }

    pub(crate) fn from_https(request: &Parts, address: IpAddr) -> Self {
        Self {
            address,
            client_id: None,
            username: None,
            password: None,
            http: Some(headers_and_query(request)),
        }
    }

    pub(super) fn from_bearer_token(token: &str, address: IpAddr) -> Self {
        Self {
            address,
            client_id: None,
            username: None,
            password: Some(token.into()),
            http: None,
        }
    }

    /// Returns the user name without the metrics that AWS SDKs append. Empty if there is none.
    pub(super) fn user(&self) -> &str {
        let name = self.username.as_deref().unwrap_or_default();
        name.split_once("?SDK=").map_or(name, |(user, _)| user)
    }

    /// Finds a parameter in the headers, in the query, or in the query of the user name.
    pub(super) fn parameter(&self, name: &str) -> Option<String> {
        let header = self
            .http
            .as_ref()
            .and_then(|(headers, _)| headers.get(&name.to_ascii_lowercase()));
        header.cloned().or_else(|| {
            let username_query = self
                .username
                .as_deref()
                .and_then(|user| Some(user.split_once('?')?.1));
            let queries = self
                .http
                .iter()
                .map(|(_, query)| query.as_str())
                .chain(username_query);

            // Some SDKs append their metrics after a second `?`.
            let mut pairs = queries
                .flat_map(|query| query.split(['&', '?']))
                .filter_map(|pair| pair.split_once('='));
            pairs
                .find(|(key, _)| key.eq_ignore_ascii_case(name))
                .map(|(_, value)| percent_decode(value))
        })
    }

    pub(super) fn aws_event(&self, token: Option<String>, is_verified: bool) -> Value {
        let mut data = Map::new();
        if let Some((headers, query)) = &self.http {
            data.insert(
                "http".into(),
                json!({"headers": headers, "queryString": format!("?{query}")}),
            );
        }

        if self.client_id.is_some() {
            let fields = [
                ("clientId", self.client_id.clone()),
                ("username", self.username.clone()),
                (
                    "password",
                    self.password.as_ref().map(|bytes| STANDARD.encode(bytes)),
                ),
            ];
            data.insert(
                "mqtt".into(),
                fields
                    .into_iter()
                    .filter_map(|(name, value)| Some((name, value?)))
                    .collect(),
            );
        }

        let protocols: Value = data.keys().cloned().collect();
        let fields = [
            ("signatureVerified", is_verified.into()),
            ("protocols", protocols),
            ("protocolData", data.into()),
        ];
        fields
            .into_iter()
            .chain(token.map(|token| ("token", Value::from(token))))
            .collect()
    }

    /// Returns `None` if the password is not text.
    pub(super) fn http_body(&self) -> Option<Value> {
        Some(json!({
            "clientid": self.client_id,
            // The service must check the same name that policies use.
            "username": self.user(),
            "password": str::from_utf8(self.password.as_deref().unwrap_or_default()).ok()?,
            "peerhost": self.address,
        }))
    }
}
