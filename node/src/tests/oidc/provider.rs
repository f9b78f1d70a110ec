//! A mock OIDC provider that can issue faulty ID tokens.

use std::{collections::HashMap, convert::Infallible, sync::Arc, time::SystemTime};

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Request, Response, StatusCode,
    body::{Bytes, Incoming},
    header,
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use ring::{
    digest::{SHA256, digest},
    rand::SystemRandom,
    rsa::PublicKeyComponents,
    signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, RSA_PKCS1_SHA256, RsaKeyPair,
    },
};
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinHandle};

pub(super) const CLIENT: &str = "umbel";
pub(super) const SECRET: &str = "hush: 100%";

/// Fault to inject into the ID token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenFault {
    Nothing,
    Nonce,
    Audience,
    Expired,
    /// Signed with an unpublished key, under the ID of a published one.
    ForeignKey,
}

pub(super) enum Key {
    Rsa(Box<RsaKeyPair>),
    Curve(Box<EcdsaKeyPair>),
}

impl Key {
    /// Loads a fixed key, because generating one is slow.
    pub(super) fn rsa() -> Self {
        let pair = RsaKeyPair::from_pkcs8(include_bytes!("rsa.pk8"));
        Self::Rsa(Box::new(pair.expect("a key")))
    }

    pub(super) fn curve() -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let pair = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, pair.as_ref(), &random);
        Self::Curve(Box::new(pair.expect("a key")))
    }

    fn algorithm(&self) -> &'static str {
        match self {
            Self::Rsa(_) => "RS256",
            Self::Curve(_) => "ES256",
        }
    }

    /// Returns the public key as a JWK.
    fn jwk(&self, id: &str) -> Value {
        match self {
            Self::Rsa(pair) => {
                let PublicKeyComponents::<Vec<u8>> { n, e } = pair.public().into();
                json!({ "kty": "RSA", "use": "sig", "alg": "RS256", "kid": id, "n": base64url(&n), "e": base64url(&e) })
            },
            Self::Curve(pair) => {
                let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
                json!({ "kty": "EC", "use": "sig", "kid": id, "crv": "P-256", "x": base64url(x), "y": base64url(y) })
            },
        }
    }

    fn sign(&self, message: &[u8]) -> Vec<u8> {
        let random = SystemRandom::new();
        match self {
            Self::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                let signed = pair.sign(&RSA_PKCS1_SHA256, &random, message, &mut signature);
                signed.expect("signed");
                signature
            },
            Self::Curve(pair) => pair
                .sign(&random, message)
                .expect("signed")
                .as_ref()
                .to_vec(),
        }
    }
}

fn base64url(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Parameters bound to an authorization code.
struct Login {
    challenge: String,
    nonce: String,
    redirect_uri: String,
}

pub(super) struct State {
    issuer: String,
    pub(super) key: Key,
    /// Incremented on key rotation.
    pub(super) key_id: u32,
    pub(super) lie: TokenFault,
    /// User claims of the ID token.
    pub(super) person: Value,
    /// The userinfo response.
    pub(super) more: Value,
    codes: HashMap<String, Login>,
}

pub(super) struct Provider {
    pub(super) issuer: String,
    pub(super) state: Arc<Mutex<State>>,
    serving: JoinHandle<()>,
}

impl Provider {
    pub(super) async fn start(key: Key) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let issuer = format!("http://{address}/realms/fleet");
        let state = Arc::new(Mutex::new(State {
            issuer: issuer.clone(),
            key,
            key_id: 1,
            lie: TokenFault::Nothing,
            person: json!({}),
            more: json!({}),
            codes: HashMap::new(),
        }));
        let shared = Arc::clone(&state);
        let serving = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                let service =
                    service_fn(move |request| handle_request(Arc::clone(&state), request));
                let connection = http1::Builder::new()
                    .keep_alive(false)
                    .serve_connection(TokioIo::new(stream), service);
                tokio::spawn(async move { drop(connection.await) });
            }
        });
        Self {
            issuer,
            state,
            serving,
        }
    }

    /// Stops the server and closes its port.
    pub(super) async fn stop(self) {
        self.serving.abort();
        drop(self.serving.await);
    }
}

async fn handle_request(
    state: Arc<Mutex<State>>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (parts, body) = request.into_parts();
    let body = body.collect().await.expect("a body").to_bytes();
    let mut state = state.lock();
    let path = parts.uri.path().strip_prefix("/realms/fleet/");
    let result = match path.expect("a path of the realm") {
        ".well-known/openid-configuration" => Ok(state.metadata()),
        "keys" => {
            // Providers also publish keys of unsupported types.
            let id = state.key_id.to_string();
            let unsupported_key = json!({ "kty": "LATTICE", "kid": id });
            Ok(json!({ "keys": [unsupported_key, state.key.jwk(&id)] }))
        },
        "authorize" => {
            let location = state.authorize(&fields(parts.uri.query().expect("a query")));
            let response = Response::builder()
                .status(StatusCode::FOUND)
                .header(header::LOCATION, location);
            return Ok(response.body(Full::default()).expect("an answer"));
        },
        "token" => {
            let authorization = parts.headers.get(header::AUTHORIZATION).expect("a client");
            assert_eq!(
                authorization.to_str().expect("text"),
                basic_auth(CLIENT, SECRET)
            );
            state.exchange(&fields(std::str::from_utf8(&body).expect("a form")))
        },
        "userinfo" => {
            let authorization = parts.headers.get(header::AUTHORIZATION).expect("a token");
            assert_eq!(authorization, "Bearer access");
            Ok(state.more.clone())
        },
        unsupported_key => panic!("unexpected request for {unsupported_key}"),
    };
    let (status, body) = match result {
        Ok(body) => (StatusCode::OK, body),
        Err(body) => (StatusCode::BAD_REQUEST, body),
    };
    let response = Response::builder().status(status);
    let response = response.header(header::CONTENT_TYPE, "application/json");
    Ok(response
        .body(Full::from(body.to_string()))
        .expect("an answer"))
}

pub(super) fn fields(form: &str) -> HashMap<String, String> {
    let fields = form_urlencoded::parse(form.as_bytes());
    fields.into_owned().collect()
}

impl State {
    fn metadata(&self) -> Value {
        let at = |path: &str| format!("{}/{path}", self.issuer);
        json!({
            "issuer": self.issuer,
            "authorization_endpoint": at("authorize"),
            "token_endpoint": at("token"),
            "jwks_uri": at("keys"),
            "userinfo_endpoint": at("userinfo"),
            "response_types_supported": ["code"],
        })
    }

    /// Authenticates every request and returns the redirect URL with a code.
    fn authorize(&mut self, query: &HashMap<String, String>) -> String {
        assert_eq!(query["client_id"], CLIENT);
        assert_eq!(query["response_type"], "code");
        assert_eq!(query["code_challenge_method"], "S256");
        assert!(query["scope"].split(' ').any(|scope| scope == "openid"));
        let (code, state) = (format!("code-{}", self.codes.len()), &query["state"]);
        let redirect_uri = query["redirect_uri"].clone();
        // The node must ignore extra parameters.
        let location = format!("{redirect_uri}?state={state}&session_state=x&code={code}");
        let login = Login {
            challenge: query["code_challenge"].clone(),
            nonce: query["nonce"].clone(),
            redirect_uri,
        };
        self.codes.insert(code, login);
        location
    }

    fn exchange(&mut self, form: &HashMap<String, String>) -> Result<Value, Value> {
        assert_eq!(form["grant_type"], "authorization_code");
        let refused = Err(json!({ "error": "invalid_grant" }));
        let Some(login) = self.codes.remove(&form["code"]) else {
            return refused;
        };
        let challenge = base64url(digest(&SHA256, form["code_verifier"].as_bytes()).as_ref());
        if challenge != login.challenge || form["redirect_uri"] != login.redirect_uri {
            return refused;
        }
        Ok(
            json!({ "token_type": "Bearer", "access_token": "access", "id_token": self.id_token(&login.nonce) }),
        )
    }

    fn id_token(&self, nonce: &str) -> String {
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("a clock").as_secs();
        let lies = |lie| self.lie == lie;
        let mut claims = json!({
            "iss": self.issuer,
            "aud": if lies(TokenFault::Audience) { "another" } else { CLIENT },
            "exp": if lies(TokenFault::Expired) { now - 3600 } else { now + 300 },
            "iat": now,
            "nonce": if lies(TokenFault::Nonce) { "of another login" } else { nonce },
        });
        let person = self.person.as_object().expect("claims").clone();
        claims.as_object_mut().expect("an object").extend(person);
        let id = self.key_id.to_string();
        let head = json!({ "typ": "JWT", "alg": self.key.algorithm(), "kid": id });
        let [head, claims] = [head, claims].map(|part| base64url(part.to_string().as_bytes()));
        let message = format!("{head}.{claims}");
        let signature = if lies(TokenFault::ForeignKey) {
            Key::curve().sign(message.as_bytes())
        } else {
            self.key.sign(message.as_bytes())
        };
        format!("{message}.{}", base64url(&signature))
    }
}

/// Builds the HTTP Basic header for client authentication (RFC 6749, 2.3.1).
fn basic_auth(client: &str, secret: &str) -> String {
    let escaped = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    let both = format!("{}:{}", escaped(client), escaped(secret));
    format!("Basic {}", STANDARD.encode(both))
}
