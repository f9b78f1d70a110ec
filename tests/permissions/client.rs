//! HTTPS requests with a client certificate or an AWS signature.

use std::{
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use ring::{digest, hmac};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use umbel_core::time::Timestamp;
use umbel_tests::{Exchange, HttpResponse};

/// Trusts the CA in `ca`, and presents the certificate and key of `identity`.
pub(super) fn tls(ca: &Path, identity: Option<(&Path, &Path)>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(ca).unwrap())
        .unwrap();
    let builder = ClientConfig::builder_with_provider(umbel_pki::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    Arc::new(match identity {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
            let key = PrivateKeyDer::from_pem_file(key).unwrap();
            builder.with_client_auth_cert(chain, key).unwrap()
        },
    })
}

/// Sends one request. Returns `None` if the server rejects the TLS handshake.
pub(super) fn https(
    server: SocketAddr,
    tls: &Arc<ClientConfig>,
    (method, target): (&str, &str),
    headers: &[(&str, &str)],
    body: &str,
) -> Option<HttpResponse> {
    let mut exchange = Exchange::begin(server, tls, method, target, headers, body.len());
    exchange.send(body.as_bytes());
    exchange.try_finish()
}

/// The `X-Amz-Date` and `Authorization` headers of a request. The query must be sorted and need no escaping.
pub(super) fn signature(
    name: &str,
    secret: &str,
    (method, target): (&str, &str),
    body: &str,
) -> (String, String) {
    let (date, scope) = date_and_scope();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let (path, signed) = (path.replace('$', "%24"), "host;x-amz-date");
    let canonical = format!(
        "{method}\n{path}\n{query}\nhost:localhost\nx-amz-date:{date}\n\n{signed}\n{}",
        sha256(body.as_bytes())
    );
    let tag = sign(secret, &date, &scope, &canonical);
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={name}/{scope}, SignedHeaders={signed}, Signature={tag}"
    );
    (date, authorization)
}

/// The target of a WebSocket request that a token has signed.
pub(super) fn presigned_target(name: &str, secret: &str) -> String {
    let (date, scope) = date_and_scope();
    let credential = format!("{name}/{scope}").replace('/', "%2F");
    let query = format!(
        "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={credential}&X-Amz-Date={date}&X-Amz-SignedHeaders=host"
    );
    let canonical = format!(
        "GET\n/mqtt\n{query}\nhost:localhost\n\nhost\n{}",
        sha256(b"")
    );
    let tag = sign(secret, &date, &scope, &canonical);
    format!("/mqtt?{query}&X-Amz-Signature={tag}")
}

#[expect(
    clippy::disallowed_methods,
    reason = "credentials carry the client's time"
)]
pub(super) fn now() -> Timestamp {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    Timestamp::from_millis(now.as_secs() * 1000)
}

fn date_and_scope() -> (String, String) {
    let date = format!("{}Z", now().rfc3339()[..19].replace(['-', ':'], ""));
    let scope = format!("{}/eu-west-1/iot/aws4_request", &date[..8]);
    (date, scope)
}

fn sign(secret: &str, date: &str, scope: &str, canonical: &str) -> String {
    let text = format!(
        "AWS4-HMAC-SHA256\n{date}\n{scope}\n{}",
        sha256(canonical.as_bytes())
    );
    let mut tag = format!("AWS4{secret}").into_bytes();
    for part in scope.split('/').chain([text.as_str()]) {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &tag);
        tag = hmac::sign(&key, part.as_bytes()).as_ref().to_vec();
    }
    hex::encode(&tag)
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes).as_ref())
}
