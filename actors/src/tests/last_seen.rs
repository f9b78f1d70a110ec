//! Shadow requests of a device without presence.

use bytes::Bytes;
use umbel_core::{
    changes::{Author, AuthorKind},
    shadow::{Origin, Request, Verb},
};

use super::{device, request, router::net::TestCluster};
use crate::caller;

#[tokio::test]
async fn a_read_through_any_node_puts_only_its_own_device_in_service() {
    let net = TestCluster::new(3).await;
    let id = device("d");
    for node in 1..=3 {
        let router = net.router(node);
        Box::pin(router.create_device(&id, Bytes::new()))
            .await
            .unwrap();

        for (reader, is_in_service) in [("other", false), ("d", true)] {
            let get = Request {
                origin: Origin::Http,
                ..request(Verb::Get, "")
            };
            let author = Author::new(AuthorKind::Device, reader);
            caller::with_author(author, Box::pin(router.shadow(&id, get)))
                .await
                .unwrap();
            let view = Box::pin(router.device(&id)).await.unwrap().unwrap();
            assert_eq!(view.record.is_in_service(), is_in_service, "node {node}");
        }
        Box::pin(router.delete_device(&id, None)).await.unwrap();
    }
}
