//! AWS Signature Version 4 (HMAC-SHA256).
//!
//! AWS's crate only signs, and needs its own runtime. A server needs only the [`canonical`] request
//! and five HMACs.

mod canonical;
mod presigned;
#[cfg(test)]
mod tests;

use std::time::Duration;

use http::{HeaderMap, HeaderValue, header, request::Parts};
use ring::{
    digest::{SHA256, digest},
    hmac::{self, HMAC_SHA256, Key, Tag},
};
use umbel_core::time::Timestamp;

pub use self::{
    canonical::{percent_decode, percent_encode},
    presigned::PresignedUrl,
};

/// Prefix of the `Authorization` header.
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// Maximum clock skew between client and node, as on AWS.
const SKEW_MAX: Duration = Duration::from_mins(5);
/// Maximum names in `SignedHeaders`. Clients sign about five.
const HEADERS_MAX: usize = 64;
const DATE: &str = "x-amz-date";
const BODY_HASH: &str = "x-amz-content-sha256";
/// Proxies and runtimes add this header after signing.
const TRACE: &str = "x-amzn-trace-id";

/// A parsed request signature.
#[derive(Debug)]
pub struct Signature<'a> {
    /// The claimed access key ID.
    pub access_key: &'a str,
    /// The client's configured region. Umbel itself has none.
    pub region: &'a str,
    /// Set for the service `iot-jobs-data`, which shares paths with `iot`.
    pub is_for_jobs_data: bool,
    /// `20261224/eu-central-1/iot/aws4_request`.
    credential_scope: &'a str,
    /// `20261224T170000Z`.
    date: &'a str,
    signed_headers: Vec<&'a str>,
    tag: Vec<u8>,
}

/// A human-readable reason why a signature is invalid.
#[derive(Debug, PartialEq, Eq)]
pub struct SignatureError(pub String);

fn signature_error<T>(reason: impl Into<String>) -> Result<T, SignatureError> {
    Err(SignatureError(reason.into()))
}

impl<'a> Signature<'a> {
    /// Parses the signature. Returns `None` if the request has no version 4 signature.
    pub fn read(headers: &'a HeaderMap) -> Result<Option<Self>, SignatureError> {
        let authorization = headers.get(header::AUTHORIZATION);
        let authorization = authorization.and_then(|authorization| authorization.to_str().ok());
        let Some(parameters) =
            authorization.and_then(|authorization| authorization.strip_prefix(ALGORITHM))
        else {
            return Ok(None);
        };

        let part = |name: &str| {
            let mut parts = parameters.split(',').map(str::trim);
            let value = parts.find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
            value.ok_or_else(|| SignatureError(format!("`Authorization` has no {name}")))
        };
        let credential = part("Credential")?;
        let scope = credential.split_once('/');
        let Some((access_key, scope)) = scope.filter(|(key, _)| !key.is_empty()) else {
            return signature_error("`Credential` has no scope");
        };

        let parts: Vec<_> = scope.split('/').collect();
        let [day, region, service, "aws4_request"] = *parts.as_slice() else {
            return signature_error("`Credential` must be KEY/DATE/REGION/SERVICE/aws4_request");
        };

        let date = headers.get(DATE).map(HeaderValue::to_str);
        let Some(Ok(date)) = date else {
            return signature_error("a signed request must have the header X-Amz-Date");
        };
        if date.get(..8) != Some(day) {
            return signature_error("`Credential` has a different date than X-Amz-Date");
        }

        let signed_headers: Vec<_> = part("SignedHeaders")?.split(';').collect();
        if signed_headers.len() > HEADERS_MAX {
            return signature_error(format!("more than {HEADERS_MAX} headers are signed"));
        }
        Ok(Some(Self {
            access_key,
            region,
            is_for_jobs_data: service == "iot-jobs-data",
            credential_scope: scope,
            date,
            signed_headers,
            tag: decode_hex(part("Signature")?),
        }))
    }

    pub fn is_for_data_plane(&self) -> bool {
        self.is_for_jobs_data || self.credential_scope.contains("/iotdata/")
    }

    /// Checks the timestamp, and that the body and all required headers are signed.
    pub fn check(&self, request: &Parts, now: Timestamp) -> Result<(), SignatureError> {
        let Some(signed_at) = parse_amz_date(self.date) else {
            return signature_error("X-Amz-Date must be like 20270131T120000Z");
        };
        let skew = now.since(signed_at).max(signed_at.since(now));
        if skew > SKEW_MAX {
            let node_time = now.rfc3339();
            return signature_error(format!(
                "Signature expired: it is {} s away from the clock of this node ({node_time})",
                skew.as_secs()
            ));
        }

        if !self.signed_headers.contains(&header::HOST.as_str()) {
            return signature_error("the header `host` must be signed");
        }
        let mut names = request.headers.keys().map(header::HeaderName::as_str);
        let may_be_unsigned = |name: &str| !name.starts_with("x-amz") || name == TRACE;
        if let Some(name) =
            names.find(|name| !may_be_unsigned(name) && !self.signed_headers.contains(name))
        {
            return signature_error(format!("the header `{name}` must be signed"));
        }

        let body_hash = request.headers.get(BODY_HASH);
        if body_hash.is_some_and(|body_hash| body_hash.len() != 64) {
            return signature_error("the body must be signed");
        }
        Ok(())
    }

    /// Verifies the signature with `secret`, in constant time.
    pub fn verify(&self, secret: &str, request: &Parts, body: &[u8]) -> bool {
        let text = canonical::request(
            request,
            &self.signed_headers,
            &hex::encode(digest(&SHA256, body)),
        );
        let text = self.string_to_sign(&text);
        hmac::verify(&self.key(secret), text.as_bytes(), &self.tag).is_ok()
    }

    fn string_to_sign(&self, canonical: &str) -> String {
        let hash = hex::encode(digest(&SHA256, canonical.as_bytes()));
        format!(
            "{ALGORITHM}\n{}\n{}\n{hash}",
            self.date, self.credential_scope
        )
    }

    /// The key for this day, region and service.
    fn key(&self, secret: &str) -> Key {
        let root_key = Key::new(HMAC_SHA256, format!("AWS4{secret}").as_bytes());
        self.credential_scope
            .split('/')
            .fold(root_key, |key, part| {
                let tag: Tag = hmac::sign(&key, part.as_bytes());
                Key::new(HMAC_SHA256, tag.as_ref())
            })
    }
}

/// The credentials of a client. Does not implement `Debug`, because it holds secrets.
pub struct AccessKey {
    pub id: String,
    pub secret: String,
    pub session_token: Option<String>,
}

impl AccessKey {
    /// Adds a signature of the host and all headers. Fails if the credentials cannot be sent in a header.
    pub fn sign(
        &self,
        request: &mut Parts,
        body: &[u8],
        region: &str,
        service: &str,
        now: Timestamp,
    ) -> Result<(), header::InvalidHeaderValue> {
        let date: String = now
            .rfc3339()
            .replace(['-', ':'], "")
            .chars()
            .take(15)
            .chain(['Z'])
            .collect();
        let scope = format!("{date:.8}/{region}/{service}/aws4_request");

        let host = request.uri.authority().map_or("", |host| host.as_str());
        request.headers.insert(header::HOST, host.parse()?);
        request.headers.insert(DATE, date.parse()?);
        if let Some(token) = &self.session_token {
            request
                .headers
                .insert("x-amz-security-token", token.parse()?);
        }

        let mut headers: Vec<_> = request
            .headers
            .keys()
            .map(header::HeaderName::as_str)
            .collect();
        headers.sort_unstable();
        let header_names = headers.join(";");
        let canonical_request =
            canonical::request(request, &headers, &hex::encode(digest(&SHA256, body)));

        let signature = Signature {
            access_key: &self.id,
            region,
            is_for_jobs_data: false,
            credential_scope: &scope,
            date: &date,
            signed_headers: headers,
            tag: Vec::new(),
        };
        let tag = hex::encode(hmac::sign(
            &signature.key(&self.secret),
            signature.string_to_sign(&canonical_request).as_bytes(),
        ));

        let authorization = format!(
            "{ALGORITHM} Credential={}/{scope}, SignedHeaders={header_names}, Signature={tag}",
            self.id
        );
        request
            .headers
            .insert(header::AUTHORIZATION, authorization.parse()?);
        Ok(())
    }
}

fn parse_amz_date(text: &str) -> Option<Timestamp> {
    let (date_part, rest) = text.split_at_checked(8)?;
    let time_part = rest.strip_prefix('T')?.strip_suffix('Z')?;
    let two_digits = |text: &str, from: usize| text.get(from..from + 2).map(str::to_owned);
    let year = date_part.get(..4)?;
    let month = two_digits(date_part, 4)?;
    let day_of_month = two_digits(date_part, 6)?;
    let hour = two_digits(time_part, 0)?;
    let minute = two_digits(time_part, 2)?;
    let second = two_digits(time_part, 4)?;
    let has_valid_length = time_part.len() == 6;
    let text = format!("{year}-{month}-{day_of_month}T{hour}:{minute}:{second}Z");
    Timestamp::parse(&text).filter(|_| has_valid_length)
}

/// Invalid hex yields an empty tag, which never verifies.
fn decode_hex(text: &str) -> Vec<u8> {
    hex::decode(text).unwrap_or_default()
}
