"""The order example, with a parent workflow whose children are orders."""

import isx
from shop import Order, Receipt, app, shop_order


@app.workflow
async def basket(flow: isx.Flow, orders: dict[str, Order]) -> list[Receipt]:
    return await flow.map(lambda key: flow.child(shop_order, orders[key], key=key), sorted(orders))


if __name__ == "__main__":
    app.main()
