"""An integration test of app.py, which must run under `brewctl dev`."""

import subprocess
import unittest
from uuid import uuid4

from app import app


class RatingTest(unittest.TestCase):
    def test_a_rating_earns_points(self) -> None:
        client = app.test_client()
        customer = f"customer-{uuid4()}"

        client.post("/ratings", json={"id": str(uuid4()), "customer": customer, "stars": 4})
        subprocess.run(["brewctl", "outbox", "wait"], check=True)

        self.assertEqual(client.get(f"/points/{customer}").text, "10\n")
