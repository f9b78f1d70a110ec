//! An alert rule as a resource, and the rules that are there without one.

use std::{collections::BTreeMap, time::Duration};

use super::{
    probe::Concern,
    rule::{Bound, Condition, DeviceRule, Rule, Severity, Threshold},
};
use crate::{
    ids::Name,
    json::{Json, Members},
    query::{Field, Query, spec::query},
    resource::{Catalog, Fault, Kind, Resource, Spec, Use},
    time::parse_span,
};

/// Most rules: each asks all owners every few seconds.
pub(crate) const ALL_MAX: usize = 200;
const CHANNELS_MAX: usize = 20;
/// Longest name of a metric, as reports have them.
const METRIC_BYTES_MAX: usize = 128;

const OF_ALL: [&str; 7] = [
    "type",
    "description",
    "for",
    "every",
    "severity",
    "channels",
    "disabled",
];
const OF_DEVICES: [&str; 5] = ["devices", "by", "above", "clear", "min_devices"];
const OF_SOME: [&str; 10] = [
    "match",
    "metric",
    "value_above",
    "value_below",
    "value_clear",
    "max_age",
    "silent_for",
    "stream",
    "within",
    "max_lag",
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    Offline,
    Query,
    Metric,
    Absent,
    Stream,
    Rollout,
    Certificate,
    Node,
    Sink,
    Site,
}

impl Type {
    const WORDS: [(&str, Self); 10] = [
        ("offline", Self::Offline),
        ("query", Self::Query),
        ("metric", Self::Metric),
        ("absent", Self::Absent),
        ("stream", Self::Stream),
        ("rollout", Self::Rollout),
        ("certificate", Self::Certificate),
        ("node", Self::Node),
        ("sink", Self::Sink),
        ("site", Self::Site),
    ];

    /// Its members beside those of all rules.
    fn members(self) -> Vec<&'static str> {
        let of_devices = |own: &[&'static str]| [&OF_DEVICES, own].concat();
        match self {
            Self::Offline => of_devices(&[]),
            Self::Query => of_devices(&["match"]),
            Self::Metric => of_devices(&[
                "metric",
                "value_above",
                "value_below",
                "value_clear",
                "max_age",
            ]),
            Self::Absent => of_devices(&["metric", "silent_for"]),
            Self::Stream => vec!["stream", "silent_for"],
            Self::Certificate => vec!["within"],
            Self::Sink | Self::Site => vec!["max_lag"],
            Self::Rollout | Self::Node => Vec::new(),
        }
    }

    /// The more an evaluation costs, the rarer it is.
    const fn every(self) -> Duration {
        Duration::from_secs(match self {
            Self::Offline | Self::Query | Self::Rollout => 2,
            Self::Metric | Self::Absent | Self::Stream | Self::Node | Self::Sink | Self::Site => 15,
            Self::Certificate => 3_600,
        })
    }
}

impl Catalog {
    /// The alert rules that are switched on.
    pub fn alert_rules(&self) -> BTreeMap<Name, Rule> {
        let all = self.list(Kind::AlertRule, None);
        let read = all.filter_map(|(name, resource)| Rule::of(name, resource));
        let on = read.filter(|rule| !rule.is_disabled);
        on.map(|rule| (rule.name.clone(), rule)).collect()
    }
}

impl Rule {
    /// The rule that a resource is.
    pub fn of(name: &Name, resource: &Resource) -> Option<Self> {
        read(name, &Spec::new(&resource.members())).ok()
    }
}

pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<Vec<Use>, Fault> {
    let channels = read(name, spec)?.channels.into_iter().enumerate();
    let uses = channels.map(|(at, name)| Use {
        kind: Kind::Channel,
        name,
        pointer: format!("{}/{at}", spec.pointer("channels")),
    });
    Ok(uses.collect())
}

/// Rejects a silence or a rollout that names a missing rule.
pub(crate) fn check_named(catalog: &Catalog, kind: Kind, wanted: &Members) -> Result<(), Fault> {
    let spec = Spec::new(wanted);
    let check = |spec: &Spec<'_>, member, name: Name| match catalog.get(Kind::AlertRule, &name) {
        Some(_) => Ok(()),
        None => Err(spec.fault(member, format!("there is no alert-rule `{name}`"))),
    };
    if kind == Kind::Silence {
        return spec
            .name("rule")?
            .map_or(Ok(()), |name| check(&spec, "rule", name));
    }
    if kind == Kind::Rollout {
        for stage in spec.objects("stages", usize::MAX)? {
            if let Some(gate) = stage.object("gate")? {
                let mut named = gate.names("alerts", usize::MAX)?.into_iter();
                named.try_for_each(|name| check(&gate, "alerts", name))?;
            }
        }
    }
    Ok(())
}

fn read(name: &Name, spec: &Spec<'_>) -> Result<Rule, Fault> {
    spec.only(&[&OF_ALL[..], &OF_DEVICES, &OF_SOME].concat())?;
    let kind = spec.needed("type", |spec, member| spec.choice(member, &Type::WORDS))?;
    spec.only_of_type(&OF_ALL, &kind.members())?;
    let every = spec.span("every")?.unwrap_or_else(|| kind.every());
    if every < Duration::from_secs(1) {
        return Err(spec.fault("every", "must be `1s` or more"));
    }
    Ok(Rule {
        name: name.clone(),
        description: spec.text("description")?.map(str::to_owned),
        condition: condition(kind, spec)?,
        hold: spec.span_or_zero("for")?.unwrap_or_default(),
        every,
        severity: severity(spec, "severity")?.unwrap_or(Severity::Warning),
        channels: spec.names("channels", CHANNELS_MAX)?,
        is_disabled: spec.flag("disabled")?,
    })
}

fn condition(kind: Type, spec: &Spec<'_>) -> Result<Condition, Fault> {
    let span = |member, usual| Ok::<_, Fault>(spec.span(member)?.unwrap_or(usual));
    let metric = || {
        let name = spec
            .text_up_to("metric", METRIC_BYTES_MAX)?
            .map(str::to_owned);
        name.ok_or_else(|| spec.fault("metric", "is required"))
    };
    let concern = match kind {
        Type::Offline => Concern::Offline,
        Type::Query => Concern::Matches(spec.needed("match", query)?),
        Type::Metric => Concern::Metric {
            name: metric()?,
            bound: bound(spec)?,
            max_age: span("max_age", Duration::from_hours(1))?,
        },
        Type::Absent => Concern::Absent {
            name: metric()?,
            silent_for: spec.needed("silent_for", Spec::span)?,
        },
        Type::Stream => {
            let stream = spec.needed("stream", Spec::name)?;
            return Ok(Condition::Stream(
                stream,
                spec.needed("silent_for", Spec::span)?,
            ));
        },
        Type::Rollout => return Ok(Condition::Rollout),
        Type::Certificate => {
            return span("within", Duration::from_hours(14 * 24)).map(Condition::Certificate);
        },
        Type::Node => return Ok(Condition::Node),
        Type::Sink => return span("max_lag", Duration::from_mins(10)).map(Condition::Sink),
        Type::Site => return span("max_lag", Duration::from_hours(1)).map(Condition::Site),
    };
    Ok(Condition::Devices(Box::new(device_rule(concern, spec)?)))
}

fn device_rule(concern: Concern, spec: &Spec<'_>) -> Result<DeviceRule, Fault> {
    let above = threshold(spec, "above")?.unwrap_or(Threshold::Devices(0));
    let clear = threshold(spec, "clear")?.unwrap_or(above);
    match (above, clear) {
        (Threshold::Devices(above), Threshold::Devices(clear))
        | (Threshold::Millionths(above), Threshold::Millionths(clear))
            if clear <= above => {},
        _ => {
            return Err(spec.fault(
                "clear",
                "must have the same unit as `above`, and must not exceed it",
            ));
        },
    }
    let rule = DeviceRule {
        devices: query(spec, "devices")?,
        by: by(spec)?,
        concern,
        above,
        clear,
        min_devices: spec.whole("min_devices", 1..=u32::MAX)?.unwrap_or(1).into(),
    };
    if let Some(Err(error)) = rule.query("group").map(|query| Query::stored(&query)) {
        let detail = format!(
            "is too long, because an alert adds terms to the query ({}); use a group with this query",
            error.cause
        );
        let member = if rule.devices.is_some() {
            "devices"
        } else {
            "match"
        };
        return Err(spec.fault(member, detail));
    }
    Ok(rule)
}

fn by(spec: &Spec<'_>) -> Result<Option<String>, Fault> {
    let Some(name) = spec.text("by")? else {
        return Ok(None);
    };
    let field = Field::parse_grouping(name).map_err(|why| spec.fault("by", why))?;
    let stays = matches!(
        field,
        Field::Type
            | Field::Site
            | Field::Region
            | Field::Group
            | Field::Tag(_)
            | Field::Attribute(_)
            | Field::Fact(_)
            | Field::ConfigVersion
    );
    if !stays {
        let detail = "must be a stable field that devices share, like `region`, `site`, `type` or `firmware`";
        return Err(spec.fault("by", detail));
    }
    Ok(Some(name.to_owned()))
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a percentage is between 0 and 100"
)]
fn threshold(spec: &Spec<'_>, member: &str) -> Result<Option<Threshold>, Fault> {
    let read = spec.members().get(member).map(|value| {
        let threshold = if let Json::Number(number) = value {
            number.as_u64().map(Threshold::Devices)
        } else {
            let number = value.text().and_then(|text| text.trim().strip_suffix('%'));
            let percent = number.and_then(|number| number.trim().replace(',', ".").parse().ok());
            let percent = percent.filter(|percent: &f64| (0.0..100.0).contains(percent));
            percent.map(|percent| Threshold::Millionths((percent * 1e4).round() as u64))
        };
        let detail = "must be a whole number of devices, or a percentage below `100%`, like `10%`";
        threshold.ok_or_else(|| spec.fault(member, detail))
    });
    read.transpose()
}

fn bound(spec: &Spec<'_>) -> Result<Bound, Fault> {
    let number = |member| match spec.members().get(member) {
        None => Ok(None),
        Some(Json::Number(number)) if number.as_f64().is_finite() => Ok(Some(number.as_f64())),
        Some(_) => Err(spec.fault(member, "must be a number")),
    };
    let (is_upper, limit) = match (number("value_above")?, number("value_below")?) {
        (Some(limit), None) => (true, limit),
        (None, Some(limit)) => (false, limit),
        _ => {
            return Err(spec.fault(
                "value_above",
                "exactly one of `value_above` and `value_below` is required",
            ));
        },
    };
    let clear = number("value_clear")?.unwrap_or(limit);
    if (is_upper && clear > limit) || (!is_upper && clear < limit) {
        return Err(spec.fault(
            "value_clear",
            "must be a value at which the alert does not fire",
        ));
    }
    Ok(Bound {
        is_upper,
        limit,
        clear,
    })
}

pub(crate) fn severity(spec: &Spec<'_>, member: &str) -> Result<Option<Severity>, Fault> {
    spec.choice(member, &Severity::ALL.map(|one| (one.as_str(), one)))
}

impl Spec<'_> {
    /// Refuses members that belong to another `type`.
    pub(crate) fn only_of_type(&self, of_all: &[&str], own: &[&str]) -> Result<(), Fault> {
        let mut names = self.members().iter().map(|(name, _)| name.as_ref());
        let Some(foreign) = names.find(|name| !of_all.contains(name) && !own.contains(name)) else {
            return Ok(());
        };
        let kind = self.text("type")?.unwrap_or_default();
        Err(self.fault(foreign, format!("does not apply to the type `{kind}`")))
    }

    /// A span of time that may be zero, if it is there.
    pub(crate) fn span_or_zero(&self, member: &str) -> Result<Option<Duration>, Fault> {
        let said = self.members().get(member).and_then(Json::text);
        match said.and_then(parse_span) {
            Some(span) => Ok(Some(span)),
            None => self.span(member),
        }
    }
}
