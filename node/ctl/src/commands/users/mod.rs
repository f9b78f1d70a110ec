//! `umbel user` and `umbel token`: manage users and API tokens.

pub(super) mod login;

use std::{process::ExitCode, time::Duration};

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{
    CommandOutput, ListResult,
    args::{ClientArgs, Output},
    client::{Client, Method},
    failure::CommandError,
    list, print_result,
    show::{Style, cell, items, text},
    stderr_output,
    table::{Cell, columns},
};
use crate::{Exit, clock};

/// Subcommands of `umbel user` that call the API.
#[derive(Clone, Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user. The password is read from standard input.
    #[command(alias = "add")]
    Create {
        /// User name.
        name: String,
        /// Role: `viewer`, `operator`, `admin` or a custom role. Can be repeated.
        #[arg(long = "role", value_name = "ROLE", default_value = "viewer")]
        roles: Vec<String>,
        /// Full name of the user.
        #[arg(long, value_name = "TEXT")]
        full_name: Option<String>,
        /// E-mail address of the user.
        #[arg(long, value_name = "ADDRESS")]
        email: Option<String>,
    },
    /// List users.
    List,
    /// Set a user's password and end their login sessions. The password is read from standard input.
    Password {
        /// User name.
        name: String,
    },
    /// Disable a user. Their login sessions and API tokens also stop working.
    Disable {
        /// User name.
        name: String,
    },
    /// Enable a disabled user.
    Enable {
        /// User name.
        name: String,
    },
    /// Delete a user with their login sessions and API tokens.
    Delete {
        /// User name.
        name: String,
    },
}

/// Arguments of `umbel token`.
#[derive(Clone, Debug, Args)]
pub struct TokenArgs {
    /// Connection and output options.
    #[command(flatten)]
    pub client: ClientArgs,
    /// Subcommand to run.
    #[command(subcommand)]
    pub command: TokenCommand,
}

/// Subcommands of `umbel token`.
#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// Create an API token. The secret is printed once and cannot be retrieved later.
    Create {
        /// Token name. It appears in `changed_by` as `token:NAME`.
        name: String,
        /// User that the token acts for.
        #[arg(long, default_value = "admin")]
        user: String,
        /// Limit the token to the permissions of this role. Can be repeated. Default: all permissions of the user.
        #[arg(long = "role", value_name = "ROLE")]
        roles: Vec<String>,
        /// Limit the token to the devices that match a query, such as `site:hq`.
        #[arg(long, value_name = "QUERY")]
        devices: Option<String>,
        /// Lifetime of the token, such as `90d`. Default: no expiry.
        #[arg(long, value_name = "SPAN", value_parser = parse_lifetime)]
        expires: Option<Duration>,
        /// Also allow the token to sign requests of AWS clients (`boto3`, `aws`). NAME is the access key ID.
        #[arg(long)]
        aws: bool,
        /// Free-text description.
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// List API tokens without their secrets.
    List,
    /// Revoke an API token immediately.
    #[command(alias = "delete")]
    Revoke {
        /// Token name.
        name: String,
    },
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    umbel_core::time::parse_span(text).ok_or_else(|| "write it like 12h or 90d".to_owned())
}

/// Runs an `umbel user` command.
pub fn user(args: &ClientArgs, command: UserCommand) -> Exit<'_> {
    Box::pin(async move {
        let style = style(args.output);
        let task =
            async { run_user_command(&Client::from_args(&args.connection)?, command, style).await };
        print_result("user", task.await, style)
    })
}

/// Runs an `umbel token` command.
pub fn token(args: TokenArgs) -> Exit<'static> {
    Box::pin(async move {
        let style = style(args.client.output);
        let task = async {
            run_token_command(
                &Client::from_args(&args.client.connection)?,
                args.command,
                style,
            )
            .await
        };
        print_result("token", task.await, style)
    })
}

/// Creates a CA in the catalog, or replaces its certificate and key.
pub(crate) async fn put_ca(args: &ClientArgs, name: &str, spec: &Value) -> ExitCode {
    let task = async {
        let path = ["api", "v1", "authorities", name];
        let body = json!({ "spec": spec }).to_string();
        Client::from_args(&args.connection)?
            .send(Method::PUT, &path, &[], Some(body), None)
            .await?;

        let has_field = |field: &str| spec.get(field).is_some_and(|field| !field.is_null());
        let suffix = match (has_field("bootstrap"), has_field("key")) {
            (true, _) => " for provisioning only",
            (false, true) => " and signs with it",
            (false, false) => "",
        };
        Ok(stderr_output(format!("every node trusts {name}{suffix}\n")))
    };

    print_result("ca", task.await, style(args.output))
}

pub(super) fn style(output: Output) -> Style {
    Style {
        output,
        ..Style::default()
    }
}

const USERS: [&str; 3] = ["api", "v1", "users"];
const TOKENS: [&str; 3] = ["api", "v1", "tokens"];

async fn run_user_command(
    client: &Client,
    command: UserCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let patch_user = async |name: &str, spec: Value| {
        let [api, version, users] = USERS;
        let body = json!({ "spec": spec }).to_string();
        let path = [api, version, users, name];
        client
            .send(Method::PATCH, &path, &[], Some(body), None)
            .await
    };

    match command {
        UserCommand::Create {
            name,
            roles,
            full_name,
            email,
        } => {
            let password = login::password()?;
            let spec = json!({ "roles": roles, "full_name": full_name, "email": email, "password": password });
            let body = json!({ "name": name, "spec": spec }).to_string();
            client
                .send(Method::POST, &USERS, &[], Some(body), None)
                .await?;
            Ok(stderr_output(format!("{name} is created and can log in\n")))
        },
        UserCommand::List => {
            let page = list(client, &USERS, Vec::new(), usize::MAX).await?;
            Ok(page.print(style, users))
        },
        UserCommand::Password { name } => {
            patch_user(&name, json!({ "password": login::password()? })).await?;
            Ok(stderr_output(format!(
                "the password of {name} is changed\n"
            )))
        },
        UserCommand::Disable { name } => {
            patch_user(&name, json!({ "disabled": true })).await?;
            Ok(stderr_output(format!("{name} is disabled\n")))
        },
        UserCommand::Enable { name } => {
            patch_user(&name, json!({ "disabled": null })).await?;
            Ok(stderr_output(format!("{name} is enabled\n")))
        },
        UserCommand::Delete { name } => {
            let [api, version, users] = USERS;
            let path = [api, version, users, &name];
            client.send(Method::DELETE, &path, &[], None, None).await?;
            Ok(stderr_output(format!(
                "{name} is deleted, with all sessions and tokens\n"
            )))
        },
    }
}

async fn run_token_command(
    client: &Client,
    command: TokenCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        TokenCommand::Create {
            name,
            user,
            roles,
            devices,
            expires,
            aws,
            description,
        } => {
            let now = clock::now();
            let expires = expires.map(|span| (now + span).rfc3339());
            let roles = Some(roles).filter(|roles| !roles.is_empty());
            let spec = json!({
                "user": user, "roles": roles, "devices": devices, "expires_at": expires, "description": description,
                "aws": aws.then_some(true),
            });

            let body = json!({ "name": name, "spec": spec }).to_string();
            let created = client
                .send(Method::POST, &TOKENS, &[], Some(body), None)
                .await?;

            let stdout = style.render(&created, |created, _| {
                format!("{}\n", text(&created["token"]))
            });
            let aws_hint = if aws {
                format!(
                    "for AWS clients: AWS_ACCESS_KEY_ID={name}, and this as AWS_SECRET_ACCESS_KEY\n"
                )
            } else {
                String::new()
            };
            let stderr = format!("save it now: it cannot be shown again\n{aws_hint}");
            Ok(CommandOutput { stdout, stderr })
        },
        TokenCommand::List => {
            let page: ListResult = list(client, &TOKENS, Vec::new(), usize::MAX).await?;
            Ok(page.print(style, tokens))
        },
        TokenCommand::Revoke { name } => {
            let [api, version, tokens] = TOKENS;
            let path = [api, version, tokens, &name];
            client.send(Method::DELETE, &path, &[], None, None).await?;
            Ok(stderr_output(format!("{name} is revoked\n")))
        },
    }
}

/// Formats a list field of a spec as a cell.
fn list_cell(spec: &Value, field: &str) -> Cell {
    let values = spec[field].as_array().into_iter().flatten();
    let values: Vec<_> = values.filter_map(Value::as_str).collect();
    Cell::new(&values.join(", "))
}

fn users(body: &Value, style: Style) -> String {
    let rows = items(body, "items").map(|user| {
        let spec = &user["spec"];
        let state = match (&spec["disabled"], &spec["password"]) {
            (Value::Bool(true), _) => "disabled",
            (_, Value::Null) => "no password",
            _ => "enabled",
        };
        vec![
            cell(user, "name"),
            list_cell(spec, "roles"),
            Cell::new(state),
            cell(spec, "full_name"),
            cell(spec, "email"),
        ]
    });

    let headers = ["NAME", "ROLES", "STATE", "FULL NAME", "EMAIL"];
    columns(&headers, rows.collect(), style.is_colored)
}

fn tokens(body: &Value, style: Style) -> String {
    let rows = items(body, "items").map(|token| {
        let spec = &token["spec"];
        vec![
            cell(token, "name"),
            cell(spec, "user"),
            list_cell(spec, "roles"),
            cell(spec, "devices"),
            cell(spec, "expires_at"),
            cell(token, "last_used_at"),
            cell(spec, "description"),
        ]
    });

    let headers = [
        "NAME",
        "USER",
        "ROLES",
        "DEVICES",
        "EXPIRES",
        "LAST USED",
        "DESCRIPTION",
    ];
    columns(&headers, rows.collect(), style.is_colored)
}
