//! Names the quota holder of an unauthenticated request.

use axum::http::request::Parts;
use umbel_services::access::{Requester, Reserve, address_key};

use super::{ClientAddress, Peer};

const LOGIN: &str = "/api/v1/login";

/// A caller without a valid token or session: its client certificate if it has one, and otherwise its address.
pub(crate) fn identify_by_connection(request: &Parts, is_tls: bool) -> Requester {
    let peer = request.extensions.get::<Peer>();
    if let Some(client_certificate) = peer.and_then(|peer| peer.certificates.first()) {
        let hash = ring::digest::digest(&ring::digest::SHA256, client_certificate);
        let hash_prefix = hash.as_ref().first_chunk().copied().unwrap_or_default();
        let name = format!("certificate {:016x}", u64::from_be_bytes(hash_prefix));
        return Requester {
            is_end_user: false,
            name: Some(name.into()),
            reserve: Reserve::None,
        };
    }

    // The login page needs the console's files, which are outside of `/api`.
    let path = request.uri.path();
    let is_console = request.method == "GET" && !path.starts_with("/api/");
    let (label, reserve) = if is_console || path.starts_with(LOGIN) {
        ("login", Reserve::Logins)
    } else {
        ("client", Reserve::None)
    };

    let address = request.extensions.get::<ClientAddress>();
    let address = address.filter(|ClientAddress(ip)| is_tls || !ip.to_canonical().is_loopback());
    Requester {
        is_end_user: false,
        name: address.map(|ClientAddress(ip)| format!("{label} {}", address_key(*ip)).into()),
        reserve,
    }
}
