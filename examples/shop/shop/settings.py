"""Django's settings: sessions are in Redis, and uploads in S3."""

import os
import secrets

INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}]
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware", "django.middleware.csrf.CsrfViewMiddleware"]

# The shop signs nothing. With logins, all its processes would need the same key.
SECRET_KEY = secrets.token_urlsafe()
# The load balancer terminates TLS, and forwards only requests for the shop's domain.
ALLOWED_HOSTS = ["*"]
SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")

SESSION_ENGINE = "django.contrib.sessions.backends.cache"
CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": os.environ["REDIS_URL"]}}

# boto3 reads the AWS_* variables itself.
STORAGES = {"default": {"BACKEND": "storages.backends.s3.S3Storage"}}
AWS_STORAGE_BUCKET_NAME = os.environ["S3_BUCKET"]

LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"]},
}
