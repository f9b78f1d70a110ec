//! Commands to devices that have a profile: they go to the device's own topics.
//!
//! Such a device cannot tell a repetition from a new command, and a door must not open twice, or an hour late. So a command is
//! published once, and at once unless its profile says `queue`. Parameters that are desired state are committed to the shadow
//! first, so that they are not lost with the message.

use std::{sync::Arc, time::Duration};

use serde_json::json;
use xxhash_rust::xxh3::xxh3_128;

use super::{
    batch::{Batch, Read},
    commands,
    execution_record::Execution,
    execution_status::Status,
    forward::DESIRED_STATE,
    goal::desire,
    request::RequestId,
};
use crate::{
    device::{DeviceRecord, Held, Presence, Reason},
    ids::ClientId,
    json::{Json, Members, members},
    message::{Command, Message},
    profiles::{Answer, CommandRule, Profile, Published, RESTORE},
    topic::ShadowKind,
};

/// In the details of an execution: where it was published, and which answer it waits for.
const TOPIC: &str = "topic";
pub(super) const AWAITS: &str = "awaits";
/// The longest that a command which is not queued waits for its site: two default sync intervals.
const SITE_WAIT_MAX: Duration = Duration::from_mins(10);

/// A command that its profile takes.
struct Order<'a> {
    rule: &'a CommandRule,
    /// What it changes of the desired state.
    patch: Option<Members>,
    published: Published,
}

impl Execution {
    /// What its device got, if it went through a profile.
    pub fn published(&self) -> Option<Published> {
        Some(Published {
            topic: self.details.get(TOPIC)?.clone(),
            payload: self.before.clone().filter(|_| self.is_command())?,
            answer: self.details.get(AWAITS).cloned(),
        })
    }
}

impl Batch<'_> {
    /// The profile that says how a command reaches its device. Those of AWS's API keep to AWS's topics.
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

    /// Why the profile of its device does not take a command, if it does not.
    pub(super) fn objection(&self, execution: &Execution) -> Read<Option<String>> {
        let record = self.context.store.record(&execution.key.device)?;
        let profile = self.profile_for(execution, record.as_deref());
        match profile.zip(self.command(execution)) {
            Some((profile, command)) => Ok(self.order(&profile, execution, &command)?.err()),
            None => Ok(None),
        }
    }

    fn order<'p>(
        &self,
        profile: &'p Profile,
        execution: &Execution,
        command: &Command,
    ) -> Read<Result<Order<'p>, String>> {
        let client = &execution.key.device;
        let record = self.context.store.record(client)?;
        let desired = Held::of(&self.context.store.shadow(client, &ShadowKind::Classic)?).desired;
        let order = profile
            .find_command(command.name.as_str())
            .and_then(|rule| {
                let (device, record) = client.as_device().zip(record).ok_or("it is no device")?;
                let given = rule.check(&parameters(command)?)?;
                let all = rule.complete(&given, &desired)?;
                let (id, now) = (request_id(execution), self.context.now);
                Ok(Order {
                    rule,
                    patch: rule.patch(&given),
                    published: profile.render(
                        rule,
                        (&device, &record.attributes),
                        &all,
                        &id,
                        now,
                    )?,
                })
            });
        Ok(order)
    }

    /// Validates a command that a site will send, and records its topic and payload.
    pub(super) fn prepare_for_site(
        &self,
        execution: &mut Execution,
        record: Option<&DeviceRecord>,
    ) -> Read<Result<(), String>> {
        let profile = self.profile_for(execution, record);
        let Some((profile, command)) = profile.zip(self.command(execution)) else {
            return Ok(Ok(()));
        };
        let order = self.order(&profile, execution, &command)?;
        Ok(order.map(
            |Order {
                 rule, published, ..
             }| {
                execution.details.insert(TOPIC.to_owned(), published.topic);
                execution.before = Some(published.payload);
                if rule.desired.is_some() {
                    execution
                        .details
                        .insert(DESIRED_STATE.to_owned(), "true".to_owned());
                } else if !rule.is_queued {
                    let limit = self.context.now + SITE_WAIT_MAX;
                    execution.deadline = Some(execution.deadline.map_or(limit, |at| at.min(limit)));
                }
            },
        ))
    }

    /// Takes a command as far as it can go.
    pub(super) fn send_through(
        &mut self,
        profile: &Profile,
        execution: &mut Execution,
        record: Option<&DeviceRecord>,
    ) -> Read {
        let is_online = is_online(record);
        let key = execution.key.clone();
        let is_due =
            execution.status == Status::Queued && !self.tracker.applying.contains_key(&key);
        let Some(command) = self.command(execution).filter(|_| is_due) else {
            return Ok(());
        };
        if self.must_wait(execution, &command) {
            return Ok(());
        }
        match self.order(profile, execution, &command)? {
            Err(why) => self.end_with(execution, Status::Failed, why),
            Ok(Order {
                patch: Some(patch), ..
            }) if !execution.is_restored => {
                self.tracker.applying.insert(key.clone(), Status::Queued);
                let effect = desire(&ShadowKind::Classic, &patch);
                self.changes.effects.push((key, effect));
            },
            Ok(order) if order.rule.is_queued && !is_online => {},
            // What the device says unasked when it is back would pass for the answer.
            Ok(Order {
                rule, published, ..
            }) if published.answer.is_some() && rule.desired.is_none() && has_left(record) => {
                self.end_with(
                    execution,
                    Status::Failed,
                    "the device is offline: nothing was published",
                );
            },
            Ok(order) => self.publish(execution, order, is_online),
        }
        Ok(())
    }

    /// Of two commands of one name the later has to arrive last, and with what the earlier has stored.
    fn must_wait(&self, execution: &Execution, command: &Command) -> bool {
        self.tracker.open_of(&execution.key.device).any(|other| {
            let is_alike = || {
                self.command(other)
                    .is_some_and(|one| one.name == command.name)
            };
            other.is_command()
                && other.queued_at < execution.queued_at
                && (command.is_serial || other.status == Status::Queued && is_alike())
        })
    }

    fn publish(&mut self, execution: &mut Execution, order: Order<'_>, is_online: bool) {
        let Published {
            topic,
            payload,
            answer,
        } = order.published;
        let now = self.context.now;
        execution.deadline = Some(now + order.rule.timeout);
        execution.details.insert(TOPIC.to_owned(), topic.clone());
        execution.before = Some(payload.clone());
        self.changes.messages.push(Message {
            expires_at: execution.deadline,
            ..Message::from_cluster(topic, payload.into(), order.rule.qos, now)
        });
        if !is_online && order.rule.desired.is_some() {
            let why = "the device is offline: it is kept as desired state";
            self.end_with(execution, Status::Succeeded, why);
        } else if let Some(key) = answer {
            execution.details.insert(AWAITS.to_owned(), key);
            self.set(execution, Status::Sent);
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

    /// Finishes the oldest command that waits for this answer. Devices also say such things unasked.
    pub(super) fn answered(
        &mut self,
        device: &ClientId,
        id: RequestId,
        answer: Answer,
    ) -> Option<Execution> {
        let waiting = self.tracker.open_of(device);
        let waiting = waiting.filter(|one| {
            one.details
                .get(AWAITS)
                .is_some_and(|key| answer.keys.contains(key))
        });
        let waiting = waiting.filter(|one| one.is_command());
        let mut execution = waiting.min_by_key(|one| one.queued_at)?.clone();
        execution.request = Some(id);
        execution.result = Some(json!({ "answer": { "s": answer.payload } }).to_string());
        match answer.failure {
            Some(why) => self.end_with(&mut execution, Status::Failed, why),
            None => self.finish(&mut execution, Status::Succeeded),
        }
        Some(execution)
    }
}

/// Whether a command has somebody to hear it.
fn is_online(record: Option<&DeviceRecord>) -> bool {
    record.is_some_and(|record| record.presence == Presence::Online || record.is_connected())
}

/// Whether it is known to be gone. One that speaks through a bridge may listen although it was not heard of lately, or ever.
fn has_left(record: Option<&DeviceRecord>) -> bool {
    record.is_some_and(|record| {
        record.presence == Presence::Offline
            && record.reason != Reason::HeartbeatLate
            && !record.is_connected()
    })
}

/// The payload of a command is its parameters. One that was given none has `{"command": NAME}`.
fn parameters(command: &Command) -> Result<Members, String> {
    let read = str::from_utf8(&command.payload)
        .ok()
        .filter(|text| text.starts_with('{'));
    let read = read.and_then(|text| members(text).ok());
    let mut given = read.ok_or("the payload has to be a JSON object of parameters")?;
    if given.get("command").and_then(Json::text) == Some(command.name.as_str()) {
        given.remove("command");
    }
    Ok(given)
}

/// A UUID that is the same whoever makes it for this attempt.
fn request_id(execution: &Execution) -> String {
    let id = commands::id(execution);
    let named = format!(
        "{}/{id}/{}",
        execution.key.device,
        execution.queued_at.millis()
    );
    let bits = xxh3_128(named.as_bytes());
    let prefix = if id.starts_with(RESTORE) { RESTORE } else { "" };
    format!(
        "{prefix}{:08x}-{:04x}-4{:03x}-{:04x}-{:012x}",
        bits >> 96,
        (bits >> 80) & 0xffff,
        (bits >> 64) & 0xfff,
        ((bits >> 48) & 0x3fff) | 0x8000,
        bits & 0xffff_ffff_ffff,
    )
}
