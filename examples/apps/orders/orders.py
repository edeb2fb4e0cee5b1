"""Places orders, runs their handlers against a payment mock, and compares orders, stock and charges."""

import argparse
import secrets
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import isx
import schema
import workflow
from payments import STATUSES, Payments
from provider import CARD_LIMIT, Provider


def make_worker(client: schema.Client, provider: str) -> isx.Worker:
    worker = isx.Worker(client, concurrency=32)
    worker.handler(schema.shop_order_place)(workflow.place)
    worker.handler(schema.shop_order_decided)(workflow.decided)
    worker.handler(schema.shop_order_authorized)(workflow.authorized)
    worker.handler(schema.shop_order_declined)(workflow.declined)
    worker.handler(schema.shop_order_captured)(workflow.captured)
    worker.handler(schema.shop_order_not_captured)(workflow.declined)
    worker.handler(schema.shop_order_voided)(workflow.voided)
    worker.handler(schema.shop_order_timeout)(workflow.timeout)
    for action in STATUSES:
        worker.handler("payment", action)(Payments(provider).handle)
    return worker


def demo(client: schema.Client, provider: Provider) -> None:
    prefix = f"demo-{secrets.token_hex(3)}-"
    warehouses = [prefix + name for name in ("north", "south", "west")]
    for warehouse in warehouses:
        client.warehouse.put(warehouse, {"units": 100})
    usual: schema.ShopOrderPlaceParameters = {"amount": 50, "units": dict.fromkeys(warehouses, 2)}
    plans = [usual] * 7
    plans.append({**usual, "amount": CARD_LIMIT + 1})
    plans.append({**usual, "units": usual["units"] | {warehouses[2]: 101}})
    plans.append({**usual, "timeout_seconds": 0})

    ended: dict[str, schema.ShopOrderDocument] = {}
    with client.shop_order.watch(prefix=prefix, latest=True) as changes:
        for number, plan in enumerate(plans):
            client.shop_order.call(schema.shop_order_place(f"{prefix}{number}", plan))
        for change in changes:
            if change.document and change.document["status"] in ("confirmed", "compensated"):
                ended[change.key] = change.document
            if len(ended) == len(plans):
                break

    for key, order in sorted(ended.items()):
        print(f"{key}  {order['status']:12} {order.get('reason', '')}".rstrip())
    for warehouse in warehouses:
        if details := client.warehouse.details(warehouse):
            print(f"{warehouse}: {details.pools['units'].confirmed} sold, {details.pools['units'].reserved} reserved")
    charges = Counter(provider.charges[order["payment_key"]].status for order in ended.values())
    print("charges:", ", ".join(f"{count} {status}" for status, count in sorted(charges.items())))


def main() -> None:
    parser = argparse.ArgumentParser(prog="run", description=__doc__)
    parser.add_argument("--worker", action="store_true", help="only run the handlers, until SIGINT or SIGTERM")
    parser.add_argument("--provider", metavar="HOST:PORT", help="the provider for --worker (default: a new mock)")
    arguments = parser.parse_args()
    if arguments.provider and not arguments.worker:
        parser.error("--provider needs --worker")

    with schema.Client() as client:
        if arguments.worker:
            make_worker(client, arguments.provider or Provider().address).run()
            return
        provider = Provider()
        worker = make_worker(client, provider.address)
        with ThreadPoolExecutor(1) as thread:
            serving = thread.submit(worker.run)
            try:
                demo(client, provider)
            finally:
                worker.stop()
                serving.result()


if __name__ == "__main__":
    try:
        main()
    except isx.IsxError as error:
        sys.exit(f"error: {error}")
