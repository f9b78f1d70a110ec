//! One signed request for each record, in the structured mode of `CloudEvents`.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all, pending};
use http_body_util::Full;
use hyper::{
    Request,
    header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT},
};
use rustls::{ClientConfig, RootCertStore};
use tokio::time::Instant;
use umbel_core::sinks::Webhook;
use umbel_web::{ResponseLimits, WebClient, WebResponse, webhook::SigningKey};

use crate::{
    classify::ErrorClass,
    connection::{Connection, InFlightRecord, Outcome, SendError},
    format::{CLOUD_EVENTS, cloud_event, test_event},
    host::Host,
    record::RecordId,
};

/// Number of concurrent requests. The requests for one device are sequential.
const LANES: u64 = 8;
const BOUNDS: ResponseLimits = ResponseLimits {
    bytes: 200,
    time: Duration::from_secs(15),
};

/// An HTTP endpoint.
pub(crate) struct Endpoint {
    target: Webhook,
    web: WebClient,
    key: Option<SigningKey>,
    host: Arc<dyn Host>,
}

impl Endpoint {
    pub(crate) fn new(
        target: Webhook,
        tls: Option<ClientConfig>,
        host: Arc<dyn Host>,
    ) -> Result<Self, String> {
        let key = target
            .secret
            .as_ref()
            .map(|secret| SigningKey::parse(secret.expose()));
        let plain = || WebClient::new(Some(RootCertStore::empty())).allowing_http();
        Ok(Self {
            key: key
                .transpose()
                .map_err(|error| format!("`secret` {error}"))?,
            web: tls.map_or_else(plain, WebClient::with_tls),
            target,
            host,
        })
    }

    /// Sends records in order, and stops at the first one that needs a retry.
    async fn send_in_order(&self, items: Vec<&mut InFlightRecord>) -> Result<(), SendError> {
        for item in items {
            let request = self.request(item.record.id, cloud_event(&item.record))?;
            item.sent_at = Instant::now();
            let (verdict, failure, said) = match self.web.call(request, BOUNDS).await {
                Ok(answer) if answer.status.is_success() => {
                    item.outcome = Some(Outcome::Delivered);
                    continue;
                },
                Ok(answer) => {
                    let failure = SendError {
                        detail: format!("the endpoint answered {}", answer.status),
                        retry_after: answer.retry_after,
                    };
                    (
                        ErrorClass::from_http(answer.status),
                        failure,
                        self.body_excerpt(&answer),
                    )
                },
                Err(silence) => {
                    let failure = format!("the endpoint does not answer: {silence}").into();
                    let verdict = if silence.was_sent {
                        ErrorClass::Suspect
                    } else {
                        ErrorClass::RetryLater
                    };
                    (verdict, failure, String::new())
                },
            };
            let why = || format!("{}{said}", failure.detail);
            match verdict {
                ErrorClass::DeadLetter => item.outcome = Some(Outcome::Refused(why())),
                ErrorClass::Suspect => {
                    item.record_failure(&why(), self.target.attempts);
                    return Err(failure);
                },
                ErrorClass::RetryLater => return Err(failure),
            }
        }
        Ok(())
    }

    /// Sends one test event, signed like a record.
    pub(crate) async fn test(&self, id: RecordId) -> Result<String, String> {
        let request = self.request(id, test_event(id, self.host.now()))?;
        let answer = self.web.call(request, BOUNDS).await;
        let status = answer
            .map_err(|why| format!("the endpoint does not answer: {why}"))?
            .status;
        let detail = format!("the endpoint answered {status} to a test event");
        if status.is_success() {
            Ok(detail)
        } else {
            Err(detail)
        }
    }

    fn request(&self, id: RecordId, body: String) -> Result<Request<Full<bytes::Bytes>>, String> {
        let mut request = Request::post(&self.target.url)
            .header(CONTENT_TYPE, CLOUD_EVENTS)
            .header(USER_AGENT, concat!("umbel/", env!("CARGO_PKG_VERSION")));
        if let Some(authorization) = &self.target.authorization {
            request = request.header(AUTHORIZATION, authorization.expose());
        }
        if let Some(key) = &self.key {
            let (id, now) = (id.to_string(), self.host.now().seconds());
            for (name, value) in key.headers(&id, now, body.as_bytes()) {
                request = request.header(name, value);
            }
        }
        let request = request.body(Full::from(body));
        request.map_err(|error| format!("cannot build the request: {error}"))
    }

    /// Returns a colon and the start of the response body, for a dead letter. Truncates the body
    /// where it appears to echo the credentials.
    fn body_excerpt(&self, answer: &WebResponse) -> String {
        let mut said = String::from_utf8_lossy(&answer.body).trim().to_owned();
        if let Some(authorization) = &self.target.authorization {
            let token = authorization
                .expose()
                .rsplit(' ')
                .next()
                .unwrap_or_default();
            let beginning = token.get(..6).unwrap_or(token);
            said.truncate(said.find(beginning).unwrap_or(said.len()));
        }
        if said.is_empty() {
            said
        } else {
            format!(": {said}")
        }
    }
}

impl Connection for Endpoint {
    fn batch_max(&self) -> usize {
        256
    }

    fn send<'a>(
        &'a mut self,
        items: &'a mut [InFlightRecord],
    ) -> BoxFuture<'a, Result<(), SendError>> {
        let mut lanes = BTreeMap::<u64, Vec<_>>::new();
        for item in items {
            let mut hasher = DefaultHasher::new();
            item.record.key().hash(&mut hasher);
            lanes.entry(hasher.finish() % LANES).or_default().push(item);
        }
        let this = &*self;
        let sent = join_all(lanes.into_values().map(|lane| this.send_in_order(lane)));
        Box::pin(async move {
            let failures = sent.await.into_iter().filter_map(Result::err);
            failures
                .max_by_key(|failure| failure.retry_after)
                .map_or(Ok(()), Err)
        })
    }

    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }
}
