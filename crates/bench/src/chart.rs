//! Charts as SVG. Each chart is self-contained: it loads nothing, and has its own style, which follows the
//! light or dark mode of the reader's system.

use serde::Deserialize;

const STYLE: &str = include_str!("chart.css");
/// The width is small, so that the text is readable when a phone scales the chart down.
const WIDTH: f64 = 400.0;
const HEIGHT: f64 = 230.0;
const LEFT: f64 = 52.0;
const RIGHT: f64 = 390.0;
const TOP: f64 = 26.0;
const BOTTOM: f64 = 206.0;

/// Escapes text for HTML and SVG.
pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn svg(title: &str, width: f64, height: f64, content: &str) -> String {
    let title = escape(title);
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" role=\"img\" aria-label=\"{title}\">\n\
         <style>{STYLE}</style>\n{content}</svg>\n"
    )
}

fn text(x: f64, y: f64, class: &str, text: &str) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y:.1}\" class=\"{class}\">{}</text>\n", escape(text))
}

/// One axis of a line chart.
pub(crate) struct Axis {
    from: f64,
    to: f64,
    is_log: bool,
    /// Values that are labelled.
    ticks: Vec<(f64, String)>,
}

impl Axis {
    /// A linear axis from 0 to `to`.
    pub(crate) fn linear(to: f64, unit: &str) -> Self {
        let to = if to > 0.0 { to } else { 1.0 };
        let power = 10_f64.powf((to / 5.0).log10().floor());
        let steps = [1.0, 2.0, 5.0].map(|times| times * power);
        let step = steps.into_iter().find(|step| to / step <= 5.0).unwrap_or(10.0 * power);
        let ticks = (0..=5).map(|at| f64::from(at) * step).filter(|value| *value <= to);
        Self::with_ticks(to, ticks.map(|value| (value, format!("{}{unit}", short(value)))).collect())
    }

    pub(crate) fn with_ticks(to: f64, ticks: Vec<(f64, String)>) -> Self {
        Self { from: 0.0, to, is_log: false, ticks }
    }

    /// A logarithmic axis between two powers of ten that enclose `from` and `to`.
    pub(crate) fn log(from: f64, to: f64, unit: &str) -> Self {
        let first = from.max(1e-3).log10().floor() as i32;
        let last = (to.max(1e-3).log10().ceil() as i32).max(first + 1);
        let ticks = (first..=last).map(|power| 10_f64.powi(power));
        let ticks: Vec<(f64, String)> =
            ticks.map(|value| (value, format!("{}{unit}", short(value)))).collect();
        Self { from: 10_f64.powi(first), to: 10_f64.powi(last), is_log: true, ticks }
    }

    /// The position of a value: 0 at the start of the axis, 1 at its end.
    fn share(&self, value: f64) -> f64 {
        let share = if self.is_log {
            (value.max(self.from) / self.from).ln() / (self.to / self.from).ln()
        } else {
            (value - self.from) / (self.to - self.from)
        };
        share.clamp(0.0, 1.0)
    }
}

/// Formats a number briefly: `25k`, `1.5M`, `0.1`.
fn short(value: f64) -> String {
    let (value, unit) = match value {
        value if value >= 1e6 => (value / 1e6, "M"),
        value if value >= 1e3 => (value / 1e3, "k"),
        value => (value, ""),
    };
    format!("{}{unit}", (value * 1e3).round() / 1e3)
}

/// A chart of named lines.
pub(crate) fn lines(title: &str, x: &Axis, y: &Axis, lines: &[(&str, Vec<(f64, f64)>)]) -> String {
    let across = |value| LEFT + x.share(value) * (RIGHT - LEFT);
    let up = |value| BOTTOM - y.share(value) * (BOTTOM - TOP);
    let mut content = text(0.0, 12.0, "title", title);
    for (value, label) in &y.ticks {
        content += &format!("<path class=\"grid\" d=\"M{LEFT} {:.1}H{RIGHT}\"/>\n", up(*value));
        content += &text(LEFT - 6.0, up(*value) + 4.0, "tick end", label);
    }
    for (value, label) in &x.ticks {
        content += &text(across(*value), BOTTOM + 16.0, "tick middle", label);
    }
    let mut legend = RIGHT;
    for (at, (name, points)) in lines.iter().enumerate().rev() {
        let points: Vec<String> =
            points.iter().map(|(x, y)| format!("{:.1} {:.1}", across(*x), up(*y))).collect();
        content += &format!("<path class=\"line line{at}\" d=\"M{}\"/>\n", points.join("L"));
        content += &text(legend, 12.0, &format!("end line{at}"), name);
        legend -= 10.0 + 7.0 * name.len() as f64;
    }
    svg(title, WIDTH, HEIGHT, &content)
}

/// A comparison: a group of bars for each measurement, and in it a bar for each system.
#[derive(Deserialize)]
pub(crate) struct Bars {
    title: String,
    systems: Vec<String>,
    groups: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    name: String,
    /// One value for each system, in the order of the systems; `None` if it was not measured.
    values: Vec<Option<f64>>,
}

/// Draws the groups in two columns, each group with its own scale.
pub(crate) fn bars(bars: &Bars) -> String {
    const BAR: f64 = 18.0;
    const LABEL: f64 = 130.0;
    const VALUE: f64 = 50.0;
    let height = 34.0 + BAR * bars.systems.len() as f64;
    let mut content = String::new();
    for (at, group) in bars.groups.iter().enumerate() {
        let (left, mut y) = ((at % 2) as f64 * WIDTH, (at / 2) as f64 * height + 14.0);
        content += &text(left, y, "title", &group.name);
        let most = group.values.iter().flatten().copied().fold(f64::MIN_POSITIVE, f64::max);
        for (number, (system, value)) in bars.systems.iter().zip(&group.values).enumerate() {
            y += BAR;
            content += &text(left + LABEL - 8.0, y, "tick end", system);
            let Some(value) = value else { continue };
            let width = value / most * (WIDTH - LABEL - VALUE);
            content += &format!(
                "<rect class=\"bar{number}\" x=\"{:.1}\" y=\"{:.1}\" width=\"{width:.1}\" height=\"{:.1}\"/>\n",
                left + LABEL,
                y - BAR + 6.0,
                BAR - 4.0
            );
            content += &text(left + LABEL + width + 6.0, y, "", &short(*value));
        }
    }
    svg(&bars.title, 2.0 * WIDTH, height * bars.groups.len().div_ceil(2) as f64, &content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_have_round_labels_and_hold_every_value() {
        let labels = |axis: Axis| axis.ticks.into_iter().map(|(_, label)| label).collect::<Vec<_>>();
        assert_eq!(labels(Axis::linear(23_412.0, "")), ["0", "5k", "10k", "15k", "20k"]);
        assert_eq!(labels(Axis::linear(0.0, " s")).first().unwrap(), "0 s");
        assert_eq!(labels(Axis::log(0.3, 40.0, " ms")), ["0.1 ms", "1 ms", "10 ms", "100 ms"]);
        let axis = Axis::log(0.1, 100.0, "");
        assert!((axis.share(1.0) - 1.0 / 3.0).abs() < 1e-9);
        assert!(axis.share(0.0) >= 0.0 && axis.share(1e9) <= 1.0);
    }

    #[test]
    fn a_bar_chart_is_drawn_from_json() {
        let json = r#"{"title": "a & b", "systems": ["Redis", "etcd"],
            "groups": [{"name": "SET", "values": [20000, 5000]}, {"name": "GET", "values": [1, null]}]}"#;
        let svg = bars(&serde_json::from_str(json).unwrap());
        assert!(svg.contains("a &amp; b") && svg.contains(">20k<"), "{svg}");
        assert_eq!(svg.matches("<rect").count(), 3);
    }
}
