//! Establishes one outbound connection: address resolution, TLS and the hello exchange.

use std::{fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use rustls::CertificateError;
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{
    super::{metrics::RejectReason, tls},
    handshake::{self, Hello, Lane, Reply, Welcome},
    peer::Remote,
    shared::Shared,
    socket,
};

/// TCP connect timeout. It bounds the time to notice that a partition has healed.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// DNS timeout. Allows for falling back to a second name server.
pub(super) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);

/// A failed dial. With several addresses, the most informative error is reported: a rejection
/// outranks a timeout, and "refused" requires all addresses to refuse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DialError {
    /// The TCP connection was refused.
    Refused(String),
    /// A timeout or network error.
    Unreachable(String),
    /// One side rejected the handshake.
    Rejected(RejectReason, String),
}

impl DialError {
    fn rank(&self) -> u8 {
        match self {
            Self::Refused(_) => 0,
            Self::Unreachable(_) => 1,
            Self::Rejected(..) => 2,
        }
    }

    /// Returns the more informative error.
    fn most_severe(self, other: Self) -> Self {
        if other.rank() > self.rank() {
            other
        } else {
            self
        }
    }

    /// Prefixes the message with the address.
    fn with_address(self, address: impl fmt::Display) -> Self {
        match self {
            Self::Refused(detail) => Self::Refused(format!("{address}: {detail}")),
            Self::Unreachable(detail) => Self::Unreachable(format!("{address}: {detail}")),
            Self::Rejected(reason, detail) => {
                Self::Rejected(reason, format!("{address}: {detail}"))
            },
        }
    }
}

pub(super) type Established = (TlsStream<TcpStream>, Welcome);

/// Makes one connection: to the first address that leads to the peer.
pub(super) async fn dial(
    shared: &Shared,
    peer: &Remote,
    lane: Lane,
) -> Result<Established, DialError> {
    let mut worst_error: Option<DialError> = None;
    for address in peer.addresses() {
        let error = match resolve(&address).await {
            Ok(socket_addresses) => match connect_any(shared, peer, lane, socket_addresses).await {
                Ok(established) => return Ok(established),
                Err(error) => error,
            },
            Err(error) => error.with_address(&address),
        };
        worst_error = Some(match worst_error {
            Some(worst_error) => worst_error.most_severe(error),
            None => error,
        });
    }

    Err(worst_error.unwrap_or_else(|| DialError::Unreachable("the node has no address".to_owned())))
}

async fn resolve(address: &str) -> Result<Vec<SocketAddr>, DialError> {
    match timeout(RESOLVE_TIMEOUT, lookup_host(address)).await {
        Ok(Ok(addresses)) => Ok(addresses.collect()),
        Ok(Err(error)) => Err(DialError::Unreachable(error.to_string())),
        Err(_) => Err(DialError::Unreachable(
            "the DNS lookup timed out".to_owned(),
        )),
    }
}

/// Tries each resolved address until one leads to the peer.
async fn connect_any(
    shared: &Shared,
    peer: &Remote,
    lane: Lane,
    addresses: Vec<SocketAddr>,
) -> Result<Established, DialError> {
    let mut worst_error: Option<DialError> = None;
    for address in addresses {
        let time_limit = shared.timeout_scale.apply(CONNECT_TIMEOUT);
        let failure = match timeout(time_limit, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => match handshake_with_timeout(shared, peer, lane, stream).await {
                Ok(established) => return Ok(established),
                Err(failure) => failure,
            },
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                DialError::Refused(error.to_string())
            },
            Ok(Err(error)) => DialError::Unreachable(error.to_string()),
            Err(_) => DialError::Unreachable("no answer".to_owned()),
        };

        let failure = failure.with_address(address);
        worst_error = Some(match worst_error {
            Some(worst_error) => worst_error.most_severe(failure),
            None => failure,
        });
    }

    Err(worst_error.unwrap_or_else(|| {
        DialError::Unreachable("the host name resolves to no address".to_owned())
    }))
}

/// Performs TLS and the hello exchange with a timeout.
async fn handshake_with_timeout(
    shared: &Shared,
    peer: &Remote,
    lane: Lane,
    stream: TcpStream,
) -> Result<Established, DialError> {
    socket::prepare(&stream);
    let handshake = Box::pin(dial_handshake(shared, peer, lane, stream));
    let result = timeout(shared.handshake_timeout, handshake).await;
    result.unwrap_or_else(|_| {
        let reason = format!("no handshake within {:?}", shared.handshake_timeout);
        Err(DialError::Unreachable(reason))
    })
}

async fn dial_handshake(
    shared: &Shared,
    peer: &Remote,
    lane: Lane,
    stream: TcpStream,
) -> Result<Established, DialError> {
    let name = tls::node_server_name(&shared.cluster_id, peer.node).ok_or_else(|| {
        DialError::Unreachable("the node's name is not a valid DNS name".to_owned())
    })?;
    let connector = TlsConnector::from(Arc::clone(&shared.tls_configs().client));
    let mut stream = connector
        .connect(name, stream)
        .await
        .map_err(|error| classify_tls_error(&error))?;

    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    match tls::extract_node_id(chain, &shared.cluster_id) {
        Ok(node) if node == peer.node => {},
        Ok(node) => {
            return Err(DialError::Rejected(
                RejectReason::Identity,
                format!("the peer is node {node}"),
            ));
        },
        Err(error) => {
            return Err(DialError::Rejected(
                RejectReason::Identity,
                error.to_string(),
            ));
        },
    }

    let hello = Hello {
        versions: shared.versions,
        cluster_id: shared.cluster_id.clone(),
        from: shared.node_id,
        to: peer.node,
        boot: shared.boot,
        nonce: shared.nonce,
        lane,
        software_version: shared.software_version.clone(),
        address: *shared.advertised_address.read(),
        election_timeout: Some(shared.election_timeout),
    };
    let protocol_error = || {
        DialError::Rejected(
            RejectReason::Rubbish,
            "the peer does not use the cluster link protocol".to_owned(),
        )
    };

    handshake::write(&mut stream, &hello.encode())
        .await
        .map_err(|error| classify_tls_error(&error))?;
    let reply = handshake::read(&mut stream).await;
    let reply = reply.map_err(|error| classify_tls_error(&error))?;
    let reply = reply.and_then(Reply::decode).ok_or_else(protocol_error)?;

    match reply {
        Reply::Welcome(hello_reply) => {
            let supported = shared.versions.min..=shared.versions.max;
            if !supported.contains(&hello_reply.version) {
                return Err(protocol_error());
            }
            if let Some(reason) = shared.release_rejection(&hello_reply.software_version) {
                return Err(DialError::Rejected(RejectReason::Version, reason));
            }
            Ok((stream, hello_reply))
        },
        Reply::Refused { reason, is_removed } => {
            if is_removed {
                shared.record_removal(peer.node);
            }
            Err(DialError::Rejected(RejectReason::Turned, reason))
        },
    }
}

/// Classifies a TLS handshake error.
fn classify_tls_error(error: &io::Error) -> DialError {
    let tls_error = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let reason = match tls_error {
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => RejectReason::Identity,
        Some(_) => RejectReason::Tls,
        None => return DialError::Unreachable(error.to_string()),
    };
    DialError::Rejected(reason, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_is_reported_only_if_every_address_refuses() {
        let refused = || DialError::Refused("r".to_owned());
        let silent = || DialError::Unreachable("u".to_owned());
        let wrong = || DialError::Rejected(RejectReason::Identity, "w".to_owned());
        assert_eq!(refused().most_severe(refused()), refused());
        assert_eq!(refused().most_severe(silent()), silent());
        assert_eq!(silent().most_severe(refused()), silent());
        assert_eq!(wrong().most_severe(silent()), wrong());
        assert_eq!(silent().most_severe(wrong()), wrong());
    }
}
