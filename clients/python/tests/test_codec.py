"""A value arrives as it was sent, or is refused."""

import dataclasses
import random
import threading
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Literal
from uuid import UUID

import isx
import pydantic
import pytest
from isx._arguments import Arguments
from isx._codec import decode, encode
from isx._json import exact_dumps, loads
from isx._schemas import type_of
from isx._types import check_type
from pydantic import AfterValidator, Field, PlainSerializer, SecretStr


class Size(Enum):
    SMALL = "small"


@dataclass
class Approved:
    kind: Literal["approved"] = "approved"


@dataclass
class Declined:
    reason: str
    kind: Literal["declined"] = "declined"


SCALARS = [
    *((int, 10**30), (float, 0.1), (str, "é"), (bool, True), (bytes, b"\xff"), (Size, Size.SMALL)),
    *((Decimal, Decimal("19.90")), (Decimal, Decimal("0.1234567890123456789012")), (UUID, UUID(int=7))),
    *((datetime, datetime(2030, 1, 1, tzinfo=UTC)), (timedelta, timedelta(seconds=1.5)), (int | None, None)),
    *((Approved | Declined, Approved()), (Approved | Declined | None, Declined("no"))),
]
HARMFUL = [
    (int, 5, Field(0, exclude=True)),
    (int, 5, Field(0, serialization_alias="other")),
    (Annotated[int, AfterValidator(lambda units: units * 100)], 5, ...),
    (Annotated[int, PlainSerializer(lambda units: units * 100)], 5, ...),
    (SecretStr, "abc", ...),
]


def generated(draw, depth, harms):
    """A type and a value of it. `harms` gets each part that cannot arrive."""
    if depth == 0:
        return draw.choice(SCALARS)
    (kind, value), (other, second) = generated(draw, depth - 1, harms), draw.choice(SCALARS)
    match draw.randrange(6):
        case 0:
            return list[kind], [value, value]
        case 1:
            return dict[UUID, kind], {UUID(int=1): value}
        case 2:
            return tuple[kind, other], (value, second)
        case 3:
            model = dataclasses.make_dataclass(f"Plain{depth}", [("a", kind), ("b", other)])
            return draw.choice([model, model | Approved]), model(value, second)
    extra, third, field = draw.choice([*HARMFUL, *[(set[int], {2, 1}, ...)] * 10])
    harms += [extra] * (extra != set[int])
    settings = pydantic.ConfigDict(alias_generator=draw.choice([None, str.upper]), populate_by_name=True)
    model = pydantic.create_model(f"Model{depth}", __config__=settings, a=(kind, ...), b=(extra, field))
    return model, model(a=value, b=third)


def arrived(value, kind):
    check_type(kind, "the value")
    return decode(loads(exact_dumps(encode(value, kind, "the value")).encode(), is_exact=True), kind)


def test_generated_models_round_trip_or_are_refused():
    counts = {"arrived": 0, "refused": 0}
    for seed in range(300):
        kind, value = generated(random.Random(seed), 1 + seed % 3, harms := [])
        try:
            received = arrived(value, kind)
        except TypeError as error:
            # pydantic writes bytes as UTF-8.
            assert harms or "utf" in str(error).lower(), (seed, kind, error)
            counts["refused"] += 1
        else:
            assert repr(received) == repr(value) or (received == value and "19.90" not in repr(value)), seed
            counts["arrived"] += 1
    assert min(counts.values()) > 30, counts


@pytest.mark.parametrize("kind, value, field", HARMFUL)
def test_a_refusal_names_the_field(kind, value, field):
    model = pydantic.create_model("Quote", fee=(kind, field))
    with pytest.raises(TypeError, match="fee"):
        arrived(model(fee=value), model)


def test_a_type_that_cannot_work_is_rejected_when_it_is_declared():
    class Login(pydantic.BaseModel):
        token: SecretStr

    twin = dataclasses.make_dataclass("Twin", [("kind", Literal["approved"])])
    for kind, problem in (Login, "Login.token"), (Approved | twin, "the same JSON"), (threading.Event, "type Event"):
        with pytest.raises(TypeError, match=problem):
            isx.App().workflow(signals={"go": kind})(workflow)
    with pytest.raises(TypeError, match="SecretStr"):
        isx.dumps(Login(token="abc"))


async def workflow(flow): ...


def test_a_union_is_json_in_a_schema():
    model = dataclasses.make_dataclass("Case", [("outcomes", list[Approved | Declined]), ("size", int, 1)])
    assert type_of(model, "case", True)["fields"] == {
        "outcomes": {"type": "list", "items": {"type": "json"}, "required": True},
        "size": {"type": "integer", "default": 1},
    }


def test_fractions_add_as_decimals():
    a, b, price = loads(b"[0.10,0.20,19.90]", is_exact=True)
    results = [a + b, sum([a, b, 1]), price - 19, 3 * a, -a, a + Decimal("0.2"), price, a * 0.5]
    assert exact_dumps(results) == "[0.30,1.30,0.90,0.30,-0.10,0.30,19.90,0.050]"
    assert (a + b, price / 2, isinstance(a + b, float)) == (0.3, 9.95, True)


SHARED = []


def test_data_is_copied_for_a_step_and_resources_are_not():
    class Cart:
        def __init__(self):
            self.items = [1]

    pool = dataclasses.make_dataclass("Pool", ["lock", "idle"])(threading.Lock(), [])
    values = (Cart(), [Declined("no"), pool], SHARED)
    cart, (declined, same_pool), shared = Arguments(values, workflow).copy()
    assert cart.items == [1] and cart.items is not values[0].items and declined is not values[1][0]
    assert same_pool is pool and shared is SHARED


def test_a_fingerprint_allows_new_places_but_no_new_values():
    recorded = Arguments(({"lines": [{"sku": "a"}, {"sku": "b"}]}, 5)).fingerprint
    assert (
        Arguments(({"lines": [{"sku": "a", "n": 1}, {"sku": "b", "n": 1}]}, 5.0, "more")).difference(recorded) is None
    )
    assert Arguments(({"lines": [{"sku": "b"}, {"sku": "a"}]}, 5)).difference(recorded) == "1.lines[].sku"
