#!/bin/sh
# Brings the folder bin/testconformance up to date: the suite and the programs of its pods. The flags are those of
# `make build`, so that both share what is compiled.
set -eu
cd "$(dirname "$0")"
bin=../../../bin/testconformance
mkdir -p $bin
exec 9>$bin.lock
flock 9
../../../scripts/go-env.sh go build -ldflags '-s -w' -o $bin/ ./dns sigs.k8s.io/gateway-api-conformance-images/echo-basic
../../../scripts/go-env.sh go test -c -vet=off -ldflags '-s -w' -o $bin/suite .
