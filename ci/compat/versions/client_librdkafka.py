"""Uses a broker as a typical program does, with confluent-kafka: client_librdkafka.py BOOTSTRAP TOPIC"""

import collections
import sys
import time

import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, NewTopic

at, topic = sys.argv[1:]
admin = AdminClient({"bootstrap.servers": at})
admin.create_topics([NewTopic(topic, 2, 1)])[topic].result(30)
assert topic in admin.list_topics(timeout=30).topics
plain = ck.Producer({"bootstrap.servers": at})
for i in range(10):
    plain.produce(topic, key=f"k{i}", value="plain")
assert plain.flush(30) == 0
producer = ck.Producer({"bootstrap.servers": at, "transactional.id": topic})
producer.init_transactions(30)
for value in ("committed", "aborted", "committed"):
    producer.begin_transaction()
    for i in range(10):
        producer.produce(topic, key=f"k{i}", value=value)
    producer.flush(30)
    (producer.abort_transaction if value == "aborted" else producer.commit_transaction)(30)
consumer = ck.Consumer({"bootstrap.servers": at, "group.id": topic, "auto.offset.reset": "earliest"})
consumer.subscribe([topic])
seen, end = collections.Counter(), time.monotonic() + 30
while seen.total() < 30 and time.monotonic() < end:
    message = consumer.poll(1)
    if message is not None and not message.error():
        seen[message.value().decode()] += 1
consumer.commit(asynchronous=False)
consumer.close()
assert seen == {"plain": 10, "committed": 20}, seen
