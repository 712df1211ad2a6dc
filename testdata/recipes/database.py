import functools
import os

import psycopg2


def wrap(app, current_settings):
    """Makes a WSGI application query PostgreSQL for each request.

    Like a pool, it connects on demand, and keeps the login that it was created with. It adds its
    process ID and its user to each response, and the value of FLAG_TRIAL to the file "seen".
    """
    user, password = current_settings()["DB_USER"], current_settings()["DB_PASSWORD"]

    @functools.cache
    def connect():
        connection = psycopg2.connect(user=user, password=password)
        connection.autocommit = True
        return connection

    def wrapped(request, respond):
        with open("seen", "a") as seen:
            print(current_settings().get("FLAG_TRIAL", ""), file=seen)
        if connect().closed:
            connect.cache_clear()
        with connect().cursor() as cursor:
            cursor.execute("SELECT session_user, count(*) FROM orders")
            session_user, _ = cursor.fetchone()
        return [b"".join(app(request, respond)) + f"{os.getpid()} {session_user}\n".encode()]

    return wrapped
