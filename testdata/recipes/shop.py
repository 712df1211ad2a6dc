import os

greeting = os.environ["GREETING"]
with open("seen", "a") as seen:
    print(greeting, file=seen)
if greeting == "bad":
    raise ValueError("invalid GREETING")


def app(request, respond):
    respond("200 OK", [("Content-Length", str(len(greeting)))])
    return [greeting.encode()]
