"""Each test deploys one pattern to a real cluster. It needs `isxctl` and `isxd` in PATH."""

import inspect
import time

import billing
import fan_out
import isx
import long_step
import outside
import pytest
import saga
import webhook


@pytest.fixture(scope="module")
def cluster():
    with isx.testing.cluster() as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def reset():
    outside.requests.clear()
    outside.refused.clear()


def requests(word=""):
    return [request for request in outside.requests.values() if word in request]


def test_a_saga_is_approved_or_undone(cluster):
    cluster.deploy(saga.app)
    outside.refused.add("book car in Bern")
    rome, oslo, bern = (
        cluster.client.start(saga.book_trip, city, saga.Trip("Ada", city)) for city in ("Rome", "Oslo", "Bern")
    )
    rome.signal("approve", "Grace")
    cluster.advance(days=3)

    assert rome.result() == "Grace"
    assert requests("Rome") == ["book flight in Rome", "book car in Rome", "book hotel in Rome"]
    assert oslo.status().error == "the signal approve did not arrive in time"
    assert requests("Oslo")[3:] == ["cancel hotel in Oslo", "cancel car in Oslo", "cancel flight in Oslo"]
    assert bern.status().error == "step book failed: cannot book car in Bern"
    assert requests("Bern") == ["book flight in Bern", "cancel car in Bern", "cancel flight in Bern"]


def test_the_saga_has_at_most_20_lines():
    lines = [line.strip() for line in inspect.getsource(saga).splitlines()]
    assert len([line for line in lines if line and not line.startswith(("import ", "from ", "#", '"""'))]) <= 20


def test_a_fan_out_adds_up(cluster):
    cluster.deploy(fan_out.app)
    assert cluster.client.start(fan_out.word_count, "book", 2100).result() == 300 * sum(range(7))


def test_a_year_has_13_charges(cluster):
    cluster.deploy(billing.app)
    run = cluster.client.start(billing.billing, "ada", 9)
    cluster.advance(days=365)
    run.cancel()
    cluster.advance(days=365)
    assert requests() == ["charge ada 9"] * 13


def test_a_webhook_may_be_early_repeated_or_missing(cluster):
    cluster.deploy(webhook.app)
    webhook.on_webhook(cluster.client, webhook.Event("e-1", "early", "paid"))
    early, usual, missing = (cluster.client.start(webhook.payment, key, 25) for key in ("early", "usual", "missing"))
    cluster.advance(hours=1)
    webhook.on_webhook(cluster.client, webhook.Event("e-2", "usual", "declined"))
    cluster.advance(days=3)
    webhook.on_webhook(cluster.client, webhook.Event("e-2", "usual", "declined"))

    assert (early.result(), usual.result()) == (True, False)
    assert missing.status().error == "the signal webhook did not arrive in time"


def test_a_long_step_is_cancelled(cluster):
    cluster.deploy(long_step.app)
    run = cluster.client.start(long_step.rendering, "film", 1_000_000)
    # The cluster is not quiet while a step runs, so `settle` cannot wait for this.
    deadline = time.monotonic() + 20
    while not requests():
        assert time.monotonic() < deadline
        time.sleep(0.01)
    run.cancel("wrong film")
    with pytest.raises(isx.RunCancelled, match="wrong film"):
        run.result()
    assert requests() == ["create film", "remove film"]
