---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    kubernetes.io/ingress.class: headgate
spec:
  tls: [{hosts: [shop.test], secretName: shop}]
  rules:
  - host: shop.test
    http:
      paths:
      - {path: "/", pathType: ImplementationSpecific, backend: {service: {name: plain, port: {number: 80}}}}
      - {path: "/a", pathType: ImplementationSpecific, backend: {service: {name: plain, port: {number: 80}}}}
      - {path: "/b", pathType: ImplementationSpecific, backend: {service: {name: plain, port: {number: 80}}}}
      - {path: "/c", pathType: ImplementationSpecific, backend: {service: {name: plain, port: {number: 80}}}}
      - {path: "/d", pathType: ImplementationSpecific, backend: {service: {name: plain, port: {number: 80}}}}
      - {path: "/e", pathType: ImplementationSpecific, backend: {service: {name: plain, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: rewrite
  annotations:
    kubernetes.io/ingress.class: headgate
    nginx.ingress.kubernetes.io/rewrite-target: "/v1/$1"
spec:
  rules:
  - host: rewrite.test
    http:
      paths:
      - {path: "/api/(.*)", pathType: ImplementationSpecific, backend: {service: {name: plain, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: closed
  annotations:
    kubernetes.io/ingress.class: headgate
    nginx.ingress.kubernetes.io/allowlist-source-range: "nobody"
spec:
  rules:
  - host: closed.test
    http:
      paths:
      - {path: "/", pathType: ImplementationSpecific, backend: {service: {name: plain, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: mutual
  annotations:
    kubernetes.io/ingress.class: headgate
    nginx.ingress.kubernetes.io/backend-protocol: "HTTPS"
    nginx.ingress.kubernetes.io/proxy-ssl-secret: "default/shop"
spec:
  rules:
  - host: mutual.test
    http:
      paths:
      - {path: "/", pathType: ImplementationSpecific, backend: {service: {name: secure, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: broken
  annotations:
    kubernetes.io/ingress.class: headgate
    nginx.ingress.kubernetes.io/use-regex: "perhaps"
spec:
  rules:
  - host: moved.test
    http:
      paths:
      - {path: "/", pathType: ImplementationSpecific, backend: {service: {name: plain, port: {number: 80}}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: a-older
  annotations:
    kubernetes.io/ingress.class: headgate
spec:
  rules:
  - host: contested.test
    http:
      paths:
      - {path: "/", pathType: ImplementationSpecific, backend: {service: {name: plain, port: {number: 80}}}}
---
apiVersion: v1
kind: Service
metadata: {name: plain, annotations: {headgate.io/load-balance: best}}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: plain-1, labels: {kubernetes.io/service-name: plain}}
addressType: IPv4
ports: [{name: "", port: 8080}]
endpoints: [{addresses: [127.0.0.1]}]
---
apiVersion: v1
kind: Service
metadata: {name: secure}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: secure-1, labels: {kubernetes.io/service-name: secure}}
addressType: IPv4
ports: [{name: "", port: 8443}]
endpoints: [{addresses: [127.0.0.1]}]
---
# Made for this test; it protects nothing.
apiVersion: v1
kind: Secret
metadata: {name: shop}
type: kubernetes.io/tls
data:
  tls.crt: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk1JSUJsRENDQVR1Z0F3SUJBZ0lVR2xLL0ZRMVRrU0NZcDhENTlQR3U5dThUNUdVd0NnWUlLb1pJemowRUF3SXcKRkRFU01CQUdBMVVFQXd3SmMyaHZjQzUwWlhOME1DQVhEVEkyTVRJeU5UQXdORGN4T1ZvWUR6SXhNall4TWpBeApNREEwTnpFNVdqQVVNUkl3RUFZRFZRUUREQWx6YUc5d0xuUmxjM1F3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPClBRTUJCd05DQUFRS0xmRk5IYTUzc2lMUU50bVlueDlyNHZtam5HenQ1Y0hoSzZGejNlelNxelVQVG8zclhEaGwKSytpVFhjMi9lOCt5eWxRVUlud2pXMHVYempyck5HVEpvMmt3WnpBZEJnTlZIUTRFRmdRVUs2bFJ6blV1dlBidQpWWnFMMGFMbkR0L0phUWN3SHdZRFZSMGpCQmd3Rm9BVUs2bFJ6blV1dlBidVZacUwwYUxuRHQvSmFRY3dEd1lEClZSMFRBUUgvQkFVd0F3RUIvekFVQmdOVkhSRUVEVEFMZ2dsemFHOXdMblJsYzNRd0NnWUlLb1pJemowRUF3SUQKUndBd1JBSWdCTENZOUMzaW1iRVlMcW9ZQlc0MGNWY3RrL0J2b1N4VWMxUVNiOTVkZllBQ0lGZ0s4Tm5pTVZMagpSMjNuOVkyQU42TDR5N3JQQlJjZFUzenhoVDRPMTd1OAotLS0tLUVORCBDRVJUSUZJQ0FURS0tLS0tCg==
  tls.key: LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0tCk1JR0hBZ0VBTUJNR0J5cUdTTTQ5QWdFR0NDcUdTTTQ5QXdFSEJHMHdhd0lCQVFRZzVHcVdJaERtL0FZanAxZEoKQ3luL05GNUgrU2I3L1BuTUZteDloNjNPdHFtaFJBTkNBQVFLTGZGTkhhNTNzaUxRTnRtWW54OXI0dm1qbkd6dAo1Y0hoSzZGejNlelNxelVQVG8zclhEaGxLK2lUWGMyL2U4K3l5bFFVSW53alcwdVh6anJyTkdUSgotLS0tLUVORCBQUklWQVRFIEtFWS0tLS0tCg==
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: z-younger
  annotations:
    kubernetes.io/ingress.class: headgate
spec:
  rules:
  - host: contested.test
    http:
      paths:
      - {path: "/", pathType: ImplementationSpecific, backend: {service: {name: missing, port: {number: 80}}}}
