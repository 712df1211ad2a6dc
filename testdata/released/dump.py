#!/usr/bin/env python3
"""Print what a cluster has stored, as the expected.json of a sample."""

import argparse
import json
from dataclasses import dataclass
from urllib.error import HTTPError

from harness import JSON, request

# These are read even if the server does not list them.
NAMESPACES = {"web", "staging", "empty", "consul", "gone"}
FIRST_RESTORED_REVISION = 10**9


@dataclass
class Client:
    url: str
    key: str

    def get(self, path: str) -> JSON:
        """Return the body of the response, or the status of an error."""
        try:
            return request(self.url + path, self.key)
        except HTTPError as error:
            return error.code

    def items(self, path: str) -> JSON:
        """Return the items of every page, or the status of an error."""
        separator = "&" if "?" in path else "?"
        first_page = f"/api/v1/{path}{separator}limit=1000"
        items = []
        page = self.get(first_page)
        while isinstance(page, dict):
            items += page["items"]
            cursor = page["pagination"]["nextCursor"]
            if cursor is None:
                return items
            page = self.get(f"{first_page}&cursor={cursor}")
        return page


def summary(client: Client) -> str:
    """Return what the Go tests compare: web now and at revision 3, and its event hashes."""
    current = client.get("/api/v1/config/web?raw")
    earlier = client.get("/api/v1/config/web@3?raw")
    hashes = sorted(event["hash"] for event in client.items("audit/web"))
    lines = "\n".join(hashes)
    return f"{current}{earlier}{lines}\n"


def dump(client: Client, events: list[JSON]) -> JSON:
    """Return the current state, and the history up to the last of the events."""
    state = {
        "summary": summary(client),
        "namespaces": client.items("namespaces"),
        "audit": client.items("audit"),
        "reverts": client.items("reverts"),
        "keys": client.items("keys"),
        "consul api": [
            client.get("/v1/kv/web/?recurse"),
            client.get("/v1/kv/web/?keys&separator=/"),
        ],
    }
    proposals = client.items("proposals")
    if isinstance(proposals, list):  # a release before format 6 has no such route
        state["proposals"] = [client.get(f"/api/v1/proposals/{p['id']}") for p in proposals]
    for key in state["keys"]:
        key.pop("lastUsed", None)

    listed = {namespace["path"] for namespace in state["namespaces"]}
    for name in sorted(NAMESPACES | listed):
        state[name] = {
            "now": client.items(f"config/{name}"),
            "text": client.get(f"/api/v1/config/{name}?raw"),
            "keys": client.items(f"namespaces/{name}/keys"),
        }

    revisions = [event["revision"] for event in events]
    last = max(revision for revision in revisions if revision < FIRST_RESTORED_REVISION)
    for revision in range(0, last + 1, 7):
        state[f"web@{revision}"] = client.items(f"config/web@{revision}")
        state[f"diff {revision}"] = client.items(f"config/web?diff=web@{revision}")
    for version in range(1, 13):
        state[f"counter {version}"] = client.get(f"/api/v1/config/web/counter?version={version}")
    state["vault history"] = [client.items(f"config/vault@{revision}") for revision in range(last)]
    return state


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url")
    parser.add_argument("key", help="an admin's API key")
    args = parser.parse_args()
    client = Client(args.url, args.key)
    state = dump(client, client.items("audit"))
    print(json.dumps(state, indent=1, ensure_ascii=False, sort_keys=True))


if __name__ == "__main__":
    main()
