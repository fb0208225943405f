#!/bin/bash
# Stands in for cert-manager: it creates a solver with the class of the page's issuer, and issues a certificate only after the
# solver has responded through the gateway.
foreign_crd cert-manager.io v1 ClusterIssuer Cluster
outside_service shop solver 8089 8080
(
  kubectl -n shop get ingress web --watch -o 'jsonpath={.metadata.annotations.cert-manager\.io/cluster-issuer}{"\n"}' >issuer &
  eventually grep -q . issuer
  class=$(kubectl get clusterissuer "$(grep -m 1 . issuer)" -o 'jsonpath={.spec.acme.solvers[0].http01.ingress.ingressClassName}')
  challenge=shop.example.com/.well-known/acme-challenge/token
  kubectl -n shop create ingress cm-acme-http-solver-1 --class "$class" --rule "$challenge=solver:8089"
  eventually prints 'RemoteAddr: 192.0.2.11' curl -s "http://$challenge"
  openssl req -x509 -key tls.key -out issued.crt -subj "/O=Stand-in for Let's Encrypt" -addext subjectAltName=DNS:shop.example.com
  kubectl -n shop patch secret shop-tls -p "{\"data\": {\"tls.crt\": \"$(base64 -w 0 issued.crt)\"}}"
) >"$SCRATCH/cert-manager.log" 2>&1 &
