//! The results as a web page: one file that loads and runs nothing.

use crate::chart::{Axis, escape, lines};
use crate::report::{Interval, Report, Run};

const STYLE: &str = include_str!("page.css");

pub(crate) fn page(report: &Report) -> String {
    let workloads: Vec<&str> = report.runs.iter().map(|run| run.workload.as_str()).collect();
    let title = escape(&format!("{}: {}", report.server, workloads.join(", ")));
    let (servers, conditions) = (escape(&report.servers.join(" ")), escape(&report.conditions()));
    let cells = |row: &[String; 9], tag: &str| {
        let cells = row.each_ref().map(|cell| format!("<{tag}>{}</{tag}>", escape(cell)));
        format!("<tr>{}</tr>\n", cells.concat())
    };
    let rows = report.rows();
    let table: String =
        rows.iter().enumerate().map(|(at, row)| cells(row, if at == 0 { "th" } else { "td" })).collect();
    let sections: String = report.runs.iter().map(section).collect();
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{title}, {started}</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n<h1>{title}</h1>\n\
         <p>{started}, at {servers}</p>\n<p class=\"quiet\">{conditions}</p>\n<table>\n{table}</table>\n{sections}\
         </body>\n</html>\n",
        started = report.started
    )
}

fn section(run: &Run) -> String {
    let notes: String = run.notes().iter().map(|note| format!("<li>{}</li>\n", escape(note))).collect();
    let notes = if notes.is_empty() { notes } else { format!("<ul class=\"bad\">\n{notes}</ul>\n") };
    let charts = if run.total.requests > 0 {
        throughput(run) + &latency(run) + &percentiles(run)
    } else {
        String::new()
    };
    format!("<h2>{}</h2>\n{notes}<div class=\"charts\">\n{charts}</div>\n", escape(&run.workload))
}

fn points(run: &Run, value: impl Fn(&Interval) -> f64) -> Vec<(f64, f64)> {
    run.intervals
        .iter()
        .map(|interval| (interval.at_seconds + interval.seconds / 2.0, value(interval)))
        .collect()
}

fn time_axis(run: &Run) -> Axis {
    Axis::linear(run.intervals.last().map_or(0.0, |last| last.at_seconds + last.seconds), " s")
}

fn throughput(run: &Run) -> String {
    let answers = points(run, |interval| interval.requests as f64 / interval.seconds);
    let errors = points(run, |interval| interval.errors as f64 / interval.seconds);
    let top = answers.iter().chain(&errors).map(|(_, value)| *value).fold(0.0, f64::max);
    let mut all = vec![("answers", answers)];
    if run.errors > 0 {
        all.push(("errors", errors));
    }
    lines("Requests per second", &time_axis(run), &Axis::linear(1.05 * top, ""), &all)
}

fn latency(run: &Run) -> String {
    let all = [
        ("p50", points(run, |interval| interval.p50_ms)),
        ("p99", points(run, |interval| interval.p99_ms)),
        ("max", points(run, |interval| interval.max_ms)),
    ];
    // An interval without answers has no latency.
    let all = all.map(|(name, points)| (name, points.into_iter().filter(|(_, ms)| *ms > 0.0).collect()));
    let y = Axis::log(run.total.latency_ms.p50 / 2.0, run.total.latency_ms.max, " ms");
    lines("Latency over time", &time_axis(run), &y, &all)
}

/// Draws the latency by percentile. The axis is logarithmic: 90 %, 99 % and 99.9 % are equally far apart.
fn percentiles(run: &Run) -> String {
    const LABELS: [(f64, &str); 6] = [
        (0.0, "0 %"),
        (90.0, "90 %"),
        (99.0, "99 %"),
        (99.9, "99.9 %"),
        (99.99, "99.99 %"),
        (99.999, "99.999 %"),
    ];
    let end = (run.total.requests.max(10) as f64).log10().min(5.0);
    let nines = |percent: f64| (100.0 / (100.0 - percent).max(1e-9)).log10().min(end);
    let ticks = LABELS.iter().map(|(percent, label)| (nines(*percent), (*label).to_owned()));
    let points = run.percentiles.iter().map(|point| (nines(point.percent), point.ms)).collect();
    let x = Axis::with_ticks(
        end,
        ticks.enumerate().filter(|(at, _)| *at as f64 <= end - 0.3).map(|(_, tick)| tick).collect(),
    );
    let first = run.percentiles.first().map_or(0.0, |point| point.ms);
    let y = Axis::log(first, run.total.latency_ms.max, " ms");
    lines("Latency by percentile", &x, &y, &[("", points)])
}
