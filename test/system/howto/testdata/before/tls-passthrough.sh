#!/bin/bash
self_signed pod argocd-server
start_outside argocd openssl s_server -www -accept 8443 -cert pod.crt -key pod.key
outside_service argocd argocd-server 443 8443
