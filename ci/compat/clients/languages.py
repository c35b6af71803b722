"""Clients in languages other than Python. Each is built once from its folder here, which needs its toolchain. member.py
describes the output of group members and how to stop them, and secured.py the clients of a secured broker."""

import functools
import os
import pathlib
import shutil
import subprocess

from cluster import ROOT

HERE = pathlib.Path(__file__).resolve().parent
FETCHED = ROOT / "target" / "clients"


@functools.cache
def _go():
    binary = FETCHED / "go" / "members"
    subprocess.run(["go", "build", "-o", binary, "."], cwd=HERE / "go", check=True)
    return [str(binary)]


@functools.cache
def _node():
    folder = FETCHED / "members-node"
    folder.mkdir(parents=True, exist_ok=True)
    shutil.copy(HERE / "node" / "package.json", folder)
    install = ["npm", "install", "--no-package-lock", "--no-audit", "--no-fund", "--silent"]
    subprocess.run(install, cwd=folder, check=True)
    return str(folder)


@functools.cache
def java(program, jars="tools"):
    """Returns the command of a program here, or without its name the beginning of a command that uses the jars."""
    subprocess.run([ROOT / "ci/tools/kafka", "jars", jars], check=True)
    jars = FETCHED / "java" / jars
    quiet = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
    start = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", quiet, "-cp"]
    if program is None:
        return [*start, f"{jars}/*"]
    classes = FETCHED / "java" / program.lower()
    (source,) = (HERE / "java").glob(f"*/{program}.java")
    built = classes / f"{program}.class"
    if not built.exists() or built.stat().st_mtime < source.stat().st_mtime:
        subprocess.run(["javac", "-d", classes, "-cp", f"{jars}/*", source], check=True)
    return [*start, os.pathsep.join([f"{jars}/*", str(classes)]), program]


def secured_go():
    return [*_go(), "franz-go-secured"]


def numbers_go():
    return [*_go(), "franz-go-numbers"]


def secured_node():
    return ["node", str(HERE / "node" / "secured.js"), _node()]


def secured_java():
    return java("Secured")


# The command of each client, without the arguments ADDRESS TOPIC GROUP.
COMMANDS = {
    "java": lambda: [*java("Member"), "classic"],
    "java-848": lambda: [*java("Member"), "consumer"],
    "franz-go": lambda: [*_go(), "franz-go"],
    "franz-go-848": lambda: [*_go(), "franz-go-848"],
    "sarama": lambda: [*_go(), "sarama"],
    "kafkajs": lambda: ["node", str(HERE / "node" / "member.js"), _node()],
}
