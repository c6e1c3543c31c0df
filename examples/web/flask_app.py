"""A Flask site with one loop and one cron job for all of its workers.

    gunicorn flask_app:app --workers 4        # also with --preload

For several machines, set DATABASE_URL to that of a PostgreSQL database.
"""

import os
import time
from datetime import datetime
from pathlib import Path

from flask import Flask

import quorate

app = Flask(__name__)


@quorate.only_one("mail/poller")
def poll(own: quorate.Own) -> None:  # it may block, because it runs in a child process
    while True:
        print(f"polls with fence {own.fence}", flush=True)
        time.sleep(1)


@quorate.cron("*/2 * * * * *")
def report(at: datetime) -> None:
    with app.app_context():
        print(f"report for {at:%X}", flush=True)


@app.get("/")
def index() -> str:
    return f"Hello from worker {os.getpid()}\n"


quorate.start(
    exports=[poll, report], store=os.environ.get("DATABASE_URL", Path(__file__).with_name("quorate.db"))
)
