#!/bin/sh
# Brings bin/testflannel up to date. The flags are those of `make build`, so that both share what is compiled.
set -eu
cd "$(dirname "$0")"
mkdir -p ../../../bin
../../../scripts/go-env.sh \
    flock ../../../bin/testflannel.lock go build -ldflags '-s -w' -o ../../../bin/testflannel .
