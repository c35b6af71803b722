"""The programs and the input files with which the cases load a broker."""

import functools
import json
import pathlib
import random
import shlex
import struct
import subprocess
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from typing import Any

import schema
from lib import wire

from suite.stand import Settings

# The seconds after which a step counts as failed.
PATIENCE = 90
# What ListOffsets takes instead of a time.
LATEST, EARLIEST_LOCAL, LATEST_TIERED = -1, -4, -5
# By default kcat pauses for a second whenever it has fetched 100,000 records ahead.
READ_AHEAD: Settings = {"queued.min.messages": 10**7, "queued.max.messages.kbytes": 1 << 20, "fetch.wait.max.ms": 5}

Command = Sequence[object]


def pipe(*commands: Command, source: pathlib.Path | None = None) -> str:
    """Runs a pipeline whose commands must all succeed, and returns its output."""
    line = " | ".join(shlex.join(map(str, command)) for command in commands)
    with open(source or "/dev/null") as stdin:
        done = subprocess.run(["timeout", str(PATIENCE), "bash", "-o", "pipefail", "-c", line], stdin=stdin,
                              capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{line}: status {done.returncode}: {done.stdout[-300:]}{done.stderr[-300:]}"
    return done.stdout


def count_lines(*commands: Command) -> int:
    return int(pipe(*commands, ["wc", "-l"]))


def kcat(address: str, *words: object, settings: Settings | None = None) -> Command:
    settings = {"bootstrap.servers": address, **(settings or {})}
    return ["kcat", "-q", *words, *(f"-X{key}={value}" for key, value in settings.items())]


def reader(address: str, topic: str, *words: object, settings: Settings | None = None) -> Command:
    """A kcat that prints a topic from its beginning to its end."""
    return kcat(address, "-C", "-t", topic, "-o", 0, "-e", *words, settings={**READ_AHEAD, **(settings or {})})


def expect(what: str, found: object, wanted: object) -> None:
    assert found == wanted, f"{what}: {found} instead of {wanted}"


def outcomes(futures: Mapping[Any, Future[Any]]) -> list[Any]:
    return [future.result(PATIENCE) for future in futures.values()]


def offsets(connection: wire.Kafka, topic: str, partitions: int = 1, time: int = LATEST) -> list[int]:
    """The offsets of the partitions that the broker leads. librdkafka lacks version 9, which tiered offsets need."""
    request = bytearray(struct.pack(">xibB", -1, 0, 2))
    schema.put_varint(request, len(topic) + 1)
    request += topic.encode()
    schema.put_varint(request, partitions + 1)
    request += b"".join(struct.pack(">iiqx", number, -1, time) for number in range(partitions)) + bytes(2)
    # The partitions are at the end of the response, before the empty tags of the topic and the response.
    entry = struct.Struct(">ihqqix")
    entries = connection.ask(2, 9, request).data[-2 - partitions * entry.size:-2]
    return [offset for _, error, _, offset, _ in entry.iter_unpack(entries) if not error]


def key_count(records: int) -> int:
    return max(records // 4, 1)


@functools.cache
def events(count: int) -> list[tuple[str, str]]:
    """Keys, each of which occurs four times, and values of about 200 bytes of JSON."""
    draw = random.Random(count)
    words = [f"{draw.getrandbits(28):x}" for _ in range(400)]
    keys = [f"visitor-{number % key_count(count)}" for number in range(count)]
    draw.shuffle(keys)

    def value(number: int, key: str) -> str:
        return (f'{{"event":{number},"visitor":"{key}","action":"{draw.choice(["view", "click", "buy"])}",'
                f'"session":"{draw.getrandbits(64):016x}","path":"/{"/".join(draw.choices(words, k=5))}",'
                f'"agent":"Mozilla/5.0 (X11; Linux x86_64)","ms":{draw.randrange(2000)}}}')

    return [(key, value(number, key)) for number, key in enumerate(keys)]


@functools.cache
def input_file(folder: pathlib.Path, count: int, form: str) -> pathlib.Path:
    """The events as lines: `values`, `keyed` with a tab after the key, or `json` as `ringlog produce` takes it."""
    def line(key: str, value: str) -> str:
        return json.dumps({"key": key, "value": value}) if form == "json" else f"{key}\t{value}" if form == "keyed" else value

    path = folder / f"{count}.{form}"
    path.write_text("".join(f"{line(*event)}\n" for event in events(count)))
    return path


def counted(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
