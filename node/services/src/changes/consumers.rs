//! Passes the messages of the change log to this node's sinks and rules.

use std::sync::Arc;

use umbel_actors::{
    changes::{Confirmation, Consumers},
    ports::{BoxFuture, Clock},
};
use umbel_cluster::meta::Freshness;
use umbel_core::{
    changes::{Consumer, RecordId},
    device::DeviceRecord,
    ids::ClientId,
    message::Message,
};
use umbel_sinks::Sinks;

use crate::{Services, clients::PUBLISHER, devices::registry_events, rules::RuleEngine};

/// Call this after the rules are loaded.
pub fn attach_consumers(services: &Services, freshness: Arc<Freshness>) {
    let node = &services.cluster.0;
    node.fleet.attach_change_consumers(Arc::new(LocalConsumers {
        sinks: Arc::clone(&node.sinks),
        rules: Arc::clone(&node.rules),
        clock: Arc::clone(&node.clock),
        freshness,
    }));
}

struct LocalConsumers {
    sinks: Arc<Sinks>,
    rules: Arc<RuleEngine>,
    clock: Arc<dyn Clock>,
    freshness: Arc<Freshness>,
}

impl Consumers for LocalConsumers {
    fn matching(&self, topic: &str) -> Vec<Consumer> {
        let sinks = self.sinks.matching(topic).into_iter().map(Consumer::Sink);
        let rules = self.rules.matching(topic).into_iter().map(Consumer::Rule);
        sinks.chain(rules).collect()
    }

    fn is_ready(&self) -> bool {
        self.freshness.is_current()
    }

    fn deliver<'a>(
        &'a self,
        consumer: &'a Consumer,
        mut messages: Vec<(RecordId, Message)>,
    ) -> BoxFuture<'a, Confirmation> {
        Box::pin(async move {
            let Consumer::Sink(name) = consumer else {
                return self.rules.apply_logged(messages, |_| true).await;
            };

            // The records of registry events name the API as their client. The log stores no publisher.
            for (_, message) in &mut messages {
                if message.topic.starts_with("$aws/events/thing") {
                    message.publisher = ClientId::parse(PUBLISHER).ok();
                }
            }
            self.sinks.push_logged(name, &messages).await;
            Box::new(|| true) as Confirmation
        })
    }

    fn repeat<'a>(
        &'a self,
        consumer: &'a Consumer,
        messages: Vec<(RecordId, Message)>,
    ) -> BoxFuture<'a, Confirmation> {
        match consumer {
            Consumer::Sink(_) => self.deliver(consumer, messages),
            Consumer::Rule(_) | Consumer::Rules => Box::pin(self.rules.repeat_logged(messages)),
        }
    }

    fn spool_check(&self, consumer: &Consumer) -> Confirmation {
        let sinks = match consumer {
            Consumer::Sink(name) => vec![name.clone()],
            Consumer::Rule(_) | Consumer::Rules => self.rules.sinks_to_confirm(),
        };
        Box::new(self.sinks.delivery_check(&sinks))
    }

    fn record_rejection(&self, rule: &str, device: &ClientId, error: &str) {
        self.rules
            .record_rejection(rule, device, error, self.clock.shared());
    }

    fn registry_events(
        &self,
        event_type_mask: u8,
        device: &ClientId,
        before: Option<&DeviceRecord>,
        after: Option<&DeviceRecord>,
    ) -> Vec<Message> {
        registry_events::device_messages(
            event_type_mask,
            device,
            before,
            after,
            self.clock.shared(),
        )
    }

    fn record_loss(&self, consumer: &Consumer, lost_count: u64) {
        match consumer {
            Consumer::Sink(name) => self.sinks.record_log_loss(name, lost_count),
            Consumer::Rule(name) => {
                self.rules
                    .record_log_loss(Some(name), lost_count, self.clock.shared());
            },
            Consumer::Rules => self
                .rules
                .record_log_loss(None, lost_count, self.clock.shared()),
        }
    }
}
