//! One signed request for each record: a `CloudEvents` event, the plain payload, or a call to AWS.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all, pending};
use http_body_util::Full;
use hyper::{
    Request,
    header::{CONTENT_TYPE, USER_AGENT},
};
use rustls::{ClientConfig, RootCertStore};
use tokio::time::Instant;
use umbel_core::sinks::{AwsTarget, Webhook, WebhookProtocol};
use umbel_web::{ResponseLimits, WebClient, WebResponse, webhook::SigningKey};

use crate::{
    aws::{self, AwsError},
    classify::ErrorClass,
    connection::{Connection, InFlightRecord, Outcome, SendError},
    format::{CLOUD_EVENTS, cloud_event, plain_content_type, raw_payload, test_event},
    host::Host,
    record::RecordId,
};

/// Number of concurrent requests. The requests for one device are sequential.
const LANES: u64 = 8;
/// One sink serves all functions or queues of a region.
const AWS_LANES: u64 = 64;
const EXCERPT_BYTES_MAX: usize = 200;
const RESPONSE_LIMITS: ResponseLimits = ResponseLimits {
    body_bytes_max: 1024,
    timeout: Duration::from_secs(15),
};

/// Records that are sent sequentially, by function or queue.
type Lane<'a> = BTreeMap<Option<String>, Vec<&'a mut InFlightRecord>>;

/// An HTTP endpoint.
pub(crate) struct Endpoint {
    target: Webhook,
    web_client: WebClient,
    signing_key: Option<SigningKey>,
    host: Arc<dyn Host>,
}

impl Endpoint {
    pub(crate) fn new(
        target: Webhook,
        tls: Option<ClientConfig>,
        host: Arc<dyn Host>,
    ) -> Result<Self, String> {
        let signing_key = target
            .secret
            .as_ref()
            .map(|secret| SigningKey::parse(secret.expose()));
        let http_client = || WebClient::new(Some(RootCertStore::empty())).allowing_http();
        Ok(Self {
            signing_key: signing_key
                .transpose()
                .map_err(|error| format!("`secret` {error}"))?,
            web_client: tls.map_or_else(http_client, WebClient::with_tls),
            target,
            host,
        })
    }

    /// A failure stops only the records of the same function or queue.
    async fn send_lane(&self, mut lane: Lane<'_>) -> Vec<SendError> {
        let mut failures = Vec::new();
        while let Some((_, items)) = lane.pop_first() {
            if let Err(failure) = self.send_in_order(items).await {
                failures.push(failure);
            }
        }
        failures
    }

    /// Sends records in order, and stops at the first one that needs a retry.
    async fn send_in_order(&self, items: Vec<&mut InFlightRecord>) -> Result<(), SendError> {
        for item in items {
            let record = &item.record;
            let request = match &self.target.protocol {
                WebhookProtocol::CloudEvents => {
                    self.request(record.id, CLOUD_EVENTS, cloud_event(record).into())?
                },
                WebhookProtocol::Plain => {
                    self.request(record.id, plain_content_type(record), raw_payload(record))?
                },
                WebhookProtocol::Aws(target) => match self.aws_builder(target).delivery(record) {
                    Ok(request) => request,
                    Err(reason) => {
                        item.outcome = Some(Outcome::Refused(reason));
                        continue;
                    },
                },
            };

            item.sent_at = Instant::now();
            let (error_class, failure, excerpt) =
                match self.web_client.call(request, RESPONSE_LIMITS).await {
                    Ok(response) if response.status.is_success() => {
                        item.outcome = Some(Outcome::Delivered);
                        continue;
                    },
                    Ok(response) => {
                        let (class, failure) =
                            self.classify(&response, aws::resource_of(&item.record));
                        (class, failure, self.body_excerpt(&response))
                    },
                    Err(error) => {
                        let failure = format!("the endpoint does not answer: {error}").into();
                        let error_class = if error.was_sent {
                            ErrorClass::Suspect
                        } else {
                            ErrorClass::RetryLater
                        };
                        (error_class, failure, String::new())
                    },
                };

            let reason = || format!("{}{excerpt}", failure.detail);
            match error_class {
                ErrorClass::DeadLetter => item.outcome = Some(Outcome::Refused(reason())),
                ErrorClass::Suspect => {
                    item.record_failure(&reason(), self.target.max_attempts);
                    return Err(failure);
                },
                ErrorClass::RetryLater => return Err(failure),
            }
        }
        Ok(())
    }

    fn classify(&self, response: &WebResponse, resource: Option<&str>) -> (ErrorClass, SendError) {
        let (class, cause) = match self.target.aws() {
            Some(target) => {
                let error = AwsError::from_response(response);
                (
                    error.class(target),
                    aws::failure_suffix(target, resource, response),
                )
            },
            None => (ErrorClass::from_http(response.status), String::new()),
        };
        let failure = SendError {
            detail: format!("the endpoint answered {}{cause}", response.status),
            retry_after: response.retry_after,
        };
        (class, failure)
    }

    fn aws_builder<'a>(&'a self, target: &'a AwsTarget) -> aws::RequestBuilder<'a> {
        aws::RequestBuilder {
            target,
            endpoint: &self.target.url,
            now: self.host.now(),
        }
    }

    /// Sends one test request, signed like a record.
    pub(crate) async fn test(
        mut self,
        id: RecordId,
        resource: Option<&str>,
    ) -> Result<String, String> {
        if let WebhookProtocol::Aws(target) = &mut self.target.protocol
            && target.resource.is_none()
        {
            target.resource = resource.map(str::to_owned);
        }

        let request = match self.target.aws() {
            Some(target) => self.aws_builder(target).test_request()?,
            None => self.request(id, CLOUD_EVENTS, test_event(id, self.host.now()).into())?,
        };
        let response = self.web_client.call(request, RESPONSE_LIMITS).await;
        let response =
            response.map_err(|error| format!("the endpoint does not answer: {error}"))?;
        if let Some(target) = self.target.aws() {
            return aws::test_result(target, &response);
        }

        let status = response.status;
        let detail = format!("the endpoint answered {status} to a test event");
        if status.is_success() {
            Ok(detail)
        } else {
            Err(detail)
        }
    }

    fn request(
        &self,
        id: RecordId,
        content_type: &str,
        body: Bytes,
    ) -> Result<Request<Full<Bytes>>, String> {
        let mut request = Request::post(&self.target.url)
            .header(CONTENT_TYPE, content_type)
            .header("umbel-id", id.to_string())
            .header(USER_AGENT, concat!("umbel/", env!("CARGO_PKG_VERSION")));

        if let Some(authorization) = &self.target.authorization {
            let name = self.target.authorization_header.as_deref();
            request = request.header(name.unwrap_or("authorization"), authorization.expose());
        }
        if let Some(key) = &self.signing_key {
            let id = id.to_string();
            let now = self.host.now().seconds();
            for (name, value) in key.headers(&id, now, &body) {
                request = request.header(name, value);
            }
        }

        let request = request.body(Full::new(body));
        request.map_err(|error| format!("cannot build the request: {error}"))
    }

    /// Returns a colon and the start of the response body, for a dead letter. Truncates the body
    /// where it appears to echo the credentials.
    fn body_excerpt(&self, response: &WebResponse) -> String {
        let mut excerpt = String::from_utf8_lossy(&response.body).trim().to_owned();
        excerpt.truncate(excerpt.floor_char_boundary(EXCERPT_BYTES_MAX));

        let session_token = self
            .target
            .aws()
            .and_then(|target| target.session_token.as_ref());
        if let Some(authorization) = self.target.authorization.as_ref().or(session_token) {
            let token = authorization
                .expose()
                .rsplit(' ')
                .next()
                .unwrap_or_default();
            let token_prefix = token.get(..6).unwrap_or(token);
            excerpt.truncate(excerpt.find(token_prefix).unwrap_or(excerpt.len()));
        }

        if excerpt.is_empty() {
            excerpt
        } else {
            format!(": {excerpt}")
        }
    }
}

impl Connection for Endpoint {
    fn batch_max(&self) -> usize {
        256
    }

    fn has_independent_destinations(&self) -> bool {
        self.target
            .aws()
            .is_some_and(|target| target.resource.is_none())
    }

    fn send<'a>(
        &'a mut self,
        items: &'a mut [InFlightRecord],
    ) -> BoxFuture<'a, Result<(), SendError>> {
        let lane_count = self.target.aws().map_or(LANES, |_| AWS_LANES);
        let mut lanes = BTreeMap::<u64, Lane<'_>>::new();
        for item in items {
            let mut hasher = DefaultHasher::new();
            item.ordering_key().hash(&mut hasher);
            let lane = lanes.entry(hasher.finish() % lane_count).or_default();
            let resource = aws::resource_of(&item.record).map(str::to_owned);
            lane.entry(resource).or_default().push(item);
        }

        let endpoint = &*self;
        let lane_results = join_all(lanes.into_values().map(|lane| endpoint.send_lane(lane)));
        Box::pin(async move {
            let failures = lane_results.await.into_iter().flatten();
            failures
                .max_by_key(|failure| failure.retry_after)
                .map_or(Ok(()), Err)
        })
    }

    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }
}
