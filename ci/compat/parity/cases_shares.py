"""Share groups (KIP-932): rows 131 to 137. cases_group_types.py sends their admin calls to every type of group."""
from calls import CLOSED, case
from cases_group_types import Subject
from cases_txns import Producer
from client import now_ms
from cluster import wait_for
from shares import BRIEF, Queue, Worker, decoded

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
NO_ID, UNKNOWN_ID = "00000000-0000-0000-0000-000000000000", "00000000-0000-0000-0000-000000000099"


def in_both_versions(steps):
    """Makes a case of `steps`, a generator of (label, response) for a version of ShareFetch and ShareAcknowledge."""

    def run(b):
        for version in (1, 2):
            for label, answer in steps(b, version):
                yield f"v{version} {label}", answer

    run.__name__ = steps.__name__
    return case(run)


@case
def share_membership(b):
    queue = Queue(b, "membership", partitions=2)
    epochs = {}

    def assigned(member, count, topics=None):
        """Sends heartbeats until the member is told `count` partitions."""

        def told():
            answer = queue.heartbeat(member, epochs.get(member, 0), topics)
            epochs[member], new = answer["MemberEpoch"], answer["Assignment"]
            return new and sum(len(one["Partitions"]) for one in new["TopicPartitions"]) == count and answer

        return wait_for(f"{member} has {count} partitions", told, 10)

    yield "joins", assigned("a", 2, [queue.topic])
    yield "no change", queue.heartbeat("a", epochs["a"])
    yield "one member", queue.described(IncludeAuthorizedOperations=True)
    yield "a later epoch", queue.heartbeat("a", epochs["a"] + 10)
    b.call("CreatePartitions", 3, Topics=[{"Name": queue.topic, "Count": 3, "Assignments": None}], TimeoutMs=15000)
    yield "a new partition", assigned("a", 3)
    # With a topic for each member, the assignment doesn't depend on the assignor.
    yield "b joins", assigned("b", 1, [b.topic("membership-b")])
    yield "a rack", queue.heartbeat("b", epochs["b"], RackId="r")
    yield "an unknown topic", assigned("a", 0, [b.name("missing")])
    yield "two members", queue.described()
    yield "an old epoch", queue.heartbeat("a", 1)
    yield "joins again", queue.heartbeat("a", 0, [queue.topic])
    for member in "ab":
        yield f"{member} leaves", queue.heartbeat(member, -1)
    yield "has left", queue.heartbeat("a", epochs["a"])
    yield "empty", queue.described()


@case
def share_membership_errors(b):
    queue = Queue(b, "refusals")
    topics = [queue.topic]
    for epoch in (1, -1):
        yield f"unknown group, epoch {epoch}", queue.heartbeat("m", epoch)
    queue.share()
    for epoch in (1, -1, -2):
        yield f"unknown member, epoch {epoch}", queue.heartbeat("stranger", epoch)
    for name in ("", " "):
        yield f"member {name!r}", queue.heartbeat(name, 0, topics)
        yield f"group {name!r}", queue.heartbeat("m", 0, topics, GroupId=name)
        yield f"rack {name!r}", queue.heartbeat("n", 0, topics, RackId=name)
    yield "no subscription", queue.heartbeat("n", 0)
    yield "no topics", queue.heartbeat("n", 0, [])
    yield "describe an unknown group", queue.described(b.name("missing"))
    yield "describe no name", queue.described("")
    yield "describe nothing", b.call("ShareGroupDescribe", 1, GroupIds=[])
    for become in (Subject.simple, Subject.classic, Subject.consumer, Subject.empty_consumer):
        other = Subject(b, f"refusals-{become.__name__}", queue.topic)
        become(other)
        yield f"join {become.__name__}", queue.heartbeat("m", 0, topics, GroupId=other.id)


@in_both_versions
def share_acknowledgements(b, version):
    queue = Queue(b, f"acks{version}", 3, 3)
    worker = queue.worker(version)
    yield "first delivery", worker.fetch()
    yield "all are locked", worker.fetch(partitions=(), wait=BRIEF)
    yield "accept", worker.acknowledge((0, 0, ACCEPT))
    yield "accepted", queue.lag()
    yield "a type for each", worker.acknowledge((1, 4, RELEASE, REJECT, GAP, RELEASE))
    yield "some are finished", queue.lag()
    yield "second delivery", worker.fetch(partitions=())
    yield "several batches", worker.acknowledge((1, 1, ACCEPT), (4, 5, ACCEPT))
    queue.add(2, gzip=True)
    yield "compressed", worker.fetch()
    queue.add(2)
    yield "in a fetch", worker.fetch((6, 7, ACCEPT))
    yield "in a fetch without records", worker.fetch((8, 9, ACCEPT, REJECT), MaxBytes=0, wait=0)
    yield "all are finished", queue.lag()


@case
def share_renewals(b):
    queue = Queue(b, "renew", 4, share_record_lock_duration_ms=45000)
    worker = queue.worker()
    only_renew = {"IsRenewAck": True, "wait": 0, "MinBytes": 0, "MaxBytes": 0, "MaxRecords": 0, "BatchSize": 0}
    yield "fetch", worker.fetch()
    yield "renew", worker.acknowledge((0, 3, RENEW), IsRenewAck=True)
    yield "with other types", worker.acknowledge((0, 1, ACCEPT, RENEW), IsRenewAck=True)
    yield "in a fetch", worker.fetch((1, 3, RENEW), **only_renew)
    yield "without the flag", worker.acknowledge((1, 1, RENEW))
    yield "only the flag", worker.acknowledge((3, 3, ACCEPT), IsRenewAck=True)
    yield "a finished record", worker.acknowledge((3, 3, RENEW), IsRenewAck=True)
    queue.set(share_renew_acknowledge_enable="false")
    yield "disabled", worker.acknowledge((1, 1, RENEW), IsRenewAck=True)
    yield "a fetch that wants records", worker.fetch((1, 1, RENEW), IsRenewAck=True)
    yield "lag", queue.lag()


@in_both_versions
def share_malformed_acknowledgements(b, version):
    queue = Queue(b, f"malformed{version}", 10)
    worker, other = queue.worker(version), Worker(queue, "other", version)
    worker.fetch()
    worker.acknowledge((0, 0, ACCEPT), (9, 9, ACCEPT))
    for label, acks in {
        "backwards": [(3, 2, ACCEPT)], "no type": [(2, 3)], "too few types": [(2, 4, ACCEPT, ACCEPT)],
        "too many types": [(2, 2, ACCEPT, ACCEPT)], "type 4": [(2, 2, RENEW)], "type 5": [(2, 2, 5)],
        "type -1": [(2, 2, -1)], "overlapping": [(2, 4, ACCEPT), (3, 5, ACCEPT)],
        "descending": [(4, 4, ACCEPT), (2, 2, ACCEPT)], "negative": [(-5, -4, ACCEPT)],
        "below the start": [(0, 0, ACCEPT)], "finished": [(9, 9, ACCEPT)], "beyond the end": [(20, 21, ACCEPT)],
        "good and bad": [(1, 1, ACCEPT), (20, 20, ACCEPT)],
    }.items():  # fmt: skip
        yield label, worker.acknowledge(*acks)
    yield "in a fetch", worker.fetch((3, 2, ACCEPT), wait=BRIEF)
    other.fetch(wait=BRIEF)
    yield "of another member", other.acknowledge((1, 1, ACCEPT))
    yield "of another member, in a fetch", other.fetch((1, 1, ACCEPT), wait=BRIEF)
    yield "nothing has changed", worker.acknowledge((1, 8, ACCEPT))
    yield "lag", queue.lag()


@in_both_versions
def share_sessions(b, version):
    queue = Queue(b, f"sessions{version}", 3)
    worker, other = queue.worker(version), Worker(queue, "not a member", version)
    for epoch in (1, -1):
        yield f"no session, fetch {epoch}", worker.fetch(epoch=epoch)
        yield f"no session, acknowledge {epoch}", worker.acknowledge(epoch=epoch)
    yield "open by acknowledging", worker.acknowledge()
    yield "open with acknowledgements", worker.fetch((0, 0, ACCEPT))
    for field in ("GroupId", "MemberId"):
        for name in ("", None):
            fresh, invalid = Worker(queue, "fresh", version), {field: name, "partitions": ()}
            yield f"acknowledge, {field} {name!r}", fresh.acknowledge(epoch=1, **invalid)
            yield f"fetch, {field} {name!r}", fresh.fetch(wait=0, **invalid)
    yield "open", worker.fetch()
    for epoch in (2, -2):
        yield f"fetch {epoch}", worker.fetch(epoch=epoch)
        yield f"acknowledge {epoch}", worker.acknowledge(epoch=epoch)
    yield "open again", worker.fetch(epoch=0, wait=BRIEF)
    yield "close", worker.acknowledge((0, 0, ACCEPT), epoch=-1)
    yield "closed", worker.acknowledge(epoch=2)
    yield "released by closing", other.fetch()
    yield "close by fetching", other.fetch((1, 1, ACCEPT), epoch=-1)
    yield "released again", worker.fetch()
    worker.disconnect()
    yield "released by disconnecting", other.fetch()


@in_both_versions
def share_partitions(b, version):
    queue = Queue(b, f"partitions{version}", 2, partitions=2)
    worker = queue.worker(version)
    yield "one", worker.fetch()
    queue.add(3, partition=1)
    yield "one more", worker.fetch(partitions=(1,))
    yield "acknowledge both", worker.acknowledge((0, 1, ACCEPT), partitions=(0, 1))
    queue.add(1)
    forgotten = [{"TopicId": queue.topic_id, "Partitions": [0]}]
    yield "forget", worker.fetch(partitions=(), ForgottenTopicsData=forgotten, wait=BRIEF)
    yield "forgotten", worker.fetch(partitions=(), wait=BRIEF)
    yield "add it again", worker.fetch()
    yield "named again, without records", worker.fetch(wait=BRIEF)
    yield "acknowledge no partition", worker.acknowledge(partitions=())
    yield "acknowledge no batch", worker.acknowledge()
    for label, target in {
        "unknown partition": {"partitions": (7,)}, "negative partition": {"partitions": (-1,)},
        "unknown topic": {"topic": UNKNOWN_ID}, "no topic": {"topic": NO_ID},
    }.items():  # fmt: skip
        fresh = Worker(queue, label, version)
        yield f"{label}, open", fresh.fetch(wait=BRIEF, **target)
        fresh.fetch(epoch=0, partitions=(), wait=0)
        yield f"{label}, acknowledge", fresh.acknowledge((0, 0, ACCEPT), **target)
        yield f"{label}, fetch", fresh.fetch(wait=BRIEF, **target)
    worker.fetch(topic=UNKNOWN_ID, wait=BRIEF)
    yield "after an unknown topic", worker.fetch(partitions=(), wait=BRIEF)
    yield "unknown group", Worker(queue, "m", version).fetch(GroupId=b.name("missing"), wait=1000)


@case
def share_fetch_limits(b):
    queue = Queue(b, "limits", 2, 2, 2, 2, 2, 5)
    worker = queue.worker()
    yield "MaxRecords", worker.fetch(MaxRecords=2)
    yield "MaxBytes", worker.fetch(MaxBytes=1)
    yield "BatchSize", worker.fetch(MaxRecords=6, BatchSize=2)
    yield "record_limit", worker.fetch(MaxRecords=2, ShareAcquireMode=1)
    yield "the rest of the batch", worker.fetch(ShareAcquireMode=1)
    queue.add(5)
    yield "no records", worker.fetch(MaxRecords=0, partitions=(), wait=BRIEF)
    yield "batch_optimized", worker.fetch(MaxRecords=2)
    yield "unknown mode", worker.fetch(ShareAcquireMode=2, wait=BRIEF)


@case
def share_dead_letters(b):
    for copies in ("false", "true"):
        # Apache Kafka writes no letters to a topic without this prefix.
        letters = b.topic(f"dlq.letters-{copies}", errors_deadletterqueue_group_enable="true")
        settings = {"errors_deadletterqueue_topic_name": letters, "errors_deadletterqueue_copy_record_enable": copies}
        queue = Queue(b, f"dead-{copies}", 2, share_delivery_count_limit=2, **settings)
        worker = queue.worker()
        worker.fetch()
        yield f"copy {copies}/reject", worker.acknowledge((0, 1, REJECT, RELEASE))
        wait_for("the first letter", lambda letters=letters: b.end_offset(letters), 10)
        worker.fetch()
        yield f"copy {copies}/last release", worker.acknowledge((1, 1, RELEASE))
        wait_for("both are finished", lambda queue=queue: queue.lag() == 0, 10)
        answer = b.call("Fetch", 12, **b.fetch_request([(letters, 0, 0)]))
        yield f"copy {copies}/letters", list(decoded(answer["Responses"][0]["Partitions"][0]["Records"]))


@case
def share_delivery_limit(b):
    queue = Queue(b, "deliveries", 1)
    worker = queue.worker()
    for nth in range(1, 6):
        yield f"delivery {nth}", worker.fetch()
        yield f"release {nth}", worker.acknowledge((0, 0, RELEASE))
    yield "lag", queue.lag()
    queue.add(1)
    yield "only the next record", worker.fetch()


@case
def share_isolation(b):
    for level in ("read_uncommitted", "read_committed"):
        queue, producer = Queue(b, level, share_isolation_level=level), Producer(b, f"share-{level}")
        producer.init()
        # A committed record at 0, an aborted one at 2, an ordinary one at 4, and one of an open transaction at 5.
        for committed in (True, False):
            producer.send(queue.topic, 12)
            producer.take(producer.end(5, committed))
        queue.add(1)
        producer.send(queue.topic, 12)
        worker = queue.worker()
        yield f"{level}/fetch", worker.fetch()
        producer.end(5)
        queue.add(1)
        yield f"{level}/after the commit", worker.fetch()


@case
def share_auto_offset_reset(b):
    queue = Queue(b, "duration", share_auto_offset_reset="by_duration:PT1H")
    queue.add(2, time=now_ms() - 7200000)
    queue.add(2)
    yield "by_duration", queue.worker().fetch()
    queue = Queue(b, "earliest", 2, 2)
    asked = [{"Name": queue.topic, "Partitions": [{"PartitionIndex": 0, "Offset": 2}]}]
    b.call("DeleteRecords", 2, Topics=asked, TimeoutMs=15000)
    yield "earliest", queue.worker().fetch()
    queue = Queue(b, "latest", 3, share_auto_offset_reset="latest")
    worker = queue.worker()

    def arrived():
        """Apache Kafka may choose the start only after its first response, so this adds records until one arrives."""
        topics = worker.fetch(wait=BRIEF)["Responses"]
        queue.add(1)
        return topics and topics[0]["Partitions"][0]["Records"]

    yield "latest skips the old records", int(wait_for("a record", arrived, 10).split(":")[0]) >= 3


@case
def share_describe_offsets(b):
    # Apache Kafka's coordinator learns of topics late, but in order. So the unread topic is created first.
    unread, queue = b.topic("unread"), Queue(b, "positions", 5, partitions=2)
    worker = queue.worker()
    yield "before a fetch", queue.offsets()
    worker.fetch()
    worker.acknowledge((0, 1, ACCEPT))
    yield "after an acknowledgement", queue.position()
    # Apache Kafka stores the new start offset with the next acknowledgement.
    worker.acknowledge((3, 3, ACCEPT))
    # A partition that doesn't exist is left out, because Apache Kafka doesn't answer in time.
    for version in (0, 1):
        yield f"v{version} all", queue.offsets(version=version)
        for label, topic in {
            "named": (queue.topic, [0, 1]), "no partitions": (queue.topic, []),
            "unknown topic": (b.name("missing"), [0]), "unread topic": (unread, [0]),
        }.items():  # fmt: skip
            yield f"v{version} {label}", queue.offsets(topic, version=version)
    for label, group in (("unknown group", b.name("missing")), ("no name", "")):
        yield f"{label}, all", queue.offsets(group=group)
        yield f"{label}, named", queue.offsets((queue.topic, [0]), group=group)
    yield "no topics", b.call("DescribeShareGroupOffsets", 1, Groups=[{"GroupId": queue.id, "Topics": []}])
    yield "no groups", b.call("DescribeShareGroupOffsets", 1, Groups=[])


@case
def share_alter_offsets(b):
    queue = Queue(b, "alter", 3, 3)
    yield "a new group", queue.alter({0: 3})
    yield "is created", queue.described()
    yield "position", queue.offsets()
    worker = queue.worker()
    yield "fetch", worker.fetch()
    worker.acknowledge((3, 3, ACCEPT), (5, 5, ACCEPT))
    yield "with a member", queue.alter({0: 0})
    worker.disconnect()
    queue.share_beat(-1)
    yield "back", queue.alter({0: 1})
    yield "finished records return", queue.worker().fetch()
    queue.share_beat(-1)
    yield "unknown partition", queue.alter({0: 2, 7: 0})
    yield "the known one is altered", queue.position()
    yield "unknown topic", queue.alter({0: 0}, b.name("missing"))
    yield "no partitions", queue.alter({})
    yield "no topics", queue.alter({}, Topics=[])
    yield "no name", queue.alter({0: 0}, GroupId="")
    for offset in (100, -1, -5):
        yield f"to {offset}", queue.alter({0: offset})
        yield f"at {offset}", queue.position()


@case
def share_delete_offsets(b):
    unread, queue = b.topic("forget-unread"), Queue(b, "forget", 3)
    worker = queue.worker()
    worker.fetch()
    worker.acknowledge((0, 2, ACCEPT))
    yield "with a member", queue.delete(queue.topic)
    worker.disconnect()
    queue.share_beat(-1)
    yield "unknown topic", queue.delete(b.name("missing"))
    yield "unread topic", queue.delete(unread)
    yield "no topics", queue.delete()
    yield "unknown group", queue.delete(queue.topic, GroupId=b.name("missing"))
    yield "no name", queue.delete(queue.topic, GroupId="")
    for label in ("once", "twice"):
        yield label, queue.delete(queue.topic)
    yield "nothing is left", queue.offsets()
    yield "from the start", queue.worker().fetch()


@case
def share_state_apis(b):
    """Only Apache Kafka's brokers send these requests, so the case just records whether they are served."""
    queue = Queue(b, "states")
    queue.share()
    listed = {one["ApiKey"] for one in b.call("ApiVersions", 0)["ApiKeys"]}
    for api in ("Initialize{}", "Read{}", "Write{}", "Delete{}", "Read{}Summary"):
        name = api.format("ShareGroupState")
        yield f"{name} is listed", b.schemas[0][name].key in listed
        yield f"{name} is answered", b.call(name, 0, GroupId=queue.id) != CLOSED
    for version in (5, 6):
        answer = b.call("FindCoordinator", version, KeyType=2, CoordinatorKeys=[f"{queue.id}:{'A' * 21}w:0"])
        yield f"FindCoordinator v{version}", answer["Coordinators"][0]["ErrorCode"]
