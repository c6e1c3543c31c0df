"""Presets for how fast a cluster detects failures."""

from dataclasses import dataclass
from enum import StrEnum

from quorate.consensus import Timing
from quorate.core import ConfigError, LinkConfig

GRACE_S = 10.0  # of a node, by default


class Preset(StrEnum):
    """The name of a preset. All nodes of a cluster must use the same one."""

    LOCAL = "local"  # one machine or rack: the singletons of a dead node run elsewhere within about a second
    LAN = "lan"  # one data centre: within a few seconds
    WAN = "wan"  # several regions: within half a minute


@dataclass(frozen=True, slots=True)
class Times:
    """The settings of a preset."""

    timing: Timing
    links: LinkConfig


def preset_named(preset: Preset | str) -> Preset:
    """Raises `ConfigError`."""
    try:
        return Preset(preset)
    except ValueError:
        raise ConfigError(f"unknown preset {preset!r}: use local, lan or wan") from None


def times_of(preset: Preset) -> Times:
    """Return the settings of a preset."""
    match preset:
        case Preset.LOCAL:
            return Times(Timing.local(), LinkConfig.local())
        case Preset.LAN:
            return Times(Timing.lan(), LinkConfig.lan())
        case Preset.WAN:
            return Times(Timing.wan(), LinkConfig.wan())
