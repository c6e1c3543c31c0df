"""Finds the bug in `bank.py` on real processes. Run `pytest test_real.py` in this directory."""

import pytest
from bank import Bank
from test_bank import balance, deposit


@pytest.mark.real_cluster(nodes=3, exports=[Bank])
def test_a_payment_counts_once_after_a_restart(real_cluster, nemesis):
    real_cluster.insist(deposit, 1)
    with nemesis.fault("partition-one", "n1"):
        real_cluster.insist(deposit, 2, on="n2")
    with nemesis.fault("kill-all"):
        assert real_cluster.call(deposit, 3).type == "fail"
    real_cluster.insist(deposit, 2)
    assert real_cluster.insist(balance) == 20
