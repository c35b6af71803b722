"""Does with librdkafka what Traffic.java does."""
import itertools
import sys
import threading

from confluent_kafka import Consumer, Producer

SERVERS, TOPIC = sys.argv[1:]


def say(line):
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def read():
    consumer = Consumer({"bootstrap.servers": SERVERS, "group.id": TOPIC})
    consumer.subscribe([TOPIC])
    while True:
        if (record := consumer.poll(1)) is not None and not record.error():
            say(f"delivered {record.partition()}")


def report(error, record):
    say(f"failed {error}" if error else f"acknowledged {record.partition()}")


threading.Thread(target=read, daemon=True).start()
producer, pause = Producer({"bootstrap.servers": SERVERS}), threading.Event()
for n in itertools.count():
    producer.produce(TOPIC, bytes(2000), partition=n % 3, on_delivery=report)
    pause.wait(0.03)
    producer.poll(0)
