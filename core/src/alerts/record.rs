//! One alert, from the first breach to its end.
//!
//! Made for storage formats without names: fields and variants are only ever added at the end, with a new format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Condition, Event, Evidence, Rule, Severity, Silence, delivery::Notice, finding::one_line,
};
use crate::{
    access::Reach,
    ids::Name,
    query::{Facts, Field, Query, Value},
    time::Timestamp,
};

/// Transitions of an alert that are remembered: the first two, and the latest.
const TIMELINE_MAX: usize = 20;

/// Where an alert stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// The condition holds, and has not for long enough.
    Pending,
    /// Somebody has to see to it.
    Firing,
    /// Somebody does: nobody is reminded.
    Acknowledged,
    /// A silence keeps it quiet.
    Silenced,
    /// It is over.
    Resolved,
}

impl State {
    /// Every state.
    pub const ALL: [Self; 5] = [
        Self::Pending,
        Self::Firing,
        Self::Acknowledged,
        Self::Silenced,
        Self::Resolved,
    ];

    /// The word of the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Firing => "firing",
            Self::Acknowledged => "acknowledged",
            Self::Silenced => "silenced",
            Self::Resolved => "resolved",
        }
    }
}

/// One step of an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// When.
    pub at: Timestamp,
    /// The state that it led to.
    pub state: State,
    /// Who did it, if somebody did.
    pub by: Option<String>,
    /// What was found, or said.
    pub detail: Option<String>,
}

/// What an alert is about, as far as rights ask.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Subject {
    /// Nodes, rollouts, streams or sinks.
    Cluster,
    /// The devices of a query as it was written; all without one.
    Devices(Option<String>),
}

/// One cause that somebody should know of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// Its number, never used again.
    pub id: u64,
    /// Its rule.
    pub rule: Name,
    /// What its groups are values of: a field of devices, `rollout`, `stream` or `sink`.
    pub by: Option<String>,
    /// Its group; empty if the rule has one only.
    pub group: String,
    subject: Subject,
    /// How urgent it is.
    pub severity: Severity,
    /// What its rule says of it.
    pub description: Option<String>,
    /// What was found last.
    pub evidence: Evidence,
    /// The last evaluation could not see everything.
    pub is_incomplete: bool,
    /// Since when the condition holds.
    pub since: Timestamp,
    /// When it fired.
    pub fired_at: Option<Timestamp>,
    /// When it resolved.
    pub resolved_at: Option<Timestamp>,
    /// Who sees to it.
    pub acknowledged_by: Option<String>,
    /// The silence that keeps it quiet.
    pub silenced_by: Option<Name>,
    /// What happened, the oldest first.
    pub timeline: Vec<Transition>,
    /// What each channel has been told of it, or has to be.
    pub(super) notices: BTreeMap<Name, Notice>,
}

impl Alert {
    /// A pending one.
    pub(super) fn new(id: u64, rule: &Rule, group: String, now: Timestamp) -> Self {
        let (by, subject) = rule.condition.grouping();
        let mut alert = Self {
            id,
            rule: rule.name.clone(),
            by,
            group,
            subject,
            severity: rule.severity,
            description: rule.description.clone(),
            evidence: Evidence::default(),
            is_incomplete: false,
            since: now,
            fired_at: None,
            resolved_at: None,
            acknowledged_by: None,
            silenced_by: None,
            timeline: Vec::new(),
            notices: BTreeMap::new(),
        };
        alert.note(State::Pending, None, None, now);
        alert
    }

    /// Where it stands.
    pub const fn state(&self) -> State {
        if self.resolved_at.is_some() {
            State::Resolved
        } else if self.fired_at.is_none() {
            State::Pending
        } else if self.silenced_by.is_some() {
            State::Silenced
        } else if self.acknowledged_by.is_some() {
            State::Acknowledged
        } else {
            State::Firing
        }
    }

    /// Whether it is not over.
    pub const fn is_open(&self) -> bool {
        self.resolved_at.is_none()
    }

    /// Whether a right reaches to all the devices that it counts. Who is there for some devices may look at alerts of the
    /// cluster, as at the cluster itself, and change none.
    pub fn is_within(&self, reach: &Reach, is_change: bool) -> bool {
        match (reach, &self.subject) {
            (Reach::Nothing, _) => false,
            (Reach::Everything, _) => true,
            (Reach::Devices(_), Subject::Cluster) => !is_change,
            (Reach::Devices(theirs), Subject::Devices(counted)) => {
                counted.as_deref() == Some(theirs.as_str()) || self.is_group_of(theirs)
            },
        }
    }

    fn is_group_of(&self, theirs: &Query) -> bool {
        let field = self.by.as_deref().and_then(|by| Field::parse(by).ok());
        field.is_some_and(|field| theirs.matches(&Member(field, &self.group)))
    }

    /// Whether the rule still counts what it counted when this began.
    pub(super) fn fits(&self, rule: &Rule) -> bool {
        let (by, subject) = rule.condition.grouping();
        self.by == by && self.subject == subject
    }

    /// Adds a step to the timeline.
    pub(super) fn note(
        &mut self,
        state: State,
        by: Option<&str>,
        detail: Option<&str>,
        at: Timestamp,
    ) {
        if self.timeline.len() >= TIMELINE_MAX {
            self.timeline.remove(2);
        }
        self.timeline.push(Transition {
            at,
            state,
            by: by.map(str::to_owned),
            detail: detail.map(one_line),
        });
    }
}

impl Alert {
    /// Notifies the channels again because further devices have joined. An acknowledgement does not cover them.
    pub(super) fn fire_again(&mut self, now: Timestamp) {
        self.acknowledged_by = None;
        let detail = format!("more devices are affected: {}", self.evidence.summary);
        self.note(self.state(), None, Some(&detail), now);
        if self.state() == State::Firing {
            let told = self.notices.values_mut();
            for notice in told.filter(|notice| !matches!(notice, Notice::Due(Event::Firing, _))) {
                *notice = Notice::Due(Event::Firing, now);
            }
        }
    }

    /// Applies the longest matching silence. Returns whether the silence changed.
    pub(super) fn follow(&mut self, silences: &[Silence], now: Timestamp) -> bool {
        let muting = silences.iter().filter(|silence| silence.mutes(self, now));
        let silence = muting.max_by_key(|silence| silence.ends_at);
        if self.silenced_by.as_ref() == silence.map(|silence| &silence.name) {
            return false;
        }
        self.silenced_by = silence.map(|silence| silence.name.clone());
        let detail = silence.map_or_else(
            || "the silence ended".to_owned(),
            |silence| {
                let comment = silence
                    .comment
                    .as_ref()
                    .map(|comment| format!(": {comment}"));
                format!(
                    "until {}{}",
                    silence.ends_at.rfc3339(),
                    comment.unwrap_or_default()
                )
            },
        );
        let by = silence.map(|silence| silence.by.as_str());
        self.note(self.state(), by, Some(&detail), now);
        if self.state() == State::Firing {
            // Whoever silenced it for two hours expects to hear of it then.
            let told = self
                .notices
                .values_mut()
                .filter(|notice| matches!(notice, Notice::Told(_)));
            told.for_each(|notice| *notice = Notice::Due(Event::Reminder, now));
        }
        true
    }
}

impl Condition {
    fn grouping(&self) -> (Option<String>, Subject) {
        let of_cluster = |by: &str| (Some(by.to_owned()), Subject::Cluster);
        match self {
            Self::Devices(rule) => {
                let devices = rule.devices.as_ref().map(Query::to_string);
                (rule.by.clone(), Subject::Devices(devices))
            },
            Self::Certificate(_) => (None, Subject::Devices(None)),
            Self::Stream(..) => of_cluster("stream"),
            Self::Rollout => of_cluster("rollout"),
            Self::Sink(_) => of_cluster("sink"),
            Self::Site(_) => of_cluster("site"),
            Self::Node => (None, Subject::Cluster),
        }
    }
}

/// Any device of a group: nothing else is known of it.
struct Member<'a>(Field, &'a str);

impl Facts for Member<'_> {
    fn any(&self, field: &Field, passes: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        if *field != self.0 {
            return None;
        }
        // A device may have other values of such a field beside this one.
        let has_many = matches!(field, Field::Group | Field::Fact(_));
        let holds = passes(Value::Text(self.1));
        (holds || !has_many).then_some(holds)
    }
}
