apiVersion: v1
kind: Secret
metadata: {name: sso, namespace: platform}
stringData:
  clientID: edge
  clientSecret: "CLIENT-SECRET"
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: login, namespace: platform}
spec:
  shareWith: [wiki]
  authenticate:
    - oidc: {issuer: "ISSUER", ca: provider, secret: sso}
  allow: [{claims: {groups: [staff]}}]
  forward: {X-User: email}
  except: [{path: /app/healthz}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: wiki
  namespace: wiki
  annotations: {headgate.io/policies: platform/login}
spec:
  ingressClassName: headgate
  tls: [{hosts: [wiki.example.com], secretName: wiki-tls}]
  rules:
    - host: wiki.example.com
      http:
        paths:
          - {path: /app, pathType: Prefix, backend: {service: {name: wiki, port: {number: 80}}}}
