#!/bin/bash
# Functions for the scripts in before/, which provide what a page expects the reader to have, and in after/, which check results
# that a page describes in words.

# eventually COMMAND... repeats a command until it succeeds. The runner ends a script that takes too long.
eventually() {
  until "$@"; do sleep 0.3; done
}

# prints TEXT COMMAND... succeeds if the output of the command contains the text.
prints() {
  [[ $("${@:2}" 2>&1) == *"$1"* ]]
}

# start_outside NAME COMMAND... starts a server on the other machine.
start_outside() {
  ip netns exec outside "${@:2}" >"$SCRATCH/$1.log" 2>&1 &
  echo $! >"/run/$1.pid"
}

# outside_service NAMESPACE NAME PORT TARGET-PORT creates a Service whose endpoint is the other machine.
outside_service() {
  kubectl apply --server-side --validate=false -f - <<EOF
apiVersion: v1
kind: Namespace
metadata: {name: $1}
---
apiVersion: v1
kind: Service
metadata: {name: $2, namespace: $1}
spec: {ports: [{port: $3}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: $2, namespace: $1, labels: {kubernetes.io/service-name: $2}}
addressType: IPv4
ports: [{port: $4}]
endpoints: [{addresses: [192.0.2.200]}]
EOF
}

# foreign_crd GROUP VERSION KIND SCOPE installs a kind of another product, without a schema.
foreign_crd() {
  local plural=${3,,}s
  plural=${plural/%ys/ies}
  kubectl create --validate=false -f - <<EOF
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: $plural.$1}
spec:
  group: $1
  scope: $4
  names: {kind: $3, plural: $plural}
  versions:
    - {name: $2, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
EOF
  eventually kubectl get "$plural.$1"
}

# self_signed NAME HOSTNAME writes NAME.crt and NAME.key.
self_signed() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -keyout "$1.key" -out "$1.crt" \
    -subj "/CN=$2" -addext "subjectAltName=DNS:$2"
}

# old_gateway ADDRESS [DIRECTIVES] starts a plain nginx in the place of the gateway to migrate from, and its backend on port 8081.
old_gateway() {
  self_signed "$SCRATCH/old" default.invalid
  cat >"$SCRATCH/old.conf" <<EOF
daemon off;
pid $SCRATCH/old.pid;
events {}
http {
  access_log off;
  server { listen 8081; return 200 "shop\n"; }
  server {
    listen $1:80;
    listen $1:443 ssl;
    ssl_certificate old.crt;
    ssl_certificate_key old.key;
    ${2:-}
    location / { proxy_pass http://127.0.0.1:8081; }
  }
}
EOF
  start_outside old-gateway /usr/sbin/nginx -c "$SCRATCH/old.conf" -e stderr
  eventually curl -sf http://192.0.2.200:8081/
}
