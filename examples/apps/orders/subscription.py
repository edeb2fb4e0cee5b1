"""A subscription charges on the same day of each month, until its run is cancelled or its card is declined."""

import calendar
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Annotated

import isx
from msgspec import Meta
from payments import PATIENT, authorize, capture, void

app = isx.App()


@dataclass
class Plan:
    price: Annotated[int, Meta(ge=1)]
    since: datetime | None = None
    """The time of the first charge. The default is now."""
    months_paid: int = 0


def add_months(time: datetime, months: int) -> datetime:
    year, month = divmod(12 * time.year + time.month - 1 + months, 12)
    return time.replace(year, month + 1, min(time.day, calendar.monthrange(year, month + 1)[1]))


@app.workflow
async def subscription(flow: isx.Flow, plan: Plan) -> None:
    since = plan.since or flow.now()
    due = add_months(since, plan.months_paid)
    await flow.sleep(due)

    invoice = f"{flow.key}/{due:%Y-%m}"
    flow.compensate(flow.step(void, invoice, retry=PATIENT))
    await flow.step(authorize, invoice, plan.price, retry=PATIENT)
    await flow.step(capture, invoice, plan.price, retry=PATIENT)
    # The next month starts with an empty journal, and without this month's compensation.
    flow.continue_as_new(replace(plan, since=since, months_paid=plan.months_paid + 1))


if __name__ == "__main__":
    app.main()
