#!/usr/bin/env python3
"""Fill an empty cluster with the settings, history and API keys that a sample starts from."""

import argparse
from collections.abc import Callable

from harness import JSON, request

WEB_ENV = """\
GREETING=hello
CACHE_HOST=10.0.0.7
CACHE_POOL=20
http_proxy=http://10.0.0.9:3128
EMPTY=
QUOTED='two words'
KEY='line 1
line 2'
"""

VAULT_ENV = """\
export BASE='it'\\''s'
TWICE=1
TWICE=2
https_proxy=http://10.0.0.9:3128
HTTPS_PROXY=http://10.0.0.8:3128
"""

RECIPIENT = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kudhvqv0s8kyaer"

# No private key decrypts this.
CIPHERTEXT = """\
-----BEGIN AGE ENCRYPTED FILE-----
YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBi
-----END AGE ENCRYPTED FILE-----
"""

Call = Callable[..., JSON]


def fill_settings(call: Call) -> None:
    call("PATCH", "/api/v1/config/web?raw&comment=first+import", WEB_ENV)
    call("PUT", "/api/v1/config/web/db/host", {"value": "10.0.0.8"})
    call("PUT", "/api/v1/config/web/limits", {"value": {"cpu": 2, "memory": [1, 2.5e3, None]}})
    call("PUT", "/api/v1/config/web/debug", {"value": False})
    call("PUT", "/api/v1/config/web/db/pool", {"value": 30})
    call("PUT", "/api/v1/config/web/site.yaml?raw&type=yaml", "a: 1\nb: [x, y]\n")
    call(
        "PUT",
        "/api/v1/config/web/gr%C3%BC%C3%9Fe/%E6%97%A5%E6%9C%AC",
        {"value": "héllo ☃ \U0001f600"},
    )
    for n in range(1, 12):
        call("PUT", f"/api/v1/config/web/counter?comment=step+{n}", {"value": n})
    call("DELETE", "/api/v1/config/web/EMPTY?comment=not+needed")
    call("PUT", "/api/v1/config/web/once", {"value": "first life"})
    call("DELETE", "/api/v1/config/web/once")
    call("PUT", "/api/v1/config/web/once", {"value": "second life"})
    call("PUT", "/api/v1/config/web/large", {"value": "0123456789abcdef" * 4096})
    call("PUT", "/api/v1/namespaces/web", {"description": "the web shop", "owner": "ana@ops"})
    call("PUT", "/api/v1/config/staging?from=web&comment=a+copy")
    call("PATCH", "/api/v1/config/staging", {"debug": True, "counter": None})
    call("PUT", "/api/v1/config/web/LOG_LEVEL?revert=30d&comment=for+a+month", {"value": "debug"})
    call("PUT", "/api/v1/config/gone/a", {"value": 1})
    call("DELETE", "/api/v1/config/gone/a")
    call("DELETE", "/api/v1/namespaces/gone")
    call("PUT", "/api/v1/namespaces/empty", {"description": "nothing here yet", "owner": "ben@ops"})
    call("PUT", "/v1/kv/consul/a/b?flags=42", "from the Consul API")


def fill_vault(call: Call) -> None:
    settings = {"AGE_RECIPIENTS": RECIPIENT, "PASSWORD": CIPHERTEXT, "open": 1}
    call("PATCH", "/api/v1/config/vault?comment=recipients", settings)
    call("PATCH", "/api/v1/config/vault?from=web&key=db/host&key=db/pool&comment=copied")
    call("PATCH", "/api/v1/config/vault?rename=db/pool&to=pool/max")
    change = call("PATCH", "/api/v1/config/vault", {"open": 2, "pool/max": 99})
    call("PUT", "/api/v1/config/vault/later", {"value": "stays"})
    call("PUT", f"/api/v1/config/vault?undo={change['revision']}&comment=undone")
    call("PATCH", "/api/v1/config/vault?raw&comment=a+file", VAULT_ENV)


def fill_api_keys(call: Call) -> None:
    call("PUT", "/api/v1/keys/ci", {"role": "admin", "namespaces": ["web", "team-*"]})
    call(
        "PUT",
        "/api/v1/keys/shop",
        {"role": "reader", "namespaces": ["web"], "principal": "shop@prod"},
    )
    call("PUT", "/api/v1/keys/old", {"role": "reader", "notAfter": "2020-01-01T00:00:00Z"})
    call("PUT", "/api/v1/keys/shop?rotate=30d")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url")
    parser.add_argument("key", help="an admin's API key")
    args = parser.parse_args()

    def call(method: str, path: str, body: JSON = None) -> JSON:
        return request(args.url + path, args.key, method, body)

    fill_settings(call)
    fill_vault(call)
    fill_api_keys(call)


if __name__ == "__main__":
    main()
