import json

from django.db import connection, transaction
from django.test import Client, TestCase, TransactionTestCase, override_settings

from ratings.models import Rating, Reward, append, rate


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


@override_settings(BREW_HANDLER_TOKEN="secret")
class HandlerTest(TestCase):
    def post(self, body='{"customer": "customer-7"}', token="secret", host="ratings:8000"):
        headers = {"ce-id": "0b9f6c1e-5d0a-4c57-9f43-2a6e8d1b7c30", "authorization": f"Bearer {token}", "host": host}
        return Client(enforce_csrf_checks=True).post("/events", body, "application/json", headers=headers).status_code

    def test_duplicate_is_applied_once(self):
        self.assertEqual([self.post(), self.post()], [204, 204])
        self.assertEqual(Reward.objects.count(), 1)

    def test_invalid_event_stays_out_of_the_inbox(self):
        self.assertEqual([self.post(body) for body in ("not JSON", "[]", "{}", '{"customer": null}')], [422] * 4)
        self.assertEqual((self.post(), Reward.objects.count()), (204, 1))

    def test_database_error_asks_for_a_retry(self):
        with connection.cursor() as cursor:
            cursor.execute("drop table ratings_reward")
        self.assertEqual(self.post(), 500)

    def test_wrong_or_unset_token_is_refused(self):
        self.assertEqual(self.post(token="wrong"), 401)
        with self.settings(BREW_HANDLER_TOKEN=""):
            self.assertEqual(self.post(token=""), 401)
        self.assertEqual(Reward.objects.count(), 0)

    def test_unlisted_host_is_refused(self):
        self.assertEqual(self.post(host="unlisted:8000"), 400)
