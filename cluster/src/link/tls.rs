//! Node authentication: mutual TLS 1.3 under the cluster CA.
//!
//! A node certificate has two DNS names: the node's ([`node_name`]) and its role ([`role_name`]).
//! The dialer verifies the name of the target node, and the acceptor reads the peer's ID from the
//! certificate. A device certificate has neither name and is rejected regardless of its issuer.
//! Session resumption is disabled, so every connection presents a certificate.

use std::sync::Arc;

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    crypto::{
        CryptoProvider,
        ring::{self, cipher_suite as suite, kx_group},
    },
    pki_types::{CertificateDer, PrivateKeyDer, ServerName},
    server::WebPkiClientVerifier,
    version::TLS13,
};
use thiserror::Error;
use umbel_core::ids::NodeId;
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

/// ALPN ID of the link protocol.
pub(super) const ALPN_LINK: &[u8] = b"umbel-link/1";
/// ALPN ID of the join protocol, on the same port.
pub(super) const ALPN_JOIN: &[u8] = b"umbel-join/1";

const SUFFIX: &str = "umbel.internal";

/// Pins the key exchange groups and cipher suites. Library defaults change between releases, and a
/// server picks P-384 if available, at eight times the CPU cost. The last group and ciphers are for
/// nodes of other releases.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, as documented in the manual"
)]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1],
        cipher_suites: vec![
            suite::TLS13_AES_128_GCM_SHA256,
            suite::TLS13_AES_256_GCM_SHA384,
            suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..ring::default_provider()
    })
}

/// The DNS name in the certificate of a node.
pub fn node_name(cluster_id: &str, node: NodeId) -> String {
    format!("node-{}.{cluster_id}.{SUFFIX}", node.0)
}

/// The DNS name that every node's certificate carries, and no other.
pub fn role_name(cluster_id: &str) -> String {
    format!("role-node.{cluster_id}.{SUFFIX}")
}

/// A node's certificate, key and trusted CAs.
pub struct Credentials {
    /// The cluster CA. There are two during a rotation.
    pub ca: Vec<CertificateDer<'static>>,
    /// This node's certificate and its intermediates.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

/// Invalid link credentials.
#[derive(Debug, Error)]
pub enum CredentialsError {
    /// A cluster id is part of a DNS name.
    #[error("the cluster ID {0:?} is not a DNS label of lowercase letters, digits and dashes")]
    ClusterId(String),
    /// The CA or the certificate is unusable.
    #[error("the certificates of the cluster link: {0}")]
    Tls(#[from] rustls::Error),
    /// The CA cannot be used to verify clients.
    #[error("the CA of the cluster link: {0}")]
    Ca(#[from] rustls::server::VerifierBuilderError),
    /// The certificate does not identify this node.
    #[error("this node's own certificate: {0}")]
    Own(#[from] NodeCertificateError),
}

/// A certificate that does not identify the expected node.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NodeCertificateError {
    /// The certificate is missing or malformed.
    #[error("there is no readable certificate")]
    Unreadable,
    /// The node role is missing, as in a device, server or user certificate.
    #[error("the certificate does not have the node role of cluster {0}")]
    Role(String),
    /// The certificate has no node name, or several.
    #[error("the certificate does not name exactly one node of cluster {0}")]
    Name(String),
    /// The certificate belongs to another node.
    #[error("the certificate is for node {found}, not for node {expected}")]
    Other { found: NodeId, expected: NodeId },
}

/// Client and server TLS configurations.
pub(super) struct TlsConfigs {
    pub(super) client: Arc<ClientConfig>,
    /// For identifying the node at an address. Presents no certificate and sends no data.
    pub(super) discovery: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    /// For joining nodes, which are unauthenticated and untrusted.
    pub(super) join: Arc<ServerConfig>,
}

impl TlsConfigs {
    /// Checks that the certificate belongs to this node and builds the configurations.
    pub(super) fn new(
        credentials: &Credentials,
        cluster_id: &str,
        node_id: NodeId,
    ) -> Result<Self, CredentialsError> {
        check_cluster_id(cluster_id)?;
        let certified_id = extract_node_id(&credentials.chain, cluster_id)?;
        if certified_id != node_id {
            return Err(NodeCertificateError::Other {
                found: certified_id,
                expected: node_id,
            }
            .into());
        }

        let provider = provider();
        let mut roots = RootCertStore::empty();
        for ca in &credentials.ca {
            roots.add(ca.clone())?;
        }
        let roots = Arc::new(roots);
        let clone_key = || credentials.key.clone_key();

        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(Arc::clone(&roots))
            .with_client_auth_cert(credentials.chain.clone(), clone_key())?;
        client.alpn_protocols = vec![ALPN_LINK.to_vec()];
        client.resumption = Resumption::disabled();

        let mut discovery = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(Arc::clone(&roots))
            .with_no_client_auth();
        discovery.alpn_protocols = vec![ALPN_JOIN.to_vec()];
        discovery.resumption = Resumption::disabled();

        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider)).build()?;
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(credentials.chain.clone(), clone_key())?;

        Ok(Self {
            client: Arc::new(client),
            discovery: Arc::new(discovery),
            server: Arc::new(with_alpn_and_no_tickets(server, ALPN_LINK)),
            join: Arc::new(join_server_config(provider, credentials)?),
        })
    }
}

/// Includes the CA in the chain, because a joining node knows only its fingerprint.
fn join_server_config(
    provider: Arc<CryptoProvider>,
    credentials: &Credentials,
) -> Result<ServerConfig, rustls::Error> {
    let mut chain = credentials.chain.clone();
    for ca in &credentials.ca {
        if !chain.contains(ca) {
            chain.push(ca.clone());
        }
    }

    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_single_cert(chain, credentials.key.clone_key())?;
    Ok(with_alpn_and_no_tickets(config, ALPN_JOIN))
}

pub(super) fn with_alpn_and_no_tickets(mut config: ServerConfig, protocol: &[u8]) -> ServerConfig {
    config.alpn_protocols = vec![protocol.to_vec()];
    config.send_tls13_tickets = 0;
    config
}

/// The server name that identifies `node`.
pub(super) fn node_server_name(cluster_id: &str, node: NodeId) -> Option<ServerName<'static>> {
    ServerName::try_from(node_name(cluster_id, node)).ok()
}

/// The server name that matches any node of the cluster.
pub(super) fn role_server_name(cluster_id: &str) -> Option<ServerName<'static>> {
    ServerName::try_from(role_name(cluster_id)).ok()
}

/// Extracts the node ID from an already verified chain.
pub(super) fn extract_node_id(
    chain: &[CertificateDer<'_>],
    cluster_id: &str,
) -> Result<NodeId, NodeCertificateError> {
    let names = names(chain.first().ok_or(NodeCertificateError::Unreadable)?)?;
    let role = role_name(cluster_id);
    if !names.contains(&role) {
        return Err(NodeCertificateError::Role(cluster_id.to_owned()));
    }

    let mut nodes = names.iter().filter_map(|name| {
        let number = name.strip_prefix("node-")?.split('.').next()?;
        let node = NodeId(number.parse().ok()?);
        (node_name(cluster_id, node) == *name).then_some(node)
    });
    match (nodes.next(), nodes.next()) {
        (Some(node), None) => Ok(node),
        _ => Err(NodeCertificateError::Name(cluster_id.to_owned())),
    }
}

/// Returns `true` for a node certificate of any cluster.
pub(super) fn is_node(certificate: &CertificateDer<'_>) -> bool {
    names(certificate).is_ok_and(|names| names.iter().any(|name| name.starts_with("role-node.")))
}

fn names(certificate: &CertificateDer<'_>) -> Result<Vec<String>, NodeCertificateError> {
    let Ok((_, parsed)) = parse_x509_certificate(certificate) else {
        return Err(NodeCertificateError::Unreadable);
    };
    let Ok(names) = parsed.subject_alternative_name() else {
        return Err(NodeCertificateError::Unreadable);
    };

    let names = names.map_or(&[][..], |extension| &extension.value.general_names);
    let dns_names = names.iter().filter_map(|name| {
        if let GeneralName::DNSName(name) = name {
            Some((*name).to_owned())
        } else {
            None
        }
    });
    Ok(dns_names.collect())
}

/// Checks that the cluster ID is a valid DNS label.
fn check_cluster_id(cluster_id: &str) -> Result<(), CredentialsError> {
    let is_valid = (1..=63).contains(&cluster_id.len())
        && cluster_id
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && !cluster_id.starts_with('-')
        && !cluster_id.ends_with('-');
    if is_valid {
        return Ok(());
    }
    Err(CredentialsError::ClusterId(cluster_id.to_owned()))
}
