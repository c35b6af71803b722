"""Starts an image with the Kafka module of Testcontainers for Python, in a network in which it is named `kafka`. Then runs
a command with the bootstrap servers for the host, the network, and the bootstrap servers in the network.

usage: module.py IMAGE COMMAND...
"""
import subprocess
import sys

from testcontainers.community.kafka import KafkaContainer
from testcontainers.core.network import Network

with Network() as network, KafkaContainer(sys.argv[1]).with_network(network).with_network_aliases("kafka") as broker:
    subprocess.run([*sys.argv[2:], broker.get_bootstrap_server(), network.name, "kafka:9092"], check=True)
