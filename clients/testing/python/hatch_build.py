"""Puts a binary into the wheel, if scripts/library-packages names one."""

import os
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Binary(BuildHookInterface):  # type: ignore[misc]
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if binary := os.environ.get("WHEEL_BINARY"):
            build_data["force_include"][binary] = "quorate_server/quorate"
            build_data["pure_python"] = False
            build_data["tag"] = f"py3-none-{os.environ['WHEEL_PLATFORM']}"
