//! Charts as SVG, drawn without a script.

use std::fmt::{self, Write as _};

const WIDTH: f64 = 720.0;
const HEIGHT: f64 = 220.0;
const LEFT: f64 = 64.0;
const RIGHT: f64 = 12.0;
const TOP: f64 = 12.0;
const BOTTOM: f64 = 24.0;
/// Longer series are downsampled to their peaks.
const POINTS_MAX: usize = 600;

/// A value over time.
pub(super) struct Line<'a> {
    pub(super) name: &'a str,
    /// Seconds since the start, and values.
    pub(super) points: Vec<(f64, f64)>,
}

/// Scale of the Y axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scale {
    /// From 0 up.
    Linear,
    /// Base 10, for latencies.
    Logarithmic,
}

/// Maps times and values to SVG coordinates.
struct Plane {
    scale: Scale,
    end_seconds: f64,
    /// Grid line values. The first and last are the axis limits.
    ticks: Vec<f64>,
}

/// Draws time series, with a marker at the start of each stage.
pub(super) fn draw(
    lines: &[Line<'_>],
    scale: Scale,
    end_seconds: f64,
    stages: &[(f64, &str)],
) -> String {
    let plane = Plane::fit_to_lines(lines, scale, end_seconds);
    let mut svg = format!(r#"<svg viewBox="0 0 {WIDTH} {HEIGHT}" role="img">"#);
    svg += &plane.axes();

    let bottom = HEIGHT - BOTTOM;
    let top = TOP + 10.0;
    for (x, name) in stages {
        let x = plane.x(*x);
        let (label_x, anchor) = if x < WIDTH * 0.85 {
            (x + 4.0, "start")
        } else {
            (x - 4.0, "end")
        };
        append_fmt(
            &mut svg,
            format_args!(
                r#"<line class="stage" x1="{x:.1}" x2="{x:.1}" y1="{TOP}" y2="{bottom}"/><text x="{label_x:.1}" y="{top}" text-anchor="{anchor}">{name}</text>"#
            ),
        );
    }

    for (index, line) in lines.iter().enumerate() {
        let points = downsample(&line.points).into_iter();
        let points = points.map(|(x, value)| format!("{:.1},{:.1}", plane.x(x), plane.y(value)));
        let mut points: Vec<_> = points.collect();
        if points.len() == 1 {
            // A line from a point to itself is a dot.
            points.extend_from_within(..);
        }

        let points = points.join(" ");
        let name = line.name;
        append_fmt(
            &mut svg,
            format_args!(
                r#"<polyline class="line l{index}" points="{points}"><title>{name}</title></polyline>"#
            ),
        );
    }
    svg + "</svg>"
}

impl Plane {
    fn fit_to_lines(lines: &[Line<'_>], scale: Scale, end_seconds: f64) -> Self {
        let values = || {
            let points = lines.iter().flat_map(|line| &line.points);
            points.map(|(_, value)| *value)
        };
        let highest = values().fold(0.0, f64::max);
        let lowest = values()
            .filter(|value| *value > 0.0)
            .fold(f64::MAX, f64::min);

        Self {
            scale,
            end_seconds,
            ticks: match scale {
                Scale::Linear => linear_ticks(highest),
                Scale::Logarithmic => logarithmic_ticks(lowest, highest),
            },
        }
    }

    fn x(&self, seconds: f64) -> f64 {
        LEFT + seconds / self.end_seconds * (WIDTH - LEFT - RIGHT)
    }

    fn y(&self, value: f64) -> f64 {
        let low = self.ticks.first().copied().unwrap_or_default();
        let high = self.ticks.last().copied().unwrap_or(1.0);
        let share = match self.scale {
            Scale::Linear => value / high,
            Scale::Logarithmic => (value.max(low) / low).log10() / (high / low).log10(),
        };
        HEIGHT - BOTTOM - share * (HEIGHT - TOP - BOTTOM)
    }

    fn axes(&self) -> String {
        let mut svg = String::new();
        let right = WIDTH - RIGHT;
        let label_x = LEFT - 6.0;
        let label_y = HEIGHT - 6.0;

        for tick in &self.ticks {
            let position = self.y(*tick);
            let label = format_compact(*tick);
            let middle = position + 4.0;
            append_fmt(
                &mut svg,
                format_args!(
                    r#"<line class="grid" x1="{LEFT}" x2="{right}" y1="{position:.1}" y2="{position:.1}"/><text class="y" x="{label_x}" y="{middle:.1}">{label}</text>"#
                ),
            );
        }

        for tick in linear_ticks(self.end_seconds)
            .into_iter()
            .filter(|tick| *tick <= self.end_seconds)
        {
            let position = self.x(tick);
            let label = format_compact(tick);
            append_fmt(
                &mut svg,
                format_args!(r#"<text class="x" x="{position:.1}" y="{label_y}">{label} s</text>"#),
            );
        }
        svg
    }
}

fn append_fmt(svg: &mut String, part: fmt::Arguments<'_>) {
    svg.write_fmt(part)
        .expect("writing to a String cannot fail");
}

/// Downsamples to the maximum of each bucket.
fn downsample(points: &[(f64, f64)]) -> Vec<(f64, f64)> {
    let buckets = points.chunks(points.len().div_ceil(POINTS_MAX).max(1));
    let highest = buckets.filter_map(|bucket| bucket.iter().max_by(|a, b| a.1.total_cmp(&b.1)));
    highest.copied().collect()
}

/// From 0 to at least `highest` in three to six round steps.
fn linear_ticks(highest: f64) -> Vec<f64> {
    let highest = if highest > 0.0 { highest } else { 1.0 };
    let power = 10_f64.powf((highest / 5.0).log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].map(|step| step * power);
    let step = steps
        .into_iter()
        .find(|step| highest / step <= 5.0)
        .unwrap_or(highest);

    let mut ticks = vec![0.0];
    while ticks.last().is_some_and(|last| *last < highest) {
        ticks.push(step * ticks.len() as f64);
    }
    ticks
}

/// Powers of ten around the values.
fn logarithmic_ticks(lowest: f64, highest: f64) -> Vec<f64> {
    if highest <= 0.0 {
        return vec![0.1, 1.0];
    }
    let first_exponent = lowest.log10().floor();
    let steps = (highest.log10().ceil() - first_exponent).max(1.0);
    let mut ticks = vec![10_f64.powf(first_exponent)];
    while (ticks.len() as f64) <= steps {
        ticks.push(10_f64.powf(first_exponent + ticks.len() as f64));
    }
    ticks
}

/// A number with at most four digits and a unit.
pub(super) fn format_compact(value: f64) -> String {
    let (value, unit) = match value {
        v if v >= 1e9 => (v / 1e9, "G"),
        v if v >= 1e6 => (v / 1e6, "M"),
        v if v >= 1e4 => (v / 1e3, "k"),
        v => (v, ""),
    };
    let digits = if value >= 100.0 || value.fract() == 0.0 {
        0
    } else if value >= 1.0 {
        1
    } else {
        3
    };

    let text = format!("{value:.digits$}");
    let text = if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.')
    } else {
        &text
    };
    format!("{text}{unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_round_and_hold_all_values() {
        let ticks: Vec<_> = linear_ticks(10.0).into_iter().map(format_compact).collect();
        assert_eq!(ticks, ["0", "2", "4", "6", "8", "10"]);
        for highest in [0.0, 0.3, 1.0, 7.0, 33.0, 20_000.0, 1e6] {
            let ticks = linear_ticks(highest);
            assert!((3..=7).contains(&ticks.len()), "{highest}: {ticks:?}");
            assert!(*ticks.last().unwrap() >= highest);
        }
        let ticks: Vec<_> = logarithmic_ticks(0.3, 250.0)
            .into_iter()
            .map(format_compact)
            .collect();
        assert_eq!(ticks, ["0.1", "1", "10", "100", "1000"]);
    }

    #[test]
    fn numbers_are_short() {
        let written = [0.0, 0.25, 3.12, 250.0, 9999.0, 12_500.0, 2e6].map(format_compact);
        assert_eq!(written, ["0", "0.25", "3.1", "250", "9999", "12.5k", "2M"]);
    }

    #[test]
    fn downsampling_keeps_peaks() {
        let mut points: Vec<_> = (0..10_000).map(|at| (f64::from(at), 1.0)).collect();
        points[777].1 = 50.0;
        let thinned = downsample(&points);
        assert!(thinned.len() <= POINTS_MAX);
        assert!(thinned.contains(&(777.0, 50.0)));
    }
}
