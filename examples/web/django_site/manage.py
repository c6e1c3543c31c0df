"""A Django site with one job for all of its workers, and a durable counter for each page.

    python manage.py migrate                  # runs no jobs
    python manage.py test                     # with a private store
    python manage.py runserver
    gunicorn shop.wsgi --workers 4            # also with --preload

Quorate finds `shop/jobs.py` and `shop/entities.py`. For several machines, make the default database a PostgreSQL.
"""

import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
    execute_from_command_line()
