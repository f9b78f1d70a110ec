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
            let (payload, now) = (streams::payload()?.into(), clock::now());
            outcome(&json!(profile.dry_run(topic, payload, client.clone(), now)))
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
            let trial = json!({"topic": topic, "client": publisher, "payload_base64": payload});
            let path = ["api", "v1", "profiles", &name.unwrap_or_default(), "test"];
            outcome(&post(client, &path, trial).await?)
        },
        ProfileCommand::Resource(verb) => catalog::run(client, Kind::Profile, verb, style).await,
        ProfileCommand::Apply { names } => {
            let mut found = Vec::new();
            for name in names {
                let file = format!("the shipped profile {name}");
                let read = read(&file, built_in_source(&name)?.as_bytes(), Format::Yaml)?;
                found.extend(read.into_iter().map(|document| files::SourceDocument {
                    document,
                    file: file.clone(),
                }));
            }
            catalog::apply_documents(client, found, style).await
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
        let all = SHIPPED.map(|(name, _)| name).join(", ");
        CommandError::Usage(format!("no profile `{name}` is built in; available: {all}"))
    })
}

/// Reads the resources of a built-in profile or a file. Validates the profiles and requires at
/// least one.
pub fn documents(named: &Path) -> Result<Vec<Document>, CommandError> {
    let name = named.to_string_lossy();
    match built_in_source(&name) {
        Ok(file) => read(&name, file.as_bytes(), Format::Yaml),
        Err(unknown) if !named.exists() && !name.contains(['.', '/']) => Err(unknown),
        Err(_) => {
            let (file, bytes) = files::read_bytes(named)?;
            read(&file, &bytes, Format::detect(&name, &bytes))
        },
    }
}

fn read(file: &str, bytes: &[u8], format: Format) -> Result<Vec<Document>, CommandError> {
    let wrong = |why: String| CommandError::Usage(format!("{file}: {why}"));
    let all = document::read(bytes, format).map_err(|error| wrong(error.to_string()))?;
    let profiles: Result<Vec<_>, _> = profiles(&all).collect();
    if profiles.map_err(wrong)?.is_empty() {
        return Err(wrong("the file has no `kind: profile`".to_owned()));
    }
    Ok(all)
}

/// Parses the profiles as the catalog would, with null fields removed.
fn profiles(all: &[Document]) -> impl Iterator<Item = Result<Profile, String>> {
    let profiles = all.iter().filter(|one| one.kind == Kind::Profile);
    profiles.map(|Document { name, spec, .. }| {
        let spec = apply_merge_patch(
            &JsonObject::default(),
            &members(spec).map_err(|error| error.to_string())?,
        );
        Profile::from_spec(name, &spec).map_err(|fault| {
            format!(
                "profile {name}: {}",
                with_pointer(&fault.detail, &fault.pointer)
            )
        })
    })
}

/// Returns the named profile of a file, or its only profile.
fn select_profile(file: &Path, name: Option<&str>) -> Result<Profile, CommandError> {
    let all: Vec<_> = profiles(&documents(file)?).flatten().collect();
    let names: Vec<_> = all.iter().map(|one| Name::as_str(&one.name)).collect();
    let missing = format!(
        "name one of the profiles in {}: {}",
        file.display(),
        names.join(", ")
    );
    let is_only = all.len() == 1;
    let found = all
        .into_iter()
        .find(|one| name.map_or(is_only, |name| one.name.as_str() == name));
    found.ok_or(CommandError::Usage(missing))
}

fn outcome(tried: &Value) -> Result<CommandOutput, CommandError> {
    let shown = pretty(tried);
    let said = [
        "metrics",
        "event",
        "presence",
        "shadow",
        "registration",
        "answers",
    ];
    let is_empty = |member: &&str| [Value::Null, json!({}), json!([])].contains(&tried[member]);
    match tried["error"].as_str() {
        Some(why) if said.iter().all(is_empty) => {
            let why = why.to_owned();
            Err(CommandError::Unsuccessful { shown, why })
        },
        Some(_) | None => Ok(stdout_output(shown)),
    }
}
