//! Checks the result of a shadow request against a contract, before the commit.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Contract;
use crate::{
    configurations::schema,
    device::{Change, Effect, Reply, VERSION},
    ids::DeviceId,
    json::JsonObject,
    shadow::{self, Origin, Request, Section, Shadow, ShadowError},
    time::Timestamp,
};

/// A field that does not match the schema. Part of the storage and wire formats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// A JSON pointer inside `desired`.
    pub pointer: String,
    pub detail: String,
}

pub struct ShadowWrite<'a> {
    pub device: &'a DeviceId,
    /// `None` for a change that is never rejected: a rollback, or a commit from the other end of a site link.
    pub request: Option<&'a Request>,
    pub before: &'a Shadow,
    pub is_from_device: bool,
    /// The shadow carries configurations.
    pub is_configuration: bool,
    pub now: Timestamp,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Accepted,
    Warned(Violation),
    Rejected,
}

impl Contract {
    /// Replaces `change` with a rejection, or adds a warning to its responses.
    pub fn enforce(&self, write: &ShadowWrite<'_>, change: &mut Change) -> Verdict {
        let Some((_, after)) = &change.shadow else {
            return Verdict::Accepted;
        };
        if let Some(request) = write.request
            && self.reserves_reported
            && !write.is_from_device
            && write.before.reported().map(Section::json) != after.reported().map(Section::json)
        {
            *change = write.rejection(request, ShadowError::reported_is_reserved());
            return Verdict::Rejected;
        }

        let Some(violation) = self.violation(write, after) else {
            return Verdict::Accepted;
        };
        let may_reject = |request: &&Request| !self.only_warns && request.origin != Origin::Undo;
        let Some(request) = write.request.filter(may_reject) else {
            violation.add_to_responses("warning", change);
            return Verdict::Warned(violation);
        };

        let error = ShadowError::violates_schema(&violation.pointer, &violation.detail);
        *change = write.rejection(request, error);
        violation.add_to_responses("violation", change);
        Verdict::Rejected
    }

    fn violation(&self, write: &ShadowWrite<'_>, after: &Shadow) -> Option<Violation> {
        let before = write.before.desired();
        let after = after.desired()?;
        if self.schema.is_none() || before.map(Section::json) == Some(after.json()) {
            return None;
        }
        let before = before.map_or_default(Section::values);
        let reported = || write.before.reported().map_or_default(Section::values);
        self.validate_change(before, after.values(), reported, write.is_configuration)
    }

    /// Like [`Self::validate_change`], without knowing what the device has reported.
    pub fn validate(
        &self,
        before: JsonObject,
        desired: JsonObject,
        is_configuration: bool,
    ) -> Option<Violation> {
        self.validate_change(before, desired, JsonObject::default, is_configuration)
    }

    /// Validates a change of `desired` as a partial update.
    pub fn validate_change(
        &self,
        mut before: JsonObject,
        mut desired: JsonObject,
        reported: impl FnOnce() -> JsonObject,
        is_configuration: bool,
    ) -> Option<Violation> {
        let schema = self.schema.as_ref()?;
        if is_configuration {
            // Umbel adds this field to every configuration.
            before.remove(VERSION);
            desired.remove(VERSION);
        }

        let error = schema::Validator::new(schema)
            .validate_update(&before, &desired, reported)
            .err()?;
        Some(Violation {
            pointer: error.pointer,
            detail: error.detail,
        })
    }
}

impl ShadowWrite<'_> {
    fn rejection(&self, request: &Request, error: ShadowError) -> Change {
        Change::shadow_rejection(self.device, request, error, self.now)
    }
}

impl Violation {
    fn add_to_responses(&self, field_name: &str, change: &mut Change) {
        let suffix = format!(r#","{field_name}":{}}}"#, serde_json::json!(self));
        let append_field = |body: &mut Bytes| {
            if let Some(fields) = body.strip_suffix(b"}") {
                *body = [fields, suffix.as_bytes()].concat().into();
            }
        };

        for effect in &mut change.effects {
            if let Effect::Reply(Reply::Shadow(reply)) = effect {
                match reply {
                    shadow::Reply::Accepted(body) => append_field(body),
                    shadow::Reply::Rejected(rejection) => append_field(&mut rejection.body),
                }
            } else if let Effect::Publish(message) = effect
                && (message.topic.ends_with("/accepted") || message.topic.ends_with("/rejected"))
            {
                append_field(&mut message.payload);
            }
        }
    }
}
