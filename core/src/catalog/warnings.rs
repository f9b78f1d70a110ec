//! Finds resources that are valid but have no effect.

use super::{Catalog, Kind, Resource};
use crate::{
    events,
    ids::Name,
    json::Json,
    rules::{Action, Rule},
    sinks::{Sink, Target},
    streams::{F2_SENSORS, HEARTBEATS, STREAM_PREFIX, TELEMETRY},
};

impl Catalog {
    /// Explains why a sink or a rule has no effect. The resource need not be stored.
    pub fn warning(&self, kind: Kind, name: &Name, resource: &Resource) -> Option<String> {
        if kind == Kind::Rule {
            let rule = Rule::from_spec(&resource.user_spec()).ok()?;
            return rule.warning().or_else(|| {
                let mut actions = rule.actions.iter().chain(&rule.error_action);
                let reason =
                    actions.find_map(|action| self.check_rule_action(action, None).err())?;
                Some(format!("An action always fails, because {reason}."))
            });
        }
        if kind != Kind::Sink {
            return None;
        }

        let sink = Sink::from_resource(resource).ok()?;
        let hint = match &sink.target {
            Target::Mqtt(bridge) if !bridge.inbound.is_empty() => return None,
            Target::Mqtt(_) => "Add a mapping to `in` or `out`, or use it",
            Target::Webhook(webhook) if webhook.aws().is_some() => "Use it",
            Target::Postgres(_) => "Name an existing stream in `streams`, or use it",
            Target::Kafka(_) | Target::Webhook(_) => {
                "Name an existing stream in `streams`, set `topics`, or use it"
            },
        };
        (!self.sink_has_input(name, &sink)).then(|| {
            format!("The sink has no input, so it delivers nothing. {hint} in an action of an enabled rule.")
        })
    }

    /// Fails if the action's sink cannot take a result. `topic` is `None` if it is not known yet.
    pub fn check_rule_action(&self, action: &Action, topic: Option<&str>) -> Result<(), String> {
        let Some(name) = &action.sink else {
            return Ok(());
        };
        let resource = self
            .get(Kind::Sink, name)
            .ok_or_else(|| format!("the sink `{name}` does not exist"))?;
        Sink::from_resource(resource)
            .map_err(|error| error.detail)
            .and_then(|sink| sink.check_action(action.resource.as_deref(), topic))
            .map_err(|reason| format!("the sink `{name}` cannot deliver the result: {reason}"))
    }

    fn sink_has_input(&self, name: &Name, sink: &Sink) -> bool {
        let is_enabled = |kind: Kind, source: &Name| {
            self.get(kind, source)
                .is_none_or(|resource| resource.fields().get("disabled") != Some(&Json::Bool(true)))
        };
        let built_in_streams = [TELEMETRY, HEARTBEATS, F2_SENSORS, events::STREAM].into_iter();
        let stored_streams = self
            .list(Kind::Stream, None)
            .map(|(stream, _)| stream.clone());
        let mut streams = built_in_streams
            .filter_map(|stream| Name::parse(stream).ok())
            .chain(stored_streams);
        let mut profiles = self.list(Kind::Profile, None);
        let mut sources = self.required_by(Kind::Sink, name);

        !sink.topics.is_empty()
            || profiles.any(|(profile, _)| {
                sink.accepts_stream(&format!("{STREAM_PREFIX}{profile}"), false)
            })
            || streams.any(|stream| {
                sink.accepts_stream(stream.as_str(), false) && is_enabled(Kind::Stream, &stream)
            })
            || sources.any(|(kind, source)| {
                (kind != Kind::Stream || sink.accepts_stream(source.as_str(), true))
                    && is_enabled(kind, source)
            })
    }
}
