"""Replays the requests in testdata/api against a single node."""

import http.client
import json
import re
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

from harness import JSON

ADMIN_KEY = "cm_test_admin_0123456789"
READER_KEY = "cm_test_reader_0123456789"
KEY_FOR_NOTE = {"@reader": READER_KEY, "@wrong": "cm_wrong", "@none": None}
VOLATILE_HEADERS = {
    "confman-staleness-ms",
    "connection",
    "content-length",
    "date",
    "last-modified",
    "transfer-encoding",
    "x-correlation-id",
}

Variables = dict[str, str]


@dataclass
class Request:
    method: str
    target: str
    notes: list[str]
    headers: list[str]
    body: list[str]
    status: int  # what the script expects
    expected: list[str]  # the lines below the status

    @property
    def is_write(self) -> bool:
        return self.method not in ("GET", "HEAD")

    @property
    def needs_follower(self) -> bool:
        return "@redirect" in self.notes


@dataclass
class Result:
    """The response to a request, or the exit code and standard output of a command."""

    call: str
    status: int | None
    body: JSON = ""
    headers: dict[str, str] = field(default_factory=dict)


def json_or_text(text: str) -> JSON:
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        return text


def paragraphs(text: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the first line number and the lines of each paragraph, without comments."""
    start = 0
    lines = []
    for number, line in enumerate([*text.split("\n"), ""], 1):
        if line.startswith("#"):
            continue
        if not lines:
            start = number
        if line:
            lines.append(line)
        elif lines:
            yield start, lines
            lines = []


def parse_script(script: Path) -> dict[str, Request]:
    """Return the requests of a script by name."""
    requests = {}
    for number, lines in paragraphs(script.read_text()):
        method, target, *notes = lines[0].split(" ")
        end = next(i for i, line in enumerate(lines) if re.match(r"[1-5]\d\d( |$)", line))
        sent = lines[1:end]
        headers = [line for line in sent if not line.startswith(">")]
        body = [line[2:] for line in sent if line.startswith(">")]
        status = int(lines[end][:3])
        name = f"testdata/api/{script.name}:{number}"
        requests[name] = Request(method, target, notes, headers, body, status, lines[end + 1 :])
    return requests


def unescape(text: str) -> str:
    """Replace the escapes of a Go string."""

    def replace(match: re.Match[str]) -> str:
        character = match[0].encode().decode("unicode_escape")
        if match[0].startswith(r"\x"):  # a byte, which need not be valid UTF-8
            return character.encode("latin-1").decode("utf-8", "surrogateescape")
        return character

    return re.sub(r"\\(?:x\w{2}|u\w{4}|U\w{8}|.)", replace, text)


def expand(text: str, variables: Variables) -> str:
    r"""Replace ${name}, ${name+1}, ${3*text} and ${\escape}."""

    def replace(match: re.Match[str]) -> str:
        name, offset, count, repeated, escape = match.groups()
        if escape:
            return unescape(escape)
        if count:
            return repeated * int(count)
        if offset:
            return str(int(variables[name]) + int(offset))
        return variables[name]

    return re.sub(r"\$\{(?:([a-z]\w*)(?:\+(\d+))?|(\d+)\*(.+?)|(\\.+?))\}", replace, text)


def capture(pattern: JSON, value: JSON, variables: Variables) -> None:
    """Store in variables what placeholders such as <rev r1> match."""
    if isinstance(pattern, dict) and isinstance(value, dict):
        for name in pattern:
            capture(pattern[name], value.get(name), variables)
    elif isinstance(pattern, list) and isinstance(value, list):
        for item_pattern, item in zip(pattern, value, strict=False):
            capture(item_pattern, item, variables)
    elif isinstance(pattern, str) and value is not None and re.search(r"<\w+ \w+>", pattern):
        parts = re.split(r"<\w+(?: (\w+))?>|\$\{[^}]*\}", pattern)
        literals = map(re.escape, parts[::2])
        names = parts[1::2]
        match = re.fullmatch("(.*?)".join(literals), str(value), re.DOTALL)
        if not match:
            return
        for name, text in zip(names, match.groups(), strict=True):
            if name:
                variables.setdefault(name, text)


def capture_response(expected: list[str], result: Result, variables: Variables) -> None:
    for line in expected:
        header = re.match(r"([A-Za-z][\w-]*): (.*)", line)
        if header:
            capture(header[2], result.headers.get(header[1].lower()), variables)
    for i, line in enumerate(expected):
        if line.startswith(("{", "[", '"')):
            # An unquoted variable is not valid JSON.
            pattern = re.sub(r"(?<=[:\[,])\$\{[^}]*\}(?=[,}\]])", "0", "".join(expected[i:]))
            capture(json_or_text(pattern), result.body, variables)
            return


def encode(request: Request, url: str, variables: Variables) -> bytes:
    """Serialize a request without http.client, which refuses to send an invalid one."""
    target = expand(request.target, variables)
    headers = [expand(header, variables) for header in request.headers]
    names = {header.split(":")[0].lower() for header in headers}
    body = expand("\n".join(request.body), variables).encode("utf-8", "surrogateescape")
    key = ADMIN_KEY
    for note in request.notes:
        key = KEY_FOR_NOTE.get(note, key)
    if key:
        headers.append(f"X-API-Key: {key}")
    if "host" not in names:
        headers.append(f"Host: {urlsplit(url).netloc}")
    if "transfer-encoding" in names:
        body = b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)
    elif request.body and "content-length" not in names:
        headers.append(f"Content-Length: {len(body)}")
    head = "\r\n".join([f"{request.method} {target} HTTP/1.1", *headers, "", ""])
    return head.encode("utf-8", "surrogateescape") + body


def send(request: Request, url: str, message: bytes) -> Result:
    call = f"{request.method} {request.target[:80]}"
    with socket.create_connection(("127.0.0.1", urlsplit(url).port), timeout=60) as connection:
        with suppress(OSError):  # the server may refuse before it has read everything
            connection.sendall(message)
        response = http.client.HTTPResponse(connection, method=request.method)
        text = ""
        try:
            response.begin()
            if "event-stream" not in response.getheader("Content-Type", ""):
                text = response.read().decode("utf-8", "replace")
        except (OSError, http.client.HTTPException):
            return Result(call, 400)  # the server closed the connection
    headers = {name.lower(): value for name, value in response.getheaders()}
    return Result(call, response.status, json_or_text(text), headers)


def drop_incomparable(request: Request, result: Result) -> None:
    """Clear error text, backups, volatile headers, and all but the status outside the API."""
    is_text = isinstance(result.body, str)
    if is_text and (result.status >= 400 or result.body.startswith("confman-backup")):
        result.body = ""
    if not request.target.startswith(("/api", "/v1", "/health")):
        result.body = ""
        result.headers = {}
    for name in VOLATILE_HEADERS:
        result.headers.pop(name, None)


@contextmanager
def unused_port() -> Iterator[str]:
    """Reserve a port on which nothing listens."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield str(reserved.getsockname()[1])


def replay_script(script: Path, url: str, ports: Variables, skipped: set[str]) -> dict[str, Result]:
    variables = {
        "ns": script.stem,
        "admin": ADMIN_KEY,
        "reader": READER_KEY,
        "source": "127.0.0.1",
        "leader": url,
        **ports,
    }
    results = {}
    for name, request in parse_script(script).items():
        if request.needs_follower or name in skipped:
            continue
        try:
            message = encode(request, url, variables)
        except (KeyError, ValueError):
            continue  # no earlier response has supplied one of its variables
        result = send(request, url, message)
        capture_response(request.expected, result, variables)
        drop_incomparable(request, result)
        results[name] = result
    return results
