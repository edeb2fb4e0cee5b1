"""Runs without a cluster: `.venv/bin/python -m unittest`."""

import copy
import unittest
from collections.abc import Callable
from typing import Any

import isx
import workflow

WAREHOUSES = ["north", "south", "west"]
VOID = isx.Message("payment/o-1", "void", {"key": "m-1"})


class WorkflowTest(unittest.TestCase):
    def setUp(self) -> None:
        self.state: Any = None
        self.placed = self.handle(workflow.place, amount=50, units=dict.fromkeys(WAREHOUSES, 2))

    def handle(self, handler: Callable[[Any, Any], object], **data: object) -> isx.FakeEntity[Any]:
        """Runs the handler twice, as after a crash. Both runs must request the same."""
        first, second = (isx.FakeEntity("shop-order/o-1", copy.deepcopy(self.state)) for _ in range(2))
        handler(first, isx.HandlerMessage(data, id="m-1"))
        handler(second, isx.HandlerMessage(data, id="m-1", attempt=2))
        self.assertEqual((first.state, first.body), (second.state, second.body))
        self.state = second.state
        return second

    def answer(self, number: int, state: str) -> isx.FakeEntity[Any]:
        holder = f"warehouse/{WAREHOUSES[number - 1]}"
        return self.handle(workflow.decided, reservation=number, holder=holder, state=state)

    def answer_all(self, state: str) -> isx.FakeEntity[Any]:
        return [self.answer(number, state) for number in (1, 2, 3)][-1]

    def test_an_order_is_confirmed(self) -> None:
        self.assertEqual(self.placed.reserved, [(f"warehouse/{name}", "units", 2) for name in WAREHOUSES])
        self.assertEqual(self.placed.timers["timeout"]["afterSeconds"], 300)
        authorize = isx.Message("payment/o-1", "authorize", {"key": "m-1", "amount": 50})
        self.assertEqual(self.answer_all("tentative").sent, [authorize])
        self.assertEqual(self.handle(workflow.authorized).confirmed, [1, 2, 3])
        order = self.answer_all("confirmed")
        self.assertEqual((order.sent[0].action, order.cancelled_timers), ("capture", ["timeout"]))
        self.assertEqual(self.handle(workflow.timeout).body, {})
        self.assertEqual(self.handle(workflow.captured).state["status"], "confirmed")

    def test_a_key_is_used_once(self) -> None:
        with self.assertRaisesRegex(isx.Refuse, "already exists"):
            self.handle(workflow.place, amount=1, units={"north": 1})

    def test_a_grant_after_the_timeout_is_cancelled(self) -> None:
        self.answer(1, "tentative")
        order = self.handle(workflow.timeout)
        self.assertEqual((order.cancelled, order.sent), ([1], [VOID]))
        self.answer(1, "cancelled")
        self.answer(2, "declined")
        self.assertEqual(self.handle(workflow.voided).state["status"], "compensating")
        self.assertEqual(self.answer(3, "tentative").cancelled, [3])
        self.assertEqual(self.answer(3, "expired").state["status"], "compensated")
        self.assertEqual(self.state["reason"], "timed out")

    def test_a_payment_after_the_timeout_confirms_nothing(self) -> None:
        self.answer_all("tentative")
        self.assertEqual(self.handle(workflow.timeout).sent, [VOID])
        self.assertEqual(self.handle(workflow.authorized).body, {})
        self.assertEqual(self.answer_all("cancelled").state["status"], "compensating")
        self.assertEqual(self.handle(workflow.voided).state["status"], "compensated")

    def test_an_expiry_before_the_confirm_refunds_the_other_lines(self) -> None:
        self.answer_all("tentative")
        self.handle(workflow.authorized)
        self.answer(1, "confirmed")
        order = self.answer(2, "expired")
        self.assertEqual((order.refunded, order.cancelled, order.sent), ([1], [], [VOID]))
        self.assertEqual(self.answer(3, "confirmed").refunded, [3])
        self.handle(workflow.voided)
        self.assertEqual(self.answer(1, "confirmed").state["status"], "compensating")
        self.assertEqual(self.answer(3, "confirmed").state["status"], "compensated")

    def test_a_payment_that_was_voided_before_a_restore_refunds_all_lines(self) -> None:
        self.answer_all("tentative")
        self.handle(workflow.authorized)
        self.answer_all("confirmed")
        self.assertEqual(self.handle(workflow.declined, reason="payment voided").refunded, [1, 2, 3])
