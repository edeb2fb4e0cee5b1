"""Puts, gets and runs a handler from outside the containers. The argument is the count that the handler must reach."""

import sys
import threading

import isx

client = isx.Client(timeout=60)
client.service("campaign").put("c-2", {"name": sys.argv[1]})
assert client.service("campaign").get("c-2").document == {"name": sys.argv[1]}

worker = isx.Worker(client)


@worker.handler("counter", "add")
def add(counter, _message):
    counter.state["n"] += 1
    return counter.state["n"]


if sys.argv[1] == "1":
    client.service("counter").put("c", {})
threading.Thread(target=worker.run, daemon=True).start()
assert client.service("counter").invoke("c", "add", {}) == int(sys.argv[1])
