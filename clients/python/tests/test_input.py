import json
import random
import uuid
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from types import MappingProxyType

import isx
import pydantic
import pytest
from mocks import WRITTEN, Node, reply


@pytest.mark.parametrize("decimals", [False, True])
def test_numbers_survive_a_round_trip(decimals):
    draw = random.Random(1).randrange
    numbers = [f"{draw(-99, 99)}.{draw(10 ** draw(25))}e{draw(-400, 400)}" for _ in range(2000)]
    text = f'{{"n":[0.1,9007199254740993,{"9" * 5000},{",".join(numbers)}]}}'
    node = Node(reply(text), reply(WRITTEN))
    service = isx.Client(node.url, decimals=decimals).service("s")
    service.put("k", document := service.get("k").document)
    assert document["n"][:2] == [Decimal("0.1") if decimals else 0.1, 9007199254740993]
    exact = json.JSONDecoder(parse_float=Decimal, parse_int=Decimal).decode
    assert exact(node.requests[1].body) == exact(text)


class Color(Enum):
    RED = "red"


@dataclass
class Line:
    id: uuid.UUID
    price: Decimal
    color: Color
    day: date
    note: str | None = None


class Order(pydantic.BaseModel):
    lines: list[Line]
    placed_at: datetime = pydantic.Field(alias="placedAt")
    shop: pydantic.HttpUrl
    counts: dict[uuid.UUID, int | None]
    coupon: str | None = None


def test_dataclasses_and_pydantic_models_are_documents():
    id = uuid.UUID(int=1)
    line = Line(id, Decimal("0.10"), Color.RED, date(2026, 1, 2))
    order = Order(lines=[line], placedAt=datetime(2026, 1, 1, tzinfo=UTC), shop="https://a.test/", counts={id: None})
    node = Node(reply(WRITTEN))
    for document in line, order:
        isx.Client(node.url).service("s").put("k", document)
    first, second = (request.body for request in node.requests)
    assert first == f'{{"id":"{id}","price":0.10,"color":"red","day":"2026-01-02"}}'
    assert first in second and "coupon" not in second
    assert Order.model_validate_json(second) == order


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda s: s.put("k", {}, if_verison=1), "if_verison"),
        (lambda s: s.put("", {}), "non-empty"),
        (lambda s: s.put("k", {"n": float("nan")}), "JSON"),
        (lambda s: s.put("k", {"n": Decimal("Infinity")}), "Infinity"),
        (lambda s: s.put("k", {"t": datetime(2026, 1, 1)}), "time zone"),
        (lambda s: s.put("k", Line), "of type type"),
        (lambda s: s.put("k", {"t": "x" * 2**20}), "limit"),
        (lambda s: s.put("k", {}, idempotency_key="a\r\nb: c"), "idempotency_key"),
        (lambda s: s.put("k", {}, wait=61), "wait"),
        (lambda s: s.page(where=[("n", "==", 1)]), "operators"),
        (lambda s: s.get_many("key"), "list of keys"),
        (lambda s: s.watch(cursor="a\nb"), "cursor"),
        (lambda s: s.commit("k", isx.Commit().patch({"a": 1}).patch({"b": 1})), "already"),
    ],
)
def test_bad_input_is_named_and_not_sent(call, message):
    node = Node(reply(WRITTEN))
    with pytest.raises((ValueError, TypeError, isx.InvalidRequest), match=message):
        call(isx.Client(node.url).service("s"))
    assert not node.requests


def test_configuration_errors_say_what_is_missing(tmp_path):
    for message, file, text in [
        ("dev up", "toml", "["),
        ("cannot read", "toml", "current = 'a'"),
        ("no context 'a'", "toml", "current = 'a'\ncontexts.a = {ca = 'ca.pem', certificate = 'c', key = 'k'}"),
        ("context refresh", "gateways.json", '{"a":["nonsense"]}'),
        ("not an address", "gateways.json", json.dumps({"a": [Node().url]})),
        (f"cannot load {tmp_path}/ca.pem", "toml", ""),
    ]:
        with pytest.raises(isx.ConfigurationError, match=message):
            isx.Client()
        (tmp_path / f"contexts.{file}").write_text(text)


TRACEPARENT = f"00-{'a' * 32}-{'b' * 16}-01"


@pytest.mark.parametrize(
    "given",
    [TRACEPARENT, None, "", "00-ü", TRACEPARENT + "\n", TRACEPARENT + "-\r\nx: y", f"{TRACEPARENT}-{'x' * 999}"],
)
def test_only_a_well_formed_traceparent_is_sent(given):
    node = Node(reply({**WRITTEN, "items": [WRITTEN], "request": "r-1", "state": "replied"}))
    service = (client := isx.Client(node.url)).service("s")
    service.update("k", lambda _: {}, traceparent=given)
    service.put("k", {}, traceparent=given)
    client.batch([("s/k", isx.Commit())], traceparent=given)
    for call in service.invoke, service.submit:
        call("k", "h", traceparent=given)
    sent = [request.headers["traceparent"] for request in node.requests[1:]]
    assert sent == [given if given == TRACEPARENT else None] * 5
    with pytest.raises(TypeError, match="traceparent"):
        service.put("k", {}, traceparent=TRACEPARENT.encode())


def test_a_commit_copies_the_data_that_it_is_given():
    commit, data = isx.Commit(), {}
    for amount in 1, 10:
        data["amount"] = amount
        commit.send("s/k", "add", data).append("amounts", data).set_timer(f"t{amount}", after=1, data=data)
    for name, member in ("send", "data"), ("ops", "value"), ("timers", "data"):
        assert [item[member] for item in commit.body[name]] == [{"amount": 1}, {"amount": 10}]
    assert commit.set("a", MappingProxyType(data)).body["ops"][-1]["value"] == data
