#!/bin/bash
# The other machine is a node with a ready pod. It has kube-proxy's rule, because the method is "direct" only once a node answers.
ip netns exec outside nft 'add table ip node; add chain ip node in { type nat hook prerouting priority dstnat; }
  add rule ip node in ip daddr 192.0.2.20 tcp dport 25 dnat to 192.0.2.31:8080'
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
