"""For `mypy --strict`, which also fails if an ignored line has no error."""

import isx
import workflow
from schema import Client, shop_order_place, shop_order_timeout


def mistakes(client: Client, worker: isx.Worker) -> int:
    worker.handler(shop_order_timeout)(workflow.place)  # type: ignore[arg-type]
    client.shop_order.call(shop_order_place("k", {"amount": "1", "units": {}}))  # type: ignore[typeddict-item]
    reply = client.shop_order.call(shop_order_place("k", {"amount": 1, "units": {}})).reply
    return reply["payment_key"] if reply else 0  # type: ignore[return-value]
