//! Saying who one is, and remembering it: `login`, `logout`, `context`.

use serde_json::{Value, json};

use crate::{
    commands::{
        Printed,
        args::{Command, Login},
        client::{Client, Method, is_near},
        connection::{self, Connection, Context, Contexts, Proof, Target},
        failure::Failure,
        noted, print,
        show::Style,
    },
    password,
};

/// Does what is about who asks; `None` if the command is about something else.
pub(crate) async fn run(
    said: &Connection,
    command: &Command,
    style: Style,
) -> Option<Result<Printed, Failure>> {
    if let Command::Login(who) = command {
        return Some(login(said, who.clone()).await);
    }
    if let Command::Context { name } = command {
        return Some(context(said, name.clone(), style));
    }
    if matches!(command, Command::Logout) {
        return Some(logout(said).await);
    }
    None
}

/// Finds out whether a server takes a token or a password, and uses it from now on.
async fn login(said: &Connection, login: Login) -> Result<Printed, Failure> {
    let file = connection::file(said)?;
    let mut contexts = Contexts::read(&file)?;
    let ca = said.ca.as_deref().map(std::path::absolute).transpose();
    let ca = ca.map_err(|error| Failure::Usage(format!("--ca: {error}")))?;
    let url = with_scheme(&login.url);
    let mut target = Target::plain(&url);
    target.ca.clone_from(&ca);
    let mut context = Context {
        url: url.trim_end_matches('/').to_owned(),
        ca,
        ..Context::default()
    };
    let who = if let Some(token) = said.token() {
        target.proof = Proof::Token(token.to_owned());
        context.token = Some(token.to_owned());
        let me = Client::to(&target)?.get(&["api", "v1", "me"], &[]).await?;
        member(&me, "name")
    } else {
        let user = login
            .user
            .ok_or_else(|| Failure::Usage("specify --user NAME or --token TOKEN".to_owned()))?;
        let body = json!({ "name": user, "password": password()? }).to_string();
        let path = ["api", "v1", "login"];
        let client = Client::to(&target)?;
        let reply = client
            .ask(Method::POST, &path, &[], Some(body), None)
            .await?;
        if reply.status != 200 {
            return Err(Failure::of_answer(reply.status, &reply.body));
        }
        context.session = reply.session;
        context.csrf = Some(member(&reply.body, "csrf"));
        context.user = Some(user);
        member(&reply.body, "name")
    };
    let host = context.url.rsplit('/').next().unwrap_or_default();
    let name = login.name.unwrap_or_else(|| host.to_owned());
    let url = context.url.clone();
    contexts.context.insert(name.clone(), context);
    contexts.current = Some(name.clone());
    contexts.write(&file)?;
    Ok(noted(format!(
        "{who} is logged in to {url}; commands use this server until you switch with `umbel ctl context` (context {name})\n"
    )))
}

/// What people type is HOST:PORT. A password goes to another machine by TLS.
fn with_scheme(url: &str) -> String {
    if url.contains("://") {
        return url.to_owned();
    }
    let clear = format!("http://{url}");
    if clear.parse().is_ok_and(|uri| is_near(&uri)) {
        clear
    } else {
        format!("https://{url}")
    }
}

fn member(value: &Value, name: &str) -> String {
    let text = value.get(name).and_then(Value::as_str);
    text.unwrap_or_default().to_owned()
}

/// Ends the session in use, on the server, too, and forgets it.
async fn logout(said: &Connection) -> Result<Printed, Failure> {
    let file = connection::file(said)?;
    let mut contexts = Contexts::read(&file)?;
    let name = contexts.current.take();
    let known = name.filter(|name| contexts.context.contains_key(name));
    let name = known.ok_or_else(|| Failure::Usage("you are not logged in".to_owned()))?;
    let client = Client::to(&Target::of(said)?)?;
    let path = ["api", "v1", "logout"];
    let ended = client.send(Method::POST, &path, &[], None, None).await;
    match ended {
        // It had ended before.
        Ok(_) | Err(Failure::Refused { status: 401, .. }) => {},
        Err(failure) => return Err(failure),
    }
    contexts.context.remove(&name);
    contexts.write(&file)?;
    Ok(noted(format!(
        "{name} is removed; commands now use this machine\n"
    )))
}

/// Shows the contexts, or uses another one; `local` is a node of this machine.
fn context(said: &Connection, wanted: Option<String>, style: Style) -> Result<Printed, Failure> {
    let file = connection::file(said)?;
    let mut contexts = Contexts::read(&file)?;
    let Some(wanted) = wanted else {
        return Ok(print(shown(&contexts, style)));
    };
    let is_local = wanted == "local";
    if !is_local && !contexts.context.contains_key(&wanted) {
        let known: Vec<_> = contexts.context.keys().map(String::as_str).collect();
        let known = known.join(", ");
        let detail = format!("there is no context `{wanted}`; there are local, {known}");
        return Err(Failure::Usage(detail));
    }
    contexts.current = (!is_local).then(|| wanted.clone());
    contexts.write(&file)?;
    Ok(noted(format!("commands now use the context {wanted}\n")))
}

/// A line each, the one in use with a star. Secrets stay in the file.
fn shown(contexts: &Contexts, style: Style) -> String {
    let all = contexts.context.iter().map(|(name, context)| {
        json!({
            "name": name,
            "url": context.url,
            "user": context.user,
            "current": contexts.current.as_ref() == Some(name),
        })
    });
    let all = Value::Array(all.collect());
    style.value(&all, |all, _| {
        let line = |context: &Value| {
            let star = if context["current"] == true { "*" } else { " " };
            format!(
                "{star} {}  {}\n",
                member(context, "name"),
                member(context, "url")
            )
        };
        let lines = all.as_array().into_iter().flatten().map(line);
        let local = if contexts.current.is_none() { "*" } else { " " };
        format!("{local} local\n") + &lines.collect::<String>()
    })
}

/// See [`password::read`].
pub(crate) fn password() -> Result<String, Failure> {
    password::read().map_err(|error| Failure::Usage(format!("the password: {error:#}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_without_a_scheme_is_spoken_to_by_tls_unless_it_is_this_machine() {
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
