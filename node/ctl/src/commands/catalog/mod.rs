//! Commands for catalog resources: get, delete, diff and apply.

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
    catalog::{ChangeError, Kind, document::Document},
    ids::Name,
    json::{Json, JsonObject, write_value},
};

pub(super) use self::verbs::{ResourceCommand, Verb};
use self::{
    impact::Change,
    plan::{Plan, Step},
};
pub(super) use self::{
    impact::rollout_targets,
    show::diff_values,
    verbs::{Write, run},
};
use super::{
    CommandOutput,
    args::Files,
    client::{Client, Method, Reply},
    failure::{CommandError, with_pointer},
    pagination::Page,
    show::Style,
    stderr_output, stdout_output,
};
use crate::progress::Progress;

/// Attempts per resource while quorum is unavailable. Together they outlast an election.
const ATTEMPTS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum time to retry a resource that is rate limited.
const RATE_LIMIT_TIMEOUT: Duration = Duration::from_mins(30);
/// Concurrent requests. The cluster batches writes that arrive together.
const APPLY_CONCURRENCY: usize = 32;

/// Path of the sessions of all users. `sessions` has only those of the caller.
const SESSIONS: [&str; 3] = ["api", "v1", "user-sessions"];

/// Parses a resource kind from the command line.
pub(super) fn kind(name: &str) -> Result<Kind, CommandError> {
    Kind::parse(name).ok_or_else(|| {
        let kinds = Kind::ALL.map(Kind::plural).join(", ");
        CommandError::Usage(format!("there is no kind `{name}`; there are {kinds}"))
    })
}

/// Shows one resource as a document that can be applied again, or all of a kind as a table.
pub(super) async fn get(
    client: &Client,
    kind: Kind,
    name: Option<&str>,
    page: &Page,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    if kind == Kind::Session {
        // For sessions, `name` filters by user.
        let user = name.into_iter().map(|user| ("user", user.to_owned()));
        let page = page.list(client, &SESSIONS, user.collect()).await?;
        return Ok(page.print(style, show::sessions));
    }

    if let Some(name) = name {
        let path = ["api", "v1", kind.plural(), name];
        let resource = client.get_document(&path, &[]).await?;
        return Ok(CommandOutput {
            stdout: show::resource(&resource, style)?,
            stderr: show::override_note(&resource) + &show::notes(&Value::from(resource)),
        });
    }

    let path = ["api", "v1", kind.plural()];
    let mut page = page.list(client, &path, Vec::new()).await?;
    if kind == Kind::Artifact {
        Box::pin(super::artifacts::add_file_states(client, &mut page.items)).await;
    }
    if kind == Kind::Sink {
        return Ok(page.print(style, super::sinks::table));
    }
    Ok(page.print(style, show::resources))
}

/// Deletes a resource.
pub(super) async fn delete(
    client: &Client,
    kind: Kind,
    name: &str,
    is_forced: bool,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let path = if kind == Kind::Session {
        let [api, version, sessions] = SESSIONS;
        [api, version, sessions, name]
    } else {
        ["api", "v1", kind.plural(), name]
    };

    if style.needs_confirmation && impact::KINDS.contains(&kind) {
        let old_spec = client.get(&path, &[]).await?.get("spec").cloned();
        impact::confirm(
            client,
            vec![Change {
                kind,
                name,
                old_spec,
                new_spec: None,
            }],
            style,
        )
        .await?;
    }

    let query = Vec::from_iter(is_forced.then(|| ("force", "true".to_owned())));
    client
        .send(Method::DELETE, &path, &query, None, None)
        .await?;
    Ok(stderr_output(format!("{kind} {name} deleted\n")))
}

/// Shows what would change if these files were applied.
pub(super) async fn diff(client: &Client, files: &Files) -> Result<CommandOutput, CommandError> {
    let plan = Plan::build(client, files::read(&files.files)?).await?;
    let mut output = String::new();
    for step in &plan.steps {
        if let Some(error) = &step.error {
            let reason = if let ChangeError::Invalid(invalid) = error {
                with_pointer(&invalid.detail, &invalid.pointer)
            } else {
                error.to_string()
            };
            return Err(CommandError::Usage(format!(
                "{}: {reason}",
                step.location()
            )));
        }
        output.push_str(&show::diff_step(step)?);
    }

    if output.is_empty() {
        return Ok(stderr_output(format!("{}\n", plan.unchanged_summary())));
    }
    Err(CommandError::Different { output })
}

/// Creates or updates the resources in these files. Other resources are not changed.
pub(super) async fn apply(
    client: &Client,
    files: &Files,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    apply_documents(client, files::read(&files.files)?, style).await
}

/// Applies resources that are already parsed.
pub(super) async fn apply_documents(
    client: &Client,
    sources: Vec<files::SourceDocument>,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let plan = Plan::build(client, sources).await?;
    impact::confirm(client, plan.changes(), style).await?;

    let mut progress = Progress::start();
    let mut applied = Vec::new();
    let mut rejections = Vec::new();
    let mut idle_sinks = Vec::new();
    // New tokens and warnings go to standard error, because standard output may be a table or JSON.
    let mut notes = String::new();

    // Resources never depend on their own kind, and earlier kinds are already applied.
    for batch in plan.steps.chunk_by(|step, next| step.kind() == next.kind()) {
        let requests = batch.iter().map(async |step| {
            if step.is_unchanged() && !step.has_secret {
                return (step, Ok(("unchanged", String::new())));
            }
            (step, put(client, step).await)
        });
        let mut responses = pin!(stream::iter(requests).buffered(APPLY_CONCURRENCY));
        while let Some((step, response)) = responses.next().await {
            progress.update(format_args!(
                "applied {} of {} resources",
                applied.len(),
                plan.steps.len()
            ));
            match response {
                Ok((outcome, stderr_text)) => {
                    applied.push((step, outcome));
                    if step.kind() == Kind::Sink && !stderr_text.is_empty() {
                        idle_sinks.push(&step.document.name);
                    } else {
                        notes.push_str(&stderr_text);
                    }
                },
                // Other resources may still succeed.
                Err(CommandError::Refused { status, detail }) if status < 500 => {
                    rejections.push((status, format!("{}: {detail}", step.location())));
                },
                Err(error) => {
                    let total = plan.steps.len();
                    return Err(aborted_error(
                        &applied,
                        total,
                        &format!("{notes}{error}"),
                        &error,
                        style,
                    ));
                },
            }
        }
    }
    notes += &Box::pin(sink_warnings(client, &idle_sinks)).await;

    let out = show::applied(&applied, style);
    let Some((status, _)) = rejections.first() else {
        return Ok(CommandOutput {
            stdout: stdout_output(out).stdout,
            stderr: notes,
        });
    };

    let status = *status;
    let rejections: Vec<String> = rejections.into_iter().map(|(_, reason)| reason).collect();
    Err(CommandError::Partial {
        output: out,
        status,
        refused: format!("{notes}{}", rejections.join("\n")),
    })
}

/// Reads warnings again, because the rules and streams that feed a sink are applied after it.
async fn sink_warnings(client: &Client, sinks: &[&Name]) -> String {
    let mut warnings = String::new();
    for name in sinks {
        if let Ok(sink) = client
            .get(&["api", "v1", "sinks", name.as_str()], &[])
            .await
        {
            warnings.push_str(&show::notes(&sink));
        }
    }
    warnings
}

/// Builds the error for an aborted apply. Confirmed changes remain.
fn aborted_error(
    applied: &[(&Step, &str)],
    total: usize,
    reason: &str,
    error: &CommandError,
    style: Style,
) -> CommandError {
    CommandError::Partial {
        output: show::applied(applied, style),
        status: error.status(),
        refused: format!(
            "{reason}\n{} of {total} resources are up to date; run it again for the others",
            applied.len()
        ),
    }
}

/// Creates or replaces a resource. Returns the outcome and the text for standard error.
async fn put(client: &Client, step: &Step) -> Result<(&'static str, String), CommandError> {
    let Document {
        kind, name, spec, ..
    } = &step.document;
    let path = ["api", "v1", kind.plural(), name.as_str()];
    let body = format!(r#"{{"spec":{spec}}}"#);

    let mut attempt = 0;
    let started_at = Instant::now();
    loop {
        attempt += 1;
        let Reply {
            status,
            body,
            retry_after,
            ..
        } = client
            .request(Method::PUT, &path, &[], Some(body.clone()), None)
            .await?;
        let stderr_text = show::notes(&body);

        match status {
            201 => return Ok(("created", stderr_text)),
            200 if body.get("revision").and_then(Value::as_u64) == Some(step.revision) => {
                return Ok(("unchanged", stderr_text));
            },
            200 => return Ok(("changed", stderr_text)),
            // A large catalog exceeds the per-minute rate limit.
            429 if started_at.elapsed() < RATE_LIMIT_TIMEOUT => {
                attempt = 0;
                sleep(retry_after.unwrap_or(RETRY_DELAY)).await;
            },
            // PUT is idempotent, so retrying is safe.
            503 | 504 if attempt < ATTEMPTS => sleep(RETRY_DELAY).await,
            _ => return Err(CommandError::from_response(status, &body)),
        }
    }
}

/// Returns a field of an object, or null.
fn get_field<'a>(value: &'a Json, name: &str) -> &'a Json {
    value
        .as_object()
        .and_then(|fields: &JsonObject| fields.get(name))
        .unwrap_or(&Json::Null)
}

/// Serializes JSON without whitespace.
fn compact_json(value: &Json) -> String {
    let mut text = String::new();
    write_value(&mut text, value);
    text
}

/// Parses a spec whose numbers do not need arbitrary precision.
fn parse_lossy(spec: &str) -> Value {
    serde_json::from_str(spec).unwrap_or_default()
}

/// Parses the `name` field of a response.
fn name(value: &Json) -> Option<Name> {
    Name::parse(get_field(value, "name").as_str()?).ok()
}
