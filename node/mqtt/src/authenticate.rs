//! Client authentication. It runs once per connection and depends on the node's configuration.

use std::{net::IpAddr, sync::Arc, time::Duration};

use rustls::pki_types::CertificateDer;
use thiserror::Error;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    device::{IdClaim, Kind},
    ids::{ClientId, DeviceId, Name},
    policy::Compiled,
    time::Timestamp,
};

use crate::{
    peer::{ListenerId, UpgradeRequest},
    reason::ReasonCode,
};

/// The principal of a client without credentials.
pub const ANONYMOUS: &str = "anonymous";

/// The credentials that a client presents.
#[derive(Clone, Copy, Debug)]
pub struct Credentials<'a> {
    /// The listener, which determines the authentication method.
    pub listener: &'a ListenerId,
    /// Source address, from the socket or a load balancer.
    pub address: IpAddr,
    /// The client's certificate chain, leaf first. It was verified when the TLS session began,
    /// possibly long ago, so the authenticator must check that it is still valid. A listener for
    /// registered certificates verifies only that the client has the key.
    pub certificates: Option<&'a [CertificateDer<'static>]>,
    pub username: Option<&'a str>,
    pub password: Option<&'a [u8]>,
    /// Client identifier of CONNECT, or the one the server assigned.
    pub client_id: &'a str,
    /// The server assigned `client_id`, and the authenticator may replace it.
    pub is_id_assigned: bool,
    pub upgrade: Option<&'a UpgradeRequest>,
    /// The client requests a session that outlives its connection.
    pub is_persistent: bool,
    pub will_topic: Option<&'a str>,
}

/// Maps credentials to an identity. Implemented in `node/src`.
pub trait Authenticator: Send + Sync + 'static {
    /// Authenticates a client. The implementation must bound expensive checks (argon2) and run them
    /// off the runtime.
    fn identify<'a>(
        &'a self,
        credentials: Credentials<'a>,
    ) -> BoxFuture<'a, Result<Identity, AuthError>>;

    /// Checks a WebSocket request before the upgrade. An error causes the status 403.
    fn check_upgrade(
        &self,
        _listener: &ListenerId,
        _request: &UpgradeRequest,
    ) -> Result<(), String> {
        Ok(())
    }

    /// The device whose `last_error` shows the rejection of this client, if the client has proved to be one.
    fn rejected_device<'a>(
        &'a self,
        _credentials: Credentials<'a>,
        _denied: &'a Denied,
    ) -> BoxFuture<'a, Option<DeviceId>> {
        Box::pin(std::future::ready(None))
    }

    /// Decides whether an end user that asks for a persistent session gets the stored one.
    fn may_resume<'a>(&'a self, _identity: &'a Identity) -> BoxFuture<'a, Result<bool, AuthError>> {
        Box::pin(std::future::ready(Ok(true)))
    }

    /// Called when the broker has accepted or rejected an identified client.
    fn on_connect_finished(&self, _client: &ClientId, _principal: &str) {}

    /// Called once a profile device has its session and record. CONNACK is sent after this
    /// completes.
    fn on_profile_connected<'a>(
        &'a self,
        device: &'a DeviceId,
        profile: &'a ProfileMatch,
    ) -> BoxFuture<'a, ()> {
        let _ = (device, profile);
        Box::pin(std::future::ready(()))
    }

    /// Reauthorizes an open connection after trust or policies may have changed.
    fn reauthorize(&self, client: ConnectedClient<'_>) -> Reauthorization {
        let _ = client;
        Reauthorization::Unchanged
    }

    /// Returns a hash for each shared resource that [`Self::reauthorize`] reads. See [`Broker::invalidate`](crate::broker::Broker::invalidate).
    fn dependencies(&self, _client: ConnectedClient<'_>) -> Vec<u64> {
        Vec::new()
    }

    /// Returns the current expiry time of a credential whose expiry can change.
    fn expires_at(&self, _client: ConnectedClient<'_>) -> Option<Timestamp> {
        None
    }

    /// Returns `true` if the device is known to be rejected for its missing registration.
    fn is_unlisted<'a>(&'a self, _device: &'a DeviceId) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }

    /// Counts the changes that were applied to single connections. They miss a client that is still connecting.
    fn change_count(&self) -> u64 {
        0
    }

    /// Schedules a new read of the records of a client that connected during a change.
    fn recheck(&self, _principal: &str, _device: Option<&DeviceId>) {}

    /// Returns whether an [`Identity::principal`] is revoked. Called after the connection opens, to
    /// catch a concurrent revocation.
    fn is_revoked(&self, principal: &str) -> bool {
        let _ = principal;
        false
    }

    /// Returns whether the principal's policies may just have changed. Called after the connection
    /// opens, because a policy change reauthorizes only open connections.
    fn has_new_policies(&self, principal: &str) -> bool {
        let _ = principal;
        false
    }
}

/// A client with an open connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectedClient<'a> {
    pub listener: &'a ListenerId,
    /// The client's certificate chain, leaf first.
    pub certificates: Option<&'a [CertificateDer<'static>]>,
    pub client: &'a ClientId,
    /// See [`Identity::principal`].
    pub principal: &'a str,
    /// See [`Identity::device`].
    pub device: Option<&'a DeviceId>,
    /// See [`Identity::is_attached`].
    pub is_attached: bool,
    pub address: IpAddr,
    /// The policy that has applied so far.
    pub policy: &'a Compiled,
}

/// The result of reauthorizing an open connection.
#[derive(Clone, Debug)]
pub enum Reauthorization {
    Unchanged,
    /// This policy applies from now on.
    NewPolicy(Arc<Compiled>),
    /// The connection must close.
    Revoked,
}

/// An authenticated client and its permissions.
#[derive(Clone, Debug)]
pub struct Identity {
    pub kind: Kind,
    /// The device that the client acts for. Its further connections have the kind `App`.
    pub device: Option<DeviceId>,
    /// A certificate ID or a user name. Shown to users and in lifecycle events.
    pub principal: String,
    pub policy: Arc<Compiled>,
    pub client: ClientId,
    /// Expiry time of the credentials, at which the connection closes.
    pub expires_at: Option<Timestamp>,
    /// The profile that accepted the client, if any.
    pub profile: Option<ProfileMatch>,
    pub claim: IdClaim,
    /// A trusted CA signed the certificate, but its record decides the device, not its common name.
    pub is_attached: bool,
}

/// The match of a client with the certificate rule of a profile.
#[derive(Clone, Debug)]
pub struct ProfileMatch {
    pub name: Name,
    /// Many devices share the certificate.
    pub is_shared: bool,
    /// The device belongs to the profile regardless of its type.
    pub ignores_type: bool,
}

/// An identified client that is rejected. Reported in a lifecycle event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denied {
    /// The requested client ID.
    pub client: ClientId,
    pub kind: Kind,
    pub principal: String,
    /// The reason, for the client and the log.
    pub reason: String,
}

/// The reason for rejecting a client.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AuthError {
    /// No such user, or a wrong password.
    #[error("bad user name or password")]
    BadCredentials,
    #[error("not authorized to connect")]
    NotAuthorized,
    /// The client is identified but not authorized.
    #[error("{}", .0.reason)]
    Denied(Box<Denied>),
    /// Provisioning is pending. No CONNACK is sent, because rejected clients give up and this one
    /// must retry.
    #[error("{}", .0.reason)]
    Pending(Box<Denied>),
    /// The client ID is invalid.
    #[error(
        "a client id can have at most 128 bytes, and a device's id only letters, digits, `:`, `_` and `-`"
    )]
    ClientId,
    /// Too many concurrent checks. The credentials were not checked.
    #[error("too busy to authenticate")]
    Busy,
    /// Too many failed attempts. This password was not checked.
    #[error("too many wrong passwords: try again in {} s", .0.as_secs() + 1)]
    Throttled(Duration),
    /// Adds a cause for the log and the trace. The client gets only the reason code of `error`.
    #[error("{error}")]
    Explained { error: Box<Self>, cause: Box<str> },
}

impl AuthError {
    /// Wraps the error in [`Self::Explained`].
    #[must_use]
    pub fn with_cause(self, cause: impl Into<Box<str>>) -> Self {
        Self::Explained {
            error: Box::new(self),
            cause: cause.into(),
        }
    }

    pub fn explanation(&self) -> Option<&str> {
        let Self::Explained { cause, .. } = self else {
            return None;
        };
        Some(cause)
    }

    pub fn is_busy(&self) -> bool {
        self.reason() == ReasonCode::ServerBusy
    }

    pub fn reason(&self) -> ReasonCode {
        match self {
            Self::Explained { error, .. } => error.reason(),
            Self::BadCredentials => ReasonCode::BadUserNameOrPassword,
            Self::NotAuthorized | Self::Denied(_) | Self::Pending(_) => ReasonCode::NotAuthorized,
            Self::ClientId => ReasonCode::ClientIdentifierNotValid,
            Self::Busy => ReasonCode::ServerBusy,
            Self::Throttled(_) => ReasonCode::ConnectionRateExceeded,
        }
    }
}
