apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata:
  name: office
  namespace: shop
spec:
  ipAllowList:
    sourceRange: ["{{ .Values.office }}"]
