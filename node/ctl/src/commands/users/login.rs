//! `umbel ctl login`, `logout` and `context`.

use serde_json::{Value, json};

use crate::{
    commands::{
        CommandOutput,
        args::{Command, Login},
        client::{Client, Method, is_loopback},
        connection::{self, Connection, Context, Contexts, Credentials, Target},
        failure::CommandError,
        show::Style,
        stderr_output, stdout_output,
    },
    password,
};

/// Runs `login`, `logout` or `context`. Returns `None` for other commands.
pub(crate) async fn run(
    connection: &Connection,
    command: &Command,
    style: Style,
) -> Option<Result<CommandOutput, CommandError>> {
    if let Command::Login(args) = command {
        return Some(login(connection, args.clone()).await);
    }
    if let Command::Context { name } = command {
        return Some(context(connection, name.clone(), style));
    }
    if matches!(command, Command::Logout) {
        return Some(logout(connection).await);
    }
    None
}

/// Authenticates with a token or password and saves the server as the current context.
async fn login(connection: &Connection, login: Login) -> Result<CommandOutput, CommandError> {
    let file = connection::contexts_path(connection)?;
    let mut contexts = Contexts::read(&file)?;
    let ca = connection
        .ca
        .as_deref()
        .map(std::path::absolute)
        .transpose();
    let ca = ca.map_err(|error| CommandError::Usage(format!("--ca: {error}")))?;

    let url = with_scheme(&login.url);
    let mut target = Target::anonymous(&url);
    target.ca.clone_from(&ca);
    let mut context = Context {
        url: url.trim_end_matches('/').to_owned(),
        ca,
        ..Context::default()
    };

    let user_name = if let Some(token) = connection.token() {
        target.credentials = Credentials::Token(token.to_owned());
        context.token = Some(token.to_owned());
        let identity = Client::for_target(&target)?
            .get(&["api", "v1", "me"], &[])
            .await?;
        string_field(&identity, "name")
    } else {
        let user = login.user.ok_or_else(|| {
            CommandError::Usage("specify --user NAME or --token TOKEN".to_owned())
        })?;
        let body = json!({ "name": user, "password": password()? }).to_string();
        let path = ["api", "v1", "login"];
        let client = Client::for_target(&target)?;
        let reply = client
            .request(Method::POST, &path, &[], Some(body), None)
            .await?;
        if reply.status != 200 {
            return Err(CommandError::from_response(reply.status, &reply.body));
        }

        context.session = reply.session;
        context.csrf = Some(string_field(&reply.body, "csrf"));
        context.user = Some(user);
        string_field(&reply.body, "name")
    };

    let host = context.url.rsplit('/').next().unwrap_or_default();
    let name = login.name.unwrap_or_else(|| host.to_owned());
    let url = context.url.clone();
    contexts.context.insert(name.clone(), context);
    contexts.current = Some(name.clone());
    contexts.write(&file)?;

    Ok(stderr_output(format!(
        "{user_name} is logged in to {url}; commands use this server until you switch with `umbel ctl context` (context {name})\n"
    )))
}

/// Adds a scheme to `HOST:PORT`. Remote hosts get HTTPS, to protect the password.
fn with_scheme(url: &str) -> String {
    if url.contains("://") {
        return url.to_owned();
    }
    let http_url = format!("http://{url}");
    if http_url.parse().is_ok_and(|uri| is_loopback(&uri)) {
        http_url
    } else {
        format!("https://{url}")
    }
}

fn string_field(value: &Value, name: &str) -> String {
    let text = value.get(name).and_then(Value::as_str);
    text.unwrap_or_default().to_owned()
}

/// Ends the current session on the server and deletes its context.
async fn logout(connection: &Connection) -> Result<CommandOutput, CommandError> {
    let file = connection::contexts_path(connection)?;
    let mut contexts = Contexts::read(&file)?;
    let name = contexts.current.take();
    let saved_name = name.filter(|name| contexts.context.contains_key(name));
    let name = saved_name.ok_or_else(|| CommandError::Usage("you are not logged in".to_owned()))?;

    let client = Client::for_target(&Target::resolve(connection)?)?;
    let path = ["api", "v1", "logout"];
    let result = client.send(Method::POST, &path, &[], None, None).await;
    match result {
        // 401 means that the session had already ended.
        Ok(_) | Err(CommandError::Refused { status: 401, .. }) => {},
        Err(error) => return Err(error),
    }

    contexts.context.remove(&name);
    contexts.write(&file)?;
    Ok(stderr_output(format!(
        "{name} is removed; commands now use this machine\n"
    )))
}

/// Lists the contexts or switches to one. `local` is the node on this machine.
fn context(
    connection: &Connection,
    name: Option<String>,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let file = connection::contexts_path(connection)?;
    let mut contexts = Contexts::read(&file)?;
    let Some(name) = name else {
        return Ok(stdout_output(format_contexts(&contexts, style)));
    };

    let is_local = name == "local";
    if !is_local && !contexts.context.contains_key(&name) {
        let names: Vec<_> = contexts.context.keys().map(String::as_str).collect();
        let names = names.join(", ");
        let detail = format!("there is no context `{name}`; there are local, {names}");
        return Err(CommandError::Usage(detail));
    }

    contexts.current = (!is_local).then(|| name.clone());
    contexts.write(&file)?;
    Ok(stderr_output(format!(
        "commands now use the context {name}\n"
    )))
}

/// Formats one line per context and marks the current one with `*`. Secrets are omitted.
fn format_contexts(contexts: &Contexts, style: Style) -> String {
    let entries = contexts.context.iter().map(|(name, context)| {
        json!({
            "name": name,
            "url": context.url,
            "user": context.user,
            "current": contexts.current.as_ref() == Some(name),
        })
    });
    let entries = Value::Array(entries.collect());

    style.render(&entries, |entries, _| {
        let format_line = |context: &Value| {
            let marker = if context["current"] == true { "*" } else { " " };
            format!(
                "{marker} {}  {}\n",
                string_field(context, "name"),
                string_field(context, "url")
            )
        };
        let lines = entries.as_array().into_iter().flatten().map(format_line);
        let local_marker = if contexts.current.is_none() { "*" } else { " " };
        format!("{local_marker} local\n") + &lines.collect::<String>()
    })
}

/// See [`password::read`].
pub(crate) fn password() -> Result<String, CommandError> {
    password::read().map_err(|error| CommandError::Usage(format!("the password: {error:#}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_scheme_is_https_except_for_loopback() {
        for (typed, url) in [
            ("fleet.example.com:8444", "https://fleet.example.com:8444"),
            ("10.0.0.1:8444", "https://10.0.0.1:8444"),
            ("localhost:8080", "http://localhost:8080"),
            ("[::1]:8080", "http://[::1]:8080"),
            ("http://fleet.example.com:80", "http://fleet.example.com:80"),
        ] {
            assert_eq!(with_scheme(typed), url);
        }
    }
}
