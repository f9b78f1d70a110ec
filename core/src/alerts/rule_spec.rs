//! Alert rule resources and the built-in rules.

use std::{collections::BTreeMap, time::Duration};

use super::{
    probe::DeviceCondition,
    rule::{Bound, Condition, DeviceRule, Rule, Severity, Threshold},
};
use crate::{
    ids::Name,
    json::{Json, JsonObject},
    query::{Field, Query, spec::query},
    resource::{Catalog, InvalidField, Kind, Resource, ResourceRef, Spec},
    streams::STATE_BYTES_MAX,
    time::parse_span,
};

/// Bounds the load: each rule queries all shard owners every few seconds.
pub(crate) const RULES_MAX: usize = 200;
const CHANNELS_MAX: usize = 20;
/// Each value is a term of the alert's query, which has a limit of its own.
const STATE_VALUES_MAX: usize = 8;
/// Maximum length of a metric name, as in reports.
const METRIC_BYTES_MAX: usize = 128;

const COMMON_FIELDS: [&str; 7] = [
    "type",
    "description",
    "for",
    "every",
    "severity",
    "channels",
    "disabled",
];
const DEVICE_RULE_FIELDS: [&str; 5] = ["devices", "by", "above", "clear", "min_devices"];
const TYPE_SPECIFIC_FIELDS: [&str; 15] = [
    "match",
    "state",
    "is",
    "is_not",
    "metric",
    "value_above",
    "value_below",
    "value_clear",
    "max_age",
    "silent_for",
    "stream",
    "within",
    "max_lag",
    "stalled_after",
    "worker_pools",
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum RuleType {
    Offline,
    Query,
    Metric,
    Absent,
    State,
    Stream,
    Rollout,
    RolloutFailures,
    DeviceImport,
    Certificate,
    Node,
    Sink,
    Site,
}

impl RuleType {
    const NAMES: [(&str, Self); 13] = [
        ("offline", Self::Offline),
        ("query", Self::Query),
        ("metric", Self::Metric),
        ("absent", Self::Absent),
        ("state", Self::State),
        ("stream", Self::Stream),
        ("rollout", Self::Rollout),
        ("rollout_failures", Self::RolloutFailures),
        ("certificate", Self::Certificate),
        ("node", Self::Node),
        ("sink", Self::Sink),
        ("site", Self::Site),
        ("device_import", Self::DeviceImport),
    ];

    /// Returns the fields specific to this type.
    fn fields(self) -> Vec<&'static str> {
        let with_device_fields = |extra: &[&'static str]| [&DEVICE_RULE_FIELDS, extra].concat();

        match self {
            Self::Offline => with_device_fields(&[]),
            Self::Query => with_device_fields(&["match"]),
            Self::Metric => with_device_fields(&[
                "metric",
                "value_above",
                "value_below",
                "value_clear",
                "max_age",
            ]),
            Self::Absent => with_device_fields(&["metric", "silent_for"]),
            Self::State => with_device_fields(&["state", "is", "is_not"]),
            Self::Stream => vec!["stream", "silent_for"],
            Self::Certificate => vec!["within"],
            Self::Sink => vec!["max_lag", "worker_pools"],
            Self::Site => vec!["max_lag"],
            Self::Rollout => vec!["stalled_after"],
            Self::RolloutFailures | Self::DeviceImport | Self::Node => Vec::new(),
        }
    }

    /// Returns the default evaluation interval, which is longer for expensive rules.
    const fn default_interval(self) -> Duration {
        Duration::from_secs(match self {
            Self::Offline | Self::Query | Self::Rollout => 2,
            Self::Metric
            | Self::Absent
            | Self::State
            | Self::Stream
            | Self::Node
            | Self::Sink
            | Self::Site
            | Self::DeviceImport
            | Self::RolloutFailures => 15,
            Self::Certificate => 3_600,
        })
    }
}

impl Catalog {
    /// Returns the enabled alert rules.
    pub fn alert_rules(&self) -> BTreeMap<Name, Rule> {
        let resources = self.list(Kind::AlertRule, None);
        let rules = resources.filter_map(|(name, resource)| Rule::from_resource(name, resource));
        let enabled = rules.filter(|rule| !rule.is_disabled);
        enabled.map(|rule| (rule.name.clone(), rule)).collect()
    }
}

impl Rule {
    pub fn from_resource(name: &Name, resource: &Resource) -> Option<Self> {
        read(name, &Spec::new(&resource.fields())).ok()
    }
}

pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<Vec<ResourceRef>, InvalidField> {
    let channels = read(name, spec)?.channels.into_iter().enumerate();
    let references = channels.map(|(index, name)| ResourceRef {
        kind: Kind::Channel,
        name,
        pointer: format!("{}/{index}", spec.pointer("channels")),
    });
    Ok(references.collect())
}

/// Rejects a silence or a rollout that names a missing rule.
pub(crate) fn check_rule_references(
    catalog: &Catalog,
    kind: Kind,
    fields: &JsonObject,
) -> Result<(), InvalidField> {
    let spec = Spec::new(fields);
    let check_rule_exists =
        |spec: &Spec<'_>, field, name: Name| match catalog.get(Kind::AlertRule, &name) {
            Some(_) => Ok(()),
            None => Err(spec.error(field, format!("there is no alert-rule `{name}`"))),
        };

    if kind == Kind::Silence {
        return spec
            .name("rule")?
            .map_or(Ok(()), |name| check_rule_exists(&spec, "rule", name));
    }
    if kind == Kind::Rollout {
        for stage in spec.objects("stages", usize::MAX)? {
            if let Some(gate) = stage.object("gate")? {
                let mut names = gate.names("alerts", usize::MAX)?.into_iter();
                names.try_for_each(|name| check_rule_exists(&gate, "alerts", name))?;
            }
        }
    }
    Ok(())
}

fn read(name: &Name, spec: &Spec<'_>) -> Result<Rule, InvalidField> {
    spec.deny_unknown_fields(
        &[
            &COMMON_FIELDS[..],
            &DEVICE_RULE_FIELDS,
            &TYPE_SPECIFIC_FIELDS,
        ]
        .concat(),
    )?;
    let kind = spec.required("type", |spec, field| spec.choice(field, &RuleType::NAMES))?;
    spec.deny_fields_of_other_types(&COMMON_FIELDS, &kind.fields())?;

    let interval = spec
        .duration("every")?
        .unwrap_or_else(|| kind.default_interval());
    if interval < Duration::from_secs(1) {
        return Err(spec.error("every", "must be `1s` or more"));
    }

    Ok(Rule {
        name: name.clone(),
        description: spec.text("description")?.map(str::to_owned),
        condition: condition(kind, spec)?,
        pending_period: spec.duration_or_zero("for")?.unwrap_or_default(),
        interval,
        severity: severity(spec, "severity")?.unwrap_or(Severity::Warning),
        channels: spec.names("channels", CHANNELS_MAX)?,
        is_disabled: spec.flag("disabled")?,
    })
}

fn condition(kind: RuleType, spec: &Spec<'_>) -> Result<Condition, InvalidField> {
    let duration_or =
        |field, default| Ok::<_, InvalidField>(spec.duration(field)?.unwrap_or(default));
    let metric_name = || {
        let name = spec
            .text_up_to("metric", METRIC_BYTES_MAX)?
            .map(str::to_owned);
        name.ok_or_else(|| spec.error("metric", "is required"))
    };

    let condition = match kind {
        RuleType::Offline => DeviceCondition::Offline,
        RuleType::Query => DeviceCondition::Matches(spec.required("match", query)?),
        RuleType::Metric => DeviceCondition::Metric {
            name: metric_name()?,
            bound: bound(spec)?,
            max_age: duration_or("max_age", Duration::from_hours(1))?,
        },
        RuleType::Absent => DeviceCondition::Absent {
            name: metric_name()?,
            silent_for: spec.required("silent_for", Spec::duration)?,
        },
        RuleType::State => state_condition(spec)?,
        RuleType::Stream => {
            let stream = spec.required("stream", Spec::name)?;
            return Ok(Condition::Stream(
                stream,
                spec.required("silent_for", Spec::duration)?,
            ));
        },
        RuleType::Rollout => {
            return duration_or("stalled_after", Duration::from_hours(1)).map(Condition::Rollout);
        },
        RuleType::RolloutFailures => return Ok(Condition::RolloutFailures),
        RuleType::Certificate => {
            return duration_or("within", Duration::from_hours(14 * 24))
                .map(Condition::Certificate);
        },
        RuleType::DeviceImport => return Ok(Condition::DeviceImport),
        RuleType::Node => return Ok(Condition::Node),
        RuleType::Sink => {
            let max_lag = duration_or("max_lag", Duration::from_mins(10))?;
            return Ok(if spec.flag("worker_pools")? {
                Condition::SharedSubscription(max_lag)
            } else {
                Condition::Sink(max_lag)
            });
        },
        RuleType::Site => {
            return duration_or("max_lag", Duration::from_hours(1)).map(Condition::Site);
        },
    };

    Ok(Condition::Devices(Box::new(device_rule(condition, spec)?)))
}

fn state_condition(spec: &Spec<'_>) -> Result<DeviceCondition, InvalidField> {
    let name = spec.required("state", |spec, field| {
        spec.text_up_to(field, METRIC_BYTES_MAX)
    })?;
    let (field, items) = match (
        spec.list("is", STATE_VALUES_MAX)?,
        spec.list("is_not", STATE_VALUES_MAX)?,
    ) {
        (items @ [_, ..], []) => ("is", items),
        ([], items @ [_, ..]) => ("is_not", items),
        _ => return Err(spec.error("is", "exactly one of `is` and `is_not` must list values")),
    };

    let values = items.iter().map(|item| match item {
        Json::Text(text) if text.len() <= STATE_BYTES_MAX => Ok(text.as_ref().to_owned()),
        Json::Bool(_) | Json::Number(_) | Json::Null => Ok(item.to_text()),
        Json::Text(_) | Json::Array(_) | Json::Object(_) => {
            let detail =
                format!("must list null, booleans, or texts of at most {STATE_BYTES_MAX} bytes");
            Err(spec.error(field, detail))
        },
    });
    Ok(DeviceCondition::State {
        name: name.to_owned(),
        values: values.collect::<Result<_, _>>()?,
        is_negated: field == "is_not",
    })
}

fn device_rule(condition: DeviceCondition, spec: &Spec<'_>) -> Result<DeviceRule, InvalidField> {
    let fire_threshold = threshold(spec, "above")?.unwrap_or(Threshold::Devices(0));
    let clear_threshold = threshold(spec, "clear")?.unwrap_or(fire_threshold);
    match (fire_threshold, clear_threshold) {
        (Threshold::Devices(fire_threshold), Threshold::Devices(clear_threshold))
        | (Threshold::Millionths(fire_threshold), Threshold::Millionths(clear_threshold))
            if clear_threshold <= fire_threshold => {},
        _ => {
            return Err(spec.error(
                "clear",
                "must have the same unit as `above`, and must not exceed it",
            ));
        },
    }

    let rule = DeviceRule {
        devices: query(spec, "devices")?,
        group_by: parse_group_by(spec)?,
        condition,
        fire_threshold,
        clear_threshold,
        min_devices: spec
            .integer("min_devices", 1..=u32::MAX)?
            .unwrap_or(1)
            .into(),
    };

    if let Some(Err(error)) = rule.query("group").map(|query| Query::parse_stored(&query)) {
        let detail = format!(
            "is too long, because an alert adds terms to the query ({}); use a group with this query",
            error.cause
        );
        let field = if rule.devices.is_some() {
            "devices"
        } else {
            "match"
        };
        return Err(spec.error(field, detail));
    }
    Ok(rule)
}

fn parse_group_by(spec: &Spec<'_>) -> Result<Option<String>, InvalidField> {
    let Some(name) = spec.text("by")? else {
        return Ok(None);
    };
    let field = Field::parse_grouping(name).map_err(|reason| spec.error("by", reason))?;

    let is_stable = matches!(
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
    if !is_stable {
        let detail = "must be a stable field that devices share, like `region`, `site`, `type` or `firmware`";
        return Err(spec.error("by", detail));
    }
    Ok(Some(name.to_owned()))
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a percentage is between 0 and 100"
)]
fn threshold(spec: &Spec<'_>, field: &str) -> Result<Option<Threshold>, InvalidField> {
    let parsed = spec.fields().get(field).map(|value| {
        let threshold = if let Json::Number(number) = value {
            number.as_u64().map(Threshold::Devices)
        } else {
            let number = value
                .as_str()
                .and_then(|text| text.trim().strip_suffix('%'));
            let percent = number.and_then(|number| number.trim().replace(',', ".").parse().ok());
            let percent = percent.filter(|percent: &f64| (0.0..100.0).contains(percent));
            percent.map(|percent| Threshold::Millionths((percent * 1e4).round() as u64))
        };
        let detail = "must be a whole number of devices, or a percentage below `100%`, like `10%`";
        threshold.ok_or_else(|| spec.error(field, detail))
    });
    parsed.transpose()
}

fn bound(spec: &Spec<'_>) -> Result<Bound, InvalidField> {
    let read_number = |field| match spec.fields().get(field) {
        None => Ok(None),
        Some(Json::Number(number)) if number.as_f64().is_finite() => Ok(Some(number.as_f64())),
        Some(_) => Err(spec.error(field, "must be a number")),
    };

    let (is_upper, limit) = match (read_number("value_above")?, read_number("value_below")?) {
        (Some(limit), None) => (true, limit),
        (None, Some(limit)) => (false, limit),
        _ => {
            return Err(spec.error(
                "value_above",
                "exactly one of `value_above` and `value_below` is required",
            ));
        },
    };

    let clear_value = read_number("value_clear")?.unwrap_or(limit);
    if (is_upper && clear_value > limit) || (!is_upper && clear_value < limit) {
        return Err(spec.error(
            "value_clear",
            "must be a value at which the alert does not fire",
        ));
    }

    Ok(Bound {
        is_upper,
        limit,
        clear_value,
    })
}

pub(crate) fn severity(spec: &Spec<'_>, field: &str) -> Result<Option<Severity>, InvalidField> {
    spec.choice(
        field,
        &Severity::ALL.map(|severity| (severity.as_str(), severity)),
    )
}

impl Spec<'_> {
    /// Rejects fields that belong to another `type`.
    pub(crate) fn deny_fields_of_other_types(
        &self,
        common_fields: &[&str],
        type_fields: &[&str],
    ) -> Result<(), InvalidField> {
        let mut names = self.fields().iter().map(|(name, _)| name.as_ref());
        let Some(foreign_field) =
            names.find(|name| !common_fields.contains(name) && !type_fields.contains(name))
        else {
            return Ok(());
        };
        let kind = self.text("type")?.unwrap_or_default();
        Err(self.error(
            foreign_field,
            format!("does not apply to the type `{kind}`"),
        ))
    }

    /// Reads an optional duration that may be zero.
    pub(crate) fn duration_or_zero(&self, field: &str) -> Result<Option<Duration>, InvalidField> {
        let text = self.fields().get(field).and_then(Json::as_str);
        match text.and_then(parse_span) {
            Some(duration) => Ok(Some(duration)),
            None => self.duration(field),
        }
    }
}
