import os

from psycopg.conninfo import conninfo_to_dict

url = conninfo_to_dict(os.environ["DATABASE_URL"])

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": url["dbname"],
        "USER": url.get("user"),
        "PASSWORD": url.get("password"),
        "HOST": url.get("host"),
        "PORT": url.get("port"),
        # Keeps Django out of the schema brew, even if the role is also named brew.
        "OPTIONS": {"options": "-c search_path=public"},
    }
}
INSTALLED_APPS = ["ratings"]
