#!/bin/bash
# The objects of ingress-nginx and one Ingress. test/integration/migration moves 60 Ingresses under load.
old_gateway 192.0.2.50
kubectl create --validate=false -f "$TESTDATA/../../../integration/migration/testdata/controller.yaml"
outside_service shop web 80 8081
kubectl -n shop create ingress web --class nginx --rule 'shop.example.com/*=web:80'
