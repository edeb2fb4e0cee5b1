"""Books three parts of a trip and waits for approval. A failure, a timeout or a cancellation undoes the bookings."""

from dataclasses import dataclass
from datetime import timedelta

import isx
import outside

app = isx.App()


@dataclass
class Trip:
    traveller: str
    city: str


def book(part: str, trip: Trip) -> None:
    outside.post(f"book {part} in {trip.city}", isx.current_step().key)


def cancel(part: str, trip: Trip) -> None:
    outside.post(f"cancel {part} in {trip.city}", isx.current_step().key)


@app.workflow(signals=["approve"])
async def book_trip(flow: isx.Flow, trip: Trip) -> str:
    for part in "flight", "car", "hotel":
        flow.compensate(flow.step(cancel, part, trip))
        await flow.step(book, part, trip, retry=isx.Retry(attempts=5))
    return await flow.signal("approve", str, timeout=timedelta(days=2))
