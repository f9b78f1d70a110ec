//! Runs the actions for one message, and the rules that its republished results trigger.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::time::Instant;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    message::Message,
    rules::{Action, Failure, Input, error_payload},
    streams::parse_basic_ingest,
};
use umbel_mqtt::broker::PublishError;

use super::{ActiveRule, RuleEngine};

/// Rules in one chain of republishes.
const CHAIN_MAX: usize = 8;
/// Republishes that one message can cause, directly or through other rules.
const REPUBLISHES_MAX: usize = 100;

/// A failure, and whether another attempt can succeed.
type Failed = (Failure, bool);
type Started = BoxFuture<'static, Result<(), Failed>>;

pub(super) struct Run<'a> {
    engine: &'a RuleEngine,
    /// The revisions of the rules that led to the current message.
    chain: Vec<u64>,
    republishes: usize,
    is_reaction: bool,
    /// An error action triggers no rules, so that failures cannot multiply.
    is_error_action: bool,
    pending: Vec<BoxFuture<'static, bool>>,
}

impl<'a> Run<'a> {
    const fn new(engine: &'a RuleEngine, is_reaction: bool) -> Self {
        Self {
            engine,
            chain: Vec::new(),
            republishes: 0,
            is_reaction,
            is_error_action: false,
            pending: Vec::new(),
        }
    }

    /// Starts all actions before it returns, so results keep the order of their messages.
    pub(super) fn start(
        engine: &'a RuleEngine,
        message: &Message,
    ) -> Option<Vec<BoxFuture<'static, bool>>> {
        let mut run = Self::new(engine, message.publisher.is_none());
        run.apply(message).then_some(run.pending)
    }

    /// Returns whether a rule matches the topic.
    fn apply(&mut self, message: &Message) -> bool {
        let rules = self.engine.rules.load();
        let matching = rules.matching(&message.topic);
        if matching.is_empty() {
            return false;
        }
        let input =
            Input::new(message, self.engine).only_for(matching.iter().map(|active| &active.rule));
        for active in &matching {
            let result = active.rule.evaluate(&input).transpose();
            active.meter.record_message(matches!(result, Some(Ok(_))));
            let mut started = match result {
                None => continue,
                Some(Err(error)) => vec![reject("Sql", "", error)],
                Some(Ok(_))
                    if self.chain.contains(&active.revision) || self.chain.len() >= CHAIN_MAX =>
                {
                    vec![reject(
                        "Loop",
                        &message.topic,
                        format!("the message came from this rule, or has passed {CHAIN_MAX} rules"),
                    )]
                },
                Some(Ok(payload)) => active
                    .rule
                    .actions
                    .iter()
                    .map(|action| self.act(active, action, (&input, message), payload.clone()))
                    .collect(),
            };
            started.retain_mut(is_unfinished_or_failed);
            if started.is_empty() {
                continue;
            }
            let error_action = active.rule.error_action.as_ref();
            let original = error_action
                .and_then(|_| self.engine.this.upgrade())
                .map(|engine| (engine, message.clone(), self.is_reaction));
            let (active, at) = (Arc::clone(active), message.received_at);
            self.pending.push(Box::pin(async move {
                let (mut failures, mut needs_retry) = (Vec::new(), false);
                for action in started {
                    if let Err((failure, is_transient)) = action.await {
                        active.meter.record_failure(&failure, at);
                        failures.push(failure);
                        needs_retry |= is_transient;
                    }
                }
                if let Some((engine, message, is_reaction)) =
                    original.filter(|_| !failures.is_empty())
                    && let Some(action) = &active.rule.error_action
                {
                    let mut run = Run {
                        is_error_action: true,
                        ..Run::new(&engine, is_reaction)
                    };
                    let started = run.act(
                        &active,
                        action,
                        (&Input::new(&message, engine.as_ref()), &message),
                        error_payload(&active.name, &message, &failures),
                    );
                    if let Err((failure, _)) = started.await {
                        active.meter.record_failure(&failure, at);
                    }
                }
                !needs_retry
            }));
        }
        true
    }

    fn act<'m>(
        &mut self,
        active: &ActiveRule,
        action: &'m Action,
        (input, original): (&Input<'m>, &Message),
        payload: Bytes,
    ) -> Started {
        let result = action
            .topic(input)
            .map(|topic| Message::from_cluster(topic, payload, action.qos, original.received_at));
        let Some(sink) = action.sink.clone() else {
            return result
                .and_then(|message| self.republish(active, message))
                .unwrap_or_else(|error| reject(REPUBLISH, "", error));
        };
        let pushed = result.and_then(|message| {
            let message = Message {
                publisher: original.publisher.clone(),
                ..message
            };
            self.engine
                .sinks
                .upgrade()
                .ok_or(STOPPING)?
                .push_result(&sink, &active.name, &message)
        });
        match pushed {
            Ok(stored) => Box::pin(async move {
                stored.await.map_err(|_full| {
                    (
                        failure(
                            SINK,
                            sink.as_str(),
                            "the spool could not store the result".to_owned(),
                        ),
                        true,
                    )
                })
            }),
            Err(error) => reject(SINK, sink.as_str(), error),
        }
    }

    fn republish(&mut self, active: &ActiveRule, mut message: Message) -> Result<Started, String> {
        self.republishes += 1;
        if self.republishes > REPUBLISHES_MAX {
            return Err(format!(
                "one message can cause at most {REPUBLISHES_MAX} republishes"
            ));
        }
        let is_ingest = parse_basic_ingest(&message.topic).is_some();
        if self.is_reaction
            && !is_ingest
            && message.topic.starts_with('$')
            && self
                .engine
                .reactions
                .try_acquire(&message.topic, Instant::now())
                .is_err()
        {
            return Err(format!(
                "rules publish to `{}` too often, probably in a loop",
                message.topic
            ));
        }
        message.publisher = Some(self.engine.publisher.clone());
        self.chain.push(active.revision);
        let has_rules = !self.is_error_action && self.apply(&message);
        self.chain.pop();
        if has_rules && is_ingest {
            return Ok(Box::pin(ready(Ok(()))));
        }
        let topic = message.topic.clone();
        let published = self
            .engine
            .broker
            .upgrade()
            .ok_or(STOPPING)?
            .start_publish(message);
        Ok(Box::pin(async move {
            published.await.map_err(|error| {
                (
                    failure(REPUBLISH, &topic, error.to_string()),
                    matches!(
                        error,
                        PublishError::Unavailable | PublishError::QuotaExceeded
                    ),
                )
            })
        }))
    }
}

/// A republish to local subscribers is complete at once, and needs no further future.
fn is_unfinished_or_failed(action: &mut Started) -> bool {
    match action.as_mut().now_or_never() {
        Some(Ok(())) => return false,
        Some(failed) => *action = Box::pin(ready(failed)),
        None => {},
    }
    true
}

const REPUBLISH: &str = "RepublishAction";
const SINK: &str = "SinkAction";
const STOPPING: &str = "the node is stopping";

fn failure(action: &'static str, resource: &str, error: String) -> Failure {
    Failure {
        failed_action: action,
        failed_resource: resource.to_owned(),
        error_message: error,
    }
}

fn reject(action: &'static str, resource: &str, error: String) -> Started {
    Box::pin(ready(Err((failure(action, resource, error), false))))
}
