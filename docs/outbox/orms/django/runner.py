import os
import subprocess
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

from django.apps import apps
from django.db import connection
from django.db.models.signals import pre_migrate
from django.test.runner import DiscoverRunner


def install_brew(**_: object) -> None:
    server = urlsplit(os.environ["DATABASE_URL"])
    test_database = quote(connection.settings_dict["NAME"])
    query = urlencode([*parse_qsl(server.query), ("schema", "brew")])
    url = f"postgres://{server.netloc}/{test_database}?{query}"
    subprocess.run(["brewctl", "migrate", "--url", url, "--inbox"], check=True)


class BrewRunner(DiscoverRunner):
    def setup_databases(self, **options: Any) -> Any:
        # Django sends this signal after it creates the test database, and before it clones it for --parallel.
        pre_migrate.connect(install_brew, sender=apps.get_app_config("ratings"))
        return super().setup_databases(**options)
