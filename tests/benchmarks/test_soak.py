"""The verdict of the soak."""

from benchmarks.soak import Memory, is_flat


def test_a_warm_up_and_a_spike_are_flat_but_steady_growth_is_not():
    assert is_flat([Memory(70 + min(n, 20) + 30 * (n == 55), 400_000 + 999 * min(n, 20)) for n in range(60)])
    assert not is_flat([Memory(70, 400_000 + 300 * n) for n in range(60)])
    assert not is_flat([Memory(70 + n / 5, 400_000) for n in range(60)])
