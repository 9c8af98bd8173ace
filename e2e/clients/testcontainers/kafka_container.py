"""Starts an image with Testcontainers' module for Kafka, and uses the broker from the host.

Arguments: the image, the program `chronik`, and `zookeeper` or `kraft`.
"""

import subprocess
import sys

from testcontainers.community.kafka import KafkaContainer


def main(image: str, chronik: str, mode: str) -> None:
    container = KafkaContainer(image)
    if mode == "kraft":
        container = container.with_kraft()

    with container as kafka:

        def run(*arguments: str, text: str = "") -> str:
            command = [chronik, *arguments, "--bootstrap", kafka.get_bootstrap_server()]
            return subprocess.run(command, input=text, text=True, stdout=subprocess.PIPE, check=True).stdout

        run("topics", "create", "first")
        run("produce", "--topic", "first", text="hello")
        read = run("consume", "--topic", "first")
        if read != "hello\n":
            sys.exit(f"read {read!r}")


if __name__ == "__main__":
    main(*sys.argv[1:])
