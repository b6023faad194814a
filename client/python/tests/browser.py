"""Chromium without a window, spoken to over its debugging pipe."""

from __future__ import annotations

import base64
import itertools
import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")


class Browser:
    """One page of a browser. Commands are those of the Chrome DevTools Protocol."""

    def __init__(self, width: int = 1440, height: int = 900) -> None:
        assert CHROMIUM is not None
        self._profile = tempfile.mkdtemp()
        theirs, self._write = os.pipe()
        self._read, answers = os.pipe()
        # The browser reads commands from descriptor 3 and writes answers to 4.
        script = f'exec "$0" "$@" 3<&{theirs} 4>&{answers}'
        self._process = subprocess.Popen(
            ["bash", "-c", script, CHROMIUM, "--headless=new", "--remote-debugging-pipe",
             *(["--no-sandbox"] if os.geteuid() == 0 else []),  # root can't have one
             "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run", "--disable-quic",
             "--disable-background-networking", "--disable-component-update", "--disable-sync",
             f"--user-data-dir={self._profile}", "about:blank"],
            pass_fds=(theirs, answers), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
        )  # fmt: skip
        os.close(theirs)
        os.close(answers)
        self._numbers = itertools.count(1)
        self._rest = b""
        self.errors: list[str] = []
        self._session: str | None = None
        target = self("Target.createTarget", url="about:blank")["targetId"]
        attached = self("Target.attachToTarget", targetId=target, flatten=True)
        self._session = attached["sessionId"]
        self("Page.enable")
        self("Runtime.enable")
        self("Log.enable")
        self.resize(width, height)
        self.scheme("light")

    def __call__(self, method: str, **parameters: Any) -> dict[str, Any]:
        number = next(self._numbers)
        command = {"id": number, "method": method, "params": parameters}
        if self._session is not None:
            command["sessionId"] = self._session
        os.write(self._write, json.dumps(command).encode() + b"\0")
        while True:
            message = self._message()
            if message.get("id") == number:
                if "error" in message:
                    raise RuntimeError(f"{method}: {message['error']}")
                return message["result"]
            self._note(message)

    def _message(self) -> dict[str, Any]:
        while b"\0" not in self._rest:
            some = os.read(self._read, 1 << 20)
            if not some:
                raise RuntimeError("the browser has ended")
            self._rest += some
        one, self._rest = self._rest.split(b"\0", 1)
        return json.loads(one)

    def _note(self, event: dict[str, Any]) -> None:
        if event.get("method") == "Runtime.exceptionThrown":
            self.errors.append(str(event["params"]["exceptionDetails"]))
        if event.get("method") == "Log.entryAdded":
            entry = event["params"]["entry"]
            if entry["level"] == "error" and entry["source"] != "network":
                self.errors.append(entry["text"])

    def resize(self, width: int, height: int) -> None:
        self("Emulation.setDeviceMetricsOverride", width=width, height=height,
             deviceScaleFactor=1, mobile=width < 600)  # fmt: skip

    def scheme(self, name: str) -> None:
        """Light or dark."""
        preferred = {"name": "prefers-color-scheme", "value": name}
        self("Emulation.setEmulatedMedia", features=[preferred])

    def open(self, url: str) -> None:
        self("Page.navigate", url=url)

    def js(self, expression: str) -> Any:
        answer = self("Runtime.evaluate", expression=expression, returnByValue=True,
                      awaitPromise=True)  # fmt: skip
        if "exceptionDetails" in answer:
            raise RuntimeError(str(answer["exceptionDetails"]))
        return answer["result"].get("value")

    def text(self) -> str:
        return self.js("document.body?.textContent") or ""

    def wait(self, condition: Callable[[str], bool] | str, seconds: float = 60) -> str:
        """Waits for a text of the page, or until a condition on it holds."""
        ends = time.monotonic() + seconds
        while True:
            text = self.text()
            if condition in text if isinstance(condition, str) else condition(text):
                return text
            if time.monotonic() > ends:
                raise AssertionError(f"{condition} is not on the page: {text[:2000]}")
            time.sleep(0.1)

    def key(self, name: str, text: str | None = None) -> None:
        codes = {"Tab": 9, "Enter": 13, "Escape": 27}
        values: dict[str, Any] = {"key": name, "windowsVirtualKeyCode": codes.get(name, 0)}
        if text is not None:
            values["text"] = text
        self("Input.dispatchKeyEvent", type="keyDown", **values)
        self("Input.dispatchKeyEvent", type="keyUp", **values)

    def type(self, text: str) -> None:
        self("Input.insertText", text=text)

    def screenshot(self, path: Path) -> None:
        """The whole page."""
        size = self("Page.getLayoutMetrics")["cssContentSize"]
        shot = self("Page.captureScreenshot", captureBeyondViewport=True, clip=size | {"scale": 1})
        path.write_bytes(base64.b64decode(shot["data"]))

    def close(self) -> None:
        os.close(self._write)
        self._process.terminate()
        self._process.wait(30)
        os.close(self._read)
        shutil.rmtree(self._profile, ignore_errors=True)
