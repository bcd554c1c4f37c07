"""Keep every fix in PostgreSQL. Needs pika and psycopg, and the variables HEIMDALL_AMQP_URL and DATABASE_URL."""

import json
import logging
import os
import time

import pika
import psycopg
from psycopg.types.json import Json

QUEUE = "heimdall.archive"
# RabbitMQ 4 would drop an event after 20 deliveries, which a database that keeps failing can cause.
QUEUE_ARGUMENTS = {"x-queue-type": "quorum", "x-delivery-limit": 1_000_000_000}
PREFETCH = 100  # Enough to keep the database busy. The rest wait safely in the queue.
RETRY_S = 2

# A duplicate has the same timestamp. A job id that is used again on another day has not.
CREATE = """
CREATE TABLE IF NOT EXISTS fixes (
    job_id text, sample integer, located_at timestamptz,
    session_id text, latitude float8 NOT NULL, longitude float8 NOT NULL, result json NOT NULL,
    PRIMARY KEY (job_id, sample, located_at)
)"""
INSERT = "INSERT INTO fixes VALUES (%s, %s, %s, %s, %s, %s, %s) ON CONFLICT DO NOTHING"


def archive() -> None:
    """Write fixes to the database until a connection is lost."""
    with pika.BlockingConnection(pika.URLParameters(os.environ["HEIMDALL_AMQP_URL"])) as broker:
        channel = broker.channel()
        channel.queue_declare(QUEUE, durable=True, arguments=QUEUE_ARGUMENTS)
        channel.queue_bind(QUEUE, "heimdall.events", "localization.complete")
        channel.basic_qos(prefetch_count=PREFETCH)
        with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as database:
            database.execute(CREATE)
            for delivery, _, body in channel.consume(QUEUE):
                fix = json.loads(body.replace(rb"\u0000", rb"\ufffd"))["data"]  # PostgreSQL's text has no NUL.
                key = fix["job_id"], fix.get("sample", 0), fix["timestamp"]
                position = fix["position"]["latitude"], fix["position"]["longitude"]
                database.execute(INSERT, (*key, fix["session_id"], *position, Json(fix)))
                channel.basic_ack(delivery.delivery_tag)  # Only now: after a crash, the event comes again.


if __name__ == "__main__":
    while True:
        try:
            archive()
        except (pika.exceptions.AMQPError, psycopg.OperationalError, OSError) as error:
            logging.getLogger("archive").warning("trying again in %d s: %r", RETRY_S, error)
        time.sleep(RETRY_S)
