"""Random aggregations equal the same steps in SQLite.

A missing value is NULL there. Each statement also has the column `place`, which stands for the order of the rows.
"""

import argparse
import math
import random
import sqlite3
from dataclasses import dataclass, field

from harness.client import Client, encode
from harness.processes import Scope
from harness.quorate import Quorate
from harness.steps import require

DOCUMENTS = 30
AGGREGATIONS_OF_TABLE = 200
TEXTS = ["it", "IT", "red", "red wine", "10", "9"]
QUERIES = [("*", "1"), ("@n:[-2 (3]", "n >= -2 AND n < 3"), ("-@g:{it}", "lower(g) IS NOT 'it'"), ("@g:{red}|@m>0", "g = 'red' OR m > 0")]


@dataclass
class Both:
    """One expression in both languages."""

    ours: str
    sql: str

    def joined(self, other: "Both", ours: str, sql: str) -> "Both":
        return Both(f"({self.ours} {ours} {other.ours})", f"({self.sql} {sql} {other.sql})")


@dataclass
class Pipeline:
    """The steps so far. All numbers are fractions of a power of two, so both sides compute them exactly, in any order."""

    dice: random.Random
    words: list[object]
    sql: str
    numbers: list[str] = field(default_factory=lambda: ["n", "m"])
    texts: list[str] = field(default_factory=lambda: ["g", "h"])

    def column(self, names: list[str], default: str) -> Both:
        if not names or self.dice.random() < 0.2:
            return Both(default, default)
        name = self.dice.choice(names)
        return Both(f"case(exists(@{name}), @{name}, {default})", f"coalesce({name}, {default})")

    def number(self) -> Both:
        first = self.column(self.numbers, str(self.dice.randint(-8, 8) / 2))
        match self.dice.choice(["+", "-", "*", "/", "abs", "length", "", ""]):
            case "+" | "-" as operator:
                return first.joined(self.number(), operator, operator)
            case "*" | "/" as operator:
                return first.joined(Both("-4", "-4.0"), operator, operator)
            case "abs":
                return Both(f"abs({first.ours})", f"abs({first.sql})")
            case "length":
                text = self.text()
                return Both(f"strlen({text.ours})", f"length({text.sql})")
        return first

    def text(self) -> Both:
        text = self.column(self.texts, f"'{self.dice.choice(TEXTS)}'")
        changed = [Both(f"upper({text.ours})", f"upper({text.sql})"), Both(f"substr({text.ours}, 1, 2)", f"substr({text.sql}, 2, 2)")]
        return self.dice.choice([text, text, *changed])

    def condition(self) -> Both:
        operator = self.dice.choice(["==", "!=", "<", "<=", ">", ">=", "&&", "||", "!"])
        if operator == "!":
            inner = self.condition()
            return Both(f"(!{inner.ours})", f"(NOT {inner.sql})")
        operand = self.condition if operator in ("&&", "||") else self.dice.choice([self.number, self.text])
        return operand().joined(operand(), operator, {"&&": "AND", "||": "OR"}.get(operator, operator))

    def add(self, names: list[str], expression: Both) -> str:
        name = f"c{len(self.words)}"
        self.words += ["APPLY", expression.ours, "AS", name]
        self.sql = f"SELECT *, {expression.sql} AS {name} FROM ({self.sql})"
        names.append(name)
        return name

    def apply(self) -> None:
        self.add(*self.dice.choice([(self.numbers, self.number()), (self.texts, self.text()), (self.numbers, self.condition())]))

    def filter(self) -> None:
        condition = self.condition()
        self.words += ["FILTER", condition.ours]
        self.sql = f"SELECT * FROM ({self.sql}) WHERE {condition.sql}"

    def some_columns(self, least: int) -> list[str]:
        return self.dice.sample(self.numbers + self.texts, self.dice.randint(least, 2))

    def group(self, *, is_last: bool = False) -> None:
        """Only the last step may produce a rounded average, or the NaN and the infinities of a group without numbers."""
        by = self.some_columns(0)
        summed = self.dice.choice(self.numbers) if is_last else self.add(self.numbers, self.number())
        counted = self.some_columns(1)[0]
        choices = [Both("COUNT 0", "count(*)"), Both(f"COUNT_DISTINCT 1 @{counted}", f"count(DISTINCT {counted})")]
        empty = {"SUM": "'nan'", "MIN": "'inf'", "MAX": "'-inf'"} | ({"AVG": "'nan'"} if is_last else {})
        choices += [Both(f"{name} 1 @{summed}", f"coalesce({name}({summed}), {value})") for name, value in empty.items()]
        reducers = {f"r{len(self.words)}_{at}": it for at, it in enumerate(self.dice.sample(choices, 3))}
        self.words += ["GROUPBY", len(by), *(f"@{it}" for it in by)]
        self.words += [word for name, it in reducers.items() for word in f"REDUCE {it.ours} AS {name}".split()]
        columns = ", ".join([*by, *(f"{it.sql} AS {name}" for name, it in reducers.items())])
        self.sql = f"SELECT {columns}, min(place) AS place FROM ({self.sql}) GROUP BY {', '.join(by) or 'NULL'}"
        self.numbers = [*(it for it in self.numbers if it in by), *reducers]
        self.texts = [it for it in self.texts if it in by]

    def arrange(self) -> None:
        keys = {name: self.dice.choice(["ASC", "DESC"]) for name in self.some_columns(1)}
        offset = self.dice.choice([0, 0, 2])
        count = self.dice.randint(1, DOCUMENTS)
        self.words += ["SORTBY", 2 * len(keys), *(word for name, way in keys.items() for word in (f"@{name}", way))]
        self.words += ["LIMIT", offset, count] if offset else ["MAX", count]
        order = "".join(f"{name} {way} NULLS LAST, " for name, way in keys.items())
        numbered = f"SELECT {', '.join(self.numbers + self.texts)}, row_number() OVER (ORDER BY {order}place) AS place FROM ({self.sql})"
        self.sql = f"SELECT * FROM ({numbered}) WHERE place > {offset} AND place <= {offset + count}"


def fill(client: Client, dice: random.Random) -> sqlite3.Connection:
    database = sqlite3.connect(":memory:")
    database.row_factory = sqlite3.Row
    database.execute("CREATE TABLE documents (place, g, h, n, m)")
    commands = [encode("FLUSHDB"), encode("FT.CREATE", "i", "SCHEMA", "g", "TAG", "n", "NUMERIC", "m", "NUMERIC")]
    for place in range(DOCUMENTS):
        values = {"g": dice.choice(TEXTS), "h": dice.choice(TEXTS), "n": dice.randint(-4, 4), "m": dice.randint(-99, 99) / 8}
        present = {name: value for name, value in values.items() if dice.random() < 0.85}
        database.execute("INSERT INTO documents VALUES (?, ?, ?, ?, ?)", [place, *map(present.get, values)])
        commands.append(encode("HSET", f"k{place}", "place", place, *(word for pair in present.items() for word in pair)))
    client.send_all(commands)
    return database


def is_equal(ours: str | None, theirs: str | float | None) -> bool:
    if ours is None or theirs is None or isinstance(theirs, str):
        return ours == theirs
    return math.isclose(float(ours), theirs, rel_tol=1e-11)


def compare(client: Client, database: sqlite3.Connection, dice: random.Random) -> int:
    """Returns the number of rows."""
    query, where = dice.choice(QUERIES)
    pipeline = Pipeline(dice, [query, "DIALECT", 2, "LOAD", 4, "g", "h", "n", "m"], f"SELECT * FROM documents WHERE {where}")
    for _ in range(dice.randint(0, 4)):
        dice.choice([pipeline.apply, pipeline.filter, pipeline.group, pipeline.arrange])()
    if dice.random() < 0.4:
        pipeline.group(is_last=True)
    rows = [dict(zip(it[::2], it[1::2], strict=True)) for it in client.call("FT.AGGREGATE", "i", *pipeline.words)[1:]]
    expected = database.execute(f"SELECT * FROM ({pipeline.sql}) ORDER BY place").fetchall()
    pairs = zip(rows, expected, strict=True)
    if len(rows) != len(expected) or not all(is_equal(a.get(it), b[it]) for a, b in pairs for it in pipeline.numbers + pipeline.texts):
        require(False, f"{pipeline.words} gives {rows}, but {pipeline.sql} gives {[dict(it) for it in expected]}")
    return len(rows)


def run(options: argparse.Namespace) -> None:
    counts: list[int] = []
    with Scope() as scope, Quorate(scope, size=1).start().leader().connect() as client:
        for seed in range(options.aggregations // AGGREGATIONS_OF_TABLE):
            dice = random.Random(seed)
            database = fill(client, dice)
            counts += [compare(client, database, dice) for _ in range(AGGREGATIONS_OF_TABLE)]
            database.close()
    print(f"{len(counts):,} aggregations with {sum(counts):,} rows equal those of SQLite; {counts.count(0):,} had no row")
