"""The three machines of examples/attach/ssh.toml, as network namespaces, and a fourth that routes and runs the harness.

The file's hooks run as they are. `ssh` is a script that enters a namespace, and `systemctl` one that keeps a pid file.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.docs.pages import ROOT

HOSTS = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
HARNESS = "10.0.0.100"

PROGRAMS = {
    "ssh": """
        export HOST=${1#root@}; shift
        exec nsenter --net --target "$(cat "$SITE/$HOST.holder")" sh -c "$*"
    """,
    "journalctl": 'cat "$SITE/$HOST.log"',
    "quorate": f'exec {sys.executable} -m quorate "$@"',
    "systemctl": """
        pid=$(cat "$SITE/$HOST.pid" 2>/dev/null)
        runs() { test -n "$pid" && grep -qs '^State:.[^ZX]' "/proc/$pid/status"; }
        case $1 in
            show) if runs; then echo "$pid"; else echo 0; fi ;;
            is-active) runs ;;
            kill) kill -s "$3" "$pid" ;;
            stop) if runs; then kill "$pid"; fi; while runs; do sleep 0.05; done ;;
            start) runs && exit
                setsid quorate node --name "app@$HOST:9101" --voters "$VOTERS" --data-dir "$SITE/$HOST" \\
                    --preset local >>"$SITE/$HOST.log" 2>&1 </dev/null &
                echo $! >"$SITE/$HOST.pid" ;;
        esac
    """,
}


def unavailable() -> str | None:
    if missing := [name for name in ("unshare", "nsenter", "ip", "nft") if not shutil.which(name)]:
        return f"{missing[0]} is not installed"
    script = "ip link add type veth && nft add table ip probe"
    if subprocess.run(["unshare", "--net", "sh", "-c", script], capture_output=True, check=False).returncode:
        return "this user cannot make network namespaces with nftables"
    return None


class Site:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.file = Path(shutil.copy(ROOT / "examples/attach/ssh.toml", path))
        self.environment = {
            **os.environ,
            "PATH": f"{path / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "SITE": str(path),
            "VOTERS": ",".join(f"app@{host}:9101" for host in HOSTS),
            "QUORATE_COOKIE": "the cookie of the user's cluster",
            "XDG_STATE_HOME": str(path / "state"),
        }

    def on(self, host: str, command: str) -> str:
        argv = [str(self.path / "bin/ssh"), host, command]
        return subprocess.run(
            argv, env=self.environment, stdout=subprocess.PIPE, text=True, check=True
        ).stdout

    def faults(self) -> list[str]:
        """Return what the machines themselves show of faults."""
        state = "grep -s ^State /proc/$(systemctl show)/status || echo down"
        shown = [(host, self.on(host, f"nft list tables; {state}")) for host in HOSTS]
        return [
            f"{host} {word}" for host, text in shown for word in ("table", "stopped", "down") if word in text
        ]

    def harness(self, *options: str) -> subprocess.Popen[str]:
        holder = (self.path / f"{HARNESS}.holder").read_text()
        command = ["quorate", "jepsen", "run", "--attach", str(self.file), "--preset", "local", *options]
        return subprocess.Popen(
            ["nsenter", "--net", "--target", holder, *command],
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )


@contextmanager
def running_site(path: Path) -> Iterator[Site]:
    site = Site(path)
    (path / "bin").mkdir()
    for name, script in PROGRAMS.items():
        (path / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (path / "bin" / name).chmod(0o755)
    with ExitStack() as stack:
        holders = {}
        for host in (HARNESS, *HOSTS):
            argv = ["unshare", "--net", "sh", "-c", "ip link set lo up; echo; read _"]
            holder = stack.enter_context(
                subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            )
            assert holder.stdout is not None
            holder.stdout.readline()
            holders[host] = holder.pid
            (path / f"{host}.holder").write_text(str(holder.pid))
        site.on(HARNESS, "echo 1 >/proc/sys/net/ipv4/ip_forward")
        for number, host in enumerate(HOSTS):
            site.on(
                HARNESS,
                f"ip link add to{number} type veth peer name eth0 netns {holders[host]} && "
                f"ip address add {HARNESS} peer {host} dev to{number} && ip link set to{number} up",
            )
            site.on(
                host,
                f"ip address add {host} peer {HARNESS} dev eth0 && ip link set eth0 up && "
                f"ip route add default via {HARNESS} && systemctl start",
            )
            stack.callback(site.on, host, "if systemctl is-active; then systemctl kill --signal KILL; fi")
        yield site
