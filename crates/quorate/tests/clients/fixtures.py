"""Tests the fixtures for pytest. The tests depend on their order, because a reset runs between them."""

import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest
import quorate
import redis
from quorate_server import Cluster, ClusterError
from redis.backoff import NoBackoff
from redis.retry import Retry

LIBRARY = "#!lua name=shop\nredis.register_function('one', function() return 1 end)"
outliving = {}


def client(cluster, retries=0, **options):
    return redis.from_url(cluster.url, retry=Retry(NoBackoff(), retries), **options)


def is_listening(address):
    host, port = address.removeprefix("redis://").split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def test_a_lost_reply_always_gives_a_duplicate_unless_the_library_has_a_session(quorate_server):
    for db, expected in [(client(quorate_server, 1), 2), (quorate.from_url(quorate_server.url), 1)]:
        for number in range(100):
            quorate_server.lose_reply("incrby")
            assert db.incr(f"{expected}:{number}") == expected


def test_a_pipeline_runs_up_to_the_lost_reply(quorate_server):
    db = client(quorate_server)
    quorate_server.lose_reply("SET", key="b")
    with pytest.raises(redis.ConnectionError):
        db.pipeline(transaction=False).set("a", 1).set("b", 1).set("c", 1).execute()
    assert db.mget("a", "b", "c") == [b"1", b"1", None]


def test_a_transaction_and_a_script_that_is_not_loaded_yet_run_before_their_reply_is_lost(quorate_server):
    db = client(quorate_server)
    quorate_server.lose_reply("INCRBY")
    with pytest.raises(redis.ConnectionError):
        db.pipeline().incr("a").incr("b").execute()
    quorate_server.lose_reply("EVALSHA")
    with pytest.raises(redis.ConnectionError):
        db.register_script("return redis.call('INCR', KEYS[1])")(["c"])
    assert db.mget("a", "b", "c") == [b"1"] * 3


def test_large_values_and_messages_pass(quorate_server):
    db, value = client(quorate_server), os.urandom(5_000_000)
    subscriber = db.pubsub()
    subscriber.subscribe("one", "two")
    assert [subscriber.get_message(timeout=60)["type"] for _ in range(2)] == ["subscribe"] * 2
    assert db.pipeline(transaction=False).set("k", value).get("k").publish("two", "hello").execute()[1] == value
    assert subscriber.get_message(timeout=60)["data"] == b"hello"


def test_wrong_requests_are_explained(quorate_server):
    quorate_server.lose_reply("INCR")
    client(quorate_server).incr("a")
    with pytest.raises(ClusterError, match="no reply to INCR was lost.*INCRBY"):
        quorate_server.reset()
    assert client(quorate_server).dbsize() == 0
    with pytest.raises(ClusterError, match="there is no server 2"):
        quorate_server.kill(2)
    with pytest.raises(ClusterError, match="give one word"):
        quorate_server.lose_reply("INCR a")
    assert quorate_server.kill() == 1
    with pytest.raises(ClusterError, match="there is no leader"):
        quorate_server.leader()
    with pytest.raises(ClusterError, match="has ended"):
        Cluster(2)


def test_the_url_survives_a_killed_and_a_frozen_leader(quorate_cluster):
    db = client(quorate_cluster)
    db.set("a", 1)
    killed = quorate_cluster.kill()
    assert not is_listening(quorate_cluster.addresses[killed - 1])
    assert quorate_cluster.leader() != killed
    assert client(quorate_cluster).incr("a") == 2
    quorate_cluster.restart(killed)
    frozen = quorate_cluster.freeze()
    with pytest.raises(redis.TimeoutError):
        redis.from_url(f"redis://{quorate_cluster.addresses[frozen - 1]}", socket_timeout=0.2, retry=None).ping()
    assert quorate_cluster.leader() != frozen
    assert client(quorate_cluster).incr("a") == 3
    quorate_cluster.restart()
    assert redis.from_url(f"redis://{quorate_cluster.addresses[frozen - 1]}").get("a") == b"3"


def test_restarted_servers_answer_administrative_commands_at_once(quorate_cluster):
    for _ in range(30):
        leader = quorate_cluster.leader()
        db = redis.from_url(f"redis://{quorate_cluster.addresses[leader - 1]}")
        db.set("a", 1)
        db.client_pause(600_000, all=False)
        frozen = quorate_cluster.freeze(leader % 3 + 1)
        quorate_cluster.kill(frozen % 3 + 1)
        quorate_cluster.reset()
        for address in quorate_cluster.addresses:
            assert redis.from_url(f"redis://{address}").config_get("slowlog-max-len")


def test_a_client_without_a_timeout_leaves_a_frozen_leader(quorate_cluster):
    db = client(quorate_cluster, 1, socket_timeout=None)
    db.set("a", 1)
    quorate_cluster.freeze()
    assert db.get("a") == b"1"


def test_a_test_changes_everything(quorate_cluster):
    db = client(quorate_cluster, 1)
    outliving.update(plain=db, ours=quorate.from_url(quorate_cluster.url), script=db.script_load("return 7"))
    outliving["ours"].set("a", 1)
    client(quorate_cluster, db=3).set("a", 1)
    db.execute_command("FT.CREATE", "items", "SCHEMA", "name", "TAG")
    db.function_load(LIBRARY)
    db.execute_command("DATABASE", "SETLIMITS", 5, "MAXMEMORY", "1mb", "POLICY", "allkeys-lru")
    servers = [redis.from_url(f"redis://{address}") for address in quorate_cluster.addresses]
    for server in servers:
        server.config_set("slowlog-max-len", 3)
    db.execute_command("ACL", "SETUSER", "shop", "on", ">secret")
    db.execute_command("ACL", "SETUSER", "default", "-get")
    leader = quorate_cluster.leader()
    servers[leader - 1].client_pause(600_000, all=False)
    frozen = quorate_cluster.freeze(leader % 3 + 1)
    host, port = quorate_cluster.addresses[frozen - 1].split(":")
    outliving["late"] = socket.create_connection((host, int(port)))
    outliving["late"].sendall(b"SET late 1\r\n")
    quorate_cluster.kill(frozen % 3 + 1)


def test_the_next_test_finds_nothing_of_it(quorate_cluster):
    db = outliving["plain"]
    assert [db.dbsize(), client(quorate_cluster, db=3).dbsize()] == [0, 0]
    assert [db.execute_command("FT._LIST"), db.function_list(), len(db.acl_users())] == [[], [], 1]
    assert "allkeys-lru" not in str(db.info("databases"))
    for address in quorate_cluster.addresses:
        assert redis.from_url(f"redis://{address}").config_get("slowlog-max-len") == {"slowlog-max-len": "128"}
    assert [outliving["ours"].incr("a"), db.get("a"), db.evalsha(outliving["script"], 0)] == [1, b"1", 7]
    with pytest.raises(ConnectionResetError):
        outliving["late"].recv(100)


# The child keeps the pipe to the launcher open.
FORKING_TEST = """
import os, sys, quorate_server
cluster = quorate_server.Cluster(3)
cluster.freeze()
if os.fork():
    print(cluster._launcher.pid, cluster.log, cluster.url, *cluster.addresses, flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("victim", ["test", "launcher"])
def test_no_server_is_left_after_a_kill(victim, tmp_path):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", FORKING_TEST], env=os.environ | {"TMPDIR": str(tmp_path)}, **pipes) as test:
        launcher, log, *addresses = test.stdout.readline().split()
        assert all(map(is_listening, addresses))
        os.kill(test.pid if victim == "test" else int(launcher), signal.SIGKILL)
        wait_until(lambda: not any(map(is_listening, addresses)))
        if victim == "test":
            wait_until(lambda: not Path(log).parent.exists())


# It adopts the servers, like the first process of a container. Linux then does not wake a frozen orphan.
ADOPTING_TEST = """
import ctypes, os, subprocess, quorate_server
PR_SET_CHILD_SUBREAPER = 36
assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1) == 0
command = [quorate_server.binary(), "demo", "--temporary", "--json", "--size", "1"]
launcher = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
print('{"request": "freeze"}', file=launcher.stdin, flush=True)
assert "url" in launcher.stdout.readline() and "server" in launcher.stdout.readline()
launcher.kill()
launcher.wait()
os.wait()
"""


def test_a_frozen_server_ends_with_its_launcher_also_in_a_container(tmp_path):
    subprocess.run([sys.executable, "-c", ADOPTING_TEST], env=os.environ | {"TMPDIR": str(tmp_path)}, check=True, timeout=60)


def test_a_system_without_a_binary_is_told_what_to_do(monkeypatch):
    monkeypatch.delenv("QUORATE_TEST_BINARY")
    with pytest.raises(ClusterError, match="Linux container"):
        Cluster()
