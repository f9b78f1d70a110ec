//! Tests of the assignment of lanes to runtimes.

use std::thread;

use bytes::Bytes;
use tokio::runtime::Builder;
use umbel_storage::nodes::Reachability;

use super::{
    super::super::{
        BoxFuture, Handler, Service, Transport,
        suite::{A, B, wait_for_reachability},
    },
    *,
};

const WORK_THREAD: &str = "workshop";

/// Responds with the names of the threads that called it and ran its future.
struct ThreadNameHandler;

fn here() -> String {
    thread::current().name().unwrap_or_default().to_owned()
}

impl Handler for ThreadNameHandler {
    fn request(&self, _from: NodeId, _body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let request_thread = here();
        Box::pin(async move {
            tokio::task::yield_now().await;
            Ok(Bytes::from(format!("{request_thread} {}", here())))
        })
    }

    fn notice(&self, _from: NodeId, _body: Bytes) {}
}

#[tokio::test]
async fn f22_device_traffic_uses_the_work_runtime_and_raft_traffic_does_not() {
    let ca = TestCa::new();
    let work_runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name(WORK_THREAD)
        .enable_all()
        .build()
        .unwrap();
    let mut settings = config(&ca, B, Boot(1));
    settings.work_runtime = Some(work_runtime.handle().clone());
    let b = TcpTransport::start(settings).await.unwrap();

    let a = start(&ca, A, Boot(1)).await;
    for service in [Service::Fleet, Service::Control] {
        b.serve(service, Arc::new(ThreadNameHandler));
    }
    introduce(&a, &b);
    wait_for_reachability(&*a, B, Reachability::Connected).await;

    let timeout = Duration::from_secs(10);
    let request = |service| a.request(B, service, Bytes::new(), timeout);
    let response = request(Service::Fleet).await.unwrap();
    assert_eq!(response, format!("{WORK_THREAD} {WORK_THREAD}"));
    let response = request(Service::Control).await.unwrap();
    let response = String::from_utf8_lossy(&response).into_owned();
    assert!(!response.contains(WORK_THREAD), "{response}");

    // Stop both transports before the runtime.
    a.shutdown().await;
    b.shutdown().await;
    work_runtime.shutdown_background();
}
