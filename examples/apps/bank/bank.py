"""A bank. Without a command, it runs concurrent transfers between new accounts and checks the total."""

import argparse
import random
import secrets
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import isx
from schema import Client, account_deposit


def transfer(client: Client, source: str, target: str, amount: int, transfer_id: str | None = None) -> str:
    """The withdrawal and the message are one write. isx then deposits or refunds the money exactly once."""
    if amount <= 0:
        raise ValueError("the amount must be positive")
    commit = isx.Commit().require("balance", ">=", amount).dec("balance", amount)
    commit.send(account_deposit(target, {"amount": amount}))
    try:
        written = client.account.commit(source, commit, idempotency_key=transfer_id, wait=10)
    except isx.ConditionFailed:
        return "insufficient funds"
    state = written.deliveries[0].state
    return {"applied": "paid", "rejected": "refunded"}.get(state, state)


def print_balances(client: Client, prefix: str = "") -> int:
    total = 0
    for account in client.account.list(prefix=prefix):
        print(f"{account.key:20} {account.document['balance']:6}")
        total += account.document["balance"]
    return total


def demo(client: Client) -> None:
    prefix = f"demo-{secrets.token_hex(3)}-"
    accounts = [f"{prefix}{number}" for number in range(8)]
    for key in accounts:
        client.account.put(key, {"balance": 100}, if_absent=True)

    def pay(_: int) -> str:
        source, target = random.sample(accounts, 2)
        return transfer(client, source, target if random.random() < 0.9 else f"{prefix}missing", random.randint(1, 60))

    with ThreadPoolExecutor(8) as threads:
        outcomes = Counter(threads.map(pay, range(200)))
    print(f"{outcomes.total()} transfers:", ", ".join(f"{count} {name}" for name, count in outcomes.most_common()))
    print(f"total before: {100 * len(accounts)}, after: {print_balances(client, prefix)}")


def main() -> None:
    parser = argparse.ArgumentParser(prog="run", description=__doc__)
    commands = parser.add_subparsers(dest="command")
    commands.add_parser("balances", help="list all accounts")
    opening = commands.add_parser("open", help="open an account")
    opening.add_argument("account")
    opening.add_argument("balance", type=int)
    paying = commands.add_parser("transfer", help="move money")
    paying.add_argument("source")
    paying.add_argument("target")
    paying.add_argument("amount", type=int)
    paying.add_argument("--id", help="a retry with the same id within ten minutes pays only once")
    arguments = parser.parse_args()

    with Client() as client:
        match arguments.command:
            case "open":
                client.account.put(arguments.account, {"balance": arguments.balance}, if_absent=True)
            case "transfer":
                print(transfer(client, arguments.source, arguments.target, arguments.amount, arguments.id))
            case "balances":
                print(f"total: {print_balances(client)}")
            case _:
                demo(client)


if __name__ == "__main__":
    try:
        main()
    except isx.UnknownOutcome as unknown:
        sys.exit(f"error: {unknown}\nTo retry a transfer safely, add --id {unknown.idempotency_key}")
    except (isx.IsxError, ValueError) as error:
        sys.exit(f"error: {error}")
