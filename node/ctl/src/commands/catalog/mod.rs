//! What people define: looking at it, and bringing it to what stands in files.

mod editor;
pub(super) mod fields;
pub(super) mod files;
mod impact;
mod plan;
mod show;
mod verbs;

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use tokio::time::sleep;
use umbel_core::{
    catalog::{Kind, Rejected, document::Document},
    ids::Name,
    json::{Json, Members, write_value},
};

pub(super) use self::verbs::{ResourceCommand, Verb};
use self::{
    impact::Change,
    plan::{Plan, Step},
};
pub(super) use self::{
    impact::rollout_targets,
    show::compared,
    verbs::{Write, run},
};
use super::{
    Printed,
    args::Files,
    client::{Client, Method, Reply},
    failure::{Failure, with_place},
    noted,
    pagination::Page,
    print,
    show::Style,
};
use crate::progress::Progress;

/// How often a resource is sent again that too few nodes could decide about: as long as an election takes, and longer.
const ATTEMPTS: u32 = 10;
const PAUSE: Duration = Duration::from_secs(1);
/// How long a resource waits for its turn where the server limits how much one may ask.
const IN_TURN_WITHIN: Duration = Duration::from_mins(30);
/// Resources sent at once: the cluster writes together what comes together.
const AT_ONCE: usize = 32;

/// The sessions of everybody; `sessions` are those of whoever asks.
const SESSIONS: [&str; 3] = ["api", "v1", "user-sessions"];

/// The kind of a word that somebody typed.
pub(super) fn kind(word: &str) -> Result<Kind, Failure> {
    Kind::parse(word).ok_or_else(|| {
        let known = Kind::ALL.map(Kind::plural).join(", ");
        Failure::Usage(format!("there is no kind `{word}`; there are {known}"))
    })
}

/// Shows one resource as a document that can be applied again, or all of a kind as a table.
pub(super) async fn get(
    client: &Client,
    kind: Kind,
    name: Option<&str>,
    page: &Page,
    style: Style,
) -> Result<Printed, Failure> {
    if kind == Kind::Session {
        // Of somebody, if a name is said: whom one looks for has no other.
        let user = name.into_iter().map(|user| ("user", user.to_owned()));
        let page = page.list(client, &SESSIONS, user.collect()).await?;
        return Ok(page.print(style, show::sessions));
    }
    if let Some(name) = name {
        let path = ["api", "v1", kind.plural(), name];
        let found = client.document(&path, &[]).await?;
        return Ok(Printed {
            out: show::resource(&found, style)?,
            note: show::hidden(&found),
        });
    }
    let path = ["api", "v1", kind.plural()];
    let page = page.list(client, &path, Vec::new()).await?;
    if kind == Kind::Sink {
        return Ok(page.print(style, super::sinks::table));
    }
    Ok(page.print(style, show::resources))
}

/// Takes a resource away.
pub(super) async fn delete(
    client: &Client,
    kind: Kind,
    name: &str,
    is_forced: bool,
    style: Style,
) -> Result<Printed, Failure> {
    let path = if kind == Kind::Session {
        let [api, version, sessions] = SESSIONS;
        [api, version, sessions, name]
    } else {
        ["api", "v1", kind.plural(), name]
    };
    if style.confirms && impact::KINDS.contains(&kind) {
        let before = client.get(&path, &[]).await?.get("spec").cloned();
        impact::confirm(
            client,
            vec![Change {
                kind,
                name,
                before,
                after: None,
            }],
            style,
        )
        .await?;
    }
    let query = Vec::from_iter(is_forced.then(|| ("force", "true".to_owned())));
    client
        .send(Method::DELETE, &path, &query, None, None)
        .await?;
    Ok(noted(format!("{kind} {name} deleted\n")))
}

/// Shows what would change if these files were applied.
pub(super) async fn diff(client: &Client, files: &Files) -> Result<Printed, Failure> {
    let plan = Plan::of(client, files::read(&files.files)?).await?;
    let mut shown = String::new();
    for step in &plan.steps {
        if let Some(refused) = &step.refused {
            let why = if let Rejected::Invalid(fault) = refused {
                with_place(&fault.detail, &fault.pointer)
            } else {
                refused.to_string()
            };
            return Err(Failure::Usage(format!("{}: {why}", step.place())));
        }
        shown.push_str(&show::difference(step)?);
    }
    if shown.is_empty() {
        return Ok(noted(format!("{}\n", plan.counted())));
    }
    Err(Failure::Different { shown })
}

/// Brings the catalog to what stands in these files. What does not stand there stays.
pub(super) async fn apply(
    client: &Client,
    files: &Files,
    style: Style,
) -> Result<Printed, Failure> {
    apply_found(client, files::read(&files.files)?, style).await
}

/// The same for resources that are read already.
pub(super) async fn apply_found(
    client: &Client,
    found: Vec<files::Found>,
    style: Style,
) -> Result<Printed, Failure> {
    let plan = Plan::of(client, found).await?;
    impact::confirm(client, plan.changes(), style).await?;
    let mut progress = Progress::start();
    let mut done = Vec::new();
    let mut refused = Vec::new();
    // Told this once; standard output may be a table, or JSON.
    let mut tokens = String::new();
    // A resource needs none of its own kind, and those of earlier kinds are there by then.
    for same in plan.steps.chunk_by(|one, next| one.kind() == next.kind()) {
        let sent = same.iter().map(async |step| {
            if step.is_unchanged() && !step.has_secret {
                return (step, Ok(("unchanged", None)));
            }
            (step, put(client, step).await)
        });
        let mut answers = pin!(stream::iter(sent).buffered(AT_ONCE));
        while let Some((step, answer)) = answers.next().await {
            progress.update(format_args!(
                "applied {} of {} resources",
                done.len(),
                plan.steps.len()
            ));
            match answer {
                Ok((outcome, token)) => {
                    done.push((step, outcome));
                    if let Some(token) = token {
                        let name = &step.document.name;
                        tokens.extend([format!("token {name}, shown this once: {token}\n")]);
                    }
                },
                // Others may do all the same.
                Err(Failure::Refused { status, detail }) if status < 500 => {
                    refused.push((status, format!("{}: {detail}", step.place())));
                },
                Err(failure) => {
                    let all = plan.steps.len();
                    return Err(stopped(
                        &done,
                        all,
                        &format!("{tokens}{failure}"),
                        &failure,
                        style,
                    ));
                },
            }
        }
    }
    let out = show::applied(&done, style);
    let Some((status, _)) = refused.first() else {
        return Ok(Printed {
            out: print(out).out,
            note: tokens,
        });
    };
    let status = *status;
    let refused: Vec<String> = refused.into_iter().map(|(_, why)| why).collect();
    Err(Failure::Partly {
        shown: out,
        status,
        refused: format!("{tokens}{}", refused.join("\n")),
    })
}

/// Nothing more can be done: what was confirmed stays.
fn stopped(
    done: &[(&Step, &str)],
    all: usize,
    why: &str,
    failure: &Failure,
    style: Style,
) -> Failure {
    Failure::Partly {
        shown: show::applied(done, style),
        status: failure.status(),
        refused: format!(
            "{why}\n{} of {all} resources are up to date; run it again for the others",
            done.len()
        ),
    }
}

/// Makes a resource so, and says what that was, with the token that was made for it.
async fn put(client: &Client, step: &Step) -> Result<(&'static str, Option<String>), Failure> {
    let Document {
        kind, name, spec, ..
    } = &step.document;
    let path = ["api", "v1", kind.plural(), name.as_str()];
    let body = format!(r#"{{"spec":{spec}}}"#);
    let (mut attempt, begun) = (0, Instant::now());
    loop {
        attempt += 1;
        let Reply {
            status,
            body,
            retry_after,
            ..
        } = client
            .ask(Method::PUT, &path, &[], Some(body.clone()), None)
            .await?;
        let token = body.get("token").and_then(Value::as_str);
        let token = token.map(str::to_owned);
        match status {
            201 => return Ok(("created", token)),
            200 if body.get("revision").and_then(Value::as_u64) == Some(step.revision) => {
                return Ok(("unchanged", token));
            },
            200 => return Ok(("changed", token)),
            // A large catalog is more than may be asked in a minute.
            429 if begun.elapsed() < IN_TURN_WITHIN => {
                attempt = 0;
                sleep(retry_after.unwrap_or(PAUSE)).await;
            },
            // The same twice is the same once.
            503 | 504 if attempt < ATTEMPTS => sleep(PAUSE).await,
            _ => return Err(Failure::of_answer(status, &body)),
        }
    }
}

/// A member of an object.
fn member<'a>(value: &'a Json, name: &str) -> &'a Json {
    value
        .members()
        .and_then(|members: &Members| members.get(name))
        .unwrap_or(&Json::Null)
}

/// JSON without blanks.
fn compact(value: &Json) -> String {
    let mut text = String::new();
    write_value(&mut text, value);
    text
}

/// A value whose numbers need no more digits than programs have.
fn plain(spec: &str) -> Value {
    serde_json::from_str(spec).unwrap_or_default()
}

/// The name in an answer.
fn name(value: &Json) -> Option<Name> {
    Name::parse(member(value, "name").text()?).ok()
}
