"""Builds Confman, runs its nodes and sends requests for the scripts in this directory."""

import json
import os
import shutil
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NoReturn

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent

JSON = Any

# Nodes and requests use none of the developer's servers, credentials and proxies.
NODE_ENV = {"PATH": os.environ["PATH"]}
urllib.request.install_opener(urllib.request.build_opener(urllib.request.ProxyHandler({})))


def cannot_run(reason: str) -> NoReturn:
    sys.exit(f"{sys.argv[0]}: cannot run: {reason}")


def require(*programs: str) -> None:
    for program in programs:
        if not shutil.which(program):
            cannot_run(f"{program} is not on PATH; install it")


def build(source: Path, binary: Path, *flags: str) -> None:
    """Build with the flags of the integration tests, whose results are then in the build cache."""
    command = ["go", "build", "-trimpath", "-buildvcs=false", *flags, "-o", binary, "."]
    if subprocess.run(command, cwd=source, env=os.environ | {"CGO_ENABLED": "0"}).returncode != 0:
        cannot_run(f"go build failed in {source}")


def request(url: str, key: str, method: str = "GET", body: JSON = None) -> JSON:
    """Return the body of the response, decoded if it is JSON. A string is sent verbatim."""
    data = None
    if isinstance(body, str):
        data = body.encode()
    elif body is not None:
        data = json.dumps(body).encode()
    headers = {"X-API-Key": key, "Accept": "application/json"}
    message = urllib.request.Request(url, data, headers, method=method)
    with urllib.request.urlopen(message, timeout=60) as response:
        text = response.read().decode()
        if "json" in response.headers.get("Content-Type", ""):
            return json.loads(text)
        return text


def node_url(node: JSON) -> str:
    return f"http://127.0.0.1:{node['ApiPort']}"


def wait_until_ready(url: str, process: subprocess.Popen, log: Path) -> None:
    deadline = time.monotonic() + 60
    while process.poll() is None and time.monotonic() < deadline:
        try:
            with urllib.request.urlopen(f"{url}/health/ready", timeout=10):
                return
        except OSError:
            time.sleep(0.1)
    sys.exit(f"a node did not become ready; {log} ends with:\n{log.read_text()[-1000:]}")


@contextmanager
def cluster(binary: Path, directory: Path) -> Iterator[list[str]]:
    """Run the nodes of directory/cluster.json, and yield their URLs once they are ready."""
    config = json.loads((directory / "cluster.json").read_text())
    nodes = config["Cluster"]["Nodes"]
    processes = []
    try:
        for node in nodes:
            command = [binary, "-config", "cluster.json", "-node", node["Id"]]
            with open(directory / f"{node['Id']}.log", "w") as log:
                process = subprocess.Popen(
                    command, cwd=directory, env=NODE_ENV, stdout=log, stderr=log
                )
            processes.append(process)
        for node, process in zip(nodes, processes, strict=True):
            wait_until_ready(node_url(node), process, directory / f"{node['Id']}.log")
        yield [node_url(node) for node in nodes]
    finally:
        for process in processes:
            process.terminate()
        for process in processes:
            process.wait()
