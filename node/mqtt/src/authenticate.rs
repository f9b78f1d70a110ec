//! Who a client is: asked once per connection, answered by the node's configuration.

use std::{net::IpAddr, sync::Arc, time::Duration};

use rustls::pki_types::CertificateDer;
use thiserror::Error;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    device::Kind,
    ids::{ClientId, DeviceId, Name},
    policy::Compiled,
    time::Timestamp,
};

use crate::{peer::ListenerId, reason::ReasonCode};

/// What a client shows.
#[derive(Clone, Copy, Debug)]
pub struct Credentials<'a> {
    /// Where it came in; decides which credentials count.
    pub listener: &'a ListenerId,
    /// Where it comes from, as far as the network or a balancer says.
    pub address: IpAddr,
    /// The certificate chain it proved to own, leaf first. It was verified when its TLS session began, which may be long
    /// ago: whether it is good now is for the authenticator to find out.
    pub certificates: Option<&'a [CertificateDer<'static>]>,
    /// User name of CONNECT.
    pub username: Option<&'a str>,
    /// Password of CONNECT.
    pub password: Option<&'a [u8]>,
    /// Client identifier of CONNECT, or the one the server assigned.
    pub client_id: &'a str,
    /// The client left its identifier to the server: a better one than `client_id` may be given to it.
    pub is_assigned: bool,
}

/// Turns what a client shows into who it is. `node/src` implements it.
pub trait Authenticator: Send + Sync + 'static {
    /// Judges a client. Expensive checks (argon2) run off the runtime and are bounded by the implementation.
    fn identify<'a>(
        &'a self,
        credentials: Credentials<'a>,
    ) -> BoxFuture<'a, Result<Identity, AuthError>>;

    /// The device whose `last_error` shows the rejection of this client, if the client has proved to be one.
    fn rejected_device<'a>(
        &'a self,
        _credentials: Credentials<'a>,
        _denied: &'a Denied,
    ) -> BoxFuture<'a, Option<DeviceId>> {
        Box::pin(std::future::ready(None))
    }

    /// A device that a profile let in has its session and its record. It is told so when this is done.
    fn opened<'a>(&'a self, device: &'a DeviceId, profile: &'a ByProfile) -> BoxFuture<'a, ()> {
        let _ = (device, profile);
        Box::pin(std::future::ready(()))
    }

    /// What becomes of a client that was let in before. Asked for open connections when the answer may have changed.
    fn judge_again(&self, known: Known<'_>) -> Standing {
        let _ = known;
        Standing::AsBefore
    }

    /// Whether what proved a client counts no more, by [`Identity::principal`]. Asked once more when a connection is open, for
    /// what was revoked meanwhile.
    fn is_revoked(&self, principal: &str) -> bool {
        let _ = principal;
        false
    }

    /// Whether other rules may hold for what proved a client than a moment ago. Asked once more when a connection is open, which
    /// is then judged again: whoever changes rules looks at connections that are open.
    fn has_new_rules(&self, principal: &str) -> bool {
        let _ = principal;
        false
    }
}

/// A client with an open connection.
#[derive(Clone, Copy, Debug)]
pub struct Known<'a> {
    /// Where it came in.
    pub listener: &'a ListenerId,
    /// The certificate chain that it proved to own, leaf first.
    pub certificates: Option<&'a [CertificateDer<'static>]>,
    /// The client it is.
    pub client: &'a ClientId,
    /// What proved it: [`Identity::principal`].
    pub principal: &'a str,
}

/// What becomes of a client that was let in before.
#[derive(Clone, Debug)]
pub enum Standing {
    /// Nothing new.
    AsBefore,
    /// It may do this from now on.
    Under(Arc<Compiled>),
    /// It has to go.
    Over,
}

/// Who a client is, and what it may do.
#[derive(Clone, Debug)]
pub struct Identity {
    /// A device, or anything else.
    pub kind: Kind,
    /// The device it speaks for.
    pub device: Option<DeviceId>,
    /// What proved it: a certificate id or a user name. Shown to people, and in lifecycle events.
    pub principal: String,
    /// What it may do.
    pub policy: Arc<Compiled>,
    /// The client it is.
    pub client: ClientId,
    /// From when on what it proved is no longer good. Its connection ends then.
    pub until: Option<Timestamp>,
    /// The profile that let it in, if one did.
    pub profile: Option<ByProfile>,
}

/// How a profile's rule for certificates let a client in.
#[derive(Clone, Debug)]
pub struct ByProfile {
    /// Which.
    pub name: Name,
    /// The certificate is one that many devices share.
    pub is_shared: bool,
    /// It is one of the profile's devices, whatever its type says.
    pub is_sure: bool,
}

/// A client that is known and not let in. Watchers are told who it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denied {
    /// The name it asked for.
    pub client: ClientId,
    /// As what it came.
    pub kind: Kind,
    /// What it proved to be.
    pub principal: String,
    /// Why not, for the client and for the log.
    pub why: String,
}

/// Why a client is not let in.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AuthError {
    /// No such user, or a wrong password.
    #[error("bad user name or password")]
    BadCredentials,
    /// Not allowed to connect like this.
    #[error("not authorized to connect")]
    NotAuthorized,
    /// The same, of somebody who is known.
    #[error("{}", .0.why)]
    Denied(Box<Denied>),
    /// It is not let in yet. It is not told, because clients that are refused give up, and this one is to come again.
    #[error("{}", .0.why)]
    Waiting(Box<Denied>),
    /// Not an identifier this server takes.
    #[error(
        "a client id can have at most 128 bytes, and a device's id only letters, digits, `:`, `_` and `-`"
    )]
    ClientId,
    /// Too many checks at once; nothing was decided.
    #[error("too busy to authenticate")]
    Busy,
    /// Too many wrong passwords before this one, which was not looked at.
    #[error("too many wrong passwords: try again in {} s", .0.as_secs() + 1)]
    TooSoon(Duration),
}

impl AuthError {
    /// What the client is told.
    pub const fn reason(&self) -> ReasonCode {
        match self {
            Self::BadCredentials => ReasonCode::BadUserNameOrPassword,
            Self::NotAuthorized | Self::Denied(_) | Self::Waiting(_) => ReasonCode::NotAuthorized,
            Self::ClientId => ReasonCode::ClientIdentifierNotValid,
            Self::Busy => ReasonCode::ServerBusy,
            Self::TooSoon(_) => ReasonCode::ConnectionRateExceeded,
        }
    }
}
