//! A user: a person who may log in.

use crate::{
    access::{ROLES_MAX, role},
    ids::Name,
    resource::{Fault, Kind, Resource, SHOWN, Spec, Use},
};

/// Longest address that mail can be sent to (RFC 5321).
const EMAIL_BYTES_MAX: usize = 254;
/// Who others are in `changed_by` and in logs.
const TAKEN: [&str; 2] = ["local", "anonymous"];
/// How a hash begins; its parameters and salt follow.
const HASHED: &str = "$argon2id$";

/// What is known of a person.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// What gives them rights.
    pub roles: Vec<Name>,
    /// The hash of their password, in PHC form; without one nobody logs in.
    pub password: Option<String>,
    /// Whether they are kept out.
    pub is_disabled: bool,
    /// Who they are to an identity provider: its name, and its name for them.
    pub identity: Option<(String, String)>,
}

impl User {
    /// What a stored resource says.
    pub fn of(resource: &Resource) -> Self {
        read(&Spec::new(&resource.members())).unwrap_or_else(|_foreign| Self {
            is_disabled: true,
            ..Self::default()
        })
    }

    /// A text as the name of a user, if it can be one: `token:deploy` is a token in logs, and `device:lamp` a device.
    pub fn name(text: &str) -> Option<Name> {
        let name = Name::parse(text).ok()?;
        (!TAKEN.contains(&text) && !text.contains(':')).then_some(name)
    }

    /// Whether mail may reach somebody there.
    pub fn is_address(text: &str) -> bool {
        let (user, host) = text.rsplit_once('@').unwrap_or_default();
        let has_blank = text.chars().any(char::is_whitespace);
        !(user.is_empty() || host.is_empty() || has_blank || text.len() > EMAIL_BYTES_MAX)
    }
}

pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<Vec<Use>, Fault> {
    if User::name(name.as_str()).is_none() {
        let detail = "a user name cannot be `local` or `anonymous`, and cannot contain `:`";
        return Err(Fault::new("/name", detail));
    }
    read(spec).map(|user| role::uses(spec, "roles", &user.roles))
}

fn read(spec: &Spec<'_>) -> Result<User, Fault> {
    let known = ["full_name", "email", "roles", "password", "disabled"];
    spec.only(&[&known[..], &["issuer", "subject"]].concat())?;
    spec.text("full_name")?;
    if let Some(address) = spec.text("email")?
        && !User::is_address(address)
    {
        return Err(spec.fault("email", "must be like `anna@example.com`"));
    }
    let password = spec.text("password")?;
    if password.is_some_and(|hash| hash != SHOWN && !hash.starts_with(HASHED)) {
        return Err(spec.fault("password", "must already be hashed"));
    }
    let identity = match (spec.text("issuer")?, spec.text("subject")?) {
        (Some(issuer), Some(subject)) => Some((issuer.to_owned(), subject.to_owned())),
        (None, None) => None,
        (Some(_), None) => return Err(spec.fault("subject", "is required with `issuer`")),
        (None, Some(_)) => return Err(spec.fault("issuer", "is required with `subject`")),
    };
    Ok(User {
        roles: spec.names("roles", ROLES_MAX)?,
        password: password.map(str::to_owned),
        is_disabled: spec.flag("disabled")?,
        identity,
    })
}

/// The kinds whose resources go with their user.
pub(crate) const fn belongs(kind: Kind) -> bool {
    matches!(kind, Kind::Token | Kind::Session)
}
