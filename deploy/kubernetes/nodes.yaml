# Rendered from deploy/helm/mainstay by deploy/helm/render.py. Edit your own copy as you like.
# Draining machines and rollout.sh evict one pod at a time, which preserves quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: mainstay
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: mainstay
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mainstay
  labels:
    app.kubernetes.io/name: mainstay
spec:
  serviceName: mainstay-nodes
  replicas: 3
  # A new cluster bootstraps only once all nodes are up, so no pod may wait for another to become ready.
  podManagementPolicy: Parallel
  # With that policy, a RollingUpdate deletes a pod even while another is down, and ignores the PodDisruptionBudget.
  # So rollout.sh replaces the pods. The null removes the default that an earlier installation has.
  updateStrategy:
    type: OnDelete
    rollingUpdate: null
  selector:
    matchLabels:
      app.kubernetes.io/name: mainstay
  template:
    metadata:
      labels:
        app.kubernetes.io/name: mainstay
    spec:
      # On SIGTERM a node transfers its leaderships within seconds, so no preStop hook is needed.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # A machine failure takes down only one node. A pod without a machine of its own stays Pending.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: mainstay
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: mainstay
      containers:
        - name: mainstay
          image: "mainstay:latest"
          args: [server, start]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: MAINSTAY_NODE_NAME
              value: $(POD_NAME)
            - name: MAINSTAY_ADVERTISE
              value: $(POD_NAME).mainstay-nodes
            - name: MAINSTAY_TLS_CERT
              value: /certs/$(POD_NAME).node.crt
            - name: MAINSTAY_TLS_KEY
              value: /certs/$(POD_NAME).node.key
            - name: MAINSTAY_CLIENT_CA
              value: /certs/$(POD_NAME).client-ca.crt
            - name: MAINSTAY_PEER_CERT
              value: /certs/$(POD_NAME).peer.crt
            - name: MAINSTAY_PEER_KEY
              value: /certs/$(POD_NAME).peer.key
            - name: MAINSTAY_PEER_CA
              value: /certs/$(POD_NAME).peer-ca.crt
          ports:
            - name: grpc
              containerPort: 7233
            - name: peers
              containerPort: 7333
            - name: web
              containerPort: 8233
            - name: metrics
              containerPort: 9233
          # /livez succeeds from the start, even while the node replays its log after a crash. /readyz succeeds once
          # the node has caught up, and only then can the next pod be evicted.
          startupProbe:
            httpGet: { scheme: HTTPS, path: /livez, port: metrics }
            periodSeconds: 2
            failureThreshold: 30
          livenessProbe:
            httpGet: { scheme: HTTPS, path: /livez, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { scheme: HTTPS, path: /readyz, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: settings, mountPath: /etc/mainstay }
            - { name: certificates, mountPath: /certs }
      volumes:
        - name: settings
          configMap:
            name: mainstay
        - name: certificates
          secret:
            secretName: mainstay-certificates
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
