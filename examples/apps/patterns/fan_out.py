"""Runs a step for each of any number of pages, 100 at a time, and adds up the results as they arrive."""

import isx

app = isx.App()


async def count_words(page: int) -> int:
    return page % 7


@app.workflow
async def word_count(flow: isx.Flow, pages: int) -> int:
    total = 0
    async for words in flow.map(lambda page: flow.step(count_words, page), range(pages), limit=100):
        total += words
    return total
