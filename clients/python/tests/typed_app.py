"""For `mypy --strict`, which also fails if an ignored line has no error."""

from dataclasses import dataclass
from typing import assert_type

import isx
from saga import Trip, app, book, book_trip


@dataclass
class Wallet:
    balance: int = 0


@dataclass
class Deposit:
    amount: int


wallets = app.entity(Wallet)


@wallets.handler(create=True)
def deposit(wallet: isx.HandlerEntity[Wallet], message: isx.HandlerMessage[Deposit]) -> int:
    wallet.state.balanse += message.data.amount  # type: ignore[attr-defined]
    wallet.send(audit(wallet.key))
    return wallet.state.balance


@wallets.handler
async def audit(wallet: isx.HandlerEntity[Wallet], message: isx.HandlerMessage[None]) -> Wallet:
    return wallet.state


@wallets.handler  # type: ignore[arg-type]
def of_another_entity(trip: isx.HandlerEntity[Trip], message: isx.HandlerMessage[Deposit]) -> None: ...


def price(trip: Trip) -> int:
    return len(trip.city)


async def plan(city: str) -> Trip:
    return Trip("Ada", city)


@app.workflow
async def steps(flow: isx.Flow) -> Trip:
    trip = assert_type(await flow.step(plan, "Rome", retry=isx.Retry(attempts=2)), Trip)
    assert_type(await flow.step(price, trip), int)
    assert_type(await flow.signal("paid", Deposit), Deposit)
    assert_type(await flow.child(book_trip, trip), str)
    assert_type(await flow.call(deposit("w", Deposit(5))), int)
    assert_type(await flow.gather(flow.step(price, trip), flow.step(price, trip)), list[int])
    assert_type(await flow.map(lambda city: flow.step(plan, city), ["Rome"]), list[Trip])
    async for one in flow.map(lambda trip: flow.child(book_trip, trip), [trip]):
        assert_type(one, str)
    await flow.step(book, trip, "car")  # type: ignore[arg-type, call-arg]
    await flow.step(book, "car")  # type: ignore[arg-type]
    await flow.child(book_trip, "Rome")  # type: ignore[misc]
    return trip


def blocking(client: isx.Client) -> None:
    assert_type(client.start(book_trip, "t", Trip("Ada", "Rome")).result(), str)
    assert_type(client.start(steps, "s").result(), Trip)
    assert_type(client.run(book_trip, "t").result(), str)
    assert_type(client.invoke(deposit("w", Deposit(5))), int)
    assert_type(client.invoke(audit("w")), Wallet)
    assert_type(client.read(wallets, "w"), Wallet | None)
    client.start(book_trip, "t", "Rome")  # type: ignore[misc]
    client.invoke(deposit("w", 5))  # type: ignore[arg-type]


async def with_asyncio(client: isx.AsyncClient) -> None:
    run = await client.start(book_trip, "t", Trip("Ada", "Rome"))
    assert_type(await run.result(), str)
    assert_type(await client.invoke(deposit("w", Deposit(5))), int)
    await client.start(book_trip, "t", "Rome")  # type: ignore[misc]
