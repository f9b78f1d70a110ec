//! Endpoints for shared subscriptions and their queues. A filter is a query parameter, because it has slashes.

mod model;

use axum::{Extension, Json, extract::State, response::Response};
use serde_json::json;
use umbel_core::topic::{Filter, Limits};
use umbel_mqtt::broker::{
    GroupError,
    peers::groups::{Command, Section},
};
use umbel_services::access::Scope;

use self::model::{
    MessageCount, SharedDeadLetters, SharedQueueOptions, SharedSubscription, SharedSubscriptions,
};
use super::{
    Context,
    body::JsonBody,
    input::{Paging, Parameters},
    openapi::problems::{ChangeErrors, CommonErrors, ResourceErrors},
    routes::{Route, routes},
};
use crate::{
    audit::Change,
    json::to_fields,
    problem::{Kind, Problem},
};

const SUBJECT: &str = "shared subscriptions";
const DEAD_LETTERS_MAX: usize = 100;

type Counted = (Extension<Change>, Json<MessageCount>);

pub(super) fn routes() -> Vec<Route> {
    routes![
        list,
        delete,
        configure,
        purge,
        dead_letters,
        retry,
        purge_dead_letters
    ]
}

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct FilterParams {
    /// The filter, with its group name.
    #[param(value_type = String, required = true, example = "$share/workers/orders/#")]
    filter: Option<String>,
}

/// List shared subscriptions.
///
/// Sorted by filter. Requires permission for all devices.
#[umbel_macros::route(
    get,
    path = "/api/v1/shared-subscriptions",
    permission = Scoped(Clients, Read),
    operation_id = "listSharedSubscriptions",
    tag = "clients",
    params(("prefix" = Option<String>, Query, description = "Only filters that start with this text"), Paging),
    responses((status = 200, description = "A page of results", body = SharedSubscriptions), CommonErrors)
)]
async fn list(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    scope.require_unrestricted(SUBJECT)?;
    parameters.reject_repeats()?;
    let prefix = parameters.first_value("prefix").unwrap_or_default();
    let cursor = parameters.parse_cursor(|filter| Some(filter.to_owned()))?;
    let first = cursor.as_deref().unwrap_or_default().max(prefix);

    let broker = &context.services.broker;
    let page = broker.groups(first, parameters.limit()?).await;
    let page = page.map_err(|error| problem(prefix, &error))?;

    let now = context.services.clock.shared();
    let groups = page
        .groups
        .into_iter()
        .filter(|(filter, _)| filter.starts_with(prefix));
    let items = groups
        .map(|(filter, group)| {
            let shard = broker.queue_shard(&filter).0;
            SharedSubscription::new(filter, shard, &group, now)
        })
        .collect();
    let missing_shards = page.missing_shards.iter().map(|shard| shard.0).collect();
    let next = page.next.as_deref().filter(|next| next.starts_with(prefix));
    Ok(parameters.page(next, |next| SharedSubscriptions {
        items,
        next,
        missing_shards,
    }))
}

/// Set the options of a shared subscription.
///
/// Replaces all options. The queue then collects messages also without members, and stays until you delete it.
#[umbel_macros::route(
    put,
    path = "/api/v1/shared-subscriptions/options",
    permission = Scoped(Clients, Write),
    audit = ("shared-subscription", "change"),
    operation_id = "putSharedSubscriptionOptions",
    tag = "clients",
    params(FilterParams),
    request_body = SharedQueueOptions,
    responses((status = 200, description = "The stored options", body = SharedQueueOptions), ChangeErrors)
)]
async fn configure(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
    JsonBody(request): JsonBody<SharedQueueOptions>,
) -> Result<(Extension<Change>, Json<SharedQueueOptions>), Problem> {
    let filter = parse_filter(&scope, &parameters)?;
    let options = request.parse()?;
    let broker = &context.services.broker;
    let result = broker
        .run_group_command(&filter, Command::Configure(options))
        .await;
    result.map_err(|error| problem(filter.as_str(), &error))?;

    let stored = SharedQueueOptions::from(options);
    let change = Change::created(&to_fields(
        &json!({"filter": filter.as_str(), "options": stored}),
    ));
    Ok((Extension(change), Json(stored)))
}

/// List the dead letters of a shared subscription.
///
/// Returns up to 100 of the oldest.
#[umbel_macros::route(
    get,
    path = "/api/v1/shared-subscriptions/dead-letters",
    // Message payloads are otherwise visible only to clients, so read permission is not enough.
    permission = Scoped(Clients, Write),
    operation_id = "listSharedSubscriptionDeadLetters",
    tag = "clients",
    params(FilterParams),
    responses((status = 200, description = "The dead letters", body = SharedDeadLetters), ResourceErrors)
)]
async fn dead_letters(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Json<SharedDeadLetters>, Problem> {
    let filter = parse_filter(&scope, &parameters)?;
    let broker = &context.services.broker;
    let messages = broker.group_dead_letters(&filter, DEAD_LETTERS_MAX).await;
    let messages = messages.map_err(|error| problem(filter.as_str(), &error))?;

    Ok(Json(SharedDeadLetters {
        items: messages.into_iter().map(Into::into).collect(),
    }))
}

/// Delete a shared subscription.
///
/// Unsubscribes its offline members, and deletes its messages and options. Fails while a member is connected.
#[umbel_macros::route(
    delete,
    path = "/api/v1/shared-subscriptions",
    permission = Scoped(Clients, Delete),
    audit = ("shared-subscription", "delete"),
    operation_id = "deleteSharedSubscription",
    tag = "clients",
    params(FilterParams),
    responses((status = 200, description = "The number of deleted messages", body = MessageCount), ChangeErrors)
)]
async fn delete(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Counted, Problem> {
    let filter = parse_filter(&scope, &parameters)?;
    counted(&filter, context.services.broker.delete_group(&filter).await)
}

/// Empty the queue of a shared subscription.
///
/// Keeps the dead letters. Members can still process the messages that they hold.
#[umbel_macros::route(
    delete,
    path = "/api/v1/shared-subscriptions/messages",
    permission = Scoped(Clients, Delete),
    audit = ("shared-subscription", "purge"),
    operation_id = "purgeSharedSubscription",
    tag = "clients",
    params(FilterParams),
    responses((status = 200, description = "The number of deleted messages", body = MessageCount), ChangeErrors)
)]
async fn purge(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Counted, Problem> {
    let filter = parse_filter(&scope, &parameters)?;
    counted(
        &filter,
        context
            .services
            .broker
            .run_group_command(&filter, Command::Purge(Section::Backlog, None))
            .await,
    )
}

/// Retry the dead letters of a shared subscription.
///
/// They are queued behind the messages that are already waiting.
#[umbel_macros::route(
    post,
    path = "/api/v1/shared-subscriptions/dead-letters/retry",
    permission = Scoped(Clients, Write),
    audit = ("shared-subscription", "retry"),
    operation_id = "retrySharedSubscriptionDeadLetters",
    tag = "clients",
    params(FilterParams),
    responses((status = 200, description = "The number of requeued messages", body = MessageCount), ChangeErrors)
)]
async fn retry(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Counted, Problem> {
    let filter = parse_filter(&scope, &parameters)?;
    counted(
        &filter,
        context
            .services
            .broker
            .run_group_command(&filter, Command::Retry(None))
            .await,
    )
}

/// Delete the dead letters of a shared subscription.
#[umbel_macros::route(
    delete,
    path = "/api/v1/shared-subscriptions/dead-letters",
    permission = Scoped(Clients, Delete),
    audit = ("shared-subscription", "purge"),
    operation_id = "deleteSharedSubscriptionDeadLetters",
    tag = "clients",
    params(FilterParams),
    responses((status = 200, description = "The number of deleted messages", body = MessageCount), ChangeErrors)
)]
async fn purge_dead_letters(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Counted, Problem> {
    let filter = parse_filter(&scope, &parameters)?;
    counted(
        &filter,
        context
            .services
            .broker
            .run_group_command(&filter, Command::Purge(Section::DeadLetters, None))
            .await,
    )
}

fn parse_filter(scope: &Scope, parameters: &Parameters) -> Result<Filter, Problem> {
    scope.require_unrestricted(SUBJECT)?;
    parameters.reject_repeats()?;
    let text = parameters
        .parse::<FilterParams>()?
        .filter
        .unwrap_or_default();
    let filter = Filter::parse(&text, &Limits::default()).ok();
    filter
        .filter(|filter| filter.group().is_some())
        .ok_or_else(|| {
            let detail =
                "`filter` must be a shared subscription, such as `$share/workers/orders/#`";
            Problem::invalid("query:filter", "format", detail)
        })
}

fn counted(filter: &Filter, result: Result<u64, GroupError>) -> Result<Counted, Problem> {
    let count = result.map_err(|error| problem(filter.as_str(), &error))?;
    let change = Change::deleted(&to_fields(
        &json!({"filter": filter.as_str(), "messages": count}),
    ));
    Ok((Extension(change), Json(MessageCount { count })))
}

fn problem(filter: &str, error: &GroupError) -> Problem {
    let kind = match error {
        GroupError::NoQueue => return Problem::not_found("queue of a shared subscription", filter),
        GroupError::NotUpgraded | GroupError::HasMembers => Kind::Conflict,
        GroupError::Unavailable(_) => Kind::NotOwner,
        GroupError::Interrupted => Kind::OutcomeUnknown,
    };
    Problem::new(kind).with_detail(error.to_string())
}
