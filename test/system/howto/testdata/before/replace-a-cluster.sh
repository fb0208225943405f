#!/bin/bash
# Green has no node. As soon as the reader has created the Service there, this gives it an endpoint on the other machine.
add_endpoint() {
  export KUBECONFIG=$HOME/green-admin.kubeconfig
  eventually kubectl -n shop get service web
  outside_service shop web 80 8081
}
add_endpoint >"$SCRATCH/green-endpoint.log" 2>&1 &
