#!/bin/bash
# The plugins of the package, and Anubis's Service. The label makes its endpoint count as a pod.
mkdir -p "$SCRATCH"/share/{upper,work}
mount -t overlay -o "lowerdir=/usr/share,upperdir=$SCRATCH/share/upper,workdir=$SCRATCH/share/work" overlay /usr/share
install -D -m 644 -t /usr/share/headgate/plugins "$TESTDATA"/../../../../examples/plugins/*

outside_service shop anubis 80 8923
kubectl -n shop label endpointslice anubis endpointslice.kubernetes.io/managed-by=endpointslice-controller.k8s.io

# The route has a policy already, which the guide must keep.
kubectl apply -f - <<'END'
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: blocked, namespace: shop}
spec: {clients: {deny: [198.51.100.66/32]}}
END
kubectl -n shop annotate --overwrite ingress web headgate.io/policies=blocked
