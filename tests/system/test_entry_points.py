"""The shortcut past `importlib.metadata` finds what that finds."""

from __future__ import annotations

import sys
import zipfile
from importlib.metadata import Distribution, DistributionFinder
from pathlib import Path

import pytest

from pydrm.system.entry_points import entry_points

GROUP = "pydrm.fruits"
POINTS = f"[{GROUP}]\napple = basket:Apple\n"
METADATA = "Metadata-Version: 2.1\nName: basket\nVersion: 1.0\n"


@pytest.mark.parametrize("info", ["basket-1.0.dist-info", "basket.egg-info"])
def test_what_a_package_brings_is_found(info: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / info).mkdir()
    (tmp_path / info / ("METADATA" if info.endswith("dist-info") else "PKG-INFO")).write_text(METADATA)
    (tmp_path / info / "entry_points.txt").write_text(POINTS)
    assert entry_points(GROUP) == ()

    monkeypatch.syspath_prepend(tmp_path)

    assert [point.name for point in entry_points(GROUP)] == ["apple"]
    assert entry_points("pydrm.vegetables") == ()


def test_also_in_a_zip_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with zipfile.ZipFile(tmp_path / "app.zip", "w") as app:
        app.writestr("basket-1.0.dist-info/METADATA", METADATA)
        app.writestr("basket-1.0.dist-info/entry_points.txt", POINTS)

    monkeypatch.syspath_prepend(tmp_path / "app.zip")

    assert [point.name for point in entry_points(GROUP)] == ["apple"]


def test_also_if_something_else_than_the_path_knows_of_it(monkeypatch: pytest.MonkeyPatch) -> None:
    class Frozen(Distribution):
        def read_text(self, filename: str) -> str | None:
            return {"METADATA": METADATA, "entry_points.txt": POINTS}.get(filename)

        def locate_file(self, path: object) -> Path:
            raise NotImplementedError

    class Finder(DistributionFinder):
        def find_spec(self, *_: object) -> None: ...

        def find_distributions(self, context: object = None) -> list[Distribution]:
            return [Frozen()]

    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path, Finder()])

    assert [point.name for point in entry_points(GROUP)] == ["apple"]
