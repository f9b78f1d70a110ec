//! Ends uploads, long polls and streamed responses when the credential that started them is withdrawn.

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::{
    body::{Body, HttpBody as _},
    extract::Request,
    http::{Method, header, request::Parts},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};
use umbel_core::access::Permissions;
use umbel_services::{
    access::{AuthMethod, Principal},
    authorizers::VerifiedJwt,
    identity::AccessControl,
    users::{AuthenticationError, Gatekeeper, Secret},
};

use super::{
    AuthContext, AuthMode, Guard,
    authenticate::{PresentedJwt, authenticate_certificate, token},
};
use crate::{problem::Problem, server::Peer};

/// Credentials also expire, and nothing announces a change of certificates.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The credential of a running request.
#[derive(Clone)]
pub(crate) struct Credential {
    gatekeeper: Arc<dyn Gatekeeper>,
    presented: PresentedCredential,
    /// The stream of an end user cannot adopt other permissions, so a change ends it.
    end_user: Option<Arc<Permissions>>,
}

#[derive(Clone)]
enum PresentedCredential {
    /// The secret, because a token keeps its name when its secret is replaced.
    Token(Secret),
    /// Not the secret, because a session stays valid when its secret rotates.
    Session(Principal),
    Certificate(Arc<AccessControl>, Peer),
    Jwt(Arc<AccessControl>, Box<VerifiedJwt>),
}

impl Credential {
    /// `None` if the request has no credential that can be withdrawn.
    pub(super) fn from_request(guard: &Guard, auth: &AuthContext, request: &Parts) -> Option<Self> {
        let presented = match (&auth.principal.auth_method, &guard.mode) {
            (AuthMethod::Token(_), _) => {
                PresentedCredential::Token(Secret::new(token(&request.headers)?))
            },
            (AuthMethod::Session(_), _) => PresentedCredential::Session(auth.principal.clone()),
            (
                AuthMethod::Certificate(_),
                AuthMode::Secure {
                    devices: access_control,
                    ..
                },
            ) => {
                let peer = request.extensions.get::<Peer>()?;
                PresentedCredential::Certificate(Arc::clone(access_control), peer.clone())
            },
            (
                AuthMethod::Jwt(_),
                AuthMode::Secure {
                    devices: access_control,
                    ..
                },
            ) => {
                let PresentedJwt(jwt) = request.extensions.get()?;
                PresentedCredential::Jwt(Arc::clone(access_control), Box::new(jwt.clone().ok()?))
            },
            (
                AuthMethod::Jwt(_)
                | AuthMethod::Certificate(_)
                | AuthMethod::Local
                | AuthMethod::Anonymous,
                _,
            ) => {
                return None;
            },
        };

        let gatekeeper = Arc::clone(&guard.gatekeeper);
        Some(Self {
            gatekeeper,
            presented,
            end_user: auth
                .principal
                .customer()
                .map(|_| Arc::clone(&auth.principal.permissions)),
        })
    }

    /// Runs a request, and checks the credential for as long as the request or its response lasts.
    pub(super) async fn run(self, request: Request, next: Next) -> Response {
        let is_read = request.method() == Method::GET;
        let started_at = Instant::now();
        let auth_error = Arc::new(OnceLock::new());
        let mut request = request.map(|body| self.guard_body(body, Arc::clone(&auth_error), true));
        if request.method() == Method::POST {
            // For work that continues after the response.
            request.extensions_mut().insert(self.clone());
        }
        let response = next.run(request).await;

        let mut auth_error = auth_error.get().cloned();
        if is_read && response.status().is_success() && started_at.elapsed() >= CHECK_INTERVAL {
            auth_error = self.check().await.err();
        }
        if let Some(auth_error) = auth_error {
            return Problem::from(auth_error).into_response();
        }

        // An event stream may end cleanly. Any other body must abort, so that the client detects
        // the truncation.
        let content_type = response.headers().get(header::CONTENT_TYPE);
        let abort_on_error = content_type.is_none_or(|value| value != "text/event-stream");
        response.map(|body| self.guard_body(body, Arc::default(), abort_on_error))
    }

    /// Cuts a streamed body when the credential is withdrawn, and stores the reason. The check at the end of the body keeps an
    /// upload from completing between two periodic checks.
    fn guard_body(
        &self,
        body: Body,
        auth_error: Arc<OnceLock<AuthenticationError>>,
        abort_on_error: bool,
    ) -> Body {
        if body.size_hint().exact().is_some() {
            return body;
        }

        let periodic_credential = self.clone();
        let final_credential = self.clone();
        let error_slot = Arc::clone(&auth_error);
        let revocation = async move {
            let error = periodic_credential.wait_until_revoked().await;
            error_slot.get_or_init(|| error);
        };

        let final_check = async move {
            if auth_error.get().is_none()
                && let Err(error) = final_credential.check().await
            {
                auth_error.get_or_init(|| error);
            }
            let error = auth_error.get().filter(|_| abort_on_error)?;
            Some(Err(axum::Error::new(io::Error::other(error.to_string()))))
        };

        let chunks = body.into_data_stream().take_until(Box::pin(revocation));
        let final_check = stream::once(Box::pin(final_check)).filter_map(std::future::ready);
        Body::from_stream(chunks.chain(final_check))
    }

    async fn wait_until_revoked(&self) -> AuthenticationError {
        let mut changes = self.gatekeeper.changes();
        loop {
            if let Ok(Err(_closed)) = timeout(CHECK_INTERVAL, changes.changed()).await {
                sleep(CHECK_INTERVAL).await;
            }
            if let Err(error) = self.check().await {
                return error;
            }
        }
    }

    /// Returns the principal with its current permissions.
    pub(crate) async fn check(&self) -> Result<Principal, AuthenticationError> {
        self.gatekeeper.confirm().await?;
        let principal = match &self.presented {
            PresentedCredential::Token(secret) => self.gatekeeper.token(secret.reveal()),
            PresentedCredential::Session(principal) => self.gatekeeper.revalidate(principal),
            PresentedCredential::Jwt(access_control, jwt) => {
                access_control.authorizers().revalidate(jwt)
            },
            PresentedCredential::Certificate(access_control, peer) => {
                let auth = authenticate_certificate(access_control.as_ref(), peer).await;
                auth.error.map_or(Ok(auth.principal), Err)
            },
        }?;

        if self
            .end_user
            .as_ref()
            .is_some_and(|permissions| *permissions != principal.permissions)
        {
            return Err(AuthenticationError::Unauthenticated(
                "your roles have changed: send the request again".into(),
            ));
        }
        Ok(principal)
    }
}
