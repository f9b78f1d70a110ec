//! Topic filters with named captures, such as `stat/f2-{device}/+/{connector}/strike-{number}`.

use crate::{
    json::truncate_for_display,
    topic::{Filter, Limits, matches},
};

/// A pattern with one capture, such as `f2-{device}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Affixes {
    pub(crate) before: String,
    pub(crate) name: String,
    pub(crate) after: String,
}

impl Affixes {
    /// Returns `None` if the text has no capture.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, String> {
        if !text.contains(['{', '}']) {
            return Ok(None);
        }
        let parts = text.split_once('{');
        let parts = parts.and_then(|(before, rest)| Some((before, rest.split_once('}')?)));
        let is_plain = |text: &str| !text.contains(['{', '}', '+', '#']);
        match parts {
            Some((before, (name, after)))
                if is_name(name) && is_plain(before) && is_plain(after) =>
            {
                Ok(Some(Self {
                    before: before.to_owned(),
                    name: name.to_owned(),
                    after: after.to_owned(),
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
        let part = text.strip_prefix(&self.before)?.strip_suffix(&self.after)?;
        (!part.is_empty()).then_some(part)
    }
}

fn is_name(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    !text.is_empty() && text.bytes().all(fits)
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
    named: Vec<(usize, Affixes)>,
}

impl TopicPattern {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.starts_with('$') {
            return Err("topics that begin with `$` are reserved for the server".to_owned());
        }
        let (mut named, mut levels) = (Vec::<(usize, Affixes)>::new(), Vec::new());
        for (at, level) in text.split('/').enumerate() {
            let Some(affixes) = Affixes::parse(level)? else {
                levels.push(level);
                continue;
            };
            if named.iter().any(|(_, known)| known.name == affixes.name) {
                return Err(format!("`{{{}}}` appears twice", affixes.name));
            }
            named.push((at, affixes));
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
            named,
        })
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.named.iter().map(|(_, affixes)| affixes.name.as_str())
    }

    /// Returns the levels with their captures.
    pub(super) fn levels(&self) -> impl Iterator<Item = (&str, Option<&Affixes>)> {
        self.text.split('/').enumerate().map(|(at, level)| {
            let named = self.named.iter().find(|(place, _)| *place == at);
            (level, named.map(|(_, affixes)| affixes))
        })
    }

    /// Extracts the first capture from a filter with the same prefix.
    pub(super) fn first_capture<'a>(&self, filter: &'a str) -> Option<&'a str> {
        let (at, affixes) = self
            .named
            .first()
            .filter(|_| filter.starts_with(&self.prefix))?;
        affixes.capture(filter.split('/').nth(*at)?)
    }

    /// Returns the names and values of the captures if the topic matches.
    pub(super) fn captures<'a>(&'a self, topic: &'a str) -> Option<Vec<(&'a str, &'a str)>> {
        if !topic.starts_with(&self.prefix) || !matches(&self.filter, topic) {
            return None;
        }
        let named = self.named.iter().map(|(at, affixes)| {
            let part = affixes.capture(topic.split('/').nth(*at)?)?;
            Some((affixes.name.as_str(), part))
        });
        named.collect()
    }
}
