#!/bin/bash
# The other machine is a node with a ready pod. It runs no kube-proxy: test/system/dsr tests the path of the packets.
kubectl create --validate=false -f - <<EOF
apiVersion: v1
kind: Namespace
metadata: {name: mail}
---
apiVersion: v1
kind: Node
metadata: {name: worker}
status:
  addresses: [{type: InternalIP, address: 192.0.2.200}]
  conditions: [{type: Ready, status: "True"}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: smtp, namespace: mail, labels: {kubernetes.io/service-name: smtp}}
addressType: IPv4
ports: [{port: 8080}]
endpoints: [{addresses: [192.0.2.31], nodeName: worker, conditions: {ready: true}}]
EOF
