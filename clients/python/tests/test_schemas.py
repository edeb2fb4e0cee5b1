import tomllib
import uuid
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Optional

import isx
import models
import pydantic
import pytest
from isx._codec import decode
from isx._json import dumps, loads, to_json
from isx._types import hints_of

SCHEMAS = {name: tomllib.loads(text, parse_float=Decimal) for name, text in models.app.schemas().items()}
LINE = {
    "type": "object",
    "fields": {
        "sku": {"type": "string", "required": True},
        "quantity": {"type": "integer", "min": 1},
        "note": {"type": "string"},
    },
}
CART = {
    "owner": {"type": "string", "min_length": 1, "max_length": 9, "required": True},
    "price": {"type": "number", "default": Decimal("1.10")},
    "weight": {"type": "number", "min": 0, "default": Decimal("0.5")},
    "is_open": {"type": "boolean", "default": True},
    "colour": {"type": "enum", "values": ["red", "blue"], "default": "red"},
    "size": {"type": "enum", "values": ["large", "small"]},
    "since": {"type": "timestamp"},
    "day": {"type": "string"},
    "pause": {"type": "string"},
    "id": {"type": "string"},
    "gift": LINE,
    "lines": {"type": "list", "items": LINE},
    "tags": {"type": "list", "items": {"type": "string"}},
    "counts": {"type": "map", "items": {"type": "integer"}},
    "either": {"type": "json", "default": 0},
    "extra": {"type": "json"},
    "greeting": {"type": "string", "default": 'a "b"\n\x7f😀'},
}
PARAMS = {name: {key: value for key, value in kind.items() if key != "default"} for name, kind in CART.items()}


def test_a_dataclass():
    assert SCHEMAS["plain-cart"] == {
        "service": "plain-cart",
        "fields": CART | {"owner": CART["owner"] | {"index": True}},
        "index": {"top": {"fields": ["colour", "-since"]}},
        "handler": {"fill": {"create": True, "timeout": "60s", "params": PARAMS, "reply": PARAMS}},
    }


def test_a_pydantic_model():
    assert SCHEMAS["model-cart"] == {
        "service": "model-cart",
        "direct_writes": False,
        "fields": CART,
        "handler": {"fill": {"create": True, "from": ["echo-model", "tree"], "params": PARAMS, "reply": PARAMS}},
    }


def test_aliases_computed_fields_and_types_that_contain_themselves():
    tree = {"children": {"type": "list", "items": {"type": "json"}}}
    money = {"amount": {"type": "number", "min": 0, "required": True}}
    assert SCHEMAS["tree"]["fields"] == tree
    assert SCHEMAS["bill"]["fields"] == {
        "netAmount": {"type": "object", "fields": money, "default": {"amount": Decimal("2.5")}},
        "tree": {"type": "object", "fields": tree},
        "gross": {"type": "number"},
    }


def test_a_callback_and_a_handler_without_data_declare_no_parameters():
    assert SCHEMAS["tree"]["handler"]["on_filled"] == {"on_reply": "model-cart.fill"}
    assert SCHEMAS["bill"]["handler"]["double"] == {"create": True}


def test_a_workflow():
    workflow = {"keep": "3600s", "signals": ["cart"], "input": {"type": "object", "fields": PARAMS}}
    assert SCHEMAS["echo-plain"] == {"service": "echo-plain", "workflow": workflow}


@pytest.mark.parametrize("encode", [dumps, lambda cart: to_json(cart, False)])
@pytest.mark.parametrize("kinds", [(models.PlainCart, models.Line), (models.ModelCart, models.ModelLine)])
def test_each_value_comes_back(kinds, encode):
    cart = models.filled(*kinds)
    document = loads(encode(cart).encode())
    assert decode(document, kinds[0]) == cart
    # Otherwise a start that another process repeats would have another input.
    assert document["tags"] == list("abcdefgh")


@pytest.mark.parametrize(
    ("member", "error"),
    [
        (("x", Optional[int]), "M.x can be None, which isx stores as a missing field"),  # noqa: UP045
        (("x", int | None, field(default=1)), "M.x can be None"),
        (("x", list[make_dataclass("Inner", [("y", int | None)])]), r"M\.x\.y can be None"),
        (("x", complex), "M.x: JSON cannot hold a value of type complex"),
    ],
)
def test_a_field_that_cannot_be_stored_is_named(member, error):
    with pytest.raises(TypeError, match=error):
        isx.App().entity(make_dataclass("M", [member]))


def test_mistaken_declarations_are_refused():
    app = isx.App()
    lines = app.entity(models.Line)

    def of_number(line, message: isx.HandlerMessage[int]): ...
    def of_model(line, message: models.Line): ...
    def of_local(line, message: "isx.HandlerMessage[Local]"): ...
    def not_async(flow): ...

    @dataclass
    class Local: ...

    class Open(pydantic.BaseModel, extra="allow"): ...

    for declare, error in [
        (lambda: app.entity(dict), "must be a dataclass"),
        (lambda: app.entity(Open), "allows no extra fields"),
        (lambda: app.entity(models.Line), "already has a service line"),
        (lambda: app.entity(models.Line, "Lines"), "lower-case letters"),
        (lambda: lines.handler(not_async), "must take an entity and a message"),
        (lambda: lines.handler(of_number), "data of line.of_number must be a model"),
        (lambda: lines.handler(of_model), r"as isx.HandlerMessage\[YourData\]"),
        (lambda: lines.handler(of_local), "cannot evaluate the annotation"),
        (lambda: app.workflow(not_async), "is an async function"),
    ]:
        with pytest.raises((TypeError, ValueError), match=error):
            declare()
    assert list(app.schemas()) == ["line"] and "handler" not in app.schemas()["line"]


def test_functions_of_the_same_code_have_their_own_types():
    def returning(kind):
        def step() -> kind: ...

        return step

    assert [hints_of(returning(kind))["return"] for kind in (int, str)] == [int, str]


def test_the_command_prints_a_schema(capsys):
    models.app.main(["schema", "bill"])
    assert capsys.readouterr().out == models.app.schemas()["bill"]


@pytest.mark.parametrize("base", [pydantic.BaseModel, object])
def test_a_sender_must_give_a_generated_field(base):
    member = field if base is object else pydantic.Field

    class Order(base):
        id: uuid.UUID = member(default_factory=uuid.uuid4)
        tags: list[str] = member(default_factory=list)

    kind = dataclass(Order) if base is object else Order

    async def order(flow, input: kind): ...

    (app := isx.App()).workflow(signals={"amend": kind})(order)
    workflow = tomllib.loads(app.schemas()["order"])["workflow"]
    for declared in workflow["input"], workflow["signals"]["amend"]:
        assert [name for name, table in declared["fields"].items() if table.get("required")] == ["id"]


def test_a_type_that_expires_is_refused():
    with pytest.raises(TypeError, match=r"Offer.until: a FutureDatetime cannot be read again"):
        isx.App().entity(pydantic.create_model("Offer", until=pydantic.FutureDatetime))
