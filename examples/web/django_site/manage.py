"""A Django site with one job for all of its workers, and a durable counter for each page.

    python manage.py migrate                  # runs no jobs
    python manage.py runserver
    gunicorn shop.wsgi --workers 4            # also with --preload

Quorate's part is `shop/jobs.py`. For several machines, set DATABASE_URL to that of a PostgreSQL database.
"""

import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
    execute_from_command_line()
