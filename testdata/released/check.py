#!/usr/bin/env python3
"""Check that this checkout opens the data, the backup and the user's files in each sample.

New fields and newer events are allowed. Nothing may be missing or different. See README.md.
"""

import argparse
import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory

from dump import Client, dump
from harness import HERE, JSON, NODE_ENV, ROOT, build, cannot_run, cluster, require

ADMIN_KEY = "k_admin"
STRANGER = "age1uy0gkhza2rrju3w8qpgh6kend6n6k08l3w9cg7sw5jqklr2q04msmuya6e"

# The ports of three nodes and an identity provider. They are fixed because the saved login and the
# names of the cache files depend on the URL.
PORTS = [7010, 7011, 7020, 7021, 7030, 7031, 7040]

# The parts of a dump, besides the diffs, that change when the revert from fill.py fires.
CHANGED_BY_REVERT = {"consul api", "namespaces", "reverts", "summary", "web"}

# These releases left the scheduled reverts out of a backup.
BACKUP_LACKS_REVERTS = {
    "0705d5a",
    "3d21f5b",
    "ee482c3",
    "c9cc66a",
    "f4ec7a0",
    "2d1cdcc",
    "651188fa",
    "c358db7",
    "efd40da2",
    "eefd04cc",
    "e5e2c1d6",
    "c190e26f",
}


@dataclass
class User:
    """Runs commands with the home directory of a sample."""

    binary: Path
    directory: Path

    def expect(
        self, command: str, output: str | None = None, code: int = 0, key_file: str = ""
    ) -> Iterator[str]:
        """Yield a failure unless the command has this exit code and, if given, this output."""
        env = {"HOME": str(self.directory / "home"), "PATH": os.environ["PATH"]}
        if key_file:
            env["CONFMAN_URL"] = f"127.0.0.1:{PORTS[0]}"
            env["CONFMAN_KEY_FILE"] = key_file
        done = subprocess.run(
            [self.binary, *shlex.split(command)],
            cwd=self.directory,
            env=env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
        )
        if done.returncode != code:
            yield f"confman {command}: exit code {done.returncode}, want {code}: {done.stderr}"
        elif output is not None and done.stdout.strip() != output:
            yield f"confman {command}: got {done.stdout!r}, want {output!r}"


def differences(old: JSON, new: JSON, path: str) -> Iterator[str]:
    if isinstance(old, dict) and isinstance(new, dict):
        for name in old:
            if name in new:
                yield from differences(old[name], new[name], f"{path}/{name}")
            else:
                yield f"{path}/{name} is missing"
    elif isinstance(old, list) and isinstance(new, list):
        if len(old) != len(new):
            yield f"{path}: had {len(old)} items, has {len(new)}"
            return
        for i, item in enumerate(old):
            yield from differences(item, new[i], f"{path}/{i}")
    elif old != new:
        yield f"{path}: was {str(old)[:100]!r}, is {str(new)[:100]!r}"


def is_due(timestamp: str) -> bool:
    """Report whether a time has passed, or may pass during the check."""
    return datetime.fromisoformat(timestamp) < datetime.now(UTC) + timedelta(hours=1)


def compare_node(url: str, expected: JSON, label: str) -> Iterator[str]:
    expected = dict(expected)
    actual = dump(Client(url, ADMIN_KEY), expected["audit"])

    # The newest event is first.
    event_count = len(expected["audit"])
    actual["audit"] = actual["audit"][-event_count:]

    # ?raw leaves out the key that is not ASCII. The releases gave it a name with underscores.
    lossy = re.compile(r"^GR__E_*=.*\n", re.MULTILINE)
    for name, part in expected.items():
        if name == "summary":
            expected[name] = lossy.sub("", part)
        elif isinstance(part, dict) and isinstance(part.get("text"), str):
            expected[name] = {**part, "text": lossy.sub("", part["text"])}

    # The server may delete an SSO login once it has expired.
    logins = [key for key in expected["keys"] if key.get("through")]
    expired = {key["name"] for key in logins if is_due(key["notAfter"])}
    for state in (expected, actual):
        state["keys"] = [key for key in state["keys"] if key["name"] not in expired]

    # A proposed value shows the time of the node's latest revision, which is not part of it.
    for proposal in expected.get("proposals", []):
        for change in proposal["changes"]:
            (change.get("to") or {}).pop("updatedAt", None)

    if any(is_due(revert["revertsAt"]) for revert in expected["reverts"]):
        for name in list(expected):
            if name in CHANGED_BY_REVERT or name.startswith("diff "):
                del expected[name]

    yield from differences(expected, actual, label)


def check_commands(user: User, expected: JSON, store_format: int) -> Iterator[str]:
    # The saved login and the private key.
    yield from user.expect("get shop DB_PASSWORD", "sample-password")
    # An API key with a read grant, and one with the role app.
    yield from user.expect("get shop DB_POOL", "20", key_file="dev.key")
    if (user.directory / "app.key").exists():
        yield from user.expect("get shop DB_POOL", "20", key_file="app.key")
    # A rule forbids this value.
    yield from user.expect("set shop DB_POOL=0", "", code=1)
    if store_format >= 4:
        # A sharing rule manages the recipients, and a secret is marked for rotation.
        yield from user.expect(f"share shop dan {STRANGER} -y", "", code=1)
        yield from user.expect("secrets shop", code=1)
    if store_format >= 5:
        # A new instance gets the last good settings of its group.
        command = "run -rolling -healthy 1s halted -- sh -c 'echo $POOL; sleep 3'"
        yield from user.expect(command, "1")
    if store_format >= 6:
        # Only the open proposal can be approved, and only by an approver. It has a secret.
        outdated, current = (proposal["id"] for proposal in expected["proposals"])
        yield from user.expect(f"approve {outdated} -y", code=1, key_file="bo.key")
        yield from user.expect(f"approve {current} -y", code=1, key_file="ana.key")
        yield from user.expect(f"approve {current} -y", key_file="bo.key")
        yield from user.expect("get shop-production TOKEN", "proposed-password")
    if store_format >= 7:
        # The configuration file still lists this API key, which is revoked.
        yield from user.expect("get shop DB_POOL", "", code=1, key_file="leaver.key")
        # A reference in a string, and one in a value of type text.
        command = "run -once templates -- printenv URL LITERAL"
        yield from user.expect(command, "https://example.com/\n${SITE}")


def check_data(binary: Path, directory: Path, expected: JSON, store_format: int) -> Iterator[str]:
    user = User(binary, directory)
    has_home = (directory / "home").exists()
    with cluster(binary, directory) as urls:
        for number, url in enumerate(urls, 1):
            yield from compare_node(url, expected, f"node{number}")
        if has_home:
            yield from check_commands(user, expected, store_format)
    if has_home:
        # With the cluster stopped, the settings come from the cache.
        yield from user.expect("run -once shop -- printenv DB_PASSWORD", "sample-password")


def check_backup(binary: Path, directory: Path, expected: JSON) -> Iterator[str]:
    """Replace the cluster with a single node that is restored from the backup."""
    shutil.rmtree(directory / "data")
    config_file = directory / "cluster.json"
    config = json.loads(config_file.read_text())
    del config["Cluster"]["Nodes"][1:]
    config_file.write_text(json.dumps(config))

    command = [binary, "-config", config_file, "-node", "node1", "-restore", "backup"]
    done = subprocess.run(
        command, cwd=directory, env=NODE_ENV, capture_output=True, text=True, timeout=120
    )
    if done.returncode != 0:
        yield f"-restore failed: {done.stderr}"
        return
    with cluster(binary, directory) as urls:
        yield from compare_node(urls[0], expected, "restored")


def check_sample(binary: Path, archive: Path) -> Iterator[str]:
    store_format = int(archive.name.split("-")[0])
    with TemporaryDirectory(prefix=f"{archive.name}-") as name:
        directory = Path(name)
        subprocess.run(["tar", "-xzf", archive, "--no-same-owner", "-C", directory], check=True)
        expected = json.loads((directory / "expected.json").read_text())
        yield from check_data(binary, directory, expected, store_format)
        if archive.name.removesuffix(".tar.gz").split("-")[1] in BACKUP_LACKS_REVERTS:
            expected["reverts"] = []
        yield from check_backup(binary, directory, expected)


def require_free_ports() -> None:
    for port in PORTS:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError as error:
            cannot_run(f"the samples need port {port}: {error}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("samples", nargs="*", type=Path, help="archives (default all)")
    args = parser.parse_args()
    archives = args.samples or sorted(HERE.glob("*.tar.gz"))
    if not archives:
        cannot_run(f"no samples in {HERE}")
    require("go", "gzip", "tar")
    require_free_ports()

    failed = 0
    with TemporaryDirectory() as work:
        binary = Path(work, "confman")
        build(ROOT, binary)
        for archive in archives:
            failures = list(check_sample(binary, archive))
            if failures:
                failed += 1
                print(archive.name, *failures[:20], sep="\n    ")
    print(f"{failed} of {len(archives)} samples failed")
    if failed:
        sys.exit(1)


if __name__ == "__main__":
    main()
