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
use umbel_services::{
    access::{Principal, Proof},
    identity::AccessControl,
    users::{Denied, Gatekeeper, Secret},
};

use super::{
    Asker, Entry, Guard,
    authenticate::{by_certificate, token},
};
use crate::{problem::Problem, server::Peer};

/// Credentials also expire, and nothing announces a change of certificates.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The credential of a running request.
#[derive(Clone)]
pub(super) struct Credential {
    gatekeeper: Arc<dyn Gatekeeper>,
    shown: Shown,
}

#[derive(Clone)]
enum Shown {
    /// The secret, because a token keeps its name when its secret is replaced.
    Token(Secret),
    /// Not the secret, because a session stays valid when its secret rotates.
    Session(Principal),
    Certificate(Arc<AccessControl>, Peer),
}

impl Credential {
    /// `None` if the request has no credential that can be withdrawn.
    pub(super) fn of(guard: &Guard, asker: &Asker, request: &Parts) -> Option<Self> {
        let shown = match (&asker.principal.by, &guard.entry) {
            (Proof::Token(_), _) => Shown::Token(Secret::new(token(&request.headers)?)),
            (Proof::Session(_), _) => Shown::Session(asker.principal.clone()),
            (Proof::Certificate(_), Entry::Secure { devices, .. }) => {
                let peer = request.extensions.get::<Peer>()?;
                Shown::Certificate(Arc::clone(devices), peer.clone())
            },
            (Proof::Certificate(_) | Proof::Local | Proof::Nothing, _) => return None,
        };
        let gatekeeper = Arc::clone(&guard.gatekeeper);
        Some(Self { gatekeeper, shown })
    }

    /// Runs a request, and checks the credential for as long as the request or its response lasts.
    pub(super) async fn run(self, request: Request, next: Next) -> Response {
        let (is_read, began) = (request.method() == Method::GET, Instant::now());
        let denied = Arc::new(OnceLock::new());
        let request = request.map(|body| self.watch(body, Arc::clone(&denied), true));
        let response = next.run(request).await;
        let mut denied = denied.get().cloned();
        if is_read && response.status().is_success() && began.elapsed() >= CHECK_EVERY {
            denied = self.check().await.err();
        }
        if let Some(denied) = denied {
            return Problem::from(denied).into_response();
        }
        // An event stream may end at any time. Any other body must break, so that a part is not taken for the whole.
        let content_type = response.headers().get(header::CONTENT_TYPE);
        let breaks = content_type.is_none_or(|value| value != "text/event-stream");
        response.map(|body| self.watch(body, Arc::default(), breaks))
    }

    /// Cuts a streamed body when the credential is withdrawn, and stores the reason. The check at the end of the body keeps an
    /// upload from completing between two periodic checks.
    fn watch(&self, body: Body, denied: Arc<OnceLock<Denied>>, breaks: bool) -> Body {
        if body.size_hint().exact().is_some() {
            return body;
        }
        let (periodic, last, reason) = (self.clone(), self.clone(), Arc::clone(&denied));
        let withdrawn = async move {
            let why = periodic.withdrawn().await;
            reason.get_or_init(|| why);
        };
        let end = async move {
            if denied.get().is_none()
                && let Err(why) = last.check().await
            {
                denied.get_or_init(|| why);
            }
            let why = denied.get().filter(|_| breaks)?;
            Some(Err(axum::Error::new(io::Error::other(why.to_string()))))
        };
        let chunks = body.into_data_stream().take_until(Box::pin(withdrawn));
        let end = stream::once(Box::pin(end)).filter_map(std::future::ready);
        Body::from_stream(chunks.chain(end))
    }

    async fn withdrawn(&self) -> Denied {
        let mut changes = self.gatekeeper.changes();
        loop {
            if let Ok(Err(_closed)) = timeout(CHECK_EVERY, changes.changed()).await {
                sleep(CHECK_EVERY).await;
            }
            if let Err(why) = self.check().await {
                return why;
            }
        }
    }

    async fn check(&self) -> Result<(), Denied> {
        self.gatekeeper.confirm().await?;
        match &self.shown {
            Shown::Token(secret) => self.gatekeeper.token(secret.reveal()).map(drop),
            Shown::Session(principal) => self.gatekeeper.again(principal).map(drop),
            Shown::Certificate(devices, peer) => {
                let asker = by_certificate(devices.as_ref(), peer).await;
                asker.why_not.map_or(Ok(()), Err)
            },
        }
    }
}
