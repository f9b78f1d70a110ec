//! One connection after its handshake: reading, writing, and noticing that it is dead.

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
use crate::{LocalHealth, clock::Moment};

/// Frames are collected up to here for one write: a few TLS records.
const WRITE_BYTES: usize = 64 << 10;
/// A body from here on is written from where it lies.
const LARGE_BYTES: usize = 32 << 10;

/// Why a connection is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The other side closed it.
    Closed,
    /// The other side said farewell, and why.
    Farewell(String),
    /// The system broke it.
    Reset(String),
    /// Nothing was heard for too long.
    Silent,
    /// What came are no frames, or not for here.
    Protocol(String),
    /// This side ended it, and why.
    Cut(&'static str),
}

impl End {
    /// A closed label for the counter.
    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::Closed | Self::Farewell(_) => "closed",
            Self::Reset(_) => "reset",
            Self::Silent => "silent",
            Self::Protocol(_) => "protocol",
            Self::Cut(_) => "cut",
        }
    }

    /// Whether the other side's machine ended it: its process may be over.
    pub(super) fn is_reset(&self) -> bool {
        matches!(self, Self::Closed | Self::Farewell(_) | Self::Reset(_))
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("the peer closed the connection"),
            Self::Farewell(why) => write!(f, "the other side is {why}"),
            Self::Reset(error) => f.write_str(error),
            Self::Silent => f.write_str("the peer was silent for too long"),
            Self::Protocol(what) => write!(f, "protocol violation: {what}"),
            Self::Cut(why) => f.write_str(why),
        }
    }
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::Reset(error.to_string())
    }
}

impl From<FrameError> for End {
    fn from(error: FrameError) -> Self {
        Self::Protocol(error.to_string())
    }
}

/// How long nothing may be heard.
#[derive(Clone, Copy)]
pub(super) enum Watch<'a> {
    /// Asks so often, at multiples since then, and gives up when so many questions in a row had no answer. Counted, not
    /// timed: a node that was itself paused hears what waits for it before it judges.
    Ask {
        every: Duration,
        since: Instant,
        missed_max: u32,
        /// Multiplies that number.
        health: &'a LocalHealth,
        /// Nobody needs to know soon: then so seldom.
        rest: Duration,
        is_at_rest: &'a (dyn Fn() -> bool + Sync),
        /// Tells that the rest may be over. Looking for that would wake each node for each of its peers.
        roused: &'a Notify,
    },
    /// Listens so often whether anything came since.
    Listen { every: Duration },
}

impl Watch<'_> {
    /// Looks in a row without a word that are let pass.
    fn missed_max(&self) -> u32 {
        match self {
            Self::Ask {
                missed_max, health, ..
            } => missed_max * health.multiplier(Moment::now()),
            Self::Listen { .. } => 1,
        }
    }
}

/// What is common to both directions of a connection.
pub(super) struct Wire<'a> {
    pub(super) outbox: &'a Outbox,
    pub(super) meters: &'a Meters,
    pub(super) body_bytes_max: usize,
    /// Looks without a word from the other side.
    missed: AtomicU32,
}

impl<'a> Wire<'a> {
    pub(super) fn new(outbox: &'a Outbox, meters: &'a Meters, body_bytes_max: usize) -> Self {
        Self {
            outbox,
            meters,
            body_bytes_max,
            missed: AtomicU32::new(0),
        }
    }

    /// Runs until the connection ends. `take` gets every frame that is not about the connection itself; it may await, but
    /// never for long.
    pub(super) async fn run<S, F>(
        &self,
        stream: S,
        watch: Watch<'_>,
        take: impl FnMut(Frame) -> F,
    ) -> End
    where
        S: AsyncRead + AsyncWrite,
        F: Future<Output = Result<(), End>>,
    {
        let (reader, writer) = tokio::io::split(stream);
        // Reading first: what has arrived counts before silence does.
        tokio::select! {
            biased;
            end = self.read(reader, take) => end,
            end = self.write(writer) => end,
            () = self.watch(watch) => End::Silent,
        }
    }

    async fn read<F: Future<Output = Result<(), End>>>(
        &self,
        mut reader: impl AsyncRead + Unpin,
        mut take: impl FnMut(Frame) -> F,
    ) -> End {
        let mut decoder = Decoder::new(self.body_bytes_max);
        loop {
            match decoder.fill(&mut reader).await {
                Ok(0) => return End::Closed,
                Ok(read) => self.meters.bytes_in.increment(read as u64),
                Err(error) => return error.into(),
            }
            self.missed.store(0, Ordering::Relaxed);
            let mut frames = 0;
            loop {
                let frame = match decoder.next() {
                    Ok(Some(frame)) => frame,
                    Ok(None) => break,
                    Err(error) => return error.into(),
                };
                frames += 1;
                let taken = match frame {
                    Frame::Ping(id) => {
                        self.outbox.signal(Frame::Pong(id));
                        Ok(())
                    },
                    Frame::Pong(_) => Ok(()),
                    Frame::Goaway(why) => Err(End::Farewell(why)),
                    Frame::Request { .. } | Frame::Notice { .. } | Frame::Answer { .. } => {
                        take(frame).await
                    },
                };
                if let Err(end) = taken {
                    return end;
                }
            }
            self.meters.frames_in.increment(frames);
        }
    }

    async fn write(&self, mut writer: impl AsyncWrite + Unpin) -> End {
        let mut frames = Vec::new();
        let mut buffer = Vec::new();
        loop {
            self.outbox.collect(WRITE_BYTES, &mut frames);
            if frames.is_empty() {
                self.outbox.ready().await;
                // Whoever is about to queue something gets the chance to be in the same write.
                tokio::task::yield_now().await;
                continue;
            }
            let farewell = frames.iter().any(|frame| matches!(frame, Frame::Goaway(_)));
            self.meters.frames_out.increment(frames.len() as u64);
            if let Err(error) = self.put(&mut writer, &mut frames, &mut buffer).await {
                return error.into();
            }
            if farewell {
                drop(writer.shutdown().await);
                return End::Cut("stopping");
            }
        }
    }

    async fn put(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        frames: &mut Vec<Frame>,
        buffer: &mut Vec<u8>,
    ) -> io::Result<()> {
        let mut bytes = 0;
        for frame in frames.drain(..) {
            let body = frame.head(buffer);
            if body.len() < LARGE_BYTES {
                buffer.extend_from_slice(&body);
                continue;
            }
            bytes += buffer.len() + body.len();
            self.meters.wrote(2);
            writer.write_all(buffer).await?;
            buffer.clear();
            for piece in body.chunks(WRITE_BYTES) {
                writer.write_all(piece).await?;
                // On a slow network a ping waits long behind a large body. That the network takes the body is a sign of
                // life meanwhile: of a dead one it takes no more than the system's buffer.
                self.missed.store(0, Ordering::Relaxed);
            }
        }
        if !buffer.is_empty() {
            bytes += buffer.len();
            self.meters.wrote(1);
            writer.write_all(buffer).await?;
        }
        buffer.clear();
        buffer.shrink_to(2 * WRITE_BYTES);
        self.meters.bytes_out.increment(bytes as u64);
        writer.flush().await
    }

    /// Ends when the other side is taken for dead.
    async fn watch(&self, watch: Watch<'_>) {
        let now = Instant::now();
        let (every, first) = match watch {
            Watch::Ask { every, since, .. } => (every, next_multiple(since, every, now)),
            Watch::Listen { every } => (every, now + every),
        };
        let mut ticks = interval_at(first, every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut rests_since = None;
        let mut has_looked = false;
        for id in 0.. {
            ticks.tick().await;
            let has_heard = self.missed.load(Ordering::Relaxed) == 0;
            if let Watch::Ask {
                since,
                rest,
                is_at_rest,
                roused,
                ..
            } = watch
            {
                let until =
                    *rests_since.get_or_insert_with(Instant::now) + rest.saturating_sub(every);
                if is_at_rest() && has_heard && Instant::now() < until {
                    let _is_over = timeout_at(until, roused.notified()).await;
                    ticks.reset_at(next_multiple(since, every, Instant::now()));
                    has_looked = false;
                    continue;
                }
                rests_since = None;
            }
            if self.missed.fetch_add(1, Ordering::Relaxed) >= watch.missed_max() {
                return;
            }
            // Whoever was heard since the last look is there, and is asked at the next one.
            let is_there = has_heard && std::mem::replace(&mut has_looked, true);
            if matches!(watch, Watch::Ask { .. }) && !is_there {
                self.outbox.signal(Frame::Ping(id));
            }
        }
    }
}

/// The next moment at a multiple of a distance since some other.
fn next_multiple(since: Instant, every: Duration, now: Instant) -> Instant {
    let passed = now.saturating_duration_since(since).as_nanos() / every.as_nanos().max(1);
    let times = u32::try_from(passed + 1).unwrap_or(u32::MAX);
    let next = since + every.saturating_mul(times);
    if next > now { next } else { now + every }
}

/// A connection as others hold it.
pub(super) struct Conn {
    pub(super) outbox: Outbox,
    cut: tokio::sync::watch::Sender<Option<&'static str>>,
}

impl Conn {
    pub(super) fn new(outbox: Outbox) -> Arc<Self> {
        Arc::new(Self {
            outbox,
            cut: tokio::sync::watch::Sender::new(None),
        })
    }

    /// Ends it from this side.
    pub(super) fn cut(&self, why: &'static str) {
        self.cut.send_replace(Some(why));
    }

    /// Waits until this side ends it.
    pub(super) async fn is_cut(&self) -> End {
        let mut cut = self.cut.subscribe();
        let why = match cut.wait_for(Option::is_some).await {
            Ok(why) => *why,
            Err(_) => None,
        };
        End::Cut(why.unwrap_or("the connection is no longer needed"))
    }
}
