"""docs/proofs.md: which step of the long tier has passed on which code.

A row has a digest of all files that its step depends on, without their comments and formatting. The step is stale when
these files have another digest now. A digest, unlike a commit, also works in a shallow clone and in a source archive.
"""

import dataclasses
import datetime
import fcntl
import functools
import hashlib
import itertools
import os
import pathlib
import re
import subprocess

import canonical

ROOT = pathlib.Path(__file__).resolve().parents[1]
PAGE = ROOT / "docs/proofs.md"
TABLE_HEAD = "| step | commit | date | count | result | minutes | digest |\n|---|---|---|---|---|---:|---|\n"
PASSED, FAILED, IMPOSSIBLE, NEVER = "passed", "**failed**", "can't run here", "has never run"
# How the summary of a script counts the cases that neither pass nor fail it.
EXCEPTIONS = (
    (r"^\d+ passed,.* (\d+) known differences", "known failures"),
    (r"^\d+ passed,.* (\d+) skipped$", "skipped"),
    (r" (\d+) that known\.py explains$", "known differences"),
)

# What `ringlog` and `ringlog-load` are built from, and the tests among these files.
SOURCES = ("src", "build.rs", "Cargo.toml", "Cargo.lock", "rust-toolchain.toml", ".cargo", "config/profiles",
           "config/jobs", "perf/hot-code.ld")
TESTS = re.compile(r"^src/sim/|^src/.*/tests(/|\.rs$)")
# How a script names a file of the repository outside of its own folder. A parameter such as $1 may be any name.
MENTION = re.compile(r'(?:(?:ROOT|root|parents\[\d\])(?: / "|/)|\.\./\.\./\.\./)'
                     r"((?:ci|config|docs|packaging|perf|tests)\b(?:[\w./-]|\$\d)*)")


@dataclasses.dataclass
class Row:
    step: str
    commit: str
    date: str
    count: str
    result: str
    minutes: str
    digest: str


def git(*arguments):
    return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).strip()


@functools.cache
def all_files():
    if (ROOT / ".git").exists():
        names = git("ls-files", "--cached", "--others", "--exclude-standard").splitlines()
        return sorted(name for name in set(names) if (ROOT / name).is_file())
    names = []
    for folder, folders, files in os.walk(ROOT):
        folders[:] = set(folders) - {"target", "__pycache__"}
        names += (str(pathlib.Path(folder, file).relative_to(ROOT)) for file in files)
    return sorted(names)


@functools.cache
def below(*paths):
    """The files that are these paths, or are in these folders."""
    patterns = (re.sub(r"\\\$\d", "[^/]+", re.escape(path.rstrip("/"))) for path in paths)
    pattern = re.compile(f"({'|'.join(patterns)})/")
    return frozenset(name for name in all_files() if pattern.match(f"{name}/"))


@functools.cache
def program_files():
    return {name for name in below(*SOURCES) if not TESTS.search(name)}


@functools.cache
def mentions(name):
    return MENTION.findall((ROOT / name).read_text(errors="replace")) if name.startswith("ci/") else []


def script_files(commands):
    """The scripts in these commands, and the files that they name in turn. A script in a folder of its own, such as
    ci/faults/chaos/run, stands for that folder."""
    found, paths = set(), re.findall(r"\bci/[\w./-]+", " ".join(commands))
    while paths:
        path = paths.pop()
        is_script = (ROOT / path).is_file() and os.access(ROOT / path, os.X_OK)
        if is_script and path.startswith("ci/") and path.count("/") > 2:
            path = os.path.dirname(path)
        for name in below(path) - found:
            found.add(name)
            paths += mentions(name)
    return found


def files(step):
    """Everything that decides whether the step passes."""
    return sorted(script_files(step.commands) | below(*step.reads)
                  | (program_files() | script_files(["ci/lib"]) if step.tests_program else set()))


@functools.cache
def file_digest(name, content):
    return hashlib.sha256(canonical.code(name, content)).digest()


def digest(step):
    """Lists the step's files anew, because files may have been added while a step ran."""
    for cached in (all_files, below, program_files, mentions):
        cached.cache_clear()
    total = hashlib.sha256(repr(step.commands).encode())
    for name in files(step):
        total.update(name.encode() + file_digest(name, (ROOT / name).read_bytes()))
    return total.hexdigest()[:10]


def last_commit(names):
    """The commit that has last changed one of the files. None if a change isn't committed."""
    if not (ROOT / ".git").exists():
        return None
    changed = git("diff", "--name-only", "HEAD").split() + git("ls-files", "--others", "--exclude-standard").split()
    return None if set(changed) & set(names) else git("log", "-1", "--format=%H", "--", *names)[:12]


def parse(text):
    lines = itertools.takewhile(bool, text.partition(TABLE_HEAD)[2].splitlines())
    rows = (Row(*(cell.strip() for cell in line.split("|")[1:-1])) for line in lines)
    return {row.step: row for row in rows}


def row_of(step):
    return parse(PAGE.read_text()).get(step.name)


def objection(step):
    """Why the page doesn't prove the step for the code as it is. None if it does, or says that the step can't run."""
    row = row_of(step)
    if row is None or row.result == NEVER:
        return NEVER
    if row.digest != digest(step):
        return f"is stale: its code has changed since {row.commit}"
    return f"has failed on {row.commit}" if row.result == FAILED else None


def is_proven(step):
    return not objection(step) and row_of(step).result == PASSED


def count(pattern, output):
    """Adds up the numbers that the pattern captures, or else counts its matches."""
    matches = re.finditer(pattern, output, re.MULTILINE)
    return sum(int(match[1].replace(",", "")) if match.lastindex else 1 for match in matches)


def describe_counts(step, output):
    """What the step has tried, and then what it has excused."""
    exceptions = [it for it in EXCEPTIONS if count(it[0], output)]
    return "; ".join(f"{count(pattern, output):,} {unit}" for pattern, unit in (step.count, *exceptions))


def record(order, row):
    """Puts a row on the page. Several runs may share the page, and a result outweighs a machine's inability."""
    with PAGE.open("r+") as page:
        fcntl.flock(page, fcntl.LOCK_EX)
        text = page.read()
        rows = parse(text)
        old = rows.get(row.step)
        if not (row.result.startswith(IMPOSSIBLE) and old and (old.digest == row.digest or old.result == FAILED)):
            rows[row.step] = row
        before, _, rest = text.partition(TABLE_HEAD)
        listed = (rows.get(name, Row(name, "", "", "", NEVER, "", "")) for name in order)
        lines = "".join(f"| {' | '.join(dataclasses.astuple(it))} |\n" for it in listed)
        page.seek(0)
        page.write(before + TABLE_HEAD + lines + re.sub(r"\A(\|.*\n)*", "", rest))
        page.truncate()


def today():
    return datetime.datetime.now(datetime.timezone.utc).date().isoformat()
