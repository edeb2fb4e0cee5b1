"""Each test skips time on a real cluster. It needs `isxctl` and `isxd` in PATH."""

from datetime import UTC, datetime

import isx
import pytest
import shop
import subscription as billing
from provider import CARD_LIMIT, Charge, Provider
from shop import Order, Receipt, shop_order
from subscription import Plan, add_months, subscription

UNITS = {"north": 2, "south": 3}


class FlakyProvider(Provider):
    """It applies each request, but the first answer to each is an error."""

    def __init__(self):
        super().__init__()
        self.seen = set()

    def apply(self, action, key, payment, amount):
        answer, is_first = super().apply(action, key, payment, amount), key not in self.seen
        self.seen.add(key)
        return (503, "the answer was lost") if is_first else answer


@pytest.fixture
def provider(monkeypatch):
    with FlakyProvider() as provider:
        monkeypatch.setenv("PROVIDER", provider.address)
        yield provider


@pytest.fixture(scope="module")
def cluster():
    with isx.testing.cluster(shop.app) as cluster:
        yield cluster


@pytest.fixture
def place(cluster, provider, request):
    """Starts an order. The test has warehouses of its own, with ten units each."""

    def place(amount, units=UNITS, **times):
        units = {f"{request.node.name}-{name}": count for name, count in units.items()}
        for name in units:
            cluster.client.service("warehouse").put(name, {"units": 10})
        run = cluster.client.start(shop_order, request.node.name, Order(amount, units, **times))
        cluster.advance(minutes=1)
        return run

    return place


def stock(cluster, run):
    """The reserved and the sold units of each warehouse."""
    pools = [cluster.client.service("warehouse").details(f"{run.key}-{name}").pools["units"] for name in UNITS]
    return [(pool.reserved, pool.confirmed) for pool in pools]


def assert_compensated(cluster, provider, run, error):
    cluster.advance(minutes=1)
    with pytest.raises(isx.RunError, match=error):
        run.result()
    assert stock(cluster, run) == [(0, 0), (0, 0)]
    assert provider.charges == {run.key: Charge("voided")}


def test_an_order_is_charged_once(cluster, provider, place):
    run = place(50)
    assert run.result() == Receipt(50, approver=None)
    assert stock(cluster, run) == [(0, 2), (0, 3)]
    assert provider.charges == {run.key: Charge("captured", 50, 50)}


def test_a_large_order_waits_for_approval(cluster, provider, place):
    run = place(900)
    assert stock(cluster, run) == [(2, 0), (3, 0)]
    assert provider.charges == {run.key: Charge("authorized", 900, 0)}
    run.signal("approve", "Ada")
    assert run.result() == Receipt(900, approver="Ada")


def test_nobody_approves(cluster, provider, place):
    run = place(900)
    cluster.advance(hours=1)
    assert_compensated(cluster, provider, run, "the signal approve did not arrive in time")


def test_the_card_is_declined(cluster, provider, place):
    assert_compensated(cluster, provider, place(CARD_LIMIT + 1), "card declined")


def test_one_warehouse_lacks_the_units(cluster, provider, place):
    assert_compensated(cluster, provider, place(50, {"north": 2, "south": 11}), "the reservation is declined")


def test_the_reservations_expire_before_the_approval(cluster, provider, place):
    run = place(900, hold_seconds=600)
    cluster.advance(minutes=20)
    run.signal("approve", "Ada")
    assert_compensated(cluster, provider, run, "is expired")


def test_a_refused_capture_returns_the_sold_units(cluster, provider, place):
    run = place(900)
    provider.apply("void", "by the bank", run.key, 0)
    run.signal("approve", "Ada")
    assert_compensated(cluster, provider, run, "step capture failed: payment voided")


def test_the_customer_cancels(cluster, provider, place):
    run = place(900)
    run.cancel("changed my mind")
    assert_compensated(cluster, provider, run, "was cancelled: changed my mind")


def test_a_year_of_billing(provider):
    with isx.testing.cluster(billing.app) as cluster:
        run = cluster.client.start(subscription, "ada", Plan(price=9))
        cluster.advance(days=360)
        assert list(provider.charges.values()) == [Charge("captured", 9, 9)] * 12
        run.cancel()
        with pytest.raises(isx.RunCancelled):
            run.result()
        cluster.advance(days=100)
        assert list(provider.charges.values()) == [Charge("captured", 9, 9)] * 12


def test_a_short_month_does_not_move_later_charges():
    days = [add_months(datetime(2027, 12, 31, tzinfo=UTC), months) for months in range(4)]
    assert [f"{day:%Y-%m-%d}" for day in days] == ["2027-12-31", "2028-01-31", "2028-02-29", "2028-03-31"]
