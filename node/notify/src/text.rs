//! Human-readable content of a notification. It is plain text, which each output format must
//! escape.

use umbel_core::alerts::{Alert, Event, Notification};

/// Maximum alerts that a message lists individually.
const ALERTS_MAX: usize = 10;
/// Maximum message length in UTF-16 units, excluding links. Telegram allows 4,096, and Slack
/// recommends 4,000.
const LENGTH_MAX: usize = 3_600;
/// Number of example devices listed per alert.
const EXAMPLES_SHOWN: usize = 5;

/// A whole message.
pub(crate) struct MessageText {
    /// A single line.
    pub(crate) title: String,
    pub(crate) paragraphs: Vec<Paragraph>,
}

/// The text for one alert.
#[derive(Default)]
pub(crate) struct Paragraph {
    pub(crate) headline: String,
    pub(crate) lines: Vec<String>,
    /// Label and URL.
    pub(crate) links: Vec<(&'static str, String)>,
}

/// Returns console links to view an alert and act on it. Opening a link has no side effect, because
/// mail scanners and chat servers fetch links.
pub(crate) fn links(alert: &Alert, console_url: Option<&str>) -> Vec<(&'static str, String)> {
    let Some(console_url) = console_url else {
        return Vec::new();
    };
    let alert_url = format!("{console_url}/alerts/{}", alert.id);
    let mut links = vec![("Open", alert_url.clone())];
    if alert.is_open() {
        links.push(("Acknowledge", format!("{alert_url}?action=acknowledge")));
        links.push(("Silence", format!("{alert_url}?action=silence")));
    }
    links
}

impl MessageText {
    pub(crate) fn from_notification(
        notification: &Notification,
        console_url: Option<&str>,
    ) -> Self {
        let title = notification.delivery.title.clone();
        let mut paragraphs = Vec::new();
        let mut length = 0;
        for (event, alert) in notification.alerts.iter().take(ALERTS_MAX) {
            let paragraph = Paragraph::from_alert(*event, alert, console_url);
            length += paragraph.length();
            if length > LENGTH_MAX && !paragraphs.is_empty() {
                break;
            }
            paragraphs.push(paragraph);
        }

        let footer = match notification.alerts.len() - paragraphs.len() {
            _ if paragraphs.is_empty() => Some(title.clone()),
            0 => None,
            omitted => Some(format!(
                "and {omitted} more: `umbel ctl alert list` lists them"
            )),
        };
        paragraphs.extend(footer.map(|headline| Paragraph {
            headline,
            links: Vec::from_iter(
                console_url.map(|console_url| ("Open", format!("{console_url}/alerts"))),
            ),
            ..Paragraph::default()
        }));
        Self { title, paragraphs }
    }

    /// Renders the message without markup.
    pub(crate) fn plain_text(&self) -> String {
        self.join_paragraphs(|paragraph| {
            let links = paragraph
                .links
                .iter()
                .map(|(label, url)| format!("{label}: {url}"));
            let text_lines = [&paragraph.headline].into_iter().chain(&paragraph.lines);
            text_lines.cloned().chain(links).collect()
        })
    }

    /// Renders all paragraphs, separated by blank lines.
    pub(crate) fn join_paragraphs(
        &self,
        render_lines: impl Fn(&Paragraph) -> Vec<String>,
    ) -> String {
        let paragraphs = self
            .paragraphs
            .iter()
            .map(|paragraph| render_lines(paragraph).join("\n"));
        paragraphs.collect::<Vec<_>>().join("\n\n")
    }
}

impl Paragraph {
    fn from_alert(event: Event, alert: &Alert, console_url: Option<&str>) -> Self {
        let id = alert.id;
        let evidence = &alert.evidence;
        let mut lines = Vec::new();
        if alert.is_open() {
            let cause = evidence.cause.as_ref();
            lines.extend(
                cause.map(|(cause, detail)| format!("Cause: {} ({detail})", cause.as_str())),
            );
            let examples = evidence.examples.chunks(EXAMPLES_SHOWN).next();
            lines.extend(examples.map(|examples| format!("Among them: {}", examples.join(", "))));
            lines.extend(alert.description.clone());
        } else if event == Event::Resolved {
            let fired_summary = alert.timeline.get(1).and_then(|step| step.detail.as_ref());
            lines.extend(fired_summary.map(|summary| format!("It fired with: {summary}")));
        }

        let until = alert
            .resolved_at
            .map(|at| format!(" until {}", format_timestamp(at)));
        lines.push(format!(
            "Alert {id}, {}, rule {}, since {}{}",
            alert.severity.as_str(),
            alert.rule,
            format_timestamp(alert.since),
            until.unwrap_or_default(),
        ));
        if console_url.is_none() && alert.is_open() {
            lines.push(format!("To acknowledge: umbel ctl alert ack {id}"));
        }

        Self {
            headline: alert.headline(event),
            lines,
            links: links(alert, console_url),
        }
    }

    fn length(&self) -> usize {
        let lines = [&self.headline].into_iter().chain(&self.lines);
        let labels_length: usize = self.links.iter().map(|(label, _)| label.len() + 3).sum();
        labels_length
            + lines
                .map(|line| line.encode_utf16().count() + 2)
                .sum::<usize>()
    }
}

fn format_timestamp(at: umbel_core::time::Timestamp) -> String {
    umbel_core::time::Timestamp::from_millis(at.seconds() * 1000).rfc3339()
}

/// Escapes the three characters that are special in both Slack and Telegram's HTML.
pub(crate) fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}
