"""Uses the generated Python client. Arguments: a gateway behind a proxy that cuts large writes while the file `cut` exists, and PEM files."""
import os
import socket
import sys
from concurrent.futures import ThreadPoolExecutor

import isx

address, ca, certificate, key = sys.argv[1:]
DEAD = "https://127.0.0.1:1"
client = isx.Client([DEAD, address], ca=ca, certificate=certificate, key=key, timeout=5)
NAME = "a/b +%ü?"

assert client.campaign.get(NAME) is None
try:
    client.campaign.put(NAME, {"name": "spring", "note": "x" * 30_000, "profiles": [{"key": "p-1", "reach": 5}, {"key": "p-2"}]})
    sys.exit("the answer was not lost")
except isx.UnknownOutcome as unknown:
    os.remove("cut")
    assert unknown.resolve() == isx.Written(NAME, 1, repeated=True)

made = client.advertiser.post({"name": "acme"})
assert client.advertiser.patch(made.key, {"name": "apex"}, if_version=1).version == 2
try:
    client.advertiser.delete(made.key, if_version=1)
    sys.exit("an old version was taken")
except isx.NotApplied as refused:
    assert (refused.code, refused.version) == ("ISX-1201", 2)
found = client.advertiser.get(made.key)
assert found and (found.version, found.document["name"]) == (2, "apex")

for n in range(3):
    client.class_.put(f"k +{n}", {"n": n}, if_absent=True)
assert [entity.document["n"] for entity in client.class_.list("k +", page=2)] == [0, 1, 2]

try:
    client.campaign.patch(NAME, {"status": "lost"})  # type: ignore[typeddict-item]
    sys.exit("a wrong value was taken")
except isx.NotApplied:
    pass
try:
    isx.Client([DEAD], ca=ca, certificate=certificate, key=key, timeout=0.3).campaign.delete(NAME)
    sys.exit("a closed port answered")
except isx.NotApplied as refused:
    assert refused.code is None

client.class_.put("brief", {}, ttl_seconds=3600)
client.class_.post({}, ttl_seconds=3600)

# The first gateway accepts connections and never answers.
with socket.create_server(("127.0.0.1", 0)) as silent, ThreadPoolExecutor(14) as threads:
    shared = isx.Client([f"https://127.0.0.1:{silent.getsockname()[1]}", address], ca=ca, certificate=certificate, key=key)
    assert all(threads.map(shared.campaign.get, [NAME] * 14))
    shared.close()
client.close()
