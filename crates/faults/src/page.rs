//! The timeline of a violation, as one HTML file without scripts. Servers can send any bytes, so all text
//! passes through `escape`.

use std::fmt::Write as _;
use std::path::Path;

use quorate_sim::checks::history::Operation;
use quorate_sim::world::schedule::{Micros, SECOND};

use crate::faults::Fault;
use crate::findings::Finding;
use crate::forwarders::Trouble;
use crate::machines::log_file;
use crate::run::Job;
use crate::schedule::FaultKind;

/// The sizes of a chart, in pixels.
const WIDTH: f64 = 1_100.0;
const LABEL_WIDTH: f64 = 90.0;
const LANE_HEIGHT: usize = 20;
/// The narrowest bar of an operation, and of an operation that shows the violation.
const BAR_WIDTH_MIN: (f64, f64) = (1.0, 5.0);
/// The most intervals on the time axis.
const TICKS_MAX: u64 = 16;
/// The time that the second chart shows before and after the violation.
const CLOSE_UP: Micros = SECOND / 2;
/// How many operations are listed before and after each operation that shows the violation.
const NEIGHBOURS: usize = 6;
/// How many lines from the end of each log are shown.
const LOG_LINES: usize = 200;

pub(crate) struct Page<'a> {
    pub(crate) job: &'a Job,
    pub(crate) faults: &'a [Fault],
    pub(crate) operations: &'a [Operation],
    pub(crate) finding: &'a Finding<'a>,
}

fn escape(text: &(impl ToString + ?Sized)) -> String {
    text.to_string().replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn seconds(time: Micros) -> f64 {
    time as f64 / SECOND as f64
}

impl Page<'_> {
    /// `directory` holds the logs.
    pub(crate) fn html(&self, directory: &Path) -> String {
        let title = escape(&format!("{}, seed {}: the first violation", self.job.setup.name, self.job.seed));
        let first = self.finding.operations[0];
        let ends =
            self.operations.iter().map(|it| it.returned_at).chain(self.faults.iter().map(|it| it.until));
        format!(
            "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\">\n\
             <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
             <title>{title}</title>\n<style>{style}</style>\n<h1>{title}</h1>\n<p>{description}</p>\n\
             <p class=\"finding\">{details}</p>\n\
             <h2>The whole run</h2>\n\
             <p>Red operations show the violation. The other operations on the key {key} are green, or dark grey \
             if they have no result. Operations on other keys are light grey. Times are in seconds.</p>\n{whole}\n\
             <h2>Around the violation</h2>\n{close}\n\
             <h2>Faults</h2>\n{faults}\n<h2>Operations on the key {key}</h2>\n{operations}\n\
             <h2>The end of each log</h2>\n{logs}</html>\n",
            style = include_str!("page.css"),
            description = escape(&self.job.setup.description),
            details = escape(&self.finding.details),
            key = escape(&first.key.escape_ascii()),
            whole = self.chart(0, ends.max().unwrap_or_default() + CLOSE_UP),
            close = self.chart(first.call_at.saturating_sub(CLOSE_UP), first.returned_at + CLOSE_UP),
            faults = self.fault_table(),
            operations = self.operation_table(),
            logs = self.logs(directory),
        )
    }

    fn is_shown(&self, operation: &Operation) -> bool {
        self.finding.operations.iter().any(|shown| shown.call == operation.call)
    }

    /// One lane for each machine and for each client.
    fn chart(&self, from: Micros, until: Micros) -> String {
        let (machines, clients) = (self.job.setup.machines, self.job.setup.client.count());
        let x = |time: Micros| {
            LABEL_WIDTH
                + (time.clamp(from, until) - from) as f64 / (until - from) as f64 * (WIDTH - LABEL_WIDTH)
        };
        let lanes = (1..=machines).map(|machine| format!("machine {machine}"));
        let lanes = lanes.chain((0..clients).map(|client| format!("client c{client}")));
        let lanes: Vec<String> = lanes.chain([format!("final reads c{clients}")]).collect();
        let bottom = lanes.len() * LANE_HEIGHT;
        let mut svg = format!("<svg viewBox=\"0 0 {WIDTH} {}\" role=\"img\">", bottom + LANE_HEIGHT);
        let label = |x: f64, lane: usize, text: &str| {
            format!("<text x=\"{x:.1}\" y=\"{}\">{text}</text>", lane * LANE_HEIGHT + 13)
        };
        let bar = |lane: usize, (begin, end): (Micros, Micros), width_min: f64, class: &str, tip: &str| {
            let (left, width, y) = (x(begin), (x(end) - x(begin)).max(width_min), lane * LANE_HEIGHT);
            let place =
                format!("x=\"{left:.1}\" y=\"{y}\" width=\"{width:.1}\" height=\"{}\"", LANE_HEIGHT - 3);
            format!("<rect class=\"{class}\" {place}><title>{tip}</title></rect>\n")
        };
        svg.extend(lanes.iter().enumerate().map(|(lane, name)| label(0.0, lane, name)));
        let unit = if until - from < 4 * SECOND { SECOND / 10 } else { SECOND };
        let step = (until - from).div_ceil(TICKS_MAX).next_multiple_of(unit);
        for time in (from.next_multiple_of(step)..until - step / 2).step_by(step as usize) {
            let _ = write!(svg, "<line x1=\"{0:.1}\" x2=\"{0:.1}\" y1=\"0\" y2=\"{bottom}\"/>", x(time));
            svg += &label(x(time), lanes.len(), &format!("{:.1}", seconds(time)));
        }
        for fault in self.faults.iter().filter(|fault| fault.from <= until && fault.until >= from) {
            let (class, name) = look(fault.kind);
            for lane in fault.machines.iter().map(|machine| machine - 1) {
                svg += &bar(lane, (fault.from, fault.until), BAR_WIDTH_MIN.0, class, name);
                svg += &label(x(fault.from) + 3.0, lane, name);
            }
        }
        let key = &self.finding.operations[0].key;
        let mut visible: Vec<_> =
            self.operations.iter().filter(|it| it.call_at <= until && it.returned_at >= from).collect();
        // Later bars cover earlier bars.
        visible.sort_by_key(|operation| (self.is_shown(operation), operation.key == key));
        for operation in visible {
            let (class, width_min) = match (self.is_shown(operation), operation.key == key) {
                (true, _) => ("shown", BAR_WIDTH_MIN.1),
                (false, true) => {
                    (if operation.is_complete() { "answered" } else { "failed" }, BAR_WIDTH_MIN.0)
                }
                (false, false) => ("other", BAR_WIDTH_MIN.0),
            };
            let (lane, times) =
                (machines + operation.client as usize, (operation.call_at, operation.returned_at));
            svg += &bar(lane, times, width_min, class, &escape(operation));
        }
        svg + "</svg>"
    }

    fn fault_table(&self) -> String {
        let mut table = "<table><tr><th>from<th>until<th>fault<th>machines</tr>\n".to_owned();
        for fault in self.faults {
            let mut names: Vec<String> = fault.machines.iter().map(ToString::to_string).collect();
            if fault.has_hit_leader {
                names[0] += " (leader)";
            }
            if let FaultKind::Connections { trouble, paths } = fault.kind {
                names.push(format!("paths {paths:?}: {trouble:?}"));
            }
            let (from, until, name) = (seconds(fault.from), seconds(fault.until), look(fault.kind).1);
            let _ = writeln!(table, "<tr><td>{from:.3}<td>{until:.3}<td>{name}<td>{}</tr>", names.join(", "));
        }
        table + "</table>"
    }

    fn operation_table(&self) -> String {
        let key = &self.finding.operations[0].key;
        let own: Vec<&Operation> = self.operations.iter().filter(|operation| operation.key == key).collect();
        let is_listed = |at: usize| {
            own.iter()
                .take(at + NEIGHBOURS + 1)
                .skip(at.saturating_sub(NEIGHBOURS))
                .any(|it| self.is_shown(it))
        };
        let mut table = "<table><tr><th>sent<th>answered<th>client<th>operation<th>result</tr>\n".to_owned();
        for (at, operation) in own.iter().enumerate() {
            if is_listed(at) {
                let _ = writeln!(
                    table,
                    "<tr{}><td>{:.4}<td>{}<td>c{}<td>{}<td>{}</tr>",
                    if self.is_shown(operation) { " class=\"shown\"" } else { "" },
                    seconds(operation.call_at),
                    operation
                        .returned
                        .map_or(String::new(), |_| format!("{:.4}", seconds(operation.returned_at))),
                    operation.client,
                    escape(&operation.action),
                    escape(&operation.outcome),
                );
            } else if at == 0 || is_listed(at - 1) {
                table += "<tr><td colspan=\"5\">…</tr>\n";
            }
        }
        table + "</table>"
    }

    fn logs(&self, directory: &Path) -> String {
        let mut html = String::new();
        for machine in 1..=self.job.setup.machines {
            let log =
                std::fs::read(log_file(directory, machine)).unwrap_or_else(|error| error.to_string().into());
            let log = String::from_utf8_lossy(&log);
            let lines: Vec<&str> = log.lines().collect();
            let end = escape(&lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
            let _ = writeln!(html, "<details><summary>machine {machine}</summary><pre>{end}</pre></details>");
        }
        html
    }
}

/// The CSS class and the name of a fault.
fn look(kind: FaultKind) -> (&'static str, &'static str) {
    match kind {
        FaultKind::Kill | FaultKind::KillAll => ("kill", "killed"),
        FaultKind::Freeze => ("freeze", "frozen"),
        FaultKind::Partition => ("partition", "partitioned"),
        FaultKind::CutLink => ("link", "link cut"),
        FaultKind::Connections { trouble: Trouble::Cut, .. } => ("link", "cut"),
        FaultKind::Connections { trouble: Trouble::Break, .. } => ("link", "broken"),
        FaultKind::Connections { trouble: Trouble::Hold { .. }, .. } => ("link", "held"),
        FaultKind::Connections { trouble: Trouble::Delay { .. }, .. } => ("link", "delayed"),
    }
}

#[cfg(test)]
mod tests {
    use quorate_sim::checks::history::Outcome;

    use super::*;
    use crate::findings::examine;
    use crate::findings::tests::{append, history, read};
    use crate::setup::Setup;

    #[test]
    fn text_from_a_server_stays_text() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(log_file(directory.path(), 1), "</pre><script>log()</script>").unwrap();
        let operations =
            history("a", vec![append("x;", Outcome::Integer(2)), read("<script>value()</script>")]);
        let job = Job { setup: Setup::load("etcd").unwrap(), seed: 1, branches_max: 100, keeps: false };
        let finding = &examine(&operations, job.branches_max).findings[0];
        let html = Page { job: &job, faults: &[], operations: &operations, finding }.html(directory.path());
        assert!(!html.contains("<script"), "{html}");
        assert!(html.contains("&lt;script&gt;log()") && html.contains("&lt;script&gt;value()"), "{html}");
        assert!(html.contains("lost: c0 a append"), "{html}");
    }
}
