//! Draws the history of one figure as an SVG line.

use std::fmt::Write;

use askama::Template;
use operations::status::History;

use super::grouped;

/// A chart covers at least this many seconds, so that the first samples are not stretched over its whole width.
const MIN_SECONDS: u32 = 300;
/// A lower peak is drawn as if it were this high, so that small values do not look alarming.
const MIN_TOP: f32 = 10.0;

/// In the path, x is a point's age in seconds, and y is its value as a percentage of the peak. Both are negated, so the
/// line extends left and up. The line has a gap wherever the value is unknown.
#[derive(Template)]
#[template(path = "chart.html")]
pub(super) struct Chart {
    seconds: u32,
    path: String,
    caption: String,
}

/// `unit` follows the peak in the caption.
pub(super) fn chart(title: &str, unit: &str, history: &History) -> Chart {
    let known = || history.points().filter_map(|(age, value)| Some((age, value?)));
    let peak = known().map(|(_, value)| value).reduce(f32::max);
    let top = peak.unwrap_or_default().max(MIN_TOP);
    let (mut path, mut is_joined) = (String::new(), false);
    for (age, value) in history.points() {
        if let Some(value) = value {
            let (command, y) = (if is_joined { 'L' } else { 'M' }, value * 100.0 / top);
            // `h0` makes a single point visible.
            let _infallible = write!(path, "{command}-{age},-{y:.0}{}", if is_joined { "" } else { "h0" });
        }
        is_joined = value.is_some();
    }
    let observed = known().next().map_or(0, |(age, _)| age);
    let period = if observed < 60 {
        format!("{} s", observed.max(10))
    } else {
        format!("{} min", observed.div_ceil(60))
    };
    let caption = match peak {
        Some(peak) => format!("{title}: peak {}{unit} in the last {period}", grouped(peak.round())),
        None => format!("{title}: unknown"),
    };
    Chart { seconds: observed.max(MIN_SECONDS), path, caption }
}
