"""Runs a graph of LangGraph until the key `stop` exists: langgraph_agent.py PROXY SERVER…

After each run, a search must list exactly the acknowledged checkpoints. At the end, so must each server.
"""

import sys
from collections import defaultdict
from typing import TypedDict

import redis
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph

RUNS_OF_THREAD = 5
acknowledged = defaultdict(set)


class State(TypedDict, total=False):
    run: int
    count: int


class Saver(RedisSaver):
    def put(self, config, checkpoint, metadata, new_versions):
        stored = super().put(config, checkpoint, metadata, new_versions)
        acknowledged[config["configurable"]["thread_id"]].add(checkpoint["id"])
        return stored


def check(saver, thread):
    listed = [it.checkpoint["id"] for it in saver.list({"configurable": {"thread_id": thread}})]
    assert sorted(listed) == sorted(acknowledged[thread]), (listed, acknowledged[thread])


def main(proxy, *servers):
    client, saver, run = redis.from_url(proxy), Saver(proxy), 0
    saver.setup()
    graph = StateGraph(State).add_node("add", lambda state: {"count": state.get("count", 0) + 1})
    graph = graph.add_edge(START, "add").compile(checkpointer=saver)
    while not client.exists("stop"):
        thread = f"thread-{run // RUNS_OF_THREAD}"
        state = graph.invoke({"run": run}, {"configurable": {"thread_id": thread}})
        assert state["count"] == run % RUNS_OF_THREAD + 1, state
        check(saver, thread)
        run = client.incr("runs")
    for server in servers:
        saver = RedisSaver(server)
        saver.setup()
        for thread in acknowledged:
            check(saver, thread)
    print(f"each server lists all {sum(map(len, acknowledged.values())):,} acknowledged checkpoints")


main(*sys.argv[1:])
