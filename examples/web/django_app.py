"""Django, as a single-file project: a lock per request.

    TENURE_CONNECT=db1:7001,db2:7001,db3:7001 gunicorn --workers 4 django_app:application

gunicorn also reads ``gunicorn.conf.py`` from this directory, which runs a background job in exactly
one worker. Django is fully loaded by then. A job that uses the ORM should call
``django.db.close_old_connections()`` before each round, as Django does before each request.
"""

import functools

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path

import tenure


@functools.cache
def node() -> tenure.Node:
    """Connects on first use. Do not call this at import time, which may precede the fork."""
    return tenure.connect()


def invoice(_request: HttpRequest, order: int) -> JsonResponse:
    """Builds an invoice. Only one request at a time does so for each order."""
    try:
        # Put transaction.atomic() inside this block, so that the commit precedes the release.
        with node().lock(f"orders/{order}", timeout=2) as grant:
            return JsonResponse({"order": order, "token": grant.token})
    except (tenure.LockTimeout, tenure.NotHolderError, tenure.UnavailableError) as error:
        # The lock is busy, was lost during the request, or the cluster is unreachable.
        return JsonResponse({"error": str(error)}, status=503)


settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
urlpatterns = [path("orders/<int:order>/invoice", invoice)]
application = get_wsgi_application()
