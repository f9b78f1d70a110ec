//! Endpoints for one device's commands and rollout executions.

use std::time::Duration;

use axum::{
    Extension, Json,
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use ring::rand::{SystemRandom, generate};
use serde::Deserialize;
use umbel_actors::rollouts::{ExecutionScope, Listing};
use umbel_core::{
    access::{AccessScope, Area, Verb},
    catalog,
    changes::AuthorKind,
    ids::{DeviceId, Name},
    json::Json as Value,
    rollouts::execution::{
        self, COMMAND_RETENTION, Code, Command, Delivery, Invocation, Rejection, Request, Source,
        Status,
    },
    time::{Timestamp, parse_span},
};
use umbel_services::{
    access::{Principal, Scope},
    customers::{self, EndUserView},
    rollouts::queries::ExecutionReader,
};

use super::model::{Execution, Executions, NewCommand};
use crate::{
    api::{
        Context,
        body::{self, JsonBody},
        catalog::read,
        cluster::Plain,
        input::{DevicePath, Paging, Parameters, PathParams},
        openapi::problems::{ChangeErrors, ResourceErrors},
    },
    audit::Change,
    auth::Viewer,
    problem::{Kind, Problem},
};

/// Default `expires` and `timeout` of a command.
const DEFAULT_TIME_LIMIT: Duration = Duration::from_hours(1);

/// Execution filters.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct StatusFilterParams {
    /// Only executions with one of these statuses.
    #[param(required = false, example = json!(["failed"]))]
    status: Vec<String>,
}

/// The path of a command.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct CommandPath {
    /// The device ID.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9:_-]{1,128}$")]
    id: DeviceId,
    /// The command ID.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_-]{0,63}$")]
    execution: Name,
}

/// Send a command to a device.
///
/// If the device is offline, Umbel sends the command when it connects.
#[umbel_macros::route(
    post,
    path = "/api/v1/devices/{id}/commands",
    permission = Device(Devices, Write),
    end_user = Device(Catalog(Kind::Command), Write),
    audit = ("execution", "create"),
    operation_id = "sendCommand",
    tag = "rollouts",
    params(DevicePath),
    request_body = NewCommand,
    responses(
        (status = 201, description = "The new execution, or the existing one with this ID", body = Execution,
            headers(("Location" = String, description = "The URL path"))),
        ChangeErrors
    )
)]
pub(super) async fn send(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(DevicePath { id: device }): PathParams<DevicePath>,
    viewer: Viewer,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let request: NewCommand = body::parse_body(&headers, &body)?;
    let mut fields = body::object(&headers, &body, body::JSON)?;
    // The payload may hold a secret. The other fields go into the audit log.
    let payload = fields
        .remove("payload")
        .filter(|payload| *payload != Value::Null);

    let name = parse_name("#/name", &request.name)?;
    let id = parse_name(
        "#/id",
        &request
            .id
            .map_or_else(|| new_id(context.services.clock.wall()), Ok)?,
    )?;
    if read(&context, |catalog| catalog.is_deprecated(&name)) {
        return Err(
            Problem::new(Kind::Conflict).with_detail(format!("the command `{name}` is deprecated"))
        );
    }

    let invocation = Invocation {
        command: Command {
            is_serial: request.serial,
            ..read(&context, |catalog| catalog.command(&name, payload.as_ref()))
        },
        delivery: Delivery::UntilAnswered,
        start_timeout: parse_time_limit("expires", request.expires.as_deref())?,
        timeout: Some(parse_time_limit("timeout", request.timeout.as_deref())?),
        sender: principal
            .customer()
            .map_or_else(|| principal.name.to_string(), customers::sender_name),
        annotations: String::new(),
        is_from_user: matches!(
            principal.author().kind,
            AuthorKind::User | AuthorKind::Customer
        ),
    };

    let location = [(
        header::LOCATION,
        format!("/api/v1/devices/{device}/commands/{id}"),
    )];
    fields.insert("id", Value::Text(id.as_str().into()));
    let scope = principal
        .permissions
        .scope(Area::Catalog(catalog::Kind::Command), Verb::Write);
    let invoke = if let (Some(_), AccessScope::Devices(scope)) = (principal.customer(), scope) {
        Request::InvokeInScope(id, Box::new(invocation), Box::new(scope))
    } else {
        Request::Invoke(id, Box::new(invocation))
    };
    let execution = request_execution(&context, &viewer, device, invoke).await?;
    let change = Extension(Change::created(&fields));
    Ok((StatusCode::CREATED, location, change, execution).into_response())
}

fn parse_name(pointer: &str, text: &str) -> Result<Name, Problem> {
    Name::parse(text).map_err(|error| Problem::invalid(pointer, "malformed", error.to_string()))
}

/// Generates an ID that starts with the time, so that lists are in sending order.
fn new_id(now: Timestamp) -> Result<String, Problem> {
    let random = generate(&SystemRandom::new()).map_err(|_none| Problem::new(Kind::Internal))?;
    Ok(format!(
        "{:011x}-{:08x}",
        now.millis(),
        u32::from_be_bytes(random.expose())
    ))
}

fn parse_time_limit(field: &str, text: Option<&str>) -> Result<Duration, Problem> {
    let duration = text.map_or(Some(DEFAULT_TIME_LIMIT), parse_span);
    let duration =
        duration.filter(|duration| !duration.is_zero() && *duration <= COMMAND_RETENTION);
    duration.ok_or_else(|| {
        Problem::invalid(
            format!("#/{field}"),
            "malformed",
            format!("`{field}` must be like `30s`, `10m` or `2h`, and `7d` at most"),
        )
    })
}

/// List the commands sent to a device.
///
/// Sorted by ID. Commands from rollouts are not included. Commands are kept for seven days.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/commands",
    permission = Device(Devices, Read),
    end_user,
    operation_id = "listDeviceCommands",
    tag = "rollouts",
    params(DevicePath, StatusFilterParams, Paging),
    responses((status = 200, description = "A page of executions", body = Executions), ResourceErrors)
)]
pub(super) async fn commands(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    viewer: Viewer,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let scope = ExecutionScope::CommandsOf(id.into());
    page_for(
        &context,
        &parameters,
        scope,
        AccessScope::Everything,
        &viewer,
    )
    .await
}

/// List the rollout executions of a device.
///
/// Oldest first.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/executions",
    permission = Device(Devices, Read),
    operation_id = "listDeviceExecutions",
    tag = "rollouts",
    params(DevicePath, StatusFilterParams, Paging),
    responses((status = 200, description = "A page of executions", body = Executions), ResourceErrors)
)]
pub(super) async fn of_rollouts(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    page(
        &context,
        &parameters,
        ExecutionScope::RolloutsOf(id.into()),
        AccessScope::Everything,
    )
    .await
}

/// Get the execution of a command.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/commands/{execution}",
    permission = Device(Devices, Read),
    end_user,
    operation_id = "getDeviceCommand",
    tag = "rollouts",
    params(CommandPath),
    responses((status = 200, description = "The execution", body = Execution), ResourceErrors)
)]
pub(super) async fn get(
    State(context): State<Context>,
    PathParams(CommandPath { id, execution }): PathParams<CommandPath>,
    viewer: Viewer,
) -> Result<Json<Execution>, Problem> {
    request_execution(
        &context,
        &viewer,
        id,
        Request::Get(Source::Command(execution)),
    )
    .await
}

/// Cancel a command.
///
/// Umbel does not notify a device that has already received the command.
#[umbel_macros::route(
    post,
    path = "/api/v1/devices/{id}/commands/{execution}/cancel",
    permission = Device(Devices, Write),
    end_user = Device(Catalog(Kind::Command), Write),
    audit = ("execution", "cancel"),
    operation_id = "cancelDeviceCommand",
    tag = "rollouts",
    params(CommandPath),
    request_body = Plain,
    responses((status = 200, description = "The execution", body = Execution), ChangeErrors)
)]
pub(super) async fn cancel(
    State(context): State<Context>,
    PathParams(CommandPath { id, execution }): PathParams<CommandPath>,
    viewer: Viewer,
    JsonBody(Plain {}): JsonBody<Plain>,
) -> Result<Json<Execution>, Problem> {
    if let Some(view) = &viewer.0 {
        let get = Request::Get(Source::Command(execution.clone()));
        if !is_own(
            view,
            &run_request(&context, &viewer, id.clone(), get).await?,
        ) {
            return Err(Problem::new(Kind::Forbidden)
                .with_detail("an end user can cancel only their own commands"));
        }
    }
    let request = Request::Cancel {
        source: Source::Command(execution),
        force: true,
        expected_version: None,
        details: None,
    };
    request_execution(&context, &viewer, id, request).await
}

async fn request_execution(
    context: &Context,
    viewer: &Viewer,
    device: DeviceId,
    request: Request,
) -> Result<Json<Execution>, Problem> {
    Ok(Json(show(
        viewer,
        run_request(context, viewer, device, request).await?,
    )))
}

fn is_own(view: &EndUserView, execution: &execution::Execution) -> bool {
    let sender = customers::sender_name(&view.customer);
    execution
        .invocation()
        .is_some_and(|invocation| invocation.sender == sender)
}

/// An end user sees only the status of another sender's command, whose result can be a secret.
fn show(viewer: &Viewer, mut execution: execution::Execution) -> Execution {
    if viewer
        .0
        .as_ref()
        .is_some_and(|view| !is_own(view, &execution))
    {
        execution.result = None;
        execution.reason = None;
        execution.details.clear();
    }
    execution.into()
}

async fn run_request(
    context: &Context,
    viewer: &Viewer,
    device: DeviceId,
    request: Request,
) -> Result<execution::Execution, Problem> {
    let is_new = matches!(request, Request::Invoke(..) | Request::InvokeInScope(..));
    let mut reply = context
        .services
        .fleet
        .executions()
        .request(&device.into(), request)
        .await??;
    let execution = reply
        .executions
        .pop()
        .ok_or_else(|| Problem::new(Kind::Internal))?;
    if execution.queued_at < viewer.since() {
        let id = execution.name.as_str();
        return Err(if is_new {
            let detail = format!(
                "an earlier user of this device has used the command ID `{id}`: choose another one"
            );
            Problem::new(Kind::Conflict).with_detail(detail)
        } else {
            Problem::not_found("command", id)
        });
    }
    Ok(execution)
}

/// Returns a page of executions, limited to the devices that the caller may read.
pub(crate) async fn page(
    context: &Context,
    parameters: &Parameters,
    scope: ExecutionScope,
    device_scope: AccessScope,
) -> Result<Response, Problem> {
    page_for(context, parameters, scope, device_scope, &Viewer(None)).await
}

async fn page_for(
    context: &Context,
    parameters: &Parameters,
    scope: ExecutionScope,
    device_scope: AccessScope,
    viewer: &Viewer,
) -> Result<Response, Problem> {
    parameters.reject_repeats_except(&["status"])?;
    let query: StatusFilterParams = parameters.parse()?;
    let statuses: Option<_> = query
        .status
        .iter()
        .map(String::as_str)
        .map(Status::parse)
        .collect();

    let statuses = statuses.ok_or_else(|| {
        let detail = format!(
            "the status must be one of {}",
            Status::ALL.map(Status::as_str).join(", ")
        );
        Problem::invalid("query:status", "malformed", detail)
    })?;

    let reader = ExecutionReader::new(&Scope(device_scope))?;
    let mut listing = Listing {
        scope,
        statuses,
        command: None,
        device_query: None,
        after: parameters.parse_cursor(|key| Some(key.to_owned()))?,
        limit: parameters.limit()?,
    };

    // An empty page would show an end user how many commands are hidden.
    let page = loop {
        let mut page = reader.list(&context.services, listing.clone()).await?;
        page.executions
            .retain(|execution| execution.queued_at >= viewer.since());
        if viewer.0.is_none() || !page.executions.is_empty() || page.next.is_none() {
            break page;
        }
        listing.after = page.next;
    };
    let items = page
        .executions
        .into_iter()
        .map(|execution| show(viewer, execution))
        .collect();
    Ok(parameters.page(page.next.as_deref(), |next| Executions { items, next }))
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        let kind = match rejection.code {
            Code::InvalidTopic | Code::InvalidJson | Code::InvalidRequest => {
                return Self::invalid("#", "invalid", rejection.message);
            },
            Code::ResourceNotFound => Kind::NotFound,
            Code::InvalidStateTransition
            | Code::VersionMismatch
            | Code::TerminalStateReached
            | Code::DataConflict => Kind::Conflict,
            Code::RequestThrottled => Kind::TooManyRequests,
            Code::InternalError => Kind::Internal,
        };
        Self::new(kind).with_detail(rejection.message)
    }
}
