import json

from django.db import connection, models, transaction


class Rating(models.Model):
    order_id = models.TextField(primary_key=True)
    stars = models.IntegerField()


def append(aggregate_id: str, topic: str, payload: dict[str, object]) -> None:
    if not connection.in_atomic_block:
        raise RuntimeError("call append() inside transaction.atomic()")
    with connection.cursor() as cursor:
        cursor.execute(
            "select brew.outbox_append(%s, %s, %s::jsonb)",
            [aggregate_id, topic, json.dumps(payload)],
        )


def rate(order_id: str, stars: int) -> None:
    with transaction.atomic():
        Rating.objects.update_or_create(order_id=order_id, defaults={"stars": stars})
        append(order_id, "brew.ratings.v1", {"type": "coffee.rated", "stars": stars})
