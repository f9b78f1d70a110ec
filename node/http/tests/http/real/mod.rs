//! Flows that span the HTTP API, the AWS API, the broker and storage.

mod clients;
mod data;
mod limits;

use std::time::Duration;

use axum::Router;
use serde_json::Value;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use umbel_core::policy::Policy;
use umbel_http::Limits;

use crate::{
    node::{TIMEOUT, TestNode},
    support::{TestResponse, aws_as, call, unauthenticated_router},
};

struct Fixture {
    api: Router,
    aws: Router,
    node: TestNode,
    _stop: watch::Sender<bool>,
}

impl Fixture {
    async fn new() -> Self {
        let node = TestNode::with_policy(Policy::open()).await;
        let (stop, stopped) = watch::channel(false);
        Self {
            aws: aws_as("anybody", &node),
            api: unauthenticated_router(&node, &Limits::default(), stopped),
            node,
            _stop: stop,
        }
    }

    async fn get(&self, uri: &str) -> TestResponse {
        call(&self.api, "GET", uri, &[], "").await
    }

    async fn send(
        &self,
        method: &str,
        uri: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> TestResponse {
        call(&self.api, method, uri, headers, body.to_owned()).await
    }

    /// Polls `uri` until the response satisfies `condition`.
    async fn eventually(&self, uri: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let wait = async {
            loop {
                let response = self.get(uri).await;
                if response.status == 200 && condition(&response.json()) {
                    return response.json();
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, wait).await.expect("in time")
    }
}
