//! Signatures in the query of a WebSocket URL.

use std::time::Duration;

use http::{header, request::Parts};
use umbel_core::time::Timestamp;

use super::{
    ALGORITHM, HEADERS_MAX, SKEW_MAX, Signature, SignatureError, decode_hex, parse_amz_date,
    percent_decode, signature_error,
};

const SIGNATURE: &str = "X-Amz-Signature";
const TOKEN: &str = "X-Amz-Security-Token";
/// Seven days, as on AWS.
const EXPIRES_SECONDS_MAX: u64 = 604_800;

/// A request whose query has a signature. Does not implement `Debug`, because the URL is a credential.
pub struct PresignedUrl<'a>(&'a Parts);

impl<'a> PresignedUrl<'a> {
    pub fn read(request: &'a Parts) -> Option<Self> {
        Some(Self(request)).filter(|url| !url.parameter(SIGNATURE).is_empty())
    }

    fn pairs(&self) -> impl Iterator<Item = &'a str> {
        self.0.uri.query().unwrap_or_default().split('&')
    }

    fn parameter(&self, name: &str) -> String {
        percent_decode(
            self.pairs()
                .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
                .unwrap_or_default(),
        )
    }

    /// The claimed access key ID.
    pub fn access_key(&self) -> String {
        self.parameter("X-Amz-Credential")
            .split('/')
            .next()
            .unwrap_or_default()
            .to_owned()
    }

    pub fn verify(&self, secret: &str, now: Timestamp) -> Result<(), SignatureError> {
        let [algorithm, credential, date, header_names, expires] = [
            "Algorithm",
            "Credential",
            "Date",
            "SignedHeaders",
            "Expires",
        ]
        .map(|name| self.parameter(&format!("X-Amz-{name}")));

        let (access_key, scope) = credential.split_once('/').unwrap_or_default();
        let headers: Vec<_> = header_names.split(';').collect();
        let is_scope_valid = matches!(*scope.split('/').collect::<Vec<_>>(), [day, _, _, "aws4_request"] if date.get(..8) == Some(day));
        let is_complete = algorithm == ALGORITHM
            && is_scope_valid
            && headers.contains(&"host")
            && headers.len() <= HEADERS_MAX;
        let Some(signed_at) = parse_amz_date(&date).filter(|_| is_complete) else {
            return signature_error("the query is not a valid Signature Version 4");
        };

        let lifetime = expires.parse().map_or(SKEW_MAX, |seconds| {
            Duration::from_secs(EXPIRES_SECONDS_MAX.min(seconds))
        });
        if now.since(signed_at) > lifetime || signed_at.since(now) > SKEW_MAX {
            return signature_error("the URL has expired, or the client's clock is wrong");
        }

        let signature = Signature {
            access_key,
            region: "",
            is_for_jobs_data: false,
            credential_scope: scope,
            date: &date,
            signed_headers: headers,
            tag: decode_hex(&self.parameter(SIGNATURE)),
        };

        let host = self
            .0
            .headers
            .get(header::HOST)
            .and_then(|host| host.to_str().ok())
            .unwrap_or_default();
        // Some clients sign the host without its port, and most append the session token after signing.
        for host in [host, host.rsplit_once(':').map_or(host, |(name, _)| name)] {
            for unsigned_parameter in [TOKEN, SIGNATURE] {
                if self
                    .as_signed(host, unsigned_parameter)
                    .is_some_and(|request| signature.verify(secret, &request, &[]))
                {
                    return Ok(());
                }
            }
        }
        signature_error("the signature does not match")
    }

    fn as_signed(&self, host: &str, unsigned_parameter: &str) -> Option<Parts> {
        let pairs = self.pairs().filter(|pair| {
            !pair
                .split_once('=')
                .is_some_and(|(name, _)| [SIGNATURE, unsigned_parameter].contains(&name))
        });

        let mut request = self.0.clone();
        request.uri = format!(
            "{}?{}",
            request.uri.path(),
            pairs.collect::<Vec<_>>().join("&")
        )
        .parse()
        .ok()?;
        request.headers.insert(header::HOST, host.parse().ok()?);
        Some(request)
    }
}
