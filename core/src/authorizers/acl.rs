//! Translates an EMQX access control list into a policy that allows no more.
//!
//! A rule can have a restriction that policies cannot express. Such an `allow` is ignored, and such
//! a `deny` applies without the restriction.

use serde_json::{Map, Value};

use crate::{
    json::truncate_for_display,
    policy::{Action, LEVEL, NOT_RESERVED, Policy},
};

const TOPICS_MAX: usize = 200;
const PUBLISH: [Action; 2] = [Action::Publish, Action::RetainPublish];
const SUBSCRIBE: [Action; 2] = [Action::Subscribe, Action::Receive];

#[derive(Debug)]
pub(super) struct Acl {
    patterns: Box<[Pattern]>,
    /// Why the first ignored rule has no effect.
    pub(super) warning: Option<String>,
}

#[derive(Debug)]
struct Pattern {
    is_allowed: bool,
    actions: Box<[Action]>,
    text: Box<str>,
}

/// A rule for one topic filter.
struct Rule<'a> {
    is_allowed: bool,
    actions: Vec<Action>,
    topic: String,
    unsupported_field: Option<&'a str>,
}

impl Acl {
    pub(super) fn parse(acl_json: &Value, user: Option<&str>) -> Result<Self, String> {
        let mut patterns = Vec::<Pattern>::new();
        let mut warning = None;

        for mut rule in read_rules(acl_json)?.into_iter().rev() {
            // In EMQX the first match wins, so a `deny` matters only before an `allow`.
            rule.actions.retain(|action| {
                rule.is_allowed
                    || patterns
                        .iter()
                        .any(|later_pattern| later_pattern.actions.contains(action))
            });
            match rule.patterns(user) {
                Ok(translated) => patterns.extend(translated),
                Err(reason) => {
                    let topic = truncate_for_display(&rule.topic);
                    warning = Some(format!("the `acl` rule for {topic:?} is ignored: {reason}"));
                },
            }
        }

        Ok(Self {
            patterns: patterns.into(),
            warning,
        })
    }

    pub(super) fn policy(&self) -> Policy {
        let patterns = self.patterns.iter().flat_map(|pattern| {
            let actions = pattern.actions.iter();
            actions.map(|&action| (pattern.is_allowed, action, String::from(&*pattern.text)))
        });
        Policy::from_patterns(patterns.chain([(true, Action::Connect, "*".to_owned())]))
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let pattern_bytes = |pattern: &Pattern| {
            size_of::<Pattern>() + size_of_val(&*pattern.actions) + pattern.text.len()
        };
        self.patterns.iter().map(pattern_bytes).sum()
    }
}

fn read_rules(acl_json: &Value) -> Result<Vec<Rule<'_>>, String> {
    let mut rules = Vec::new();
    if let Some(topics_by_action) = acl_json.as_object() {
        // The format before EMQX 5.5. `%u` and `%c` are the placeholders of EMQX 4.
        for (action, topics) in topics_by_action
            .iter()
            .filter(|(_, topics)| !topics.is_null())
        {
            for topic in read_topics(topics)? {
                let levels = topic.split('/').map(|level| match level {
                    "%u" if !topic.starts_with("eq ") => "${username}",
                    "%c" if !topic.starts_with("eq ") => "${clientid}",
                    _ => level,
                });
                rules.push(Rule {
                    is_allowed: true,
                    actions: read_actions(action)?,
                    topic: levels.collect::<Vec<_>>().join("/"),
                    unsupported_field: None,
                });
            }
        }
    } else {
        for rule in acl_json.as_array().ok_or("must be a list or an object")? {
            rules.extend(read_rule(
                rule.as_object().ok_or("each rule must be an object")?,
            )?);
        }
    }

    if rules.len() > TOPICS_MAX {
        return Err(format!(
            "has {} topics; the limit is {TOPICS_MAX}",
            rules.len()
        ));
    }
    Ok(rules)
}

fn read_rule(fields: &Map<String, Value>) -> Result<Vec<Rule<'_>>, String> {
    let text_field = |name: &str| fields.get(name).and_then(Value::as_str).unwrap_or_default();
    let is_allowed = match text_field("permission") {
        "allow" => true,
        "deny" => false,
        _ => return Err("each rule needs a `permission` of allow or deny".to_owned()),
    };
    let mut actions = read_actions(text_field("action"))?;
    let topics = fields.get("topic").or_else(|| fields.get("topics"));
    let topics = read_topics(topics.ok_or("each rule needs a `topic`")?)?;

    let mut unsupported_field = None;
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
        // EMQX also accepts numbers and booleans as strings.
        match (name.as_str(), value.to_string().trim_matches('"')) {
            ("permission" | "action" | "topic" | "topics", _) | ("retain", "all") => {},
            ("qos", levels) if "012".chars().all(|level| levels.contains(level)) => {},
            ("retain", _) if actions == SUBSCRIBE => {},
            ("retain", "false" | "0") if is_allowed => {
                actions.retain(|action| *action != Action::RetainPublish);
            },
            ("retain", "true" | "1") if !is_allowed => {
                actions.retain(|action| *action != Action::Publish);
            },
            _ => unsupported_field = Some(name.as_str()),
        }
    }

    let rules = topics.into_iter().map(|topic| Rule {
        is_allowed,
        actions: actions.clone(),
        topic: topic.to_owned(),
        unsupported_field,
    });
    Ok(rules.collect())
}

fn read_actions(action: &str) -> Result<Vec<Action>, String> {
    match action {
        "publish" | "pub" => Ok(PUBLISH.into()),
        "subscribe" | "sub" => Ok(SUBSCRIBE.into()),
        "all" => Ok([PUBLISH, SUBSCRIBE].concat()),
        _ => Err(format!(
            "the action {:?} must be publish, subscribe or all",
            truncate_for_display(action)
        )),
    }
}

fn read_topics(topics: &Value) -> Result<Vec<&str>, &'static str> {
    let topics = topics
        .as_array()
        .map_or_else(|| std::slice::from_ref(topics), Vec::as_slice);
    topics
        .iter()
        .map(|topic| topic.as_str().ok_or("each topic must be a string"))
        .collect()
}

impl Rule<'_> {
    /// Fails only for an `allow`.
    fn patterns(&self, user: Option<&str>) -> Result<Vec<Pattern>, String> {
        if let Some(field) = self.unsupported_field.filter(|_| self.is_allowed) {
            let field = truncate_for_display(field);
            return Err(format!("Umbel cannot enforce its field {field:?}"));
        }
        let build_pattern = |actions: &[Action], text: String| Pattern {
            is_allowed: self.is_allowed,
            actions: actions.into(),
            text: text.into(),
        };

        let Some(literal) = self.topic.strip_prefix("eq ") else {
            let texts = filter_to_patterns(&self.topic, |level| self.substitute(level, user))?;
            return Ok(texts
                .into_iter()
                .map(|text| build_pattern(&self.actions, text))
                .collect());
        };
        let mut patterns = vec![build_pattern(&self.actions, escape(literal))];
        if self.is_allowed && self.actions.contains(&Action::Receive) {
            let texts = filter_to_patterns(literal, |level| Ok(escape(level)))?;
            patterns.extend(
                texts
                    .into_iter()
                    .map(|text| build_pattern(&[Action::Receive], text)),
            );
        }
        Ok(patterns)
    }

    /// Replaces the placeholders of one topic level. In a `deny`, one without a value matches any text.
    fn substitute(&self, level: &str, user: Option<&str>) -> Result<String, String> {
        let user = user.filter(|name| !self.is_allowed || !name.contains(['/', '+', '#']));
        let mut pattern = String::new();
        let mut rest = level;

        while let Some((before, placeholder)) = rest.split_once("${")
            && let Some((name, after)) = placeholder.split_once('}')
        {
            pattern.push_str(&escape(before));
            match (name, user) {
                ("clientid", _) => pattern.push_str("${iot:ClientId}"),
                ("username", Some(user)) => pattern.push_str(&escape(user)),
                _ if !self.is_allowed => pattern.push('*'),
                ("username", None) => {
                    return Err("the user name is missing, too long, or contains /, + or #".into());
                },
                _ => return Err("the only placeholders are ${clientid} and ${username}".into()),
            }
            rest = after;
        }

        Ok(pattern + &escape(rest))
    }
}

/// Returns the policy patterns of a topic filter. `translate_level` translates a level that is not a wildcard.
fn filter_to_patterns(
    filter: &str,
    translate_level: impl Fn(&str) -> Result<String, String>,
) -> Result<Vec<String>, String> {
    let levels = filter.split('/').map(|level| match level {
        "+" => Ok(format!("${{{LEVEL}}}")),
        "#" => Ok("*".to_owned()),
        _ => translate_level(level),
    });
    let mut pattern = levels.collect::<Result<Vec<_>, _>>()?.join("/");

    if filter.starts_with(['+', '#']) || filter.starts_with("${") {
        pattern = format!("${{{NOT_RESERVED}}}{pattern}");
    }
    let parent = pattern
        .strip_suffix("/*")
        .filter(|_| filter.ends_with('#'))
        .map(str::to_owned);
    Ok(parent.into_iter().chain([pattern]).collect())
}

fn escape(text: &str) -> String {
    text.replace('$', "${$}")
        .replace('*', "${*}")
        .replace('?', "${?}")
}
