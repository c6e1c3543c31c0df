"""What the module `jobs` of an application exports."""

import sys
from types import ModuleType, SimpleNamespace

import pytest
from django.apps import apps

from quorate.django.discovery import exports_of_applications

REPORTS = """
import dataclasses
import quorate

@quorate.only_one("report")
async def report(own): ...

class Base(quorate.Durable): ...

@dataclasses.dataclass
class Lines: ...

class Ledger(Base, quorate.Durable[Lines], name="ledger"): ...

exports = [Ledger]
"""


@pytest.mark.parametrize(
    ("name", "export"), [("report", "report"), ("Ledger", "Ledger"), ("exports", "Ledger")]
)
def test_a_lazy_import_is_exported(name, export, tmp_path, monkeypatch):
    shop = ModuleType("shop")
    shop.__path__ = [str(tmp_path)]
    (tmp_path / "reports.py").write_text(REPORTS)
    (tmp_path / "jobs.py").write_text(f"lazy from .reports import {name}")
    monkeypatch.setitem(sys.modules, "shop", shop)
    monkeypatch.setattr(apps, "get_app_configs", lambda: [SimpleNamespace(name="shop", module=shop)])
    try:
        assert [one.__name__ for one in exports_of_applications([])] == [export]
    finally:
        sys.modules.pop("shop.jobs", None)
        sys.modules.pop("shop.reports", None)
