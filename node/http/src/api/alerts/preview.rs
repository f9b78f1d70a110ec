//! `POST /api/v1/alert-rule-preview`: what an unsaved alert rule would find now.

use axum::{Extension, Json, extract::State};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use umbel_core::{
    access::{self, Area},
    alerts::{Finding, Level, Rule},
    catalog::Kind,
    ids::Name,
};
use umbel_services::access::{Principal, Scope};
use utoipa::ToSchema;

use super::model::AlertRuleSpec;
use crate::{
    api::{Context, body::JsonBody, catalog::unsaved, openapi::problems::ChangeErrors},
    audit,
    problem::{Kind as ProblemKind, Problem},
};

const GROUPS_MAX: usize = 20;

/// An alert rule to evaluate.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AlertPreviewRequest {
    /// The rule name, which selects the maintenance windows that apply. Default: `preview`.
    #[schema(value_type = Option<String>, pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$")]
    name: Option<Name>,
    /// The rule.
    #[schema(value_type = AlertRuleSpec)]
    spec: Map<String, Value>,
}

/// The result of one evaluation.
#[derive(Serialize, ToSchema)]
pub(crate) struct AlertPreview {
    /// Number of groups that meet the condition.
    firing: usize,
    /// Number of groups.
    total: usize,
    /// Up to 20 groups. Those that meet the condition come first.
    groups: Vec<AlertPreviewGroup>,
    /// For `metric` and `absent` rules: the number of selected devices that have a value of the metric. Omitted if it is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    metric_devices: Option<u64>,
    /// Why data is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    incomplete: Option<String>,
}

/// The result for one group.
#[derive(Serialize, ToSchema)]
struct AlertPreviewGroup {
    /// The group name. Omitted if the rule has no groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    /// Whether the group meets the condition.
    fires: bool,
    /// A one-line summary.
    summary: String,
    /// The number affected.
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
    /// The total that `count` is a part of.
    #[serde(skip_serializing_if = "Option::is_none")]
    population: Option<u64>,
    /// Up to 10 affected devices.
    examples: Vec<String>,
    /// A device query that finds the affected devices.
    #[serde(skip_serializing_if = "Option::is_none")]
    query: Option<String>,
}

impl From<Finding> for AlertPreviewGroup {
    fn from(finding: Finding) -> Self {
        let evidence = finding.evidence;
        Self {
            group: Some(finding.group).filter(|group| !group.is_empty()),
            fires: finding.level == Level::Breached,
            summary: evidence.summary,
            count: evidence.count,
            population: evidence.population,
            examples: evidence.examples,
            query: evidence.query,
        }
    }
}

/// Preview an alert rule.
///
/// Evaluates the condition once, and ignores `for` and `disabled`. Nothing is stored or sent.
#[umbel_macros::route(
    post,
    path = "/api/v1/alert-rule-preview",
    permission = Scoped(Catalog(Kind::AlertRule), Write),
    audit = ("alert-rule", "test"),
    operation_id = "previewAlertRule",
    tag = "alerts",
    request_body = AlertPreviewRequest,
    responses((status = 200, description = "The result", body = AlertPreview), ChangeErrors)
)]
pub(crate) async fn preview(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    JsonBody(request): JsonBody<AlertPreviewRequest>,
) -> Result<(Extension<audit::Change>, Json<AlertPreview>), Problem> {
    let detail = "a preview covers the whole fleet: you need permission to read all alerts";
    let scope = Scope(
        principal
            .permissions
            .scope(Area::Alerts, access::Verb::Read),
    );
    let scope = scope.require_fleet(detail)?;

    let name = request
        .name
        .unwrap_or_else(|| Name::parse("preview").expect("a valid name"));
    let resource =
        unsaved::validate(&context, &principal, Kind::AlertRule, &name, request.spec).await?;
    let rule =
        Rule::from_resource(&name, &resource).ok_or_else(|| Problem::new(ProblemKind::Internal))?;

    let service = &context.services.alerts;
    let preview = service.preview(scope, rule).await?;

    let mut findings = preview.evaluation.findings;
    findings.sort_by_key(|finding| finding.level != Level::Breached);
    let preview = AlertPreview {
        firing: findings.partition_point(|finding| finding.level == Level::Breached),
        total: findings.len(),
        groups: findings
            .into_iter()
            .take(GROUPS_MAX)
            .map(Into::into)
            .collect(),
        metric_devices: preview.metric_devices,
        incomplete: preview.evaluation.incomplete_reason,
    };
    Ok((Extension(audit::Change::Nothing), Json(preview)))
}
