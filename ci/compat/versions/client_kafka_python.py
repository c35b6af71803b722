"""Uses a broker as a typical program does, with kafka-python: client_kafka_python.py BOOTSTRAP TOPIC"""

import collections
import sys
import time

import kafka
from kafka.admin import KafkaAdminClient, NewTopic

at, topic = sys.argv[1:]
admin = KafkaAdminClient(bootstrap_servers=at)
admin.create_topics([NewTopic(topic, 2, 1)])
assert topic in admin.list_topics()
producer = kafka.KafkaProducer(bootstrap_servers=at)
for i in range(10):
    producer.send(topic, key=b"k%d" % i, value=b"plain").get(30)
wanted = {"plain": 10}
# Transactions are supported since version 2.1.
if int(kafka.__version__.split(".")[0]) > 2 or hasattr(producer, "begin_transaction"):
    writer = kafka.KafkaProducer(bootstrap_servers=at, transactional_id=topic)
    writer.init_transactions()
    for value in ("committed", "aborted", "committed"):
        writer.begin_transaction()
        for i in range(10):
            writer.send(topic, key=b"k%d" % i, value=value.encode())
        writer.flush()
        (writer.abort_transaction if value == "aborted" else writer.commit_transaction)()
    wanted["committed"] = 20
settings = {"isolation_level": "read_committed"} if "committed" in wanted else {}
consumer = kafka.KafkaConsumer(
    topic, bootstrap_servers=at, group_id=topic, auto_offset_reset="earliest", **settings
)
seen, end = collections.Counter(), time.monotonic() + 30
while seen.total() < sum(wanted.values()) and time.monotonic() < end:
    for records in consumer.poll(1000).values():
        seen.update(record.value.decode() for record in records)
consumer.commit()
consumer.close()
assert seen == wanted, seen
