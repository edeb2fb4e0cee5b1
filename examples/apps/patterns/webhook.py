"""Requests a payment, and waits for the provider's webhook. The run keeps a webhook that arrives early."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Literal

import isx
import outside

app = isx.App()


@dataclass
class Event:
    id: str
    payment: str
    status: Literal["paid", "declined"]


def request_payment(payment: str, amount: int) -> None:
    outside.post(f"collect {amount} for {payment}", isx.current_step().key)


@app.workflow(signals={"webhook": Event}, early_signals=True)
async def payment(flow: isx.Flow, amount: int) -> bool:
    await flow.step(request_payment, flow.key, amount)
    event = await flow.signal("webhook", Event, timeout=timedelta(days=3))
    return event.status == "paid"


def on_webhook(client: isx.Client, event: Event) -> None:
    """Your web server calls this when it has checked the webhook's signature."""
    run = client.run(payment, event.payment)
    try:
        run.signal("webhook", event, idempotency_key=event.id)
    except isx.NotApplied:
        # A provider may repeat a webhook after the run has ended.
        if not run.status().ended:
            raise
