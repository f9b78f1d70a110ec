//! The shadow service, which applies one request to one shadow.

use std::{fmt::Write as _, sync::Arc};

use bytes::Bytes;

use super::{
    Limits,
    document::{Section, Shadow},
    error::ShadowError,
    reply::{self, Reply},
    request::{
        Origin, Request, Update, parse_token, parse_update, salvage_token, version_to_delete,
    },
};
use crate::{
    ids::DeviceId,
    json::{Json, JsonObject, difference, members},
    message::{Message, Qos},
    time::Timestamp,
    topic::{
        ShadowKind, Verb,
        aws::{Operation, ShadowTopic},
    },
};

/// The result of a shadow request.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    /// The new shadow, which takes effect after it is stored. `None` if nothing changed.
    pub next: Option<Shadow>,
    /// The response. Valid once `next` is stored.
    pub reply: Reply,
    /// Messages to publish, in order, once `next` is stored.
    ///
    /// `delta` precedes `accepted` because old clients drop a delta whose version they have already
    /// seen in `accepted`.
    pub messages: Vec<Message>,
}

/// Handles a request. `current` is the target shadow, or the default value if it does not exist.
pub fn handle(
    device: &DeviceId,
    current: &Shadow,
    request: &Request,
    now: Timestamp,
    limits: &Limits,
) -> Outcome {
    let context = RequestContext {
        device,
        current,
        request,
        now,
        limits,
    };

    match request.verb {
        Verb::Get => context.get(),
        Verb::Update if request.origin == Origin::Import => context.import(),
        Verb::Update => context.update(),
        Verb::Delete => context.delete(),
    }
}

/// Handles the retry of a request that was already applied as `version` at `applied_at` but whose
/// response was lost.
///
/// The original messages may have been lost too, so this republishes `delta` and `documents` for
/// the `current` shadow, followed by the response. `previous` is null because the state before the
/// update is no longer known.
pub fn handle_retry(
    device: &DeviceId,
    current: &Shadow,
    request: &Request,
    version: u64,
    applied_at: Timestamp,
    limits: &Limits,
) -> Outcome {
    let context = RequestContext {
        device,
        current,
        request,
        now: applied_at,
        limits,
    };

    match request.verb {
        Verb::Get => context.get(),
        Verb::Update if request.origin == Origin::Import => context.import(),
        Verb::Update => context.replay_update(version),
        Verb::Delete => context.replay_delete(version),
    }
}

/// Replaces `current` with `next` and produces the messages of the equivalent update.
pub(crate) fn replace_shadow(
    device: &DeviceId,
    kind: &ShadowKind,
    current: &Shadow,
    next: Shadow,
    now: Timestamp,
    limits: &Limits,
) -> Outcome {
    let state_of = |shadow: &Shadow| -> JsonObject {
        let sections = shadow.document().into_iter();
        let sections = sections.flat_map(|document| {
            [
                ("desired", &document.desired),
                ("reported", &document.reported),
            ]
        });
        let parsed = sections.filter_map(|(name, section)| {
            let fields = members(section.as_ref()?.json()).ok()?;
            Some((name.into(), Json::Object(fields)))
        });
        parsed.collect()
    };
    let update = Update::from_state(difference(&state_of(current), &state_of(&next)));

    let request = &Request {
        shadow: kind.clone(),
        verb: Verb::Update,
        payload: Bytes::new(),
        origin: Origin::Http,
    };
    let context = RequestContext {
        device,
        current,
        request,
        now,
        limits,
    };
    context.updated(&update, next, None)
}

/// Builds the response for a request rejected outside this module (throttling, authorization,
/// internal error). The message to publish is `None` for an HTTP request.
pub fn reject(
    device: &DeviceId,
    request: &Request,
    error: ShadowError,
    now: Timestamp,
) -> (Reply, Option<Message>) {
    // Parse only the token to keep rejections cheap.
    let token = salvage_token(&request.payload);
    let rejection = reply::encode_rejection(error, now, token.as_deref());
    let operation = Operation::rejected(request.verb);
    let message = request
        .origin
        .is_mqtt()
        .then(|| build_message(device, request, operation, &rejection.body, now));
    (Reply::Rejected(rejection), message)
}

/// Builds a message from the service. Delivery is at least once, so that an offline device receives
/// its delta when it reconnects.
fn build_message(
    device: &DeviceId,
    request: &Request,
    operation: Operation,
    body: &Bytes,
    now: Timestamp,
) -> Message {
    let topic = ShadowTopic {
        device: device.clone(),
        shadow: request.shadow.clone(),
        operation,
    };
    // `to_string` would grow its buffer three times.
    let mut topic_name = String::with_capacity(device.as_str().len() + 40);
    write!(topic_name, "{topic}").expect("writing to a String cannot fail");

    let mut message = Message::from_cluster(topic_name, body.clone(), Qos::AtLeastOnce, now);
    message.is_logged = request.origin == Origin::Import;
    if let Origin::Rule { cause, .. } = &request.origin {
        message.cause = Some(Arc::clone(cause));
    }
    message
}

#[derive(Clone, Copy)]
struct RequestContext<'a> {
    device: &'a DeviceId,
    current: &'a Shadow,
    request: &'a Request,
    now: Timestamp,
    limits: &'a Limits,
}

impl RequestContext<'_> {
    fn get(self) -> Outcome {
        let token = match parse_token(&self.request.payload, self.limits) {
            Ok(token) => token,
            Err(error) => return self.rejected(error, None),
        };
        let Some(document) = self.current.document() else {
            return self.not_found(token.as_deref());
        };

        let body = reply::encode_get_accepted(
            self.current,
            document,
            self.now,
            token.as_deref(),
            self.replies_with_metadata(),
        );
        // The response to an HTTP get is not published.
        let messages = if self.request.origin.is_mqtt() {
            vec![self.message(Operation::GetAccepted, &body)]
        } else {
            Vec::new()
        };

        Outcome {
            next: None,
            reply: Reply::Accepted(body),
            messages,
        }
    }

    fn update(self) -> Outcome {
        let (token, update) = parse_update(&self.request.payload, self.limits);
        let token = token.as_deref();
        let result = update.and_then(|mut update| {
            if self.request.origin.restored_version().is_some() {
                update.replace_desired(&self.current.desired().map_or_default(Section::values));
            }
            let next = self.current.updated(&update, self.now, self.limits)?;
            Ok((update, next))
        });

        match result {
            Ok((update, next)) => self.updated(&update, next, token),
            Err(error) => self.rejected(error, token),
        }
    }

    /// Idempotent, so a retry needs no special case.
    fn import(self) -> Outcome {
        match super::import::apply_import(
            self.current,
            &self.request.payload,
            self.now,
            self.limits,
        ) {
            Ok(Some(next)) => {
                let mut outcome = replace_shadow(
                    self.device,
                    &self.request.shadow,
                    self.current,
                    next,
                    self.now,
                    self.limits,
                );
                for message in &mut outcome.messages {
                    message.is_logged = true;
                }
                outcome
            },
            Ok(None) => self.get(),
            Err(error) => self.rejected(error, None),
        }
    }

    fn updated(self, update: &Update, next: Shadow, token: Option<&str>) -> Outcome {
        let version = next.version();
        let (reply, accepted) = self.accepted(update, version, token);
        let documents = reply::encode_documents(
            self.current,
            &next,
            self.now,
            token,
            self.publishes_metadata(),
        );

        let mut messages = Vec::with_capacity(3);
        if let Some(delta) = next.document().and_then(super::Document::delta) {
            let body =
                reply::encode_delta(&delta, version, self.now, token, self.publishes_metadata());
            messages.push(self.message(Operation::UpdateDelta, &body));
        }
        messages.push(self.message(Operation::UpdateDocuments, &documents));
        messages.push(accepted);

        Outcome {
            next: Some(next),
            reply,
            messages,
        }
    }

    fn delete(self) -> Outcome {
        let token = match parse_token(&self.request.payload, self.limits) {
            Ok(token) => token,
            Err(error) => return self.rejected(error, None),
        };

        if !self.current.exists() {
            return self.not_found(token.as_deref());
        }
        let version = version_to_delete(self.request, self.limits);
        if version.is_some_and(|version| version != self.current.version()) {
            return self.rejected(ShadowError::version_conflict(), token.as_deref());
        }

        let body =
            reply::encode_delete_accepted(self.current.version(), self.now, token.as_deref());
        Outcome {
            next: Some(self.current.deleted(self.now)),
            messages: vec![self.message(Operation::DeleteAccepted, &body)],
            reply: Reply::Accepted(body),
        }
    }

    fn replay_update(self, version: u64) -> Outcome {
        let (token, update) = parse_update(&self.request.payload, self.limits);
        let token = token.as_deref();
        let update = match update {
            Ok(update) => update,
            Err(error) => return self.rejected(error, token),
        };

        let (reply, accepted) = self.accepted(&update, version, token);
        let mut messages = Vec::with_capacity(3);
        if let Some(document) = self.current.document() {
            if let Some(delta) = document.delta() {
                let body = reply::encode_delta(
                    &delta,
                    self.current.version(),
                    self.now,
                    token,
                    self.publishes_metadata(),
                );
                messages.push(self.message(Operation::UpdateDelta, &body));
            }

            let documents = reply::encode_documents(
                &Shadow::default(),
                self.current,
                self.now,
                token,
                self.publishes_metadata(),
            );
            messages.push(self.message(Operation::UpdateDocuments, &documents));
        }
        messages.push(accepted);

        Outcome {
            next: None,
            reply,
            messages,
        }
    }

    fn replay_delete(self, version: u64) -> Outcome {
        let token = parse_token(&self.request.payload, self.limits).unwrap_or_default();
        let body = reply::encode_delete_accepted(version, self.now, token.as_deref());
        Outcome {
            next: None,
            messages: vec![self.message(Operation::DeleteAccepted, &body)],
            reply: Reply::Accepted(body),
        }
    }

    /// Builds the response to an update, for the caller and for the `accepted` topic.
    fn accepted(self, update: &Update, version: u64, token: Option<&str>) -> (Reply, Message) {
        let encode = |has_metadata| {
            reply::encode_update_accepted(update, version, self.now, token, has_metadata)
        };
        let mut body = encode(self.publishes_metadata());
        let message = self.message(Operation::UpdateAccepted, &body);
        if self.replies_with_metadata() != self.publishes_metadata() {
            body = encode(true);
        }
        (Reply::Accepted(body), message)
    }

    fn publishes_metadata(self) -> bool {
        !self.limits.omits_metadata
    }

    fn replies_with_metadata(self) -> bool {
        self.publishes_metadata() || !self.request.origin.is_mqtt()
    }

    fn not_found(self, token: Option<&str>) -> Outcome {
        let name = self.request.shadow.name().unwrap_or(self.device.as_str());
        self.rejected(ShadowError::not_found(name), token)
    }

    fn rejected(self, error: ShadowError, token: Option<&str>) -> Outcome {
        let rejection = reply::encode_rejection(error, self.now, token);
        let messages = if self.request.origin.is_mqtt() {
            vec![self.message(Operation::rejected(self.request.verb), &rejection.body)]
        } else {
            Vec::new()
        };
        Outcome {
            next: None,
            reply: Reply::Rejected(rejection),
            messages,
        }
    }

    fn message(self, operation: Operation, body: &Bytes) -> Message {
        build_message(self.device, self.request, operation, body, self.now)
    }
}
