"""Charges every 30 days until the run is cancelled."""

from datetime import timedelta

import isx
import outside

app = isx.App()


def charge(customer: str, price: int) -> None:
    outside.post(f"charge {customer} {price}", isx.current_step().key)


@app.workflow
async def billing(flow: isx.Flow, price: int) -> None:
    await flow.step(charge, flow.key, price)
    await flow.sleep(timedelta(days=30))
    flow.continue_as_new(price)
