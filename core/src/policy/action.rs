//! Policy actions and resource kinds.

use super::resource::matches;
use crate::spelling;

/// Maximum edit distance that counts as a typo. Any two AWS actions differ by more.
const EDITS_MAX: usize = 2;
const JOBS_SERVICE: &str = "iotjobsdata:";

/// An action that a client requests. Each applies to one kind of resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Action {
    /// Open a connection; resource: the client id.
    Connect,
    /// Publish; resource: the topic.
    Publish,
    /// Ask for a publication to be retained; resource: the topic.
    RetainPublish,
    /// Receive a message; resource: the topic.
    Receive,
    /// Subscribe; resource: the text of the filter, without `$share/{group}/`.
    Subscribe,
    /// Read a shadow over HTTP; resource: the thing, followed by the name of a named shadow.
    GetThingShadow,
    /// Write a shadow over HTTP; resource: as for reading.
    UpdateThingShadow,
    /// Delete a shadow over HTTP; resource: as for reading.
    DeleteThingShadow,
    /// List a thing's named shadows over HTTP; resource: the thing.
    ListNamedShadowsForThing,
    /// Read one job execution over HTTP; resource: the thing.
    DescribeJobExecution,
    /// List pending job executions over HTTP; resource: the thing.
    GetPendingJobExecutions,
    /// Start the next job execution over HTTP; resource: the thing.
    StartNextPendingJobExecution,
    /// Report on a job execution over HTTP; resource: the thing.
    UpdateJobExecution,
    /// Read a retained message over HTTP; resource: the topic.
    GetRetainedMessage,
    /// List retained messages over HTTP. Only `*` grants it, and callers pass an empty resource.
    ListRetainedMessages,
    /// See how a client is connected, over HTTP; resource: the client id.
    GetConnection,
    /// End a client's connection over HTTP; resource: the client id.
    DeleteConnection,
    /// See what a client subscribed to, over HTTP; resource: the client id.
    ListSubscriptions,
    /// Send to one client over HTTP, regardless of its subscriptions; resource: the client ID.
    SendDirectMessage,
}

/// A resource kind: the prefix such as `topic/` in `arn:aws:iot:eu-west-1:1:topic/a/b`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Client,
    Topic,
    TopicFilter,
    Thing,
    None,
}

impl Action {
    pub(super) const ALL: [Self; 19] = [
        Self::Connect,
        Self::Publish,
        Self::RetainPublish,
        Self::Receive,
        Self::Subscribe,
        Self::GetThingShadow,
        Self::UpdateThingShadow,
        Self::DeleteThingShadow,
        Self::ListNamedShadowsForThing,
        Self::DescribeJobExecution,
        Self::GetPendingJobExecutions,
        Self::StartNextPendingJobExecution,
        Self::UpdateJobExecution,
        Self::GetRetainedMessage,
        Self::ListRetainedMessages,
        Self::GetConnection,
        Self::DeleteConnection,
        Self::ListSubscriptions,
        Self::SendDirectMessage,
    ];

    /// The name in a policy.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Connect => "iot:Connect",
            Self::Publish => "iot:Publish",
            Self::RetainPublish => "iot:RetainPublish",
            Self::Receive => "iot:Receive",
            Self::Subscribe => "iot:Subscribe",
            Self::GetThingShadow => "iot:GetThingShadow",
            Self::UpdateThingShadow => "iot:UpdateThingShadow",
            Self::DeleteThingShadow => "iot:DeleteThingShadow",
            Self::ListNamedShadowsForThing => "iot:ListNamedShadowsForThing",
            Self::DescribeJobExecution => "iot:DescribeJobExecution",
            Self::GetPendingJobExecutions => "iot:GetPendingJobExecutions",
            Self::StartNextPendingJobExecution => "iot:StartNextPendingJobExecution",
            Self::UpdateJobExecution => "iot:UpdateJobExecution",
            Self::GetRetainedMessage => "iot:GetRetainedMessage",
            Self::ListRetainedMessages => "iot:ListRetainedMessages",
            Self::GetConnection => "iot:GetConnection",
            Self::DeleteConnection => "iot:DeleteConnection",
            Self::ListSubscriptions => "iot:ListSubscriptions",
            Self::SendDirectMessage => "iot:SendDirectMessage",
        }
    }

    pub(super) const fn kind(self) -> Kind {
        match self {
            Self::Connect
            | Self::GetConnection
            | Self::DeleteConnection
            | Self::ListSubscriptions
            | Self::SendDirectMessage => Kind::Client,
            Self::Publish | Self::RetainPublish | Self::Receive | Self::GetRetainedMessage => {
                Kind::Topic
            },
            Self::Subscribe => Kind::TopicFilter,
            Self::GetThingShadow
            | Self::UpdateThingShadow
            | Self::DeleteThingShadow
            | Self::ListNamedShadowsForThing
            | Self::DescribeJobExecution
            | Self::GetPendingJobExecutions
            | Self::StartNextPendingJobExecution
            | Self::UpdateJobExecution => Kind::Thing,
            Self::ListRetainedMessages => Kind::None,
        }
    }

    /// Whether the `Action` entry `text` names this action's service. `iotjobsdata:` has only the job actions.
    pub(super) fn is_in_service_of(self, text: &str) -> bool {
        !text.to_ascii_lowercase().starts_with(JOBS_SERVICE) || self.name().contains("JobExecution")
    }

    /// Returns the index of the action's rules.
    pub(super) const fn index(self) -> usize {
        self as usize
    }
}

impl Kind {
    /// The kinds that have names.
    pub(super) const ALL: [Self; 4] = [Self::Client, Self::Topic, Self::TopicFilter, Self::Thing];

    pub(super) const fn prefix(self) -> &'static str {
        match self {
            Self::Client => "client/",
            Self::Topic => "topic/",
            Self::TopicFilter => "topicfilter/",
            Self::Thing => "thing/",
            Self::None => "",
        }
    }

    /// Whether a name of this kind can hold a character. A named shadow is `thing/{thing}/{shadow}`.
    pub(super) fn allows_char(self, character: char) -> bool {
        match self {
            Self::Client | Self::TopicFilter => !character.is_control(),
            Self::Topic => !character.is_control() && !matches!(character, '+' | '#'),
            Self::Thing => {
                character.is_ascii_alphanumeric()
                    || matches!(character, ':' | '_' | '-' | '$' | '/')
            },
            Self::None => false,
        }
    }
}

/// The actions that one `Action` entry matches.
#[derive(Debug)]
pub(super) struct MatchedActions {
    /// Empty if the entry matches only actions that Umbel does not have.
    pub(super) actions: Vec<Action>,
}

impl MatchedActions {
    /// Describes the resource kinds that these actions need, for an error message.
    pub(super) fn resource_hint(&self) -> String {
        let mut prefixes: Vec<_> = self
            .actions
            .iter()
            .map(|action| action.kind().prefix())
            .collect();
        prefixes.sort_unstable();
        prefixes.dedup();

        match prefixes.as_slice() {
            [""] => {
                "the action requires the Resource `*`, which the statement does not have".to_owned()
            },
            _ => format!(
                "the action applies to {}…, and no Resource can match that",
                prefixes.join("…, ")
            ),
        }
    }
}

/// Resolves an action name with wildcards, ignoring case. The error suggests a correction. Actions
/// of other services and AWS-only actions are accepted.
pub(super) fn resolve_actions(text: &str) -> Result<MatchedActions, String> {
    let name = text.to_ascii_lowercase();
    if name.contains("${") {
        return Err("an action cannot contain variables".to_owned());
    }
    let has_wildcard = name.contains(['*', '?']);
    if !has_wildcard && !name.contains(':') {
        return Err("an action must be SERVICE:NAME, such as iot:Publish".to_owned());
    }

    // AWS also has a separate service prefix for job actions.
    let name = match name.strip_prefix(JOBS_SERVICE) {
        Some(rest) => format!("iot:{rest}"),
        None => name,
    };
    let matches_name = |action: &Action| matches(&name, &action.name().to_ascii_lowercase());
    let actions: Vec<_> = Action::ALL.into_iter().filter(matches_name).collect();

    if actions.is_empty() && !has_wildcard {
        let nearest = Action::ALL
            .into_iter()
            .map(Action::name)
            .min_by_key(|candidate| {
                spelling::edit_distance(&name, &candidate.to_ascii_lowercase())
            });
        let is_typo = |candidate: &&str| {
            spelling::edit_distance(&name, &candidate.to_ascii_lowercase()) <= EDITS_MAX
        };
        if let Some(candidate) = nearest.filter(is_typo) {
            return Err(format!(
                "there is no such action; did you mean {candidate}?"
            ));
        }
    }
    Ok(MatchedActions { actions })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_action_finds_its_own_rules() {
        for (index, action) in Action::ALL.into_iter().enumerate() {
            assert_eq!(action.index(), index, "{action:?}");
        }
    }
}
