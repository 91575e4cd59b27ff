import json

from django.db import connection, transaction
from django.test import TestCase, TransactionTestCase

from ratings.models import Rating, append, rate


class OutboxMixin:
    """Reads the events of the current test. A flush leaves those of earlier tests."""

    def setUp(self):
        super().setUp()
        with connection.cursor() as cursor:
            cursor.execute("select coalesce(max(id), 0) from brew.outbox")
            (self.last_id,) = cursor.fetchone()

    def events(self):
        with connection.cursor() as cursor:
            cursor.execute(
                "select aggregate_id, topic, payload from brew.outbox"
                " where id > %s order by id",
                [self.last_id],
            )
            return [(key, topic, json.loads(body)) for key, topic, body in cursor]


class RatingTest(OutboxMixin, TestCase):
    def test_rating_appends_an_event(self):
        rate("r-1", "customer-7", 5)
        event = ("customer-7", "ratings", {"id": "r-1", "customer": "customer-7", "stars": 5})
        self.assertEqual(self.events(), [event])


class CommitTest(OutboxMixin, TransactionTestCase):
    def test_commit_keeps_the_rating_and_the_event(self):
        rate("r-1", "customer-7", 5)
        self.assertEqual((Rating.objects.count(), len(self.events())), (1, 1))

    def test_rollback_discards_the_rating_and_the_event(self):
        with self.assertRaises(ValueError), transaction.atomic():
            rate("r-1", "customer-7", 5)
            raise ValueError
        self.assertEqual((Rating.objects.count(), self.events()), (0, []))

    def test_append_requires_a_transaction(self):
        with self.assertRaises(RuntimeError):
            append("customer-7", "ratings", {}, "coffee.rated")
