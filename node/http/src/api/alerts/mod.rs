//! Alerts and the delivery log. Rules, channels and silences are managed as catalog resources.

pub(crate) mod model;
pub(super) mod preview;

use std::time::Duration;

use axum::{Extension, Json, extract::State, http::StatusCode, response::Response};
use serde::Deserialize;
use serde_json::json;
use tokio::time::sleep;
use umbel_core::{
    alerts::{self, AlertListQuery},
    catalog::Conditions,
    ids::Name,
    json::members,
    time::parse_span,
};
use umbel_services::{
    access::{Principal, Scope},
    alerts::{
        AcknowledgedAlert,
        silences::{self, CreatedSilence, SilenceError},
    },
};

use self::model::{Acknowledgement, Alert, Alerts, Deliveries, Delivery, NewSilence, RuleProblem};
use super::{
    Context,
    body::JsonBody,
    catalog::{ResourcePath, problem},
    input::{Paging, Parameters, PathParams},
    openapi::problems::{ChangeErrors, CommonErrors, ResourceErrors},
    routes::{Route, routes},
};
use crate::{audit, problem::Problem};

/// Maximum duration of a silence. For anything longer, change the rule.
const SILENCE_MAX: Duration = Duration::from_hours(366 * 24);
/// Interval and number of polls until the evaluator has applied a new silence.
const SILENCE_POLLING: (Duration, usize) = (Duration::from_millis(50), 40);

pub(super) fn routes() -> Vec<Route> {
    routes![
        list,
        get,
        acknowledge,
        silence,
        unsilence,
        deliveries,
        test,
        preview::preview
    ]
}

/// The path of an alert.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
struct AlertPath {
    /// The alert ID.
    #[param(example = 17)]
    alert: u64,
}

/// Alert filters.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct AlertFilterParams {
    /// Only alerts in this state. `open` matches every state except `resolved`.
    #[param(
        default = "all",
        pattern = "^(all|open|pending|firing|acknowledged|silenced|resolved)$"
    )]
    state: Option<String>,
    /// Only alerts of this rule.
    #[param(pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$")]
    rule: Option<String>,
}

/// Delivery filters.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DeliveryFilterParams {
    /// Only deliveries through this channel.
    #[param(pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$")]
    channel: Option<String>,
    /// Only deliveries about this alert.
    #[param(value_type = u64, required = false)]
    alert: Option<String>,
}

/// List alerts.
///
/// Open alerts come first, then recently resolved ones, each newest first.
#[umbel_macros::route(
    get,
    path = "/api/v1/alerts",
    permission = Scoped(Alerts, Read),
    operation_id = "listAlerts",
    tag = "alerts",
    params(AlertFilterParams, Paging),
    responses(
        (status = 200, description = "A page of alerts", body = Alerts,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        CommonErrors
    )
)]
async fn list(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let query: AlertFilterParams = parameters.parse()?;
    let list_query = AlertListQuery {
        states: parse_states(query.state.as_deref().unwrap_or("all"))?,
        ..paged_list_query(&parameters, "rule", query.rule.as_deref())?
    };
    let limit = parameters.limit()?;
    let mut page = context.services.alerts.list(&scope, list_query).await?;
    let next_cursor = page
        .alerts
        .get(limit - 1)
        .filter(|_| page.alerts.len() > limit);
    let next_cursor =
        next_cursor.map(|next_cursor| format!("{}.{}", next_cursor.is_open(), next_cursor.id));
    page.alerts.truncate(limit);

    let problems = page.problems.into_iter().map(|(rule, detail)| RuleProblem {
        rule: rule.into(),
        detail,
    });
    Ok(parameters.page(next_cursor.as_deref(), |next| Alerts {
        items: page.alerts.into_iter().map(Alert::from).collect(),
        next,
        evaluated_at: page.evaluated_at.map(Into::into),
        problems: problems.collect(),
    }))
}

/// Get an alert and its timeline.
#[umbel_macros::route(
    get,
    path = "/api/v1/alerts/{alert}",
    permission = Scoped(Alerts, Read),
    operation_id = "getAlert",
    tag = "alerts",
    params(AlertPath),
    responses((status = 200, description = "The alert", body = Alert), ResourceErrors)
)]
async fn get(
    State(context): State<Context>,
    scope: Scope,
    PathParams(AlertPath { alert }): PathParams<AlertPath>,
) -> Result<Json<Alert>, Problem> {
    Ok(Json(
        context.services.alerts.find(&scope, alert).await?.into(),
    ))
}

/// Acknowledge an alert.
///
/// Channels receive no more reminders about it.
#[umbel_macros::route(
    post,
    path = "/api/v1/alerts/{alert}/acknowledge",
    permission = Scoped(Alerts, Write),
    audit = ("alert", "acknowledge"),
    operation_id = "acknowledgeAlert",
    tag = "alerts",
    params(AlertPath),
    request_body = Acknowledgement,
    responses((status = 200, description = "The updated alert", body = Alert), ChangeErrors)
)]
async fn acknowledge(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    PathParams(AlertPath { alert }): PathParams<AlertPath>,
    JsonBody(body): JsonBody<Acknowledgement>,
) -> Result<(Extension<audit::Change>, Json<Alert>), Problem> {
    let comment = body.comment.filter(|comment| !comment.trim().is_empty());
    let author = principal.name.to_string();
    let AcknowledgedAlert { alert, is_repeat } = context
        .services
        .alerts
        .acknowledge(&scope, alert, author, comment.clone())
        .await?;
    let change = if is_repeat {
        audit::Change::Nothing
    } else {
        to_audit_change(&json!({ "rule": alert.rule, "group": alert.group, "comment": comment }))
    };
    Ok((Extension(change), Json(alert.into())))
}

/// Silence an alert.
///
/// Creates a temporary silence named `alert-{alert}` for the rule and group of the alert.
#[umbel_macros::route(
    post,
    path = "/api/v1/alerts/{alert}/silence",
    permission = Scoped(Alerts, Write),
    audit = ("alert", "silence"),
    operation_id = "silenceAlert",
    tag = "alerts",
    params(AlertPath),
    request_body = NewSilence,
    responses((status = 200, description = "The updated alert", body = Alert), ChangeErrors)
)]
async fn silence(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    PathParams(AlertPath { alert: id }): PathParams<AlertPath>,
    JsonBody(body): JsonBody<NewSilence>,
) -> Result<(Extension<audit::Change>, Json<Alert>), Problem> {
    let duration =
        parse_span(&body.duration).filter(|span| !span.is_zero() && *span <= SILENCE_MAX);
    let duration = duration.ok_or_else(|| {
        Problem::invalid(
            "#/duration",
            "invalid",
            "must be like `30m`, `2h` or `7d`, and at most one year",
        )
    })?;

    let creation = silences::create(
        &context.services,
        &scope,
        id,
        duration,
        body.comment,
        &principal.name,
    );
    let CreatedSilence { mut alert, spec } = creation.await.map_err(silence_problem)?;

    for _ in 0..SILENCE_POLLING.1 {
        if !matches!(
            alert.state(),
            alerts::State::Firing | alerts::State::Acknowledged
        ) {
            break;
        }
        sleep(SILENCE_POLLING.0).await;
        // The silence exists even if this read fails.
        let Ok(current) = context.services.alerts.find(&scope, id).await else {
            break;
        };
        alert = current;
    }

    Ok((Extension(to_audit_change(&spec)), Json(alert.into())))
}

/// End the silence of an alert.
///
/// The silence must cover only the rule and group of this alert.
#[umbel_macros::route(
    delete,
    path = "/api/v1/alerts/{alert}/silence",
    permission = Scoped(Alerts, Write),
    audit = ("alert", "unsilence"),
    operation_id = "unsilenceAlert",
    tag = "alerts",
    params(AlertPath),
    responses((status = 204, description = "The silence was deleted"), ChangeErrors)
)]
async fn unsilence(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    PathParams(AlertPath { alert: id }): PathParams<AlertPath>,
) -> Result<StatusCode, Problem> {
    let deletion = silences::delete(&context.services, &scope, id, &principal.name);
    deletion.await.map_err(silence_problem)?;
    Ok(StatusCode::NO_CONTENT)
}

fn silence_problem(error: SilenceError) -> Problem {
    match error {
        SilenceError::Alert(error) => error.into(),
        SilenceError::Catalog(error) => problem(error, &Conditions::default()),
    }
}

/// List notification deliveries.
///
/// Newest first.
#[umbel_macros::route(
    get,
    path = "/api/v1/deliveries",
    permission = Scoped(Alerts, Read),
    operation_id = "listDeliveries",
    tag = "alerts",
    params(DeliveryFilterParams, Paging),
    responses(
        (status = 200, description = "A page of deliveries", body = Deliveries,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        CommonErrors
    )
)]
async fn deliveries(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    // The OpenAPI type is `int64`.
    let parse_number = |text: &str| u64::try_from(text.parse::<i64>().ok()?).ok();
    let query: DeliveryFilterParams = parameters.parse()?;
    let alert = query
        .alert
        .as_deref()
        .map(|text| parse_number(text).ok_or(()));
    let list_query = AlertListQuery {
        alert: alert.transpose().map_err(|()| {
            Problem::invalid(
                "query:alert",
                "malformed",
                "`alert` must be the number of an alert",
            )
        })?,
        ..paged_list_query(&parameters, "channel", query.channel.as_deref())?
    };

    let limit = parameters.limit()?;
    let mut page = context
        .services
        .alerts
        .deliveries(&scope, list_query)
        .await?;

    let last = page.get(limit - 1).filter(|_| page.len() > limit);
    let last = last.map(|last| format!("false.{}", last.id));
    page.truncate(limit);
    Ok(parameters.page(last.as_deref(), |next| Deliveries {
        items: page.into_iter().map(Delivery::from).collect(),
        next,
    }))
}

/// Send a test message through a channel.
///
/// The node that receives the request makes one attempt. `status` shows whether the message was delivered.
#[umbel_macros::route(
    post,
    path = "/api/v1/channels/{name}/test",
    permission = Scoped(Catalog(Kind::Channel), Write),
    audit = ("channel", "test"),
    operation_id = "testChannel",
    tag = "alerts",
    params(ResourcePath),
    responses((status = 200, description = "The result", body = Delivery), ResourceErrors)
)]
async fn test(
    State(context): State<Context>,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
) -> Result<Json<Delivery>, Problem> {
    let service = &context.services.alerts;
    let delivery = service.test(&name).await;
    let delivery = delivery.ok_or_else(|| Problem::not_found("channel", name.as_str()))?;
    Ok(Json(delivery.into()))
}

fn parse_states(filter: &str) -> Result<Vec<alerts::State>, Problem> {
    let is_selected = |state: &alerts::State| {
        filter == "all"
            || filter == state.as_str()
            || (filter == "open" && *state != alerts::State::Resolved)
    };
    let states: Vec<_> = alerts::State::ALL.into_iter().filter(is_selected).collect();
    if states.is_empty() {
        let detail =
            "`state` must be all, open, pending, firing, acknowledged, silenced or resolved";
        return Err(Problem::invalid("query:state", "malformed", detail));
    }
    Ok(states)
}

/// Builds a listing filtered by the name in `parameter`. It requests one extra item to detect a
/// next page.
fn paged_list_query(
    parameters: &Parameters,
    parameter: &str,
    value: Option<&str>,
) -> Result<AlertListQuery, Problem> {
    let name = value.map(Name::parse).transpose();
    let invalid_name = |error: umbel_core::ids::NameError| {
        Problem::invalid(format!("query:{parameter}"), "malformed", error.to_string())
    };

    Ok(AlertListQuery {
        name: name.map_err(invalid_name)?,
        after: parameters.parse_cursor(|key| {
            let (is_open, id) = key.split_once('.')?;
            Some((is_open.parse().ok()?, id.parse().ok()?))
        })?,
        limit: u32::try_from(parameters.limit()? + 1).unwrap_or(u32::MAX),
        ..AlertListQuery::default()
    })
}

fn to_audit_change(fields: &serde_json::Value) -> audit::Change {
    audit::Change::patched(None, &members(&fields.to_string()).unwrap_or_default())
}
