//! Progress of a run: a live view on a terminal, or else a line every ten seconds.

use std::{
    collections::VecDeque,
    fmt::Write as _,
    io::{IsTerminal as _, Write as _, stderr},
    time::Duration,
};

use super::report::{SecondStats, Stage, name};
use crate::{measure::Count, shape::Shape};

const PROGRESS_INTERVAL_SECONDS: f64 = 10.0;
/// Seconds shown in the sparkline.
const SPARKLINE_SECONDS: usize = 40;
/// Width of the progress bar.
const BAR_WIDTH: usize = 30;
/// Sparkline levels, from zero to the recent maximum.
const LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// Counters that should stay at 0.
const ERROR_COUNTS: [Count; 9] = [
    Count::ConnectsFailed,
    Count::ConnectionsLost,
    Count::Unanswered,
    Count::Lost,
    Count::Dropped,
    Count::Doubled,
    Count::Reordered,
    Count::UpdatesRejected,
    Count::FalselyOffline,
];

pub(super) struct Terminal {
    is_interactive: bool,
    devices: u32,
    duration: Duration,
    /// Lines on the screen.
    lines_drawn: usize,
    /// Elapsed seconds at the last progress line.
    last_line_at: f64,
    last_stats: Option<SecondStats>,
    /// Messages of each second.
    recent_rates: VecDeque<u64>,
}

impl Terminal {
    pub(super) fn new(shape: &Shape) -> Self {
        Self {
            is_interactive: stderr().is_terminal(),
            devices: shape.devices,
            duration: shape.duration.duration(),
            lines_drawn: 0,
            last_line_at: 0.0,
            last_stats: None,
            recent_rates: VecDeque::new(),
        }
    }

    /// Redraws the view. `measured_duration` is the elapsed measurement time.
    pub(super) fn show(&mut self, stats: &SecondStats, measured_duration: Duration) {
        if !self.is_interactive {
            if let Some(line) = self.progress_line(stats) {
                eprintln!("{line}");
            }
            return;
        }
        let text = self.text(stats, measured_duration);
        self.clear();
        self.lines_drawn = text.lines().count();
        // Ignore errors from a closed terminal.
        let _write_result = stderr().write_all(text.as_bytes());
        self.last_stats = Some(stats.clone());
    }

    /// Erases the view.
    pub(super) fn clear(&mut self) {
        if self.lines_drawn > 0 {
            let _write_result = write!(stderr(), "\x1b[{}A\x1b[J", self.lines_drawn);
            self.lines_drawn = 0;
        }
    }

    fn progress_line(&mut self, stats: &SecondStats) -> Option<String> {
        if stats.elapsed_seconds < self.last_line_at + PROGRESS_INTERVAL_SECONDS {
            return None;
        }
        self.last_line_at = stats.elapsed_seconds;

        let mut line = format!(
            "{:>5.0} s  {} of {} devices connected, {} messages sent, {} received",
            stats.elapsed_seconds,
            stats.count(Count::Connected),
            self.devices,
            stats.count(Count::Sent),
            stats.count(Count::Received),
        );
        for (count, name) in errors(stats) {
            put(&mut line, format_args!(", {count} {name}"));
        }
        Some(line)
    }

    fn text(&mut self, stats: &SecondStats, measured_duration: Duration) -> String {
        let count = |count| stats.counts.get(&count).copied().unwrap_or_default();
        let rate = |counter| {
            let last = self.last_stats.as_ref();
            let before = last.and_then(|last| last.counts.get(&counter)).copied();
            count(counter).saturating_sub(before.unwrap_or_default())
        };

        let connected = count(Count::Connected);
        let (title, progress) = match stats.stage {
            Stage::Connecting => ("connecting", connected as f64 / f64::from(self.devices)),
            Stage::Measuring => (
                stats.phase.unwrap_or("measuring"),
                measured_duration.as_secs_f64() / self.duration.as_secs_f64(),
            ),
            Stage::Finishing => ("finishing", 1.0),
        };

        let sent = rate(Count::Sent);
        let received = rate(Count::Received);
        self.recent_rates.push_back(sent.max(received));
        if self.recent_rates.len() > SPARKLINE_SECONDS {
            self.recent_rates.pop_front();
        }

        let mut text = format!(
            "{title:<10} {} {:>4.0} s\n{connected:>10} of {} devices connected\n\
             {sent:>10} messages/s sent, {received} received  {}\n",
            bar(progress),
            stats.elapsed_seconds,
            self.devices,
            sparkline(&self.recent_rates)
        );

        if !stats.latencies.is_empty() {
            put(
                &mut text,
                format_args!(
                    "{:>10} {:>10} {:>10} {:>10}\n",
                    "this second", "p50 ms", "p99 ms", "max ms"
                ),
            );
        }
        for (latency, percentiles) in &stats.latencies {
            put(
                &mut text,
                format_args!(
                    "{:>11} {:>10.2} {:>10.2} {:>10.2}\n",
                    name(latency),
                    percentiles.p50_ms,
                    percentiles.p99_ms,
                    percentiles.max_ms
                ),
            );
        }

        for (count, name) in errors(stats) {
            put(&mut text, format_args!("{count:>10} {name}\n"));
        }
        text
    }
}

/// Returns the error counters above 0, with their names.
fn errors(stats: &SecondStats) -> impl Iterator<Item = (u64, String)> {
    ERROR_COUNTS
        .into_iter()
        .map(|counter| (stats.count(counter), name(&counter).replace('_', " ")))
        .filter(|(count, _)| *count > 0)
}

fn put(text: &mut String, part: std::fmt::Arguments<'_>) {
    text.write_fmt(part)
        .expect("writing to a String cannot fail");
}

fn bar(progress: f64) -> String {
    let filled = (progress.clamp(0.0, 1.0) * BAR_WIDTH as f64).round();
    (0..BAR_WIDTH)
        .map(|index| {
            if (index as f64) < filled {
                '━'
            } else {
                '┄'
            }
        })
        .collect()
}

fn sparkline(values: &VecDeque<u64>) -> String {
    let highest = values.iter().copied().max().unwrap_or_default().max(1);
    let level = |value: &u64| {
        let level = value * (LEVELS.len() as u64 - 1) / highest;
        LEVELS.get(usize::try_from(level).unwrap_or_default())
    };
    values.iter().filter_map(level).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn without_a_terminal_a_line_shows_the_progress_every_ten_seconds() {
        let mut terminal = Terminal::new(&Shape::default());
        let lines: Vec<_> = (1..=25)
            .filter_map(|second| {
                terminal.progress_line(&SecondStats {
                    elapsed_seconds: second.into(),
                    stage: Stage::Connecting,
                    phase: None,
                    counts: [(Count::Connected, 70), (Count::ConnectsFailed, 3)].into(),
                    latencies: BTreeMap::new(),
                    server: None,
                })
            })
            .collect();
        assert_eq!(lines.len(), 2);
        assert!(lines[1].starts_with("   20 s  70 of"), "{lines:?}");
        assert!(lines[1].ends_with(", 3 connects failed"), "{lines:?}");
    }

    #[test]
    fn the_view_fits_the_screen_and_shows_errors() {
        let mut terminal = Terminal::new(&Shape::default());
        let mut second = SecondStats {
            elapsed_seconds: 1.0,
            stage: Stage::Measuring,
            phase: None,
            counts: [(Count::Connected, 100), (Count::Sent, 500)].into(),
            latencies: BTreeMap::new(),
            server: None,
        };
        let text = terminal.text(&second, Duration::from_secs(15));
        assert!(
            text.contains("━┄") && text.contains("500 messages/s"),
            "{text}"
        );
        assert!(!text.contains("lost"), "{text}");
        terminal.last_stats = Some(second.clone());
        second.counts = [(Count::Sent, 600), (Count::Lost, 3)].into();
        let text = terminal.text(&second, Duration::from_secs(16));
        assert!(
            text.contains("100 messages/s") && text.contains("3 lost"),
            "{text}"
        );
        assert!(
            text.lines().all(|line| line.chars().count() <= 100),
            "{text}"
        );
    }
}
