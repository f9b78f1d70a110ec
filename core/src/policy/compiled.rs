//! A policy, and a policy bound to a client.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use super::{
    action::{Action, Kind},
    built_in,
    document::{PolicyError, Statement, Subject, parse},
    pattern::{Pattern, Patterns, Values, residuals_after, tokens},
    reserved::client_may_publish,
};
use crate::{
    ids::{ClientId, DeviceId, ShadowName},
    topic::Filter,
};

/// Characters that would turn a value into a pattern or a filter.
const WILDCARDS: [char; 4] = ['*', '?', '+', '#'];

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
    constant: Option<Arc<Compiled>>,
}

/// The values of the policy variables for a connecting client.
#[derive(Clone, Debug)]
pub struct Context {
    /// `${iot:ClientId}`.
    pub client: ClientId,
    /// `${iot:Connection.Thing.ThingName}`: the authenticated device.
    pub thing: Option<DeviceId>,
    /// Values of other variables by name, such as `iot:Certificate.Subject.CommonName`.
    pub variables: BTreeMap<String, String>,
}

/// A policy bound to one client. A check scans the patterns of one action.
///
/// All clients of a policy share its patterns. Each client stores only a value per variable,
/// typically one.
#[derive(Debug)]
pub struct Compiled {
    rules: Arc<RuleSet>,
    values: Box<[Value]>,
}

/// The patterns by action, and their variables by index.
#[derive(Debug)]
struct RuleSet {
    actions: Box<[Rules]>,
    variables: Vec<Arc<str>>,
}

#[derive(Debug, Default)]
struct Rules {
    deny: Patterns,
    allow: Patterns,
}

/// A variable's value, sharing the text of the id it comes from.
#[derive(Debug)]
enum Value {
    Absent,
    Client(ClientId),
    Device(DeviceId),
    Text(Arc<str>),
    /// A value that contains wildcard characters.
    Wild(Arc<str>),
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

impl Context {
    /// Creates a context with only a client ID.
    pub const fn new(client: ClientId) -> Self {
        Self {
            client,
            thing: None,
            variables: BTreeMap::new(),
        }
    }

    fn value(&self, variable: &str) -> Value {
        match variable {
            "iot:ClientId" => Value::from_client(&self.client),
            "iot:Connection.Thing.ThingName" => {
                // A device ID cannot contain wildcards or slashes.
                self.thing.clone().map_or(Value::Absent, Value::Device)
            },
            _ => self
                .variables
                .get(variable)
                .map_or(Value::Absent, |value| Value::from_text(value)),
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

    /// Creates a policy that allows each action on its pattern. Patterns have no prefix such as
    /// `topic/`.
    pub fn granting(grants: Vec<(Action, String)>) -> Self {
        let statements = grants.into_iter().map(|(action, pattern)| Statement {
            allow: true,
            actions: vec![action],
            resources: vec![format!("{}{pattern}", action.kind().prefix()).into()],
        });
        Self::from_statements(statements.collect())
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
        if let Some(constant) = &self.constant {
            return Arc::clone(constant);
        }
        let values = self
            .rules
            .variables
            .iter()
            .map(|name| context.value(name))
            .collect();
        Arc::new(Compiled {
            rules: Arc::clone(&self.rules),
            values,
        })
    }

    fn from_statements(statements: Arc<[Statement]>) -> Self {
        let rules = Arc::new(RuleSet::new(&statements));
        let constant = rules.variables.is_empty().then(|| {
            Arc::new(Compiled {
                rules: Arc::clone(&rules),
                values: Box::default(),
            })
        });
        Self {
            statements,
            rules,
            constant,
        }
    }
}

impl Compiled {
    /// Whether an action on a resource is granted. The resource is the bare name: a client id, a topic, a filter
    /// without `$share/{group}/`, a thing.
    pub fn allows(&self, action: Action, name: &str) -> bool {
        let Some(rules) = self.rules.actions.get(action.index()) else {
            return false;
        };
        let values = &*self.values;
        let kind = action.kind();
        !rules.deny.match_any(name, &DenyValues { values })
            && rules.allow.match_any(name, &AllowValues { values, kind })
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

    /// Authorizes a subscription. For a shared one, checks the filter without the group prefix.
    pub fn may_subscribe(&self, filter: &Filter) -> bool {
        self.allows(Action::Subscribe, filter.pattern())
    }

    /// Whether a delivery is granted.
    pub fn may_receive(&self, topic: &str) -> bool {
        self.allows(Action::Receive, topic)
    }
}

impl RuleSet {
    fn new(statements: &[Statement]) -> Self {
        let mut variables = Vec::new();
        let actions = Action::ALL.into_iter().map(|action| {
            let mut rules = Rules::default();
            let concerned = statements
                .iter()
                .filter(|one| one.actions.contains(&action));
            for statement in concerned {
                for resource in &statement.resources {
                    // Cannot fail, because parsing validated the document.
                    let tokens = tokens(resource).unwrap_or_default();
                    for rest in residuals_after(&tokens, action.kind().prefix()) {
                        let pattern =
                            Pattern::new(rest, |name| variable_index(&mut variables, name));
                        if statement.allow {
                            rules.allow.push(pattern);
                        } else {
                            rules.deny.push_unshared(pattern);
                        }
                    }
                }
            }
            rules
        });
        let actions = actions.collect();
        Self { actions, variables }
    }
}

impl Value {
    /// Shares the client ID's string unless it contains wildcards.
    fn from_client(client: &ClientId) -> Self {
        if is_usable(client.as_str()) {
            Self::Client(client.clone())
        } else {
            Self::Wild(Arc::from(client.as_str()))
        }
    }

    fn from_text(value: &str) -> Self {
        if value.is_empty() {
            Self::Absent
        } else if is_usable(value) {
            Self::Text(Arc::from(value))
        } else {
            Self::Wild(Arc::from(value))
        }
    }
}

impl Values for DenyValues<'_> {
    fn value(&self, variable: u16) -> Option<&str> {
        match self.values.get(usize::from(variable))? {
            Value::Absent => None,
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
            Value::Absent | Value::Wild(_) => return None,
            Value::Device(device) => return Some(device.as_str()),
            Value::Client(client) => client.as_str(),
            Value::Text(text) => text,
        };
        // A slash is harmless in a client resource, but in a topic it could reach another client's
        // levels.
        (self.kind == Kind::Client || !text.contains('/')).then_some(text)
    }
}

fn is_usable(value: &str) -> bool {
    !value.contains(WILDCARDS)
}

/// Returns the index of a variable, assigning one if necessary. One document cannot exhaust the
/// indexes. If a merge did, the last index has no value and matches nothing.
fn variable_index(variables: &mut Vec<Arc<str>>, name: &Arc<str>) -> u16 {
    let at = variables
        .iter()
        .position(|other| other == name)
        .unwrap_or_else(|| {
            variables.push(Arc::clone(name));
            variables.len() - 1
        });
    u16::try_from(at).unwrap_or(u16::MAX)
}

fn built_in(json: &str) -> Policy {
    Policy::parse(json).expect("built-in policies are valid")
}
