//! The cookies of a session and of a login that is under way.
//!
//! `__Host-` has browsers take them from this host alone, over TLS or from `localhost`; pages cannot read them, and no other
//! site's page makes a browser send that of a session.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, header};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use umbel_core::time::Timestamp;
use umbel_services::users::{NewSession, Secret};

const SESSION: &str = "__Host-umbel";
/// Behind it stands which login it is: a browser may begin several, one in each tab.
const LOGIN: &str = "__Host-umbel-login-";
/// Characters of a login's state that tell it from others.
const STATE_CHARACTERS: usize = 12;
/// How long somebody may take to prove to an identity provider who they are.
const LOGIN_WITHIN: Duration = Duration::from_mins(10);
/// Longest path that somebody may come back to: a cookie has 4 KiB.
const PATH_BYTES_MAX: usize = 1024;

/// Sets, reads and takes away the cookie of a session.
pub(crate) struct Cookie;

impl Cookie {
    /// The secret that a request brings.
    pub(crate) fn read(headers: &HeaderMap) -> Option<&str> {
        find(headers, SESSION)
    }

    /// Gives a browser the secret of a session for as long as it lasts.
    pub(crate) fn set(session: &NewSession, now: Timestamp) -> Option<HeaderValue> {
        let left = session
            .session
            .ends_at
            .millis()
            .saturating_sub(now.millis());
        let left = Duration::from_millis(left);
        line(SESSION, session.secret.reveal(), left, "Strict")
    }

    /// Has a browser forget it.
    pub(crate) fn forget() -> HeaderValue {
        line(SESSION, "", Duration::ZERO, "Strict").expect("nothing in it needs escaping")
    }
}

/// What a browser keeps while it is at the identity provider. Its way back begins there, so the cookie is sent with links of
/// other sites, too.
pub(crate) struct LoginCookie {
    /// Which login it is, as the provider says it again.
    pub(crate) state: String,
    /// What belongs to the login that was begun.
    pub(crate) secret: Secret,
    /// Where it goes on afterwards.
    pub(crate) path: String,
}

impl LoginCookie {
    /// What a request brings of this login.
    pub(crate) fn read(headers: &HeaderMap, state: &str) -> Option<Self> {
        let (secret, path) = find(headers, &of_login(state)?)?.split_once('.')?;
        let path = String::from_utf8(URL_SAFE_NO_PAD.decode(path).ok()?).ok()?;
        is_own(&path).then(|| Self {
            state: state.to_owned(),
            secret: Secret::new(secret),
            path,
        })
    }

    pub(crate) fn set(&self) -> Option<HeaderValue> {
        let path = URL_SAFE_NO_PAD.encode(&self.path);
        let value = format!("{}.{path}", self.secret.reveal());
        line(&of_login(&self.state)?, &value, LOGIN_WITHIN, "Lax")
    }

    /// Has a browser forget this login.
    pub(crate) fn forget(state: &str) -> Option<HeaderValue> {
        line(&of_login(state)?, "", Duration::ZERO, "Lax")
    }
}

/// The name of a login's cookie.
fn of_login(state: &str) -> Option<String> {
    let state = state.get(..STATE_CHARACTERS)?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    state
        .bytes()
        .all(is_plain)
        .then(|| format!("{LOGIN}{state}"))
}

/// Whether this is a path of this server that a browser can go to, and no way to another one: browsers take `//` and `/\` for
/// the beginning of a host, and leave out tabs.
pub(crate) fn is_own(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"'<>\\^`{|}".contains(&byte);
    path.starts_with('/')
        && !path.starts_with("//")
        && path.len() <= PATH_BYTES_MAX
        && path.bytes().all(is_plain)
}

fn find<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    let lines = headers.get_all(header::COOKIE).into_iter();
    let pairs = lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(';'));
    let mut pairs = pairs.filter_map(|pair| pair.trim().split_once('='));
    let (_, value) = pairs.find(|(name, _)| *name == wanted)?;
    Some(value).filter(|value| !value.is_empty())
}

fn line(name: &str, value: &str, left: Duration, same_site: &str) -> Option<HeaderValue> {
    let left = left.as_secs();
    let line =
        format!("{name}={value}; Path=/; Max-Age={left}; Secure; HttpOnly; SameSite={same_site}");
    let mut line = HeaderValue::try_from(line).ok()?;
    line.set_sensitive(true);
    Some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_ends_at_a_path_of_this_server_and_nowhere_else() {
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
            assert_eq!(is_own(path), expected, "{path}");
        }
        assert!(!is_own(&format!("/{}", "x".repeat(PATH_BYTES_MAX))));
    }

    #[test]
    fn what_a_browser_keeps_during_a_login_comes_back() {
        let state = "0123456789abcdef";
        let kept = LoginCookie {
            state: state.to_owned(),
            secret: Secret::new("s3cret"),
            path: "/a?b=c;d".to_owned(),
        };
        let cookie = kept.set().expect("a header");
        let cookie = cookie.to_str().expect("text");
        assert!(cookie.ends_with("SameSite=Lax"), "{cookie}");
        let mut headers = HeaderMap::new();
        let pair = cookie.split(';').next().expect("a pair");
        let both = format!("__Host-umbel=x; {pair}");
        headers.insert(header::COOKIE, both.parse().expect("a header"));
        let back = LoginCookie::read(&headers, state).expect("there");
        assert!(LoginCookie::read(&headers, "another login of it").is_none());
        assert_eq!((back.secret, back.path), (kept.secret, kept.path));
        assert_eq!(Cookie::read(&headers), Some("x"));
    }
}
