//! What devices say of jobs and commands goes to their owners, and is acknowledged when it is committed.

use std::sync::Arc;

use umbel_actors::Refused;
use umbel_core::{
    ids::ClientId,
    message::{Message, Qos},
    rollouts::{
        commands::{self, ResponseTopic},
        execution::{Code, Rejection, Reply, Request},
        jobs::{self, Form},
    },
    topic::Filter,
};

use super::{
    connections::Connections,
    reject,
    retry::Patience,
    ticket::{Outcome, Pending, start},
};
use crate::reason::ReasonCode;

impl Connections {
    /// Has a request about jobs, or the response to a command, worked on. `None`: the message is neither.
    pub(super) fn execute(self: &Arc<Self>, message: &Message) -> Option<Pending> {
        // What the cluster says asks for nothing.
        let client = message.publisher.as_ref()?;
        if let Some(topic) = ResponseTopic::parse(&message.topic) {
            let request = (topic.device.clone(), topic.read(&message.payload));
            return Some(self.forward(message, request, move |this, answer| {
                let answer = topic.acknowledgement(answer.as_ref().err(), this.common.now());
                drop(this.routing.route(answer, Patience::WhileBusy));
            }));
        }
        let (device, (asked, request)) = jobs::from_mqtt(&message.topic, &message.payload)?;
        let (client, topic) = (client.clone(), message.topic.clone());
        Some(
            self.forward(message, (device.into(), request), move |this, answer| {
                let now = this.common.now();
                let (word, payload) = match answer {
                    Ok(reply) => ("accepted", asked.accepted(&reply, Form::Mqtt, now)),
                    Err(rejection) => ("rejected", asked.rejected(&rejection, now)),
                };
                // As on AWS: to who asked, subscribed or not, and to nobody else.
                let answer =
                    Message::from_cluster(format!("{topic}/{word}"), payload, Qos::AtMostOnce, now);
                this.send_direct(&client, answer);
            }),
        )
    }

    fn forward(
        self: &Arc<Self>,
        message: &Message,
        (device, request): (ClientId, Result<Request, Rejection>),
        answer: impl FnOnce(&Self, Result<Reply, Rejection>) + Send + 'static,
    ) -> Pending {
        let request = match request {
            Ok(request) => request,
            Err(rejection) => {
                self.malformed(message, &rejection);
                answer(self, Err(rejection));
                return Pending::Ready(Outcome::Done);
            },
        };
        let this = Arc::clone(self);
        start(Box::pin(async move {
            let (told, outcome) = match this.ask_owner(&device, request).await {
                Ok(told) => (told, Outcome::Done),
                Err(why @ Refused::Overloaded) => (
                    Err(Code::RequestThrottled.because(why.to_string())),
                    Outcome::QuotaExceeded,
                ),
                Err(why) => (
                    Err(Code::InternalError.because(why.to_string())),
                    Outcome::Unavailable,
                ),
            };
            answer(&this, told);
            outcome
        }))
    }

    async fn ask_owner(
        &self,
        device: &ClientId,
        request: Request,
    ) -> Result<Result<Reply, Rejection>, Refused> {
        let executions = self.common.fleet().and_then(|fleet| fleet.executions());
        executions
            .ok_or(Refused::Unavailable)?
            .request(device, request)
            .await
    }

    /// Many devices listen to no rejection, and their operators would wait for ever.
    fn malformed(&self, message: &Message, rejection: &Rejection) {
        if let Some(client) = &message.publisher {
            let rejection = reject::Rejection {
                request: "execution",
                reason: ReasonCode::PayloadFormatInvalid,
                topic: &message.topic,
                detail: &rejection.message,
            };
            self.common.rejected(client, rejection);
        }
    }

    /// A device that has subscribed to its commands gets those that it has not answered. Somebody who watches does not count.
    pub(super) fn listens(self: &Arc<Self>, client: &ClientId, filters: &[Filter]) {
        let mut devices = filters
            .iter()
            .filter_map(|filter| commands::listener(filter.as_str()));
        if let Some(device) = devices.find(|device| device == client) {
            let this = Arc::clone(self);
            // If no owner hears of it, the next one sends them again anyway.
            tokio::spawn(async move { this.ask_owner(&device, Request::Listening).await });
        }
    }
}
