//! Commands to one thing or client, and what became of them.

use std::{collections::BTreeMap, time::Duration};

use axum::{
    Extension,
    http::header,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use ring::rand::{SystemRandom, generate};
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_actors::rollouts::{Listing, Of};
use umbel_core::{
    access::{Area, Verb},
    ids::{ClientId, DeviceId, Name},
    json::Json,
    rollouts::execution::{
        COMMAND_RETENTION, Delivery, Execution, Invocation, Request, Source, Status,
    },
    time::Timestamp,
};
use umbel_services::{devices::arn, json::both};

use super::{
    command_parameters::Typed,
    command_template::Template,
    commands::{NAMESPACE, stored},
    executions::{ask, listing, page, reached, unknown},
};
use crate::{
    audit::{About, Change},
    aws::{
        call::Call,
        catalog::{COMMANDS, named, read},
        error::{AwsError, Exception},
        input::{self, Parameters, Segment},
        names::name_of,
        pagination::Marked,
        routes::{Route, routes},
        wire::{answer, moment, one_of, shape},
    },
};

/// How long a device has, if nobody says, and at most (AWS: the same).
const SECONDS: u64 = 10;
const SECONDS_MAX: u64 = 43_200;

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        POST "/command-executions" => start_or_list, InHandler, ("execution", "create");
        GET "/command-executions/{name}" => get, Scoped(Devices, Read);
        DELETE "/command-executions/{name}" => delete,
            Scoped(Devices, Write), ("execution", "delete");
    }
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Start {
    target_arn: Option<String>,
    command_arn: Option<String>,
    parameters: BTreeMap<String, Typed>,
    execution_timeout_seconds: Option<u64>,
    client_token: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Wanted {
    target_arn: Option<String>,
    command_arn: Option<String>,
    namespace: Option<String>,
    status: Option<String>,
    sort_order: Option<String>,
    started_time_filter: Between,
    completed_time_filter: Between,
}

#[derive(Default, Deserialize)]
struct Between {
    after: Option<String>,
    before: Option<String>,
}

impl Between {
    /// Tells whether a time is inside. What has not happened is inside no bound.
    fn test(&self) -> Result<impl Fn(Option<Timestamp>) -> bool, AwsError> {
        let after = self.after.as_deref().map(moment).transpose()?;
        let before = self.before.as_deref().map(moment).transpose()?;
        Ok(move |at: Option<Timestamp>| {
            at >= after && before.is_none_or(|before| at.is_some_and(|at| at < before))
        })
    }
}

/// `StartCommandExecution` and `ListCommandExecutions` have the same method and path.
async fn start_or_list(
    call: Call,
    parameters: Parameters,
    body: Bytes,
) -> Result<Response, AwsError> {
    if call.is_for_jobs_data {
        return start(&call, shape(&body)?).await;
    }
    let listed = list(&call, &parameters, shape(&body)?).await;
    Ok((Extension(Change::Nothing), listed).into_response())
}

async fn start(call: &Call, said: Start) -> Result<Response, AwsError> {
    let (device, delivery) = target(call, Verb::Write, said.target_arn.as_deref()).await?;
    let (name, resource) = COMMANDS.known(
        call,
        &name_of(COMMANDS.word, None, said.command_arn.as_deref())?,
    )?;
    if read(call, |catalog| catalog.is_deprecated(&name)) {
        return Err(AwsError::invalid(format!("Command {name} is deprecated.")));
    }
    let seconds = said.execution_timeout_seconds.unwrap_or(SECONDS);
    if !(1..=SECONDS_MAX).contains(&seconds) {
        return Err(AwsError::invalid(format!(
            "executionTimeoutSeconds must be from 1 to {SECONDS_MAX}"
        )));
    }
    let filled = Template::of(&resource)?.command(&name, &said.parameters, seconds)?;
    let invocation = Invocation {
        command: filled.map_or_else(|| stored(call, &name), Ok)?,
        delivery,
        expires: Duration::from_secs(seconds),
        timeout: None,
        by: call.principal.name.to_string(),
        annotations: if said.parameters.is_empty() {
            String::new()
        } else {
            json!(said.parameters).to_string()
        },
    };
    let id = id(call, said.client_token)?;
    ask(
        call,
        &device,
        Request::Invoke(id.clone(), Box::new(invocation)),
    )
    .await?;
    // For the audit log. Parameters may be secret.
    let location = [(header::LOCATION, format!("/command-executions/{id}"))];
    let change = Extension(Change::of("name", Json::Text(name.as_str().into())));
    Ok((
        location,
        change,
        about(&device),
        answer(json!({ "executionId": id })),
    )
        .into_response())
}

/// The same caller with the same `clientToken` means the same execution.
fn id(call: &Call, token: Option<String>) -> Result<Name, AwsError> {
    let random =
        || Some(u128::from_be_bytes(generate(&SystemRandom::new()).ok()?.expose()).to_string());
    let token = token.or_else(random).ok_or_else(|| {
        AwsError::new(Exception::InternalFailure, "cannot generate random numbers")
    })?;
    named(&arn::id(&format!("{}/{token}", call.principal.name)))
}

/// `GetCommandExecution`.
async fn get(
    call: Call,
    Segment(id): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let (device, _) = target(&call, Verb::Read, parameters.get("targetArn")).await?;
    let one = ask(&call, &device, Request::Get(Source::Command(named(&id)?))).await?;
    let invocation = one.invocation().ok_or_else(unknown)?;
    let with_result = parameters.flag("includeResult")?;
    let reason = one
        .code
        .as_ref()
        .map(|code| json!({ "reasonCode": code, "reasonDescription": one.reason }));
    let more = json!({
        "statusReason": reason,
        "result": one.result.as_deref().filter(|_| with_result).and_then(result),
        "parameters": serde_json::from_str::<Value>(&invocation.annotations).ok(),
        "executionTimeoutSeconds": invocation.expires.as_secs(),
        "lastUpdatedAt": one.updated_at.seconds(),
        "timeToLive": completed_at(&one).map(|at| at.seconds() + COMMAND_RETENTION.as_secs()),
    });
    Ok(answer(both(summary(&call, &one), more)))
}

/// Devices write the types `s`, `b` and `bin`; here they are capitals.
fn result(said: &str) -> Option<Value> {
    let said: BTreeMap<String, BTreeMap<String, Value>> = serde_json::from_str(said).ok()?;
    let entries = said.into_iter().map(|(name, typed)| {
        let typed = typed
            .into_iter()
            .map(|(kind, value)| (kind.to_uppercase(), value));
        (name, typed.collect::<Value>())
    });
    Some(entries.collect())
}

/// `DeleteCommandExecution`, of one that has finished. One that is not there is gone already.
async fn delete(
    call: Call,
    Segment(id): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let (device, _) = target(&call, Verb::Write, parameters.get("targetArn")).await?;
    let request = Request::Delete {
        source: Source::Command(named(&id)?),
        force: false,
    };
    let nothing = match ask(&call, &device, request).await {
        Err(error) if error.is(Exception::ResourceNotFound) => Some(Extension(Change::Nothing)),
        deleted => deleted.map(|_| None)?,
    };
    Ok((nothing, about(&device), answer(json!({}))).into_response())
}

async fn list(call: &Call, parameters: &Parameters, wanted: Wanted) -> Result<Response, AwsError> {
    one_of("namespace", wanted.namespace.as_deref(), &[NAMESPACE])?;
    let of = match &wanted.target_arn {
        Some(arn) => Of::CommandsOf(target(call, Verb::Read, Some(arn)).await?.0),
        None => Of::Commands,
    };
    let mut listing = listing(call, of, wanted.status.as_deref(), Status::of_command)?;
    if let Some(arn) = &wanted.command_arn {
        listing.command = Some(named(&name_of(COMMANDS.word, None, Some(arn))?)?);
    }
    let (started, completed) = (
        wanted.started_time_filter.test()?,
        wanted.completed_time_filter.test()?,
    );
    let is_wanted = |one: &Execution| started(Some(one.queued_at)) && completed(completed_at(one));
    let (found, next) = if wanted.target_arn.is_some() || wanted.sort_order.is_some() {
        let marked = Marked::by_age(parameters, wanted.sort_order.as_deref())?;
        by_age(call, &marked, listing, is_wanted).await?
    } else {
        page(call, parameters, listing, is_wanted).await?
    };
    let shown: Value = found.iter().map(|one| summary(call, one)).collect();
    Ok(answer(
        json!({ "commandExecutions": shown, "nextToken": next }),
    ))
}

/// They are stored by device and id, so this reads them all, and keeps a page.
async fn by_age(
    call: &Call,
    marked: &Marked<String>,
    mut listing: Listing,
    is_wanted: impl Fn(&Execution) -> bool,
) -> Result<(Vec<Execution>, Option<String>), AwsError> {
    let key = |one: &Execution| format!("{} {}", one.name, one.key.device);
    let (mut best, mut next) = (Vec::new(), None);
    loop {
        let read = call
            .services
            .fleet
            .executions()?
            .list(listing.clone())
            .await?;
        best.extend(read.executions.into_iter().filter(&is_wanted));
        let (page, more) = marked.page(best, key, |one| one.queued_at);
        (best, next, listing.after) = (page, more.or(next), read.next);
        if listing.after.is_none() {
            return Ok((best, next));
        }
    }
}

/// Whom an ARN names, if the caller may do this with them. Who is there for some devices only reaches no other clients.
async fn target(
    call: &Call,
    verb: Verb,
    arn: Option<&str>,
) -> Result<(ClientId, Delivery), AwsError> {
    let scope = call.may(verb, Area::Devices)?;
    let (thing, delivery) = match (name_of("client", None, arn), name_of("thing", None, arn)) {
        (Ok(client), _) if scope.is_whole() => {
            return Ok((input::client(&client)?, Delivery::OnceToClient));
        },
        (Ok(client), _) => (client, Delivery::OnceToClient),
        (_, Ok(thing)) => (thing, Delivery::OnceToThing),
        _ => {
            return Err(AwsError::invalid(
                "targetArn must be the ARN of a thing or of a client",
            ));
        },
    };
    Ok((reached(call, verb, &input::thing(&thing)?).await?, delivery))
}

fn about(client: &ClientId) -> Option<Extension<About>> {
    DeviceId::parse(client.as_str())
        .ok()
        .map(About)
        .map(Extension)
}

fn completed_at(one: &Execution) -> Option<Timestamp> {
    (!one.status.is_open()).then_some(one.updated_at)
}

fn summary(call: &Call, one: &Execution) -> Value {
    let sent = one.invocation();
    let is_to_client = sent.is_some_and(|sent| sent.delivery == Delivery::OnceToClient);
    json!({
        "executionId": one.name,
        "commandArn": sent.map(|sent| COMMANDS.arn(call, &sent.command.name)),
        "targetArn": call.arn(if is_to_client { "client" } else { "thing" }, one.key.device.as_str()),
        "status": one.status.of_command(),
        "createdAt": one.queued_at.seconds(),
        "startedAt": one.started_at.map(Timestamp::seconds),
        "completedAt": completed_at(one).map(Timestamp::seconds),
    })
}
