//! Finds the gaps of a live event stream. On request, fills them from the change log.
//!
//! The [`LogMark`] of each event lets a reader keep a cursor without reading the log. A gap shows
//! in the marks, in the stream, or as a shard that stays ahead of the cursor.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use tokio::time::sleep;
use umbel_actors::{
    FleetRouter,
    changes::{ByShard, Entry, LogMark, ShardError},
    ports::BoxFuture,
};
use umbel_core::{
    changes::{Cursor, Position},
    ids::ShardId,
    time::Timestamp,
};

use super::{Change, Event, EventStream, FeedItem, FeedService, heads::read_heads};
use crate::access::StreamPrincipal;

/// Also the time that a live event has to arrive, before the reader takes it from the log.
const HEAD_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const PAGE_SIZE: usize = 500;
const REPLAYED_CLIENTS_MAX: usize = 10_000;

/// A reader's request.
#[derive(Clone)]
pub struct StreamOptions {
    pub kind: Option<String>,
    pub client: Option<String>,
    /// Puts a cursor into each ID, and replays gaps. Otherwise IDs are numbers, as before 0.4.
    pub is_resumable: bool,
}

impl StreamOptions {
    pub fn includes(&self, event: &Event) -> bool {
        let kind = event.change.name();
        self.kind.as_ref().is_none_or(|expected| expected == kind)
            && self
                .client
                .as_ref()
                .is_none_or(|expected| *expected == event.client)
    }
}

/// An item with its SSE ID.
pub struct Frame {
    /// The sequence number, or `SEQUENCE.RUN.CURSOR` in a resumable stream with a change log.
    pub id: String,
    /// `None` only advances the reader's ID.
    pub item: Option<FeedItem>,
    /// An event comes from the log, and is within the reader's scope. A gap is filled from the log.
    pub is_replayed: bool,
}

/// The parts of a `Last-Event-ID`.
struct ResumePoint {
    sequence: u64,
    /// The sequence number belongs to this process.
    is_local: bool,
    cursor: Option<Cursor>,
}

impl ResumePoint {
    /// Also accepts a sequence number or a cursor alone. Any other text causes a lag notice.
    fn parse(id: &str, run_id: &str) -> Self {
        let mut parts = id.split('.');
        Self {
            sequence: parts.next().and_then(|text| text.parse().ok()).unwrap_or(0),
            is_local: parts.next().is_none_or(|text| text == run_id),
            cursor: Cursor::parse(parts.next().unwrap_or(id)),
        }
    }
}

impl FeedService {
    /// Streams the events after `last_id`, or from now.
    pub fn resume(
        &self,
        last_id: Option<&str>,
        options: StreamOptions,
        principal: StreamPrincipal,
    ) -> BoxFuture<'static, BoxStream<'static, Frame>> {
        let resume_point = last_id.map(|id| ResumePoint::parse(id, &self.run_id));
        let after = resume_point.as_ref().map(|resume_point| {
            if resume_point.is_local {
                resume_point.sequence
            } else {
                0
            }
        });
        let heads = stream::unfold(Arc::clone(&self.heads), |heads| async move {
            sleep(HEAD_CHECK_INTERVAL).await;
            let positions = heads.get(HEAD_CHECK_INTERVAL / 2).await;
            Some((positions, heads))
        });

        let mut reader = Reader {
            router: self.router.clone(),
            principal,
            options,
            progress_id: String::new(),
            live_events: self.events(after),
            heads: heads.boxed(),
            run_id: self.run_id.clone(),
            live_sequence: after.unwrap_or_else(|| self.position().saturating_sub(1)),
            sent_sequence: 0,
            cursor: Cursor::unknown(self.router.shard_count()),
            shards: BTreeMap::new(),
            shards_to_replay: BTreeSet::new(),
            replayed_presence: BTreeMap::new(),
            ready_frames: VecDeque::new(),
        };

        Box::pin(async move {
            reader.start(resume_point).await;
            let frames = stream::unfold(reader, |mut reader| async move {
                Some((reader.next().await?, reader))
            });
            frames.boxed()
        })
    }
}

#[derive(Default)]
struct ShardState {
    /// Live events up to this offset are duplicates.
    replayed_offset: u64,
    /// The highest offset among the live events since the last gap.
    highest_offset: u64,
    /// The end of the log at the previous check.
    head: Position,
}

struct Reader {
    router: FleetRouter,
    principal: StreamPrincipal,
    options: StreamOptions,
    /// The ID at the previous check of the heads.
    progress_id: String,
    live_events: EventStream,
    heads: BoxStream<'static, ByShard<Position>>,
    run_id: String,
    live_sequence: u64,
    sent_sequence: u64,
    /// All changes before it were sent.
    cursor: Cursor,
    shards: BTreeMap<ShardId, ShardState>,
    shards_to_replay: BTreeSet<ShardId>,
    /// Keeps a late `stale`, which is not in the log, from following a newer presence.
    replayed_presence: BTreeMap<String, Timestamp>,
    ready_frames: VecDeque<Frame>,
}

impl Reader {
    async fn start(&mut self, resume_point: Option<ResumePoint>) {
        let Some(resume_point) = resume_point else {
            for (shard, head) in read_heads(&self.router).await {
                self.cursor.set(shard, head.unwrap_or_default());
            }
            return;
        };

        self.sent_sequence = resume_point.sequence;
        let cursor = resume_point
            .cursor
            .filter(|cursor| self.options.is_resumable && cursor.shards() == self.cursor.shards());
        for (shard, position) in cursor.iter().flat_map(Cursor::positions) {
            self.set_replayed(shard, position);
        }
    }

    async fn next(&mut self) -> Option<Frame> {
        while self.ready_frames.is_empty() {
            if !self.shards_to_replay.is_empty() {
                self.replay().await;
                continue;
            }
            tokio::select! {
                biased;
                item = self.live_events.next() => match item? {
                    FeedItem::Event(event) if self.options.is_resumable => self.on_event(event),
                    FeedItem::Event(event) => self.forward(event),
                    FeedItem::Lagged { next } if self.options.is_resumable => self.on_lag(next),
                    FeedItem::Lagged { next } => self.report_gap(next),
                },
                heads = self.heads.next() => self.on_heads(heads?),
            }
        }
        self.ready_frames.pop_front()
    }

    /// Sends a live event of a stream without replay, after a notice if its mark shows a gap.
    fn forward(&mut self, event: Event) {
        if let Some(mark) = &event.mark
            && !self.advance(mark, false)
        {
            self.report_gap(event.sequence);
            self.advance(mark, false);
        }
        self.live_sequence = event.sequence;
        self.push(FeedItem::Event(event), false);
    }

    /// One notice covers all shards, because the reader reloads its data.
    fn report_gap(&mut self, next_sequence: u64) {
        self.cursor = Cursor::unknown(self.cursor.shards());
        self.shards.clear();
        self.shards_to_replay.clear();
        self.live_sequence = next_sequence.saturating_sub(1);
        self.push(
            FeedItem::Lagged {
                next: next_sequence,
            },
            false,
        );
    }

    fn on_event(&mut self, event: Event) {
        self.live_sequence = event.sequence;
        let should_send = if let Some(mark) = &event.mark {
            // Only the log knows whether a deleted device was in the scope.
            let needs_log = event.change == Change::Deleted && {
                let scope = self.principal.change_scope();
                scope.is_partial() && scope.is_replayable()
            };
            self.advance(mark, needs_log)
        } else {
            let replayed_at = self.replayed_presence.get(&event.client);
            !matches!(event.change, Change::Presence { .. })
                || replayed_at.is_none_or(|at| *at <= event.at.0)
        };

        if should_send {
            self.sent_sequence = event.sequence;
            self.push(FeedItem::Event(event), false);
        }
    }

    /// Returns `false` for an event that was replayed, or will be.
    fn advance(&mut self, mark: &LogMark, needs_log: bool) -> bool {
        let position = self.cursor.get(mark.shard);
        let state = self.shards.entry(mark.shard).or_default();
        let is_same_log = position.tag == mark.end.tag;
        if is_same_log && mark.end.offset <= state.replayed_offset {
            return false;
        }

        let is_contiguous = is_same_log
            && mark.before.complete <= position.offset
            && mark.before.highest <= position.offset.max(state.highest_offset);
        if position.is_known() && (needs_log || !is_contiguous) {
            self.schedule_replay(mark.shard);
            return false;
        }

        state.highest_offset = state
            .highest_offset
            .max(mark.before.highest)
            .max(mark.end.offset);
        let offset = position.offset.max(mark.complete);
        self.cursor.set(mark.shard, Position { offset, ..mark.end });
        true
    }

    fn on_lag(&mut self, next_sequence: u64) {
        self.live_sequence = next_sequence.saturating_sub(1);
        let known_positions = self
            .cursor
            .positions()
            .filter(|(_, position)| position.is_known());
        for (shard, _) in known_positions.collect::<Vec<_>>() {
            self.schedule_replay(shard);
        }
        self.push(
            FeedItem::Lagged {
                next: next_sequence,
            },
            self.shards_to_replay.len() == self.cursor.shards(),
        );
    }

    /// Finds the commits whose owner failed before it published them, and retries failed replays.
    fn on_heads(&mut self, heads: ByShard<Position>) {
        for (shard, head) in heads {
            let Ok(head) = head else { continue };
            let position = self.cursor.get(shard);
            let state = self.shards.entry(shard).or_default();
            let previous_head = std::mem::replace(&mut state.head, head);

            // A commit with an unknown outcome holds the cursor back, and only a replay moves it.
            let seen_offset = if self.options.is_resumable {
                position.offset
            } else {
                position.offset.max(state.highest_offset)
            };
            if !position.is_known() {
                self.cursor.set(shard, previous_head);
            } else if position.tag != head.tag || seen_offset < previous_head.offset {
                self.schedule_replay(shard);
            }
        }

        if self.options.is_resumable {
            self.push_progress();
        } else if !self.shards_to_replay.is_empty() {
            self.report_gap(self.live_sequence.saturating_add(1));
        }
    }

    /// Keeps the ID of a reader current while its filter or its scope hides all events.
    fn push_progress(&mut self) {
        let id = self.id();
        if self.sends_cursor() && id != self.progress_id {
            self.progress_id.clone_from(&id);
            self.ready_frames.push_back(Frame {
                id,
                item: None,
                is_replayed: false,
            });
        }
    }

    fn schedule_replay(&mut self, shard: ShardId) {
        self.shards.entry(shard).or_default().highest_offset = 0;
        self.shards_to_replay.insert(shard);
    }

    fn set_replayed(&mut self, shard: ShardId, position: Position) {
        self.cursor.set(shard, position);
        self.shards.entry(shard).or_default().replayed_offset = position.offset;
    }

    async fn replay(&mut self) {
        let shards = Vec::from_iter(std::mem::take(&mut self.shards_to_replay));
        let scope = self.principal.change_scope();
        let pages = match self.router.change_log() {
            Ok(log) if scope.is_replayable() => {
                log.read_shards(shards, &self.cursor, &scope, PAGE_SIZE)
                    .await
            },
            Ok(_) | Err(_) => shards
                .into_iter()
                .map(|shard| (shard, Err(ShardError::Off)))
                .collect(),
        };

        let mut has_loss = false;
        for (shard, page) in pages {
            match page {
                Ok(page) => {
                    for entry in page.entries {
                        self.push_entry(shard, &entry);
                    }
                    self.set_replayed(shard, page.next);
                    self.shards_to_replay.extend(page.has_more.then_some(shard));
                },
                Err(ShardError::Refused(_)) => {},
                Err(ShardError::Expired | ShardError::Foreign | ShardError::Off) => {
                    self.cursor.set(shard, Position::default());
                    self.shards.remove(&shard);
                    if !std::mem::replace(&mut has_loss, true) {
                        let next_sequence = self.live_sequence.saturating_add(1);
                        self.push(
                            FeedItem::Lagged {
                                next: next_sequence,
                            },
                            false,
                        );
                    }
                },
            }
        }
    }

    fn push_entry(&mut self, shard: ShardId, entry: &Entry) {
        self.cursor.set(shard, entry.id.log.at(entry.id.offset));
        // A client that resumes by the number alone must not skip a live event.
        self.sent_sequence = self.sent_sequence.saturating_add(1).min(self.live_sequence);
        let Some(event) = Event::from_record(&entry.record, self.sent_sequence) else {
            return;
        };

        if matches!(event.change, Change::Presence { .. } | Change::Deleted) {
            if self.replayed_presence.len() >= REPLAYED_CLIENTS_MAX {
                self.replayed_presence.pop_first();
            }
            self.replayed_presence
                .insert(event.client.clone(), event.at.0);
        }
        self.push(FeedItem::Event(event), true);
    }

    fn sends_cursor(&self) -> bool {
        self.options.is_resumable
            && self
                .cursor
                .positions()
                .any(|(_, position)| position.is_known())
    }

    fn id(&self) -> String {
        if self.sends_cursor() {
            format!("{}.{}.{}", self.live_sequence, self.run_id, self.cursor)
        } else {
            self.live_sequence.to_string()
        }
    }

    fn push(&mut self, item: FeedItem, is_replayed: bool) {
        // A cursor is costly to encode. Without one, the scope filter needs all events to track devices.
        if let FeedItem::Event(event) = &item
            && !self.options.includes(event)
            && self.sends_cursor()
        {
            return;
        }

        let id = self.id();
        self.ready_frames.push_back(Frame {
            id,
            item: Some(item),
            is_replayed,
        });
    }
}
