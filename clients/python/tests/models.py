"""An application with each kind of field. A test with a cluster applies it too."""

from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal
from uuid import UUID

import isx
import pydantic
from msgspec import Meta

app = isx.App()


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Line:
    sku: str
    quantity: Annotated[int, Meta(gt=0)] = 1
    note: str | None = None


@dataclass
class Tree:
    children: list["Tree"] = field(default_factory=list)


@dataclass
class PlainCart:
    owner: Annotated[str, Meta(min_length=1, max_length=9)]
    price: Decimal = Decimal("1.10")
    weight: Annotated[float, Meta(ge=0)] = 0.5
    is_open: bool = True
    colour: Colour = Colour.RED
    size: Literal["large", "small"] | None = None
    since: datetime | None = None
    day: date | None = None
    pause: timedelta | None = None
    id: UUID | None = None
    gift: Line | None = None
    lines: list[Line] = field(default_factory=list)
    tags: set[str] = field(default_factory=set)
    counts: dict[Colour, int] = field(default_factory=dict)
    either: int | str = 0
    extra: Any = None
    greeting: str = 'a "b"\n\x7f😀'


class ModelLine(pydantic.BaseModel):
    sku: str
    quantity: int = pydantic.Field(1, gt=0)
    note: str | None = None


class ModelCart(pydantic.BaseModel):
    owner: str = pydantic.Field(min_length=1, max_length=9)
    price: Decimal = Decimal("1.10")
    weight: float = pydantic.Field(0.5, ge=0)
    is_open: bool = True
    colour: Colour = Colour.RED
    size: Literal["large", "small"] | None = None
    since: datetime | None = None
    day: date | None = None
    pause: timedelta | None = None
    id: UUID | None = None
    gift: ModelLine | None = None
    lines: list[ModelLine] = pydantic.Field(default_factory=list)
    tags: set[str] = pydantic.Field(default_factory=set)
    counts: dict[Colour, int] = pydantic.Field(default_factory=dict)
    either: int | str = 0
    extra: Any = None
    greeting: str = 'a "b"\n\x7f😀'


class Money(pydantic.BaseModel):
    amount: Decimal = pydantic.Field(ge=0)


class Invoice(pydantic.BaseModel):
    net: Money = pydantic.Field(Money(amount=Decimal("2.5")), alias="netAmount")
    tree: Tree | None = None

    @pydantic.computed_field
    def gross(self) -> Decimal:
        return 2 * self.net.amount


def filled(cart, line):
    return cart(
        owner="Ada",
        price=Decimal("12345678901234567890.123"),
        size="large",
        since=datetime(2027, 1, 2, tzinfo=UTC),
        day=date(2027, 1, 2),
        pause=timedelta(hours=1),
        id=UUID(int=1),
        gift=line(sku="g"),
        lines=[line(sku="a", quantity=2, note="n")],
        tags=set("hgfedcba"),
        counts={Colour.BLUE: 1},
        either="e",
        extra={"a": [None]},
    )


plain_carts = app.entity(PlainCart, fields={"owner": {"index": True}}, index={"top": {"fields": ["colour", "-since"]}})
model_carts = app.entity(ModelCart, direct_writes=False)
invoices = app.entity(Invoice, "bill", timer={"double": {"cron": "0 0 1 * *"}})
trees = app.entity(Tree)


@plain_carts.handler(name="fill", create=True, timeout=timedelta(minutes=1))
def fill_plain(cart: isx.HandlerEntity[PlainCart], message: isx.HandlerMessage[PlainCart]) -> PlainCart:
    cart.state = message.data
    return cart.state


@model_carts.handler(name="fill", create=True, from_=["echo-model", "tree"])
async def fill_model(cart: isx.HandlerEntity[ModelCart], message: isx.HandlerMessage[ModelCart]) -> ModelCart:
    cart.state = message.data
    return cart.state


@invoices.handler(create=True)
def double(invoice: isx.HandlerEntity[Invoice], message: isx.HandlerMessage[None]) -> Decimal:
    invoice.state.net.amount *= 2
    return invoice.state.net.amount


@dataclass
class Filled:
    data: ModelCart
    reply: ModelCart


@trees.handler(stateless=True)
def forward(tree: isx.HandlerEntity[Tree], message: isx.HandlerMessage[ModelCart]) -> None:
    tree.send(fill_model(tree.key, message.data))


@trees.handler(create=True)
def order(tree: isx.HandlerEntity[Tree], message: isx.HandlerMessage[ModelCart]) -> None:
    tree.send(fill_model(tree.key, message.data))


@trees.handler(on_reply="model-cart.fill")
def on_filled(tree: isx.HandlerEntity[Tree], message: isx.HandlerMessage[Filled]) -> None:
    tree.state.children += [Tree() for _ in message.data.reply.lines]


def same_plain(cart: PlainCart) -> PlainCart:
    return cart


@app.workflow(keep=timedelta(hours=1), signals=["cart"])
async def echo_plain(flow: isx.Flow, cart: PlainCart) -> list[PlainCart]:
    if cart.is_open:
        cart.is_open = False
        flow.continue_as_new(cart)
    cart.is_open = True
    return [
        await flow.step(same_plain, cart),
        await flow.call(fill_plain(flow.key, cart)),
        await flow.signal("cart", PlainCart),
    ]


@app.workflow
async def echo_model(flow: isx.Flow, cart: ModelCart) -> ModelCart:
    if cart.is_open:
        return await flow.child(echo_model, cart.model_copy(update={"is_open": False}))
    return await flow.call(fill_model(flow.key, cart.model_copy(update={"is_open": True})))
