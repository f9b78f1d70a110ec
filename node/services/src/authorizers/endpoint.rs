//! Calls one authorizer, within bounds, and caches its decisions.

use std::{collections::HashMap, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http_body_util::Full;
use hyper::{Method, Request, StatusCode, header};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use tokio::time::Instant;
use umbel_actors::{CongestionWindow, QueueOrder, WindowLimits};
use umbel_core::{
    authorizers::{Authorizer, Decision, Dialect},
    catalog::InvalidField,
    time::Timestamp,
};
use umbel_pki::{TokenKey, sigv4::percent_decode};
use umbel_web::{ResponseLimits, WebClient, WebResponse};

use super::Attempt;
use crate::users::verify_jwt;

const LIMITS: ResponseLimits = ResponseLimits {
    bytes: 256 << 10,
    time: Duration::from_secs(5),
};
/// Concurrent requests. A further client waits for `QUEUE_TIMEOUT`, and must then retry.
const REQUESTS_MAX: u16 = 64;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
const CACHED_MAX: usize = 10_000;
/// Cache time of a rejection, and the minimum interval between two downloads of a key set.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// `None` rejects the client. An error means that the authorizer did not decide.
type Outcome = Result<Option<Decision>, String>;
/// Expiry and decision, by the hash of the request.
type Cache = HashMap<Vec<u8>, (Instant, Option<Decision>)>;
type KeySet = Result<Arc<[Value]>, String>;

pub(super) struct Endpoint {
    pub(super) definition: Authorizer,
    client: WebClient,
    signing_keys: Vec<TokenKey>,
    permits: CongestionWindow,
    cache: Mutex<Cache>,
    /// The last download, and its time.
    key_set: tokio::sync::Mutex<Option<(Instant, KeySet)>>,
}

impl Endpoint {
    pub(super) fn new(definition: Authorizer) -> Result<Self, InvalidField> {
        let invalid = |field, detail: &str| InvalidField {
            pointer: format!("/spec/{field}"),
            detail: detail.to_owned(),
        };
        if !definition
            .url
            .parse()
            .is_ok_and(|url| umbel_web::is_private(&url))
            || definition.url.contains('@')
        {
            return Err(invalid(
                "url",
                "must be an https:// URL without a user name; http:// is allowed only for this machine",
            ));
        }
        let keys: Option<_> = definition
            .signing_keys
            .iter()
            .map(|pem| TokenKey::from_pem(pem))
            .collect();
        Ok(Self {
            signing_keys: keys.ok_or_else(|| {
                invalid(
                    "signing_keys",
                    "must be RSA public keys of at least 2,048 bits, in PEM format",
                )
            })?,
            client: WebClient::with_ca(definition.ca.as_deref())
                .map_err(|why| invalid("ca", &why))?,
            definition,
            permits: CongestionWindow::new(WindowLimits::fixed(
                REQUESTS_MAX,
                QueueOrder::AdaptiveLifo,
            )),
            cache: Mutex::default(),
            key_set: tokio::sync::Mutex::default(),
        })
    }

    pub(super) async fn decide(&self, attempt: &Attempt, now: Timestamp) -> Outcome {
        let body = match self.definition.dialect {
            Dialect::Jwt => return self.verify_token(attempt).await,
            Dialect::Aws => self.aws_event(attempt),
            Dialect::Http => attempt.http_body(),
        };
        let Some(body) = body else {
            return Ok(None);
        };
        let key = digest(&SHA256, body.to_string().as_bytes())
            .as_ref()
            .to_vec();
        let cached = self
            .cache
            .lock()
            .get(&key)
            .filter(|(until, _)| Instant::now() < *until)
            .cloned();
        if let Some((_, decision)) = cached {
            return Ok(decision);
        }
        let started = Instant::now();
        let decision = self.call(body, attempt, now).await?;
        let limits = decision.as_ref().map_or([Some(RETRY_AFTER), None], |one| {
            [one.refresh_after, one.until.map(|until| until.since(now))]
        });
        let lifetime = limits
            .into_iter()
            .flatten()
            .fold(self.definition.cache_for, Duration::min);
        let mut cache = self.cache.lock();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        cache.insert(key, (started + lifetime, decision.clone()));
        Ok(decision)
    }

    /// Returns `None` if the token lacks its signature, so that such a client causes no request.
    fn aws_event(&self, attempt: &Attempt) -> Option<Value> {
        let token = self
            .definition
            .token_key
            .as_ref()
            .and_then(|name| attempt.parameter(name));
        if !self.signing_keys.is_empty() {
            let signature = percent_decode(&attempt.parameter("x-amz-customauthorizer-signature")?)
                .replace(['\r', '\n'], "");
            let (signature, token) = (STANDARD.decode(signature).ok()?, token.as_ref()?);
            self.signing_keys
                .iter()
                .find(|key| key.has_signed(token, &signature))?;
        }
        Some(attempt.aws_event(token, !self.signing_keys.is_empty()))
    }

    async fn call(&self, mut body: Value, attempt: &Attempt, now: Timestamp) -> Outcome {
        let is_aws = self.definition.dialect == Dialect::Aws;
        if let Some(event) = body.as_object_mut().filter(|_| is_aws) {
            event.insert(
                "connectionMetadata".into(),
                json!({"id": umbel_core::rules::uuid(rand::random())}),
            );
        }
        let response = self.send(Method::POST, body.to_string()).await?;
        if is_aws {
            return Decision::from_aws(&parse(&response)?, now);
        }
        if response.status.is_client_error() && !response.is_transient() {
            return Ok(None);
        }
        let fields = if response.status == StatusCode::NO_CONTENT {
            json!({"result": "allow"})
        } else {
            parse(&response)?
        };
        let user = attempt
            .username
            .iter()
            .chain(&attempt.client_id)
            .find(|name| !name.is_empty());
        Decision::from_http(&fields, user.map_or("", String::as_str))
    }

    async fn send(&self, method: Method, body: String) -> Result<WebResponse, String> {
        let _permit = self
            .permits
            .acquire(QUEUE_TIMEOUT)
            .await
            .ok_or("too many requests are waiting")?;
        let mut request = Request::builder()
            .method(method)
            .uri(&self.definition.url)
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(value) = &self.definition.authorization {
            request = request.header(header::AUTHORIZATION, value);
        }
        let request = request
            .body(Full::from(body))
            .map_err(|error| error.to_string())?;
        self.client
            .call(request, LIMITS)
            .await
            .map_err(|error| error.detail)
    }

    async fn verify_token(&self, attempt: &Attempt) -> Outcome {
        let Some(Ok(token)) = attempt.password.as_deref().map(str::from_utf8) else {
            return Ok(None);
        };
        let Authorizer {
            issuer,
            audience,
            cache_for,
            is_for_devices,
            ..
        } = &self.definition;
        // The second round finds a key that the issuer has just added.
        for age_max in [RETRY_AFTER.max(*cache_for), RETRY_AFTER] {
            if let Some(claims) = verify_jwt(token, &self.keys(age_max).await?, issuer, audience) {
                let decision = Decision::from_claims(&claims.into())?;
                return Ok(Some(decision).filter(|one| {
                    !is_for_devices || attempt.client_id.as_ref() == Some(&one.principal)
                }));
            }
        }
        Ok(None)
    }

    async fn keys(&self, age_max: Duration) -> KeySet {
        let mut last = self.key_set.lock().await;
        if let Some((at, keys)) = &*last
            && at.elapsed() < if keys.is_ok() { age_max } else { RETRY_AFTER }
        {
            return keys.clone();
        }
        let keys = self
            .send(Method::GET, String::new())
            .await
            .and_then(|response| {
                Ok(parse(&response)?
                    .get("keys")
                    .and_then(Value::as_array)
                    .ok_or("the response has no list `keys`")?
                    .as_slice()
                    .into())
            });
        last.insert((Instant::now(), keys)).1.clone()
    }
}

fn parse(response: &WebResponse) -> Result<Value, String> {
    if response.status != StatusCode::OK {
        return Err(format!("the response has the status {}", response.status));
    }
    serde_json::from_slice(&response.body)
        .map_err(|error| format!("the response is not JSON of at most 256 KiB: {error}"))
}
