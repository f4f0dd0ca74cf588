"""One command puts the damaged shop back, its programs work on, and another application keeps all its writes.

`application` runs this on its machines, once it has followed the page.
"""

import json
import re
import shlex
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from queue import SimpleQueue
from threading import Event

from celery import Celery
from confluent_kafka import KafkaError, Producer
from redis import Redis
from shop_faults import SHOP_MACHINES, check_data, fetch_variables, program_exits, read_logs, run, shell, wait_until
from shop_logins import connect_s3, kafka_accepts, kafka_settings, redis_accepts, s3_accepts
from shoppers import HANG_S, NODES, Browser, PurchaseLedger


def flotilla(line: str) -> str:
    return run("flotilla", *line.split())


def run_section(name: str, edit: str) -> None:
    shell(shlex.join(["section", name, edit]))


def connect_redis(variables: dict[str, str]) -> Redis:
    return Redis.from_url(variables["REDIS_URL"], decode_responses=True, socket_timeout=HANG_S)


class BlogWriter:
    """The other application. It writes each post to Redis, S3 and Kafka, and tolerates no error."""

    def __init__(self) -> None:
        flotilla("app create blog")
        flotilla("topic create blog.posts")
        variables = fetch_variables("blog")[NODES[0]]
        for accepts in redis_accepts, s3_accepts, kafka_accepts:
            wait_until("the blog's login", partial(accepts, variables))
        self.redis = connect_redis(variables)
        self.s3 = connect_s3(variables)
        self.producer = Producer(kafka_settings(variables) | {"enable.idempotence": True})
        self.posts: list[str] = []

    def write_post(self) -> None:
        post = str(len(self.posts))
        self.redis.set(post, post)
        self.s3.put_object(Bucket="blog", Key=post, Body=post.encode())
        report: SimpleQueue[KafkaError | None] = SimpleQueue()
        self.producer.produce("blog.posts", post.encode(), on_delivery=lambda error, _: report.put(error))
        assert self.producer.flush(HANG_S) == 0, "the blog's producer hangs"
        error = report.get()
        assert error is None, error
        self.posts.append(post)

    def write_until(self, stop: Event) -> None:
        while not stop.wait(0.1):
            self.write_post()

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Writes before, during and after the block."""
        self.write_post()
        stop = Event()
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(self.write_until, stop)
            try:
                yield
            finally:
                stop.set()
                writer.result()
        self.write_post()

    def check_posts(self) -> None:
        assert self.redis.mget(self.posts) == self.posts
        assert flotilla("topic consume blog.posts").split() == self.posts
        for post in self.posts:
            assert self.s3.get_object(Bucket="blog", Key=post)["Body"].read().decode() == post


def wait_for_point() -> str:
    """Returns the time of a point that the nodes take after this call."""
    since = time.monotonic()
    while True:
        waited_s = time.monotonic() - since
        status = json.loads(flotilla("restore-point schedule --output json"))
        if status.get("last_point") and status["age_ms"] < waited_s * 1000:
            break
        assert waited_s < 120, f"the nodes record no point: {status}"
        time.sleep(0.3)
    return str(json.loads(flotilla("restore-point list --output json"))["points"][-1]["taken"])


def shop_at_each_machine(ledger: PurchaseLedger) -> None:
    """Uses each web server's own connections, and waits for the receipts and reviews."""
    for host in SHOP_MACHINES:
        browser = Browser([host], uses_balancer=False)
        for action in ledger.order, ledger.upload, ledger.review:
            wait_until(f"{action.__name__} at {host}", partial(lambda act, at: act(at) is None, action, browser))
    check_data(ledger)


def check_each_worker(variables: dict[str, str]) -> None:
    celery = Celery(broker=variables["REDIS_URL"], set_as_current=False)
    jobs = {celery.send_task("celery.accumulate", queue=host).id for host in SHOP_MACHINES}
    wait_until("both workers", lambda: jobs <= set(re.findall(r"\[([\w-]+)\] succeeded", read_logs("shop-jobs"))))


def read_shop(redis: Redis) -> dict[str, object]:
    """What only visitors change, including that of earlier tests."""
    return {
        "orders": set(redis.keys("order:*")),
        "files": flotilla("file list shop --recursive"),
        "events": sorted(flotilla("topic consume shop.reviews").split()),
    }


def damage_shop(redis: Redis) -> None:
    redis.flushall()
    assert not redis.keys("order:*")
    redis.hset("order:later", "total", 0)
    flotilla("file delete shop --recursive --yes")
    flotilla("topic delete shop.reviews --yes")


def main() -> None:
    began = time.monotonic()
    run_section("Record restore points", "s|/mnt/nas|/run/nas|g; s/--every 1m/--every 2s/")
    variables = fetch_variables()[NODES[0]]
    redis, blog, ledger, visitor = connect_redis(variables), BlogWriter(), PurchaseLedger(), Browser(NODES)
    wait_until("a cart", lambda: visitor.post("/cart", "product", "paddle"))
    shop_at_each_machine(ledger)
    check_each_worker(variables)
    exits = [program_exits(host) for host in SHOP_MACHINES]

    with blog.writing():
        good_time, before = wait_for_point(), read_shop(redis)
        posts_at_point = len(blog.posts)
        damage_shop(redis)
        # The latest point has the damage, so the restore must choose an earlier one.
        wait_for_point()
        wait_until("a post that the point lacks", lambda: len(blog.posts) > posts_at_point + 1)
        run_section("Undo a mistake", f"s/10 minutes ago/{good_time}/; s/--replace/& --yes/")

        for name, contents in read_shop(redis).items():
            assert contents == before[name], f"the {name} were {before[name]}, and are {contents}"
        wait_until("the cart", lambda: b"In your cart: paddle" in visitor.get("/"))
        shop_at_each_machine(ledger)
        check_each_worker(variables)
        wait_for_point()
    blog.check_posts()
    assert exits == [program_exits(host) for host in SHOP_MACHINES], "one of the shop's programs has exited"
    print(f"--- undo: {time.monotonic() - began:.0f} s; the blog keeps {len(blog.posts) - posts_at_point} later posts")


if __name__ == "__main__":
    main()
