//! Publishes what is posted to `/topics/…`.

use std::sync::Arc;

use rumqttc::mqttbytes::{QoS, v4::Publish};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

use super::Shared;

/// Serves one connection until it closes.
pub(super) async fn serve(stream: TcpStream, shared: Arc<Shared>) {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = Vec::new();
        while head.last().is_none_or(|line: &String| line.len() > 2) {
            let mut line = String::new();
            if stream.read_line(&mut line).await.unwrap_or(0) == 0 {
                return;
            }
            head.push(line);
        }
        let length = head
            .iter()
            .find_map(|line| line.strip_prefix("Content-Length: "));
        let mut payload = vec![0; length.unwrap().trim().parse().unwrap()];
        stream.read_exact(&mut payload).await.unwrap();
        let path = head[0].strip_prefix("POST /").unwrap();
        let path = path.split(['?', ' ']).next().unwrap();
        // Other paths have no subscribers.
        let topic = path.strip_prefix("topics/").unwrap_or(path);
        shared.publish(Publish::new(topic, QoS::AtLeastOnce, payload));
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";
        if stream.write_all(response).await.is_err() {
            return;
        }
    }
}
