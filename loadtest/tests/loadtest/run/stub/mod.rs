//! A stub broker that injects faults for the load test to detect, and counts them.

mod http;
mod shadow;

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use bytes::BytesMut;
use rumqttc::mqttbytes::{
    QoS, matches,
    v4::{
        ConnAck, Connect, ConnectReturnCode, Packet, PingResp, PubAck, Publish, SubAck,
        SubscribeReasonCode,
    },
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split},
    net::TcpListener,
    runtime::Runtime,
    sync::mpsc,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;

/// Capacity of a client's outgoing queue.
const QUEUE: usize = 100_000;
const PACKET_MAX: usize = 1 << 20;

/// The fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// Acknowledges every tenth message without delivering it.
    Loses,
    /// Delivers the second message of each topic twice. A copy of the last message could arrive
    /// after the run has ended.
    Doubles,
    /// Delivers the second message of each topic after the third.
    Swaps,
    /// Delivers every tenth message without its last byte.
    Cuts,
    /// Rejects all clients.
    Refuses,
    /// Disconnects silent clients after the keep-alive instead of 1.5 times that.
    Hasty,
}

/// A running broker; it ends when this is dropped.
pub(crate) struct Stub {
    pub(crate) address: SocketAddr,
    /// Address for publishing over HTTP.
    pub(crate) http: SocketAddr,
    shared: Arc<Shared>,
    _runtime: Runtime,
}

struct Shared {
    fault: Fault,
    /// Number of messages with an injected fault.
    wrong: AtomicU64,
    messages: AtomicU64,
    connects: Mutex<Vec<Connect>>,
    accepted: AtomicU64,
    /// Peak queue length of any client.
    behind: AtomicUsize,
    /// While set, the broker neither reads nor delivers.
    is_still: AtomicBool,
    subscribers: Mutex<Vec<(String, mpsc::Sender<Packet>)>>,
    topics: Mutex<HashMap<String, Topic>>,
}

#[derive(Default)]
struct Topic {
    messages: u32,
    held_back: Option<Publish>,
}

impl Stub {
    pub(crate) fn start(fault: Fault) -> Self {
        Self::start_with(fault, None)
    }

    /// Starts the broker with optional TLS.
    pub(crate) fn start_with(fault: Fault, tls: Option<TlsAcceptor>) -> Self {
        umbel_testbed::raise_file_limit().unwrap();
        let runtime = Runtime::new().unwrap();
        let bind = || runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let (listener, posts) = (bind(), bind());
        let address = listener.local_addr().unwrap();
        let http = posts.local_addr().unwrap();
        let shared = Arc::new(Shared {
            fault,
            wrong: AtomicU64::new(0),
            messages: AtomicU64::new(0),
            connects: Mutex::default(),
            accepted: AtomicU64::new(0),
            behind: AtomicUsize::new(0),
            is_still: AtomicBool::new(false),
            subscribers: Mutex::default(),
            topics: Mutex::default(),
        });
        let all = Arc::clone(&shared);
        runtime.spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                all.accepted.fetch_add(1, Ordering::Relaxed);
                let (all, tls) = (Arc::clone(&all), tls.clone());
                tokio::spawn(async move {
                    match tls {
                        None => serve(stream, all).await,
                        Some(tls) => {
                            if let Ok(stream) = tls.accept(stream).await {
                                serve(stream, all).await;
                            }
                        },
                    }
                });
            }
        });
        let all = Arc::clone(&shared);
        runtime.spawn(async move {
            loop {
                let (stream, _) = posts.accept().await.unwrap();
                tokio::spawn(http::serve(stream, Arc::clone(&all)));
            }
        });
        Self {
            address,
            http,
            shared,
            _runtime: runtime,
        }
    }

    /// Returns the number of messages with an injected fault.
    pub(crate) fn injected_faults(&self) -> u64 {
        self.shared.wrong.load(Ordering::Relaxed)
    }

    /// Returns the number of received messages.
    pub(crate) fn messages(&self) -> u64 {
        self.shared.messages.load(Ordering::Relaxed)
    }

    /// Returns the number of CONNECT packets.
    pub(crate) fn connects(&self) -> u64 {
        self.shared.connects.lock().unwrap().len() as u64
    }

    pub(crate) fn connect_packets(&self) -> Vec<Connect> {
        self.shared.connects.lock().unwrap().clone()
    }

    /// Returns the filters of all subscriptions.
    pub(crate) fn filters(&self) -> Vec<String> {
        let subscribers = self.shared.subscribers.lock().unwrap();
        subscribers
            .iter()
            .map(|(filter, _)| filter.clone())
            .collect()
    }

    /// Returns the number of accepted TCP connections.
    pub(crate) fn accepted(&self) -> u64 {
        self.shared.accepted.load(Ordering::Relaxed)
    }

    /// Returns the peak queue length of any client.
    pub(crate) fn max_backlog(&self) -> usize {
        self.shared.behind.load(Ordering::Relaxed)
    }

    /// Pauses the broker for `duration`.
    pub(crate) fn stall_for(&self, duration: Duration) {
        let started_at = Instant::now();
        self.set_stalled(true);
        while started_at.elapsed() < duration {
            thread::park_timeout(duration.saturating_sub(started_at.elapsed()));
        }
        self.set_stalled(false);
    }

    /// Pauses or resumes the broker.
    pub(crate) fn set_stalled(&self, is_still: bool) {
        self.shared.is_still.store(is_still, Ordering::Relaxed);
    }
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Send + 'static, shared: Arc<Shared>) {
    let (mut reader, mut writer) = split(stream);
    let (sender, mut queue) = mpsc::channel::<Packet>(QUEUE);
    tokio::spawn(async move {
        let mut out = BytesMut::new();
        while let Some(packet) = queue.recv().await {
            out.clear();
            write(&packet, &mut out);
            if writer.write_all(&out).await.is_err() || writer.flush().await.is_err() {
                return;
            }
        }
    });

    let mut bytes = BytesMut::new();
    // Defaults until the CONNECT arrives.
    let (mut idle_timeout, mut will) = (Duration::from_mins(10), None);
    while let Ok(Some(packet)) = timeout(idle_timeout, read(&mut reader, &mut bytes)).await {
        shared.wait_while_stalled().await;
        match packet {
            Packet::Connect(connect) => {
                idle_timeout = Duration::from_millis(u64::from(connect.keep_alive) * 1500);
                if shared.fault == Fault::Hasty {
                    idle_timeout = idle_timeout * 2 / 3;
                }
                will.clone_from(&connect.last_will);
                shared.connects.lock().unwrap().push(connect);

                let code = match shared.fault {
                    Fault::Refuses => ConnectReturnCode::NotAuthorized,
                    _ => ConnectReturnCode::Success,
                };
                shared.send(&sender, Packet::ConnAck(ConnAck::new(code, false)));
            },
            Packet::Subscribe(subscribe) => {
                let code = SubscribeReasonCode::Success(QoS::AtLeastOnce);
                let codes = vec![code; subscribe.filters.len()];
                {
                    let mut subscribers = shared.subscribers.lock().unwrap();
                    let filters = subscribe.filters.into_iter();
                    subscribers.extend(filters.map(|filter| (filter.path, sender.clone())));
                }
                shared.send(&sender, Packet::SubAck(SubAck::new(subscribe.pkid, codes)));
            },
            Packet::PingReq => shared.send(&sender, Packet::PingResp),
            Packet::Publish(publish) => {
                if publish.qos == QoS::AtLeastOnce {
                    shared.send(&sender, Packet::PubAck(PubAck::new(publish.pkid)));
                }
                shared.publish(publish);
            },
            Packet::Disconnect => return,
            _ => {},
        }
    }

    if let Some(will) = will {
        shared.publish(Publish::from_bytes(will.topic, will.qos, will.message));
    }
}

impl Shared {
    async fn wait_while_stalled(&self) {
        while self.is_still.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    fn publish(&self, publish: Publish) {
        let nth = 1 + self.messages.fetch_add(1, Ordering::Relaxed);
        let is_wrong = nth.is_multiple_of(10);
        match self.fault {
            Fault::Loses if is_wrong => self.count_fault(),
            Fault::Doubles => {
                let mut topics = self.topics.lock().unwrap();
                let topic = topics.entry(publish.topic.clone()).or_default();
                topic.messages += 1;
                if topic.messages == 2 {
                    self.count_fault();
                    self.deliver(&publish);
                }
                self.deliver(&publish);
            },
            Fault::Cuts if is_wrong => {
                self.count_fault();
                let mut cut = publish;
                cut.payload.truncate(cut.payload.len() - 1);
                self.deliver(&cut);
            },
            Fault::Swaps => {
                let mut topics = self.topics.lock().unwrap();
                let topic = topics.entry(publish.topic.clone()).or_default();
                topic.messages += 1;
                if topic.messages == 2 {
                    topic.held_back = Some(publish);
                    return;
                }
                self.deliver(&publish);
                if let Some(late) = topic.held_back.take() {
                    self.count_fault();
                    self.deliver(&late);
                }
            },
            _ => self.deliver(&publish),
        }
    }

    fn count_fault(&self) {
        self.wrong.fetch_add(1, Ordering::Relaxed);
    }

    fn deliver(&self, publish: &Publish) {
        for response in shadow::answers(publish) {
            self.deliver(&response);
        }
        for (filter, subscriber) in &*self.subscribers.lock().unwrap() {
            // The library's `matches` rejects topics that start with `$`, even for an identical
            // filter.
            if publish.topic == *filter || matches(&publish.topic, filter) {
                let mut copy = publish.clone();
                copy.pkid = 1;
                self.send(subscriber, Packet::Publish(copy));
            }
        }
    }

    /// Queues a packet. Ignores disconnected clients.
    fn send(&self, client: &mpsc::Sender<Packet>, packet: Packet) {
        let _gone = client.try_send(packet);
        let behind = QUEUE - client.capacity();
        self.behind.fetch_max(behind, Ordering::Relaxed);
    }
}

async fn read(reader: &mut (impl AsyncRead + Unpin), bytes: &mut BytesMut) -> Option<Packet> {
    loop {
        if let Ok(packet) = Packet::read(bytes, PACKET_MAX) {
            return Some(packet);
        }
        if reader.read_buf(bytes).await.ok()? == 0 {
            return None;
        }
    }
}

fn write(packet: &Packet, out: &mut BytesMut) {
    let written = match packet {
        Packet::ConnAck(packet) => packet.write(out),
        Packet::SubAck(packet) => packet.write(out),
        Packet::PubAck(packet) => packet.write(out),
        Packet::Publish(packet) => packet.write(out),
        Packet::PingResp => PingResp.write(out),
        other => panic!("a broker does not send {other:?}"),
    };
    written.unwrap();
}
