"""The cases, each with its load."""
import dataclasses
import fnmatch
import itertools
import sys

# 1 GB is far more than the CPU caches hold, and fits into the page cache of any machine that this runs on.
BACKLOG_BYTES = 1_000_000_000
# Ringlog's default cache on one or two cores holds this, but not the other.
CACHED_BYTES = 400_000_000

FOUR = "--partitions 16 --producers 4"


@dataclasses.dataclass(frozen=True)
class Case:
    name: str
    about: str
    # Arguments of ringlog-load. {half} and {half_own} are replaced with rates.
    words: str
    # Whether a topic is filled first, and whether the caches are dropped before each run.
    filled: bool = False
    cold: bool = False
    fill_bytes: int = BACKLOG_BYTES
    # Records a second while the topic is filled; None for as many as possible.
    fill_rate: int | None = None
    # Figures that are printed when the case has ended.
    shown: tuple = ("p99_us",)
    # Whether Kafka is first warmed up with this very load, because it uses code that the common warm-up hardly runs.
    warms: bool = False

    @property
    def kind(self):
        return "load"

    @property
    def warm_words(self):
        return self.words if self.warms else None


@dataclasses.dataclass(frozen=True)
class Start:
    """Times the start of a broker, the creation of partitions, and a restart with them. Measures the idle broker,
    too."""
    name: str
    about: str
    topics: int
    partitions: int
    shown: tuple = ("first_ack_ms", "rss_MB")
    kind = "start"


@dataclasses.dataclass(frozen=True)
class Idle:
    """Consumers that wait, while no records arrive."""
    name: str
    about: str
    consumers: int
    shown: tuple = ("cpu_percent",)
    kind = "idle"


@dataclasses.dataclass(frozen=True)
class Real:
    """A case that takes more than one run of the load generator. `kind` names its function in real.py or
    steady.py."""
    name: str
    about: str
    kind: str
    words: str
    shown: tuple
    partitions: int = 16
    shards: int = 1
    # Ringlog's settings in this case.
    settings: dict = dataclasses.field(default_factory=dict)
    # The setting of the topics by which records expire.
    retention: str = ""

    @property
    def is_ours(self):
        """Whether Kafka is left out. It has neither Ringlog's shards nor its settings."""
        return self.kind == "volume" or self.shards > 1 or bool(self.settings)

    @property
    def warm_words(self):
        """On a fast disk Kafka's processor is the limit, and the common warm-up has only one batch in each request."""
        return batched(16, 16) if self.kind == "disk" else None


@dataclasses.dataclass(frozen=True)
class Replicated:
    """A load for a cluster. Each record is on every broker before it is acknowledged."""
    name: str
    about: str
    words: str
    # Whether the words are for perf/client instead of ringlog-load.
    is_library: bool = False
    shown: tuple = ("records_s", "cpu_us_per_record", "p99_us", "compilers_percent")
    kind = "cluster"


CLUSTER_PARTITIONS = 48
# Where records expire, brokers look for them this often. With real loads, Kafka deletes files this much later.
DELETION_MS = 1000
# KiB in a batch, and partitions.
STEADY_SHAPES = ((128, 16), (16, 100), (16, 2000), (4, 256))
VOLUME = "on a volume of 125 MB/s and 3,000 operations/s"
# Bytes of the batches in a request. Java's producer, too, sends the batches of many partitions together.
REQUEST_KIB = 256

READ = "consume --consumers 4 --check none"
LIGHT = f"produce {FOUR} --size 1KiB --batch 0 --in-flight 100 --rate 2k"
FILL = f"produce {FOUR} --size 1KiB --batch 128KiB --in-flight 5 --stamps none"
WARM = f"produce {FOUR} --size 1KiB --batch 16KiB --in-flight 5"


def throughput():
    rate = ("MB_s", "cpu_s_per_GB")
    return [
        Case("produce-1k-128k", "1 KiB records in 128 KiB batches, 16 partitions, 4 connections, 5 in flight",
             f"produce {FOUR} --size 1KiB --batch 128KiB --in-flight 5", shown=rate),
        Case("produce-1k-16k", "the same in 16 KiB batches", WARM, shown=rate),
        Case("produce-1k-16k-p2000", "the same with 2,000 partitions",
             "produce --partitions 2000 --producers 4 --size 1KiB --batch 16KiB --in-flight 5", shown=rate),
        Case("unbatched-200", "200 connections, one record of 100 B per request, 16 partitions",
             "produce --partitions 16 --size 100 --batch 0 --producers 200 --in-flight 1",
             shown=("records_s", "p99_us"), warms=True),
        *(Case(f"unbatched-200-p{count}", f"the same with {count:,} partitions",
               f"produce --partitions {count} --size 100 --batch 0 --producers 200 --in-flight 1",
               shown=("records_s", "p99_us"))
          for count in (200, 1000)),
        Case("unbatched-1", "one connection, one record of 100 B per request, one partition",
             "produce --partitions 1 --size 100 --batch 0 --producers 1 --in-flight 1",
             shown=("p50_us", "p99_us"), warms=True),
        Case("transact-200", "200 producers, one transaction after the other with one record of 100 B, 16 partitions",
             "transact --partitions 16 --producers 200", shown=("transactions_s", "p99_us"), warms=True),
    ]


def open_loop():
    unbatched = f"produce {FOUR} --size 1KiB --batch 0 --in-flight 100"
    batched = f"produce {FOUR} --size 1KiB --batch 16KiB --in-flight 100"
    return [
        Case("open-1k", "1,000 unbatched 1 KiB records/s, open loop", f"{unbatched} --rate 1k"),
        Case("open-10k", "10,000 unbatched 1 KiB records/s, open loop", f"{unbatched} --rate 10k"),
        Case("half-load", "open loop at half of the lower of Ringlog's and Kafka's maximum, 1 KiB records",
             f"{batched} --rate {{half}}", shown=("p99_us", "p999_us")),
        Case("half-own", "open loop, each at half of its own maximum, 1 KiB records",
             f"{batched} --rate {{half_own}}", shown=("p99_us", "p999_us")),
    ]


def end_to_end():
    listed = []
    for rate, number, batch in (("1k", 1000, 0), ("5k", 5000, 0), ("50k", 50000, "16KiB")):
        how = "unbatched" if batch == 0 else "in batches of up to 16 KiB"
        listed.append(Case(f"e2e-{rate}", f"end to end at {number:,} records/s of 1 KiB, {how}",
                           f"e2e {FOUR} --size 1KiB --rate {rate} --batch {batch} --in-flight 100",
                           shown=("p50_us", "p99_us", "p999_us")))
    return listed


def fetches():
    read = READ
    small = f"{read} --fetch-bytes 64KiB --fetch-max 64KiB"
    once = "--until end --duration 300s --warmup 0s"
    rate = ("MB_s", "cpu_s_per_GB")
    return [
        Case("fetch-cached", "reading 400 MB that were just written, again and again, 1 MiB per partition and fetch",
             read, filled=True, fill_bytes=CACHED_BYTES, shown=rate),
        Case("fetch-tail", "reading 1 GB that was just written, again and again, 1 MiB per partition and fetch", read,
             filled=True, shown=rate),
        Case("fetch-small", "the same in fetches of at most 64 KiB", small, filled=True, shown=rate),
        Case("cold-large", "reading 1 GB once that is only on disk, 1 MiB per partition and fetch", f"{read} {once}",
             filled=True, cold=True, shown=rate),
        Case("cold-small", "the same in fetches of at most 64 KiB", f"{small} {once}", filled=True, cold=True,
             shown=rate),
    ]


def lives():
    return [
        Idle("idle-500", "500 consumers, one for each partition of a topic without records", 500),
        Start("start-1", "a broker with one partition", 1, 1),
        Start("start-1k", "a broker with 1,000 partitions, a record in each", 1, 1000,
              shown=("create_s", "first_ack_ms")),
        Start("start-10k", "a broker with 10,000 partitions in ten topics, a record in each", 10, 1000,
              shown=("create_s", "first_ack_ms", "rss_MB")),
    ]


def batched(kib, partitions, command="produce", producers=4):
    return (f"{command} --partitions {partitions} --producers {producers} --in-flight 5 --size 1KiB --batch {kib}KiB "
            f"--partitions-per-request {REQUEST_KIB // kib}")


def steady():
    """Cases of the same kind follow each other, because they share a volume and a warm Kafka."""
    follow = "e2e --rate max --consumers 1 --from end --check none --fetch-min 1MiB --fetch-wait 20ms"
    shown = ("MB_s", "written_per_byte", "unsorted_MB", "p99_us", "read_share", "serves_ms", "all_MB_s",
             "sixteenth_MB_s", "one_MB_s")
    variants = (("steady", "produce", {}, ""), ("follow", follow, {}, "; a consumer follows all partitions"),
                ("memory", "produce", {"memory.bytes": 256 << 20}, "; `memory.bytes` is 256 MiB"))
    return [
        *(Real(f"disk-16k-p{count}", f"16 KiB batches to {count:,} partitions on the machine's disk, nothing expires",
               "disk", batched(16, count), ("MB_s", "of_stream", "unsorted_MB", "p99_us"), count)
          for count in (256, 2000)),
        *(Real(f"{name}-{kib}k-p{count}", f"{kib} KiB batches to {count:,} partitions {VOLUME}, nothing expires{more}",
               "steady", batched(kib, count, command), shown, count, settings=settings)
          for name, command, settings, more in variants for kib, count in STEADY_SHAPES),
        *(Real(f"shards-{shards}", f"16 KiB batches to 100 partitions {VOLUME}, nothing expires; `--shards {shards}`",
               "steady", batched(16, 100), shown, 100, shards) for shards in (16, 64)),
        *(Real(f"expiry-{unit}", f"16 KiB batches to two topics of 16 partitions {VOLUME}; by `retention.{unit}`, one "
               "keeps its records ten times as long as the other", "expiry", batched(16, 16),
               ("MB_s", "written_per_byte", "used_MB", "retained_MB", "used_per_retained"),
               retention=f"retention.{unit}") for unit in ("ms", "bytes")),
    ]


def real(gigabytes):
    """The loads that most installations have."""
    size = f"{gigabytes:g} GB"
    single = "produce --partitions 64 --producers 50 --size 1KiB --batch 0 --in-flight 1000 --rate 10k"
    return [
        Case("light-cpu", "2,000 unbatched 1 KiB records/s, open loop", LIGHT, shown=("cpu_percent", "p99_us")),
        Real("light-disturbed", f"the same: alone, while {size} are read from the disk, and while they are deleted",
             "disturbed", LIGHT, ("p99_us", "reading_times", "reader_MB_s", "deleting_times")),
        Case("last-written", f"reading {size} that were just written at 250 MB/s, again and again", READ,
             filled=True, fill_bytes=int(gigabytes * 1e9), fill_rate=245_000, shown=("MB_s",)),
        *(Real(f"volume-single-s{shards}", f"10,000 single records/s {VOLUME}, `--shards {shards}`", "volume", single,
               ("p50_us", "writes_s"), shards=shards) for shards in (1, 4)),
        *steady(),
    ]


def grid():
    """Every combination of size, batch, acks, partitions and codec."""
    sizes, batches = ("100B", "1KiB", "10KiB"), ("16KiB", "128KiB", "1MiB")
    listed = []
    for size, batch, acks, partitions, codec in itertools.product(sizes, batches, ("1", "all"), (1, 16, 256),
                                                                  ("none", "lz4")):
        short = "-".join(word.removesuffix("iB").removesuffix("B") for word in (size, batch))
        words = (f"produce --partitions {partitions} --size {size} --batch {batch} --acks {acks} --compression {codec} "
                 "--producers 4 --in-flight 5 --ratio 2")
        about = f"{size} records, {batch} batches, acks={acks}, {partitions} partitions, {codec}"
        listed.append(Case(f"grid-{short}-acks{acks}-p{partitions}-{codec}".lower(), about, words, shown=("MB_s",)))
    return listed


def replicated():
    """A producer has a connection to each broker."""
    full = "produce --size 1KiB --in-flight 5"
    return [
        Replicated("client-max", "franz-go at full speed", "", is_library=True),
        Replicated("client-20k", "franz-go at 20,000 records/s, to a consumer", "--rate 20000", is_library=True),
        Replicated("client-500", "franz-go at 500 records/s, to a consumer", "--rate 500", is_library=True),
        Replicated("max-16k", "16 KiB batches, 4 in a request",
                   f"{full} --producers 2 --batch 16KiB --partitions-per-request 4"),
        Replicated("max-1k", "1 KiB batches, 8 in a request", f"{full} --producers 4 --batch 0 --partitions-per-request 8"),
        Replicated("singles", "67 connections to each broker, single records of 100 B",
                   "produce --size 100 --batch 0 --producers 67 --in-flight 1"),
    ]


def usual():
    return throughput() + open_loop() + end_to_end() + fetches() + lives()


# For each profile, the cases that show what it gains, and then what it costs.
PROFILE_CASES = {"latency": ("unbatched-1", "e2e-1k", "light-cpu"),
                 "throughput": ("steady-4k-p256",),
                 "dev": ("start-1", "idle-500", "produce-1k-128k"),
                 "test": ("start-1", "produce-1k-128k")}

# Cases that show what encryption costs.
TLS_CASES = ("produce-1k-128k", "produce-1k-16k", "unbatched-200", "e2e-5k", "fetch-cached", "fetch-tail")

# The cases that perf/summary publishes. Those that Ringlog loses must stay.
README_CASES = (*(f"steady-{kib}k-p{count}" for kib, count in STEADY_SHAPES), "disk-16k-p256", "disk-16k-p2000",
                "unbatched-200", "unbatched-1", "shards-64")


def chosen(words, options):
    """Selects cases by name, by prefix, or by a pattern with `*`. `readme`, `real` and `all` are groups."""
    is_cluster = options.brokers > 1
    group = real(options.gigabytes)
    known = replicated() if is_cluster else usual() + grid() + group
    words = words or [case.name for case in (known if is_cluster else usual())]
    exact = {case.name for case in known}
    groups = {"all": known, "real": group, "readme": [case for case in known if is_cluster or case.name in README_CASES]}

    def fits(name, word):
        if word in groups:
            return any(case.name == name for case in groups[word])
        return name == word if word in exact else fnmatch.fnmatch(name, word if "*" in word else f"{word}*")

    if unknown := [word for word in words if not any(fits(name, word) for name in exact)]:
        sys.exit(f"no such case: {', '.join(unknown)}; `--list --cases all` lists the cases")
    return [case for case in known if any(fits(case.name, word) for word in words)]
