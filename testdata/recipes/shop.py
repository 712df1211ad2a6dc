import os
import time

greeting = os.environ["GREETING"]
with open("seen", "a") as seen:
    print(greeting, file=seen)
if greeting == "bad":
    raise ValueError("invalid GREETING")


def handle(path):
    if path.startswith("/slow"):
        open("begun", "w").close()
        while not os.path.exists("finish"):
            time.sleep(0.05)
    return greeting


def app(request, respond):
    handle(request["PATH_INFO"])
    respond("200 OK", [("Content-Length", str(len(greeting)))])
    return [greeting.encode()]
