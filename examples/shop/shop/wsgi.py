"""The web server's entry point: `gunicorn --preload shop.wsgi`."""

import os
from importlib import import_module

from django.core.wsgi import get_wsgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
application = get_wsgi_application()

# Visitors arrive as soon as the port is open. Django would load these during their first requests.
for module in "shop.urls", "storages.backends.s3", "kombu.transport.redis":
    import_module(module)
