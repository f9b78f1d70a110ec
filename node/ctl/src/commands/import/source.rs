//! Reads an AWS account. It makes no call that changes anything.

use std::{cell::Cell, collections::BTreeMap, env, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::{Method, Request};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until};
use umbel_core::{
    backoff::{Backoff, Jitter},
    import::{Failure, SourceId},
};
use umbel_pki::sigv4::{AccessKey, percent_encode};

use super::{AwsArgs, Outcome, str_at};
use crate::{
    clock,
    commands::{
        client::{Client, Reply},
        connection::Target,
        failure::CommandError,
    },
};

pub(super) const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(200),
    max: Duration::from_secs(20),
    jitter: Jitter::None,
};
/// Attempts after errors, about 25 s in total. Throttled calls get about five minutes.
pub(super) const ATTEMPTS: u32 = 8;
const THROTTLED_ATTEMPTS: u32 = 22;
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
const CONCURRENCY: usize = 16;
/// Errors that concern the credentials or the account, and not the requested item.
const FATAL_ERRORS: [&str; 4] = [
    "ExpiredToken",
    "UnrecognizedClient",
    "InvalidSignature",
    "Throttling",
];

pub(super) const GET_POLICY: Operation = operation("GetPolicy", "/policies/{}", "policyDocument");
pub(super) const GET_RULE: Operation = operation("GetTopicRule", "/rules/{}", "rule");
pub(super) const DESCRIBE_GROUP: Operation =
    operation("DescribeThingGroup", "/thing-groups/{}", "");
pub(super) const DESCRIBE_TEMPLATE: Operation = operation(
    "DescribeProvisioningTemplate",
    "/provisioning-templates/{}",
    "",
);
pub(super) const DESCRIBE_CERTIFICATE: Operation = operation(
    "DescribeCertificate",
    "/certificates/{}",
    "certificateDescription",
);
const FIRST_THING: Operation = operation("ListThings", "/things?maxResults=1", "things");

/// A read-only call.
#[derive(Clone, Copy)]
pub(super) struct Operation {
    pub(super) name: &'static str,
    /// `{}` stands for an argument.
    pub(super) path: &'static str,
    /// The field of the response that holds the result.
    pub(super) field: &'static str,
}

pub(super) const fn operation(
    name: &'static str,
    path: &'static str,
    field: &'static str,
) -> Operation {
    Operation { name, path, field }
}

/// Separates the failure of one item from the errors that stop the import.
pub(super) fn skip_unless_fatal<T>(result: Outcome<T>) -> Outcome<Result<T, Failure>> {
    match result {
        Err(CommandError::Refused { status, detail })
            if status != 429
                && !FATAL_ERRORS
                    .iter()
                    .any(|name| detail.contains(&format!("source: {name}"))) =>
        {
            Ok(Err(Failure::Skipped(format!("{detail} ({status})"))))
        },
        result => result.map(Ok),
    }
}

/// Reads items concurrently, and returns the results in order.
pub(super) async fn read_each<'a, I, T, F: Future<Output = Outcome<T>>>(
    items: &'a [I],
    read: impl FnMut(&'a I) -> F,
) -> Outcome<Vec<Result<T, Failure>>> {
    stream::iter(items)
        .map(read)
        .buffered(CONCURRENCY)
        .map(skip_unless_fatal)
        .try_collect()
        .await
}

/// AWS has a quota for each operation. Throttling doubles the interval between calls, and each success shortens it a little.
struct Pace {
    next_call_at: Instant,
    interval: Duration,
    slowed_at: Instant,
}

pub(super) struct Source {
    client: Client,
    key: AccessKey,
    region: String,
    control_url: String,
    data_url: String,
    /// A call has failed since the last check.
    has_failed: Cell<bool>,
    rate_limits: Mutex<BTreeMap<&'static str, Pace>>,
}

impl Source {
    pub(super) async fn connect(args: &AwsArgs) -> Result<Self, CommandError> {
        #[expect(clippy::disallowed_methods, reason = "secrets must not be arguments")]
        let non_empty_env = |name| {
            env::var(name)
                .ok()
                .map(|value| value.trim().to_owned())
                .filter(|value| !value.is_empty())
        };
        let (Some(id), Some(secret)) = (
            non_empty_env("AWS_ACCESS_KEY_ID"),
            non_empty_env("AWS_SECRET_ACCESS_KEY"),
        ) else {
            return Err(CommandError::Usage("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; for a profile, run: eval \"$(aws configure export-credentials --format env)\"".to_owned()));
        };

        let suffix = if args.region.starts_with("cn-") {
            ".cn"
        } else {
            ""
        };
        let control_url = args
            .endpoint_url
            .clone()
            .unwrap_or_else(|| format!("https://iot.{}.amazonaws.com{suffix}", args.region));
        let control_url = control_url.trim_end_matches('/').to_owned();

        let mut source = Self {
            client: Client::for_target(&Target {
                ca: args.source_ca.clone(),
                ..Target::anonymous(&control_url)
            })?,
            key: AccessKey {
                id,
                secret,
                session_token: non_empty_env("AWS_SESSION_TOKEN"),
            },
            region: args.region.clone(),
            data_url: control_url.clone(),
            control_url,
            has_failed: Cell::new(false),
            rate_limits: Mutex::default(),
        };

        if args.endpoint_url.is_none() {
            let address = source
                .get(
                    operation(
                        "DescribeEndpoint",
                        "/endpoint?endpointType=iot%3AData-ATS",
                        "endpointAddress",
                    ),
                    &[],
                )
                .await?;
            source.data_url = format!("https://{}", address.as_str().unwrap_or_default());
        }
        Ok(source)
    }

    /// Finds the account ID in the ARN of any resource.
    pub(super) async fn identify(&self) -> Outcome<SourceId> {
        let mut account = None;
        for (list, pointer) in [
            (FIRST_THING, "/thingArn"),
            (
                operation("ListPolicies", "/policies?pageSize=1", "policies"),
                "/policyArn",
            ),
            (
                operation(
                    "ListCertificates",
                    "/certificates?pageSize=1",
                    "certificates",
                ),
                "/certificateArn",
            ),
        ] {
            let (page, _) = self.page(list, &[], None).await?;
            account = page
                .first()
                .and_then(|item| str_at(item, pointer).split(':').nth(4))
                .map(str::to_owned);
            if account.is_some() {
                break;
            }
        }

        Ok(SourceId {
            // The ARNs of every Umbel cluster have only zeros.
            account: account.filter(|id| id.bytes().any(|digit| digit != b'0')),
            region: self.region.clone(),
            endpoint: self.data_url.clone(),
        })
    }

    /// Fails if the recent failures came from an outage or from expired credentials, which can look like a 403 for one item.
    pub(super) async fn check_after_failures(&self) -> Outcome {
        if self.has_failed.take() {
            self.page(FIRST_THING, &[], None).await?;
        }
        Ok(())
    }

    /// Reads a resource that must exist.
    pub(super) async fn describe(&self, operation: Operation, name: &str) -> Outcome<Value> {
        let description = self.get(operation, &[name]).await?;
        if description.is_null() {
            let detail = format!("{} did not find it in the source", operation.name);
            return Err(CommandError::Refused {
                status: 404,
                detail,
            });
        }
        Ok(description)
    }

    /// Reads the shadow `THING` or `THING/SHADOW`.
    pub(super) async fn shadow(&self, name: &str) -> Outcome<Option<String>> {
        let arguments: Vec<_> = name.splitn(2, '/').collect();
        let path = if arguments.len() > 1 {
            "/things/{}/shadow?name={}"
        } else {
            "/things/{}/shadow"
        };
        let reply = self
            .call(operation("GetThingShadow", path, ""), &arguments, None)
            .await?;
        Ok(reply.map(|reply| String::from_utf8_lossy(&reply.raw_body).into_owned()))
    }

    /// Returns `null` if the resource does not exist.
    pub(super) async fn get(
        &self,
        operation: Operation,
        arguments: &[&str],
    ) -> Result<Value, CommandError> {
        let mut body = self
            .call(operation, arguments, None)
            .await?
            .map_or_default(|reply| reply.body);
        Ok(if operation.field.is_empty() {
            body
        } else {
            body.get_mut(operation.field).map_or_default(Value::take)
        })
    }

    /// Returns one page, and the query parameter for the next one.
    pub(super) async fn page(
        &self,
        operation: Operation,
        arguments: &[&str],
        cursor: Option<&str>,
    ) -> Result<(Vec<Value>, Option<String>), CommandError> {
        let Some(Reply { mut body, .. }) = self.call(operation, arguments, cursor).await? else {
            return Ok((Vec::new(), None));
        };

        let next = [("nextToken", "nextToken"), ("nextMarker", "marker")]
            .into_iter()
            .find_map(|(field, parameter)| {
                let token = body
                    .get(field)?
                    .as_str()
                    .filter(|token| !token.is_empty())?;
                Some(format!("{parameter}={}", percent_encode(token)))
            });
        if next.is_some() && next.as_deref() == cursor {
            return Err(CommandError::Incomplete(format!(
                "{} returns the same page again",
                operation.name
            )));
        }

        Ok((
            body.get_mut(operation.field)
                .and_then(Value::as_array_mut)
                .map_or_default(std::mem::take),
            next,
        ))
    }

    pub(super) async fn list_all(
        &self,
        operation: Operation,
        arguments: &[&str],
    ) -> Result<Vec<Value>, CommandError> {
        let (mut items, mut cursor) = self.page(operation, arguments, None).await?;
        while cursor.is_some() {
            let (page, next) = self.page(operation, arguments, cursor.as_deref()).await?;
            items.extend(page);
            cursor = next;
        }
        Ok(items)
    }

    /// Returns `None` if the resource in `arguments` does not exist.
    async fn call(
        &self,
        operation: Operation,
        arguments: &[&str],
        cursor: Option<&str>,
    ) -> Result<Option<Reply>, CommandError> {
        let mut attempt = 0;
        loop {
            let planned_at = Instant::now();
            let send_at = self.with_rate_limit(operation, |rate_limit| {
                rate_limit.next_call_at =
                    Instant::now().max(rate_limit.next_call_at + rate_limit.interval);
                rate_limit.next_call_at
            });
            if send_at > Instant::now() {
                sleep_until(send_at).await;
            }

            let request = self.request(operation, arguments, cursor)?.map(Into::into);
            let (max_attempts, error) = match Box::pin(self.client.send_to_aws(request)).await {
                Ok((reply, _))
                    if reply.status == 200 && reply.body.is_object()
                        || reply.status == 404 && !arguments.is_empty() =>
                {
                    self.with_rate_limit(operation, |rate_limit| {
                        rate_limit.interval = rate_limit.interval * 99 / 100;
                    });
                    return Ok(Some(reply).filter(|reply| reply.status == 200));
                },
                Ok((reply, error_type)) => {
                    let message = ["message", "Message"]
                        .into_iter()
                        .find_map(|field| reply.body.get(field)?.as_str());
                    let error = CommandError::Refused {
                        status: reply.status,
                        detail: format!(
                            "{} failed at the source: {error_type} {}",
                            operation.name,
                            message.unwrap_or("unexpected response")
                        ),
                    };

                    if reply.status == 429 || error_type.starts_with("Throttling") {
                        // Concurrent calls that are throttled together count once.
                        self.with_rate_limit(operation, |rate_limit| {
                            if rate_limit.slowed_at <= planned_at {
                                (rate_limit.slowed_at, rate_limit.interval) = (
                                    Instant::now(),
                                    (rate_limit.interval * 2).clamp(INTERVAL_MIN, INTERVAL_MAX),
                                );
                            }
                        });
                        (THROTTLED_ATTEMPTS, error)
                    } else {
                        (if reply.status >= 500 { ATTEMPTS } else { 0 }, error)
                    }
                },
                Err(reason) => (
                    if reason.contains("certificate") {
                        0
                    } else {
                        ATTEMPTS
                    },
                    CommandError::Incomplete(format!(
                        "{} failed at {}: {reason}",
                        operation.name, self.control_url
                    )),
                ),
            };

            if attempt + 1 >= max_attempts {
                self.has_failed.set(true);
                return Err(error);
            }
            sleep(BACKOFF.delay(attempt, 0)).await;
            attempt += 1;
        }
    }

    fn with_rate_limit<T>(&self, operation: Operation, update: impl FnOnce(&mut Pace) -> T) -> T {
        let now = Instant::now();
        update(
            self.rate_limits
                .lock()
                .entry(operation.name)
                .or_insert(Pace {
                    next_call_at: now,
                    interval: Duration::ZERO,
                    slowed_at: now,
                }),
        )
    }

    fn request(
        &self,
        operation: Operation,
        arguments: &[&str],
        cursor: Option<&str>,
    ) -> Result<Request<&'static str>, CommandError> {
        let (base, service) = if operation.name.contains("Shadow") {
            (&self.data_url, "iotdata")
        } else {
            (&self.control_url, "iot")
        };
        let mut url = arguments
            .iter()
            .fold(format!("{base}{}", operation.path), |url, argument| {
                url.replacen("{}", &percent_encode(argument), 1)
            });
        if let Some(cursor) = cursor {
            url.extend([if url.contains('?') { "&" } else { "?" }, cursor]);
        }

        let request = match operation.name {
            "ListAttachedPolicies" | "ListTargetsForPolicy" => Request::builder()
                .method(Method::POST)
                .header("content-length", 0),
            "ListPrincipalThings" => {
                Request::builder().header("x-amzn-principal", arguments.concat())
            },
            _ => Request::builder(),
        };
        let invalid = |error: &dyn std::error::Error| {
            CommandError::Usage(format!(
                "cannot build a request from the endpoint and the credentials: {error}"
            ))
        };

        let (mut parts, body) = request
            .uri(url)
            .body("")
            .map_err(|error| invalid(&error))?
            .into_parts();
        self.key
            .sign(&mut parts, &[], &self.region, service, clock::now())
            .map_err(|error| invalid(&error))?;
        Ok(Request::from_parts(parts, body))
    }
}
