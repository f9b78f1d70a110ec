//! A site's join token: the site name, the cloud's URLs and CA, and a secret.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use hyper::Uri;
use rand::RngExt as _;
use ring::digest::SHA256;
use serde::{Deserialize, Serialize};
use umbel_core::{ids::Name, sites::Digest};

use super::model::LinkError;
use crate::users::Secret;

const PREFIX: &str = "umbel_site_";
const URLS_MAX: usize = 16;
/// Leaves room for the prefix in the name of the site's CA.
const SITE_BYTES_MAX: usize = 100;

/// Does not implement `Debug`, because it contains the secret.
#[derive(Serialize, Deserialize)]
pub(super) struct Token {
    pub(super) site: String,
    pub(super) urls: Vec<String>,
    /// Pinned CA of the cloud's API, in PEM.
    pub(super) ca: Option<String>,
    pub(super) secret: String,
}

impl Token {
    pub(super) fn text(&self) -> Secret {
        let json = serde_json::to_vec(self).unwrap_or_default();
        Secret::new(format!("{PREFIX}{}", BASE64.encode(json)))
    }

    /// Parses a token. Ignores whitespace, such as line breaks from an email.
    pub(super) fn parse(text: &str) -> Result<Self, LinkError> {
        let invalid = |reason: &str| LinkError::Invalid("#/token", reason.to_owned());
        let text: String = text
            .trim_start_matches('\u{feff}')
            .split_whitespace()
            .collect();
        let encoded = text.strip_prefix(PREFIX).ok_or_else(|| {
            invalid("the token of a site begins with `umbel_site_`: `umbel ctl site-link token NAME --cloud URL` in the cloud makes one")
        })?;

        let json = BASE64.decode(encoded).ok();
        let token = json.and_then(|json| serde_json::from_slice::<Self>(&json).ok());
        let token = token.filter(|token| site_name(&token.site).is_ok());
        token.ok_or_else(|| invalid("the token is cut off or changed: copy all of it"))
    }
}

pub(super) fn new_secret() -> String {
    BASE64.encode(rand::rng().random::<[u8; 32]>())
}

pub(super) fn digest(secret: &str) -> Digest {
    let digest = ring::digest::digest(&SHA256, secret.as_bytes());
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Validates the name of a linked site.
pub(super) fn site_name(site: &str) -> Result<Name, LinkError> {
    let invalid = |reason| LinkError::Invalid("path:name", reason);
    if site.len() > SITE_BYTES_MAX {
        return Err(invalid(format!(
            "the name of a linked site has at most {SITE_BYTES_MAX} bytes"
        )));
    }
    Name::parse(site).map_err(|reason| invalid(reason.to_string()))
}

/// Validates the cloud's URLs and strips trailing slashes.
pub(super) fn validate_urls(urls: &[String]) -> Result<Vec<String>, LinkError> {
    let invalid = |reason| LinkError::Invalid("#/urls", reason);
    if !(1..=URLS_MAX).contains(&urls.len()) {
        return Err(invalid(format!(
            "a site needs 1 to {URLS_MAX} addresses of the cloud"
        )));
    }

    let checked = urls.iter().map(|url| {
        let url = url.trim().trim_end_matches('/');
        let is_valid = url.parse::<Uri>().is_ok_and(|uri| uri.scheme_str() == Some("https") && umbel_web::is_secure_url(&uri));
        let reason = "a cloud address must be the HTTPS URL of its API, like https://cloud.example.com:8444, without user or query";
        (is_valid && !url.contains(['@', '?', '#'])).then(|| url.to_owned()).ok_or_else(|| invalid(reason.to_owned()))
    });
    checked.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_parses_with_line_breaks_but_not_truncated() {
        let token = Token {
            site: "hq".to_owned(),
            urls: vec!["https://cloud:8444".to_owned()],
            ca: None,
            secret: "s".to_owned(),
        };
        let text = token.text().reveal().to_owned();
        let golden = r#"{"site":"hq","urls":["https://cloud:8444"],"ca":null,"secret":"s"}"#;
        assert_eq!(text, format!("umbel_site_{}", BASE64.encode(golden)));
        let (first, second) = text.split_at(40);
        let read = Token::parse(&format!("\u{feff}{first}\r\n  {second}\n")).unwrap();
        assert_eq!(read.urls, token.urls);
        let cut = Token::parse(first).err().unwrap();
        assert!(cut.to_string().contains("cut off"), "{cut}");
    }

    #[test]
    fn the_cloud_is_reached_with_tls_only() {
        let validate = |url: &str| validate_urls(&[url.to_owned()]);
        assert_eq!(
            validate(" https://cloud/umbel/ ").unwrap(),
            ["https://cloud/umbel"]
        );
        for invalid in [
            "http://localhost:8080",
            "cloud:8444",
            "https://a:b@cloud",
            "https://cloud?x",
            "",
        ] {
            assert!(validate(invalid).is_err(), "{invalid}");
        }
    }
}
