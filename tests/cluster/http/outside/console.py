"""Uses the console in headless Chromium, with all nodes and with one of three.

    console.py [FOLDER FOR SCREENSHOTS]
"""
import json
import shutil
import sys

from playwright.sync_api import expect, sync_playwright

import cluster

expect.set_options(timeout=30_000)
HOSTILE = "<img src=x onerror=alert(1)>"
CAMPAIGN = {"name": "spring", "budget": 100, "profiles": [{"key": "p-1", "reach": 5}, {"key": "p-2", "locked": True}]}


def look(page, name):
    for width in (1280, 390):
        for scheme in ("light", "dark"):
            page.set_viewport_size({"width": width, "height": 800})
            page.emulate_media(color_scheme=scheme)
            page.evaluate("new Promise(requestAnimationFrame)")
            assert page.evaluate("document.documentElement.scrollWidth") <= width, f"{name} is wider than {width}"
            for folder in sys.argv[1:]:
                page.screenshot(path=f"{folder}/{name}-{width}-{scheme}.png", full_page=True)


def shows(page, part, text):
    expect(page.locator(part)).to_contain_text(text)


with cluster.running() as local, sync_playwright() as playwright:
    local.apply_schemas()
    local.sh(f"isxctl campaign put c-1001 --data '{json.dumps(CAMPAIGN)}' --wait children")
    page = playwright.chromium.launch(executable_path=shutil.which("chromium")).new_page(ignore_https_errors=True)
    errors = []
    page.on("pageerror", lambda error: errors.append(error))
    page.on("console", lambda line: line.type == "error" and "Failed to load" not in line.text and errors.append(line.text))
    page.goto(local.sh("isxctl console n1"))
    assert "login" not in page.url
    shows(page, "#verdict", "All shards serve")

    page.select_option("#service", "campaign")
    page.fill("#prefix", "c-")
    page.click("#toggle")
    shows(page, "#feed", "Following campaign")
    local.sh(f"""isxctl campaign put 'c-{HOSTILE}' --data '{json.dumps({"name": HOSTILE})}'""")
    page.click("#changes a")
    shows(page, "#entity pre", HOSTILE)
    assert page.locator("img").count() == 0
    page.dblclick("#toggle")
    shows(page, "#feed", "Following campaign")

    local.sh("""isxctl campaign patch c-1001 --set status=paused --set paused_because=rain --wait children
                isxctl service create event --presplit 5
                isxctl bench --service event --rate 500 --duration 30 --keys 2000 > /dev/null 2>&1 & echo $! > load""")
    shows(page, "#messages", "the profile is locked")
    page.click("#messages a >> nth=0")
    shows(page, "#entity", "profile/p-2")
    local.sh("isxctl shard freeze s-5 --for 1h; isxctl shard merge s-4 s-5 --yes --no-wait")
    shows(page, "#ops", "s-5")
    expect(page.locator("#service")).to_have_value("campaign")
    look(page, "console")

    local.sh("kill $(cat load) || true; isxctl dev kill n2; isxctl dev kill n3")
    page.context.clear_cookies()
    shows(page, "#verdict", "The login has ended")
    page.goto(local.sh("isxctl console"))
    shows(page, "#verdict", "Shards are unavailable")
    shows(page, "#findings", "n2, n3")
    shows(page, "#ops", "The directory does not answer")
    look(page, "console-alone")

    local.sh("isxctl dev kill n1")
    shows(page, "#verdict", "This node does not answer")
    assert not errors, errors
