"""Prints each record of the topics with a prefix as a line of JSON. Unlike Brew's reader, it keeps null and empty apart.

Usage: read_topics.py BROKERS PREFIX
"""

import json
import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition


def text(data):
    return None if data is None else data.decode(errors="backslashreplace")


brokers, prefix = sys.argv[1:]
consumer = Consumer({"bootstrap.servers": brokers, "group.id": "read-topics", "enable.partition.eof": True})
topics = [topic for name, topic in consumer.list_topics(timeout=30).topics.items() if name.startswith(prefix)]
partitions = [TopicPartition(topic.topic, number, OFFSET_BEGINNING) for topic in topics for number in topic.partitions]
consumer.assign(partitions)
unfinished = {(one.topic, one.partition) for one in partitions}
while unfinished:
    record = consumer.poll(30)
    if record.error():
        unfinished.discard((record.topic(), record.partition()))
        continue
    headers = {name: text(value) for name, value in record.headers() if value is not None}
    fields = {"topic": record.topic(), "partition": record.partition(), "key": text(record.key())}
    fields |= {"timestamp": record.timestamp()[1], "header_list": [[name, text(value)] for name, value in record.headers()]}
    print(json.dumps(fields | {"value": text(record.value()), "headers": headers}))
