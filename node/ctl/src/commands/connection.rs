//! Which node is asked, and as whom. Contexts are servers with a proof, kept in a file that nobody else reads.

use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use clap::Args;
use serde::{Deserialize, Serialize};

use super::failure::Failure;

/// Where a node of this machine is asked, if nobody says anything else.
const LOCAL: &str = "http://127.0.0.1:8080";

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
    /// The token. An empty variable is how some shells unset one.
    pub(super) fn token(&self) -> Option<&str> {
        // A file that was read into a variable may have left its line end.
        let token = self.token.as_deref().map(str::trim);
        token.filter(|token| !token.is_empty())
    }
}

/// Who is asked, and what says who asks.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(super) server: String,
    pub(super) ca: Option<PathBuf>,
    pub(super) proof: Proof,
    pub(super) kept: Option<Kept>,
}

/// What says who asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    Nothing,
    Token(String),
    Session { secret: String, csrf: String },
}

/// A context of a file.
#[derive(Clone, Debug)]
pub(super) struct Kept {
    file: PathBuf,
    name: String,
}

/// The file of contexts.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Contexts {
    /// The one that is used if nobody names a server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) current: Option<String>,
    #[serde(default)]
    pub(super) context: BTreeMap<String, Context>,
}

/// A server, and who one is there.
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
    /// A node of this machine.
    pub(super) fn plain(server: &str) -> Self {
        Self {
            server: server.to_owned(),
            ca: None,
            proof: Proof::Nothing,
            kept: None,
        }
    }

    /// What the arguments say, filled in from the context in use, or from the one of the server that they name.
    pub(super) fn of(said: &Connection) -> Result<Self, Failure> {
        let file = file(said)?;
        let contexts = Contexts::read(&file)?;
        let found = match &said.server {
            Some(server) => contexts.at(server),
            None => contexts
                .current
                .as_deref()
                .and_then(|name| contexts.named(name)),
        };
        let mut target = Self::plain(said.server.as_deref().unwrap_or(LOCAL));
        if let Some((name, context)) = found {
            target.server.clone_from(&context.url);
            target.ca.clone_from(&context.ca);
            target.proof = context.proof();
            target.kept = Some(Kept {
                file,
                name: name.clone(),
            });
        }
        if let Some(token) = said.token() {
            target.proof = Proof::Token(token.to_owned());
        }
        if said.ca.is_some() {
            target.ca.clone_from(&said.ca);
        }
        Ok(target)
    }
}

/// Where contexts are kept.
pub(super) fn file(said: &Connection) -> Result<PathBuf, Failure> {
    let usual = || std::env::home_dir().map(|home| home.join(".config/umbel/contexts.toml"));
    let file = said.contexts.clone().or_else(usual);
    file.ok_or_else(|| {
        Failure::Usage("there is no home directory: specify a file with --contexts".to_owned())
    })
}

impl Context {
    fn proof(&self) -> Proof {
        match (&self.token, &self.session) {
            (Some(token), _) => Proof::Token(token.clone()),
            (None, Some(secret)) => Proof::Session {
                secret: secret.clone(),
                csrf: self.csrf.clone().unwrap_or_default(),
            },
            (None, None) => Proof::Nothing,
        }
    }
}

impl Contexts {
    /// Reads the file; none is the same as an empty one.
    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        let text = match fs::read_to_string(file) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self::default());
            },
            Err(error) => return Err(failed(file, &error)),
        };
        toml::from_str(&text).map_err(|error| failed(file, &error.message()))
    }

    /// Writes the file for its owner alone. It is whole at any moment: another command may read it.
    pub(super) fn write(&self, file: &Path) -> Result<(), Failure> {
        let text = toml::to_string(self).map_err(|error| failed(file, &error))?;
        let write = || {
            if let Some(folder) = file.parent() {
                fs::create_dir_all(folder)?;
            }
            let draft = file.with_extension(format!("draft-{}", std::process::id()));
            let mut options = OpenOptions::new();
            options.write(true).create(true).truncate(true).mode(0o600);
            options.open(&draft)?.write_all(text.as_bytes())?;
            fs::rename(&draft, file)
        };
        write().map_err(|error| failed(file, &error))
    }

    fn named(&self, name: &str) -> Option<(&String, &Context)> {
        self.context.get_key_value(name)
    }

    /// The context of a server: the one in use, if it is one of several.
    fn at(&self, server: &str) -> Option<(&String, &Context)> {
        let same =
            |context: &Context| context.url.trim_end_matches('/') == server.trim_end_matches('/');
        let current = self.current.as_deref().and_then(|name| self.named(name));
        let current = current.filter(|(_, context)| same(context));
        current.or_else(|| self.context.iter().find(|(_, context)| same(context)))
    }
}

impl Kept {
    /// Keeps the next secret of a session. If that fails the next command says that the session has ended.
    pub(super) fn renew(&self, secret: String) {
        let renewed = Contexts::read(&self.file).and_then(|mut contexts| {
            if let Some(context) = contexts.context.get_mut(&self.name) {
                context.session = Some(secret);
            }
            contexts.write(&self.file)
        });
        if let Err(error) = renewed {
            tracing::debug!(%error, "cannot save the new session secret");
        }
    }
}

fn failed(file: &Path, error: &dyn std::fmt::Display) -> Failure {
    Failure::Usage(format!("{}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_context_fills_in_what_the_arguments_leave_open() {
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

        let said = |server: Option<&str>, token: Option<&str>| {
            let said = Connection {
                server: server.map(str::to_owned),
                token: token.map(str::to_owned),
                ca: None,
                contexts: Some(file.clone()),
            };
            let target = Target::of(&said).expect("a target");
            (target.server, target.proof)
        };
        let token = |token: &str| Proof::Token(token.to_owned());
        for (server, given, expected, proof) in [
            (None, None, "https://hq:8444", token("of-hq")),
            (None, Some("mine"), "https://hq:8444", token("mine")),
            (
                Some("https://lab:8444/"),
                None,
                "https://lab:8444",
                token("of-lab"),
            ),
            // What belongs to one server is never shown to another.
            (
                Some("https://else:8444"),
                None,
                "https://else:8444",
                Proof::Nothing,
            ),
        ] {
            assert_eq!(said(server, given), (expected.to_owned(), proof));
        }
    }
}
