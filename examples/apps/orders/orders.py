"""Places ten orders, runs their worker against a payment mock, and prints the orders, the stock and the charges."""

import os
import secrets
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import isx
from provider import CARD_LIMIT, Provider
from shop import APPROVAL_LIMIT, Order, app, shop_order


def demo(client: isx.Client, provider: Provider) -> None:
    prefix, warehouses = f"demo-{secrets.token_hex(3)}-", client.service("warehouse")
    names = [prefix + name for name in ("north", "south", "west")]
    for name in names:
        warehouses.put(name, {"units": 100})
    usual = Order(50, dict.fromkeys(names, 2))
    orders = [usual] * 6
    orders.append(replace(usual, amount=APPROVAL_LIMIT + 1))
    orders.append(replace(usual, amount=CARD_LIMIT + 1))
    orders.append(replace(usual, units=usual.units | {names[2]: 101}))
    orders.append(replace(usual, amount=APPROVAL_LIMIT + 1, approval_seconds=0))

    runs = [client.start(shop_order, f"{prefix}{number}", order) for number, order in enumerate(orders)]
    runs[6].signal("approve", "Ada")
    for run in runs:
        try:
            receipt = run.result(wait=60)
            print(f"{run.key}  paid {receipt.amount}" + (f", approved by {receipt.approver}" * bool(receipt.approver)))
        except isx.RunFailed as failed:
            print(f"{run.key}  compensated: {failed.run.error}")

    for name in names:
        if details := warehouses.details(name):
            print(f"{name}: {details.pools['units'].confirmed} sold, {details.pools['units'].reserved} reserved")
    charges = Counter(provider.charges[run.key].status for run in runs)
    print("charges:", ", ".join(f"{count} {status}" for status, count in sorted(charges.items())))


def main() -> None:
    app.apply()
    with isx.Client() as client, Provider() as provider, ThreadPoolExecutor(1) as thread:
        os.environ["PROVIDER"] = provider.address
        worker = app.worker(client)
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
