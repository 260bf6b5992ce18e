"""Uses the Django backend until standard input ends, in the frameworks' environment: ``django_tokens.py URL TOKEN_FILE``."""

import select
import sys

from django.conf import settings
from django.core.cache import cache

from hypercache.caching import TokenProvider

OPTIONS = {"credential_provider": TokenProvider(sys.argv[2])}
settings.configure(
    SECRET_KEY="test",
    CACHES={"default": {"BACKEND": "hypercache.caching.django.HyperCache", "LOCATION": sys.argv[1], "OPTIONS": OPTIONS}},
)
cache.set("count", count := 0)
while not select.select([sys.stdin], [], [], 0)[0]:
    count += 1
    assert cache.incr("count") == count
    assert cache.get_or_set("constant", 1) == 1
