"""An order reserves stock in several warehouses, and is charged once. Whatever goes wrong, both are given back."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Annotated

import isx
from msgspec import Meta
from payments import PATIENT, authorize, capture, void

APPROVAL_LIMIT = 500

Positive = Annotated[int, Meta(ge=1)]

app = isx.App()


@dataclass
class Warehouse:
    units: Annotated[int, Meta(ge=0)]


@dataclass
class Order:
    amount: Positive
    units: Annotated[dict[str, Positive], Meta(min_length=1)]
    """By warehouse."""
    approval_seconds: Annotated[int, Meta(ge=0, le=86_400)] = 3600
    hold_seconds: Annotated[int, Meta(ge=1, le=86_400)] = 7200


@dataclass
class Receipt:
    amount: int
    approver: str | None


warehouses = app.entity(Warehouse, pool={"units": {}})


@app.workflow(signals=["approve"], keep=timedelta(days=30))
async def shop_order(flow: isx.Flow, order: Order) -> Receipt:
    # This comes first: after a restore, the provider may have a payment that the journal does not show.
    flow.compensate(flow.step(void, flow.key, retry=PATIENT))

    # The run releases the reservations that it has not confirmed when it ends.
    reservations = await flow.map(
        lambda name: flow.reserve(f"warehouse/{name}", "units", order.units[name], ttl=order.hold_seconds),
        sorted(order.units),
    )
    await flow.step(authorize, flow.key, order.amount, retry=PATIENT)

    approver = None
    if order.amount > APPROVAL_LIMIT:
        approver = await flow.signal("approve", str, timeout=order.approval_seconds)

    for reservation in reservations:
        await flow.confirm(reservation)
        flow.compensate(flow.refund(reservation))
    await flow.step(capture, flow.key, order.amount, retry=PATIENT)
    return Receipt(order.amount, approver)


if __name__ == "__main__":
    app.main()
