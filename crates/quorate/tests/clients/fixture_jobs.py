"""RQ and LangGraph each run a job with nothing but the URL of a fixture."""

from typing import TypedDict

import redis
import rq
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph


class State(TypedDict, total=False):
    count: int


def test_rq(quorate_server):
    queue = rq.Queue(connection=redis.from_url(quorate_server.url))
    job = queue.enqueue("operator.add", 2, 3)
    rq.Worker([queue], connection=queue.connection).work(burst=True)
    assert job.return_value() == 5


def test_langgraph(quorate_server):
    with RedisSaver.from_conn_string(quorate_server.url) as saver:
        saver.setup()
        graph = StateGraph(State).add_node("add", lambda state: {"count": state.get("count", 0) + 1})
        graph = graph.add_edge(START, "add").compile(checkpointer=saver)
        assert [graph.invoke({}, {"configurable": {"thread_id": "a"}})["count"] for _ in range(2)] == [1, 2]
