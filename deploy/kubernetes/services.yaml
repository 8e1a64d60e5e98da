# Rendered from deploy/helm/mainstay by deploy/helm/render.py. Edit your own copy as you like.
# For workers, clients and browsers: any node can serve any request.
apiVersion: v1
kind: Service
metadata:
  name: mainstay
  labels:
    app.kubernetes.io/name: mainstay
spec:
  selector:
    app.kubernetes.io/name: mainstay
  ports:
    - { name: grpc, port: 7233, targetPort: grpc }
    - { name: web, port: 8233, targetPort: web }
---
# Headless Service for traffic between nodes. Each pod has a DNS name even while it is not ready; otherwise the nodes
# could not find each other after a full outage.
apiVersion: v1
kind: Service
metadata:
  name: mainstay-nodes
  labels:
    app.kubernetes.io/name: mainstay
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: mainstay
  ports:
    - { name: grpc, port: 7233, targetPort: grpc }
    - { name: peers, port: 7333, targetPort: peers }
    - { name: metrics, port: 9233, targetPort: metrics }
