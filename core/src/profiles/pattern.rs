//! Topic filters with named captures, such as `stat/f2-{device}/+/{connector}/strike-{number}`.

use crate::{
    json::truncate_for_display,
    topic::{Filter, Limits, matches},
};

/// Captures one or more whole levels as `device`.
pub(super) const MULTI_LEVEL_DEVICE: &str = "{device+}";

/// A pattern with one capture, such as `f2-{device}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Affixes {
    pub(crate) prefix: String,
    pub(crate) name: String,
    pub(crate) suffix: String,
}

impl Affixes {
    /// Returns `None` if the text has no capture.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, String> {
        if !text.contains(['{', '}']) {
            return Ok(None);
        }

        let parts = text.split_once('{');
        let parts = parts.and_then(|(prefix, rest)| Some((prefix, rest.split_once('}')?)));
        let is_plain = |text: &str| !text.contains(['{', '}', '+', '#']);
        match parts {
            Some((prefix, (name, suffix)))
                if is_name(name) && is_plain(prefix) && is_plain(suffix) =>
            {
                Ok(Some(Self {
                    prefix: prefix.to_owned(),
                    name: name.to_owned(),
                    suffix: suffix.to_owned(),
                }))
            },
            Some(_) | None => Err(format!(
                "`{}` can contain only one name in braces, like `plug-{{device}}`",
                truncate_for_display(text)
            )),
        }
    }

    /// Returns the captured part of a matching text.
    pub(crate) fn capture<'a>(&self, text: &'a str) -> Option<&'a str> {
        let part = text
            .strip_prefix(&self.prefix)?
            .strip_suffix(&self.suffix)?;
        (!part.is_empty()).then_some(part)
    }
}

fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// A topic filter of a profile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicPattern {
    /// The source text.
    pub(crate) text: String,
    /// With `+` in place of the levels that hold a name.
    filter: String,
    /// The literal prefix, which rejects most other topics with one comparison.
    prefix: String,
    /// The captures by level index.
    captures: Vec<(usize, Affixes)>,
    /// The index of the level [`MULTI_LEVEL_DEVICE`].
    pub(super) multi_level_index: Option<usize>,
}

impl TopicPattern {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.starts_with('$') {
            return Err("topics that begin with `$` are reserved for the server".to_owned());
        }
        let multi_level_index = text
            .split('/')
            .position(|level| level == MULTI_LEVEL_DEVICE);
        if multi_level_index.is_some() && text.ends_with('#') {
            return Err(format!("cannot have both `{MULTI_LEVEL_DEVICE}` and `#`"));
        }

        let mut captures = Vec::<(usize, Affixes)>::new();
        let mut levels = Vec::new();
        for (index, level) in text.split('/').enumerate() {
            let level = if level == MULTI_LEVEL_DEVICE {
                "{device}"
            } else {
                level
            };
            let Some(affixes) = Affixes::parse(level)? else {
                levels.push(level);
                continue;
            };
            if captures
                .iter()
                .any(|(_, existing)| existing.name == affixes.name)
            {
                return Err(format!("`{{{}}}` appears twice", affixes.name));
            }
            captures.push((index, affixes));
            levels.push("+");
        }

        let filter = levels.join("/");
        Filter::parse(&filter, &Limits::default()).map_err(|error| error.to_string())?;
        // `a/#` matches `a`.
        let literal = text.split(['+', '#', '{']).next().unwrap_or_default();
        Ok(Self {
            text: text.to_owned(),
            prefix: literal.trim_end_matches('/').to_owned(),
            filter,
            captures,
            multi_level_index,
        })
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.captures
            .iter()
            .map(|(_, affixes)| affixes.name.as_str())
    }

    /// Returns the levels with their captures.
    pub(super) fn levels(&self) -> impl Iterator<Item = (&str, Option<&Affixes>)> {
        self.text.split('/').enumerate().map(|(index, level)| {
            let capture = self
                .captures
                .iter()
                .find(|(capture_index, _)| *capture_index == index);
            (level, capture.map(|(_, affixes)| affixes))
        })
    }

    /// Extracts the first capture from a filter with the same prefix.
    pub(super) fn first_capture<'a>(&self, filter: &'a str) -> Option<&'a str> {
        let (index, affixes) = self
            .captures
            .first()
            .filter(|_| filter.starts_with(&self.prefix))?;
        affixes.capture(filter.split('/').nth(*index)?)
    }

    /// Returns the names and values of the captures if the topic matches.
    pub(super) fn captures<'a>(&'a self, topic: &'a str) -> Option<Vec<(&'a str, &'a str)>> {
        if !topic.starts_with(&self.prefix) {
            return None;
        }

        let is_match = match self.multi_level_index {
            None => matches(&self.filter, topic),
            Some(_) => {
                !topic.starts_with('$')
                    && self.filter.split('/').enumerate().all(|(index, expected)| {
                        self.level(topic, index)
                            .is_some_and(|level| expected == "+" || expected == level)
                    })
            },
        };
        if !is_match {
            return None;
        }

        let captures = self.captures.iter().map(|(index, affixes)| {
            let part = affixes.capture(self.level(topic, *index)?)?;
            Some((affixes.name.as_str(), part))
        });
        captures.collect()
    }

    /// Returns the part of the topic that corresponds to a level of the pattern.
    fn level<'a>(&self, topic: &'a str, index: usize) -> Option<&'a str> {
        let Some(start) = self.multi_level_index.filter(|start| index >= *start) else {
            return topic.split('/').nth(index);
        };
        let level_count = self.filter.split('/').count();
        let rest = topic.splitn(start + 1, '/').nth(start)?;
        rest.rsplitn(level_count - start, '/')
            .nth(level_count - 1 - index)
    }
}
