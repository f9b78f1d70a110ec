//! Helpers to send requests and inspect responses.

use std::{net::Ipv4Addr, sync::Arc};

use axum::{
    Extension, Router,
    body::Body,
    http::{HeaderMap, Request, Response},
};
use bytes::Bytes;
use http_body_util::BodyExt;
use serde_json::Value;
use tokio::sync::watch;
use tower::ServiceExt;
use umbel_http::{
    Limits,
    auth::{Guard, LocalOnlyGatekeeper},
    aws_router, router,
    server::ClientAddress,
};

use crate::node::TestNode;

pub const MERGE: (&str, &str) = ("content-type", "application/merge-patch+json");
pub const JSON: (&str, &str) = ("content-type", "application/json");

/// The HTTP API of a test node, with its stop signal.
pub struct Api {
    pub node: TestNode,
    pub router: Router,
    pub stop: watch::Sender<bool>,
}

impl Api {
    pub async fn new() -> Self {
        Self::with(&Limits::default()).await
    }

    pub async fn with(limits: &Limits) -> Self {
        let node = TestNode::new().await;
        let (stop, stopped) = watch::channel(false);
        let local = Extension(ClientAddress(Ipv4Addr::LOCALHOST.into()));
        let router = unauthenticated_router(&node, limits, stopped).layer(local);
        Self { node, router, stop }
    }

    pub async fn get(&self, uri: &str) -> TestResponse {
        self.send("GET", uri, &[], "").await
    }

    /// Stores a resource of the catalog, and returns its spec.
    pub async fn put_spec(&self, path: &str, spec: Value) -> Value {
        let body = serde_json::json!({ "spec": spec }).to_string();
        let response = self
            .send("PUT", &format!("/api/v1/{path}"), &[JSON], &body)
            .await;
        assert!(response.status < 300, "{response:?}");
        response.json()["spec"].take()
    }

    pub async fn send(
        &self,
        method: &str,
        uri: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> TestResponse {
        call(&self.router, method, uri, headers, body.to_owned()).await
    }
}

/// Builds the API router for local access without authentication.
pub fn unauthenticated_router(
    node: &TestNode,
    limits: &Limits,
    stop: watch::Receiver<bool>,
) -> Router {
    let guard = Guard::without_tls(Arc::new(LocalOnlyGatekeeper::default()));
    router(Arc::clone(&node.services), guard, limits, stop)
}

/// A fully buffered response.
#[derive(Debug)]
pub struct TestResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl TestResponse {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("a JSON body")
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .map_or("", |value| value.to_str().expect("text"))
    }

    /// Asserts that the response is an RFC 9457 problem of the given type, and returns its body.
    #[track_caller]
    pub fn assert_problem(&self, status: u16, slug: &str) -> Value {
        assert_eq!(self.status, status, "{self:?}");
        assert_eq!(self.header("content-type"), "application/problem+json");
        let body = self.json();
        assert_eq!(body["type"], format!("/api/problems/{slug}"));
        assert_eq!(body["status"], status);
        assert_eq!(body["instance"], self.header("x-request-id"));
        assert!(body["title"].is_string());
        body
    }
}

pub async fn call_streaming(
    router: &Router,
    method: &str,
    uri: &str,
    headers: &[(&str, &str)],
    body: impl Into<Body>,
) -> Response<Body> {
    let mut request = Request::builder().method(method).uri(uri);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(body.into()).expect("a valid request");
    router
        .clone()
        .oneshot(request)
        .await
        .expect("routers do not fail")
}

pub async fn call(
    router: &Router,
    method: &str,
    uri: &str,
    headers: &[(&str, &str)],
    body: impl Into<Body>,
) -> TestResponse {
    let (parts, body) = call_streaming(router, method, uri, headers, body)
        .await
        .into_parts();
    let body = body.collect().await.expect("a whole body").to_bytes();
    TestResponse {
        status: parts.status.as_u16(),
        headers: parts.headers,
        body,
    }
}

/// The AWS API, as a device with a valid certificate sees it.
pub fn aws_as(device: &str, node: &TestNode) -> Router {
    aws_router(Arc::clone(&node.services), None, &Limits::default())
        .layer(Extension(node.peer(device)))
}
