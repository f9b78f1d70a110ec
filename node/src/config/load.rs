//! From file and environment to raw values, remembering where each came from.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fmt::Write as _,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use toml::{Table, Value};
use umbel_core::{catalog::Kind, text};

use super::{
    Config, ConfigError, Own, addresses,
    raw::{self, Raw},
    resolve,
    suggest::with_suggestion,
};

const PREFIX: &str = "UMBEL__";
/// What word processors and web pages make of quotes and spaces.
const LOOKALIKES: [char; 7] = ['“', '”', '„', '‘', '’', '\u{a0}', '\u{200b}'];

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The file.
    File(PathBuf),
    /// An environment variable.
    Environment(String),
}

/// A configuration that was checked, and the origin of every value that is not a default.
#[derive(Debug)]
pub struct Loaded {
    /// What will be used.
    pub config: Config,
    /// What was written, defaults filled in.
    pub(super) raw: Raw,
    /// Dotted key → origin.
    pub(super) origins: BTreeMap<String, Origin>,
}

impl Loaded {
    /// Every address that is listened at with TCP, with the key that names it.
    pub fn addresses(&self) -> Vec<(String, SocketAddr)> {
        addresses::taken(&self.raw)
    }

    /// Every file that is read at a start, with the key that names it.
    pub fn files(&self) -> Vec<(String, PathBuf)> {
        let (tls, policy) = (&self.raw.tls, &self.raw.policy);
        let tls = [
            ("tls.ca", &tls.ca),
            ("tls.certificate", &tls.certificate),
            ("tls.key", &tls.key),
        ];
        let tls = tls.into_iter().filter(|_| self.config.tls.is_some());
        let api = &self.raw.api;
        let api = [("api.certificate", &api.certificate), ("api.key", &api.key)];
        let api = api.into_iter().filter(|_| self.config.api.is_some());
        let oidc = &self.raw.oidc;
        let oidc = [
            ("oidc.client_secret_file", &oidc.client_secret_file),
            ("oidc.ca", &oidc.ca),
        ];
        let oidc = oidc.into_iter().filter(|_| self.config.oidc.is_some());
        let provisioning = [("provisioning.ca", &self.raw.provisioning.ca)];
        let media = &self.raw.media;
        let media = [
            ("media.s3_secret_key_file", &media.s3_secret_key_file),
            ("media.s3_ca", &media.s3_ca),
        ];
        let policies = [
            ("policy.device", &policy.device),
            ("policy.app", &policy.app),
        ];
        let named = tls
            .chain(api)
            .chain(oidc)
            .chain(provisioning)
            .chain(media)
            .chain(policies)
            .map(|(key, path)| (key.to_owned(), path));
        let users = self.raw.user.iter();
        let users = users.map(|user| (format!("user `{}`", user.name), &user.policy));
        named
            .chain(users)
            .filter_map(|(key, path)| Some((key, path.clone()?)))
            .collect()
    }
}

/// Reads the file (if one is named), lays the environment over it, and checks everything.
///
/// The environment is the whole one (`std::env::vars_os`): what others put there may be anything, and counts for nothing.
pub fn load(
    path: Option<&Path>,
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Loaded, ConfigError> {
    let mut origins = BTreeMap::new();
    let mut table = match path {
        Some(path) => {
            let table = read(path)?;
            mark(&table, "", &Origin::File(path.to_owned()), &mut origins);
            table
        },
        None => Table::new(),
    };
    let mut raw = Raw::default();
    if path.is_some() {
        raw = typed(&table, || path_shown(path))?;
    }
    for (name, value) in environment {
        let name = name.to_string_lossy();
        if name.starts_with(PREFIX) {
            let text = value.into_string().map_err(|value| ConfigError::Syntax {
                place: format!("environment variable {name}"),
                detail: format!("`{}` is not UTF-8", value.display()),
            })?;
            raw = overlay(&mut table, &name, &text, &mut origins)?;
        }
    }
    if path.is_none() && raw.listener.is_empty() {
        raw.listener.push(raw::Listener::of_this_machine());
    }
    let mut config = resolve::resolve(&raw).map_err(|error| placed(error, path, &origins))?;
    config.own = own(&raw, path);
    Ok(Loaded {
        config,
        raw,
        origins,
    })
}

/// The users and policies that are defined here, and where.
fn own(raw: &Raw, path: Option<&Path>) -> Vec<Own> {
    let policies = [("device", &raw.policy.device), ("app", &raw.policy.app)];
    let policies = policies
        .into_iter()
        .filter_map(|(name, file)| Some((Kind::Policy, name, file.as_deref()?)));
    let users = raw.user.iter();
    let users = users.filter_map(|user| Some((Kind::User, user.name.as_str(), path?)));
    let own = policies.chain(users).map(|(kind, name, file)| Own {
        kind,
        name: name.to_owned(),
        file: std::path::absolute(file).unwrap_or_else(|_| file.to_owned()),
    });
    own.collect()
}

fn path_shown(path: Option<&Path>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}

fn typed(table: &Table, place: impl Fn() -> String) -> Result<Raw, ConfigError> {
    let typed = table.clone().try_into();
    typed.map_err(|e: toml::de::Error| ConfigError::Syntax {
        place: place(),
        detail: with_suggestion(e.message()),
    })
}

/// Says where a value that cannot be used was set. Lists and what is missing can only be written in the file.
fn placed(
    error: ConfigError,
    path: Option<&Path>,
    origins: &BTreeMap<String, Origin>,
) -> ConfigError {
    match error {
        ConfigError::Value { key, detail, .. } => {
            let place = match origins.get(&key) {
                Some(Origin::Environment(name)) => format!("environment variable {name}: "),
                Some(Origin::File(_)) | None => {
                    path.map_or_else(String::new, |path| format!("{}: ", path.display()))
                },
            };
            ConfigError::Value { place, key, detail }
        },
        other @ (ConfigError::File { .. } | ConfigError::Syntax { .. }) => other,
    }
}

/// Parses the file into raw values first, so that an unknown key is reported with its line.
fn read(path: &Path) -> Result<Table, ConfigError> {
    let bytes = fs::read(path).map_err(|source| ConfigError::File {
        path: path.to_owned(),
        source,
    })?;
    let text = text::decode(&bytes).map_err(|cause| ConfigError::Syntax {
        place: path.display().to_string(),
        detail: cause.to_string(),
    })?;
    let syntax = |e: toml::de::Error| {
        let line = e.span().map_or(0, |span| {
            1 + text
                .bytes()
                .take(span.start)
                .filter(|byte| *byte == b'\n')
                .count()
        });
        let mut detail = with_suggestion(e.message());
        let written = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
        if let Some(c) = written.chars().find(|c| LOOKALIKES.contains(c)) {
            write!(
                detail,
                "; {c:?} in this line only looks like a quote or a space"
            )
            .unwrap_or_default();
        }
        ConfigError::Syntax {
            place: format!("{}:{line}", path.display()),
            detail,
        }
    };
    toml::from_str::<Raw>(&text).map_err(syntax)?;
    toml::from_str::<Table>(&text).map_err(syntax)
}

fn mark(table: &Table, prefix: &str, origin: &Origin, origins: &mut BTreeMap<String, Origin>) {
    for (key, value) in table {
        let path = if prefix.is_empty() {
            key.clone()
        } else {
            format!("{prefix}.{key}")
        };
        // A table in a section is the value of one key.
        if let Value::Table(inner) = value
            && prefix.is_empty()
        {
            mark(inner, &path, origin, origins);
        } else {
            origins.insert(path, origin.clone());
        }
    }
}

/// `UMBEL__SECTION__KEY=value` sets `section.key`. A value that is TOML is taken as such, else as text; so is one that is
/// TOML where text is wanted, as in a zone called 1.
fn overlay(
    table: &mut Table,
    name: &str,
    text: &str,
    origins: &mut BTreeMap<String, Origin>,
) -> Result<Raw, ConfigError> {
    let place = || format!("environment variable {name}");
    let syntax = |detail: &str| ConfigError::Syntax {
        place: place(),
        detail: detail.to_owned(),
    };
    let path = name.get(PREFIX.len()..).unwrap_or_default().to_lowercase();
    let Some((section, key)) = path.split_once("__") else {
        return Err(syntax("expected UMBEL__SECTION__KEY"));
    };
    let entry = table
        .entry(section)
        .or_insert_with(|| Value::Table(Table::new()));
    if !entry.is_table() {
        return Err(syntax("names a list; lists are written in the file"));
    }
    let mut with = |value: Value| {
        if let Some(inner) = table.get_mut(section).and_then(Value::as_table_mut) {
            inner.insert(key.to_owned(), value);
        }
        typed(table, place)
    };
    let value = toml::from_str::<Table>(&format!("value = {text}")).ok();
    let value = value.filter(|parsed| parsed.len() == 1);
    let value = value.and_then(|mut parsed| parsed.remove("value"));
    let as_text = Value::String(text.to_owned());
    let raw = match value {
        Some(value) => with(value).or_else(|as_value| {
            // The one of the two that knows what is wanted.
            let is_type = |error: &ConfigError| error.to_string().contains(": invalid type: ");
            with(as_text).map_err(|error| if is_type(&error) { as_value } else { error })
        })?,
        None => with(as_text)?,
    };
    let origin = Origin::Environment(name.to_owned());
    origins.insert(format!("{section}.{key}"), origin);
    Ok(raw)
}
