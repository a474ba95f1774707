"""Django's commands for many keys, in database 0. Argument: the port of a proxy with --parallel-groups."""

import sys

from django.conf import settings
from django.core.cache import cache

backend = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"redis://127.0.0.1:{sys.argv[1]}/0"}
settings.configure(CACHES={"default": backend})
pages = {f"page:{number}": {"number": number} for number in range(100)}
for key, page in pages.items():
    cache.set(key, page)
assert cache.get_many([*pages, "missing"]) == pages
cache.delete_many(list(pages)[1:])
assert cache.get_many(pages) == {"page:0": pages["page:0"]}
print("django ok")
