//! The `umbel-edge` program as a function, for packages that embed it.

mod agent;
mod args;
mod hook;
mod input;
mod log;

use std::{
    ffi::OsString,
    fmt::Display,
    io::{self, Write as _},
    path::Path,
};

use clap::Parser as _;
use serde_json::{Value, json};

use self::args::{Cli, Command, DeadLetterArgs, ProvisionArgs};
use crate::{
    Door, Error, Provisioning, Queue, Result, Status, clock, files,
    folder::{self, Folder},
};

const EXIT_SUCCESS: u8 = 0;
/// A problem with the network, the server or the disk. For `status`: something needs attention.
const EXIT_RETRY: u8 = 1;
/// Invalid arguments, or an invalid file or credential in them.
const EXIT_INVALID: u8 = 2;
/// The device is not provisioned, and an operator must act.
const EXIT_NOT_PROVISIONED: u8 = 3;

/// Runs the program and returns its exit code. The first argument is the program name.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> u8 {
    let cli = match Cli::try_parse_from(arguments) {
        Ok(cli) => cli,
        Err(error) => {
            drop(error.print());
            return if error.use_stderr() {
                EXIT_INVALID
            } else {
                EXIT_SUCCESS
            };
        },
    };

    let dir = &cli.dir;
    if !matches!(cli.command, Command::Run(_)) {
        log::to_terminal();
    }

    let result = match &cli.command {
        Command::Provision(args) => provision(dir, args).map(|()| EXIT_SUCCESS),
        Command::Run(args) => agent::run(dir, args).map(|()| EXIT_SUCCESS),
        Command::Status { json } => status(dir, *json),
        Command::Send(command) => input::send(dir, command).map(|()| EXIT_SUCCESS),
        Command::DeadLetters(args) => dead_letters(dir, args).map(|()| EXIT_SUCCESS),
    };

    result.unwrap_or_else(|error| {
        let code = exit_code(&error);
        drop(writeln!(
            io::stderr(),
            "umbel-edge: {error}{}",
            error_hint(&error)
        ));
        code
    })
}

fn exit_code(error: &Error) -> u8 {
    if matches!(error, Error::NotProvisioned { .. }) || error.status() == Some(409) {
        EXIT_NOT_PROVISIONED
    } else if error.is_transient() {
        EXIT_RETRY
    } else {
        EXIT_INVALID
    }
}

fn error_hint(error: &Error) -> &'static str {
    if matches!(error, Error::NotProvisioned { .. }) {
        "\nrun `umbel-edge provision`, or name another folder with --dir"
    } else if matches!(error, Error::Passphrase { .. }) {
        "\nit comes from --passphrase-file, --passphrase-command, --passphrase-credential or UMBEL_EDGE_PASSPHRASE"
    } else {
        ""
    }
}

fn print_line(text: impl Display) -> Result<()> {
    let mut out = io::stdout().lock();
    match writeln!(out, "{text}") {
        // A closed pipe, as with `| head`, is not an error.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Error::file(Path::new("standard output"), error))
        },
        _ => Ok(()),
    }
}

fn provision(dir: &Path, args: &ProvisionArgs) -> Result<()> {
    let mut provisioning = Provisioning::new(dir, provisioning_method(args)?).again(args.again);
    if let Some(id) = &args.device {
        provisioning = provisioning.device_id(id);
    }
    if let Some(url) = &args.place.server {
        provisioning = provisioning.server(url);
    }
    if let Some(address) = &args.place.mqtt {
        provisioning = provisioning.mqtt(address);
    }
    if let Some(file) = &args.place.ca {
        provisioning = provisioning.ca(file);
    }
    if let Some(secret) = args.passphrase.secret() {
        provisioning = provisioning.secret(secret);
    }

    let (identity, is_new) = provisioning
        .facts(read_device_info(args)?)
        .provision_if_needed()?;
    let device = identity.device_id;
    let expiry = clock::format_time(identity.not_after);
    if !is_new {
        return print_line(format_args!(
            "{device} was provisioned already in {}, with a certificate until {expiry}; nothing \
             changed: use `--again` to replace its certificate, server or CAs",
            dir.display()
        ));
    }
    print_line(format_args!(
        "{device} is provisioned in {}, with a certificate until {expiry}",
        dir.display()
    ))
}

fn provisioning_method(args: &ProvisionArgs) -> Result<Door> {
    let Some((certificate, key)) = args.cert.as_ref().zip(args.key.as_ref()) else {
        let token = args
            .token
            .as_deref()
            .filter(|token| !token.trim().is_empty());
        let missing_error = || {
            Error::invalid(
                "the provisioning credentials",
                "give --cert and --key, or --token",
            )
        };
        let token = token.ok_or_else(missing_error)?;
        return Ok(if args.est {
            Door::est_token(token)
        } else {
            Door::token(token)
        });
    };

    Ok(match &args.template {
        Some(template) => Door::claim(certificate, key, template, args.parameter.clone()),
        None if args.own => Door::certificate(certificate, key),
        None if args.est => Door::est(certificate, key),
        None => Door::bootstrap(certificate, key),
    })
}

fn read_device_info(args: &ProvisionArgs) -> Result<Value> {
    let mut device_info = folder::Object::new();
    if let Some(path) = &args.facts {
        let parsed = serde_json::from_str(&files::read_text(path)?);
        device_info = parsed.map_err(|error| Error::invalid(path.display(), error))?;
    }

    if let Some(kind) = &args.kind {
        device_info.insert("device_type".to_owned(), json!(kind));
    }
    for (name, value) in [("site_id", &args.site), ("zone", &args.zone)] {
        if let Some(value) = value
            && let Some(location) = device_info
                .entry("location")
                .or_insert_with(|| json!({}))
                .as_object_mut()
        {
            location.insert(name.to_owned(), json!(value));
        }
    }
    Ok(device_info.into())
}

fn status(dir: &Path, is_json: bool) -> Result<u8> {
    let status = Status::read(dir)?;
    let problems = status.problems();
    if is_json {
        let mut document = json!(status);
        if let Some(fields) = document.as_object_mut() {
            fields.insert("problems".to_owned(), json!(problems));
        }
        print_line(format_args!("{document:#}"))?;
    } else {
        print_line(status.to_string().trim_end())?;
    }

    Ok(if problems.is_empty() {
        EXIT_SUCCESS
    } else {
        EXIT_RETRY
    })
}

/// Opens the queue of an existing directory. A mistyped `--dir` must not create a queue that no agent delivers.
fn queue(dir: &Path) -> Result<Queue> {
    let folder = Folder::new(dir);
    if !files::exists(folder.path())? {
        return Err(folder.not_provisioned("there is no such folder"));
    }
    Queue::open(folder.file(folder::QUEUE))
}

fn dead_letters(dir: &Path, args: &DeadLetterArgs) -> Result<()> {
    let queue = queue(dir)?;
    if args.retry {
        return print_line(format_args!("{} queued again", queue.retry_dead_letters()?));
    }
    if args.clear {
        return print_line(format_args!("{} deleted", queue.clear_dead_letters()?));
    }

    queue.dead_letters()?.into_iter().try_for_each(|letter| {
        let entry = letter.entry;
        let payload_as_text = || String::from_utf8_lossy(&entry.payload).into();
        let payload: Value =
            serde_json::from_slice(&entry.payload).unwrap_or_else(|_not_json| payload_as_text());
        print_line(json!({
            "id": entry.id,
            "kind": entry.kind,
            "topic": entry.topic,
            "queued_at": clock::format_time(entry.queued_at),
            "reason": letter.reason,
            "payload": payload,
        }))
    })
}
