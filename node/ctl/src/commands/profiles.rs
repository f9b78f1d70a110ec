//! `umbel ctl profile`: built-in profiles, message tests and status.

use std::path::{Path, PathBuf};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use clap::Subcommand;
use serde_json::{Value, json};
use umbel_core::{
    catalog::{
        Kind,
        document::{self, Document, Format},
    },
    ids::{ClientId, Name},
    json::{JsonObject, apply_merge_patch, members},
    profiles::{Profile, SHIPPED, shipped},
    streams::STREAM_PREFIX,
};

use super::{
    CommandOutput,
    catalog::{self, files},
    client::Client,
    cluster::post,
    failure::{CommandError, with_pointer},
    show::{Style, pretty},
    stdout_output, streams,
};
use crate::clock;

/// Subcommands of `umbel ctl profile`.
#[derive(Clone, Debug, Subcommand)]
pub enum ProfileCommand {
    /// The verbs of all resource kinds.
    #[command(flatten)]
    Resource(catalog::Verb),
    /// Decode a payload from standard input with a profile and print the result as JSON. Nothing is published or stored. Exits
    /// with code 3 if there is no result.
    Test {
        /// Name of an applied or built-in profile.
        #[arg(required_unless_present = "file")]
        name: Option<String>,
        /// Topic of the message.
        #[arg(long)]
        topic: String,
        /// Client ID of the publisher.
        #[arg(long, value_name = "ID")]
        client: Option<ClientId>,
        /// Read the profile from this file and do not contact a server.
        #[arg(short, long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Apply built-in profiles: hive-cam, f2, faces, zigbee2mqtt, tasmota or chirpstack. For your own profiles, use `umbel ctl apply -f`.
    Apply {
        /// Profile names.
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Print a built-in profile, as a starting point for your own.
    Show {
        /// Profile name.
        name: String,
    },
    /// Show each profile's cluster-wide message counts and its last error.
    Status {
        /// Show only this profile, with a sample of the failed message.
        name: Option<String>,
    },
}

/// Runs a command that needs no server; `None` for the others.
pub(super) fn run_offline(command: &ProfileCommand) -> Option<Result<CommandOutput, CommandError>> {
    match command {
        ProfileCommand::Show { name } => {
            Some(built_in_source(name).map(|file| stdout_output(file.to_owned())))
        },
        ProfileCommand::Test {
            name,
            topic,
            client,
            file: Some(file),
        } => Some(select_profile(file, name.as_deref()).and_then(|profile| {
            let payload = streams::payload()?.into();
            let now = clock::now();
            test_output(&json!(profile.dry_run(topic, payload, client.clone(), now)))
        })),
        ProfileCommand::Resource(_)
        | ProfileCommand::Test { .. }
        | ProfileCommand::Apply { .. }
        | ProfileCommand::Status { .. } => None,
    }
}

pub(super) async fn run(
    client: &Client,
    command: ProfileCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        ProfileCommand::Test {
            name,
            topic,
            client: publisher,
            ..
        } => {
            let payload = STANDARD.encode(streams::payload()?);
            let body = json!({"topic": topic, "client": publisher, "payload_base64": payload});
            let path = ["api", "v1", "profiles", &name.unwrap_or_default(), "test"];
            test_output(&post(client, &path, body).await?)
        },
        ProfileCommand::Resource(verb) => catalog::run(client, Kind::Profile, verb, style).await,
        ProfileCommand::Apply { names } => {
            let mut sources = Vec::new();
            for name in names {
                let file = format!("the shipped profile {name}");
                let documents = read(&file, built_in_source(&name)?.as_bytes(), Format::Yaml)?;
                sources.extend(documents.into_iter().map(|document| files::SourceDocument {
                    document,
                    file: file.clone(),
                }));
            }
            catalog::apply_documents(client, sources, style).await
        },
        ProfileCommand::Show { name } => {
            built_in_source(&name).map(|file| stdout_output(file.to_owned()))
        },
        ProfileCommand::Status { name } => {
            streams::status(client, STREAM_PREFIX, name, style).await
        },
    }
}

fn built_in_source(name: &str) -> Result<&'static str, CommandError> {
    shipped(name).ok_or_else(|| {
        let names = SHIPPED.map(|(name, _)| name).join(", ");
        CommandError::Usage(format!(
            "no profile `{name}` is built in; available: {names}"
        ))
    })
}

/// Reads the resources of a built-in profile or a file. Validates the profiles and requires at
/// least one.
pub fn documents(path: &Path) -> Result<Vec<Document>, CommandError> {
    let name = path.to_string_lossy();
    match built_in_source(&name) {
        Ok(file) => read(&name, file.as_bytes(), Format::Yaml),
        Err(error) if !path.exists() && !name.contains(['.', '/']) => Err(error),
        Err(_) => {
            let (file, bytes) = files::read_bytes(path)?;
            read(&file, &bytes, Format::detect(&name, &bytes))
        },
    }
}

fn read(file: &str, bytes: &[u8], format: Format) -> Result<Vec<Document>, CommandError> {
    let usage_error = |reason: String| CommandError::Usage(format!("{file}: {reason}"));
    let documents =
        document::read(bytes, format).map_err(|error| usage_error(error.to_string()))?;
    let profiles: Result<Vec<_>, _> = profiles(&documents).collect();
    if profiles.map_err(usage_error)?.is_empty() {
        return Err(usage_error("the file has no `kind: profile`".to_owned()));
    }
    Ok(documents)
}

/// Parses the profiles as the catalog would, with null fields removed.
fn profiles(documents: &[Document]) -> impl Iterator<Item = Result<Profile, String>> {
    let profiles = documents
        .iter()
        .filter(|document| document.kind == Kind::Profile);
    profiles.map(|Document { name, spec, .. }| {
        let spec = apply_merge_patch(
            &JsonObject::default(),
            &members(spec).map_err(|error| error.to_string())?,
        );
        Profile::from_spec(name, &spec).map_err(|error| {
            format!(
                "profile {name}: {}",
                with_pointer(&error.detail, &error.pointer)
            )
        })
    })
}

/// Returns the named profile of a file, or its only profile.
fn select_profile(file: &Path, name: Option<&str>) -> Result<Profile, CommandError> {
    let candidates: Vec<_> = profiles(&documents(file)?).flatten().collect();
    let names: Vec<_> = candidates
        .iter()
        .map(|profile| Name::as_str(&profile.name))
        .collect();
    let usage = format!(
        "name one of the profiles in {}: {}",
        file.display(),
        names.join(", ")
    );

    let has_single_profile = candidates.len() == 1;
    let selected = candidates
        .into_iter()
        .find(|profile| name.map_or(has_single_profile, |name| profile.name.as_str() == name));
    selected.ok_or(CommandError::Usage(usage))
}

fn test_output(result: &Value) -> Result<CommandOutput, CommandError> {
    let output = pretty(result);
    let effect_fields = [
        "metrics",
        "event",
        "presence",
        "shadow",
        "registration",
        "answers",
    ];
    let is_empty = |field: &&str| [Value::Null, json!({}), json!([])].contains(&result[field]);

    match result["error"].as_str() {
        Some(reason) if effect_fields.iter().all(is_empty) => {
            let reason = reason.to_owned();
            Err(CommandError::Unsuccessful { output, reason })
        },
        Some(_) | None => Ok(stdout_output(output)),
    }
}
