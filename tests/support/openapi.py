"""Validate responses against docs/reference/openapi.yaml."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

import yaml
from jsonschema import Draft202012Validator
from referencing import Registry
from referencing.jsonschema import DRAFT202012

REFERENCE = Path(__file__).resolve().parents[2] / "docs" / "reference"


@cache
def document() -> dict[str, Any]:
    """Return the OpenAPI document."""
    loaded: dict[str, Any] = yaml.safe_load(
        (REFERENCE / "openapi.yaml").read_text(encoding="utf-8")
    )
    return loaded


@cache
def registry() -> Registry[Any]:
    """Return the registry that resolves the document's references."""
    empty: Registry[Any] = Registry()
    filled: Registry[Any] = empty.with_resource(
        "urn:contract", DRAFT202012.create_resource(document())
    )
    return filled


def misfits(pointer: str, instance: object) -> list[str]:
    """Return the errors of ``instance`` under the schema at ``pointer`` of the document."""
    validator = Draft202012Validator({"$ref": f"urn:contract#{pointer}"}, registry=registry())
    return [f"{error.json_path}: {error.message}" for error in validator.iter_errors(instance)]


def operation_of(method: str, target: str) -> tuple[str, Mapping[str, Any]]:
    """Return the operation of a request and its pointer."""
    path = _path(target)
    operation: Mapping[str, Any] = document()["paths"][path][method.lower()]
    return f"/paths/{path.replace('~', '~0').replace('/', '~1')}/{method.lower()}", operation


def _path(target: str) -> str:
    return re.sub(r"^/v1/(checkouts|borrows)/[^/]+$", r"/v1/\1/{id}", target.partition("?")[0])


def reply_misfits(
    method: str, target: str, status: int, content_type: str, body: object
) -> list[str]:
    """Return the errors of a reply under the document."""
    pointer, operation = operation_of(method, target)
    described = operation["responses"].get(str(status))
    if described is None:
        return [f"{method} {target}: no status {status}"]
    where = (
        described["$ref"].removeprefix("#")
        if "$ref" in described
        else f"{pointer}/responses/{status}"
    )
    content = (
        document()["components"]["responses"][where.rpartition("/")[2]]
        if "$ref" in described
        else described
    )["content"]
    if content_type not in content:
        return [f"{method} {target} {status}: no content of type {content_type!r}"]
    return misfits(f"{where}/content/{content_type.replace('/', '~1')}/schema", body)
