"""The file of `--attach`, and the faults that its hooks allow."""

import re
import subprocess
from pathlib import Path

import pytest

from quorate.core import ConfigError
from quorate.jepsen_like.nemesis import PlanError
from quorate.jepsen_like.real.attach.attachment import LINK_HOOKS, read_attachment
from quorate.jepsen_like.real.faults import choose
from quorate.jepsen_like.real.spec import RealSpec
from quorate.jepsen_like.workloads import RegisterWorkload, SingletonsWorkload
from tests.docs.pages import DOCS, ROOT, blocks

NODES = """
clients = { host = "127.0.0.1" }
nodes.a = { name = "app@one:1", box = "x" }
nodes.b = { name = "app@two:2", box = "y" }
nodes.c = { name = "app@three:3", box = "z" }
"""
PAUSE = "hooks = { pause = 'p', resume = 'r', paused = 'q' }"


class Foreign(RegisterWorkload):
    needs_node = False


class ForeignWithFixedKeys(SingletonsWorkload):
    needs_node = False


def saved(folder: Path, text: str) -> Path:
    (folder / "cluster.toml").write_text(text)
    return folder / "cluster.toml"


@pytest.mark.parametrize("name", ["ssh", "docker", "kubernetes"])
def test_an_example_allows_four_groups_of_faults_and_its_hooks_are_shell_commands(name: str) -> None:
    spec = RealSpec(attach=str(ROOT / f"examples/attach/{name}.toml"), faults="kill,pause,restart,partition")
    assert choose(spec).kinds
    assert spec.attachment is not None
    a, b, _ = spec.names
    for hook in spec.attachment.hooks:
        command = spec.attachment.command(hook, a, b if hook in LINK_HOOKS else None, percent=5)
        subprocess.run(["sh", "-n", "-c", command], check=True)


def test_the_file_in_the_documentation_is_accepted(tmp_path: Path) -> None:
    (text,) = blocks((DOCS / "harness.md").read_text(), "toml")
    assert choose(RealSpec(attach=str(saved(tmp_path, text)), faults="kill")).kinds


def test_a_hook_gets_the_variables_of_both_ends_and_keeps_other_braces(tmp_path: Path) -> None:
    text = NODES + "hooks.mend = '{node} {box} {port} {to_host} {to_box} ${home} {{json}} { x }'"
    command = read_attachment(saved(tmp_path, text)).command("mend", "a", "b")
    assert command == "a x 1 two y ${home} {{json}} { x }"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "it has no nodes"),
        ("[", "cluster.toml: "),
        ("nodes.a = { box = 1 }", "needs either name"),
        ("nodes.'../a' = { address = 'a:1' }", "only letters"),
        ("timeout_s = 0" + NODES, "positive number"),
        (NODES + "hooks.kil = 'x'", "unknown key 'kil'"),
        (NODES + "hooks = { kill = 'x', start = 'y' }", "kill also needs pid"),
        (NODES + "hooks.cut = 'x'", "cut also needs mend and dropped"),
        (NODES + "hooks.logs = '{to_box}'", "no value for {to_box} on a"),
        ("nodes.a = { name = 'app@a:1' }", "a host in [clients]"),
    ],
)
def test_a_wrong_file_is_an_error_before_the_run(tmp_path: Path, text: str, problem: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(problem)):
        RealSpec(attach=str(saved(tmp_path, text)))


def test_the_network_attach_needs_a_file_and_the_file_no_other_network(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="needs --attach FILE"):
        RealSpec(network="attach")
    with pytest.raises(ConfigError, match="leave out --network"):
        RealSpec(network="proxy", attach=str(saved(tmp_path, NODES)))


def test_the_hooks_decide_which_faults_are_available(tmp_path: Path) -> None:
    path = str(saved(tmp_path, NODES + PAUSE))
    assert {kind.partition("-")[0] for kind in choose(RealSpec(attach=path)).kinds} == {"pause"}
    for faults, problem in (("kill", "has no hook kill"), ("partition", "no hook cut"), ("disk", "no hooks")):
        with pytest.raises(PlanError, match=problem):
            choose(RealSpec(attach=path, faults=faults))


def test_clients_without_a_node_need_only_addresses_but_cannot_use_fixed_keys(tmp_path: Path) -> None:
    path = str(saved(tmp_path, "nodes.a = { address = 'one:80' }"))
    assert RealSpec(f"{__name__}:Foreign", attach=path).names == ("a",)
    with pytest.raises(ConfigError, match="data of an earlier run"):
        RealSpec(f"{__name__}:ForeignWithFixedKeys", attach=path)
