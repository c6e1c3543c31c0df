import os

SECRET_KEY = "only-for-an-example"
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["django.contrib.sessions", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}
QUORATE_STORE = os.environ.get("DATABASE_URL", "sqlite://quorate.db")
