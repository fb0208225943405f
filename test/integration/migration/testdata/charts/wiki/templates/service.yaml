apiVersion: v1
kind: Service
metadata:
  name: wiki
  namespace: shop
spec:
  ports:
    - port: 80
