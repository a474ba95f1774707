"""The libraries for search work with the URL of `quorate databases add`, which is the only argument."""

import sys
from typing import TypedDict

from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph
from redisvl.index import SearchIndex
from redisvl.query import VectorQuery

URL = sys.argv[1]


class State(TypedDict, total=False):
    count: int


with RedisSaver.from_conn_string(URL) as saver:
    saver.setup()
    graph = StateGraph(State).add_node("add", lambda state: {"count": state.get("count", 0) + 1})
    graph = graph.add_edge(START, "add").compile(checkpointer=saver)
    assert [graph.invoke({}, {"configurable": {"thread_id": "a"}})["count"] for _ in range(2)] == [1, 2]
    saver.delete_thread("a")

vector = {"name": "place", "type": "vector", "attrs": {"dims": 2, "algorithm": "flat", "distance_metric": "l2"}}
schema = {"index": {"name": "towns", "storage_type": "json"}, "fields": [{"name": "town", "type": "tag"}, vector]}
index = SearchIndex.from_dict(schema, redis_url=URL)
for _ in range(2):
    index.create(overwrite=True, drop=True)
    index.load([{"town": "near", "place": [1.0, 1.0]}, {"town": "far", "place": [9.0, 9.0]}])
found = index.query(VectorQuery([0.0, 0.0], "place", return_fields=["town"]))
assert [hit["town"] for hit in found] == ["near", "far"]
index.delete()
print("ok")
