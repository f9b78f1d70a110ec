//! Commands to devices with a profile, sent on the device's own topics.
//!
//! Such a device cannot detect duplicates, and a command such as "unlock" must not run twice or an
//! hour late. A command is therefore published once, and immediately unless the profile sets
//! `queue`. Parameters that are desired state are committed to the shadow first, so that they
//! survive a lost message.

use std::{sync::Arc, time::Duration};

use serde_json::json;
use xxhash_rust::xxh3::xxh3_128;

use super::{
    batch::{Batch, ReadResult, RowReadError},
    commands,
    definition::Action,
    execution_record::{Execution, Invocation},
    execution_status::Status,
    forward::DESIRED_STATE,
    goal::{EffectOutcome, desired_update},
    request::RequestId,
    serve::ServeError,
};
use crate::{
    changes::{Author, AuthorKind},
    device::{ConfigShadow, DeviceRecord, Presence, Reason, RelayState},
    ids::{ClientId, Name},
    json::{Json, JsonObject, apply_merge_patch, members},
    message::{COMMAND_RETENTION, Command, Message},
    profiles::{CommandMessage, CommandResponse, CommandRule, Profile, RESTORE_ID_PREFIX},
    topic::ShadowKind,
};

/// Keys in the execution's details: the topic used, and the response awaited.
const TOPIC: &str = "topic";
pub(super) const AWAITS: &str = "awaits";
/// The longest that a command which is not queued waits for its site: two default sync intervals.
const SITE_WAIT_MAX: Duration = Duration::from_mins(10);

/// A command validated and rendered by its profile.
struct RenderedCommand<'a> {
    rule: &'a CommandRule,
    /// The change to the desired state.
    patch: Option<JsonObject>,
    message: CommandMessage,
}

impl Execution {
    /// Returns the published message, if the command used a profile.
    pub fn published(&self) -> Option<CommandMessage> {
        Some(CommandMessage {
            topic: self.details.get(TOPIC)?.clone(),
            payload: self.baseline.clone().filter(|_| self.is_command())?,
            response_key: self.details.get(AWAITS).cloned(),
        })
    }
}

impl Batch<'_> {
    /// Returns the profile that delivers a command. Commands from the AWS API always use the AWS
    /// topics.
    pub(super) fn profile_for(
        &self,
        execution: &Execution,
        record: Option<&DeviceRecord>,
    ) -> Option<Arc<Profile>> {
        let record = record.filter(|_| execution.is_command() && !execution.is_sent_once())?;
        let profile = self.context.store.profile(record)?;
        let has_commands = profile.commands().next().is_some();
        has_commands.then_some(profile)
    }

    /// Returns the reason why the device's profile rejects a command, if any.
    pub(super) fn profile_rejection(&self, execution: &Execution) -> ReadResult<Option<String>> {
        let record = self.context.store.record(&execution.key.device)?;
        let profile = self.profile_for(execution, record.as_deref());
        match profile.zip(self.command(execution)) {
            Some((profile, command)) => {
                Ok(self.render_command(&profile, execution, &command)?.err())
            },
            None => Ok(None),
        }
    }

    fn render_command<'p>(
        &self,
        profile: &'p Profile,
        execution: &Execution,
        command: &Command,
    ) -> ReadResult<Result<RenderedCommand<'p>, String>> {
        let client = &execution.key.device;
        let record = self.context.store.record(client)?;
        let desired =
            ConfigShadow::from_shadow(&self.context.store.shadow(client, &ShadowKind::Classic)?)
                .desired;

        let rendered = profile
            .find_command(command.name.as_str())
            .and_then(|rule| {
                let (device, record) = client.as_device().zip(record).ok_or("it is no device")?;
                profile.check_addressable(&device, &record)?;
                let arguments = rule.check(&parameters(command)?)?;
                let all_arguments = rule.complete(&arguments, &desired)?;
                if let Some(patch) = rule.patch(&all_arguments) {
                    self.check_schema(&record, &desired, &patch)?;
                }

                let id = request_id(execution);
                let now = self.context.now;
                Ok(RenderedCommand {
                    rule,
                    patch: rule.patch(&arguments),
                    message: profile.render(
                        rule,
                        &device,
                        &record.attributes,
                        &all_arguments,
                        &id,
                        now,
                    )?,
                })
            });
        Ok(rendered)
    }

    /// Validates all values that the device gets. The shadow never sees the profile's defaults.
    fn check_schema(
        &self,
        record: &DeviceRecord,
        desired: &JsonObject,
        patch: &JsonObject,
    ) -> Result<(), String> {
        let contract = self.context.store.contract(record);
        let violation = contract
            .filter(|contract| !contract.only_warns)
            .and_then(|contract| {
                contract.validate(desired.clone(), apply_merge_patch(desired, patch), false)
            });
        violation.map_or(Ok(()), |violation| {
            Err(format!(
                "`{}` violates the schema of the device type: {}. Pass a valid value: an omitted parameter takes the profile's default",
                violation.pointer, violation.detail
            ))
        })
    }

    /// Sends the commands whose state a shadow rollout or its rollback has just stored, because a
    /// device with a profile reads no deltas. A site does this itself when it gets the shadow.
    pub(super) fn send_stored_change(
        &mut self,
        execution: &Execution,
    ) -> ReadResult<EffectOutcome> {
        let store = self.context.store;
        let device = &execution.key.device;
        let action = self
            .rollout(&execution.key)
            .map(|rollout| &rollout.definition.action);
        let Some(Action::Shadow(ShadowKind::Classic, patch)) = action else {
            return Ok(EffectOutcome::Done);
        };
        let record = store
            .record(device)?
            .filter(|record| record.remote_site().is_none());
        let Some(profile) = record.as_deref().and_then(|record| store.profile(record)) else {
            return Ok(EffectOutcome::Done);
        };

        let desired =
            ConfigShadow::from_shadow(&store.shadow(device, &ShadowKind::Classic)?).desired;
        let before = if execution.status == Status::Reverting {
            apply_merge_patch(&desired, patch)
        } else {
            let undo = execution
                .baseline
                .as_deref()
                .and_then(|text| members(text).ok());
            apply_merge_patch(&desired, &undo.unwrap_or_default())
        };

        let author = Author::new(AuthorKind::Rollout, execution.name.as_str());
        for (name, rule) in profile.commands() {
            // The device may have left a state that was already desired.
            let is_requested =
                execution.status == Status::Queued && !rule.stored_values(patch).is_empty();
            let arguments = rule.arguments_for_change(&before, &desired);
            let Some(arguments) = arguments.or_else(|| is_requested.then(JsonObject::default))
            else {
                continue;
            };
            // `restore` delivers the state later. A queued message would outlast a withdrawal.
            if arguments.is_empty() && !rule.is_queued && is_known_offline(record.as_deref()) {
                continue;
            }

            let seed = format!("{}/{}/{name}", request_id(execution), execution.version);
            let id = format!("{RESTORE_ID_PREFIX}{:x}", xxh3_128(seed.as_bytes()));
            let id = Name::parse(&id).expect("the prefix and hex digits are a valid name");
            let invocation =
                Invocation::for_profile(name.clone(), &arguments, COMMAND_RETENTION, &author);
            match self.invoke(device, id, Box::new(invocation), None) {
                Ok(_) => {},
                Err(ServeError::Unreadable) => return Err(RowReadError),
                Err(ServeError::Rejected(rejection)) => {
                    return Ok(EffectOutcome::Refused(format!(
                        "the state is stored, but the command `{name}` failed: {}",
                        rejection.message
                    )));
                },
            }
        }
        Ok(EffectOutcome::Done)
    }

    /// Validates a command that a site will send, and records its topic and payload.
    pub(super) fn prepare_for_site(
        &self,
        execution: &mut Execution,
        record: Option<&DeviceRecord>,
    ) -> ReadResult<Result<(), String>> {
        let profile = self.profile_for(execution, record);
        let Some((profile, command)) = profile.zip(self.command(execution)) else {
            return Ok(Ok(()));
        };

        let rendered = self.render_command(&profile, execution, &command)?;
        Ok(rendered.map(|RenderedCommand { rule, message, .. }| {
            execution.details.insert(TOPIC.to_owned(), message.topic);
            execution.baseline = Some(message.payload);
            if rule.desired.is_some() {
                execution
                    .details
                    .insert(DESIRED_STATE.to_owned(), "true".to_owned());
            } else if !rule.is_queued {
                let wait_deadline = self.context.now + SITE_WAIT_MAX;
                execution.deadline = Some(
                    execution
                        .deadline
                        .map_or(wait_deadline, |deadline| deadline.min(wait_deadline)),
                );
            }
        }))
    }

    /// Advances a command that is sent through a profile.
    pub(super) fn send_via_profile(
        &mut self,
        profile: &Profile,
        execution: &mut Execution,
        record: Option<&DeviceRecord>,
    ) -> ReadResult {
        let is_online = is_online(record);
        let key = execution.key.clone();
        let is_due = execution.status == Status::Queued
            && !self.tracker.effects_in_flight.contains_key(&key);
        let Some(command) = self.command(execution).filter(|_| is_due) else {
            return Ok(());
        };
        if self.must_wait(execution, &command) {
            return Ok(());
        }

        match self.render_command(profile, execution, &command)? {
            Err(reason) => self.end_with(execution, Status::Failed, reason),
            Ok(RenderedCommand {
                patch: Some(patch), ..
            }) if !execution.is_restored => {
                self.tracker
                    .effects_in_flight
                    .insert(key.clone(), Status::Queued);
                let effect = desired_update(&ShadowKind::Classic, &patch);
                self.changes.effects.push((key, effect));
            },
            Ok(rendered) if rendered.rule.is_queued && !is_online => {},
            // An unsolicited message after a reconnect would be mistaken for the response.
            Ok(RenderedCommand { rule, message, .. })
                if message.response_key.is_some()
                    && rule.desired.is_none()
                    && is_known_offline(record) =>
            {
                self.end_with(
                    execution,
                    Status::Failed,
                    "the device is offline: nothing was published",
                );
            },
            Ok(rendered) => self.publish(execution, rendered, is_online),
        }
        Ok(())
    }

    /// Commands with the same name must arrive in order, and the later one must include the state
    /// that the earlier one stored.
    fn must_wait(&self, execution: &Execution, command: &Command) -> bool {
        self.tracker
            .open_executions(&execution.key.device)
            .any(|other| {
                let has_same_name = || {
                    self.command(other)
                        .is_some_and(|other_command| other_command.name == command.name)
                };
                other.is_command()
                    && other.queued_at < execution.queued_at
                    && (command.is_serial || other.status == Status::Queued && has_same_name())
            })
    }

    fn publish(
        &mut self,
        execution: &mut Execution,
        rendered: RenderedCommand<'_>,
        is_online: bool,
    ) {
        let CommandMessage {
            topic,
            payload,
            response_key,
        } = rendered.message;
        let now = self.context.now;

        execution.deadline = Some(now + rendered.rule.timeout);
        execution.details.insert(TOPIC.to_owned(), topic.clone());
        execution.baseline = Some(payload.clone());
        self.changes.messages.push(Message {
            expires_at: execution.deadline,
            ..Message::from_cluster(topic, payload.into(), rendered.rule.qos, now)
        });

        if !is_online && rendered.rule.desired.is_some() {
            let reason = "the device is offline: it is kept as desired state";
            self.end_with(execution, Status::Succeeded, reason);
        } else if let Some(key) = response_key {
            execution.details.insert(AWAITS.to_owned(), key);
            self.set_status(execution, Status::Sent);
        } else if is_online {
            self.end_with(
                execution,
                Status::Succeeded,
                "published; the device does not answer it",
            );
        } else {
            self.end_with(
                execution,
                Status::Failed,
                "published while the device was offline",
            );
        }
    }

    /// Finishes the oldest command that awaits this response. Devices also send such messages
    /// unsolicited.
    pub(super) fn on_profile_response(
        &mut self,
        device: &ClientId,
        request_id: RequestId,
        response: CommandResponse,
    ) -> Option<Execution> {
        let candidates = self.tracker.open_executions(device);
        let candidates = candidates.filter(|execution| {
            execution
                .details
                .get(AWAITS)
                .is_some_and(|key| response.keys.contains(key))
        });
        let candidates = candidates.filter(|execution| execution.is_command());
        let mut execution = candidates
            .min_by_key(|execution| execution.queued_at)?
            .clone();

        execution.last_request = Some(request_id);
        execution.result = Some(json!({ "answer": { "s": response.payload } }).to_string());
        match response.failure {
            Some(reason) => self.end_with(&mut execution, Status::Failed, reason),
            None => self.finish(&mut execution, Status::Succeeded),
        }
        Some(execution)
    }
}

/// Returns whether the device can receive a command.
fn is_online(record: Option<&DeviceRecord>) -> bool {
    record.is_some_and(|record| record.presence == Presence::Online || record.is_connected())
}

/// Returns whether the device is definitely offline. A device behind a bridge may be listening
/// although it has been silent.
fn is_known_offline(record: Option<&DeviceRecord>) -> bool {
    record.is_some_and(|record| {
        let relay_state = record.relay_state.as_deref();
        record.presence == Presence::Offline
            && relay_state.is_none_or(RelayState::is_announced_offline)
            && record.reason != Reason::HeartbeatLate
            && !record.is_connected()
    })
}

/// Parses the payload as parameters. A command without parameters has the payload
/// `{"command": NAME}`.
fn parameters(command: &Command) -> Result<JsonObject, String> {
    let parsed = str::from_utf8(&command.payload)
        .ok()
        .filter(|text| text.starts_with('{'));
    let parsed = parsed.and_then(|text| members(text).ok());
    let mut parameters = parsed.ok_or("the payload has to be a JSON object of parameters")?;
    if parameters.get("command").and_then(Json::as_str) == Some(command.name.as_str()) {
        parameters.remove("command");
    }
    Ok(parameters)
}

/// Returns a deterministic UUID for this attempt.
fn request_id(execution: &Execution) -> String {
    let id = commands::id(execution);
    let seed = format!(
        "{}/{id}/{}",
        execution.key.device,
        execution.queued_at.millis()
    );
    let bits = xxh3_128(seed.as_bytes());

    let prefix = if id.starts_with(RESTORE_ID_PREFIX) {
        RESTORE_ID_PREFIX
    } else {
        ""
    };
    format!(
        "{prefix}{:08x}-{:04x}-4{:03x}-{:04x}-{:012x}",
        bits >> 96,
        (bits >> 80) & 0xffff,
        (bits >> 64) & 0xfff,
        ((bits >> 48) & 0x3fff) | 0x8000,
        bits & 0xffff_ffff_ffff,
    )
}
