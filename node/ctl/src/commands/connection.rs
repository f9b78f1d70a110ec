//! Selects the server and the credentials. A context is a server with credentials, saved in a file
//! that only its owner can read.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use clap::Args;
use serde::{Deserialize, Serialize};

use super::failure::CommandError;

/// Default server: the node on this machine.
const DEFAULT_SERVER: &str = "http://127.0.0.1:8080";

/// Help heading of the options that subcommands inherit.
pub(super) const GLOBAL_OPTIONS: &str = "Global options";

/// Server address and credentials.
#[derive(Clone, Debug, Default, Args)]
pub struct Connection {
    /// API URL of a node, such as `https://HOST:8444`. Default: the current context, or else `http://127.0.0.1:8080`.
    #[arg(long, visible_alias = "url", global = true, help_heading = GLOBAL_OPTIONS, display_order = 100, env = "UMBEL_SERVER")]
    pub server: Option<String>,
    /// API token for authentication.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, display_order = 100, env = "UMBEL_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// CA certificate (PEM) that verifies the server, if the system does not trust its CA.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, display_order = 100, env = "UMBEL_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// File that stores the contexts. Default: ~/.config/umbel/contexts.toml.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS, display_order = 100, env = "UMBEL_CONTEXTS", value_name = "FILE")]
    pub contexts: Option<PathBuf>,
}

impl Connection {
    /// Returns the token. An empty value counts as unset, because some shells unset variables that
    /// way.
    pub(super) fn token(&self) -> Option<&str> {
        // A token read from a file may end with a newline.
        let token = self.token.as_deref().map(str::trim);
        token.filter(|token| !token.is_empty())
    }
}

/// A server and the credentials for it.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(super) server: String,
    pub(super) ca: Option<PathBuf>,
    pub(super) credentials: Credentials,
    pub(super) saved_context: Option<SavedContext>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Credentials {
    Anonymous,
    Token(String),
    Session { secret: String, csrf: String },
}

/// Location of a saved context.
#[derive(Clone, Debug)]
pub(super) struct SavedContext {
    file: PathBuf,
    name: String,
}

/// Contents of the contexts file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Contexts {
    /// The context used when no server is specified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) current: Option<String>,
    #[serde(default)]
    pub(super) context: BTreeMap<String, Context>,
}

/// A saved server and its credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Context {
    pub(super) url: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ca: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) session: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) csrf: Option<String>,
}

impl Target {
    /// Creates a target without credentials.
    pub(super) fn anonymous(server: &str) -> Self {
        Self {
            server: server.to_owned(),
            ca: None,
            credentials: Credentials::Anonymous,
            saved_context: None,
        }
    }

    /// Resolves the arguments. Defaults come from the context of the named server, or from the
    /// current context if none is named.
    pub(super) fn resolve(connection: &Connection) -> Result<Self, CommandError> {
        let file = contexts_path(connection)?;
        let contexts = Contexts::read(&file)?;
        let saved_context = match &connection.server {
            Some(server) => contexts.for_server(server),
            None => contexts
                .current
                .as_deref()
                .and_then(|name| contexts.named(name)),
        };

        let mut target = Self::anonymous(connection.server.as_deref().unwrap_or(DEFAULT_SERVER));
        if let Some((name, context)) = saved_context {
            target.server.clone_from(&context.url);
            target.ca.clone_from(&context.ca);
            target.credentials = context.credentials();
            target.saved_context = Some(SavedContext {
                file,
                name: name.clone(),
            });
        }

        if let Some(token) = connection.token() {
            target.credentials = Credentials::Token(token.to_owned());
        }
        if connection.ca.is_some() {
            target.ca.clone_from(&connection.ca);
        }
        Ok(target)
    }
}

/// Returns the path of the contexts file.
pub(super) fn contexts_path(connection: &Connection) -> Result<PathBuf, CommandError> {
    let default_path = || std::env::home_dir().map(|home| home.join(".config/umbel/contexts.toml"));
    let file = connection.contexts.clone().or_else(default_path);
    file.ok_or_else(|| {
        CommandError::Usage("there is no home directory: specify a file with --contexts".to_owned())
    })
}

impl Context {
    fn credentials(&self) -> Credentials {
        match (&self.token, &self.session) {
            (Some(token), _) => Credentials::Token(token.clone()),
            (None, Some(secret)) => Credentials::Session {
                secret: secret.clone(),
                csrf: self.csrf.clone().unwrap_or_default(),
            },
            (None, None) => Credentials::Anonymous,
        }
    }
}

impl Contexts {
    /// Reads the file. A missing file counts as empty.
    pub(super) fn read(file: &Path) -> Result<Self, CommandError> {
        let text = match fs::read_to_string(file) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self::default());
            },
            Err(error) => return Err(failed(file, &error)),
        };
        toml::from_str(&text).map_err(|error| failed(file, &error.message()))
    }

    /// Writes the file with mode 0600. The write is atomic, because another command may be reading
    /// it.
    pub(super) fn write(&self, file: &Path) -> Result<(), CommandError> {
        let text = toml::to_string(self).map_err(|error| failed(file, &error))?;
        let write = || {
            if let Some(folder) = file.parent() {
                fs::create_dir_all(folder)?;
            }
            let temp_file = file.with_extension(format!("draft-{}", std::process::id()));
            let mut options = OpenOptions::new();
            options.write(true).create(true).truncate(true).mode(0o600);
            options.open(&temp_file)?.write_all(text.as_bytes())?;
            fs::rename(&temp_file, file)
        };
        write().map_err(|error| failed(file, &error))
    }

    fn named(&self, name: &str) -> Option<(&String, &Context)> {
        self.context.get_key_value(name)
    }

    /// Finds the context of a server. The current context wins if several match.
    fn for_server(&self, server: &str) -> Option<(&String, &Context)> {
        let matches_server =
            |context: &Context| context.url.trim_end_matches('/') == server.trim_end_matches('/');
        let current = self.current.as_deref().and_then(|name| self.named(name));
        let current = current.filter(|(_, context)| matches_server(context));
        current.or_else(|| {
            self.context
                .iter()
                .find(|(_, context)| matches_server(context))
        })
    }
}

impl SavedContext {
    /// Saves a rotated session secret. If this fails, the next command reports an expired session.
    pub(super) fn save_session(&self, secret: String) {
        let result = Contexts::read(&self.file).and_then(|mut contexts| {
            if let Some(context) = contexts.context.get_mut(&self.name) {
                context.session = Some(secret);
            }
            contexts.write(&self.file)
        });
        if let Err(error) = result {
            tracing::debug!(%error, "cannot save the new session secret");
        }
    }
}

fn failed(file: &Path, error: &dyn std::fmt::Display) -> CommandError {
    CommandError::Usage(format!("{}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn context_supplies_defaults_for_arguments() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("umbel/contexts.toml");
        let context = |url: &str, token: &str| Context {
            url: url.to_owned(),
            token: Some(token.to_owned()),
            ..Context::default()
        };
        let contexts = Contexts {
            current: Some("hq".to_owned()),
            context: BTreeMap::from([
                ("hq".to_owned(), context("https://hq:8444", "of-hq")),
                ("lab".to_owned(), context("https://lab:8444", "of-lab")),
            ]),
        };

        contexts.write(&file).expect("written");
        let mode = fs::metadata(&file).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "others could read the tokens");

        let connection = |server: Option<&str>, token: Option<&str>| {
            let options = Connection {
                server: server.map(str::to_owned),
                token: token.map(str::to_owned),
                ca: None,
                contexts: Some(file.clone()),
            };
            let target = Target::resolve(&options).expect("a target");
            (target.server, target.credentials)
        };

        let token = |token: &str| Credentials::Token(token.to_owned());
        for (server, token_argument, expected, credentials) in [
            (None, None, "https://hq:8444", token("of-hq")),
            (None, Some("mine"), "https://hq:8444", token("mine")),
            (
                Some("https://lab:8444/"),
                None,
                "https://lab:8444",
                token("of-lab"),
            ),
            // Credentials for one server are never sent to another.
            (
                Some("https://else:8444"),
                None,
                "https://else:8444",
                Credentials::Anonymous,
            ),
        ] {
            assert_eq!(
                connection(server, token_argument),
                (expected.to_owned(), credentials)
            );
        }
    }
}
