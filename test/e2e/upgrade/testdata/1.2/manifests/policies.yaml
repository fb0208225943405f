apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: login}
spec:
  authenticate: [{oidc: {issuer: "https://127.0.0.1:9000", secret: sso, ca: provider}}]
  allow: [{claims: {groups: [staff]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: login, annotations: {kubernetes.io/ingress.class: headgate, headgate.io/policies: login}}
spec:
  rules: [{host: login.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: plain, port: {number: 80}}}}]}}]
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: jwt}
spec:
  authenticate: [{jwt: {issuer: "https://127.0.0.1:9000", audiences: [edge], ca: provider}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: jwt, annotations: {kubernetes.io/ingress.class: headgate, headgate.io/policies: jwt}}
spec:
  rules: [{host: jwt.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: plain, port: {number: 80}}}}]}}]
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: quota}
spec:
  limits: [{requests: 3, per: month}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: quota, annotations: {kubernetes.io/ingress.class: headgate, headgate.io/policies: quota}}
spec:
  rules: [{host: quota.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: plain, port: {number: 80}}}}]}}]
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: cache}
spec:
  cache: {ttl: 1h}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: cache, annotations: {kubernetes.io/ingress.class: headgate, headgate.io/policies: cache}}
spec:
  rules: [{host: cache.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: plain, port: {number: 80}}}}]}}]
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: country}
spec:
  clients: {allow: [DE]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: country, annotations: {kubernetes.io/ingress.class: headgate, headgate.io/policies: country}}
spec:
  rules: [{host: country.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: plain, port: {number: 80}}}}]}}]
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: plugin}
spec:
  plugins: [{name: hello}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: plugin, annotations: {kubernetes.io/ingress.class: headgate, headgate.io/policies: plugin}}
spec:
  rules: [{host: plugin.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: plain, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: acme, annotations: {kubernetes.io/ingress.class: headgate, headgate.io/acme: "true"}}
spec:
  rules: [{host: acme.example.com, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: plain, port: {number: 80}}}}]}}]
---
apiVersion: v1
kind: Secret
metadata: {name: sso}
stringData: {clientID: edge, clientSecret: this-sample-secret-protects-nothing}
