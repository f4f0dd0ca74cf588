"""Logs in to each service with the variables of `flotilla app env`. Only the protocol's own refusal counts as one."""

import ssl
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import boto3
from botocore.exceptions import ClientError
from confluent_kafka import KafkaError, KafkaException, Producer
from redis import AuthenticationError, Redis, RedisError
from shoppers import HANG_S


def api_accepts(variables: dict[str, str]) -> bool:
    url = f"https://{variables['FLOTILLA_NODES']}/v1/services/applications/shop"
    request = Request(url, headers={"Authorization": f"Bearer {variables['FLOTILLA_TOKEN']}"})
    try:
        with urlopen(request, timeout=HANG_S, context=ssl.create_default_context(cafile=variables["FLOTILLA_CA_FILE"])):
            return True
    except HTTPError as error:
        if error.code == 401:
            return False
        raise


def redis_accepts(variables: dict[str, str]) -> bool:
    try:
        with Redis.from_url(variables["REDIS_URL"]) as redis:
            redis.scard("reviews")
            return True
    except AuthenticationError:
        return False
    except RedisError as error:
        raise ConnectionError from error


def connect_s3(variables: dict[str, str]) -> Any:
    return boto3.client(
        "s3",
        endpoint_url=variables["AWS_ENDPOINT_URL"],
        region_name=variables["AWS_REGION"],
        aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
        verify=variables["AWS_CA_BUNDLE"],
    )


def s3_accepts(variables: dict[str, str]) -> bool:
    try:
        connect_s3(variables).list_objects_v2(Bucket=variables["S3_BUCKET"], MaxKeys=1)
        return True
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] == 403:
            return False
        raise ConnectionError from error


def kafka_settings(variables: dict[str, str]) -> dict[str, str]:
    return {
        name.removeprefix("KAFKA_").lower().replace("_", "."): value
        for name, value in variables.items()
        if name.startswith("KAFKA_") and name != "KAFKA_TOPIC_PREFIX"
    }


def kafka_accepts(variables: dict[str, str]) -> bool:
    errors: list[KafkaError] = []
    producer = Producer(kafka_settings(variables) | {"error_cb": errors.append, "log_level": 0})
    # A refusal reaches only the callback, while the request waits for its timeout.
    for timeout_s in 0.25, 1, 4, 16:
        try:
            producer.list_topics(timeout=timeout_s)
            return True
        except KafkaException:
            producer.poll(0)
        if any("SASL authentication error" in error.str() for error in errors):
            return False
    raise ConnectionError(errors)


LOGINS = [api_accepts, redis_accepts, s3_accepts, kafka_accepts]
