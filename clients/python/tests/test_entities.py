"""Typed handlers in a worker, against a mock node."""

import json
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated

import isx
import models
import pydantic
import pytest
from mocks import Node, reply
from models import Line, ModelCart, ModelLine, PlainCart
from test_worker import Work, running, task

CARTS = pytest.mark.parametrize("model", [PlainCart, ModelCart])
STORED = {"owner": "Ada", "price": 1.1, "weight": 0.5, "is_open": True, "colour": "red", "either": 0, "greeting": ""}
STORED |= {"lines": [], "tags": [], "counts": {}}


def outcome(model, function, state, data=None, **settings):
    """What the worker reports for one message."""
    app, work = isx.App(), Work(task(data or {}, state=json.dumps(state)))
    app.entity(model, "s").handler(name="h", **settings)(function)
    with isx.Client(Node(work).url) as client, running(app.worker(client)):
        [result] = work.outcomes()
    return result


@CARTS
def test_a_handler_that_only_reads_writes_nothing(model):
    state = {"owner": "Ada", "since": "2027-01-02T00:00:00Z", "newer": 1}
    assert outcome(model, lambda cart, _: cart.state.since.year, state) == {"reply": 2027}


@CARTS
def test_an_old_worker_keeps_newer_fields(model):
    def change(cart, _):
        cart.state.owner, cart.state.size, cart.state.gift.quantity = "Grace", None, 2

    state = STORED | {"size": "large", "newer": 1, "gift": {"sku": "g", "quantity": 1, "newer": 2}}
    patch = {"owner": "Grace", "size": None, "gift": {"quantity": 2}}
    assert outcome(model, change, state) == {"commit": {"patch": patch}}


A, B = ({"sku": sku, "quantity": 1, "newer": sku} for sku in "ab")


@CARTS
@pytest.mark.parametrize(
    ("change", "lines"),
    [
        (lambda lines: lines.append(type(lines[0])(sku="c")), [A, B, {"sku": "c", "quantity": 1}]),
        (lambda lines: lines.remove(lines[0]), [B]),
        (lambda lines: lines.reverse(), [B, A]),
        (lambda lines: setattr(lines[1], "quantity", 2), [A, B | {"quantity": 2}]),
        (lambda lines: lines.append(type(lines.pop(0))(sku="c")), [B, {"sku": "c", "quantity": 1}]),
    ],
)
def test_an_old_worker_keeps_the_newer_fields_of_items(model, change, lines):
    result = outcome(model, lambda cart, _: change(cart.state.lines), STORED | {"lines": [A, B]})
    assert result == {"commit": {"patch": {"lines": lines}}}


TWIN = A | {"newer": "twin"}


def move_to_gift(cart):
    cart.gift = cart.lines.pop()
    cart.gift.quantity = 2


@CARTS
@pytest.mark.parametrize(
    ("change", "patch"),
    [
        (lambda cart: cart.lines.pop(0), {"lines": [TWIN]}),
        (lambda cart: cart.lines.reverse(), {"lines": [TWIN, A]}),
        (move_to_gift, {"lines": [A], "gift": TWIN | {"quantity": 2}}),
    ],
)
def test_newer_fields_follow_their_object(model, change, patch):
    def handle(cart, _):
        change(cart.state)

    assert outcome(model, handle, STORED | {"lines": [A, TWIN]}) == {"commit": {"patch": patch}}


@dataclass
class Sorted:
    lines: list[Line] = field(default_factory=list)

    def __post_init__(self):
        self.lines.sort(key=lambda line: line.sku)


def test_a_model_that_reorders_a_list_keeps_the_right_items():
    result = outcome(Sorted, lambda cart, _: cart.state.lines.remove(Line("a")), {"lines": [B, A]})
    assert [line["sku"] for line in result["commit"]["patch"]["lines"]] == ["b"]


@CARTS
def test_a_new_entity_with_required_fields_needs_a_state(model):
    error = outcome(model, lambda cart, _: cart.state.owner, None)["error"]
    assert f"s/k is no {model.__name__}" in error and "assign the state of a new entity" in error

    def create(cart, _):
        cart.state = model(owner="Ada", greeting="")

    put = outcome(model, create, None)["commit"]["put"]
    assert put == STORED | {"price": Decimal("1.10")}


def test_a_state_of_another_type_is_an_error():
    assert (
        "must be a PlainCart, not int" in outcome(PlainCart, lambda cart, _: setattr(cart, "state", 5), None)["error"]
    )


def test_a_handler_can_delete():
    assert outcome(PlainCart, lambda cart, _: cart.delete(), STORED) == {"commit": {"delete": True}}


def test_data_that_the_model_rejects_is_refused():
    class Even(ModelLine):
        @pydantic.field_validator("quantity")
        @classmethod
        def check(cls, quantity):
            assert quantity % 2 == 0, "it is odd"
            return quantity

    def add(cart, message: isx.HandlerMessage[Even]):
        return type(message.data).__name__

    assert outcome(PlainCart, add, STORED, {"sku": "a", "quantity": 2}) == {"reply": "Even"}
    assert "it is odd" in outcome(PlainCart, add, STORED, {"sku": "a", "quantity": 3})["refuse"]


def test_a_handler_can_take_no_data():
    result = outcome(models.Invoice, models.double.function, {"netAmount": {"amount": 1.5}})
    assert result == {"commit": {"patch": {"netAmount": {"amount": 3}, "gross": 6}}, "reply": 3}


def test_a_stateless_handler_only_sends():
    commit = outcome(PlainCart, models.forward.function, None, {"owner": "Ada", "greeting": ""}, stateless=True)[
        "commit"
    ]
    assert [(sent["to"], sent["action"], sent["data"]["owner"]) for sent in commit["send"]] == [
        ("model-cart/k", "fill", "Ada")
    ]


def test_a_callback_gets_typed_data():
    data = {"data": STORED, "reply": STORED | {"lines": [A]}}
    result = outcome(models.Tree, models.on_filled.function, {}, data, on_reply="model-cart.fill")
    assert result == {"commit": {"patch": {"children": [{"children": []}]}}}


def test_each_way_to_call_returns_the_declared_type():
    answer = reply({"request": "r-1", "state": "replied", "version": 2, "reply": {"owner": "Ada"}})
    with isx.Client(Node(answer).url) as client:
        carts, message = client.service("plain-cart"), models.fill_plain("k", PlainCart("Ada"))
        replies = [client.invoke(message), carts.invoke(message), carts.submit(message).result()]
    assert replies == [PlainCart("Ada")] * 3


def test_a_number_that_becomes_a_boolean_is_a_change():
    @dataclass
    class Flag:
        is_set: int | bool

    def convert(flag, _):
        flag.state.is_set = True

    assert json.dumps(outcome(Flag, convert, {"is_set": 1})) == '{"commit": {"patch": {"is_set": true}}}'


def test_a_state_that_would_be_lost_or_converted_fails_the_attempt():
    class Cents(pydantic.BaseModel):
        total: Annotated[int, pydantic.PlainSerializer(lambda units: units * 100)] = 0

    def add(entity, _):
        entity.state.total += 5

    def revive(entity, message):
        entity.delete()
        add(entity, message)

    assert "total is 5, and would become 500" in outcome(Cents, add, {"total": 0})["error"]
    assert "after delete()" in outcome(Cents, revive, {"total": 0})["error"]
