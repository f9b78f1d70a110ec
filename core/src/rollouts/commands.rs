//! The device protocol of AWS IoT commands, under
//! `$aws/commands/{things|clients}/{id}/executions/{execution}`.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::{
    execution_record::{Delivery, Execution, Invocation, Source},
    execution_status::Status,
    job_documents::arn,
    jobs::{self, invalid},
    request::{Code, Rejection, Request, Response},
};
use crate::{
    ids::{ClientId, Name},
    message::{Command, Message, Properties, Qos},
    payload,
    time::Timestamp,
    topic::aws::Format,
};

/// The reason code for a command that the cluster timed out. Devices cannot send it.
pub(super) const NO_RESPONSE: &str = "$NO_RESPONSE_FROM_DEVICE";
/// The prefix of the execution IDs of rollouts.
const ROLLOUT_ID_PREFIX: &str = "rollout-";
/// Maximum length of an execution ID or a reason code. This limit and the next are the same as in
/// AWS.
const IDENTIFIER_MAX: usize = 64;
const REASON_MAX: usize = 1_024;

/// A topic on which a device responds to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseTopic {
    pub device: ClientId,
    /// The topic up to and including `response`.
    base: String,
    id: String,
    format: Option<Format>,
}

impl ResponseTopic {
    /// `None` for any other topic.
    pub fn parse(topic: &str) -> Option<Self> {
        let levels: Vec<_> = topic.strip_prefix("$aws/commands/")?.split('/').collect();
        let [
            target @ ("things" | "clients"),
            device,
            "executions",
            id,
            "response",
            format @ ..,
        ] = levels.as_slice()
        else {
            return None;
        };

        Some(Self {
            device: ClientId::parse(device).ok()?,
            base: format!("$aws/commands/{target}/{device}/executions/{id}/response"),
            id: (*id).to_owned(),
            format: match format {
                [] | ["json"] => Some(Format::Json),
                ["cbor"] => Some(Format::Cbor),
                _ => None,
            },
        })
    }

    /// Parses the device's response.
    pub fn read(&self, payload: &Bytes) -> Result<Request, Rejection> {
        let (Some(format), Ok(id)) = (self.format, Name::parse(&self.id)) else {
            let message = "publish the response to {executionId}/response/json or {executionId}/response/cbor";
            return Err(Code::InvalidTopic.with_message(message));
        };

        let mut body = payload::read(format, payload)
            .map_err(|message| Code::InvalidJson.with_message(message))?;
        body.retain(|_, value| !value.is_null());
        let (code, reason) = body
            .get("statusReason")
            .map(parse_status_reason)
            .transpose()?
            .unzip();
        Ok(Request::Respond(Response {
            id,
            status: jobs::status(&body, &[Status::TimedOut])?,
            code,
            reason: reason.flatten(),
            result: body.get("result").map(result).transpose()?,
        }))
    }

    /// Builds the `accepted` or `rejected` message for a response.
    pub fn acknowledgement(&self, rejection: Option<&Rejection>, now: Timestamp) -> Message {
        let (outcome, body) = match rejection {
            None => ("accepted", json!({ "executionId": self.id })),
            Some(Rejection { code, message, .. }) => {
                let body =
                    json!({ "executionId": self.id, "error": code, "errorMessage": message });
                ("rejected", body)
            },
        };

        let format = self.format.unwrap_or(Format::Json);
        let format_level = if format == Format::Cbor {
            "cbor"
        } else {
            "json"
        };
        let topic = format!("{}/{outcome}/{format_level}", self.base);
        Message::from_cluster(topic, payload::write(format, &body), Qos::AtLeastOnce, now)
    }
}

/// The device whose commands a subscription is for.
pub fn subscribed_device(filter: &str) -> Option<ClientId> {
    let (device, rest) = filter
        .strip_prefix("$aws/commands/things/")?
        .split_once('/')?;
    // SDKs subscribe to the acknowledgment of each response. That does not indicate a missed
    // request.
    let device = ClientId::parse(device)
        .ok()
        .filter(|_| !rest.contains("/response"))?;
    device.as_device().map(|_| device)
}

fn is_identifier(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    (1..=IDENTIFIER_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

fn parse_status_reason(value: &Value) -> Result<(String, Option<String>), Rejection> {
    let text_field = |name| value.get(name).and_then(Value::as_str);
    let code = text_field("reasonCode").filter(|code| is_identifier(code));
    let code = code.ok_or_else(|| {
        invalid(
            "statusReason.reasonCode",
            "1 to 64 characters of A-Z 0-9 _ -",
        )
    })?;
    let description = text_field("reasonDescription")
        .map(|text_field| text_field.chars().take(REASON_MAX).collect());
    Ok((code.to_owned(), description))
}

fn result(value: &Value) -> Result<String, Rejection> {
    let entry = |(name, entry): (&String, &Value)| {
        let mut fields = entry
            .as_object()?
            .iter()
            .filter(|(_, value)| !value.is_null());
        let (kind, value) = fields.next().filter(|_| fields.next().is_none())?;
        let value = match (kind.as_str(), value) {
            ("s", Value::String(_)) | ("b", Value::Bool(_)) => value.clone(),
            ("bin", Value::String(text)) if STANDARD.decode(text).is_ok() => value.clone(),
            ("bin", Value::Array(numbers)) => {
                let bytes: Option<Vec<_>> = numbers.iter().map(parse_byte).collect();
                STANDARD.encode(bytes?).into()
            },
            _ => return None,
        };
        Some((name.clone(), json!({ kind: value })))
    };

    let entries: Option<Map<_, _>> = value
        .as_object()
        .and_then(|object| object.iter().map(entry).collect());
    let text = entries.map(|entries| Value::Object(entries).to_string());
    text.filter(|text| text.len() <= Command::BYTES_MAX)
        .ok_or_else(|| {
            invalid(
                "result",
                r#"up to 32 KiB of fields like {"s": text}, {"b": true} or {"bin": base64}"#,
            )
        })
}

/// The Java SDK encodes bytes as signed numbers.
fn parse_byte(number: &Value) -> Option<u8> {
    let number = number.as_i64()?;
    u8::try_from(number)
        .or_else(|_| i8::try_from(number).map(i8::cast_unsigned))
        .ok()
}

/// Validates a command's IDs and size.
pub(super) fn check(
    device: &ClientId,
    id: &Name,
    invocation: &Invocation,
) -> Result<(), Rejection> {
    if !is_identifier(id.as_str()) || id.as_str().starts_with(ROLLOUT_ID_PREFIX) {
        return Err(invalid(
            "the id",
            "1 to 64 characters of a-z A-Z 0-9 _ -, and must not begin with `rollout-`",
        ));
    }

    if device.as_str().contains(['/', '+', '#']) {
        return Err(invalid("the client id", "free of /, + and #"));
    }
    if invocation
        .command
        .payload
        .len()
        .max(invocation.annotations.len())
        > Command::BYTES_MAX
    {
        return Err(invalid("the payload", "32 KiB at most"));
    }
    Ok(())
}

/// Returns the execution ID. Each attempt has its own, so that a device can distinguish a
/// redelivery from a retry.
pub(super) fn id(execution: &Execution) -> String {
    match &execution.key.source {
        Source::Rollout(rollout) => format!("{ROLLOUT_ID_PREFIX}{rollout}-{}", execution.attempt),
        Source::Command(id) => id.to_string(),
    }
}

/// Parses an execution ID into its source and attempt number.
pub(super) fn parse_execution_id(id: &Name) -> (Source, u64) {
    let parsed = id
        .as_str()
        .strip_prefix(ROLLOUT_ID_PREFIX)
        .and_then(|numbers| {
            let (rollout, attempt) = numbers.split_once('-')?;
            Some((
                Source::Rollout(rollout.parse().ok()?),
                attempt.parse().ok()?,
            ))
        });
    parsed.unwrap_or_else(|| (Source::Command(id.clone()), 1))
}

fn target_kind(execution: &Execution) -> &'static str {
    match execution.invocation().map(|invocation| invocation.delivery) {
        Some(Delivery::OnceToClient) => "client",
        Some(Delivery::OnceToThing | Delivery::UntilAnswered) | None => "thing",
    }
}

/// Builds the request message for the device.
pub(super) fn request(execution: &Execution, command: &Command, now: Timestamp) -> Message {
    let format_suffix = match command.content_type.split(';').next() {
        Some("application/json") => "/json",
        Some("application/cbor") => "/cbor",
        _ => "",
    };
    let target = target_kind(execution);
    let device = &execution.key.device;
    let id = id(execution);
    let topic = format!("$aws/commands/{target}s/{device}/executions/{id}/request{format_suffix}");

    let properties = Properties {
        content_type: Some(command.content_type.clone()),
        ..Properties::default()
    };
    Message {
        expires_at: execution.deadline,
        properties: Some(Box::new(properties)),
        ..Message::from_cluster(topic, command.payload.clone(), Qos::AtLeastOnce, now)
    }
}

/// Builds the status event of a command, if AWS has a distinct status for it.
pub(super) fn event(execution: &Execution, command: &Command) -> Option<Message> {
    let name = command.name.as_str();
    let status = execution.status.aws_command_status();
    if matches!(execution.status, Status::Waiting | Status::Sent)
        || execution.attempt == 0
        || name.contains('+')
    {
        return None;
    }

    let status_reason = |code| json!({ "reasonCode": code, "reasonDescription": execution.reason });
    let body = json!({
        "eventType": "COMMAND_EXECUTION",
        "executionId": id(execution),
        "status": status,
        "statusReason": execution.code.as_ref().map(status_reason),
        "commandArn": arn("command", name),
        "targetArn": arn(target_kind(execution), execution.key.device.as_str()),
        "timestamp": execution.updated_at.millis(),
    });

    let topic = format!("$aws/events/commandExecution/{name}/{status}");
    Some(Message::from_cluster(
        topic,
        body.to_string().into(),
        Qos::AtLeastOnce,
        execution.updated_at,
    ))
}
