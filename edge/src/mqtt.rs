//! One MQTT 5 connection with a blocking interface.
//!
//! It never reconnects or resends: retries are up to the disk queue. Only one packet is unacknowledged at a time, so the next
//! message cannot overtake one that the server rejects temporarily.

use std::{sync::Arc, thread, time::Duration};

use parking_lot::Mutex;
use rumqttc::{
    NetworkOptions, Outgoing, TlsConfiguration, Transport,
    v5::{
        AsyncClient, ClientError, ConnectionError, Event, EventLoop, MqttOptions, StateError,
        mqttbytes::{
            self, QoS,
            v5::{
                ConnectReturnCode, DisconnectReasonCode, Filter, Packet, PubAck, PubAckReason,
                SubscribeReasonCode,
            },
        },
    },
};
use rustls::ClientConfig;
use serde_json::Value;
use tokio::sync::Notify;

use crate::{
    Error, Result, address::Broker, clock::Clock, error::sanitize_line, monitor::Monitor,
    tls::ConnectionFailure,
};

/// Short enough for the NAT timeouts of mobile networks.
const KEEP_ALIVE: Duration = Duration::from_mins(1);
/// More than the largest shadow with its metadata.
const INCOMING_BYTES_MAX: u32 = 1 << 20;
/// rumqttc preallocates memory for this many packets. Its default is 65,535.
const IN_FLIGHT: u16 = 4;
/// Maximum size of a PUBLISH packet without its topic and payload.
const HEADER_BYTES: usize = 10;
/// Timeout for sending DISCONNECT.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Receives the topic and payload of each message that is not a response. Must not block.
pub(crate) type Inbox = Box<dyn Fn(&str, &[u8]) + Send>;

/// A connection. Dropping it disconnects.
pub(crate) struct MqttConnection {
    client: AsyncClient,
    shared: Arc<ConnectionShared>,
    /// Held from sending a packet until its acknowledgment.
    send_lock: Mutex<()>,
    server: String,
    timeout: Duration,
}

/// State that callers share with the connection's thread.
#[derive(Default)]
struct ConnectionShared {
    state: Monitor<State>,
    close_signal: Notify,
    clock: Arc<Clock>,
}

#[derive(Default)]
struct State {
    /// The server's maximum packet size. Set when the server accepts the connection.
    packet_bytes_max: Option<usize>,
    /// The client ID, if the server assigned it.
    assigned_id: Option<String>,
    close_reason: Option<ConnectionFailure>,
    acknowledgement: Option<Result<()>>,
    waiters: Vec<Waiter>,
    last_waiter_id: u64,
}

/// A request that waits for its response.
struct Waiter {
    id: u64,
    accepted_topic: String,
    rejected_topic: String,
    token: Option<Value>,
    response: Option<Result<Value>>,
}

impl MqttConnection {
    /// Starts to connect. [`MqttConnection::wait_open`] returns the result.
    pub(crate) fn dial(
        broker: &Broker,
        tls: Arc<ClientConfig>,
        clock: &Arc<Clock>,
        client_id: &str,
        timeout: Duration,
        on_message: Inbox,
    ) -> Result<Self> {
        let mut network = NetworkOptions::new();
        network.set_tcp_nodelay(true);
        let mut options = MqttOptions::new(client_id, &broker.host, broker.port);
        options
            .set_transport(Transport::tls_with_config(TlsConfiguration::Rustls(tls)))
            .set_network_options(network)
            .set_clean_start(true)
            .set_keep_alive(KEEP_ALIVE)
            .set_connection_timeout(timeout.as_secs().max(1))
            .set_max_packet_size(Some(INCOMING_BYTES_MAX))
            .set_outgoing_inflight_upper_limit(IN_FLIGHT);
        let (client, event_loop) = AsyncClient::new(options, IN_FLIGHT.into());

        let server = broker.to_string();
        let to_error =
            |error: std::io::Error| ConnectionFailure::from_error(&error).into_error(&server);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().map_err(to_error)?;

        let shared = Arc::new(ConnectionShared {
            clock: Arc::clone(clock),
            ..ConnectionShared::default()
        });
        let thread_shared = Arc::clone(&shared);
        let serve = move || {
            let close_reason = runtime.block_on(thread_shared.serve(event_loop, &on_message));
            thread_shared.close_with(close_reason);
            // Do not wait for a DNS lookup that may still be running.
            runtime.shutdown_background();
        };
        let thread = thread::Builder::new().name("umbel-mqtt".to_owned());
        thread.spawn(serve).map_err(to_error)?;

        Ok(Self {
            client,
            shared,
            send_lock: Mutex::new(()),
            server,
            timeout,
        })
    }

    pub(crate) fn wait_open(&self) -> Result<()> {
        self.wait(Duration::MAX, |state| {
            state.packet_bytes_max.map(|_| Ok(()))
        })
    }

    pub(crate) fn assigned_id(&self) -> Option<String> {
        self.shared.state.with(|state| state.assigned_id.clone())
    }

    /// Waits until the connection closes, and returns the reason.
    pub(crate) fn wait_closed(&self) -> Error {
        loop {
            if let Err(error) = self.wait::<()>(Duration::MAX, |_| None) {
                return error;
            }
        }
    }

    /// Subscribes. Subscriptions that the policy denies are logged and skipped.
    pub(crate) fn subscribe(&self, filters: &[String]) -> Result<()> {
        let filters = filters
            .iter()
            .map(|filter| Filter::new(filter, QoS::AtLeastOnce));
        self.send_and_await_ack(|| self.client.try_subscribe_many(filters).map_err(Box::new))
    }

    /// Publishes with QoS 1, and waits for the acknowledgment.
    pub(crate) fn publish(&self, topic: &str, payload: Vec<u8>) -> Result<()> {
        let max_bytes = self.shared.state.with(|state| state.packet_bytes_max);
        let packet_bytes = topic.len() + payload.len() + HEADER_BYTES;
        if let Some(max_bytes) = max_bytes.filter(|max_bytes| packet_bytes > *max_bytes) {
            let reason = format!(
                "the message has {packet_bytes} bytes, and the server accepts at most {max_bytes}"
            );
            return Err(Error::refused(413, &reason));
        }

        let qos = QoS::AtLeastOnce;
        self.send_and_await_ack(|| {
            self.client
                .try_publish(topic, qos, false, payload)
                .map_err(Box::new)
        })
    }

    /// Sends an AWS-style request. The response arrives on the subtopic `accepted` or `rejected`.
    pub(crate) fn request(&self, topic: &str, body: &Value) -> Result<Value> {
        let response_topic = |outcome| format!("{topic}/{outcome}");
        self.request_on(topic, body, response_topic)
    }

    /// Sends a request. `response_topic` builds the response topics from `accepted` and `rejected`.
    pub(crate) fn request_on(
        &self,
        topic: &str,
        body: &Value,
        response_topic: impl Fn(&'static str) -> String,
    ) -> Result<Value> {
        let id = self.shared.state.with(|state| {
            state.last_waiter_id += 1;
            state.waiters.push(Waiter {
                id: state.last_waiter_id,
                accepted_topic: response_topic("accepted"),
                rejected_topic: response_topic("rejected"),
                token: client_token(body).cloned(),
                response: None,
            });
            state.last_waiter_id
        });

        let response = self.publish(topic, body.to_string().into_bytes());
        let response = response.and_then(|()| {
            self.wait(self.timeout, |state| {
                let mut waiters = state.waiters.iter_mut();
                waiters.find(|waiter| waiter.id == id)?.response.take()
            })
        });

        let remove_waiter = |state: &mut State| state.waiters.retain(|waiter| waiter.id != id);
        self.shared.state.with(remove_waiter);
        response
    }

    /// Sends DISCONNECT if possible, and closes the connection.
    pub(crate) fn close(&self) {
        let is_open =
            |state: &mut State| state.packet_bytes_max.is_some() && state.close_reason.is_none();
        if self.shared.state.with(is_open) && self.client.try_disconnect().is_ok() {
            drop(self.wait::<()>(DISCONNECT_TIMEOUT, |_| None));
        }
        self.shared.close_with(closed());
    }

    fn send_and_await_ack(
        &self,
        send: impl FnOnce() -> Result<(), Box<ClientError>>,
    ) -> Result<()> {
        let _guard = self.send_lock.lock();
        self.shared.state.with(|state| state.acknowledgement = None);
        if let Err(error) = send() {
            self.shared
                .close_with(ConnectionFailure::Unreachable(error.to_string()));
        }

        let result = self.wait(self.timeout, |state| state.acknowledgement.take());
        if matches!(result, Err(Error::Timeout { .. })) {
            // A late acknowledgment would be mistaken for that of the next packet.
            let reason = "it does not acknowledge".to_owned();
            self.shared
                .close_with(ConnectionFailure::Unreachable(reason));
        }
        result
    }

    fn wait<T>(
        &self,
        timeout: Duration,
        mut check: impl FnMut(&mut State) -> Option<Result<T>>,
    ) -> Result<T> {
        let result = self.shared.state.wait(timeout, |state| {
            check(state).or_else(|| Some(Err(state.close_reason.clone()?.into_error(&self.server))))
        });
        let timed_out = || Error::timeout(format_args!("an answer of {}", self.server));
        result.ok_or_else(timed_out)?
    }
}

impl Drop for MqttConnection {
    fn drop(&mut self) {
        self.close();
    }
}

impl ConnectionShared {
    /// Closes the connection. Only the first reason is kept.
    fn close_with(&self, reason: ConnectionFailure) {
        self.state.update(|state| {
            state.close_reason.get_or_insert(reason);
        });
        self.close_signal.notify_one();
    }

    async fn serve(&self, mut event_loop: EventLoop, on_message: &Inbox) -> ConnectionFailure {
        let mut is_open = false;
        loop {
            let event = tokio::select! {
                event = Box::pin(event_loop.poll()) => event,
                () = self.close_signal.notified() => return closed(),
            };

            match event {
                Ok(Event::Incoming(packet)) => {
                    is_open = true;
                    self.handle_packet(packet, on_message);
                },
                Ok(Event::Outgoing(Outgoing::Disconnect)) => return closed(),
                Ok(Event::Outgoing(_)) => {},
                Err(error) => {
                    // Process the packets received before the error. They may explain it, for
                    // example with a rejection.
                    for event in event_loop.state.events.drain(..) {
                        if let Event::Incoming(packet) = event {
                            self.handle_packet(packet, on_message);
                        }
                    }
                    return failure(&error, is_open);
                },
            }
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "rumqttc deals with the other packets"
    )]
    fn handle_packet(&self, packet: Packet, on_message: &Inbox) {
        match packet {
            Packet::ConnAck(ack) => {
                let (packet_bytes_max, assigned_id) = ack
                    .properties
                    .map_or_default(|ack| (ack.max_packet_size, ack.assigned_client_identifier));
                let packet_bytes_max = packet_bytes_max
                    .and_then(|packet_bytes_max| usize::try_from(packet_bytes_max).ok());
                let packet_bytes_max = Some(packet_bytes_max.unwrap_or(usize::MAX));
                self.state.update(|state| {
                    state.packet_bytes_max = packet_bytes_max;
                    state.assigned_id = assigned_id;
                });
            },
            Packet::PubAck(ack) => {
                let result = Some(check_puback(&ack));
                self.state.update(|state| state.acknowledgement = result);
            },
            Packet::SubAck(ack) => {
                let codes = ack.return_codes.iter();
                let denied = codes.filter(|code| !matches!(code, SubscribeReasonCode::Success(_)));
                let denied = denied.count();
                if denied > 0 {
                    tracing::warn!(
                        refused = denied,
                        "the device's policy denies some subscriptions"
                    );
                }
                self.state
                    .update(|state| state.acknowledgement = Some(Ok(())));
            },
            Packet::Publish(message) => {
                let topic = String::from_utf8_lossy(&message.topic);
                let complete = |state: &mut State| {
                    state.complete_request(&topic, &message.payload, &self.clock)
                };
                if !self.state.update(complete) {
                    on_message(&topic, &message.payload);
                }
            },
            _ => {},
        }
    }
}

/// File streams abbreviate their field names.
fn client_token(body: &Value) -> Option<&Value> {
    body.get("clientToken").or_else(|| body.get("c"))
}

impl State {
    /// Passes a message to the request that waits for it, if any.
    fn complete_request(&mut self, topic: &str, payload: &[u8], clock: &Clock) -> bool {
        let waiters = self.waiters.iter_mut();
        let mut waiters = waiters
            .filter(|waiter| {
                waiter.response.is_none()
                    && (waiter.accepted_topic == topic || waiter.rejected_topic == topic)
            })
            .peekable();
        if waiters.peek().is_none() {
            return false;
        }

        let body: Value = serde_json::from_slice(payload).unwrap_or_default();
        let token = client_token(&body);
        // The server rejects an oversized request without parsing it, so the response has no client
        // token.
        let is_oversized = token.is_none() && body.get("code").is_some_and(|code| code == 413);
        let Some(waiter) = waiters.find(|waiter| is_oversized || waiter.token.as_ref() == token)
        else {
            return false;
        };

        if let Some(seconds) = body.get("timestamp").and_then(Value::as_i64) {
            clock.record_server_time(seconds.saturating_mul(1000));
        }
        waiter.response = Some(if waiter.accepted_topic == topic {
            Ok(body)
        } else {
            Err(rejection_error(&body))
        });
        true
    }
}

fn closed() -> ConnectionFailure {
    ConnectionFailure::Unreachable("this device has closed the connection".to_owned())
}

fn check_puback(ack: &PubAck) -> Result<()> {
    let status = match ack.reason {
        PubAckReason::Success | PubAckReason::NoMatchingSubscribers => return Ok(()),
        PubAckReason::NotAuthorized => 403,
        PubAckReason::TopicNameInvalid | PubAckReason::PayloadFormatInvalid => 400,
        PubAckReason::QuotaExceeded => 429,
        PubAckReason::UnspecifiedError
        | PubAckReason::ImplementationSpecificError
        | PubAckReason::PacketIdentifierInUse => 503,
    };

    let reason = ack.properties.as_ref();
    let reason = reason.and_then(|ack| ack.reason_string.clone());
    let reason = reason.unwrap_or_else(|| format!("{:?}", ack.reason));
    Err(Error::refused(status, &reason))
}

/// Parses an error response. Shadows, jobs, commands and provisioning use different field names.
fn rejection_error(body: &Value) -> Error {
    let first_string_field =
        |names: &[&str]| names.iter().find_map(|name| body.get(name)?.as_str());
    let mut status_fields = ["code", "statusCode"].into_iter();
    let numeric_status =
        status_fields.find_map(|name| u16::try_from(body.get(name)?.as_u64()?).ok());

    let code = first_string_field(&["code", "errorCode", "error", "o"]);
    let status = numeric_status.unwrap_or(match code {
        Some("InternalError" | "DataConflict") => 503,
        Some("RequestThrottled") => 429,
        Some("ResourceNotFound") => 404,
        Some("InvalidStateTransition" | "TerminalStateReached" | "VersionMismatch") => 409,
        _ => 400,
    });

    let message = first_string_field(&["message", "errorMessage", "m"]).or(code);
    Error::refused(status, message.unwrap_or("no reason is given"))
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other errors need no explanation"
)]
fn failure(error: &ConnectionError, was_open: bool) -> ConnectionFailure {
    use ConnectReturnCode::{BadClientId, Banned, ClientIdentifierNotValid, NotAuthorized};

    let unreachable = |reason: &str| ConnectionFailure::Unreachable(reason.to_owned());
    let failure = match error {
        ConnectionError::ConnectionRefused(
            code @ (NotAuthorized | Banned | BadClientId | ClientIdentifierNotValid),
        ) => {
            return ConnectionFailure::Denied(format!(
                "{code:?}; its certificate may be revoked or inactive, or belong to another device ID"
            ));
        },
        ConnectionError::ConnectionRefused(code) => {
            return unreachable(&format!("temporarily refused: {code:?}"));
        },
        ConnectionError::Timeout(_) | ConnectionError::MqttState(StateError::AwaitPingResp) => {
            return unreachable("no answer in time");
        },
        ConnectionError::MqttState(StateError::ServerDisconnect {
            reason_code,
            reason_string,
        }) => {
            let detail = sanitize_line(reason_string.as_deref().unwrap_or_default());
            return match reason_code {
                DisconnectReasonCode::SessionTakenOver => {
                    unreachable("another client has connected with this device's id")
                },
                code => {
                    unreachable(format!("it ended the connection: {code:?} {detail}").trim_end())
                },
            };
        },
        ConnectionError::MqttState(StateError::Deserialization(mqttbytes::Error::Io(error))) => {
            ConnectionFailure::from_error(error)
        },
        ConnectionError::MqttState(_) => ConnectionFailure::from_error(error),
        other => return ConnectionFailure::from_error(other),
    };

    match failure {
        // As on AWS, a certificate that is pending activation gets a closed connection without a
        // CONNACK.
        ConnectionFailure::Unreachable(_) if !was_open => unreachable(
            "it closed the connection without an answer; the certificate may wait for activation",
        ),
        other => other,
    }
}
