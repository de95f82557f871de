"""Which brokers a worker accepts, and how it verifies them."""

import os
import ssl
from pathlib import Path

import pytest
from support.brokers import NoBroker, Redis, free_port

from drengine.common.errors import InputError
from drengine.fleet.celery_worker import make_app, refuse_cluster
from drengine.host.home import Home


def app_of(monkeypatch, url, **more):
    monkeypatch.setattr(os, "environ", {"DRENGINE_BROKER": url, **more})
    return make_app("queue", lambda _run: None)


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("", "names no RabbitMQ or Redis"),
        ("amqp://queue.example/", "without TLS"),
        ("amqps://fleet:secret@queue.example/", "contains a password"),
    ],
)
def test_a_broker_that_cannot_be_used_safely_is_refused(monkeypatch, url, message):
    with pytest.raises(InputError, match=message):
        app_of(monkeypatch, url)


def test_the_name_of_a_server_on_another_host_is_verified(monkeypatch):
    rabbit = app_of(monkeypatch, "amqps://queue.example/").conf.broker_use_ssl
    assert rabbit == {"cert_reqs": ssl.CERT_REQUIRED, "server_hostname": "queue.example"}
    redis = app_of(monkeypatch, "rediss://queue.example/0").conf.broker_use_ssl
    assert redis == {"ssl_cert_reqs": ssl.CERT_REQUIRED, "ssl_check_hostname": True}


def test_a_worker_receives_the_task_that_earlier_versions_send(monkeypatch):
    monkeypatch.setattr(os, "environ", {"DRENGINE_BROKER": "redis://localhost/0"})
    received = []

    def on_message(run):
        received.append(run)

    app = make_app(Home(Path("home")).schema(), on_message)
    app.tasks["drengine.continue"]("r-0123456789ab")
    assert received == ["r-0123456789ab"]
    assert (app.conf.task_default_queue, app.conf.task_serializer) == ("drengine", "json")


def test_the_broker_of_another_celery_program_is_not_used(monkeypatch):
    app = app_of(monkeypatch, "redis://localhost/0", CELERY_BROKER_URL="amqp://other.example/")
    assert app.conf.broker_url == "redis://localhost/0"


@pytest.mark.tools
def test_a_redis_cluster_is_refused_and_a_redis_that_is_away_is_not(monkeypatch, tmp_path):
    try:
        cluster = Redis(tmp_path, "--cluster-enabled", "yes", "--cluster-port", free_port())
    except NoBroker as why:
        pytest.skip(str(why))
    with cluster, pytest.raises(InputError, match="names a Redis cluster"):
        refuse_cluster(app_of(monkeypatch, cluster.url))
    refuse_cluster(app_of(monkeypatch, cluster.url))
