apiVersion: v1
kind: Namespace
metadata: {name: headgate-system}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: headgate, namespace: headgate-system}
