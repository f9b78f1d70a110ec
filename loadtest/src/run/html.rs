//! Renders the report as a self-contained HTML page, without scripts or external resources.

use std::fmt::Write as _;

use super::{
    chart::{Line, Scale, draw, format_compact},
    report::{Report, SecondStats, Stage, name},
    totals::Percentiles,
};
use crate::measure::{Count, Latency};

const STYLE: &str = include_str!("report.css");

/// Draws the page.
pub(super) fn page(report: &Report, timeline: &[SecondStats], title: &str) -> String {
    let title = escape(title);
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width\">\
         <title>{title}</title><style>{STYLE}</style></head><body><h1>{title}</h1>"
    );
    append_fmt(
        &mut page,
        format_args!("<p>{}</p>", escape(&report.shape.about)),
    );
    page += &verdict(report);
    page += &findings(report);
    page += &tiles(report);

    let stages = stages(timeline);
    let end_seconds = timeline
        .last()
        .map_or(1.0, |last| last.elapsed_seconds.max(1.0));
    for chart in charts(timeline) {
        let svg = draw(&chart.lines, chart.scale, end_seconds, &stages);
        append_fmt(
            &mut page,
            format_args!(
                "<figure><figcaption>{}{}</figcaption>{svg}</figure>",
                chart.title,
                legend(&chart.lines)
            ),
        );
    }

    page += &tables(report);
    page += "</body></html>\n";
    page
}

struct Chart<'a> {
    title: &'static str,
    scale: Scale,
    lines: Vec<Line<'a>>,
}

fn verdict(report: &Report) -> String {
    let (class, text) = match report.failure_reason() {
        Some(reason) => ("bad", escape(&reason)),
        None if !report.findings.is_empty() => ("good", "All checks passed.".to_owned()),
        None if count(report, Count::Received) > 0 => {
            ("good", "Every acknowledged message arrived.".to_owned())
        },
        None => return String::new(),
    };
    format!("<p class=\"verdict {class}\">{text}</p>")
}

/// Renders the targets and results.
fn findings(report: &Report) -> String {
    if report.findings.is_empty() {
        return String::new();
    }

    let mut text = "<table><tr><th><th><th>expected<th>measured".to_owned();
    for finding in &report.findings {
        let symbol = finding.status_symbol();
        let title = escape(&finding.title);
        let target = escape(&finding.target);
        let actual = escape(&finding.actual);
        append_fmt(
            &mut text,
            format_args!("<tr><td>{symbol}<td>{title}<td>{target}<td>{actual}"),
        );
    }
    text + "</table>"
}

/// Renders the headline numbers.
fn tiles(report: &Report) -> String {
    let mut tiles = vec![
        (
            format!("{} of {}", report.connected, report.devices),
            "devices connected".to_owned(),
        ),
        (format!("{:.0} s", report.seconds), "measured".to_owned()),
    ];
    for (latency, percentiles) in &report.latencies {
        if !matches!(latency, Latency::Send) {
            tiles.push((
                format!("{} ms", format_compact(percentiles.p99_ms)),
                format!("{}, 99 %", name(latency)),
            ));
        }
    }

    if let Some(server) = &report.server
        && report.findings.is_empty()
    {
        let bytes_per_device = server.resident_bytes as f64 / f64::from(report.devices.max(1));
        tiles.push((
            format!("{} B", format_compact(bytes_per_device.round())),
            "server memory a device".to_owned(),
        ));
        tiles.push((
            format!("{:.1} s", server.cpu_seconds),
            "server CPU time".to_owned(),
        ));
    }

    let tiles = tiles
        .iter()
        .map(|(value, label)| format!("<div><b>{value}</b>{label}</div>"));
    let tiles = tiles.collect::<Vec<_>>().concat();
    format!("<section class=\"tiles\">{tiles}</section>")
}

/// Returns the start time of each stage or phase.
fn stages(timeline: &[SecondStats]) -> Vec<(f64, &'static str)> {
    let stage_start = |stage, name| {
        let first = timeline.iter().find(|second| second.stage == stage);
        first.map(|second| (second.elapsed_seconds, name))
    };
    let mut stages = vec![stage_start(Stage::Measuring, "measuring")];

    let phases = timeline.chunk_by(|second, next| second.phase == next.phase);
    let phases: Vec<_> = phases
        .filter_map(|phase| phase.first())
        .filter_map(|first| Some((first.elapsed_seconds, first.phase?)))
        .collect();
    if !phases.is_empty() {
        stages = phases.into_iter().map(Some).collect();
    }

    stages.push(stage_start(Stage::Finishing, "finishing"));
    stages.into_iter().flatten().collect()
}

fn charts(timeline: &[SecondStats]) -> Vec<Chart<'static>> {
    let mut charts = vec![
        Chart {
            title: "Connected devices",
            scale: Scale::Linear,
            lines: vec![line("connected", timeline, |second| {
                Some(count_as_f64(second, Count::Connected))
            })],
        },
        Chart {
            title: "Messages each second",
            scale: Scale::Linear,
            lines: vec![
                rate_line("sent", timeline, Count::Sent),
                rate_line("acknowledged", timeline, Count::Acknowledged),
                rate_line("received", timeline, Count::Received),
            ],
        },
    ];

    let kinds = [
        (Latency::Connect, "Latency of connecting, ms"),
        (Latency::Ping, "Latency of heartbeats, ms"),
        (Latency::Acknowledge, "Latency until acknowledged, ms"),
        (Latency::Deliver, "Latency until delivered, ms"),
        (Latency::Update, "Latency of shadow updates, ms"),
    ];
    for (latency, title) in kinds {
        let latency_line = |name, value: fn(&Percentiles) -> f64| {
            line(name, timeline, |second| {
                second.latencies.get(&latency).map(value)
            })
        };
        let lines = vec![
            latency_line("50 %", |one| one.p50_ms),
            latency_line("99 %", |one| one.p99_ms),
            latency_line("largest", |one| one.max_ms),
        ];
        charts.push(Chart {
            title,
            scale: Scale::Logarithmic,
            lines,
        });
    }
    charts.extend(server_charts(timeline));

    // Omit empty charts.
    for chart in &mut charts {
        chart
            .lines
            .retain(|line| line.points.iter().any(|(_, value)| *value > 0.0));
    }
    charts.retain(|chart| !chart.lines.is_empty());
    charts
}

/// Charts the server's CPU and memory, if its PIDs were given.
fn server_charts(timeline: &[SecondStats]) -> [Chart<'static>; 2] {
    let cpu = timeline.windows(2).filter_map(|pair| {
        let [before, after] = pair else { return None };
        let cpu_seconds = after.server?.cpu_seconds - before.server?.cpu_seconds;
        let span = span(before, after)?;
        Some((after.elapsed_seconds, cpu_seconds / span * 100.0))
    });

    let cpu = Chart {
        title: "Server: CPU, % of a core",
        scale: Scale::Linear,
        lines: vec![Line {
            name: "CPU",
            points: cpu.collect(),
        }],
    };

    let memory = Chart {
        title: "Server: resident memory, MB",
        scale: Scale::Linear,
        lines: vec![line("memory", timeline, |second| {
            Some(second.server?.resident_bytes as f64 / 1e6)
        })],
    };
    [cpu, memory]
}

/// Returns the seconds between two samples, if that is long enough to compute a rate.
fn span(before: &SecondStats, after: &SecondStats) -> Option<f64> {
    let elapsed_seconds = after.elapsed_seconds - before.elapsed_seconds;
    (elapsed_seconds > 0.5).then_some(elapsed_seconds)
}

fn count_as_f64(second: &SecondStats, count: Count) -> f64 {
    second.counts.get(&count).copied().unwrap_or_default() as f64
}

fn line<'a>(
    name: &'a str,
    timeline: &[SecondStats],
    value_of: impl Fn(&SecondStats) -> Option<f64>,
) -> Line<'a> {
    let points = timeline
        .iter()
        .filter_map(|second| Some((second.elapsed_seconds, value_of(second)?)));
    Line {
        name,
        points: points.collect(),
    }
}

/// Computes the per-second rate of a counter.
fn rate_line<'a>(name: &'a str, timeline: &[SecondStats], count: Count) -> Line<'a> {
    let points = timeline.windows(2).filter_map(|pair| {
        let [before, after] = pair else { return None };
        let increase = count_as_f64(after, count) - count_as_f64(before, count);
        let span = span(before, after)?;
        Some((after.elapsed_seconds, increase / span))
    });
    Line {
        name,
        points: points.collect(),
    }
}

fn legend(lines: &[Line<'_>]) -> String {
    if lines.len() < 2 {
        return String::new();
    }
    let names = lines.iter().enumerate();
    let keys =
        names.map(|(index, line)| format!("<span class=\"key l{index}\">{}</span>", line.name));
    keys.collect::<Vec<_>>().concat()
}

fn tables(report: &Report) -> String {
    let mut html = "<h2>Latencies</h2><table><tr><th>from when it was due<th>count<th>50 %<th>90 %<th>99 %<th>99.9 %<th>largest".to_owned();
    for (latency, percentiles) in &report.latencies {
        let values = [
            percentiles.p50_ms,
            percentiles.p90_ms,
            percentiles.p99_ms,
            percentiles.p999_ms,
            percentiles.max_ms,
        ];
        let values = values.map(|ms| format!("<td>{ms:.2} ms")).concat();
        append_fmt(
            &mut html,
            format_args!("<tr><td>{}<td>{}{values}", name(latency), percentiles.count),
        );
    }

    html += "</table><h2>Counts</h2><table>";
    for (counter, number) in &report.counts {
        append_fmt(
            &mut html,
            format_args!("<tr><td>{}<td>{number}", name(counter).replace('_', " ")),
        );
    }
    for (failure, number) in &report.failures {
        append_fmt(
            &mut html,
            format_args!("<tr><td>{}<td>{number}", escape(failure)),
        );
    }

    html += "</table><h2>Close and refusal causes</h2><table>";
    for (title, causes) in report.causes.rows() {
        append_fmt(
            &mut html,
            format_args!("<tr><td>{title}<td>{}", escape(&causes)),
        );
    }
    html += "</table>";

    let shape = toml::to_string(&report.shape).unwrap_or_default();
    append_fmt(
        &mut html,
        format_args!(
            "<h2>What was played</h2><pre>{}</pre><p>{}; {:.0} bytes of memory for each device in the load generator.</p>",
            escape(&shape),
            escape(&report.limits),
            report.generator_bytes_per_device
        ),
    );
    html
}

fn count(report: &Report, count: Count) -> u64 {
    report.counts.get(&count).copied().unwrap_or_default()
}

fn append_fmt(page: &mut String, part: std::fmt::Arguments<'_>) {
    page.write_fmt(part)
        .expect("writing to a String cannot fail");
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
