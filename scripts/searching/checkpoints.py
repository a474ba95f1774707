"""LangGraph behind a proxy, while leaders fail."""

import argparse
import sys

from harness.processes import Process, Scope
from harness.quorate import Quorate
from harness.script import CLIENTS
from harness.steps import require, wait_until


def run(options: argparse.Namespace) -> None:
    with Scope() as scope:
        cluster = Quorate(scope).start()
        proxy = cluster.proxy().start().await_reply()
        agent = Process(scope, "agent", [sys.executable, CLIENTS / "langgraph_agent.py", proxy.url, *(it.url for it in cluster.servers)]).start()

        def runs() -> int:
            agent.check_running()
            return int(proxy.call("GET", "runs") or 0)

        def await_runs() -> None:
            before = runs()
            wait_until("the agent continues", lambda: runs() > before + 2)

        for freezes in [False] * options.kills + [True] * (options.kills // 5):
            await_runs()
            with cluster.leader().absent(freezes=freezes):
                await_runs()
            cluster.settle()
        proxy.call("SET", "stop", 1)
        wait_until("the agent ends", agent.has_ended)
        require(agent.child.wait() == 0, f"the agent has failed: {agent.last_line()}")
        print(f"{options.kills} leaders were killed, and {options.kills // 5} frozen: {agent.last_line()}")
