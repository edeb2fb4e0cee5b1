"""For `mypy --strict`, which also fails if an ignored line has no error."""

import isx
from schema import Client, TallyAddParameters, TallyAddReply, TallyDocument, tally_add, tally_slow


def add(tally: isx.HandlerEntity[TallyDocument], message: isx.HandlerMessage[TallyAddParameters]) -> TallyAddReply:
    tally.state["n"] += message.data["by"]
    return {"n": tally.state["n"]}


def mistakes(client: Client, worker: isx.Worker) -> str:
    worker.handler(tally_add)(add)
    worker.handler(tally_slow)(add)  # type: ignore[arg-type]
    client.tally.invoke(tally_add("k", {"by": "1"}))  # type: ignore[typeddict-item]
    reply = client.tally.invoke(tally_add("k", {"by": 1}))
    return reply["n"] if reply else ""  # type: ignore[return-value]
