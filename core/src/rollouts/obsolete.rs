//! Messages that a withdrawal makes obsolete. They may still be queued in the persistent session of a device that is offline.

use serde_json::Value;

use super::{
    batch::{Batch, ReadResult},
    commands,
    execution_record::{Execution, Task},
};
use crate::{
    ids::{ClientId, DeviceId, Name},
    message::Message,
    topic::{
        ShadowKind,
        aws::{Operation, ShadowTopic},
    },
};

/// Selects the queued messages that a device must not receive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obsolete {
    /// The client ID of the session.
    pub device: ClientId,
    /// The topic of the messages.
    pub topic: String,
    /// Selects among the messages on that topic.
    pub kind: ObsoleteKind,
}

/// The kind of an obsolete message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObsoleteKind {
    /// A delta older than this shadow version. Each update publishes the whole delta, so no other change is lost.
    DeltaBefore(u64),
    /// A `notify-next` that carries this job.
    Job(Name),
    /// A command. Its topic identifies the execution.
    Command,
    /// A command with this payload. All commands of one name have the same topic.
    ProfileCommand(String),
}

impl Obsolete {
    /// Selects the deltas of a shadow that are older than `version`.
    pub fn deltas_before(device: &DeviceId, shadow: ShadowKind, version: u64) -> Self {
        let topic = ShadowTopic {
            device: device.clone(),
            shadow,
            operation: Operation::UpdateDelta,
        };
        Self {
            device: device.clone().into(),
            topic: topic.to_string(),
            kind: ObsoleteKind::DeltaBefore(version),
        }
    }

    /// Whether the message is obsolete. A message that a client published never is.
    pub fn matches(&self, message: &Message) -> bool {
        if message.publisher.is_some() || message.topic != self.topic {
            return false;
        }

        let payload_field = |pointer: &str| {
            let body: Value = serde_json::from_slice(&message.payload).ok()?;
            body.pointer(pointer).cloned()
        };
        match &self.kind {
            ObsoleteKind::DeltaBefore(current_version) => payload_field("/version")
                .and_then(|version| version.as_u64())
                .is_some_and(|version| version < *current_version),
            ObsoleteKind::Job(name) => payload_field("/execution/jobId")
                .is_some_and(|id| id.as_str() == Some(name.as_str())),
            ObsoleteKind::Command => true,
            ObsoleteKind::ProfileCommand(payload) => message.payload == payload.as_bytes(),
        }
    }
}

impl Batch<'_> {
    /// Marks the messages that carry the action of an execution as obsolete. A change must be withdrawn from its shadow first.
    pub(super) fn mark_obsolete(&mut self, execution: &Execution) -> ReadResult {
        let device = execution.key.device.clone();
        let topic_and_kind = match &execution.task {
            Task::Change => match self.target_shadow(execution) {
                Some(shadow) => self.old_deltas(&device, shadow)?,
                None => None,
            },
            Task::Job(None) => Some((
                format!("$aws/things/{device}/jobs/notify-next"),
                ObsoleteKind::Job(execution.name.clone()),
            )),
            // A namespace has no `notify-next`.
            Task::Job(Some(_)) => None,
            Task::Command | Task::Direct(_) => match execution.published() {
                Some(sent) => Some((sent.topic, ObsoleteKind::ProfileCommand(sent.payload))),
                None => self.command(execution).map(|command| {
                    let request = commands::request(execution, &command, self.context.now);
                    (request.topic, ObsoleteKind::Command)
                }),
            },
        };

        if let Some((topic, kind)) = topic_and_kind {
            let obsolete = Obsolete {
                device,
                topic,
                kind,
            };
            if execution.is_job_in(None) {
                // The end of another job may have announced this one earlier in the batch.
                self.changes
                    .messages
                    .retain(|message| !obsolete.matches(message));
            }
            self.changes.obsolete_messages.push(obsolete);
        }
        Ok(())
    }

    fn old_deltas(
        &self,
        device: &ClientId,
        shadow: ShadowKind,
    ) -> ReadResult<Option<(String, ObsoleteKind)>> {
        let version = self.context.store.shadow(device, &shadow)?.version();
        Ok(device.as_device().map(|device| {
            let Obsolete { topic, kind, .. } = Obsolete::deltas_before(&device, shadow, version);
            (topic, kind)
        }))
    }
}
