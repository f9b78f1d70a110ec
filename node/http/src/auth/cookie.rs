//! The session cookie and the cookie of an OIDC login in progress.
//!
//! With the `__Host-` prefix, browsers accept them only from this host, over TLS or from
//! `localhost`. Scripts cannot read them, and the session cookie is never sent with cross-site
//! requests.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, header};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use umbel_core::time::Timestamp;
use umbel_services::users::{NewSession, Secret};

const SESSION: &str = "__Host-umbel";
/// Followed by a prefix of the login's state, because a browser may start one login per tab.
const LOGIN: &str = "__Host-umbel-login-";
/// Length of the state prefix in the cookie name.
const STATE_CHARACTERS: usize = 12;
/// Time allowed for authenticating at the identity provider.
const LOGIN_TIMEOUT: Duration = Duration::from_mins(10);
/// Maximum length of the return path. A cookie holds 4 KiB.
const PATH_BYTES_MAX: usize = 1024;

/// Sets, reads and clears the session cookie.
pub(crate) struct Cookie;

impl Cookie {
    /// Returns the request's session secret.
    pub(crate) fn read(headers: &HeaderMap) -> Option<&str> {
        find_cookie(headers, SESSION)
    }

    /// Builds a cookie that expires with the session.
    pub(crate) fn set(session: &NewSession, now: Timestamp) -> Option<HeaderValue> {
        let max_age = session
            .session
            .expires_at
            .millis()
            .saturating_sub(now.millis());
        let max_age = Duration::from_millis(max_age);
        set_cookie_header(SESSION, session.secret.reveal(), max_age, "Strict")
    }

    /// Builds a header that deletes the cookie.
    pub(crate) fn clear() -> HeaderValue {
        set_cookie_header(SESSION, "", Duration::ZERO, "Strict")
            .expect("nothing in it needs escaping")
    }
}

/// Holds the login state while the browser is at the identity provider. It is `SameSite=Lax`,
/// because the callback is a cross-site navigation.
pub(crate) struct LoginCookie {
    /// The OAuth `state`, which the provider echoes.
    pub(crate) state: String,
    /// The secret of this login.
    pub(crate) secret: Secret,
    /// The path to open after login.
    pub(crate) return_path: String,
}

impl LoginCookie {
    /// Reads the cookie of the login with this state.
    pub(crate) fn read(headers: &HeaderMap, state: &str) -> Option<Self> {
        let (secret, return_path) =
            find_cookie(headers, &login_cookie_name(state)?)?.split_once('.')?;
        let return_path = String::from_utf8(URL_SAFE_NO_PAD.decode(return_path).ok()?).ok()?;
        is_local_path(&return_path).then(|| Self {
            state: state.to_owned(),
            secret: Secret::new(secret),
            return_path,
        })
    }

    pub(crate) fn set(&self) -> Option<HeaderValue> {
        let encoded_path = URL_SAFE_NO_PAD.encode(&self.return_path);
        let value = format!("{}.{encoded_path}", self.secret.reveal());
        set_cookie_header(
            &login_cookie_name(&self.state)?,
            &value,
            LOGIN_TIMEOUT,
            "Lax",
        )
    }

    /// Builds a header that deletes this login's cookie.
    pub(crate) fn clear(state: &str) -> Option<HeaderValue> {
        set_cookie_header(&login_cookie_name(state)?, "", Duration::ZERO, "Lax")
    }
}

/// The name of a login's cookie.
fn login_cookie_name(state: &str) -> Option<String> {
    let state = state.get(..STATE_CHARACTERS)?;
    let is_url_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    state
        .bytes()
        .all(is_url_safe)
        .then(|| format!("{LOGIN}{state}"))
}

/// Returns `true` for a local path that cannot cause an open redirect. Browsers treat `//` and `/\`
/// as the start of a host, and ignore tabs.
pub(crate) fn is_local_path(path: &str) -> bool {
    let is_safe_byte = |byte: u8| byte.is_ascii_graphic() && !b"\"'<>\\^`{|}".contains(&byte);
    path.starts_with('/')
        && !path.starts_with("//")
        && path.len() <= PATH_BYTES_MAX
        && path.bytes().all(is_safe_byte)
}

fn find_cookie<'a>(headers: &'a HeaderMap, cookie_name: &str) -> Option<&'a str> {
    let lines = headers.get_all(header::COOKIE).into_iter();
    let pairs = lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(';'));
    let mut pairs = pairs.filter_map(|pair| pair.trim().split_once('='));
    let (_, value) = pairs.find(|(name, _)| *name == cookie_name)?;
    Some(value).filter(|value| !value.is_empty())
}

fn set_cookie_header(
    name: &str,
    value: &str,
    max_age: Duration,
    same_site: &str,
) -> Option<HeaderValue> {
    let max_age = max_age.as_secs();
    let header_value = format!(
        "{name}={value}; Path=/; Max-Age={max_age}; Secure; HttpOnly; SameSite={same_site}"
    );
    let mut header_value = HeaderValue::try_from(header_value).ok()?;
    header_value.set_sensitive(true);
    Some(header_value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn return_path_must_be_local() {
        for (path, expected) in [
            ("/", true),
            ("/devices?q=site:hq&x=%2F#top", true),
            ("", false),
            ("devices", false),
            ("https://evil.example/", false),
            ("//evil.example", false),
            ("/\\evil.example", false),
            ("/\t/evil.example", false),
            ("/\"><script>", false),
        ] {
            assert_eq!(is_local_path(path), expected, "{path}");
        }
        assert!(!is_local_path(&format!("/{}", "x".repeat(PATH_BYTES_MAX))));
    }

    #[test]
    fn login_cookie_round_trips() {
        let state = "0123456789abcdef";
        let original = LoginCookie {
            state: state.to_owned(),
            secret: Secret::new("s3cret"),
            return_path: "/a?b=c;d".to_owned(),
        };
        let cookie = original.set().expect("a header");
        let cookie = cookie.to_str().expect("text");
        assert!(cookie.ends_with("SameSite=Lax"), "{cookie}");
        let mut headers = HeaderMap::new();
        let pair = cookie.split(';').next().expect("a pair");
        let cookie_header = format!("__Host-umbel=x; {pair}");
        headers.insert(header::COOKIE, cookie_header.parse().expect("a header"));
        let parsed = LoginCookie::read(&headers, state).expect("there");
        assert!(LoginCookie::read(&headers, "another login of it").is_none());
        assert_eq!(
            (parsed.secret, parsed.return_path),
            (original.secret, original.return_path)
        );
        assert_eq!(Cookie::read(&headers), Some("x"));
    }
}
