#!/bin/sh
# Generates the typed stubs, then lints and type-checks the example. Needs the tools of requirements.txt on PATH.
set -eu
cd "$(dirname "$0")"
python3 -m grpc_tools.protoc -I ../../../proto/proto --python_out=. --grpc_python_out=. \
    --mypy_out=quiet:. --mypy_grpc_out=quiet:. imprint/v1/imprint.proto
ruff check
ruff format --check
mypy --strict
