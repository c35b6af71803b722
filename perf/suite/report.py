"""Turns the samples of perf/features into rows, orders them, and writes them as tables."""

import dataclasses
import json
import math
import pathlib
import statistics
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from lib.record import shown

KAFKA = "kafka"
BESIDE_KAFKA, BESIDE_FLUSHING, BESIDE_NOTHING = "Kafka", "Kafka that flushes", "–"
# The large input is this many times the small one, so that is the growth of a linear cost.
STEP = 10
GROWTH_MAX = 15
# A growth that is computed from less processor time is mostly noise.
GROWTH_SECONDS_MIN = 0.02
# The rows at both ends that the documentation shows.
WORST, BEST = 16, 4

Row = dict[str, Any]


@dataclasses.dataclass
class Sample:
    """One timing of a row. `is_tool` marks that of the other tool, which has used the same side's broker."""

    row: str
    beside: str
    side: str
    is_tool: bool
    seconds: float = 0
    cpu_seconds: float = 0
    is_small: bool = False


def median(samples: Iterable[Sample], figure: str) -> float | None:
    values = [getattr(sample, figure) for sample in samples]
    return statistics.median(values) if values else None


def ratio(above: float | None, below: float | None) -> float | None:
    return above / below if above and below else None


def figures(samples: Sequence[Sample], side: str) -> dict[str, float | None]:
    """The medians of one row for one number of shards."""
    small, large = ([it for it in samples if it.side == side and not it.is_tool and it.is_small == is_small]
                    for is_small in (True, False))
    peer = [it for it in samples if not it.is_small and (it.side == KAFKA or it.side == side and it.is_tool)]
    seconds, cpu_seconds = median(large, "seconds"), median(large, "cpu_seconds")
    peer_seconds, peer_cpu_seconds = median(peer, "seconds"), median(peer, "cpu_seconds")
    return {"seconds": seconds, "peer_seconds": peer_seconds, "time_ratio": ratio(peer_seconds, seconds),
            "cpu_seconds": cpu_seconds, "peer_cpu_seconds": peer_cpu_seconds, "cpu_ratio": ratio(peer_cpu_seconds, cpu_seconds),
            "growth": ratio(cpu_seconds, median(small, "cpu_seconds")) if (cpu_seconds or 0) >= GROWTH_SECONDS_MIN else None}


def rows_of(case: str, size: str, samples: Sequence[Sample], shards: Sequence[str]) -> list[Row]:
    rows = []
    for name in dict.fromkeys(sample.row for sample in samples):
        own = [sample for sample in samples if sample.row == name]
        sides = {side: figures(own, side) for side in shards}
        beside = own[0].beside if any(it["time_ratio"] for it in sides.values()) else BESIDE_NOTHING
        rows.append({"name": name, "case": case, "input": size, "beside": beside, "shards": sides})
    return rows


def values(rows: Iterable[Row], figure: str) -> list[float]:
    return [side[figure] for row in rows for side in row["shards"].values() if side[figure]]


def rank(row: Row) -> float:
    """The lowest ratio of a row. Too much growth counts as a ratio below 1."""
    steep = [GROWTH_MAX / growth for growth in values([row], "growth") if growth > GROWTH_MAX]
    return min([*values([row], "time_ratio"), *values([row], "cpu_ratio"), *steep], default=math.inf)


def rounded(value: float) -> str:
    return shown(float(f"{value:.2g}"))


def cell(row: Row, figure: str) -> str:
    def text(value: float | None) -> str:
        if value is None:
            return "–"
        is_loss = LOSSES.get(figure, lambda _: False)(float(f"{value:.2g}"))
        return f"**{rounded(value)}**" if is_loss else rounded(value)

    return " / ".join(text(side[figure]) for side in row["shards"].values())


LOSSES: dict[str, Callable[[float], bool]] = {"time_ratio": lambda it: it < 1, "cpu_ratio": lambda it: it < 1,
                                              "growth": lambda it: it > GROWTH_MAX}
COLUMNS = {"seconds": "time, s", "peer_seconds": "the peer's", "time_ratio": "time ratio", "cpu_seconds": "CPU, s",
           "peer_cpu_seconds": "the peer's", "cpu_ratio": "CPU ratio", "growth": "growth"}


def table(rows: Sequence[Row], columns: Sequence[str] = ("seconds", "time_ratio", "cpu_ratio", "growth")) -> list[str]:
    cells = [["feature", "input", "peer", *(COLUMNS[it] for it in columns)], ["---"] * 3 + ["---:"] * len(columns),
             *([row["name"], row["input"], row["beside"], *(cell(row, it) for it in columns)] for row in rows)]
    return [f"| {' | '.join(line)} |" for line in cells]


def aligned(lines: Sequence[str]) -> list[str]:
    """A table for a terminal."""
    cells = [line.replace("**", "").strip("| ").split(" | ") for line in lines if "---" not in line]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return ["  ".join(map(str.ljust, line, widths)).rstrip() for line in cells]


def legend(record: dict[str, Any]) -> str:
    runs = "from single runs" if record["runs"] == 1 else f"the medians of {record['runs']} runs"
    return (f"Each cell is for {' / '.join(record['shards'])} shards. The figures are {runs}. A ratio is the peer's "
            f"figure divided by Ringlog's. Bold: a ratio below 1, or a growth above {GROWTH_MAX}.")


def excerpt(rows: Sequence[Row]) -> tuple[list[str], str]:
    """The table of the worst and the best rows, and a sentence about the others."""
    ranked = [row for row in rows if rank(row) < math.inf]
    between, lines = ranked[WORST:-BEST], table([*ranked[:WORST], *ranked[-BEST:]])
    lines.insert(-BEST, f"| *{len(between)} rows in between* |{' |' * 6}")
    time, cpu = (rounded(statistics.median(values(between, it))) for it in ("time_ratio", "cpu_ratio"))
    losses = sum(float(f"{rank(row):.2g}") < 1 for row in between)
    return lines, (f"The rows in between have a median time ratio of {time} and a median CPU ratio of {cpu}, and "
                   f"{losses or 'none'} of them would have a bold figure. Another {len(rows) - len(ranked)} rows have no peer.")


def write(out: pathlib.Path, record: dict[str, Any]) -> None:
    machine = record["machine"]
    about = (f"Commit {machine['commit']}; {machine['processor']}, {machine['processors']} processors, "
             f"Linux {machine['kernel']}; {'; '.join(machine['versions'].values())}. Made by `{machine['command']}`.")
    lines = [f"# The features of Ringlog, {record['started']} UTC", "", about, "", legend(record), ""]
    for failure in record["failures"]:
        lines += [f"**Failed:** {failure}", ""]
    lines += [*table(record["features"], list(COLUMNS)), "", "## Settings that aren't defaults", ""]
    for who, settings in record["settings"].items():
        lines.append(f"- {who}: " + ", ".join(f"`{key}={value}`" for key, value in settings.items()))
    out.mkdir(parents=True, exist_ok=True)
    (out / "README.md").write_text("\n".join(lines) + "\n")
    (out / "ratios.json").write_text(json.dumps(record, indent=1) + "\n")
