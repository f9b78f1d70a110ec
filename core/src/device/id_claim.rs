//! The basis on which a credential in the style of AWS uses its client ID.

use crate::ids::DeviceId;

/// Separates a session's listener name from its claim. Sessions have no field for the claim, because their format is fixed.
const SEPARATOR: char = '\u{1f}';
const REPLACEMENT: &str = "$replacement";

/// Stored with the session since release 0.4.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum IdClaim {
    /// The listener's authentication method decides.
    #[default]
    Listener,
    /// A certificate of this device. All certificates of a device share their client IDs and sessions.
    Device(DeviceId),
    /// Like `Device`, and can take the session of `predecessor`, a certificate of that device whose session has no claim.
    /// [`Self::of`] reads it as `Device`.
    Successor {
        device: DeviceId,
        predecessor: Box<str>,
    },
    /// A certificate of the device whose ID the server assigned to this client.
    Assigned,
    /// A certificate without a device, whose policy allows the ID.
    Policy,
    /// Like `Policy`, for a device with other credentials that may enroll again. [`Self::of`] reads it as `Policy`.
    Replacement,
    /// An app to which an AWS-style authorizer allows the ID. Its principal can differ at each connect.
    Authorizer,
    /// The password or a token of the catalog user with this creation revision.
    User(u64),
    /// Like `User`, with the creation revision of the token. [`Self::of`] reads it as `User`, so that a
    /// recreated token resumes the session.
    Token {
        user: u64,
        token: u64,
        /// Distinguishes users that were created before every node ran 0.4. They all have revision 0.
        user_name: Box<str>,
    },
    /// A user from the configuration file. It shares its sessions with a catalog user of the same name.
    StaticUser,
}

impl IdClaim {
    /// Returns the `listener` field of a session with this claim.
    pub fn append_to(&self, listener: &str) -> String {
        let claim = match self {
            Self::Listener => return listener.to_owned(),
            Self::Device(device) => device.as_str(),
            Self::Successor {
                device,
                predecessor,
            } => &format!("{device}{SEPARATOR}{predecessor}"),
            Self::Assigned => "$assigned",
            Self::Policy => "$policy",
            Self::Replacement => &format!("$policy{SEPARATOR}{REPLACEMENT}"),
            Self::Authorizer => "$authorizer",
            Self::User(revision) => &format!("$user{revision}"),
            Self::Token {
                user,
                token,
                user_name,
            } => &format!("$user{user}{SEPARATOR}$token{token}{SEPARATOR}{user_name}"),
            Self::StaticUser => "$static",
        };
        format!("{listener}{SEPARATOR}{claim}")
    }

    /// Splits the `listener` field of a session into the name and the claim.
    pub fn split(listener_field: &str) -> (&str, Self) {
        let (listener, claim) = listener_field
            .split_once(SEPARATOR)
            .unwrap_or((listener_field, ""));
        let claim = match claim
            .split_once(SEPARATOR)
            .map_or(claim, |(claim, _)| claim)
        {
            "$assigned" => Self::Assigned,
            "$policy" => Self::Policy,
            "$authorizer" => Self::Authorizer,
            "$static" => Self::StaticUser,
            other => match other.strip_prefix("$user") {
                Some(revision) => revision.parse().map_or(Self::Listener, Self::User),
                None => DeviceId::parse(other).map_or(Self::Listener, Self::Device),
            },
        };
        (listener, claim)
    }

    pub fn of(listener_field: &str) -> Self {
        Self::split(listener_field).1
    }

    /// See [`Self::Token`].
    pub fn token_revision(listener_field: &str) -> Option<u64> {
        let suffix = listener_field.split(SEPARATOR).nth(2)?;
        suffix.strip_prefix("$token")?.parse().ok()
    }

    /// See [`Self::Token`].
    pub(super) fn token_user_name(listener_field: &str) -> Option<&str> {
        listener_field.split(SEPARATOR).nth(3)
    }

    /// See [`Self::Replacement`].
    pub(super) fn is_replacement(listener_field: &str) -> bool {
        listener_field.split(SEPARATOR).nth(2) == Some(REPLACEMENT)
    }

    /// See [`Self::Successor`].
    pub(super) fn predecessor(listener_field: &str) -> Option<&str> {
        listener_field.split(SEPARATOR).nth(2)
    }
}

/// Records that only certificates with [`IdClaim::Policy`] have ever connected with a client ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnattachedUse {
    /// Has the start of the certificate ID.
    One([u8; 6]),
    /// Several certificates, or one and a sign of life without a connection.
    Several,
}

impl UnattachedUse {
    /// The use by one certificate. Also reads the stored form.
    pub fn from_certificate_id(certificate_id: &str) -> Self {
        certificate_id
            .as_bytes()
            .first_chunk()
            .map_or(Self::Several, |prefix| Self::One(*prefix))
    }

    pub(super) fn as_str(&self) -> &str {
        match self {
            Self::One(prefix) => str::from_utf8(prefix).unwrap_or_default(),
            Self::Several => "",
        }
    }
}
