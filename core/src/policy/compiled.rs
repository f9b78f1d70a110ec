//! A policy, and a policy bound to a client.

mod receive;
mod rules;
#[cfg(test)]
mod tests;

use std::sync::{Arc, LazyLock};

pub use self::receive::ReceiveRules;
use self::rules::Rules;
use super::{
    action::{Action, Kind},
    built_in,
    condition::Condition,
    document::{PolicyError, Statement, Subject, parse},
    end_user::EndUserPolicy,
    pattern::Values,
    reserved::client_may_publish,
    variables::{CLIENT_ID, COMMON_NAME, Context, THING_NAME, Variable},
};
use crate::{
    certificates::UNNAMED,
    ids::{ClientId, DeviceId, ShadowName},
    topic::Filter,
};

/// Characters that would turn a value into a pattern or a filter.
const WILDCARDS: [char; 4] = ['*', '?', '+', '#'];

/// Replaces `${iot:ClientId}` where it selects the topics of a device. It has no value for a client that presents the
/// certificate of one device under another ID.
const DEVICE_CLIENT_ID: &str = "device-client-id";

static DEVICE_DEFAULT: LazyLock<Policy> = LazyLock::new(|| built_in(built_in::DEVICE));
static APP_DEFAULT: LazyLock<Policy> = LazyLock::new(|| built_in(built_in::APP));
static OPEN: LazyLock<Policy> = LazyLock::new(|| built_in(built_in::OPEN));
static CLAIM: LazyLock<Policy> = LazyLock::new(|| built_in(built_in::CLAIM));

/// A parsed policy. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Policy {
    statements: Arc<[Statement]>,
    rules: Arc<RuleSet>,
    /// A shared binding, if no rule depends on the client.
    shared_binding: Option<Arc<Compiled>>,
}

/// A policy bound to one client. A check scans the patterns of one action.
///
/// All clients of a policy share its patterns. Each client stores only a value per variable,
/// typically one.
#[derive(Clone, Debug)]
pub struct Compiled {
    rules: Arc<RuleSet>,
    values: Box<[Value]>,
}

/// The patterns by action, and their variables by index.
#[derive(Debug, Default)]
struct RuleSet {
    actions: Box<[Rules]>,
    slots: Vec<Slot>,
    /// The variables that may need a lookup.
    variables: Vec<Arc<str>>,
}

/// The source of a value that each client stores.
#[derive(Debug)]
enum Slot {
    Variable(Arc<str>),
    /// A condition, and whether it applies to `iot:Connect`. It precedes its patterns, and matches the empty text if it holds.
    Condition(Arc<Condition>, bool),
}

/// A variable's value, sharing the text of the id it comes from.
#[derive(Clone, Debug)]
enum Value {
    Absent,
    Client(ClientId),
    Device(DeviceId),
    Text(Arc<str>),
    /// A value that contains wildcard characters, or that unrelated clients share.
    Wild(Arc<str>),
    /// `None` if the result is unknown.
    Condition(Option<bool>),
    /// Follows the values of the slots, so that it costs other clients no memory.
    Context(Box<Context>),
    /// The first value of an end user, who has no rules.
    EndUser(Arc<EndUserPolicy>),
}

/// Variable lookup for `Allow` patterns on one resource kind.
struct AllowValues<'a> {
    values: &'a [Value],
    kind: Kind,
}

/// Variable lookup for `Deny` patterns. No character in a client-chosen ID may disable a `Deny`.
struct DenyValues<'a> {
    values: &'a [Value],
}

impl Slot {
    fn value(&self, context: &Context) -> Value {
        match self {
            Self::Variable(name) => match name.as_ref() {
                DEVICE_CLIENT_ID if !context.client_id_names_device() => Value::Absent,
                COMMON_NAME if context.values(name).is_some_and(|names| names == [UNNAMED]) => {
                    Value::Wild(UNNAMED.into())
                },
                CLIENT_ID | DEVICE_CLIENT_ID => Value::from_client(&context.client),
                // A device ID cannot contain wildcards or slashes.
                THING_NAME => context.thing.clone().map_or(Value::Absent, Value::Device),
                _ => Value::from_text(
                    context
                        .values(name)
                        .and_then(|mut values| values.pop())
                        .unwrap_or_default(),
                ),
            },
            Self::Condition(condition, is_connect) => {
                Value::Condition(condition.holds(context, *is_connect))
            },
        }
    }
}

impl Policy {
    /// Reads the policy document of a device.
    pub fn parse(json: &str) -> Result<Self, PolicyError> {
        Self::parse_for(json, Subject::Device)
    }

    /// Reads a policy document.
    pub fn parse_for(json: &str, subject: Subject) -> Result<Self, PolicyError> {
        Ok(Self::from_statements(parse(json, subject)?.into()))
    }

    /// Combines the statements of a principal's policies.
    pub fn merge(policies: impl IntoIterator<Item = Self>) -> Self {
        let statements: Vec<_> = policies
            .into_iter()
            .flat_map(|policy| policy.statements.to_vec())
            .collect();
        Self::from_statements(statements.into())
    }

    /// Whether the policy has no `Allow` statement.
    pub fn only_denies(&self) -> bool {
        self.statements.iter().all(|statement| !statement.allow)
    }

    /// Returns only the `Deny` statements, if there are any.
    pub fn denials(&self) -> Option<Self> {
        let denials = self.statements.iter().filter(|statement| !statement.allow);
        self.has_deny()
            .then(|| Self::from_statements(denials.cloned().collect()))
    }

    /// Creates a policy that allows each action on its pattern. Patterns have no prefix such as
    /// `topic/`.
    pub fn granting(grants: Vec<(Action, String)>) -> Self {
        Self::from_patterns(
            grants
                .into_iter()
                .map(|(action, pattern)| (true, action, pattern)),
        )
    }

    /// Like [`Self::granting`], but denies the patterns whose flag is `false`.
    pub(crate) fn from_patterns(patterns: impl Iterator<Item = (bool, Action, String)>) -> Self {
        let statements = patterns.map(|(allow, action, pattern)| Statement {
            allow,
            actions: vec![action],
            resources: vec![format!("{}{pattern}", action.kind().prefix()).into()],
            excluded: Vec::new(),
            condition: None,
        });
        Self::from_statements(statements.collect())
    }

    /// The variables that it uses, other than the client ID and the thing name.
    pub(crate) fn variables(&self) -> impl Iterator<Item = Variable<'_>> {
        self.rules
            .variables
            .iter()
            .filter_map(|name| Variable::parse(name))
    }

    pub(super) fn variable_names(&self) -> &[Arc<str>] {
        &self.rules.variables
    }

    pub(super) fn statements(&self) -> &[Statement] {
        &self.statements
    }

    /// Whether one is a clone of the other.
    pub fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.rules, &other.rules)
    }

    /// Grants nothing.
    pub fn deny_all() -> Self {
        Self::merge([])
    }

    /// Returns the default device policy, which allows only a device's own topics. See
    /// `device.json`.
    pub fn device_default() -> Self {
        DEVICE_DEFAULT.clone()
    }

    /// Returns the default app policy, which allows everything that clients can do.
    pub fn app_default() -> Self {
        APP_DEFAULT.clone()
    }

    /// Returns the allow-all policy for listeners without authentication.
    pub fn open() -> Self {
        OPEN.clone()
    }

    /// Returns the policy for bootstrap certificates, which allows only provisioning.
    pub fn claim() -> Self {
        CLAIM.clone()
    }

    /// Binds the policy to a client. All clients share one binding when the policy has no variables.
    pub fn compile(&self, context: &Context) -> Arc<Compiled> {
        match &self.shared_binding {
            Some(shared_binding) if !context.is_registered && context.resolved.is_empty() => {
                Arc::clone(shared_binding)
            },
            Some(_) | None => self.rules.bind(context),
        }
    }

    fn from_statements(statements: Arc<[Statement]>) -> Self {
        let rules = Arc::new(RuleSet::new(&statements));
        let shared_binding = rules.slots.is_empty().then(|| {
            Arc::new(Compiled {
                rules: Arc::clone(&rules),
                values: Box::default(),
            })
        });

        Self {
            statements,
            rules,
            shared_binding,
        }
    }
}

impl Compiled {
    pub fn for_end_user(policy: Arc<EndUserPolicy>, context: Context) -> Arc<Self> {
        Arc::new(Self {
            rules: Arc::default(),
            values: [Value::EndUser(policy), Value::Context(Box::new(context))].into(),
        })
    }

    pub fn end_user(&self) -> Option<&EndUserPolicy> {
        let [Value::EndUser(policy), ..] = &*self.values else {
            return None;
        };
        Some(policy)
    }

    /// Returns the client's context. It is kept only if variables need a lookup, or if the certificate is registered.
    pub fn context(&self) -> Option<&Context> {
        if let Value::Context(context) = self.values.last()? {
            Some(context)
        } else {
            None
        }
    }

    /// Lists the variables that need a lookup. Until [`Self::rebind`] supplies them, they allow nothing and evade no `Deny`.
    pub fn unresolved(&self) -> impl Iterator<Item = &Arc<str>> {
        self.rules.variables.iter().filter(|name| {
            self.context()
                .is_some_and(|context| context.values(name).is_none())
        })
    }

    /// Binds the same policy to another context.
    pub fn rebind(&self, context: &Context) -> Arc<Self> {
        self.rules.bind(context)
    }

    /// Whether an action on a resource is granted. The resource is the bare name: a client id, a topic, a filter
    /// without `$share/{group}/`, a thing.
    pub fn allows(&self, action: Action, name: &str) -> bool {
        let rules = self.rules.actions.get(action.index());
        match rules {
            Some(rules) => rules.allows(&self.values, action.kind(), name, None),
            None => self
                .end_user()
                .is_some_and(|policy| policy.allows(action, name)),
        }
    }

    /// Whether an action on a shadow is granted. A named shadow is a resource of its own, `thing/{thing}/{shadow}`.
    pub fn allows_shadow(
        &self,
        action: Action,
        thing: &DeviceId,
        shadow: Option<&ShadowName>,
    ) -> bool {
        match shadow {
            None => self.allows(action, thing.as_str()),
            Some(shadow) => self.allows(action, &format!("{thing}/{shadow}")),
        }
    }

    /// Whether a connection with this client id is granted.
    pub fn may_connect(&self, client: &ClientId) -> bool {
        self.allows(Action::Connect, client.as_str())
    }

    /// Whether a publication is granted, and the topic one that clients may publish to.
    pub fn may_publish(&self, topic: &str, retain: bool) -> bool {
        client_may_publish(topic)
            && self.allows(Action::Publish, topic)
            && (!retain || self.allows(Action::RetainPublish, topic))
    }

    /// Whether the policy evidently allows publishing to every topic with this prefix.
    pub(crate) fn may_publish_below(&self, prefix: &str) -> bool {
        // No topic contains NUL, so these match only wildcards: one for any length, and for any number of levels.
        let rules = self.rules.actions.get(Action::Publish.index());
        let allows_suffix = |rest: &str| self.allows(Action::Publish, &[prefix, rest].concat());
        rules.is_some_and(|rules| rules.deny.is_empty() && rules.inverted.is_empty())
            && allows_suffix("\0")
            && allows_suffix(&"\0/".repeat(64))
    }

    /// Authorizes a subscription. A policy can name a shared one with or without its group prefix.
    pub fn may_subscribe(&self, filter: &Filter) -> bool {
        if let Some(policy) = self.end_user() {
            return policy.may_subscribe(filter);
        }
        let shared_filter = filter.group().map(|_| filter.as_str());
        let rules = self.rules.actions.get(Action::Subscribe.index());
        rules.is_some_and(|rules| {
            rules.allows(
                &self.values,
                Kind::TopicFilter,
                filter.pattern(),
                shared_filter,
            )
        })
    }

    /// Whether a delivery is granted.
    pub fn may_receive(&self, topic: &str) -> bool {
        self.allows(Action::Receive, topic)
    }
}

impl RuleSet {
    fn new(statements: &[Statement]) -> Self {
        let mut rule_set = Self::default();
        rule_set.actions = Action::ALL
            .map(|action| rule_set.rules_for(action, statements))
            .into();
        for slot in &rule_set.slots {
            match slot {
                Slot::Variable(name) => rule_set.variables.push(Arc::clone(name)),
                Slot::Condition(condition, _) => {
                    rule_set.variables.extend(condition.variables().cloned());
                },
            }
        }

        rule_set.variables.retain(|name| {
            !matches!(
                Variable::parse(name),
                None | Some(Variable::ClientId | Variable::ThingName)
            )
        });
        rule_set.variables.sort_unstable();
        rule_set.variables.dedup();
        rule_set
    }

    /// Returns the index of a slot, and adds the slot if necessary. One document cannot exhaust the indexes.
    fn slot_index(&mut self, slot: Slot) -> u16 {
        let position = self.slots.iter().position(|other| match (other, &slot) {
            (Slot::Variable(existing), Slot::Variable(other)) => existing == other,
            (Slot::Condition(existing, is_connect), Slot::Condition(other, other_is_connect)) => {
                Arc::ptr_eq(existing, other) && is_connect == other_is_connect
            },
            _ => false,
        });

        let index = position.unwrap_or_else(|| {
            self.slots.push(slot);
            self.slots.len() - 1
        });
        u16::try_from(index).unwrap_or(u16::MAX)
    }

    fn bind(self: &Arc<Self>, context: &Context) -> Arc<Compiled> {
        let needs_context = context.is_registered
            || !context.resolved.is_empty()
            || self
                .variables
                .iter()
                .any(|name| context.values(name).is_none());
        let values = self.slots.iter().map(|slot| slot.value(context));
        let values = values.chain(needs_context.then(|| Value::Context(Box::new(context.clone()))));
        Arc::new(Compiled {
            rules: Arc::clone(self),
            values: values.collect(),
        })
    }
}

impl Value {
    /// Shares the client ID's string unless it contains wildcards.
    fn from_client(client: &ClientId) -> Self {
        if has_no_wildcards(client.as_str()) {
            Self::Client(client.clone())
        } else {
            Self::Wild(Arc::from(client.as_str()))
        }
    }

    fn from_text(value: &str) -> Self {
        if value.is_empty() {
            Self::Absent
        } else if has_no_wildcards(value) {
            Self::Text(Arc::from(value))
        } else {
            Self::Wild(Arc::from(value))
        }
    }
}

impl Values for DenyValues<'_> {
    fn value(&self, variable: u16) -> Option<&str> {
        match self.values.get(usize::from(variable))? {
            Value::Absent | Value::Context(_) | Value::EndUser(_) => None,
            // No name contains NUL.
            Value::Condition(Some(false)) => Some("\0"),
            Value::Condition(_) => Some(""),
            Value::Device(device) => Some(device.as_str()),
            Value::Client(client) => Some(client.as_str()),
            Value::Text(text) | Value::Wild(text) => Some(text),
        }
    }

    fn is_any_without_value(&self) -> bool {
        true
    }
}

impl Values for AllowValues<'_> {
    fn value(&self, variable: u16) -> Option<&str> {
        let text = match self.values.get(usize::from(variable))? {
            Value::Condition(Some(true)) => "",
            Value::Absent
            | Value::Wild(_)
            | Value::Condition(_)
            | Value::Context(_)
            | Value::EndUser(_) => {
                return None;
            },
            Value::Device(device) => return Some(device.as_str()),
            Value::Client(client) => client.as_str(),
            Value::Text(text) => text,
        };

        // A slash is harmless in a client resource, but in a topic it could reach another client's
        // levels.
        (self.kind == Kind::Client || !text.contains('/')).then_some(text)
    }
}

fn has_no_wildcards(value: &str) -> bool {
    !value.contains(WILDCARDS)
}

fn built_in(json: &str) -> Policy {
    Policy::parse(json).expect("built-in policies are valid")
}
