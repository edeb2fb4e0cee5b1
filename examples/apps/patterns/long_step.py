"""A step that runs for minutes stops when its run is cancelled, and a compensation removes what it has left."""

import time
from datetime import timedelta

import isx
import outside

app = isx.App()


def render(video: str, frames: int) -> None:
    step = isx.current_step()
    outside.post(f"create {video}", step.key)
    for _ in range(frames):
        if step.cancelled:
            raise InterruptedError
        time.sleep(0.01)  # This stands for the work on one frame.


def remove(video: str) -> None:
    outside.post(f"remove {video}", isx.current_step().key)


@app.workflow
async def rendering(flow: isx.Flow, frames: int) -> None:
    flow.compensate(flow.step(remove, flow.key))
    await flow.step(render, flow.key, frames, retry=isx.Retry(timeout=timedelta(hours=6)))
