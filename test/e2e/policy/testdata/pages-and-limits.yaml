apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: site, namespace: $NAMESPACE}
spec:
  pages: {configMap: pages}
  compress: true
  proxy: {maxBodySize: 2MiB, idleTimeout: 1h, headerBuffer: 64KiB}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: pages, namespace: $NAMESPACE}
data:
  404.html: <h1>No such page</h1>
  5xx.html: <h1>Error ${status}</h1><p>Request ${request_id}</p>
  5xx.json: '{"status": ${status}}'
---
apiVersion: headgate.io/v1alpha1
kind: EdgePolicy
metadata: {name: api, namespace: $NAMESPACE}
spec:
  authenticate:
    - apiKey: {secret: free-users, claims: {plan: free}}
  limits:
    - {requests: 50, per: second, by: address}
    - {requests: 10000, per: month, by: consumer, claims: {plan: [free]}}
