//! An established connection: reading, writing and failure detection.

use std::{
    fmt,
    future::Future,
    io,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    sync::Notify,
    time::{Instant, MissedTickBehavior, interval_at, timeout_at},
};

use super::{
    super::metrics::Meters,
    frame::{Decoder, Frame, FrameError},
    outbox::Outbox,
};
use crate::{LocalHealth, clock::BootInstant};

/// Target size of a coalesced write: a few TLS records.
const WRITE_BYTES: usize = 64 << 10;
/// Bodies of at least this size are written without copying.
const LARGE_BYTES: usize = 32 << 10;

/// The reason why a connection closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// The other side closed it.
    Closed,
    /// The peer sent `Goaway` with this reason.
    Goaway(String),
    /// The stream ended without a TLS shutdown, as when the peer is killed.
    Eof,
    /// An I/O error.
    Reset(String),
    /// The keepalive timed out.
    Silent,
    /// An invalid or unexpected frame.
    Protocol(String),
    /// Closed locally for this reason.
    Cut(&'static str),
}

impl CloseReason {
    /// The metric label.
    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::Closed | Self::Goaway(_) => "closed",
            Self::Eof | Self::Reset(_) => "reset",
            Self::Silent => "silent",
            Self::Protocol(_) => "protocol",
            Self::Cut(_) => "cut",
        }
    }

    /// Returns `true` if the peer's host closed the connection, so its process may have exited.
    pub(super) fn is_reset(&self) -> bool {
        self.is_closed_by_peer() || matches!(self, Self::Reset(_))
    }

    pub(super) fn is_closed_by_peer(&self) -> bool {
        matches!(self, Self::Closed | Self::Goaway(_) | Self::Eof)
    }
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed | Self::Eof => f.write_str("the peer closed the connection"),
            Self::Goaway(reason) => write!(f, "the other side is {reason}"),
            Self::Reset(error) => f.write_str(error),
            Self::Silent => f.write_str("the peer was silent for too long"),
            Self::Protocol(detail) => write!(f, "protocol violation: {detail}"),
            Self::Cut(reason) => f.write_str(reason),
        }
    }
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return Self::Eof;
        }
        Self::Reset(error.to_string())
    }
}

impl From<FrameError> for CloseReason {
    fn from(error: FrameError) -> Self {
        Self::Protocol(error.to_string())
    }
}

/// Keepalive mode of a connection.
#[derive(Clone, Copy)]
pub(super) enum Keepalive<'a> {
    /// Pings at multiples of `interval` after `since`, and fails after `missed_max` unanswered pings.
    /// Misses are counted instead of timed, so a paused node reads its pending data first.
    Ping {
        interval: Duration,
        since: Instant,
        missed_max: u32,
        /// Scales `missed_max`.
        health: &'a LocalHealth,
        /// Ping interval while fast failure detection is not needed.
        idle_interval: Duration,
        is_idle: &'a (dyn Fn() -> bool + Sync),
        /// Signals that fast detection may be needed again. Polling for that would wake each node
        /// once per peer.
        wakeup: &'a Notify,
    },
    /// Sends no pings, and checks for incoming data at this interval.
    Listen { interval: Duration },
}

impl Keepalive<'_> {
    /// Number of consecutive silent intervals that are tolerated.
    fn missed_max(&self) -> u32 {
        match self {
            Self::Ping {
                missed_max, health, ..
            } => missed_max * health.multiplier(BootInstant::now()),
            Self::Listen { .. } => 1,
        }
    }
}

/// State shared by the reader and the writer of a connection.
pub(super) struct ConnectionIo<'a> {
    pub(super) outbox: &'a Outbox,
    pub(super) meters: &'a Meters,
    pub(super) body_bytes_max: usize,
    /// Consecutive intervals without data from the peer.
    missed_intervals: AtomicU32,
}

impl<'a> ConnectionIo<'a> {
    pub(super) fn new(outbox: &'a Outbox, meters: &'a Meters, body_bytes_max: usize) -> Self {
        Self {
            outbox,
            meters,
            body_bytes_max,
            missed_intervals: AtomicU32::new(0),
        }
    }

    /// Runs until the connection ends. `on_frame` receives all non-control frames and must not
    /// await for long.
    pub(super) async fn run<S, F>(
        &self,
        stream: S,
        keepalive: Keepalive<'_>,
        on_frame: impl FnMut(Frame) -> F,
    ) -> CloseReason
    where
        S: AsyncRead + AsyncWrite,
        F: Future<Output = Result<(), CloseReason>>,
    {
        let (reader, writer) = tokio::io::split(stream);
        // Read first, so that pending data counts before the keepalive check.
        tokio::select! {
            biased;
            end = self.read(reader, on_frame) => end,
            end = self.write(writer) => end,
            () = self.run_keepalive(keepalive) => CloseReason::Silent,
        }
    }

    async fn read<F: Future<Output = Result<(), CloseReason>>>(
        &self,
        mut reader: impl AsyncRead + Unpin,
        mut on_frame: impl FnMut(Frame) -> F,
    ) -> CloseReason {
        let mut decoder = Decoder::new(self.body_bytes_max);
        loop {
            match decoder.fill(&mut reader).await {
                Ok(0) => return CloseReason::Closed,
                Ok(received_bytes) => self.meters.bytes_in.increment(received_bytes as u64),
                Err(error) => return error.into(),
            }
            self.missed_intervals.store(0, Ordering::Relaxed);

            let mut frame_count = 0;
            loop {
                let frame = match decoder.next() {
                    Ok(Some(frame)) => frame,
                    Ok(None) => break,
                    Err(error) => return error.into(),
                };
                frame_count += 1;

                let result = match frame {
                    Frame::Ping(id) => {
                        self.outbox.signal(Frame::Pong(id));
                        Ok(())
                    },
                    Frame::Pong(_) => Ok(()),
                    Frame::Goaway(reason) => Err(CloseReason::Goaway(reason)),
                    Frame::Request { .. } | Frame::Notice { .. } | Frame::Response { .. } => {
                        on_frame(frame).await
                    },
                };
                if let Err(reason) = result {
                    return reason;
                }
            }
            self.meters.frames_in.increment(frame_count);
        }
    }

    async fn write(&self, mut writer: impl AsyncWrite + Unpin) -> CloseReason {
        let mut frames = Vec::new();
        let mut buffer = Vec::new();
        loop {
            self.outbox.collect(WRITE_BYTES, &mut frames);
            if frames.is_empty() {
                self.outbox.ready().await;
                // Yield so that other senders can join this write.
                tokio::task::yield_now().await;
                continue;
            }

            let has_goaway = frames.iter().any(|frame| matches!(frame, Frame::Goaway(_)));
            self.meters.frames_out.increment(frames.len() as u64);
            if let Err(error) = self
                .write_frames(&mut writer, &mut frames, &mut buffer)
                .await
            {
                return error.into();
            }
            if has_goaway {
                drop(writer.shutdown().await);
                return CloseReason::Cut("stopping");
            }
        }
    }

    async fn write_frames(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        frames: &mut Vec<Frame>,
        buffer: &mut Vec<u8>,
    ) -> io::Result<()> {
        let mut written_bytes = 0;
        for frame in frames.drain(..) {
            let body = frame.write_header(buffer);
            if body.len() < LARGE_BYTES {
                buffer.extend_from_slice(&body);
                continue;
            }

            written_bytes += buffer.len() + body.len();
            self.meters.count_writes(2);
            writer.write_all(buffer).await?;
            buffer.clear();
            for chunk in body.chunks(WRITE_BYTES) {
                writer.write_all(chunk).await?;
                // On a slow network, pings queue behind a large body. Write progress counts as
                // liveness, because a dead peer accepts only one socket buffer.
                self.missed_intervals.store(0, Ordering::Relaxed);
            }
        }

        if !buffer.is_empty() {
            written_bytes += buffer.len();
            self.meters.count_writes(1);
            writer.write_all(buffer).await?;
        }
        buffer.clear();
        buffer.shrink_to(2 * WRITE_BYTES);
        self.meters.bytes_out.increment(written_bytes as u64);
        writer.flush().await
    }

    /// Returns when the keepalive times out.
    async fn run_keepalive(&self, keepalive: Keepalive<'_>) {
        let now = Instant::now();
        let (interval, first_tick) = match keepalive {
            Keepalive::Ping {
                interval,
                since: origin,
                ..
            } => (interval, next_multiple(origin, interval, now)),
            Keepalive::Listen { interval } => (interval, now + interval),
        };
        let mut ticks = interval_at(first_tick, interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);

        let mut idle_since = None;
        let mut has_checked = false;
        for ping_id in 0.. {
            ticks.tick().await;
            let has_received = self.missed_intervals.load(Ordering::Relaxed) == 0;
            if let Keepalive::Ping {
                since: origin,
                idle_interval,
                is_idle,
                wakeup,
                ..
            } = keepalive
            {
                let idle_until = *idle_since.get_or_insert_with(Instant::now)
                    + idle_interval.saturating_sub(interval);
                if is_idle() && has_received && Instant::now() < idle_until {
                    let _elapsed = timeout_at(idle_until, wakeup.notified()).await;
                    ticks.reset_at(next_multiple(origin, interval, Instant::now()));
                    has_checked = false;
                    continue;
                }
                idle_since = None;
            }

            if self.missed_intervals.fetch_add(1, Ordering::Relaxed) >= keepalive.missed_max() {
                return;
            }
            // Skip the ping if data arrived since the last tick.
            let is_alive = has_received && std::mem::replace(&mut has_checked, true);
            if matches!(keepalive, Keepalive::Ping { .. }) && !is_alive {
                self.outbox.signal(Frame::Ping(ping_id));
            }
        }
    }
}

/// Returns the next multiple of `interval` after `now`, counted from `origin`.
fn next_multiple(origin: Instant, interval: Duration, now: Instant) -> Instant {
    let elapsed_intervals =
        now.saturating_duration_since(origin).as_nanos() / interval.as_nanos().max(1);
    let multiple = u32::try_from(elapsed_intervals + 1).unwrap_or(u32::MAX);
    let next = origin + interval.saturating_mul(multiple);
    if next > now { next } else { now + interval }
}

/// Shared handle to a connection.
pub(super) struct Conn {
    pub(super) outbox: Outbox,
    close_signal: tokio::sync::watch::Sender<Option<&'static str>>,
}

impl Conn {
    pub(super) fn new(outbox: Outbox) -> Arc<Self> {
        Arc::new(Self {
            outbox,
            close_signal: tokio::sync::watch::Sender::new(None),
        })
    }

    /// Closes the connection locally.
    pub(super) fn close(&self, reason: &'static str) {
        self.close_signal.send_replace(Some(reason));
    }

    /// Waits until the connection is closed locally.
    pub(super) async fn wait_for_close(&self) -> CloseReason {
        let mut close_signal = self.close_signal.subscribe();
        let reason = match close_signal.wait_for(Option::is_some).await {
            Ok(reason) => *reason,
            Err(_) => None,
        };
        CloseReason::Cut(reason.unwrap_or("the connection is no longer needed"))
    }
}
