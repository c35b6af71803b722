"""The worker with librdkafka, which has only one mode. jobs.py describes its arguments and its output."""
import sys
import time

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer


def say(event, record, detail):
    sys.stdout.write(f"{event} {time.time_ns() // 1000} {record.partition()} {record.offset()} {detail}\n")
    sys.stdout.flush()


def work(record):
    millis, outcome, *_ = record.value().decode().split()
    if outcome == "release" and record.delivery_count() > 1:
        outcome = "accept"
    say("start", record, record.delivery_count())
    time.sleep(int(millis) / 1000)
    say("end", record, outcome)
    return AcknowledgeType[outcome.upper()]


def main(_mode, bootstrap, topic, group, records_max):
    consumer = ShareConsumer({"bootstrap.servers": bootstrap, "group.id": group, "max.poll.records": records_max,
                              "share.acknowledgement.mode": "explicit"})
    consumer.subscribe([topic])
    while True:
        try:
            records = [record for record in consumer.poll(1.0) if record.error() is None]
            for record in records:
                consumer.acknowledge(record, work(record))
            for place, error in consumer.commit_sync().items():
                for record in (record for record in records if record.partition() == place.partition):
                    say("answer", record, error.args[0].name() if error else "ok")
        except KafkaException as error:
            if error.args[0].fatal():
                raise
            print(error, file=sys.stderr)


if __name__ == "__main__":
    main(*sys.argv[1:])
