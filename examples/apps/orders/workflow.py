"""The handlers of an order.

    reserving -> authorizing -> confirming -> capturing -> confirmed
        any of the first four -> compensating -> compensated

Answers can arrive late and in any order, so each handler records its news and `advance` takes the next step.

The capture comes last and has no timeout. After a restore, the provider may already have voided a payment that the
backup shows as authorized. It then refuses the capture, and the order compensates.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import isx

if TYPE_CHECKING:
    from schema import ShopOrderDocument, ShopOrderPlaceParameters, ShopOrderPlaceReply

    Order = isx.HandlerEntity[ShopOrderDocument]
    Event = isx.HandlerMessage[dict[str, Any]]


def place(order: Order, message: isx.HandlerMessage[ShopOrderPlaceParameters]) -> ShopOrderPlaceReply:
    if order.exists:
        raise isx.Refuse("the order already exists")
    if not (units := message.data["units"]):
        raise isx.Refuse("the order is empty")
    order.state = {
        "status": "reserving",
        "amount": message.data["amount"],
        # Later messages get other ids if a restore makes the order send them again. This id stays.
        "payment_key": message.id,
        "voided": False,
        "lines": {warehouse: {"units": count, "state": "asked"} for warehouse, count in units.items()},
    }
    for warehouse, count in units.items():
        order.reserve(f"warehouse/{warehouse}", "units", count, ttl_seconds=message.data.get("hold_seconds", 600))
    order.set_timer("timeout", after=message.data.get("timeout_seconds", 300))
    return {"payment_key": message.id}


def decided(order: Order, message: Event) -> None:
    """A warehouse has answered."""
    line = order.state["lines"][message["holder"].removeprefix("warehouse/")]
    line["reservation"] = message["reservation"]
    match message["state"]:
        case "tentative":
            line["state"] = "held"
        case "confirmed":
            # The answer to a refund has this state too.
            line["state"] = "released" if line["state"] == "releasing" else "taken"
        case "declined" | "expired" | "cancelled" as state:
            line["state"] = "released"
            fail(order, f"reservation {state}")
    advance(order)


def authorized(order: Order, _: Event) -> None:
    if order.state["status"] == "authorizing":
        order.state["status"] = "confirming"
        for line in order.state["lines"].values():
            order.confirm(line["reservation"])
            line["state"] = "confirming"


def captured(order: Order, _: Event) -> None:
    order.state["status"] = "confirmed"


def declined(order: Order, message: Event) -> None:
    """The provider has refused the authorization or the capture."""
    fail(order, message["reason"])
    advance(order)


def voided(order: Order, _: Event) -> None:
    order.state["voided"] = True
    advance(order)


def timeout(order: Order, _: Event) -> None:
    # The timer may have fired just before it was cancelled.
    if order.state["status"] in ("reserving", "authorizing", "confirming"):
        fail(order, "timed out")
        advance(order)


def fail(order: Order, reason: str) -> None:
    if order.state["status"] not in ("compensating", "compensated"):
        order.state["status"], order.state["reason"] = "compensating", reason
        order.cancel_timer("timeout")
        # Even without an authorization: one may have been made before a restore.
        order.send("payment", order.key, "void", {"key": order.state["payment_key"]})


def advance(order: Order) -> None:
    state, lines = order.state, order.state["lines"].values()
    states = {line["state"] for line in lines}
    match state["status"]:
        case "reserving" if states == {"held"}:
            state["status"] = "authorizing"
            order.send("payment", order.key, "authorize", {"key": state["payment_key"], "amount": state["amount"]})
        case "confirming" if states == {"taken"}:
            state["status"] = "capturing"
            order.cancel_timer("timeout")
            order.send("payment", order.key, "capture", {"key": state["payment_key"]})
        case "compensating" if states == {"released"} and state["voided"]:
            state["status"] = "compensated"
        case "compensating":
            # A line that is asked or confirming is released when its warehouse has answered.
            for line in lines:
                if line["state"] in ("held", "taken"):
                    release = order.cancel if line["state"] == "held" else order.refund
                    release(line["reservation"])
                    line["state"] = "releasing"
