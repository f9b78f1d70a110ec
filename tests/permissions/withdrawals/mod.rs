//! Crosses every kind of credential with every kind of withdrawal and every transport.
//!
//! The tables are `match` expressions without a wildcard. A new authentication method, authorizer dialect or listener kind does
//! not compile until it has its rows.

mod claims;
mod client_ids;
mod cluster;
mod holders;
mod platform;
mod wire;

use std::thread;

use umbel_core::authorizers::Dialect;
use umbel_node::config::{Identity as Method, ListenerKind};
use umbel_tests::eventually;

use self::platform::Platform;

macro_rules! axis {
    ($name:ident { $($(#[$doc:meta])* $variant:ident,)+ }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        enum $name { $($(#[$doc])* $variant,)+ }

        impl $name {
            const ALL: &[Self] = &[$(Self::$variant,)+];
        }
    };
}

axis!(Credential {
    Anonymous,
    ClientId,
    Password,
    Bootstrap,
    OwnCertificate,
    /// Its record names the device.
    AttachedCertificate,
    FleetCertificate,
    ProfileCertificate,
    /// A further client on a device of a profile.
    ProfileApp,
    Imported,
    /// Under another client ID than the name of its thing.
    ImportedApp,
    /// Like `ImportedApp`, from a trusted CA.
    IssuedApp,
    SecondThing,
    Unattached,
    HttpApp,
    JwtDevice,
    AwsApp,
    Token,
});

axis!(Withdrawal {
    RevokeCertificate,
    DeactivateCertificate,
    RemoveCa,
    DetachThing,
    DetachPolicy,
    DenyInPolicy,
    DeleteDevice,
    BlockDevice,
    JoinDeniedGroup,
    /// No group had a policy before.
    DenyGroup,
    DisableUser,
    RemoveRole,
    ReplaceSecret,
    ShortenExpiry,
    DeleteToken,
    DisableAuthorizer,
});

axis!(Transport {
    Tcp,
    Tls,
    Ws,
    Wss,
    AlpnMqtt,
    AlpnWebSocket,
    AlpnHttps,
    AwsApi,
    NativeApi,
});

use {Credential as C, Transport as T, Withdrawal as W};

const fn credentials_of(method: Method) -> &'static [Credential] {
    match method {
        Method::Anonymous => &[C::Anonymous],
        Method::ClientId => &[C::ClientId],
        Method::Password => &[C::Password],
        Method::Certificate => &[
            C::Bootstrap,
            C::OwnCertificate,
            C::AttachedCertificate,
            C::ProfileCertificate,
            C::ProfileApp,
        ],
        Method::SharedCertificate => &[C::FleetCertificate],
        Method::RegisteredCertificate => &[
            C::Imported,
            C::ImportedApp,
            C::IssuedApp,
            C::SecondThing,
            C::Unattached,
        ],
        Method::Authorizer => &[C::HttpApp, C::JwtDevice, C::AwsApp, C::Token],
    }
}

const fn credential_of(dialect: Dialect) -> Credential {
    match dialect {
        Dialect::Http => C::HttpApp,
        Dialect::Jwt => C::JwtDevice,
        Dialect::Aws => C::AwsApp,
    }
}

const fn transports_of(kind: ListenerKind) -> &'static [Transport] {
    match kind {
        ListenerKind::Tcp => &[T::Tcp],
        ListenerKind::Tls => &[T::Tls],
        ListenerKind::Ws => &[T::Ws],
        ListenerKind::Wss => &[T::Wss],
        ListenerKind::Alpn => &[T::AlpnMqtt, T::AlpnWebSocket, T::AlpnHttps],
    }
}

impl Credential {
    fn method(self) -> Method {
        let all = [
            Method::Anonymous,
            Method::ClientId,
            Method::Password,
            Method::Certificate,
            Method::SharedCertificate,
            Method::RegisteredCertificate,
            Method::Authorizer,
        ];
        all.into_iter()
            .find(|method| credentials_of(*method).contains(&self))
            .unwrap()
    }

    fn dialect(self) -> Option<Dialect> {
        [Dialect::Http, Dialect::Jwt, Dialect::Aws]
            .into_iter()
            .find(|dialect| credential_of(*dialect) == self)
    }

    fn is_certificate(self) -> bool {
        matches!(
            self.method(),
            Method::Certificate | Method::SharedCertificate | Method::RegisteredCertificate
        )
    }

    const fn is_imported(self) -> bool {
        matches!(
            self,
            C::Imported | C::ImportedApp | C::SecondThing | C::Unattached
        )
    }

    fn has_device(self, transport: Transport) -> bool {
        match self {
            C::Password | C::Bootstrap | C::HttpApp | C::AwsApp | C::Token => false,
            C::Unattached | C::SecondThing => !transport.is_https(),
            C::Anonymous
            | C::ClientId
            | C::OwnCertificate
            | C::AttachedCertificate
            | C::FleetCertificate
            | C::ProfileCertificate
            | C::ProfileApp
            | C::Imported
            | C::ImportedApp
            | C::IssuedApp
            | C::JwtDevice => true,
        }
    }

    fn works_over(self, transport: Transport) -> bool {
        let is_on_shared_port = matches!(
            self.method(),
            Method::Certificate | Method::RegisteredCertificate | Method::Authorizer
        );
        match transport {
            T::Tcp => !self.is_certificate() && self != C::Token,
            T::Tls => self != C::Token,
            T::Ws => !self.is_certificate(),
            T::Wss => true,
            T::AlpnMqtt => is_on_shared_port && self != C::Token,
            // A client certificate needs the ALPN name of MQTT or HTTPS.
            T::AlpnWebSocket => self.method() == Method::Authorizer,
            T::NativeApi => matches!(
                self,
                C::OwnCertificate
                    | C::AttachedCertificate
                    | C::ProfileApp
                    | C::IssuedApp
                    | C::Token
            ),
            T::AlpnHttps | T::AwsApi => {
                is_on_shared_port
                    && !matches!(
                        self,
                        C::Bootstrap | C::ProfileCertificate | C::HttpApp | C::JwtDevice
                    )
            },
        }
    }
}

impl Transport {
    fn listener_kind(self) -> Option<ListenerKind> {
        let all = [
            ListenerKind::Tcp,
            ListenerKind::Tls,
            ListenerKind::Ws,
            ListenerKind::Wss,
            ListenerKind::Alpn,
        ];
        all.into_iter()
            .find(|kind| transports_of(*kind).contains(&self))
    }

    const fn is_https(self) -> bool {
        matches!(self, T::AlpnHttps | T::AwsApi | T::NativeApi)
    }
}

impl Withdrawal {
    fn applies_to(self, credential: Credential, transport: Transport) -> bool {
        let has_device = credential.has_device(transport);
        let has_thing = credential == C::AttachedCertificate
            || credential.method() == Method::RegisteredCertificate && credential != C::Unattached;
        match self {
            W::RevokeCertificate | W::DeactivateCertificate => credential.is_certificate(),
            W::RemoveCa => credential.is_certificate() && !credential.is_imported(),
            W::DetachThing => has_thing && has_device,
            // A profile has permissions of its own.
            W::DetachPolicy => {
                credential.is_certificate()
                    && !matches!(
                        credential,
                        C::Bootstrap | C::ProfileCertificate | C::ProfileApp
                    )
            },
            // A signed request has the permissions of the API.
            W::DenyInPolicy if credential == C::Token => !transport.is_https(),
            // Their policies are not in the catalog.
            W::DenyInPolicy => !matches!(credential, C::Anonymous | C::Bootstrap | C::AwsApp),
            W::DeleteDevice => has_device,
            W::BlockDevice => has_device && !matches!(credential, C::Anonymous | C::ClientId),
            W::JoinDeniedGroup | W::DenyGroup => has_device && credential != C::Anonymous,
            W::DisableUser | W::RemoveRole | W::ReplaceSecret => {
                matches!(credential, C::Password | C::Token)
            },
            W::ShortenExpiry | W::DeleteToken => credential == C::Token,
            W::DisableAuthorizer => credential.dialect().is_some(),
        }
    }
}

/// Connects all clients before the withdrawal, so that no other change reauthorizes them.
fn check(platform: &Platform, withdrawal: Withdrawal, cases: &[(Credential, Transport)]) {
    platform.reset(withdrawal == W::JoinDeniedGroup);
    let clients: Vec<_> = cases
        .iter()
        .map(|(credential, transport)| platform.enroll(*credential, *transport))
        .collect();
    let mut connections = Vec::new();
    for client in &clients {
        connections.push(eventually(
            format!("{client} works before {withdrawal:?}"),
            || client.try_access(),
        ));
    }
    for (client, connection) in clients.iter().zip(&mut connections) {
        assert!(
            connection.is_open() || client.transport.is_https(),
            "{client} before {withdrawal:?}"
        );
    }

    // Some withdrawals wait for the next second.
    thread::scope(|scope| {
        for client in &clients {
            scope.spawn(move || platform.withdraw(withdrawal, client));
        }
    });

    for (client, connection) in clients.iter().zip(&mut connections) {
        eventually(format!("{withdrawal:?} disconnects {client}"), || {
            (!connection.is_open()).then_some(())
        });
        // Its policy allows the client ID, which is now that of an app.
        if (client.credential, withdrawal) != (C::Unattached, W::DeleteDevice) {
            eventually(format!("{withdrawal:?} rejects {client}"), || {
                client.try_access().is_none().then_some(())
            });
        }
    }
}

/// Checks every `step`th case of each withdrawal.
fn check_table(step: usize) {
    let platform = Platform::start();
    for (index, &withdrawal) in W::ALL.iter().enumerate() {
        let all = C::ALL
            .iter()
            .flat_map(|credential| T::ALL.iter().map(|transport| (*credential, *transport)));
        let mut cases: Vec<_> = all
            .filter(|&(credential, transport)| {
                credential.works_over(transport) && withdrawal.applies_to(credential, transport)
            })
            .collect();
        let first = index % cases.len().min(step);
        cases = cases.into_iter().skip(first).step_by(step).collect();
        check(&platform, withdrawal, &cases);
    }
}

#[test]
#[ignore = "slow: several hundred cases"]
fn every_withdrawal_reaches_every_credential_on_every_transport() {
    check_table(1);
}

#[test]
fn every_withdrawal_reaches_a_sample_of_credentials() {
    check_table(11);
}
