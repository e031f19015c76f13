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

REFERENCE_DIR = Path(__file__).resolve().parents[2] / "docs" / "reference"


@cache
def load_openapi_spec() -> dict[str, Any]:
    """Return the OpenAPI document."""
    spec: dict[str, Any] = yaml.safe_load(
        (REFERENCE_DIR / "openapi.yaml").read_text(encoding="utf-8")
    )
    return spec


@cache
def schema_registry() -> Registry[Any]:
    """Return the registry that resolves the document's references."""
    empty: Registry[Any] = Registry()
    filled: Registry[Any] = empty.with_resource(
        "urn:contract", DRAFT202012.create_resource(load_openapi_spec())
    )
    return filled


def schema_errors(pointer: str, instance: object) -> list[str]:
    """Validate ``instance`` against the OpenAPI schema at a JSON pointer; return the errors."""
    validator = Draft202012Validator(
        {"$ref": f"urn:contract#{pointer}"}, registry=schema_registry()
    )
    return [f"{error.json_path}: {error.message}" for error in validator.iter_errors(instance)]


def find_operation(method: str, target: str) -> tuple[str, Mapping[str, Any]]:
    """Return the JSON pointer and the definition of a request's OpenAPI operation."""
    path = _path_template(target)
    operation: Mapping[str, Any] = load_openapi_spec()["paths"][path][method.lower()]
    return f"/paths/{path.replace('~', '~0').replace('/', '~1')}/{method.lower()}", operation


def _path_template(target: str) -> str:
    """Convert a request target to its OpenAPI path, such as ``/v1/checkouts/{id}``."""
    return re.sub(r"^/v1/(checkouts|borrows)/[^/]+$", r"/v1/\1/{id}", target.partition("?")[0])


def response_schema_errors(
    method: str, target: str, status: int, content_type: str, body: object
) -> list[str]:
    """Validate a response's status, content type and body against OpenAPI; return the errors."""
    pointer, operation = find_operation(method, target)
    response_spec = operation["responses"].get(str(status))
    if response_spec is None:
        return [f"{method} {target}: no status {status}"]
    # A response is defined either inline or by a $ref to the shared components.
    response_pointer = (
        response_spec["$ref"].removeprefix("#")
        if "$ref" in response_spec
        else f"{pointer}/responses/{status}"
    )
    content = (
        load_openapi_spec()["components"]["responses"][response_pointer.rpartition("/")[2]]
        if "$ref" in response_spec
        else response_spec
    )["content"]
    if content_type not in content:
        return [f"{method} {target} {status}: no content of type {content_type!r}"]
    # A JSON pointer escapes "/" as "~1".
    return schema_errors(
        f"{response_pointer}/content/{content_type.replace('/', '~1')}/schema", body
    )
