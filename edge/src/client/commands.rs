//! Runs commands from the AWS command topics, one at a time.

use std::time::Duration;

use serde_json::{Value, json};

use super::{
    Execution, ExecutionKind, Outcome,
    execution::{self, Protocol, Record, Step},
    shared::Shared,
};
use crate::{Result, folder::Object, mqtt::MqttConnection};

/// Twice the server's limit per device. A command beyond this is delivered again at the next connect.
const WAITING_MAX: usize = 64;

struct Commands;

fn topic_prefix(shared: &Shared) -> String {
    format!("$aws/commands/things/{}/executions/", shared.access.device)
}

pub(super) fn filters(shared: &Shared) -> Vec<String> {
    let suffixes = ["+/response/+/json", "+/request/#"];
    suffixes.map(|suffix| topic_prefix(shared) + suffix).into()
}

/// Queues the message if it is a command, and returns whether it is one.
pub(super) fn receive(shared: &Shared, topic: &str, payload: &[u8]) -> bool {
    let mut levels = topic
        .strip_prefix(&topic_prefix(shared))
        .unwrap_or_default()
        .split('/');
    let (Some(id), Some("request")) = (levels.next(), levels.next()) else {
        return false;
    };

    let command = Execution {
        id: id.to_owned(),
        kind: ExecutionKind::Command,
        document: serde_json::from_slice(payload).unwrap_or_default(),
        payload: payload.to_owned(),
    };

    shared.state.update(|state| {
        let is_duplicate = state.commands.iter().any(|queued| queued.id == id);
        if !is_duplicate && state.commands.len() < WAITING_MAX {
            state.commands.push_back(command);
        }
    });
    true
}

pub(super) fn run(shared: &Shared) {
    let mut is_running = execution::resume::<Commands>(shared);
    while is_running && shared.wait_until(Duration::MAX, |state| !state.commands.is_empty()) {
        // Keep the command queued while it runs, so that a redelivery is deduplicated.
        if let Some(execution) = shared.state.with(|state| state.commands.front().cloned()) {
            let execution_number = None;
            let step = Step::Received;
            is_running = execution::complete::<Commands>(
                shared,
                Record {
                    execution,
                    execution_number,
                    step,
                },
            );
            shared.state.with(|state| state.commands.pop_front());
        }
    }
}

impl Protocol for Commands {
    const KIND: ExecutionKind = ExecutionKind::Command;

    fn report_status(
        shared: &Shared,
        connection: &MqttConnection,
        record: &Record,
        outcome: &Outcome,
    ) -> Result<()> {
        let mut body = Object::from_iter([("status".to_owned(), json!(outcome.status))]);
        if let Some(reason) = &outcome.reason {
            let status_reason =
                json!({ "reasonCode": outcome.status, "reasonDescription": reason });
            body.insert("statusReason".to_owned(), status_reason);
        }
        if !outcome.details.is_empty() {
            let values = outcome.details.iter();
            let values = values.map(|(name, text)| (name.clone(), json!({ "s": text })));
            body.insert("result".to_owned(), values.collect::<Value>());
        }

        let topic = format!("{}{}/response", topic_prefix(shared), record.execution.id);
        let reply_topic = |verdict| format!("{topic}/{verdict}/json");
        let reply = connection.request_on(&format!("{topic}/json"), &body.into(), reply_topic);
        reply.map(drop)
    }

    fn execute(shared: &Shared, command: &Execution) -> Outcome {
        match &shared.handlers.command {
            Some(handler) => handler(command),
            None => Outcome::rejected("this device takes no commands"),
        }
    }
}
