//! Topic filters with placeholders, such as `plant/{device}/{metric}`.

use crate::{
    json::truncate_for_display,
    topic::{Filter, Limits, matches},
};

const DEVICE: &str = "{device}";
const METRIC: &str = "{metric}";

/// A topic filter of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pattern {
    /// The filter with each placeholder replaced by `+`.
    filter: String,
    /// The literal prefix, which rejects most other topics in one comparison.
    prefix: String,
    device: Option<usize>,
    metric: Option<usize>,
}

/// The placeholder values captured from a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TopicCaptures<'a> {
    pub(super) device: Option<&'a str>,
    pub(super) metric: Option<&'a str>,
}

impl Pattern {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (mut device, mut metric) = (None, None);
        let mut levels = Vec::new();
        for (at, level) in text.split('/').enumerate() {
            let place = match level {
                DEVICE => &mut device,
                METRIC => &mut metric,
                _ if level.contains(['{', '}']) => {
                    return Err(format!(
                        "`{}` is not a valid placeholder: a whole level can be `{DEVICE}` or `{METRIC}`",
                        truncate_for_display(level)
                    ));
                },
                _ => {
                    levels.push(level);
                    continue;
                },
            };
            if place.replace(at).is_some() {
                return Err(format!("`{level}` appears twice"));
            }
            levels.push("+");
        }
        let filter = levels.join("/");
        let parsed = Filter::parse(&filter, &Limits::default());
        if parsed.map_err(|error| error.to_string())?.group().is_some() {
            return Err("a stream receives every message: remove `$share/GROUP/`".to_owned());
        }
        // `a/#` matches `a`.
        let literal = filter.split(['+', '#']).next().unwrap_or_default();
        Ok(Self {
            prefix: literal.trim_end_matches('/').to_owned(),
            filter,
            device,
            metric,
        })
    }

    pub(crate) const fn captures_device(&self) -> bool {
        self.device.is_some()
    }

    pub(crate) const fn captures_metric(&self) -> bool {
        self.metric.is_some()
    }

    /// A topic that matches.
    pub(super) fn example(&self, device: &str) -> String {
        let levels = self
            .filter
            .split('/')
            .enumerate()
            .map(|(at, level)| match level {
                _ if self.device == Some(at) => device,
                _ if self.metric == Some(at) => "value",
                "+" | "#" => "any",
                level => level,
            });
        levels.collect::<Vec<_>>().join("/")
    }

    /// Returns the placeholder values if `topic` matches.
    pub(super) fn captures<'a>(&self, topic: &'a str) -> Option<TopicCaptures<'a>> {
        let level = |at: Option<usize>| topic.split('/').nth(at?);
        (topic.starts_with(&self.prefix) && matches(&self.filter, topic)).then(|| TopicCaptures {
            device: level(self.device),
            metric: level(self.metric),
        })
    }
}
