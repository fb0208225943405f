#!/bin/sh
# Brings bin/testcollector up to date. The flags are those of `make build`, so that both share what is compiled.
set -eu
cd "$(dirname "$0")"
mkdir -p ../../../bin
../../../scripts/go-env.sh \
    flock ../../../bin/testcollector.lock go build -ldflags '-s -w' -o ../../../bin/testcollector .
