#!/bin/bash
# The objects of MetalLB, and a Service to which it has given an address. MetalLB itself does not run.
for kind in IPAddressPool L2Advertisement BGPAdvertisement BGPPeer BFDProfile Community; do
  foreign_crd metallb.io v1beta1 "$kind" Namespaced
done
kubectl create --validate=false -f - <<EOF
apiVersion: v1
kind: Namespace
metadata: {name: metallb-system}
---
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: lan, namespace: metallb-system}
spec: {addresses: [192.0.2.20-192.0.2.29]}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {name: all, namespace: metallb-system}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: speaker, namespace: metallb-system}
spec:
  selector: {matchLabels: {app: speaker}}
  template: {metadata: {labels: {app: speaker}}, spec: {containers: [{name: speaker, image: speaker}]}}
EOF
kubectl -n metallb-system create deployment controller --image controller
outside_service shop postgres 5432 8080
kubectl -n shop patch service postgres -p '{"spec": {"type": "LoadBalancer"}}'
kubectl -n shop patch service postgres --subresource status -p '{"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.20"}]}}}'
