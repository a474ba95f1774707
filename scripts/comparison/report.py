"""Tables of the results: as text, and in the manual. All figures are medians."""

import json
import statistics
import subprocess

from harness.script import BENCH

from .applications import JOBS
from .everyday_commands import ROWS
from .measure import COMMAND_TESTS, FAILURES, QUOTAS, SCALING_TESTS, TESTS

BEGIN, END = "<!-- scripts/compare writes from here -->", "<!-- to here -->"
GUIDE, REFERENCE = "docs/guides/performance.md", "docs/reference/measurements.md"
NAMES = {
    "quorate": "Quorate, 3 servers",
    "baseline": "Quorate, other build",
    "redis": "Redis, 1 server",
    "redis-replicas": "Redis, 2 replicas, `WAIT 1`",
    "etcd": "etcd, 3 servers",
}


def rounded(value):
    """Three significant digits."""
    return None if value is None else float(f"{value:.3g}")


def short(value):
    """A rounded value as text; `–` if it was not measured."""
    if value is None:
        return "–"
    value = rounded(value)
    return f"{value:,.0f}" if value >= 100 else f"{value:g}"


class Results:
    """The results of one or more runs."""

    def __init__(self, runs):
        self.runs = runs
        self.results = [result for run in runs for result in run["results"]]

    def values(self, part, figure, **where):
        """All values of a figure."""
        matches = lambda result: result["part"] == part and all(result[k] == v for k, v in where.items())
        return [result[figure] for result in self.results if matches(result)]

    def median(self, part, figure, **where):
        """None if it was not measured."""
        values = self.values(part, figure, **where)
        return statistics.median(values) if values else None

    def steps(self, part):
        """The numbers of keys or servers that a part measured."""
        return sorted({result["step"] for result in self.results if result["part"] == part})

    def systems(self, part):
        """The systems that a part measured."""
        return [name for name in NAMES if self.values(part, "system", system=name)]

    def ratios(self, part, test, figure, other):
        """Quorate's figure divided by the other system's, for runs that followed each other."""
        ours, theirs = (self.values(part, figure, test=test, system=name) for name in ("quorate", other))
        return [our / their for our, their in zip(ours, theirs) if their]

    def ratio(self, part, test, figure, other):
        """Median and range of the ratios."""
        ratios = self.ratios(part, test, figure, other)
        return f"{statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})" if ratios else "–"


class Table:
    """A title, a note, and rows of cells; the first row is the header."""

    def __init__(self, title, note, rows, chart=None, page=REFERENCE):
        self.title, self.note, self.rows, self.chart, self.page = title, note, rows, chart, page

    def text(self):
        """For a terminal."""
        widths = [max(map(len, column)) for column in zip(*self.rows)]
        lines = ["  ".join([row[0].ljust(widths[0]), *map(str.rjust, row[1:], widths[1:])]) for row in self.rows]
        return "\n".join([self.title, *lines, ""])

    def markdown(self):
        """For the documentation."""
        rows = [f"| {' | '.join(row)} |" for row in self.rows]
        rows.insert(1, "|---|" + "---:|" * (len(self.rows[0]) - 1))
        chart = [f"![{self.title}](performance/{self.chart})", ""] if self.chart else []
        return "\n".join([f"### {self.title}", "", self.note, "", *chart, *rows, ""])


def throughput(results, part, tests):
    """A row for each system, and the ratio to the first."""
    systems = results.systems(part)
    rows = [["", *tests]]
    for name in systems:
        figures = [results.median(part, "per_second", test=test, system=name) for test in tests]
        rows.append([NAMES[name], *map(short, figures)])
    for other in {"redis", "baseline"} & set(systems):
        ratios = [results.ratio(part, test, "per_second", other) for test in tests]
        rows.append([f"Quorate / {other.title()}", *ratios])
    return rows


def costs(results):
    """The processor time for each command, and the geometric mean of the ratios."""
    systems = results.systems("costs")
    others = [name for name in systems if name != "quorate"]

    def line(row):
        times = [short(results.median("costs", "cpu_us", test=row.name, system=name)) for name in systems]
        return [row.name, *times, *(results.ratio("costs", row.name, "cpu_us", other) for other in others)]

    def mean(other):
        medians = [statistics.median(results.ratios("costs", row.name, "cpu_us", other)) for row in ROWS if not row.is_apart]
        return f"**{statistics.geometric_mean(medians):.2f}**"

    rows = [["", *(name.title() for name in systems), *(f"Quorate / {other.title()}" for other in others)]]
    rows += [line(row) for row in ROWS if not row.is_apart]
    rows.append(["**geometric mean**", *[""] * len(systems), *map(mean, others)])
    rows += [line(row) for row in ROWS if row.is_apart]
    note = "One server of each database, in µs. The rows below the mean are commands that Quorate must log, but Redis does not."
    return Table("Processor time for each command", note, rows)


def costs_in_short(results):
    """The mean of the costs as a part of Redis's, and the commands with the lowest and the highest ratio."""
    ratios = {row.name: statistics.median(results.ratios("costs", row.name, "cpu_us", "redis")) for row in ROWS if not row.is_apart}
    lowest, highest = min(ratios, key=ratios.get), max(ratios, key=ratios.get)
    rows = [["", "Quorate / Redis"], [f"geometric mean of {len(ratios)} commands", f"{statistics.geometric_mean(ratios.values()):.2f}"]]
    rows += [[f"lowest: {lowest}", f"{ratios[lowest]:.2f}"], [f"highest: {highest}", f"{ratios[highest]:.2f}"]]
    note = "One server of each database. The reference lists [each command](../reference/measurements.md#processor-time-for-each-command)."
    return Table("Processor time of everyday commands", note, rows, page=GUIDE)


def applications(results):
    """The jobs in a second, and their processor time."""
    systems = results.systems("applications")
    cells = [(figure, name) for figure in ("per_second", "cpu_us") for name in JOBS]
    rows = [["", *(f"{name}: {'jobs a second' if figure == 'per_second' else 'µs a job'}" for figure, name in cells)]]
    # The applications send no `WAIT`.
    names = {system: NAMES[system].removesuffix(", `WAIT 1`") for system in systems}
    for system in systems:
        rows.append([names[system], *(short(results.median("applications", f, test=name, system=system)) for f, name in cells)])
    for other in (system for system in systems if system != "quorate"):
        rows.append([f"Quorate / {names[other]}", *(results.ratio("applications", name, f, other) for f, name in cells)])
    note = "The processor time is the sum over all servers of a database. The applications do not wait for the replicas of Redis."
    return Table("Applications", note, rows, page=GUIDE)


def tables(results):
    """All tables for which there are results."""
    systems, tests = results.systems("table"), [test for test in TESTS if results.values("table", "test", test=test)]
    if systems:
        rows = throughput(results, "table", tests)
        note = "×64 means 64 clients, each of which waits for its answer. Each ratio is the median of all runs, with the range in brackets."
        yield Table("Commands per second", note, rows, "throughput.svg", page=GUIDE)

        shown = [test for test in SCALING_TESTS if test in tests]
        rows = [["", *(f"{test}, {name}" for test in shown for name in ("p50", "p99"))]]
        for name in systems:
            figures = [results.median("table", f, test=t, system=name) for t in shown for f in ("p50_ms", "p99_ms")]
            rows.append([NAMES[name], *map(short, figures)])
        yield Table("Latency in milliseconds", "Each client sends commands as fast as it can. p50 is the median, and p99 the 99th percentile.", rows, page=GUIDE)

        if "baseline" in systems:
            rows = [["", *tests]]
            for name in systems:
                cpu = [results.median("table", "cpu_us", test=test, system=name) for test in tests]
                rows.append([NAMES[name], *map(short, cpu)])
            rows.append(["Quorate / Baseline", *(results.ratio("table", t, "cpu_us", "baseline") for t in tests)])
            yield Table("Processor time per command, in µs", "All servers together.", rows)

        rows = [["", "CPU time per SET", "CPU time per GET", "written to disk per SET"]]
        for name in systems:
            cpu = [short(results.median("table", "cpu_us", test=t, system=name)) for t in ("SET ×64", "GET ×64")]
            disk = short(results.median("table", "disk_bytes", test="SET ×64", system=name))
            rows.append([NAMES[name], *(f"{figure} µs" for figure in cpu), f"{disk} bytes"])
        yield Table("Cost of a command", "The sum over all servers of a database, measured with 64 clients.", rows)

    if results.steps("quota"):
        cells = [(nodes, test) for nodes in QUOTAS for test in ("SET", "GET")]
        rows = [["cores for each server", *(f"{test}, {nodes} server{'s' * (nodes > 1)}" for nodes, test in cells)]]
        for cores in results.steps("quota"):
            where = [{"step": cores, "system": f"{nodes} servers", "test": test} for nodes, test in cells]
            rows.append([f"{cores:g}", *(short(results.median("quota", "per_second", **cell)) for cell in where)])
        yield Table("Limited processor time", "Commands per second, with 64 clients at all servers.", rows)

    if results.steps("commands"):
        note = "With 64 clients. A transaction is `GET`, `SET` and `INCR` between `MULTI` and `EXEC`."
        others = [test for test in COMMAND_TESTS if test not in tests]
        yield Table("Other commands per second", note, throughput(results, "commands", others))

    if results.steps("costs"):
        yield costs(results)
        if "redis" in results.systems("costs"):
            yield costs_in_short(results)

    if results.steps("applications"):
        yield applications(results)

    if results.steps("large"):
        systems = results.systems("large")
        names = [NAMES[name].split(",")[0] for name in systems]
        rows = [["", *names, *(f"wait: {name}" for name in names)]]
        for test in dict.fromkeys(results.values("large", "test", step=1)):
            cells = [(figure, name) for figure in ("ms", "wait_ms") for name in systems]
            times = [results.median("large", figure, step=1, system=name, test=test) for figure, name in cells]
            rows.append([test, *(f"{short(time)} ms" for time in times)])
        elections = sum(results.values("large", "elections", step=3))
        note = (
            "The table shows the time of each command on one Quorate server and on one Redis server, and the longest time that another client "
            f"waited meanwhile. With three Quorate servers on one machine, these commands caused {elections} failovers."
        )
        yield Table("Large commands", note, rows)

    for keys in results.steps("expiry"):
        rows = [["", "before: p99", "longest", "during: p99", "longest"]]
        for name in results.systems("expiry"):
            cells = [(moment, figure) for moment in ("before", "during") for figure in ("p99_ms", "max_ms")]
            times = [results.median("expiry", f, step=keys, system=name, test=moment) for moment, f in cells]
            rows.append([NAMES[name], *(f"{short(time)} ms" for time in times)])
        note = "Latency of 2,000 `SET` per second in the seconds before the keys expire, and while they do."
        yield Table(f"{keys:,} keys expire at the same time", note, rows)

    for part, title in (("keys", "Number of keys"), ("nodes", "Number of servers")):
        cells = [(name, test) for name in results.systems(part) for test in SCALING_TESTS]
        cells = [(name, test) for name, test in cells if results.values(part, "test", system=name, test=test)]
        rows = [["", *(f"{NAMES[name].split(',')[0]} {test}" for name, test in cells)]]
        for step in results.steps(part):
            figures = [results.median(part, "per_second", step=step, system=name, test=test) for name, test in cells]
            rows.append([f"{step:,}", *map(short, figures)])
        if cells:
            yield Table(title, "Commands per second. All servers share one machine.", rows)

    if results.steps("failover"):
        rows = [["failure of the leader", "median", "longest"]]
        for failure in FAILURES:
            if pauses := results.values("failover", "pause_ms", test=failure):
                rows.append([failure, f"{short(statistics.median(pauses))} ms", f"{short(max(pauses))} ms"])
        yield Table("Failover", "The longest time in which no write was answered, under load.", rows)


def conditions(results):
    """When, where and with which versions the measurements were made."""
    first = results.runs[0]
    versions = {NAMES[name].split(",")[0]: version for run in results.runs for name, version in run["versions"].items()}
    versions = ", ".join(f"{name} {version}" for name, version in versions.items())
    busy = max(run["busy"] for run in results.runs)
    return (
        f"{first['date']}, {versions}. Servers and clients on one machine: {first['machine']}; its disk syncs 4 KiB in "
        f"{first['sync_us']} µs. Other processes used {busy:.0%} of the CPU time before the measurement."
    )


def text(runs):
    """For a terminal."""
    results = Results(runs)
    return "\n".join([conditions(results), "", *(table.text() for table in tables(results))])


def chart(results):
    """The throughput of each system, as an SVG image."""
    systems = results.systems("table")
    groups = []
    for test in ["SET ×1", "SET ×64", "SET 64 × pipeline 16", "GET ×64"]:
        groups.append({"name": test, "values": [rounded(results.median("table", "per_second", test=test, system=name)) for name in systems]})
    names = [NAMES[system].replace(", `WAIT 1`", "") for system in systems]
    description = json.dumps({"title": "Commands per second", "systems": names, "groups": groups})
    return subprocess.run([BENCH, "--chart", "/dev/stdin"], input=description.encode(), stdout=subprocess.PIPE, check=True).stdout


def without_baseline(run):
    """The results of a run, without those of the other build."""
    versions = {name: version for name, version in run["versions"].items() if name != "baseline"}
    return run | {"versions": versions, "results": [result for result in run["results"] if result["system"] != "baseline"]}


def document(runs, root):
    """Replaces the tables and the chart in the manual. The manual compares only with other databases."""
    runs = [without_baseline(run) for run in runs]
    results = Results(runs)
    folder = root / "docs/guides/performance"
    (folder / "throughput.svg").write_bytes(chart(results))
    (folder / "figures.json").write_text(json.dumps(runs).replace("}, {", "},\n{") + "\n")
    for name in (GUIDE, REFERENCE):
        page = root / name
        before, rest = page.read_text().split(BEGIN)
        parts = [conditions(results) + "\n"] if name == GUIDE else []
        parts += [table.markdown() for table in tables(results) if table.page == name]
        page.write_text(f"{before}{BEGIN}\n\n" + "\n".join(parts) + f"\n{END}{rest.split(END)[1]}")
