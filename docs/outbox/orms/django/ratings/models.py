import json

from django.db import connection, models, transaction


class Rating(models.Model):
    id = models.TextField(primary_key=True)
    customer = models.TextField()
    stars = models.IntegerField()


class Reward(models.Model):
    id = models.BigAutoField(primary_key=True)
    customer = models.TextField()


def append(aggregate_id: str, topic: str, payload: dict[str, object], event_type: str) -> None:
    if not connection.in_atomic_block:
        raise RuntimeError("call append() inside transaction.atomic()")
    with connection.cursor() as cursor:
        cursor.execute(
            "select brew.outbox_append(%s, %s, %s::jsonb, %s)",
            [aggregate_id, topic, json.dumps(payload), event_type],
        )


def rate(rating_id: str, customer: str, stars: int) -> None:
    with transaction.atomic():
        Rating.objects.update_or_create(id=rating_id, defaults={"customer": customer, "stars": stars})
        append(customer, "ratings", {"id": rating_id, "customer": customer, "stars": stars}, "coffee.rated")
