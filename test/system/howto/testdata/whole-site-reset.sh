#!/bin/bash
# Undoes a recipe. The roles that it has added stay.
kubectl delete validatingwebhookconfigurations --all
kubectl -n shop delete ingresses --field-selector 'metadata.name!=web'
kubectl -n platform annotate gateway edge headgate.io/policies-
kubectl -n team-a annotate ingress passthrough nginx.ingress.kubernetes.io/enable-global-auth-
if ! diff -rq "$SCRATCH/initial-config" /etc/headgate; then
  rm -r /etc/headgate
  cp -a "$SCRATCH/initial-config" /etc/headgate
  systemctl restart headgate
fi
