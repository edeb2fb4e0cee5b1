"""The code blocks of the manual."""

import re

import cluster


def blocks(page, language):
    text = (cluster.REPO / page).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
