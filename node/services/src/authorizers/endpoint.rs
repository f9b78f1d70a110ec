//! Decides about a client with one authorizer: calls its service, or verifies a token with its keys.

use std::{sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http_body_util::Full;
use hyper::{Method, Request, StatusCode, header};
use serde_json::{Value, json};
use umbel_core::{
    authorizers::{Authorizer, Decision, Dialect},
    catalog::InvalidField,
    ids::Name,
    time::Timestamp,
};
use umbel_pki::{TokenKey, sigv4::percent_decode};
use umbel_web::{ResponseLimits, WebClient, WebResponse};

use super::{Attempt, Outcome, Purpose, Refusal, call_limiter::CallLimiter, key_cache::KeyCache};
use crate::jwt::{ExpectedClaims, KeySet, UnverifiedToken};

pub(super) const DOWNLOAD_FAILURES: &str = "umbel_authorizer_key_download_failures_total";
const LIMITS: ResponseLimits = ResponseLimits {
    body_bytes_max: 256 << 10,
    timeout: Duration::from_secs(5),
};

pub(super) struct Endpoint {
    definition: Authorizer,
    client: WebClient,
    signing_keys: Vec<TokenKey>,
    call_limiter: CallLimiter,
    key_cache: KeyCache,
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
            .is_ok_and(|url| umbel_web::is_secure_url(&url))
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
                .map_err(|reason| invalid("ca", &reason))?,
            call_limiter: CallLimiter::new(),
            key_cache: KeyCache::new(definition.cache_for),
            definition,
        })
    }

    /// Fails if the token lacks its signature, so that such a client causes no request.
    pub(super) fn aws_event(&self, attempt: &Attempt) -> Result<Value, &'static str> {
        let token_key = self.definition.token_key.as_ref();
        let token = token_key.and_then(|name| attempt.parameter(name));

        if !self.signing_keys.is_empty() {
            let token = token
                .as_ref()
                .ok_or("the parameter that `token_key` names is missing")?;
            let signature = attempt
                .parameter("x-amz-customauthorizer-signature")
                .ok_or("`x-amz-customauthorizer-signature` is missing")?;
            let signature = STANDARD
                .decode(percent_decode(&signature).replace(['\r', '\n'], ""))
                .or(Err("`x-amz-customauthorizer-signature` is not base64"))?;

            if !self
                .signing_keys
                .iter()
                .any(|key| key.has_signed(token, &signature))
            {
                return Err("none of the `signing_keys` has signed the token");
            }
        }

        Ok(attempt.aws_event(token, !self.signing_keys.is_empty()))
    }

    pub(super) async fn call(
        &self,
        mut body: Value,
        attempt: &Attempt,
        purpose: Purpose,
        now: Timestamp,
    ) -> Outcome {
        let _permit = match purpose {
            Purpose::Authenticate => {
                // The query of a user name does not identify an account.
                let user = attempt.user().split('?').next().unwrap_or_default();
                let permit = self.call_limiter.acquire(attempt.address, user).await;
                Some(permit.map_err(Refusal::Undecided)?)
            },
            Purpose::Refresh => None,
        };

        let is_aws = self.definition.dialect == Dialect::Aws;
        if let Some(event) = body.as_object_mut().filter(|_| is_aws) {
            event.insert(
                "connectionMetadata".into(),
                json!({"id": umbel_core::rules::uuid(rand::random())}),
            );
        }
        let response = self.send(Method::POST, body.to_string()).await;
        let response = response.map_err(Refusal::Undecided)?;

        let decision = if is_aws {
            parse_json_response(&response).and_then(|result| Decision::from_aws(&result, now))
        } else {
            self.read_http(&response, attempt)
        };
        decision
            .map_err(Refusal::Undecided)?
            .map(Arc::new)
            .ok_or_else(|| {
                let status = response.status.as_u16();
                Refusal::Rejected(format!(
                    "the service rejected the client (HTTP status {status})"
                ))
            })
    }

    fn read_http(
        &self,
        response: &WebResponse,
        attempt: &Attempt,
    ) -> Result<Option<Decision>, String> {
        if response.status.is_client_error() && !response.is_transient() {
            return Ok(None);
        }

        let fields = if response.status == StatusCode::NO_CONTENT {
            json!({"result": "allow"})
        } else {
            parse_json_response(response)?
        };
        let mut decision = Decision::from_http(&fields, attempt.user())?;

        // The service has verified the ID of a device. An app could choose a user's name as its ID.
        if let Some(decision) = &mut decision
            && decision.principal.is_empty()
            && self.definition.is_for_devices
        {
            decision.principal = attempt.client_id.clone().unwrap_or_default();
        }
        Ok(decision)
    }

    async fn send(&self, method: Method, body: String) -> Result<WebResponse, String> {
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

    pub(super) async fn verify_token(
        &self,
        name: &Name,
        attempt: &Attempt,
        now: Timestamp,
    ) -> Outcome {
        let Some(Ok(text)) = attempt.password.as_deref().map(str::from_utf8) else {
            return Err(Refusal::Rejected("the password must be a token".to_owned()));
        };

        let expected = ExpectedClaims {
            issuer: &self.definition.issuer,
            audience: &self.definition.audience,
            audience_claim: &self.definition.audience_claim,
            now,
        };
        let token = UnverifiedToken::parse(text, &expected).map_err(Refusal::Rejected)?;
        let claims = self
            .key_cache
            .verify(&token, Box::pin(self.download_keys(name)))
            .await?;

        let decision = Decision::from_claims(claims).map_err(Refusal::Rejected)?;
        if self.definition.is_for_devices && attempt.client_id != decision.subject {
            return Err(Refusal::Rejected(format!(
                "the client ID must be the token's `sub` {:?}",
                decision.principal
            )));
        }
        Ok(Arc::new(decision))
    }

    async fn download_keys(&self, name: &Name) -> Result<KeySet, String> {
        let response = self.send(Method::GET, String::new()).await;
        let keys = response.and_then(|response| {
            let document = parse_json_response(&response)?;
            let jwks = document.get("keys").and_then(Value::as_array);
            Ok(KeySet::new(jwks.ok_or("the response has no list `keys`")?))
        });
        if let Err(error) = &keys {
            metrics::counter!(DOWNLOAD_FAILURES, "authorizer" => name.to_string()).increment(1);
            tracing::warn!(authorizer = %name, error, "cannot download the key set");
        }
        keys
    }
}

fn parse_json_response(response: &WebResponse) -> Result<Value, String> {
    if response.status != StatusCode::OK {
        return Err(format!("the response has the status {}", response.status));
    }
    serde_json::from_slice(&response.body)
        .map_err(|error| format!("the response is not JSON of at most 256 KiB: {error}"))
}
