import json

from django.conf import settings
from django.db import DatabaseError, DataError, connection, transaction
from django.http import HttpRequest, HttpResponse
from django.utils.crypto import constant_time_compare
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST
from psycopg.errors import CheckViolation, NotNullViolation

from ratings.models import Reward

CONSUMER = "app"  # The receiver's --consumer.
# A blocked event must free its connection before the receiver's timeout.
TIMEOUTS = "select set_config('lock_timeout', '5s', true), set_config('statement_timeout', '10s', true)"


@csrf_exempt
@require_POST
def handle_event(request: HttpRequest) -> HttpResponse:
    """The receiver parks an event after a 422, and retries it after a 500."""
    token = settings.BREW_HANDLER_TOKEN
    if not token or not constant_time_compare(request.headers.get("authorization", ""), f"Bearer {token}"):
        return HttpResponse("wrong token", status=401)

    try:
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(TIMEOUTS)
            cursor.execute("select brew.inbox_accept(%s, %s)", [CONSUMER, request.headers["ce-id"]])
            if cursor.fetchone() == (True,):
                Reward.objects.create(customer=json.loads(request.body)["customer"])
    except (KeyError, TypeError, ValueError, DataError) as error:
        return HttpResponse(repr(error), "text/plain", status=422)
    except DatabaseError as error:
        is_permanent = isinstance(error.__cause__, (NotNullViolation, CheckViolation))
        return HttpResponse(repr(error), "text/plain", status=422 if is_permanent else 500)
    return HttpResponse(status=204)
