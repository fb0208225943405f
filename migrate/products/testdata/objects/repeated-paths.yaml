# Kubernetes accepts an Ingress that lists a path twice.
#= Ingress shop/web: this path is left out, because the Ingress lists it twice
#= HTTPRoute shop/web: "name":"first"
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: kong
  rules:
    - {host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: first, port: {number: 80}}}}]}}
    - {host: shop.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: second, port: {number: 80}}}}]}}
...
#= Ingress shop/web: this path is left out, because the Ingress lists it twice
#= HTTPRoute shop/web: "name":"first"
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: contour
  rules:
    - host: shop.test
      http:
        paths:
          - {path: /cart, pathType: Prefix, backend: {service: {name: first, port: {number: 80}}}}
          - {path: /cart/, pathType: Prefix, backend: {service: {name: second, port: {number: 80}}}}
